//! VMs that must not leave, or not as a definition alone.

use std::fs;

use super::{FAST, Lab, Relay, ended, guest, output_of, virsh};
use crate::{
    Copy, Hypervisor, MigrationOrder, VmId,
    libvirt::{LibvirtConfig, LibvirtHypervisor, Storage},
};

/// The definition alone is refused, for a reason that holds `why`.
async fn stays(host: &LibvirtHypervisor, vm: VmId, why: &str) {
    let refused = host.definition(vm).await;
    assert!(refused.as_ref().is_err_and(|error| error.to_string().contains(why)), "{refused:?}");
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_saved_state_stays_with_its_definition() {
    let (lab, vm) = (Lab::open().await, guest(11));
    virsh(&["managedsave", &vm.to_string()]);
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::ShutOff);
    stays(&lab.source, vm, "saved state").await;
    for refused in [lab.source.forget(vm).await, lab.source.discard(vm).await] {
        assert!(refused.is_err(), "a saved state is not deleted");
    }
    let channels = lab.source.destination_channels(&lab.source_directory, vm, false);
    let refused = lab.source.prepare_arrival(vm, &channels).await;
    assert!(refused.is_err(), "what arrived would be started from that state some day");
    // That it goes on where it was shows in its number of boots.
    virsh(&["start", &vm.to_string()]);
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::Running);
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_definition_leaves_neither_a_local_disk_nor_snapshots_behind() {
    let (lab, vm) = (Lab::open().await, guest(12));
    let local = LibvirtConfig { storage: Storage::Local, ..LibvirtConfig::default() };
    let local = LibvirtHypervisor::connect(local);
    let refused = local.definition(vm).await.unwrap_err().to_string();
    assert!(refused.contains("its disks would be left behind"), "{refused}");
    assert!(lab.source.definition(vm).await.is_ok(), "where disks are shared, it can go");

    virsh(&["snapshot-create-as", &vm.to_string(), "before", "--disk-only"]);
    stays(&lab.source, vm, "its snapshots would be left behind").await;
    let refused = lab.source.forget(vm).await;
    assert!(refused.is_err(), "what is known of snapshots is not deleted");
}

/// Defines a VM that is nothing but a disk.
fn define(uri: &str, name: &str, (kind, source): (&str, &str)) -> VmId {
    let file = tempfile::NamedTempFile::new().unwrap();
    let xml = format!(
        "<domain type='qemu'><name>{name}</name><memory>65536</memory><os><type>hvm</type></os>\
         <devices><disk type='{kind}'><source {source}/><target dev='vda'/></disk></devices></domain>"
    );
    fs::write(&file, xml).unwrap();
    virsh(&["-c", uri, "define", file.path().to_str().unwrap()]);
    output_of(&["-c", uri, "domuuid", name]).trim().parse().unwrap()
}

/// Why a move with disks does not begin.
async fn refusal(lab: &Lab, vm: VmId, shut_off: bool) -> String {
    let channels = lab.source.source_channels(&lab.source_directory, vm, true);
    let far = lab.destination.destination_channels(&lab.destination_directory, vm, true);
    lab.destination.prepare_arrival(vm, &far).await.unwrap();
    let mut events = lab.source.events().into();
    let _relay = Relay::start(&channels, &far, FAST).unwrap();
    let order = MigrationOrder { channels, copy_storage: true, shut_off, ..lab.order(vm) };
    match lab.source.begin(order).await {
        Ok(()) => ended(&mut events, vm).await.unwrap_err(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn no_disk_is_copied_over_that_of_another_vm() {
    let (lab, image) = (Lab::open().await, "/var/lib/libvirt/images/same.img");
    let file = ("file", &*format!("file='{image}'"));
    fs::write(image, [0; 4096]).unwrap();
    let vm = define("qemu:///system", "comes", file);
    for (shut_off, disk) in [(true, file), (false, ("volume", "pool='images' volume='same.img'"))] {
        define(&lab.destination_uri, "resident", disk);
        if !shut_off {
            virsh(&["start", "comes"]);
        }
        let why = refusal(&lab, vm, shut_off).await;
        assert!(why.contains("[file-in-use]") && why.contains("resident"), "{why}");
        virsh(&["-c", &lab.destination_uri, "undefine", "resident"]);
    }
    lab.source.discard(vm).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_transfer_that_cannot_start_leaves_its_vm_as_it_was() {
    let lab = Lab::open().await;
    let vm = define("qemu:///system", "broken", ("file", "file='/none'"));
    virsh(&["autostart", "broken"]);
    let starts = || output_of(&["list", "--all", "--autostart"]).contains("broken");
    let why = refusal(&lab, vm, true).await;
    assert!(why.contains("[file-unreadable]"), "{why}");
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::ShutOff);
    assert!(!starts(), "until it is decided that it stays");
    lab.source.restore(vm).await.unwrap();
    assert!(starts());
    assert!(!output_of(&["dumpxml", "--inactive", "broken"]).contains("lifeboat"));

    lab.source.forget(vm).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_vm_that_changed_after_its_delivery_is_kept() {
    let (mut lab, image) = (Lab::open().await, "/var/lib/libvirt/images/edited.img");
    fs::write(image, [1; 4096]).unwrap();
    let vm = define("qemu:///system", "edited", ("file", &format!("file='{image}'")));
    let changes: [fn(); 3] = [
        || fs::write("/var/lib/libvirt/images/edited.img", [2; 4096]).unwrap(),
        || virsh(&["desc", "edited", "--config", "new"]),
        || (),
    ];
    for (change, left) in changes.into_iter().zip([Copy::ShutOff, Copy::ShutOff, Copy::Absent]) {
        lab.destination.discard(vm).await.unwrap();
        let channels = lab.source.source_channels(&lab.source_directory, vm, true);
        let far = lab.destination.destination_channels(&lab.destination_directory, vm, true);
        lab.destination.prepare_arrival(vm, &far).await.unwrap();
        let _relay = Relay::start(&channels, &far, FAST).unwrap();
        let order =
            MigrationOrder { channels, copy_storage: true, shut_off: true, ..lab.order(vm) };
        lab.source.begin(order).await.unwrap();
        ended(&mut lab.source_events, vm).await.unwrap();
        assert_eq!(lab.source.look(vm).await.unwrap(), Copy::MovedAway);
        change();
        assert_eq!(lab.source.forget(vm).await.is_ok(), left == Copy::Absent);
        assert_eq!(lab.source.look(vm).await.unwrap(), left);
    }
    assert_eq!(fs::read(super::destination_root().join(&image[1..])).unwrap(), [2; 4096]);
    virsh(&["define", &format!("/var/lib/lifeboat/definitions/{vm}.xml")]);
    virsh(&["undefine", "edited"]);
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_helper_qemu_of_the_first_release_is_ended_and_its_vm_stays() {
    let lab = Lab::open().await;
    let vm = define("qemu:///system", "ported", ("file", "file='/none'"));
    let file = tempfile::NamedTempFile::new().unwrap();
    let helper = format!(
        "<domain type='qemu'><name>ported</name><uuid>{vm}</uuid><memory>32768</memory><os><type>hvm</type></os>\
         <metadata><p:on xmlns:p='urn:lifeboat:porter:1'/></metadata></domain>"
    );
    fs::write(&file, helper).unwrap();
    virsh(&["create", "--paused", file.path().to_str().unwrap()]);
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::Switching);
    let began = std::time::Instant::now();
    while lab.source.look(vm).await.unwrap() != Copy::ShutOff {
        assert!(began.elapsed() < super::DEADLINE);
        lab.source.vms().await.unwrap();
    }
    assert!(output_of(&["dumpxml", "ported"]).contains("/none"));
    virsh(&["undefine", "ported"]);
}
