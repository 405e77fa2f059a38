//! A guest that goes ahead of its memory.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{DEADLINE, Lab, SLOW, ended, expect, guest, output_of, relay::Relay};
use crate::{Copy, Hypervisor, HypervisorEvent, MigrationOrder, RunState, VmId};

/// Begins a move by post-copy, and waits until the guest runs at its destination.
async fn ahead(lab: &Lab, vm: VmId) -> Relay {
    let near = lab.source.source_channels(&lab.source_directory, vm, false);
    let far = lab.destination.destination_channels(&lab.destination_directory, vm, false);
    lab.destination.prepare_arrival(vm, &far).await.unwrap();
    let relay = Relay::start(&near, &far, SLOW).unwrap();
    lab.source.begin(MigrationOrder { post_copy: true, ..lab.order(vm) }).await.unwrap();
    let asked = Instant::now();
    while let Err(error) = lab.source.start_post_copy(vm).await {
        assert!(asked.elapsed() < DEADLINE, "{error}");
        sleep(Duration::from_millis(50)).await;
    }
    lab.source.start_post_copy(vm).await.expect("once more does no harm");
    let state = || output_of(&["-c", &lab.destination_uri, "domstate", &vm.to_string()]);
    while lab.source.look(vm).await.unwrap() != Copy::Ahead || state().trim() != "running" {
        assert!(asked.elapsed() < DEADLINE, "it does not run at its destination");
        sleep(Duration::from_millis(50)).await;
    }
    relay
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_guest_that_goes_ahead_counts_as_its_sources_until_all_of_it_has_come() {
    let (mut lab, vm) = (Lab::open().await, guest(20));
    let _relay = ahead(&lab, vm).await;
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::Ahead);
    assert!(lab.source.is_leaving(vm).await.unwrap());
    assert!(lab.source.abort(vm).await.is_err(), "there is no way back");
    assert_eq!(lab.destination.look(vm).await.unwrap(), Copy::Incoming);
    let here = lab.source.vms().await.unwrap();
    assert!(here.iter().any(|known| known.id == vm && known.state == RunState::Running));
    assert!(lab.destination.vms().await.unwrap().iter().all(|known| known.id != vm));
    assert!(lab.destination.resume(vm).await.is_err(), "what still comes is not resumed");
    assert!(lab.source.forget(vm).await.is_err(), "half of the guest is here");

    expect(&mut lab.source_events, &HypervisorEvent::SourceGone(vm)).await;
    assert_eq!(lab.destination.look(vm).await.unwrap(), Copy::Running);
    assert_eq!(ended(&mut lab.source_events, vm).await, Ok(()));
    lab.source.forget(vm).await.unwrap();
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::Absent);
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn without_the_rest_of_its_memory_such_a_guest_has_ended() {
    let (mut lab, vm) = (Lab::open().await, guest(21));
    let relay = ahead(&lab, vm).await;
    relay.cut();
    assert!(ended(&mut lab.source_events, vm).await.is_err());
    // libvirt may call one failed that goes on: that it does not is for others to know.
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::Ahead);
    assert_eq!(lab.destination.look(vm).await.unwrap(), Copy::Incoming);
    assert!(lab.source.vms().await.unwrap().iter().all(|known| known.id != vm));
    lab.destination.discard(vm).await.unwrap();
    assert_eq!(lab.destination.look(vm).await.unwrap(), Copy::Absent);
    lab.source.restore(vm).await.unwrap();
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::ShutOff);
    assert!(lab.source.definition(vm).await.is_ok(), "its definition can go");
}
