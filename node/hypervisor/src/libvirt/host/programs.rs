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
        "replicas cannot be kept, and volumes cannot be copied,",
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

/// The versions, as libvirt encodes them, whose disk mirror can miss a write as it begins. Each range ends at the stable
/// release that has the fix for <https://gitlab.com/qemu-project/qemu/-/issues/3273>.
const MISS_WRITES: [std::ops::Range<u32>; 3] =
    [8_001_000..10_000_009, 10_001_000..10_001_005, 10_002_000..10_002_002];

pub(crate) fn faulty_mirror(qemu: u32) -> Option<Finding> {
    MISS_WRITES.iter().any(|it| it.contains(&qemu)).then(|| {
        let (major, minor, patch) = (qemu / 1_000_000, qemu / 1000 % 1000, qemu % 1000);
        Finding::warning(
            "qemu-loses-writes",
            format!("QEMU {major}.{minor}.{patch} can lose a guest's writes when a live migration begins to copy a qcow2 disk"),
            "install QEMU 10.0.9, 10.1.5, 10.2.2 or later, or a build with that fix, and restart the VMs",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stable_branch_has_its_own_first_sound_version() {
        for faulty in [8_001_000, 8_002_002, 9_002_004, 10_000_008, 10_001_004, 10_002_001] {
            assert!(faulty_mirror(faulty).is_some(), "{faulty}");
        }
        for sound in [0, 7_002_022, 10_000_009, 10_001_005, 10_002_002, 11_000_000] {
            assert!(faulty_mirror(sound).is_none(), "{sound}");
        }
    }
}
