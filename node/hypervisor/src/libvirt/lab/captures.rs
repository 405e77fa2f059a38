//! The captures of a running guest pass the suite that the disks in memory pass.

use std::{fs, process::Command};

use lifeboat_replica::suite::{SIZE, check_guest};

use super::{Lab, virsh};
use crate::libvirt::{api::link, replicas::captured::tests::Running};

#[tokio::test]
#[ignore = "needs the lab"]
async fn bitmaps_in_an_image_and_in_memory_conform() {
    let lab = Lab::open().await;
    for (format, policy) in [("qcow2", "track-changes='yes'"), ("qcow2", ""), ("raw", "")] {
        let (image, definition) = ("/var/lib/libvirt/images/captured.img", "/run/captured.xml");
        let create = ["create", "-q", "-f", format, image, &SIZE.to_string()];
        assert!(Command::new("qemu-img").args(create).status().unwrap().success());
        let text = format!(
            "<domain type='qemu'><name>captured</name><memory unit='MiB'>16</memory>\
             <metadata><l:policy xmlns:l='urn:lifeboat:domain:1' {policy}/></metadata>\
             <os><type arch='x86_64' machine='pc'>hvm</type></os><devices><disk type='file' device='disk'>\
             <driver type='{format}'/><source file='{image}'/><target dev='vda' bus='virtio'/></disk></devices></domain>"
        );
        fs::write(definition, text).unwrap();
        virsh(&["create", definition]);
        let host = &lab.source.host;
        let domain =
            link::open(&host.config.uri).unwrap().lookup_domain_by_name("captured").unwrap();
        check_guest(&mut Running { host, domain: &domain });
        virsh(&["destroy", "captured"]);
    }
}
