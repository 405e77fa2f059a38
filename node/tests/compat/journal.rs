//! Journals of every version. See `tests/compat/README.md`.

use std::{
    collections::HashSet,
    fs,
    mem::discriminant,
    path::{Path, PathBuf},
    process::Command,
};

use lifeboat::journal::{Journal, Record};
use lifeboat_protocol::{
    Config, Directory, EvacuationId, Incarnation, Instant, Node, NodeId, VmId,
    journal::{self, Decided, Key, Value},
    savings::Savings,
};
use serde_json::json;
use tempfile::TempDir;

const CHANGED: &str = "the journal format changed: raise journal::VERSION and add a migration step";

pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat").join(name)
}

/// Opens a copy of a recorded journal. The records are those of the protocol.
pub(crate) fn open(name: &str) -> (TempDir, Journal, Vec<Record>) {
    let packed = fixture(name).join("journal.redb.gz");
    let unpacked = Command::new("gzip").arg("-dc").arg(packed).output().expect("gzip is installed");
    assert!(unpacked.status.success(), "{}", String::from_utf8_lossy(&unpacked.stderr));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal.redb");
    fs::write(&path, unpacked.stdout).unwrap();
    let mut journal = Journal::open(&path).unwrap();
    let mut records = journal.load().unwrap();
    records.retain(|(key, _)| key != b"\0lives");
    (dir, journal, records)
}

fn decode(records: &[Record]) -> Vec<(Key, Value)> {
    records.iter().map(|(key, value)| journal::read(key, value).expect(CHANGED)).collect()
}

fn expected() -> Vec<serde_json::Value> {
    let text = fs::read_to_string(fixture("journal-12/records.jsonl")).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The VM of the outcome in [`expected`].
const MIGRATED: VmId = VmId(7_u128.to_be_bytes());

/// The kind that version 13 adds: the savings of that outcome.
fn savings_record() -> Record {
    ([&[13, 0x80, 21], &MIGRATED.0[..]].concat(), vec![13, 10, 200, 1, 30, 20, 10])
}

fn restored(host: &str, records: &[Record]) -> Node {
    let hosts = ["a1", "b1", "b2"].map(|name| (name.to_owned(), name[..1].to_owned()));
    let directory = Directory::new(&hosts, &[]).unwrap();
    let (now, me) = (Instant(10_000_000_000), NodeId::of(host));
    Node::new(now, me, Incarnation(1 << 40), Config::default(), directory, records).unwrap()
}

/// The migrations that a node restored from `records` is working on.
fn restored_moves(host: &str, records: &[Record]) -> Vec<(Key, Value)> {
    decode(&restored(host, records).moves_as_written())
}

#[test]
fn every_record_kind_of_version_12_keeps_its_meaning() {
    let (_dir, _, records) = open("journal-12");
    let entries = decode(&records);
    let kinds: HashSet<_> = entries.iter().map(|(key, _)| discriminant(key)).collect();
    assert_eq!((kinds.len(), entries.len()), (12, expected().len()));
    for (entry, expected) in entries.iter().zip(expected()) {
        assert_eq!(json!(entry), expected, "{CHANGED}");
    }
    let moves = restored_moves("a1", &records);
    assert_eq!(moves.iter().filter(|(key, _)| matches!(key, Key::Departure(_))).count(), 4);
}

#[test]
fn records_of_version_12_are_rewritten_and_removed_under_the_same_keys() {
    let (_dir, mut store, records) = open("journal-12");
    for ((key, value), stored) in decode(&records).into_iter().zip(records) {
        let change = journal::change(&key, Some(&value));
        assert_eq!((change.key, change.value.unwrap()), stored, "{CHANGED}");
        store.remove(&journal::change(&key, None).key).unwrap();
    }
    assert_eq!(store.load().unwrap(), []);
}

#[test]
fn version_13_has_the_same_records_and_savings() {
    let (records, migrated) = (open("journal-13").2, open("journal-12").2);
    assert_eq!(records, [migrated, vec![savings_record()]].concat(), "{CHANGED}");
    let savings = restored("a1", &records).savings_view(EvacuationId(21));
    assert_eq!(Vec::from_iter(savings), [(MIGRATED, Savings::new(30, 20, 10))]);
}

#[test]
fn both_ends_restore_a_migration_that_was_under_way() {
    let moves = |host| restored_moves(host, &open(&format!("mid-migration/{host}")).2);
    let (source, destination) = (moves("a1"), moves("b1"));
    assert!(!source.is_empty());
    for entry in source {
        let (Key::Departure(id), Value::Departure(departure)) = entry else { panic!("{entry:?}") };
        assert_eq!((departure.decided, departure.to), (Decided::Open, NodeId::of("b1")));
        let found = destination.iter().find(|(key, _)| *key == Key::Arrival(id));
        let Some((_, Value::Arrival(arrival))) = found else { panic!("no arrival for {id}") };
        assert_eq!((&arrival.vm.name, arrival.committed), (&departure.vm.name, false));
    }
}

#[test]
#[ignore = "records a fixture: set NEW_JOURNAL to the file to write"]
fn record_every_kind() {
    let path = PathBuf::from(std::env::var_os("NEW_JOURNAL").expect("NEW_JOURNAL is set"));
    let mut store = Journal::open(&path).unwrap();
    for entry in expected() {
        let (key, value) = serde_json::from_value(entry).unwrap();
        let change = journal::change(&key, Some(&value));
        store.put(&change.key, &change.value.unwrap()).unwrap();
    }
    let (key, value) = savings_record();
    store.put(&key, &value).unwrap();
    assert_eq!(store.load().unwrap().len(), expected().len() + 1);
}
