//! `lifeboat invite` and `lifeboat join`.

use std::fs;

use lifeboat::{config::Config, demo::cluster::free_port};
use serde_json::json;

use super::hosts::{Hosts, json_of, says};

#[test]
fn hosts_join_with_one_command_each_and_receive_a_vm() {
    let mut hosts = Hosts::new();
    let first = format!("localhost:{}", free_port().unwrap().port());
    assert!(hosts.init_at("a1", &first).contains(&first));
    hosts.edit("a1", "# dead_after = \"3s\"", "dead_after = \"4500ms\"");
    hosts.edit("a1", "copy_storage = \"auto\"", "copy_storage = false");
    let vm = json!({"uuid": "00000000-0000-0000-0000-000000000001", "name": "web",
        "memory": 1 << 22, "dirty_rate": 1000});
    hosts.hypervisor("a1", &json!([vm]));
    hosts.start("a1");
    hosts.add("b1", &hosts.invite("a1", ""));
    for host in ["a1", "b1"] {
        hosts.append(host, "[[link]]\nfrom = 'a'\nto = 'b'\nceiling = '1Gbit/s'");
        hosts.append(host, "[[mapping]]\nsite = 'b'\nbridges = { 'br0.7' = 'br1' }");
        hosts.hang_up(host);
        hosts.logs(host, "reloaded");
    }
    hosts.kill("b1");
    hosts.start("b1");

    // Through a joined host, and by DNS name.
    let address = format!("localhost:{}", free_port().unwrap().port());
    let options = format!("--name b2 --site b --address {address} --json");
    assert_eq!(json_of(&hosts.join_with("b2", &hosts.invite("b1", ""), &options))["members"], 3);
    let [a1, b2] =
        ["a1", "b2"].map(|host| Config::load(&hosts.path(host, "lifeboat.toml")).unwrap());
    assert_eq!((a1.timing, a1.links, false), (b2.timing, b2.links, b2.hypervisor.copy_storage));
    assert!(fs::read_to_string(b2.file).unwrap().contains("bridges = { \"br0.7\" = \"br1\" }"));
    hosts.hypervisor("b2", &json!([]));
    hosts.start("b2");
    for host in ["a1", "b1", "b2"] {
        hosts.hears(host, &["a1", "b1", "b2"]);
        says(&hosts.run(host, "validate"), 0, "a 1, b 2");
    }
    for host in ["a1", "b2"] {
        hosts.shows(host, "owners --json", "\"has_permits\": true");
    }
    says(&hosts.run("b2", "evacuate --from a --to b --yes"), 0, "1 of 1");
    hosts.shows("a1", "vms --host b2", "web");
    assert!(fs::read_to_string(hosts.path("a1", "addresses.json")).unwrap().contains(&address));
}

#[test]
fn bad_tokens_and_names_are_refused() {
    let mut hosts = Hosts::new();
    hosts.init("a1");
    hosts.start("a1");
    let [expired, twice, other] =
        ["--ttl 1ms", "--uses 2", ""].map(|options| hosts.invite("a1", options));
    says(&hosts.run("a1", "invite --uses 0"), 2, "--uses");
    says(&hosts.run("a1", "invite --ttl 31d"), 2, "30 days");
    says(&hosts.join_as("b1", &twice, "b1", "b"), 0, "has joined");
    hosts.kill("a1");
    says(&hosts.join_as("x", &twice, "b2", "b"), 1, "cannot reach the inviter");
    hosts.start("a1");

    for (name, site) in [("b1", "b"), ("B1", "b"), ("b2", "B"), ("A", "b"), ("b2", "a1")] {
        says(&hosts.join_as("x", &twice, name, site), 1, "choose another");
    }
    says(&hosts.join_as("b1", &twice, "b2", "b"), 1, "exists already");
    says(&hosts.join_as("x", &twice[..twice.len() - 1], "b2", "b"), 2, "[token-refused]");
    let options = format!("--name b2 --site b --listen {}", free_port().unwrap());
    says(&hosts.join_with("b2", &twice, &options), 0, "has joined");
    // A join that got no further than the key can be repeated.
    fs::remove_file(hosts.path("b2", "lifeboat.toml")).unwrap();
    says(&hosts.join_with("b2", &twice, &options), 0, "has 3 hosts");

    let wrong = format!("{}-{}", other.rsplit_once('-').unwrap().0, "0".repeat(32));
    for (token, why) in [(&wrong, "is wrong"), (&expired, "has expired"), (&twice, "is used up")] {
        let refused = hosts.join_as("x", token, "b3", "b");
        says(&refused, 1, why);
        says(&refused, 1, "[token-refused]");
        hosts.logs("a1", &format!("refused to let b3 at 127.0.0.1 join: the token {why}"));
    }
    assert_eq!(fs::read_dir(hosts.path("x", "")).unwrap().count(), 0);
    says(&hosts.run("a1", "validate"), 0, "a 1, b 2");

    // Another cluster at the inviter's address never sees the secret.
    hosts.kill("a1");
    says(&hosts.run("a1", "carrier --stop"), 0, "stopped");
    hosts.init("c1");
    let listen =
        |host| Config::load(&hosts.path(host, "lifeboat.toml")).unwrap().listen.to_string();
    hosts.edit("c1", &listen("c1"), &listen("a1"));
    hosts.start("c1");
    says(&hosts.join_as("x", &other, "b3", "b"), 1, "another key answers");
    assert!(!hosts.run("c1", "events").text.contains("b3"));
}

#[test]
fn of_two_concurrent_joins_with_one_name_the_first_stays() {
    let mut hosts = Hosts::new();
    let [a1, a2] = ["a1", "a2"].map(|host| hosts.init(host));
    hosts.append("a1", &a2);
    hosts.append("a2", &a1);
    for (inviter, host) in [("a1", "first"), ("a2", "second")] {
        hosts.start(inviter);
        says(&hosts.join_as(host, &hosts.invite(inviter, ""), "b1", "b"), 0, "has joined");
        hosts.kill(inviter);
    }
    for host in ["a2", "second", "a1", "first"] {
        hosts.start(host);
    }
    hosts.shows("second", "status", "[host-removed]");
    for host in ["a1", "a2", "first"] {
        hosts.hears(host, &["a1", "a2", "b1"]);
    }
}
