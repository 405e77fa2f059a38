//! What lifeboat reads from a domain's XML: its policy and its disks.
//!
//! The policy stands in the domain's metadata, so that it travels with the VM:
//!
//! ```xml
//! <metadata>
//!   <lifeboat:policy xmlns:lifeboat="urn:lifeboat:domain:1" priority="90" group="web"
//!                    max-downtime-ms="300" max-downtime-escalated-ms="5000"
//!                    auto-converge="yes" post-copy="no" stop-and-copy="no" migrate="auto"
//!                    deduplicate="yes"/>
//! </metadata>
//! ```

use roxmltree::{Document, Node};

use crate::{Policy, VmId};

pub(crate) const NAMESPACE: &str = "urn:lifeboat:domain:1";

/// What a domain's XML says that lifeboat needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Description {
    /// The UUID, if it is said.
    pub(crate) id: Option<VmId>,
    /// The policy, or what is wrong with the one that stands there; `None` if none does.
    pub(crate) policy: Option<Result<Policy, String>>,
    /// The disks that it keeps, without removable media and those that VMs share.
    pub(crate) disks: Vec<Disk>,
    /// What its host keeps in files beside its disks while it is shut off.
    pub(crate) kept_beside: Vec<&'static str>,
}

/// One disk of a domain.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Disk {
    /// Its name in the guest, e.g. `vda`.
    pub(crate) target: String,
    /// What it is on, as libvirt names it: a file, a device, a volume; `None` on a network.
    pub(crate) source: Option<String>,
    /// The pool of which that is a volume, if it is one.
    pub(crate) pool: Option<String>,
    /// Whether the guest may write to it.
    pub(crate) written: bool,
}

/// Reads a domain's XML as libvirt gives it.
///
/// # Errors
///
/// If it is not well-formed.
pub(crate) fn describe(xml: &str) -> Result<Description, String> {
    let document = Document::parse(xml).map_err(|error| error.to_string())?;
    let domain = Some(document.root_element()).filter(|it| it.has_tag_name("domain"));
    let at = |parent, name| {
        domain.into_iter().flat_map(move |it| named(it, parent)).flat_map(move |it| named(it, name))
    };
    let has_variables = at("os", "nvram")
        .chain(at("os", "varstore"))
        .any(|it| it.attribute("type") != Some("network"));
    let mut backends = at("devices", "tpm").flat_map(|it| named(it, "backend"));
    let has_tpm = backends.any(|it| it.attribute("type") == Some("emulator"));
    let kept = [(has_variables, "its firmware's variables"), (has_tpm, "its TPM's state")];
    let uuid = domain.and_then(|it| named(it, "uuid").last()?.text());
    let policies = at("metadata", "policy").filter(|it| it.has_tag_name((NAMESPACE, "policy")));
    Ok(Description {
        id: uuid.and_then(|it| it.trim().parse().ok()),
        policy: policies.last().map(policy),
        disks: at("devices", "disk").filter_map(disk).collect(),
        kept_beside: kept.into_iter().filter_map(|(has, what)| has.then_some(what)).collect(),
    })
}

fn named<'a>(parent: Node<'a, 'a>, name: &str) -> impl Iterator<Item = Node<'a, 'a>> {
    parent.children().filter(move |it| it.has_tag_name(name))
}

/// `None` for removable media, and for a disk that VMs share.
fn disk(element: Node<'_, '_>) -> Option<Disk> {
    let child = |name| named(element, name).last();
    let is_disk = matches!(element.attribute("device"), None | Some("disk" | "lun"));
    let target =
        child("target")?.attribute("dev").filter(|_| is_disk && child("shareable").is_none())?;
    let source = |name| child("source")?.attribute(name).map(String::from);
    // libvirt names what a disk is on in another attribute for each kind of disk.
    let on = ["file", "dev", "dir", "volume", "type"].into_iter().find_map(source);
    Some(Disk {
        target: target.into(),
        source: on.filter(|_| element.attribute("type") != Some("network")),
        pool: source("pool"),
        written: child("readonly").is_none(),
    })
}

pub(crate) fn policy(element: Node<'_, '_>) -> Result<Policy, String> {
    let mut policy = Policy::default();
    for attribute in element.attributes() {
        let (name, value) = (attribute.name(), attribute.value());
        let wrong = |expected: &str| format!("{name}={value:?}: expected {expected}");
        let number = || value.parse().map_err(|_| wrong("a number of milliseconds"));
        let flag = || match value {
            "yes" | "true" => Ok(true),
            "no" | "false" => Ok(false),
            _ => Err(wrong("yes or no")),
        };
        match name {
            "priority" => {
                policy.priority = value
                    .parse()
                    .ok()
                    .filter(|priority| *priority <= 100)
                    .ok_or_else(|| wrong("a number from 0 to 100"))?;
            }
            "group" => policy.group = Some(value.into()),
            "max-downtime-ms" => policy.max_downtime_ms = number()?,
            "max-downtime-escalated-ms" => policy.max_downtime_escalated_ms = number()?,
            "auto-converge" => policy.auto_converge = flag()?,
            "post-copy" => policy.post_copy = flag()?,
            "stop-and-copy" => policy.stop_and_copy = flag()?,
            // Read with the storage policy.
            "accept-loss" => {}
            // Read with the obstacles, so that an error here does not unpin the VM.
            "migrate" => {}
            // Read with the stored policy.
            "deduplicate" | "quiesce" | "track-changes" | "restart" => {}
            "ready" | "ready-timeout-ms" | "after" | "addresses" => {}
            _ => return Err(format!("{name}: no such attribute")),
        }
    }
    Ok(policy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(inside: &str) -> Description {
        describe(&format!("<domain type='qemu'><name>web</name>{inside}</domain>")).unwrap()
    }

    fn policy_of(attributes: &str) -> Option<Result<Policy, String>> {
        described(&format!(
            "<metadata><l:policy xmlns:l='urn:lifeboat:domain:1' {attributes}/></metadata>"
        ))
        .policy
    }

    #[test]
    fn the_uuid_is_read() {
        let id = VmId([0x1c; 16]);
        assert_eq!(described(&format!("<uuid>{id}</uuid>")).id, Some(id));
        assert_eq!(described("<devices><uuid>x</uuid></devices>").id, None);
        assert_eq!(described("<uuid>x</uuid>").id, None);
    }

    #[test]
    fn a_policy_is_read_with_defaults_for_what_it_leaves_out() {
        assert_eq!(policy_of(""), Some(Ok(Policy::default())));
        assert_eq!(
            policy_of("priority='90' group='web' max-downtime-ms='250' post-copy='yes'"),
            Some(Ok(Policy {
                priority: 90,
                group: Some("web".into()),
                max_downtime_ms: 250,
                post_copy: true,
                ..Policy::default()
            }))
        );
        assert_eq!(
            policy_of("max-downtime-escalated-ms='9000' auto-converge='no' stop-and-copy='true'"),
            Some(Ok(Policy {
                max_downtime_escalated_ms: 9000,
                auto_converge: false,
                stop_and_copy: true,
                ..Policy::default()
            }))
        );
    }

    #[test]
    fn a_bad_policy_names_its_attribute() {
        for (attributes, expect) in [
            ("priority='101'", "priority=\"101\": expected a number from 0 to 100"),
            ("priority='high'", "priority=\"high\": expected a number from 0 to 100"),
            ("max-downtime-ms='-1'", "max-downtime-ms=\"-1\": expected a number of milliseconds"),
            ("post-copy='maybe'", "post-copy=\"maybe\": expected yes or no"),
            ("downtime='3'", "downtime: no such attribute"),
        ] {
            assert_eq!(policy_of(attributes), Some(Err(expect.into())), "{attributes}");
        }
    }

    #[test]
    fn a_policy_of_another_namespace_or_place_is_not_ours() {
        for inside in [
            "",
            "<metadata><policy priority='1'/></metadata>",
            "<metadata><l:policy xmlns:l='urn:other' priority='1'/></metadata>",
            "<devices><l:policy xmlns:l='urn:lifeboat:domain:1' priority='1'/></devices>",
        ] {
            assert_eq!(described(inside).policy, None, "{inside}");
        }
    }

    #[test]
    fn disks_that_a_vm_keeps_for_itself_are_listed() {
        let description = described(
            "<devices>
             <disk type='file' device='disk'><target dev='vda'/></disk>
             <disk type='file'><target dev='vdb'/></disk>
             <disk type='file' device='cdrom'><target dev='sda'/><readonly/></disk>
             <disk type='file' device='disk'><target dev='vdc'/><readonly/></disk>
             <disk type='block' device='disk'><target dev='vdd'/><shareable/></disk>
             </devices>",
        );
        let named = |written: bool| {
            let disks = description.disks.iter().filter(|disk| disk.written == written);
            disks.map(|disk| disk.target.as_str()).collect::<Vec<_>>()
        };
        assert_eq!((named(true), named(false)), (vec!["vda", "vdb"], vec!["vdc"]));
    }

    #[test]
    fn what_a_disk_is_on_is_named() {
        let description = described(
            "<devices>
             <disk type='file'><source file='/images/a&amp;b.img'><x/></source><target dev='vda'/></disk>
             <disk type='block' device='lun'><source dev='/dev/vg/b'/><target dev='sda'/></disk>
             <disk type='volume'><source pool='p' volume='c'/><target dev='vdc'/></disk>
             <disk type='nvme'><source type='pci' namespace='1'/><target dev='vdd'/></disk>
             <disk type='network'><source protocol='rbd' name='p/e'/><target dev='vde'/></disk>
             </devices>",
        );
        let sources: Vec<_> = description.disks.iter().map(|disk| disk.source.as_deref()).collect();
        let expect = [Some("/images/a&b.img"), Some("/dev/vg/b"), Some("c"), Some("pci"), None];
        assert_eq!(sources, expect);
        let pools: Vec<_> = description.disks.iter().map(|disk| disk.pool.as_deref()).collect();
        assert_eq!(pools, [None, None, Some("p"), None, None]);
    }

    #[test]
    fn what_a_host_keeps_beside_the_disks_is_named() {
        let description = described(
            "<os><nvram template='/t.fd'>/nvram/web_VARS.fd</nvram></os>
             <devices><tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm></devices>",
        );
        assert_eq!(description.kept_beside, ["its firmware's variables", "its TPM's state"]);
    }

    #[test]
    fn broken_xml_is_an_error() {
        assert!(describe("<domain><name></domain>").is_err());
    }
}
