//! VMs that must not leave: what their host keeps of them does not travel.

use std::fs;

use super::{FAST, Lab, Relay, guest, output_of, virsh};
use crate::{
    Copy, Hypervisor, MigrationOrder, VmId,
    libvirt::{LibvirtConfig, LibvirtHypervisor, Storage},
};

/// A VM stays, for a reason that holds `why`, and nothing of it is given away or deleted.
async fn stays(host: &LibvirtHypervisor, vm: VmId, why: &str) {
    let vms = host.vms().await.unwrap();
    let described = vms.iter().find(|known| known.id == vm).unwrap();
    assert!(described.obstacles.iter().any(|told| told.contains(why)), "{described:?}");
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
    stays(&lab.source, vm, "it has 1 snapshot, which cannot travel").await;
    let refused = lab.source.forget(vm).await;
    assert!(refused.is_err(), "what is known of snapshots is not deleted");
}

/// Defines a VM that is nothing but a disk.
fn define(uri: &str, name: &str, (kind, source): (&str, &str), more: &str) -> VmId {
    let file = tempfile::NamedTempFile::new().unwrap();
    let xml = format!(
        "<domain type='qemu'><name>{name}</name><memory>65536</memory><os><type>hvm</type></os>{more}\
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
    let _relay = Relay::start(&channels, &far, FAST).unwrap();
    let order = MigrationOrder { channels, copy_storage: true, shut_off, ..lab.order(vm) };
    lab.source.begin(order).await.unwrap_err().to_string()
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn no_disk_is_copied_over_that_of_another_vm() {
    let (lab, image) = (Lab::open().await, "/var/lib/libvirt/images/same.img");
    let file = ("file", &*format!("file='{image}'"));
    fs::write(image, [0; 4096]).unwrap();
    let vm = define("qemu:///system", "comes", file, "");
    for (shut_off, disk) in [(true, file), (false, ("volume", "pool='images' volume='same.img'"))] {
        define(&lab.destination_uri, "resident", disk, "");
        if !shut_off {
            virsh(&["start", "comes"]);
        }
        let why = refusal(&lab, vm, shut_off).await;
        assert!(why.contains("same.img would overwrite that of resident"), "{why}");
        virsh(&["-c", &lab.destination_uri, "undefine", "resident"]);
    }
    lab.source.discard(vm).await.unwrap();
}

#[tokio::test]
#[ignore = "needs the lab"]
async fn a_porter_that_cannot_start_leaves_its_vm_as_it_was() {
    let (lab, label) = (Lab::open().await, "<seclabel type='dynamic' model='selinux'/>");
    let vm = define("qemu:///system", "labelled", ("file", "file='/none'"), label);
    virsh(&["autostart", "labelled"]);
    let starts = || output_of(&["list", "--all", "--autostart"]).contains("labelled");
    let why = refusal(&lab, vm, true).await;
    assert!(why.contains("selinux"), "{why}");
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::ShutOff);
    assert!(!starts(), "until it is decided that it stays");
    lab.source.restore(vm).await.unwrap();
    assert!(starts());
    assert!(!output_of(&["dumpxml", "--inactive", "labelled"]).contains("lifeboat"));

    lab.source.forget(vm).await.unwrap();
    virsh(&["define", &format!("/var/lib/lifeboat/definitions/{vm}.xml")]);
    virsh(&["undefine", "labelled"]);
}
