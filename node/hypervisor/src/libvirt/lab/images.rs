//! Images that the destination makes for disks that travel.

use std::{fs, path::Path};

use super::{Lab, destination_root, ended, guest, under_way};
use crate::{Copy, Hypervisor, MigrationOrder};

const IMAGE: &str = "/var/lib/libvirt/images/d16.img";

#[tokio::test]
#[ignore = "needs the lab"]
async fn half_an_image_is_removed_unless_it_was_there_before() {
    let (mut lab, vm) = (Lab::open().await, guest(16));
    let there = destination_root().join(IMAGE.trim_start_matches('/'));
    assert!(!there.exists());
    fail_half_way(&mut lab, &there).await;
    assert!(!there.exists(), "it would pass for the VM's disk");
    assert_eq!(lab.source.look(vm).await.unwrap(), Copy::Running);

    fs::write(&there, vec![7; 32 << 20]).unwrap();
    fail_half_way(&mut lab, &there).await;
    assert!(fs::read(&there).unwrap() == vec![7; 32 << 20], "what was here before is somebody's");
}

async fn fail_half_way(lab: &mut Lab, image: &Path) {
    let vm = guest(16);
    let relay = lab.begin_stalling(MigrationOrder { copy_storage: true, ..lab.order(vm) }).await;
    under_way(&lab.source, vm).await;
    assert!(image.exists());
    let socket = lab.destination_directory.join(format!("{vm}-n"));
    relay.cut();
    assert!(ended(&mut lab.source_events, vm).await.is_err());
    lab.destination.discard(vm).await.unwrap();
    assert!(!socket.exists(), "sockets are removed, too");
}
