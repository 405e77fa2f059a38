//! SIGHUP.

use lifeboat::{config::Config, demo::cluster::free_port};

use super::hosts::{Hosts, json_of};

#[test]
fn a_reload_applies_what_it_can_and_names_the_rest() {
    let mut hosts = Hosts::new();
    let [a1, b1] = ["a1", "b1"].map(|host| hosts.init(host));
    hosts.append("b1", &a1);
    hosts.start("a1");

    hosts.append("a1", &format!("{b1}\n[colour]"));
    hosts.hang_up("a1");
    hosts.logs("a1", "nothing was changed");
    let status = json_of(&hosts.run("a1", "status --json"));
    assert_eq!(status["hosts"].as_array().unwrap().len(), 1);

    hosts.edit("a1", "[colour]", "");
    hosts.edit("a1", "preset = \"wan\"", "preset = \"lan\"");
    let old = Config::load(&hosts.path("a1", "lifeboat.toml")).unwrap().listen.to_string();
    let new = free_port().unwrap().to_string();
    // `listen`, and the address in both files.
    ["a1", "a1", "b1"].iter().for_each(|host| hosts.edit(host, &old, &new));
    hosts.hang_up("a1");
    hosts.logs("a1", "restart the daemon to apply changes of: [timing]");
    hosts.start("b1");
    hosts.hears("a1", &["a1", "b1"]);
    hosts.shows("a1", "events", "replacing the idle carrier");

    hosts.edit("a1", b1.trim_end(), "");
    hosts.hang_up("a1");
    hosts.hears("a1", &["a1"]);
    hosts.logs("a1", "[unknown-peer]");
}
