//! Protocol tests that drive the simulator step by step, one file per behaviour.
//!
//! Unlike a scenario file, a test can wait for a state, inject any input, and inspect each daemon.

mod absences;
mod barred;
mod battery;
mod cancel_and_restart;
mod checkers;
mod cluster;
mod destination_dies;
mod disk_full;
mod ended;
mod foresight;
mod gaps;
mod groups;
mod holder_killed_and_restarted;
mod hostile_input;
mod hung;
mod hypervisor_down;
mod initiator_killed;
mod inventory;
mod issuer_killed_and_restarted;
mod journal_replay;
mod large;
mod late_answers;
mod late_joiner;
mod link_memory;
mod load;
mod lossy;
mod manifest;
mod member_lists;
mod memory;
mod merge;
mod never_converges;
mod no_carrier;
mod offline_and_paused;
mod one_way_partition;
mod partial;
mod persons_word;
mod planned_hosts;
mod post_copy;
mod preflight;
mod replication;
mod restart;
mod savings;
mod shown;
mod shutdown;
mod silent_destination;
mod stale_definition;
mod switch_off;
mod switchover_cut;
mod two_initiators;
mod undisturbed;
mod unreported;
mod utilisation;
mod wan_cut;
mod without_records;

use cluster::{Cluster, Setup};
use lifeboat_protocol::output::NoticeKind;
use std::time::Duration;

const MIB: u64 = 1 << 20;
/// Long enough for every world of these tests.
const LIMIT: Duration = Duration::from_secs(600);

/// `sources` + `safe` hosts and some VMs of mixed sizes, ten seconds old.
fn warm(setup: &Setup, vms: usize) -> Cluster {
    let mut world = Cluster::new(setup);
    for number in 0..vms {
        let memory = [256, 512, 768, 1024][number % 4] * MIB;
        let dirty = [0, 2_000_000, 6_000_000][number % 3];
        world.add_vm(number % setup.sources, memory, dirty);
    }
    world.run(Duration::from_secs(10));
    world
}

/// Runs until every VM is safe and every daemon has closed its books, without one alarm.
fn finish(world: &mut Cluster) -> Duration {
    let took = world.run_until(LIMIT, "all are safe", Cluster::all_safe);
    world.run_until(LIMIT, "all is closed", Cluster::settled);
    let alarms = world.notices(NoticeKind::Alarm);
    assert!(alarms.is_empty(), "{alarms:#?}");
    took
}
