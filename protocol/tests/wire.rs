//! What travels: golden bytes, round trips, and decoders that never panic.

use lifeboat_protocol::{
    EvacuationId, Incarnation, LinkId, MoveId, NodeId, SiteId, VmId,
    evacuation::{Record, State},
    groups::Grouped,
    ids::GroupId,
    journal::{Key, Value},
    message::{
        CapacityGossip, Direct, Echo, HeadVm, Heartbeat, HeldBack, HostReport, Inventory,
        InventoryVm, LinkReport, Message, QueueReport, Stage, VmState,
    },
    tokens::{Acceptance, Entry, HandOn, Table},
    units::BytesPerSec,
    vm::{Copy, Outcome, Policy, RunState, Vm},
    wire::{self, DecodeError},
};
use proptest::prelude::*;

fn heartbeat() -> Heartbeat {
    Heartbeat {
        incarnation: Incarnation(3),
        number: 300,
        leaving: false,
        echoes: vec![Echo {
            node: NodeId(0x0102),
            incarnation: Incarnation(1),
            number: 70_000,
            held_us: 1500,
        }],
        host: HostReport {
            memory_total: 1 << 36,
            memory_free: 1 << 35,
            processors: 16,
            cpu_free_permille: 800,
            runtime_left_ms: Some(600_000),
            nic_sent: BytesPerSec(1),
            nic_received: BytesPerSec(2),
            nic_speed: BytesPerSec(3),
            hypervisor_up: true,
            takes_arrivals: false,
            hindrance: None,
        },
        arriving: vec![VmId([8; 16])],
        links: vec![LinkReport {
            link: LinkId(9),
            sent: BytesPerSec(10),
            arrived: BytesPerSec(11),
            held_back: HeldBack::Tokens,
            tokens: 250,
        }],
        queue: QueueReport {
            vms: 2,
            stuck: 1,
            bytes: 1 << 31,
            unknown: 0,
            head: vec![HeadVm {
                vm: VmId([7; 16]),
                evacuation: EvacuationId(5),
                link: LinkId(9),
                stage: Stage::Moving,
                priority: 50,
                bytes: 1 << 30,
                whole: 1 << 31,
                dirty_rate: 1000,
                floor: BytesPerSec(1200),
                most: BytesPerSec(0),
                reach: BytesPerSec(0),
                to: Some(NodeId(4)),
                towards: None,
                rate: BytesPerSec(5000),
                setup_ms: 320,
                yields: false,
                group: None,
            }],
        },
        tables: vec![Table {
            link: LinkId(9),
            version: 12,
            slices: 0b101,
            entries: vec![Entry {
                sender: NodeId(1),
                incarnation: Incarnation(3),
                answering: 299,
                tokens: 50,
            }],
        }],
        accepted: vec![Acceptance {
            link: LinkId(9),
            issuer: NodeId(2),
            incarnation: Incarnation(1),
            version: 11,
            handed: vec![(NodeId(3), 25)],
        }],
        capacities: vec![CapacityGossip {
            link: LinkId(9),
            capacity: BytesPerSec(125_000_000),
            epoch: 4,
            width: 1,
            tried_from: Some(BytesPerSec(100_000_000)),
            is_open: true,
        }],
        evacuations: vec![Record {
            id: EvacuationId(5),
            initiator: NodeId(1),
            from_sites: vec![SiteId(6)],
            from_hosts: Vec::new(),
            to: vec![SiteId(8)],
            age_ms: 1234,
            deadline_ms: None,
            state: State::Active,
        }],
    }
}

/// One version byte, then each field in order. If this changes, [`wire::VERSION`] must, too.
const GOLDEN: &str = "0f0003fb2c010001fb020101fc70110100fbdc05fd0000000010000000fd000000000800000010fb200301fcc0270900010203010000010808080808080808080808080808080801090a0b01fa0201fc00000080000105090000fb4001010707070707070707070707070707070732fc00000040fbe80300000101fc00000080010400fb88130001090c05010103fb2b0132010902010b0103190109fc40597307040101fc00e1f505010105010106000108fbd2040000";

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn golden_heartbeat() {
    let bytes = wire::encode(&Message::Heartbeat(heartbeat()));
    assert_eq!(hex(&bytes), GOLDEN);
    assert_eq!(wire::decode(&bytes), Ok(Message::Heartbeat(heartbeat())));
}

#[test]
fn the_public_types_of_versions_13_and_14_decode() {
    let mut bytes = wire::encode(&Message::Heartbeat(heartbeat()));
    for version in [13, 14] {
        bytes[0] = version;
        assert_eq!(wire::decode(&bytes), Ok(Message::Heartbeat(heartbeat())));
    }
}

/// Hosts tell each other of these, and keep them in their journals.
#[test]
fn golden_outcome() {
    let outcome = Outcome {
        vm: VmId([7; 16]),
        name: "web".to_owned(),
        from: "a1".to_owned(),
        to: "b1".to_owned(),
        start_ms: 1,
        end_ms: 2,
        ran: true,
        ended: false,
        downtime_ms: Some(300),
        bytes_needed: 5,
        bytes_sent: 6,
        bytes_saved: 7,
        attempts: 1,
        dirty_rate: 8,
    };
    assert_eq!(
        hex(&wire::encode(&outcome)),
        "0f07070707070707070707070707070707037765620261310262310102010001fb2c010506070108"
    );
}

#[test]
fn what_is_left_over_too_long_or_of_another_version_is_refused() {
    let good = wire::encode(&Message::Heartbeat(heartbeat()));
    let decoded = |bytes: &[u8]| wire::decode::<Message>(bytes);
    let mut longer = good.clone();
    longer.push(0);
    assert!(matches!(decoded(&longer), Err(DecodeError::Malformed(_))));
    let mut other = good.clone();
    other[0] = wire::VERSION + 1;
    assert_eq!(decoded(&other), Err(DecodeError::Version(Some(wire::VERSION + 1))));
    assert_eq!(decoded(&[]), Err(DecodeError::Version(None)));
    let long = vec![wire::VERSION; wire::LIMIT + 1];
    assert_eq!(decoded(&long), Err(DecodeError::TooLong(wire::LIMIT + 1)));
    for length in 0..good.len() {
        assert!(decoded(&good[..length]).is_err());
    }
}

/// A length field that promises more than any message may hold allocates nothing like it.
#[test]
fn a_length_that_lies_is_refused() {
    for kind in 0..5 {
        let mut bytes = vec![wire::VERSION, kind];
        bytes.extend([253, 255, 255, 255, 255, 255, 255, 255, 127].repeat(20));
        assert!(wire::decode::<Message>(&bytes).is_err());
    }
}

fn move_id() -> impl Strategy<Value = MoveId> {
    any::<([u8; 16], u64, u64, u64)>().prop_map(|(vm, source, incarnation, attempt)| MoveId {
        vm: VmId(vm),
        source: NodeId(source),
        incarnation: Incarnation(incarnation),
        attempt,
    })
}

fn vm() -> impl Strategy<Value = Vm> {
    let state =
        prop_oneof![Just(RunState::Running), Just(RunState::Paused), Just(RunState::ShutOff)];
    (any::<([u8; 16], String, u64, u32, u64, u64)>(), state, any::<(u8, Option<String>, bool)>())
        .prop_map(|((id, name, memory, processors, disk, dirty_rate), state, policy)| Vm {
            id: VmId(id),
            name,
            state,
            memory,
            processors,
            disk,
            dirty_rate,
            working_set: dirty_rate / 2,
            policy: Policy {
                priority: policy.0,
                group: policy.1,
                post_copy: policy.2,
                ..Policy::default()
            },
            obstacles: vec!["a passed-through device".into()],
        })
}

fn direct() -> impl Strategy<Value = Direct> {
    let copy = prop_oneof![Just(Copy::Absent), Just(Copy::Paused), Just(Copy::MovedAway)];
    prop_oneof![
        (move_id(), any::<u64>(), vm(), any::<Option<String>>()).prop_map(
            |(id, evacuation, vm, definition)| Direct::Reserve {
                id,
                evacuation: EvacuationId(evacuation),
                vm,
                definition,
            }
        ),
        (move_id(), any::<Result<(), String>>())
            .prop_map(|(id, answer)| Direct::Reserved { id, answer }),
        (move_id(), any::<Option<u64>>(), any::<bool>(), any::<[u64; 4]>()).prop_map(
            |(id, paused_ms, resumes, heard)| {
                let [node, life, number, held_us] = heard;
                let (node, incarnation) = (NodeId(node), Incarnation(life));
                let heard = Echo { node, incarnation, number, held_us };
                Direct::SourceGone { id, paused_ms, resumes, heard }
            }
        ),
        move_id().prop_map(|id| Direct::Withheld { id }),
        (move_id(), copy).prop_map(|(id, copy)| Direct::DestinationHas { id, copy }),
        move_id().prop_map(|id| Direct::SourceKept { id }),
        any::<(u64, u64, u64, u16, u64, u64, u64)>().prop_map(|one| Direct::HandOn(HandOn {
            link: LinkId(one.0),
            issuer: NodeId(one.1),
            issuer_incarnation: Incarnation(one.2),
            tokens: one.3,
            incarnation: Incarnation(one.4),
            answering: one.5,
            remaining_us: one.6,
        })),
    ]
}

/// Few values for what heads can have in common, so that some do.
fn head() -> impl Strategy<Value = HeadVm> {
    let stages = vec![Stage::Switching, Stage::Moving, Stage::Reserved, Stage::Queued];
    let stage = proptest::sample::select(stages);
    let common = (0..2_u64, 0..2_u64, 0..2_u64, 0..2_u64, 0..2_u32);
    let own = (any::<[u8; 16]>(), any::<u8>(), any::<u64>(), 0..100_u64, 0..120_u64);
    let advanced = (stage, proptest::option::of(0..2_u64), 0..2_u64, any::<bool>());
    let group = proptest::option::of((any::<u64>(), any::<Option<u8>>()));
    (common, own, advanced, group).prop_map(|(common, own, (stage, to, rate, yields), group)| {
        HeadVm {
            group: group.map(|(id, begun)| Grouped { id: GroupId(id), begun }),
            vm: VmId(own.0),
            evacuation: EvacuationId(common.0),
            link: LinkId(common.1),
            stage,
            priority: own.1,
            bytes: own.2,
            whole: own.2,
            dirty_rate: own.3,
            floor: BytesPerSec(if own.4 > 60 { own.3 * 12 / 10 } else { own.4 }),
            most: BytesPerSec(common.2),
            reach: BytesPerSec(common.3),
            to: to.map(NodeId),
            towards: None,
            rate: BytesPerSec(rate),
            setup_ms: common.4,
            yields,
        }
    })
}

fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        direct().prop_map(Message::Direct),
        (proptest::collection::vec(vm(), 0..4), any::<(u64, u64, u16, u16)>()).prop_map(
            |(vms, (life, version, part, parts))| Message::Inventory(Inventory {
                incarnation: Incarnation(life),
                version,
                part,
                parts,
                vms: vms
                    .into_iter()
                    .map(|vm| InventoryVm {
                        vm,
                        state: VmState::Queued,
                        remaining: version,
                        reasons: vec!["no room".into()],
                    })
                    .collect(),
                outcomes: Vec::new(),
            })
        ),
        (any::<(u64, u64, bool, u64, u64)>(), proptest::collection::vec(head(), 0..6)).prop_map(
            |((life, number, leaving, slices, bytes), head)| {
                let mut heartbeat = heartbeat();
                heartbeat.incarnation = Incarnation(life);
                heartbeat.number = number;
                heartbeat.leaving = leaving;
                heartbeat.tables[0].slices = slices;
                heartbeat.queue.bytes = bytes;
                heartbeat.queue.head = head;
                Message::Heartbeat(heartbeat)
            }
        ),
    ]
}

proptest! {
    // The same cases in every run: what fails fails again. Another seed is another sweep.
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(2026),
        ..ProptestConfig::default()
    })]

    #[test]
    fn round_trip(message in message()) {
        let bytes = wire::encode(&message);
        prop_assert_eq!(wire::decode::<Message>(&bytes), Ok(message));
    }

    #[test]
    fn decoding_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let mut versioned = vec![wire::VERSION];
        versioned.extend(&bytes);
        for bytes in [&bytes, &versioned] {
            // Whatever it is: an answer, and no panic.
            let _ = wire::decode::<Message>(bytes);
            let _ = wire::decode::<Key>(bytes);
            let _ = wire::decode::<Value>(bytes);
        }
    }

    #[test]
    fn a_flipped_bit_never_panics(message in message(), at in any::<usize>(), bit in 0_u8..8) {
        let mut bytes = wire::encode(&message);
        let at = at % bytes.len();
        bytes[at] ^= 1 << bit;
        let _ = wire::decode::<Message>(&bytes);
    }
}
