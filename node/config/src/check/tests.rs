use libp2p::PeerId;

use super::*;
use crate::units::Rate;
use crate::{ConfigError, Problem, Timing};

const A: &str = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo";
const B: &str = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";

fn nodes() -> String {
    format!(
        "[[node]]\nname = \"a1\"\nsite = \"a\"\npeer = \"{A}\"\naddress = \"10.0.0.1:7420\"\n\
         [[node]]\nname = \"b1\"\nsite = \"b\"\npeer = \"{B}\"\naddress = \"10.1.0.1:7420\"\n"
    )
}

fn parse(text: &str) -> Result<Config, ConfigError> {
    Config::parse(Path::new("/etc/lifeboat/lifeboat.toml"), text)
}

/// Parses `middle` between the name and two nodes and returns what is wrong with it.
fn problems(middle: &str) -> Vec<Problem> {
    match parse(&format!("name = \"a1\"\n{middle}\n{}", nodes())) {
        Ok(_) => vec![],
        Err(ConfigError::Invalid { problems, .. }) => problems,
        Err(error) => panic!("{error}"),
    }
}

/// One problem, in this line, that says all of these things.
fn refused(middle: &str, line: usize, says: &[&str]) {
    let found = problems(middle);
    assert_eq!(found.len(), 1, "{middle}: {found:?}");
    assert_eq!(found[0].line, line, "{middle}: {found:?}");
    for part in says {
        assert!(found[0].what.contains(part), "{middle}: \"{part}\" not in {found:?}");
    }
}

#[test]
fn the_smallest_file_has_working_defaults() {
    let config = parse(&format!("name = \"a1\"\n{}", nodes())).unwrap();
    assert_eq!(config.key_file, Path::new("/etc/lifeboat/node.key"));
    assert_eq!(config.listen.port(), DEFAULT_PORT);
    assert_eq!(config.timing, Timing::WAN);
    assert_eq!(config.host.memory_reserve, ByteSize(1 << 30));
    assert_eq!(
        config.hypervisor.kind,
        HypervisorKind::Libvirt { uri: "qemu:///system".to_owned() }
    );
    assert_eq!(config.own_node().site, "a");
    assert_eq!(config.other_nodes().count(), 1);
    assert_eq!(config.sites(), ["a", "b"]);
}

#[test]
fn every_key_is_read() {
    let config = parse(&format!(
        "name = \"a1\"\nkey_file = \"/k\"\nstate_dir = \"/s\"\nrun_dir = \"/r\"\n\
         listen = \"127.0.0.1:9\"\ncontrol_group = \"ops\"\n\
         [log]\nlevel = \"debug\"\ntarget = \"journald\"\n\
         [hypervisor]\nkind = \"embedded\"\nsocket = \"/x.sock\"\ncopy_storage = true\ndirect = true\n\
         [host]\nruntime = \"20m\"\nnic = \"1Gbit/s\"\ninterfaces = [\"eth0\", \"eth1\"]\nmemory_reserve = \"2GiB\"\n\
         [timing]\npreset = \"slow\"\nlease = \"4s\"\n\
         {}[[link]]\nfrom = \"a\"\nto = [\"b\"]\nceiling = \"400Mbit/s\"\nreserve = \"2.5%\"\ninitial = \"50Mbit/s\"\n",
        nodes()
    ))
    .unwrap();
    assert_eq!(config.control_socket(), Path::new("/r/lifeboat.sock"));
    assert_eq!(config.host.runtime, Some(Duration::from_secs(1200)));
    assert_eq!(config.host.interfaces, ["eth0", "eth1"]);
    assert_eq!(config.timing.heartbeat, Timing::SLOW.heartbeat);
    assert_eq!(config.timing.lease, Duration::from_secs(4));
    assert_eq!(config.links[0].ceiling, Some(Rate::from_bits_per_sec(400_000_000)));
    assert_eq!(config.links[0].reserve.get(), 25);
    assert!(config.hypervisor.copy_storage);
}

#[test]
fn presets_keep_the_rules() {
    for preset in ["lan", "wan", "slow"] {
        assert_eq!(problems(&format!("[timing]\npreset = \"{preset}\"")), []);
    }
}

#[test]
fn unknown_keys_name_the_nearest() {
    refused("lisen = \"0.0.0.0:1\"", 2, &["\"lisen\"", "at the top", "did you mean \"listen\"?"]);
    refused("[timing]\nheartbeet = \"1s\"", 3, &["in [timing]", "\"heartbeat\"?"]);
    refused("[timng]\nlease = \"1s\"", 2, &["\"timng\"", "\"timing\"?"]);
    refused("[log]\ncolour = \"blue\"", 3, &["valid keys are level, target"]);
}

#[test]
fn wrong_values_say_what_is_accepted() {
    refused("listen = \"node1:7420\"", 2, &["listen", "IP address", "DNS"]);
    refused("listen = 7420", 2, &["listen = 7420", "IP address"]);
    refused("state_dir = \"state\"", 2, &["absolute"]);
    refused(&format!("run_dir = \"/{}\"", "x".repeat(59)), 2, &["60 bytes", "59 bytes"]);
    assert_eq!(problems(&format!("run_dir = \"/{}\"", "x".repeat(58))), []);
    let socket = format!("[hypervisor]\nkind = \"embedded\"\nsocket = \"/{}\"", "x".repeat(107));
    refused(&socket, 4, &["108 bytes", "may have 107"]);
    refused("control_group = true", 2, &["quoted string"]);
    refused("[log]\nlevel = \"loud\"", 3, &["\"loud\"", "info"]);
    refused("[hypervisor]\nkind = \"xen\"", 3, &["libvirt, embedded"]);
    refused("[hypervisor]\nsocket = \"/x\"", 3, &["kind = \"embedded\""]);
    refused("[hypervisor]\nkind = \"embedded\"\nuri = \"qemu:///system\"", 4, &["\"libvirt\""]);
    refused("[hypervisor]\ndirect = \"yes\"", 3, &["true or false"]);
    refused("[host]\nruntime = 20", 3, &["no unit", "unknown"]);
    refused("[host]\nnic = \"1G\"", 3, &["\"G\"", "Mbit/s", "bits or bytes"]);
    refused("[host]\nmemory_reserve = 1024", 3, &["no unit", "GiB"]);
    refused("[host]\ninterfaces = []", 3, &["empty list"]);
    refused("[timing]\nlease = \"soon\"", 3, &["lease = \"soon\"", "ms"]);
    refused("[[log]]\nlevel = \"info\"", 2, &["write [log]"]);
}

#[test]
fn timing_rules_hold_together() {
    refused("[timing]\nheartbeat = \"50ms\"", 2, &["100ms to 2s"]);
    refused("[timing]\ndead_after = \"1s\"", 2, &["three heartbeats"]);
    refused("[timing]\nlease = \"1s\"", 2, &["two heartbeats"]);
    refused("[timing]\nlease = \"4100ms\"", 2, &["at most 4s"]);
    refused("[timing]\ndead_after = \"5920ms\"", 2, &["below 10s"]);
}

#[test]
fn nodes_are_distinct_and_complete() {
    let twice = |change: &str, key: &str, says: &str| {
        let third = format!(
            "[[node]]\nname = \"c1\"\nsite = \"c\"\npeer = \"{}\"\naddress = \"10.2.0.1:1\"\n",
            PeerId::random()
        );
        let line = third.lines().find(|line| line.starts_with(key)).unwrap().to_owned();
        let found = problems(&third.replace(&line, change));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].what.contains(says), "{found:?}");
    };
    twice("name = \"a1\"", "name", "node name \"a1\" is listed already");
    twice(&format!("peer = \"{A}\""), "peer", "is listed already");
    twice("address = \"10.0.0.1:7420\"", "address", "is listed already");
    twice("peer = \"me\"", "peer", "not a peer id");
    twice("address = \"10.2.0.1\"", "address", "with a port");
    twice("address = \"10.2.0.1:0\"", "address", "must not be 0");
    twice("address = \"0.0.0.0:7420\"", "address", "0.0.0.0 is not a host address");
    twice("address = \"[::]:7420\"", "address", ":: is not a host address");
    twice("site = \"A\"", "site", "\"a\" differs only in letter case from \"A\"");
    twice("name = \"B1\"", "name", "differs only in letter case");
    twice("name = \"c/1\"", "name", "letters, digits");
    twice("name = \"b\"", "name", "\"b\" is also the name of a site");
    twice("site = \"a1\"", "site", "\"a1\" is also the name of a site");
    twice("", "site", "has no site");
    twice("", "address", "has no address");
}

#[test]
fn a_host_that_is_not_listed_is_refused() {
    let error = parse(&format!("name = \"z9\"\n{}", nodes())).unwrap_err().to_string();
    assert!(error.contains("lifeboat.toml:1:") && error.contains("\"z9\""), "{error}");
    assert!(error.contains("a1, b1"), "{error}");
}

#[test]
fn links_join_two_known_sites() {
    let link = |lines: &str| format!("[[link]]\n{lines}");
    refused(&link("from = \"a\"\nto = \"a\""), 2, &["linked to itself"]);
    refused(&link("from = \"a\"\nto = [\"z\"]"), 4, &["\"z\"", "there are a, b"]);
    refused(&link("from = \"a\"\nto = []"), 4, &["empty list"]);
    refused(&link("from = \"a\""), 2, &["has no to"]);
    refused(&link("from = \"a\"\nto = [\"b\", \"b\"]"), 2, &["listed already in line 2"]);
    refused(&link("from = \"a\"\nto = \"b\"\nreserve = \"60%\""), 5, &["at most 50%"]);
    refused(&link("from = \"a\"\nto = \"b\"\nceiling = \"0Mbit/s\""), 5, &["greater than zero"]);
    refused(
        &link("from = \"a\"\nto = \"b\"\nceiling = \"1Mbit/s\"\ninitial = \"2Mbit/s\""),
        2,
        &["above the ceiling"],
    );
    refused("[link]\nfrom = \"a\"\nto = \"b\"", 2, &["[[link]]"]);
}

#[test]
fn all_problems_come_at_once_in_order() {
    let found = problems("listen = \"x\"\nfoo = 1\n[log]\nlevel = \"x\"\n[timing]\nlease = 4");
    let lines: Vec<usize> = found.iter().map(|problem| problem.line).collect();
    assert_eq!(lines, [2, 3, 5, 7], "{found:?}");
}

#[test]
fn broken_toml_names_its_line() {
    let error = parse("name = \"a1\"\nlisten = \n").unwrap_err().to_string();
    assert!(error.contains("lifeboat.toml:2: not valid TOML"), "{error}");
    let error = parse("name = \"a1\"\nname = \"a2\"\n").unwrap_err().to_string();
    assert!(error.contains("lifeboat.toml:2: not valid TOML"), "{error}");
}

#[test]
fn a_file_that_is_not_there_says_how_to_make_one() {
    let error = Config::load(Path::new("/nonexistent/lifeboat.toml")).unwrap_err().to_string();
    assert!(error.contains("/nonexistent") && error.contains("lifeboat init"), "{error}");
}

#[test]
fn a_key_that_is_not_the_listed_one_is_refused() {
    let config = parse(&format!("name = \"a1\"\n{}", nodes())).unwrap();
    assert!(config.verify_identity(A.parse().unwrap()).is_ok());
    let error = config.verify_identity(B.parse().unwrap()).unwrap_err().to_string();
    assert!(error.contains(A) && error.contains(B) && error.contains("node.key"), "{error}");
}
