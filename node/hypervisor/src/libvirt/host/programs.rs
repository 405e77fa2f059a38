//! Checks that this host has the programs and the abilities of QEMU that Lifeboat needs.

use virt::connect::Connect;

use crate::{
    files::has_program,
    libvirt::api::xml::{self, Query},
    preflight::Finding,
};

/// Each with its finding's code, what fails without it, and its packages.
const PROGRAMS: [[&str; 4]; 4] = [
    ["qemu-img", "qemu-img-missing", "qcow2 images cannot be received", "qemu-utils or qemu-img"],
    [
        "qemu-nbd",
        "program-missing",
        "replicas cannot be kept, and disks of running VMs cannot be received,",
        "qemu-utils or qemu-img",
    ],
    ["ip", "program-missing", "test copies with a network cannot start", "iproute2 or iproute"],
    ["dnsmasq", "program-missing", "test copies get no address by DHCP", "dnsmasq-base or dnsmasq"],
];

pub(super) fn missing() -> impl Iterator<Item = Finding> {
    PROGRAMS.into_iter().filter(|[name, ..]| !has_program(name)).map(|[name, code, loss, from]| {
        Finding::warning(code, format!("{loss} without {name}"), format!("install {from}"))
    })
}

/// Asks libvirt about an emulator, or else about its default one. Every round of a running guest is a backup job.
pub(crate) fn lacking_backups(connection: &Connect, emulator: Option<&str>) -> Option<Finding> {
    let text = connection.domain_capabilities(emulator, None, None, None, 0).ok()?;
    let document = xml::parse(&text).ok()?;
    (document.root_element().attribute_at("features/backup", "supported") != Some("yes")).then(|| {
        Finding::warning(
            "backup-unsupported",
            "libvirt cannot run backup jobs with this QEMU, so running VMs cannot be replicated",
            "install QEMU 6.1 or later, and restart those VMs",
        )
    })
}
