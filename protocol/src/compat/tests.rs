//! Golden bytes of the released wire and journal versions.

use alloc::{collections::BTreeMap, format, string::String, vec, vec::Vec};

use super::{wire_13, wire_14};
use crate::{
    Config, Directory, Incarnation, Input, Instant, Node, NodeId, Output, journal,
    message::Message, wire,
};

const NOW: Instant = Instant(1 << 40);
const VM: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
/// The fields of an idle host's heartbeat that follow the echoes.
const IDLE: &str = "00000000000000000000000000000000000000000000";

/// Version 14: a configuration with one announcement, and a demand.
const FIELDS: &str = "01 0506 01 0706050108  01 0109 010a";
/// Version 13: the same as echoes, and those of a transfer and of the author's version.
const CONFIGURATION: &str = "00 fd0d05060107060501 08 00";
const DEMAND: &str = "02 fd0d0109010a000000 00 00";
const TRANSFER: &str = "01 fd0d01aaaaaaaaaaaa fdaaaaaaaaaaaaaaaa fdaaaa010203040500";
const SUPPORTS_14: &str = "03 fb0d0e 00 00";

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

/// The echoes of a host that supports versions up to `newest`.
fn echoes(newest: u8, others: &[&str]) -> String {
    let all = [others, if newest == 14 { &[SUPPORTS_14] } else { &[] }].concat();
    format!("{:02x} {}", all.len(), all.concat())
}

/// In version 13, and in version 14.
fn heartbeat(incarnation: u8, newest: u8) -> [Vec<u8>; 2] {
    let echoes = echoes(newest, &[CONFIGURATION, DEMAND]);
    [
        bytes(&format!("0d03 {incarnation:02x}0200 {echoes} {IDLE} 0b0c000000")),
        bytes(&format!("0e04 {incarnation:02x}0200 00 {IDLE} 0b0c000000 {newest:02x} {FIELDS}")),
    ]
}

fn status(incarnation: u8, newest: u8) -> [Vec<u8>; 2] {
    let echoes = echoes(newest, &[CONFIGURATION, TRANSFER, DEMAND]);
    let fields = format!("{newest:02x} {FIELDS} 01 {VM} 0102030405");
    [
        format!("0d00 {incarnation:02x}0200 {echoes} {IDLE} 0700"),
        format!("0e00 {incarnation:02x}0200 00 {IDLE} {fields} 0700"),
    ]
    .map(|body| batch(&format!("00 {incarnation:02x}02"), &body))
}

fn inventory() -> [Vec<u8>; 2] {
    let outcome = format!("07 {VM} 0176 0161 0162 05060100000708090200");
    let measured = format!("fdf8ffffffffffffff {VM} 000000 05060100000708090200");
    let touched = format!("00 {VM} 000000 00040000000000000100");
    [
        format!("0d01 0102 0001 00 03 {measured} {outcome} {touched}"),
        format!("0e01 0102 0001 00 03 0107{VM}050601070809 00{outcome} 02{VM}04"),
    ]
    .map(|body| batch("0100 0102", &body))
}

/// From version 13 to 14, as the transport converts it.
fn up(bytes: Vec<u8>) -> Vec<u8> {
    wire_14::down(wire_13::up(bytes)).unwrap()
}

fn down(bytes: Vec<u8>) -> Option<Vec<u8>> {
    wire_13::down(wire_14::up(bytes))
}

fn start(name: &str, journal: &[(Vec<u8>, Vec<u8>)]) -> Node {
    let hosts = ["a1", "b1", "b2"].map(|name| (name.into(), name[..1].into()));
    let directory = Directory::new(&hosts, &[]).unwrap();
    Node::new(NOW, NodeId::of(name), Incarnation(1), Config::default(), directory, journal).unwrap()
}

#[test]
fn replicated_records_convert_without_loss() {
    for [old, new] in [status(1, 13), status(1, 14), inventory()] {
        assert_eq!(Node::validate_message(&wire_14::up(new.clone())), Ok(()));
        assert_eq!(up(old.clone()), new);
        assert_eq!(down(new), Some(old));
    }
}

#[test]
fn a_heartbeat_has_the_same_effect_in_both_versions() {
    let [old, new] = heartbeat(1, 14);
    assert_eq!(down(new.clone()).as_ref(), Some(&old));
    assert_eq!(wire::decode(&new), Ok(wire::decode::<Message>(&old).unwrap()));
    let [converted, direct] = [wire_13::up(old), wire_14::up(new)].map(|bytes| {
        let mut node = start("a1", &[]);
        node.handle(NOW, Input::Received { from: NodeId::of("b1"), bytes });
        format!("{node:?}")
    });
    assert_eq!(converted, direct);
}

#[test]
fn only_ownership_frames_are_dropped() {
    assert_eq!(down(vec![0xf5, 1]), None);
    let others = ["", "f101", "f201", "f301", "f401", "0d09"].map(bytes);
    for other in others.into_iter().chain([batch("00 0102", "0d09")]) {
        assert_eq!(up(other.clone()), other);
        assert_eq!(down(other.clone()), Some(other));
    }
}

#[test]
fn a_declined_restart_has_no_earlier_form() {
    let declined = bytes(&format!("0f06 {VM} 010203 0178 04050607"));
    assert_eq!(Node::validate_message(&declined), Ok(()));
    assert_eq!((wire_14::down(declined.clone()), wire_13::down(declined)), (None, None));
}

#[test]
fn the_wire_version_is_that_of_the_newest_daemon() {
    let (mut node, b1) = (start("a1", &[]), NodeId::of("b1"));
    assert_eq!((node.wire_version(NodeId::of("a1")), node.wire_version(b1)), (Some(15), None));
    for (what, from, [old, _], expect) in [
        ("an old host", "b1", heartbeat(1, 13), 13),
        ("upgraded, through an old relay", "b2", status(3, 14), 14),
        ("a delayed heartbeat", "b1", heartbeat(2, 13), 14),
        ("rolled back", "b2", status(4, 13), 13),
        ("upgraded, before negotiation", "b1", heartbeat(6, 14), 14),
        ("a delayed status", "b2", status(5, 13), 14),
    ] {
        node.handle(NOW, Input::Received { from: NodeId::of(from), bytes: wire_13::up(old) });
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
    assert_eq!(node.wire_version(from), Some(15));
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
