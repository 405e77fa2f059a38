//! The stored format, and the laws of merging.

use alloc::{format, string::String, vec, vec::Vec};

use super::{
    api::{Cause, Recovery},
    frame::{self, Answer, Frame, Presence, Question, Stored},
    record::{Claim, Entry, Fate, Holding, Intent, Record, Stamp},
};
use crate::ids::{EvacuationId, Incarnation, NodeId, VmId, mixed};

const VM: VmId = VmId([7; 16]);
const FATES: [Fate; 4] = [Fate::Spare, Fate::Moved, Fate::Displaced, Fate::Rejected];

fn stamp(number: u64) -> Stamp {
    Stamp(Incarnation(number / 4), number % 4)
}

/// Has a value in every field.
fn entry(revision: u64) -> Entry {
    let recovery = Recovery {
        vm: VM,
        name: "db".into(),
        from: "a".into(),
        to: "b".into(),
        epoch: 2,
        data_age_ms: Some(3),
        evacuations: vec![(EvacuationId(4), 5)],
    };
    let claim = Claim {
        stamp: stamp(revision),
        epoch: 6,
        cause: Cause::Recovered,
        name: "db".into(),
        holding: Holding::Here,
        lost: [NodeId(8)].into(),
        awaits_boot: true,
    };
    let intent = Intent {
        stamp: stamp(9),
        lost: [NodeId(10)].into(),
        boots: false,
        recovery: recovery.clone(),
        replaces: Some([(NodeId(11), stamp(12))].into()),
    };
    Entry {
        revision: stamp(revision),
        host: "b".into(),
        claim: Some(claim),
        intent: Some(intent),
        standby: Some(stamp(13)),
        witnesses: [(NodeId(14), stamp(15))].into(),
        recoveries: vec![recovery],
    }
}

fn stored() -> Stored {
    let record = Record {
        entries: [(NodeId(1), entry(6))].into(),
        superseded: [(NodeId(8), (stamp(7), Fate::Displaced))].into(),
    };
    Stored {
        record,
        confirmed_in: Some(16),
        dismissed: [NodeId(17)].into(),
        informed: [NodeId(18)].into(),
    }
}

fn hex(value: &impl serde::Serialize) -> String {
    frame::encode(value).iter().map(|byte| format!("{byte:02x}")).collect()
}

const ID: &str = "07070707070707070707070707070707";
const RECORD: &str = "010101020162\
    010102060302646200010801\
    010201010a00\
    0707070707070707070707070707070702646201610162020103010405\
    01010b0300\
    010301010e030301\
    0707070707070707070707070707070702646201610162020103010405\
    0108010302";

#[test]
fn the_journal_record_keeps_its_bytes() {
    assert_eq!(hex(&VM), format!("f501{ID}"));
    let bytes = |hex: String| -> Vec<u8> {
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    };
    assert_eq!(stored().encode(), bytes(format!("f502{RECORD}011001110112")));
    assert_eq!(Stored::decode(&stored().encode()).ok(), Some(stored()));
    let first = Stored::decode(&bytes(format!("f501{RECORD}01100111")));
    assert_eq!(first.ok(), Some(Stored { informed: [].into(), ..stored() }));
}

#[test]
fn the_messages_keep_their_bytes() {
    let (id, vm, record) = (stamp(6), VM, || stored().record);
    let answer = Answer { id, vm, record: record(), presence: Presence::Reaches(NodeId(8)) };
    for (message, bytes) in [
        (Frame::Summary(9), "0009".into()),
        (Frame::Buckets(vec![3, 4]), "01020304".into()),
        (Frame::Records(vec![(vm, record())]), format!("0201{ID}{RECORD}")),
        (
            Frame::Questions(vec![Question { id, vm, record: record() }]),
            format!("03010102{ID}{RECORD}"),
        ),
        (Frame::Answers(vec![answer]), format!("04010102{ID}{RECORD}0108")),
    ] {
        assert_eq!(hex(&message), format!("f501{bytes}"));
        assert_eq!(frame::decode(&frame::encode(&message)).ok(), Some(message));
    }
}

#[test]
fn the_variants_keep_their_numbers() {
    use {Cause::*, Holding::*, Presence::*};
    let causes = [Found, Migrated, Observed, Recovered, Unfenced, Contested, Chosen];
    assert_eq!(hex(&causes), "f50100010203040506");
    assert_eq!(hex(&[Here, Sent, Removed, Missing]), "f50100010203");
    assert_eq!(hex(&LeftFor(NodeId(7))), "f5010407");
    assert_eq!(hex(&FATES), "f50100010203");
    assert_eq!(hex(&[Inactive, Migrating, Active]), "f501000203");
}

#[test]
fn a_truncated_or_newer_record_is_refused() {
    let (key, mut value) = (frame::encode(&VM), stored().encode());
    assert!(frame::check_record(&key, &value).is_ok());
    for length in 0..value.len() {
        assert!(frame::check_record(&key, &value[..length]).is_err(), "{length} bytes");
    }
    value[1] += 1;
    assert!(frame::check_record(&key, &value).is_err());
}

/// As in a cluster, a host's revision determines its entry.
fn drawn(seed: u64) -> Record {
    let mut record = Record::default();
    for host in 0..3 {
        let [has, revision, up_to, fate, ..] = mixed(seed, host).to_le_bytes().map(u64::from);
        if has & 1 != 0 {
            record.entries.insert(NodeId(host), entry(revision % 8));
        }
        if has & 2 != 0 {
            record.supersede(NodeId(host), stamp(up_to % 8), FATES[fate as usize % 4]);
        }
    }
    record
}

fn merged(one: &Record, other: &Record) -> Record {
    let mut both = one.clone();
    both.merge(other);
    both
}

#[test]
fn records_merge_in_any_order() {
    let records: Vec<Record> = (0..16).map(drawn).collect();
    for a in &records {
        assert_eq!(&merged(a, a), a);
        for b in &records {
            assert_eq!(merged(a, b), merged(b, a));
            for c in &records {
                assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
            }
        }
    }
}
