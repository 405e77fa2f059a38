//! `lifeboat remove`.

use serde_json::json;

use super::hosts::{Hosts, json_of, says};

#[test]
fn a_static_host_is_revoked_on_hosts_that_were_away_and_adds_nobody() {
    let (mut hosts, all) = (Hosts::new(), ["a1", "a2", "b1"]);
    for (owner, entry) in all.map(|host| (host, hosts.init(host))) {
        all.iter().filter(|host| **host != owner).for_each(|host| hosts.append(host, &entry));
    }
    hosts.start("a1");
    says(&hosts.run("a1", "remove a2"), 2, "--yes");
    says(&hosts.run("a1", "remove a1 --yes"), 2, "another member");
    says(&hosts.run("a1", "remove a9 --yes"), 2, "no host");
    assert_eq!(json_of(&hosts.run("a1", "remove a2 --yes --json"))["unconfirmed"], json!(["b1"]));
    hosts.kill("a1");

    // Neither knows yet, so the revoked key gets a host in.
    hosts.start("a2");
    hosts.start("b1");
    hosts.add("a3", &hosts.invite("a2", ""));
    hosts.shows("b1", "validate", "a 3, b 1");
    let unused = hosts.invite("a2", "");

    hosts.start("a1");
    for host in ["a1", "b1"] {
        hosts.hears(host, &["a1", "b1"]);
    }
    for host in ["a2", "a3"] {
        hosts.shows(host, "status", "[host-removed]");
        says(&hosts.run(host, "invite"), 1, "[host-removed]");
    }
    says(&hosts.join_as("a4", &unused, "a4", "a"), 1, "[token-refused]");
    says(&hosts.run("b1", "validate"), 0, "a 1, b 1");
    says(&hosts.run("b1", "remove a2"), 0, "already removed");
}

#[test]
fn a_host_that_was_away_learns_of_its_removal_and_returns_with_a_new_key() {
    let mut hosts = Hosts::new();
    hosts.init("a1");
    hosts.start("a1");
    let token = hosts.invite("a1", "--uses 3");
    hosts.add("b1", &token);
    hosts.hears("a1", &["a1", "b1"]);
    hosts.kill("b1");
    says(&hosts.run("a1", "remove b1 --yes"), 0, "b1 is removed");
    hosts.start("b1");
    hosts.shows("b1", "status", "[host-removed]");
    hosts.kill("b1");

    std::fs::remove_file(hosts.path("b1", "lifeboat.toml")).unwrap();
    says(&hosts.join_as("b1", &token, "b1", "b"), 1, "key is revoked");
    says(&hosts.join_as("new", &token, "b1", "b"), 0, "has joined");
    hosts.start("new");
    for host in ["a1", "new"] {
        hosts.hears(host, &["a1", "b1"]);
    }
}
