//! What prevents a VM's live migration to any host. Apart from the VM's policy, this follows libvirt's
//! `qemuMigrationSrcIsAllowed`.

use std::collections::BTreeSet;

use roxmltree::Node;

use crate::{
    RunState, VmId,
    guests::Service,
    libvirt::{
        api::{domain_xml::NAMESPACE, xml::Query},
        disks::overlay,
    },
    policy,
    preflight::Finding,
    restart::Consent,
};

const SHUT_DOWN: &str = "detach it, or shut the VM down so that it is moved as files";
const RESTART: &str = "detach it, shut the VM down, or run `lifeboat policy VM --restart always`";

/// Versions as libvirt encodes them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Versions {
    pub(crate) libvirt: u32,
    pub(crate) qemu: u32,
}

/// `unresumed`: the guest arrived paused and has not run here. `versions` is asked only where it matters.
pub(crate) fn find<'a>(
    domain: Node<'a, 'a>,
    state: RunState,
    unresumed: bool,
    versions: impl Fn() -> Versions,
) -> Vec<Finding> {
    let mut found: Vec<Finding> =
        policies(domain).filter_map(migrate).filter_map(policy::obstacle).collect();
    let mut add = |code, problem: &str, fix| found.push(Finding::blocker(code, problem, fix));
    let passed_nics = domain
        .all("devices/interface")
        .into_iter()
        .filter(|nic| nic.attribute("type") == Some("hostdev"));
    for device in domain.all("devices/hostdev").into_iter().chain(passed_nics) {
        let kind = if device.has_tag_name("interface") {
            "network"
        } else {
            device.attribute("type").unwrap_or("unknown")
        };
        let has_failover = device.attribute_at("teaming", "type") == Some("transient");
        // QEMU decides about mediated devices and variant drivers, before any memory is sent.
        let may_migrate = kind == "mdev" || device.attribute_at("driver", "model").is_some();
        // This holds for a shut-off VM too: the same address is another device at the destination.
        if kind != "usb" && !has_failover && !may_migrate {
            add(
                "host-device",
                &format!("a host device is passed through ({kind})"),
                "detach it (virsh detach-device)",
            );
        }
    }
    if state == RunState::ShutOff {
        return found;
    }
    if domain.first("devices/disk/transient").is_some() {
        add("transient-disk", "it has a transient disk", SHUT_DOWN);
    }
    // The merge of Lifeboat's own overlay ends by itself, and a migration waits for it.
    let has_job =
        |disk: &Node<'a, 'a>| disk.first("mirror").is_some() && overlay::of_disk(*disk).is_none();
    if domain.all("devices/disk").iter().any(has_job) {
        add(
            "block-job",
            "a block copy or commit is running on its disk",
            "finish or abort it (virsh blockjob)",
        );
    }
    if state == RunState::Running && consent(domain) == Some(Consent::Always) {
        return found;
    }
    if domain.all("devices/shmem").iter().any(|device| device.attribute("role") != Some("master")) {
        add("shared-memory", "it has a shared memory device", RESTART);
    }
    let has = |path, name, value| {
        domain.all(path).into_iter().find(|node| node.attribute(name) == Some(value))
    };
    if has("cpu/feature", "name", "invtsc")
        .is_some_and(|feature| feature.attribute("policy") == Some("require"))
        && has("clock/timer", "name", "tsc").is_none_or(|timer| !timer.has_attribute("frequency"))
    {
        add(
            "invtsc",
            "its CPU has invtsc without a fixed TSC frequency",
            "set a frequency in <timer name='tsc'> and restart it, or run `lifeboat policy VM --restart always`",
        );
    }
    if has("devices/filesystem/driver", "type", "virtiofs").is_some()
        && (versions().libvirt < 10_005_000 || versions().qemu < 8_002_000)
    {
        add("virtiofs", "this libvirt or QEMU cannot migrate a virtiofs device", RESTART);
    }
    if unresumed
        && state == RunState::Paused
        && domain.first("devices/disk").or(domain.first("os/nvram")).is_some()
        && versions().qemu < 10_000_000
    {
        add(
            "never-resumed",
            "it arrived paused, and QEMU before 10.0 would crash if it migrated again",
            "run virsh resume, then virsh suspend",
        );
    }
    found
}

fn policies<'a>(domain: Node<'a, 'a>) -> impl Iterator<Item = Node<'a, 'a>> {
    domain
        .all("metadata/policy")
        .into_iter()
        .filter(|node| node.tag_name().namespace() == Some(NAMESPACE))
}

/// The `restart` attribute of a domain's policy.
pub(crate) fn consent<'a>(domain: Node<'a, 'a>) -> Option<Consent> {
    let mut attributes = policies(domain).flat_map(|it| it.attributes());
    attributes.find(|it| it.name() == policy::RESTART).map(|it| policy::consent(it.value()))
}

/// The VMs that a definition's policy boots it after. None if that is invalid.
pub(crate) fn after<'a>(domain: Node<'a, 'a>) -> BTreeSet<VmId> {
    let attribute = |key: &str| policies(domain).find_map(|it| it.attribute(key)).map(String::from);
    Service::read(attribute).0.after
}

/// The `migrate` attribute of a policy element, with or without a namespace prefix.
pub(crate) fn migrate<'a>(element: Node<'a, 'a>) -> Option<&'a str> {
    element.attributes().find(|one| one.name() == policy::MIGRATE).map(|one| one.value())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes(inside: &str, state: RunState, qemu: u32) -> String {
        let xml = format!("<domain>{inside}</domain>");
        let document = roxmltree::Document::parse(&xml).unwrap();
        let found =
            find(document.root_element(), state, true, || Versions { libvirt: 11_003_000, qemu });
        found.into_iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn only_what_libvirt_refuses_is_an_obstacle() {
        for (device, expected) in [
            ("<hostdev type='pci'/>", "host-device"),
            ("<interface type='hostdev'/>", "host-device"),
            ("<hostdev type='usb'/><hostdev type='mdev'/><interface type='bridge'/>", ""),
            ("<interface type='hostdev'><teaming type='transient'/></interface>", ""),
            ("<disk><transient/></disk>", "transient-disk"),
            ("<filesystem><driver type='virtiofs'/></filesystem>", "virtiofs"),
        ] {
            assert_eq!(
                codes(&format!("<devices>{device}</devices>"), RunState::Running, 7_002_000),
                expected
            );
        }
        let cpu = "<cpu><feature policy='require' name='invtsc'/></cpu>";
        assert_eq!(codes(cpu, RunState::Running, 0), "invtsc");
        assert_eq!(codes(cpu, RunState::ShutOff, 0), "");
        assert_eq!(
            codes(
                &format!("{cpu}<clock><timer name='tsc' frequency='1'/></clock>"),
                RunState::Running,
                0
            ),
            ""
        );
    }

    #[test]
    fn a_policy_pins_a_vm_despite_other_errors() {
        for (attributes, expected) in [
            ("migrate='auto'", ""),
            ("priority='high' owner='me' migrate='never'", "vm-pinned"),
            ("l:migrate='never'", "vm-pinned"),
            ("migrate='nevr'", "vm-obstacle"),
        ] {
            let xml =
                format!("<metadata><l:policy xmlns:l='{NAMESPACE}' {attributes}/></metadata>");
            for state in [RunState::Running, RunState::ShutOff] {
                assert_eq!(codes(&xml, state, 0), expected, "{attributes}");
            }
        }
    }

    #[test]
    fn a_guest_that_never_ran_here_stays_only_on_an_old_qemu() {
        assert_eq!(
            codes("<devices><disk/></devices>", RunState::Paused, 9_002_000),
            "never-resumed"
        );
        assert_eq!(codes("<devices><disk/></devices>", RunState::Paused, 10_000_000), "");
    }
}
