//! The tests' guests. Each boots when a test first names it and ends after that test, because even idle guests are
//! costly under emulation.

use std::{
    collections::BTreeMap,
    env, fs,
    process::Command,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use super::virsh;
use crate::{VmId, libvirt::support::lock};

const STAY_OFF: [usize; 2] = [7, 12];
/// Several tests use it.
const SHARED: usize = 1;
const BOOTS_WITHIN: Duration = Duration::from_secs(120);
/// Long enough for a guest to verify its memory once more.
const RUNS_ON_FOR: Duration = Duration::from_secs(4);

enum State {
    InUse,
    UnusedSince(Instant),
    Ended,
}

static BOOTED: Mutex<BTreeMap<usize, State>> = Mutex::new(BTreeMap::new());

/// The VM at a place in `LIFEBOAT_LAB_VMS`: every test has its own.
pub(super) fn guest(place: usize) -> VmId {
    if !STAY_OFF.contains(&place) && lock(&BOOTED).insert(place, State::InUse).is_none() {
        virsh(&["start", &format!("d{place}")]);
        let (console, began) = (format!("/var/log/libvirt/console/d{place}.log"), Instant::now());
        while !String::from_utf8_lossy(&fs::read(&console).unwrap_or_default()).contains("BEAT") {
            assert!(began.elapsed() < BOOTS_WITHIN, "d{place} does not boot");
            thread::sleep(Duration::from_millis(100));
        }
    }
    let vms = env::var("LIFEBOAT_LAB_VMS").expect("run in the lab");
    vms.split(',').nth(place).expect("enough guests").parse().unwrap()
}

/// A test begins.
pub(super) fn end_earlier_ones(destination_uri: &str) {
    for (place, state) in lock(&BOOTED).iter_mut().filter(|(place, _)| **place != SHARED) {
        match state {
            State::InUse => *state = State::UnusedSince(Instant::now()),
            State::UnusedSince(at) if at.elapsed() >= RUNS_ON_FOR => {
                for uri in ["qemu:///system", destination_uri] {
                    // At most one host has it.
                    let destroy = ["-c", uri, "destroy", &format!("d{place}")];
                    Command::new("virsh").args(destroy).output().unwrap();
                }
                *state = State::Ended;
            }
            _ => {}
        }
    }
}
