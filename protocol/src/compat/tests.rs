//! Golden bytes of the released wire and journal versions.

use alloc::{collections::BTreeMap, format, vec::Vec};

use crate::{
    Config, Directory, Incarnation, Input, Instant, Node, NodeId, Output, journal,
    message::Message, wire,
};

const NOW: Instant = Instant(1 << 40);
const VM: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
/// The fields of an idle host's heartbeat that follow the echoes.
const IDLE: &str = "00000000000000000000000000000000000000000000";

/// A configuration with one announcement, and a demand.
const FIELDS: &str = "01 0506 01 0706050108  01 0109 010a";
/// Version 13: the same as echoes, and that of the author's version.
const CONFIGURATION: &str = "00 fd0d05060107060501 08 00";
const DEMAND: &str = "02 fd0d0109010a000000 00 00";
const SUPPORTS_15: &str = "03 fb0d0f 00 00";

fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.chars().filter_map(|it| Some(it.to_digit(16)? as u8)).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// A batch with one record of b1. `key` is its slot and version.
fn batch(key: &str, body: &str) -> Vec<u8> {
    let record = wire::encode(&(NodeId::of("b1"), bytes(body)));
    let (host, body) = record[1..].split_at(9);
    [&bytes("f2 01 00 0000 01 000100 01"), host, &bytes(key), &[0], body].concat()
}

/// `newest` is the version that its author supports.
fn heartbeat(incarnation: u8, newest: u8) -> Vec<u8> {
    bytes(&format!("0f04 {incarnation:02x}0200 00 {IDLE} 0b0c000000 {newest:02x} {FIELDS}"))
}

fn status(incarnation: u8, newest: u8) -> Vec<u8> {
    let fields = format!("{newest:02x} {FIELDS} 01 {VM} 0102030405");
    let body = format!("0f00 {incarnation:02x}0200 00 {IDLE} {fields} 0700");
    batch(&format!("00 {incarnation:02x}02"), &body)
}

fn inventory() -> Vec<u8> {
    let outcome = format!("07 {VM} 0176 0161 0162 05060100000708090200");
    batch("0100 0102", &format!("0f01 0102 0001 00 03 0107{VM}050601070809 00{outcome} 02{VM}04"))
}

fn start(name: &str, journal: &[(Vec<u8>, Vec<u8>)]) -> Node {
    let hosts = ["a1", "b1", "b2"].map(|name| (name.into(), name[..1].into()));
    let directory = Directory::new(&hosts, &[]).unwrap();
    Node::new(NOW, NodeId::of(name), Incarnation(1), Config::default(), directory, journal).unwrap()
}

#[test]
fn the_messages_of_version_15_decode() {
    let declined = bytes(&format!("0f06 {VM} 010203 0178 04050607"));
    for message in [heartbeat(1, 15), status(1, 15), inventory(), declined] {
        assert_eq!(Node::validate_message(&message), Ok(()));
    }
}

#[test]
fn a_heartbeat_has_the_same_effect_as_a_public_type() {
    let echoes = format!("03 {CONFIGURATION}{DEMAND}{SUPPORTS_15}");
    let (old, new) = (bytes(&format!("0d03 010200 {echoes} {IDLE} 0b0c000000")), heartbeat(1, 15));
    assert_eq!(wire::decode(&new), Ok(wire::decode::<Message>(&old).unwrap()));
    let [public, direct] = [old, new].map(|bytes| {
        let mut node = start("a1", &[]);
        node.handle(NOW, Input::Received { from: NodeId::of("b1"), bytes });
        format!("{node:?}")
    });
    assert_eq!(public, direct);
}

#[test]
fn the_wire_version_is_that_of_the_newest_daemon() {
    let (mut node, b1) = (start("a1", &[]), NodeId::of("b1"));
    assert_eq!((node.wire_version(NodeId::of("a1")), node.wire_version(b1)), (Some(17), None));
    for (what, from, bytes, expect) in [
        ("an old host, through a relay", "b2", status(1, 14), 14),
        ("upgraded", "b1", heartbeat(3, 15), 15),
        ("a delayed status", "b2", status(2, 14), 15),
        ("rolled back", "b2", status(4, 14), 14),
        ("a delayed heartbeat", "b1", heartbeat(3, 15), 14),
    ] {
        node.handle(NOW, Input::Received { from: NodeId::of(from), bytes });
        assert_eq!(node.wire_version(b1), Some(expect), "{what}");
    }
    assert_eq!(node.wire_version(NodeId::of("b2")), None, "it has only relayed");
}

#[test]
fn a_node_states_its_version_through_the_released_types() {
    let (mut sender, mut node, from) = (start("b1", &[]), start("a1", &[]), NodeId::of("b1"));
    sender.handle(NOW, Input::Wake);
    while let Some(output) = sender.poll_output() {
        if let Output::Send { bytes, .. } = output
            && let Ok(Message::Addressed(message)) = wire::decode(&bytes)
        {
            node.handle(NOW, Input::Heard { from, heartbeat: message.heartbeat.into() });
        }
    }
    assert_eq!(node.wire_version(from), Some(17));
}

#[test]
fn a_node_rewrites_the_records_of_version_12() {
    let record = |key: &str, value: &str| (bytes(&format!("{key} {VM}")), bytes(value));
    let savings = format!("0c03 {VM} 000000 05060100000708090200");
    let old = [record("0c06", "0c06"), record("0c03 fdf8ffffffffffffff", &savings)];
    let new = [record("0d06", "0d06"), record("0d80 07", "0d 0506 01070809")];
    for (old, new) in old.iter().zip(&new) {
        assert_eq!(journal::read(&new.0, &new.1), Ok(journal::read(&old.0, &old.1).unwrap()));
    }
    let Some(Output::Persist { changes, .. }) = start("a1", &old).poll_output() else {
        panic!("nothing is written");
    };
    let mut store = BTreeMap::from(old);
    for journal::Change { key, value } in changes {
        match value {
            Some(value) => store.insert(key, value),
            None => store.remove(&key),
        };
    }
    assert_eq!(Vec::from_iter(store), new);
    assert!(start("a1", &new).poll_output().is_none());
}
