use alloc::{format, string::String, vec, vec::Vec};

use super::{
    frame::{self, Answer, Author, Frame, Objection, Purpose, Question, Reply, Request, Verdict},
    ledger::{Handover, Ledger, Recovering, Stored},
    notes::{Note, Notes},
    record::{Entry, Fate, Generation, Member, Number, Record},
    rules::Rules,
};
use crate::{
    effects::Effects,
    ids::{EvacuationId, Incarnation, MoveId, NodeId, VmId, mixed},
    owner_terms::{Cause, Recovery},
};

const VM: VmId = VmId([7; 16]);
const A: Member = Member { host: NodeId(1), journal: Incarnation(0) };
const B: Member = Member { host: NodeId(2), journal: Incarnation(9) };
const MOVE: MoveId = MoveId { source: A.host, incarnation: Incarnation(3), attempt: 4, vm: VM };

fn number(count: u64) -> Number {
    Number(Incarnation(3), count)
}

/// A has the permit, and B has accepted its offer.
fn offered() -> (Rules, Rules) {
    let (mut source, mut destination) = (Rules::new(A), Rules::new(B));
    assert!(source.found(number(1)) && destination.reserve(number(2), Some(MOVE), false));
    assert!(source.offer(B, number(2)) && destination.merge(A.host, source.record()));
    assert!(destination.accept(number(2)) && source.note_acknowledged());
    (source, destination)
}

fn stored() -> Stored {
    let evacuations = vec![(EvacuationId(5), 6)];
    let (name, from, to) = ("db".into(), "b1".into(), "a1".into());
    let recovery = Recovery { vm: VM, name, from, to, epoch: 2, data_age_ms: Some(8), evacuations };
    let note = Note {
        revision: number(3),
        host: "a1".into(),
        name: "db".into(),
        has_copy: true,
        awaits_boot: true,
        recoveries: vec![recovery.clone()],
        ..Note::default()
    };
    let mut rules = offered().0;
    rules.take_steps();
    let mut stored = Stored::new(rules, Notes([(A.host, note)].into()), 11, true);
    stored.handover =
        Some(Handover { peer: B.host, purpose: Purpose::Migration(MOVE), commits_early: true });
    stored.migration = Some((MOVE, A, number(1)));
    stored.recovering = Some(Recovering { recovery, boots: true, has_stale_guest: false });
    stored
}

/// A small range for each field, so that two records often tie.
fn random_record(seed: u64) -> Record {
    let entry = |member: Member| {
        let draw = |field| mixed(mixed(seed, member.host.0), field) % 4;
        let generation = Generation {
            number: number(draw(1)),
            epoch: draw(1),
            cause: Some(Cause::Found),
            migration: None,
        };
        let fate = [Fate::Sent, Fate::Moved, Fate::Displaced, Fate::Rejected][draw(2) as usize];
        Entry {
            seat: number(draw(3)),
            closed: number(draw(4)),
            generation: (draw(5) > 0).then_some(generation),
            superseded: (draw(6) > 1).then_some((number(draw(7)), fate)),
            has_taken_over: draw(8) == 0,
        }
    };
    Record(
        [A, B]
            .into_iter()
            .filter(|it| !mixed(seed, it.host.0).is_multiple_of(5))
            .map(|it| (it, entry(it)))
            .collect(),
    )
}

fn merged(all: &[&Record]) -> Record {
    let mut record = Record::default();
    all.iter().for_each(|it| _ = record.merge(it));
    record
}

#[test]
fn records_merge_to_the_same_in_any_order() {
    for seed in 0..2000 {
        let [a, b, c] = [0, 1, 2].map(|it| random_record(3 * seed + it));
        let mut all = merged(&[&a, &b, &c]);
        assert_eq!(all, merged(&[&c, &merged(&[&b, &a])]));
        assert!([a, b, c].iter().all(|it| !all.merge(it) && !it.has_news_for(&all)));
    }
}

#[test]
fn a_handover_never_has_two_permits() {
    let (mut source, mut destination) = offered();
    assert!(!source.commit(true), "the guest still runs");
    assert!(source.commit(false) && !source.has_permit());
    assert!(
        !destination.take(number(9), number(3), A.host, Cause::Migrated, Fate::Sent),
        "another seat"
    );
    assert!(destination.take(number(2), number(3), A.host, Cause::Migrated, Fate::Sent));
    assert_eq!(destination.record().sole_newest(), Some(B));

    // The source has missed that, and boots.
    source.power_cut();
    assert!(source.ask_seats(number(4)) && !source.regain());
    destination.power_cut();
    assert!(!destination.agree(A.host, number(4), source.record(), false), "it has news");
}

#[test]
fn a_power_cut_voids_the_commit_that_has_not_been_taken() {
    let (mut source, mut destination) = offered();
    assert!(source.commit(false));
    destination.power_cut();
    assert!(!destination.take(number(2), number(3), A.host, Cause::Migrated, Fate::Sent));
    assert!(source.ask_seats(number(4)));
    assert!(destination.agree(A.host, number(4), source.record(), false));
    source.count(B, number(4));
    assert!(source.regain());
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn the_journal_of_version_1_is_read_and_written() {
    let (mut ledger, mut fx) = (Ledger::default(), Effects::default());
    ledger.begin(A.journal, &mut fx);
    *ledger.entry(VM, A, 11) = stored();
    ledger.save(VM, &mut fx);
    ledger.set_members(B.host, &[A.host, B.host].into(), &mut fx);
    let pairs = fx
        .changes
        .iter()
        .map(|it| format!("{} {}\n", hex(&it.key), hex(it.value.as_ref().unwrap())));
    let sample = include_str!("samples/journal-1.txt");
    assert_eq!(String::from_iter(pairs), sample);

    let mut read = Ledger::default();
    for (key, value) in sample.lines().filter_map(|line| line.split_once(' ')) {
        read.restore(&bytes(key), &bytes(value)).unwrap();
    }
    assert_eq!((read.journal(), read.get(VM)), (Some(A.journal), Some(&stored())));
    assert!(read.has_acknowledged(B.host, A.host));
    assert_eq!(read.summary(), ledger.summary());
}

#[test]
fn the_messages_of_version_1_are_read_and_written() {
    let (shared, seat) = (stored().shared(VM), number(2));
    let author = Author { journal: B.journal, members: [A.host, B.host].into() };
    let question = Question {
        id: seat,
        shared: shared.clone(),
        excused: Some([B.host].into()),
        committed: Some(seat),
    };
    let objections = [
        Objection::Holds,
        Objection::Migrating,
        Objection::TakingOver,
        Objection::Reaches(A.host),
        Objection::NotYet,
        Objection::Unacknowledged(B.host),
    ];
    let empty = || frame::Shared::empty(VM);
    let answers = objections.map(|it| Answer { id: seat, shared: empty(), objection: Some(it) });
    let purposes = [
        Purpose::Standby,
        Purpose::Borrow,
        Purpose::Migration(MOVE),
        Purpose::PostCopy(MOVE),
        Purpose::Return(MOVE),
        Purpose::ColdStart,
        Purpose::Incoming,
    ];
    let verdicts = [Verdict::Granted, Verdict::Released, Verdict::Refused(Objection::Holds)];
    let mut all = vec![
        Frame::Summary(1),
        Frame::Buckets(vec![1, 2]),
        Frame::Records { all: vec![shared], wants_answer: true },
        Frame::Members { author: author.clone(), wants_answer: false },
        Frame::Questions(vec![question]),
        Frame::Answers(author.clone(), answers.into()),
        Frame::Commit(VM, seat),
    ];
    all.extend(purposes.map(|purpose| {
        Frame::Request(author.clone(), Request { shared: empty(), seat, purpose, is_ready: true })
    }));
    all.extend(
        verdicts
            .map(|verdict| Frame::Reply(author.clone(), Reply { shared: empty(), seat, verdict })),
    );

    let sample = include_str!("samples/messages-1.txt");
    assert_eq!(String::from_iter(all.iter().map(|it| hex(&frame::encode(it)) + "\n")), sample);
    assert_eq!(
        Vec::from_iter(sample.lines().map(|it| frame::decode::<Frame>(&bytes(it)).unwrap())),
        all
    );
}
