//! Adapts a definition to its destination. Everything else in the XML stays byte for byte.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket},
    ops::Range,
    path::Path,
};

use quick_xml::escape::escape;
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use super::{
    platform, variables,
    wiring::{self, Wirings},
};
use crate::{
    VmId,
    libvirt::api::{
        domain_xml::NAMESPACE,
        failure::Failure,
        xml::{self, Query},
    },
    preflight::{Finding, Mapping},
};

/// The changes that a destination asks for.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Rewrite {
    pub(crate) mapping: Mapping,
    /// Console addresses that the destination does not have, with their replacements.
    pub(crate) listen: BTreeMap<String, String>,
    /// Fixed ports of graphical consoles that are in use at the destination.
    pub(crate) busy_ports: BTreeSet<String>,
    /// With the destination's names. Only for a source that has sent the VM's ties.
    #[serde(default)]
    pub(crate) wirings: Wirings,
    /// The same: elements of the metadata to set or to remove, by namespace.
    #[serde(default)]
    pub(crate) metadata: BTreeMap<String, Option<String>>,
    /// The VM's machine type, and the one with which it boots at the destination.
    #[serde(default)]
    pub(crate) machine: Option<(String, String)>,
    /// Whether it has UEFI variables in a file that its definition does not name.
    #[serde(default)]
    pub(crate) names_variables: bool,
}

impl Rewrite {
    /// Finds replacements for the console addresses and ports that this host cannot listen on.
    ///
    /// Only a console on the source's cluster address gets this host's. Any other becomes local, so that no console
    /// is exposed to a network that could not reach it before.
    pub(crate) fn adapt_consoles<'a>(
        &mut self,
        domain: Node<'a, 'a>,
        theirs: &[IpAddr],
        own: &[IpAddr],
    ) -> Vec<Finding> {
        let mut changes = Vec::new();
        for node in domain.elements() {
            let Some(old) = listen_attribute(node).and_then(|name| node.attribute(name)) else {
                continue;
            };
            if UdpSocket::bind((old, 0)).is_err() {
                let on_cluster = old.parse().is_ok_and(|address| theirs.contains(&address));
                let usable = own
                    .iter()
                    .find(|address| on_cluster && UdpSocket::bind((**address, 0)).is_ok());
                let new = usable.copied().unwrap_or(Ipv4Addr::LOCALHOST.into());
                changes.push(format!("its console will listen on {new} instead of {old}"));
                self.listen.insert(old.into(), new.to_string());
            }
        }
        changes.extend(self.move_busy_ports(domain, &[]));
        let warn = |change| {
            Finding::warning(
                "console-moved",
                change,
                "virsh domdisplay shows it after the migration",
            )
        };
        changes.into_iter().map(warn).collect()
    }

    /// Gives up the fixed ports of graphical consoles that are in use on this host, or `reserved`. Describes each change.
    pub(crate) fn move_busy_ports<'a>(
        &mut self,
        domain: Node<'a, 'a>,
        reserved: &[u16],
    ) -> Vec<String> {
        // libvirt gives a port to one guest only, whatever its address.
        let is_busy = |port: &u16| {
            let any = [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()];
            let is_taken = |address| {
                TcpListener::bind((address, *port))
                    .is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
            };
            reserved.contains(port) || any.into_iter().any(is_taken)
        };
        let is_fixed = |console: Node<'_, '_>, name: &str| {
            name == "websocket" || console.attribute("autoport") == Some("no")
        };
        let busy = Vec::from_iter(ports(domain, is_fixed).filter(is_busy));
        self.busy_ports.extend(busy.iter().map(u16::to_string));
        let describe =
            |port| format!("its console will get an automatic port, since {port} is in use");
        busy.into_iter().map(describe).collect()
    }

    /// Rewrites a definition from which the VM boots.
    pub(crate) fn apply_for_boot(&self, text: &str) -> Result<String, Failure> {
        self.change_machine(&self.apply(text)?)
    }

    /// The part of that which a source of release 0.3.0 leaves out. Can be repeated.
    pub(crate) fn change_machine(&self, text: &str) -> Result<String, Failure> {
        match &self.machine {
            Some((from, to)) => platform::change_machine(text, from, to),
            None => Ok(text.into()),
        }
    }

    /// Rewrites the XML of a domain or snapshot.
    pub(crate) fn apply(&self, text: &str) -> Result<String, Failure> {
        let text = &if self.names_variables { variables::name(text)? } else { text.into() };
        let document = xml::parse(text)?;
        let mut edits = Vec::new();
        for node in document.root_element().elements() {
            for attribute in node.attributes() {
                let new = self.attribute(node, attribute.name(), attribute.value());
                edits.extend(new.map(|new| (attribute.range_value(), escape(new).into_owned())));
            }
            let holds_path =
                ["kernel", "initrd", "dtb", "shim", "table", "nvram", "loader", "emulator", "path"]
                    .contains(&node.tag_name().name());
            if let Some(content) = node.first_child().filter(|child| holds_path && child.is_text())
            {
                let new = content.text().and_then(|path| self.path(path));
                edits.extend(new.map(|new| (content.range(), escape(new).into_owned())));
            }
        }
        let mut text = splice(text, edits);
        if !self.wirings.is_empty() {
            text = wiring::replace(&text, &self.wirings)?;
        }
        let mut metadata =
            self.metadata.iter().filter(|_| document.root_element().has_tag_name("domain"));
        metadata.try_fold(text, |text, (namespace, element)| {
            set_metadata(&text, namespace, element.as_deref().unwrap_or_default())
        })
    }

    fn attribute(&self, node: Node<'_, '_>, name: &str, value: &str) -> Option<String> {
        let in_interface = node.parent().is_some_and(|parent| parent.has_tag_name("interface"));
        match (node.tag_name().name(), name) {
            _ if listen_attribute(node) == Some(name) => self.listen.get(value).cloned(),
            ("graphics", "autoport") => {
                let mut ports = ["port", "tlsPort"].into_iter().filter_map(|it| node.attribute(it));
                ports.any(|port| self.busy_ports.contains(port)).then(|| "yes".into())
            }
            ("graphics", "websocket") => self.busy_ports.contains(value).then(|| "-1".into()),
            ("source", "bridge" | "dev") if in_interface => {
                self.mapping.bridges.get(value).cloned()
            }
            ("source" | "listen", "network") => self.mapping.networks.get(value).cloned(),
            ("source", "file" | "dev" | "dir" | "path")
            | ("log" | "memory" | "rom" | "entry", "file")
            | ("nvram", "template")
            | ("varstore", "template" | "path") => self.path(value),
            _ => None,
        }
    }

    fn path(&self, old: &str) -> Option<String> {
        let plain = crate::files::paths::normalize(Path::new(old));
        let new = self.mapping.path(&plain);
        (new != plain).then(|| new.to_string_lossy().into_owned())
    }
}

/// The ports of a running guest's graphical consoles.
pub(crate) fn console_ports<'a>(domain: Node<'a, 'a>) -> Vec<u16> {
    ports(domain, |_, _| true).collect()
}

fn ports<'a>(
    domain: Node<'a, 'a>,
    is_wanted: impl Fn(Node<'a, 'a>, &str) -> bool,
) -> impl Iterator<Item = u16> {
    let consoles = domain.all("devices/graphics").into_iter();
    let named = consoles.flat_map(|it| ["port", "tlsPort", "websocket"].map(|name| (it, name)));
    named
        .filter(move |(console, name)| is_wanted(*console, name))
        .filter_map(|(console, name)| console.attribute(name)?.parse().ok())
}

/// The attribute of this element that holds an address to listen on.
fn listen_attribute(node: Node<'_, '_>) -> Option<&'static str> {
    match node.tag_name().name() {
        "graphics" => Some("listen"),
        "listen" => Some("address"),
        "source" if node.attribute("mode") == Some("bind") => Some("host"),
        _ => None,
    }
}

/// Puts a qcow2 `file` on top of the disk that has the same target and image as `live`, if there is one.
///
/// The result names the backing images that `live` names. Once a definition names one, AppArmor denies those that it omits.
pub(crate) fn add_top_image<'l>(
    text: &str,
    live: Node<'l, 'l>,
    file: &Path,
) -> Result<String, Failure> {
    edit_disk(text, live.attribute_at("target", "dev").unwrap_or_default(), |disk| {
        let (source, driver) = (disk.first("source")?, disk.first("driver")?);
        let is_same = |name: &&str| source.attribute(*name) == live.attribute_at("source", name);
        if !["file", "dev", "pool", "volume", "name"].iter().all(is_same) {
            return None;
        }
        let (kind, format) = (disk.attribute_node("type")?, driver.attribute_node("type")?);
        let below = disk.first("backingStore");
        let in_use = live.first("backingStore").filter(|it| it.first("source").is_some());
        let policy = source.attribute_node("startupPolicy").map_or("", |it| &text[it.range()]);
        let chain = format!(
            "<source file='{}' {policy}/><backingStore type='{}'><format type='{}'>{}</format>{}{}</backingStore>",
            escape(file.to_string_lossy()),
            escape(kind.value()),
            escape(format.value()),
            driver.first("metadata_cache").map_or("", xml::source_text),
            if disk.first("auth").is_some() {
                wiring::whole_source(disk)
            } else {
                xml::source_text(source).into()
            },
            below.map(xml::source_text).or(in_use.map(xml::source_text)).unwrap_or_default(),
        );
        let mut edits = vec![
            (kind.range_value(), "file".into()),
            (format.range_value(), "qcow2".into()),
            (source.range(), chain),
        ];
        edits.extend(
            below.into_iter().chain(disk.first("auth")).map(|it| (it.range(), String::new())),
        );
        Some(edits)
    })
}

/// Gives a disk the `chain` of `<backingStore>` elements, unless it has one.
pub(crate) fn name_backing_images(
    text: &str,
    target: &str,
    chain: &str,
) -> Result<String, Failure> {
    edit_disk(text, target, |disk| {
        let end = disk.first("source")?.range().end;
        disk.first("backingStore").is_none().then(|| vec![(end..end, chain.to_owned())])
    })
}

/// Makes the second image of a disk's chain its first.
pub(crate) fn drop_top_image(text: &str, target: &str) -> Result<String, Failure> {
    let edited = edit_disk(text, target, |disk| {
        let below = disk.first("backingStore")?;
        Some(vec![
            (disk.attribute_node("type")?.range_value(), escape(below.attribute("type")?).into()),
            (
                disk.first("driver")?.attribute_node("type")?.range_value(),
                escape(below.attribute_at("format", "type")?).into(),
            ),
            (disk.first("source")?.range(), xml::source_text(below.first("source")?).into()),
            (below.range(), below.first("backingStore").map_or("", xml::source_text).into()),
        ])
    })?;
    match edited == text {
        true => {
            Err(Failure::Refused(format!("its definition gives no backing image for {target}")))
        }
        false => Ok(edited),
    }
}

/// For a disk whose top image has all of its data.
pub(crate) fn drop_backing_images(text: &str, target: &str) -> Result<String, Failure> {
    edit_disk(text, target, |disk| Some(vec![(disk.first("backingStore")?.range(), String::new())]))
}

/// Gives a disk a file as its top image.
pub(crate) fn put_on_file(text: &str, target: &str, file: &Path) -> Result<String, Failure> {
    edit_disk(text, target, |disk| {
        Some(vec![
            (disk.attribute_node("type")?.range_value(), "file".into()),
            (
                disk.first("source")?.range(),
                format!("<source file='{}'/>", escape(file.to_string_lossy())),
            ),
        ])
    })
}

/// Has libvirt choose a new generation ID, which tells the guest that it was set back.
pub(crate) fn renew_generation_id(text: &str) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let id = document.root_element().first("genid");
    Ok(splice(text, id.map(|it| (it.range(), "<genid/>".into())).into_iter().collect()))
}

/// Removes elements of the document that was parsed from `text`.
pub(crate) fn without<'a>(text: &str, elements: impl Iterator<Item = Node<'a, 'a>>) -> String {
    splice(text, elements.map(|it| (it.range(), String::new())).collect())
}

/// Gives a definition another UUID, the TPM state that belongs to that, and optionally another NVRAM file.
pub(crate) fn with_identity(text: &str, id: VmId, nvram: Option<&Path>) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let domain = document.root_element();
    let content = |node: Node<'_, '_>| Some(node.first_child()?.range());
    // libvirt demands that both are equal.
    let in_smbios = domain.all("sysinfo/system/entry").into_iter();
    let in_smbios = in_smbios
        .filter(|it| it.attribute("name") == Some("uuid") && domain.first("hwuuid").is_none());
    let ids = domain.first("uuid").into_iter().chain(in_smbios).filter_map(content);
    let mut edits = Edits::from_iter(ids.map(|range| (range, id.to_string())));
    edits.extend(
        domain
            .all("devices/tpm/backend")
            .into_iter()
            .filter(|it| it.attribute("type") == Some("emulator"))
            .filter_map(|it| Some((it.first("source")?.range(), String::new()))),
    );
    if let Some((file, node)) = nvram.zip(domain.first("os/nvram").or(domain.first("os/varstore")))
    {
        let in_source = node.first("source").and_then(|it| it.attribute_node("file"));
        let in_source = in_source.or(node.attribute_node("path"));
        let range = in_source.map(|it| it.range_value()).or(content(node));
        edits.extend(range.map(|range| (range, escape(file.to_string_lossy()).into_owned())));
    }
    Ok(splice(text, edits))
}

/// Gives a definition the policy of another.
pub(crate) fn copy_policy(text: &str, from: &str) -> Result<String, Failure> {
    let other = xml::parse(from)?;
    let new = in_metadata(other.root_element(), NAMESPACE).map_or("", xml::source_text);
    let edited = set_metadata(text, NAMESPACE, new)?;
    // The other definition may declare the namespace outside the element.
    Ok(if xml::parse(&edited).is_ok() { edited } else { text.to_owned() })
}

fn in_metadata<'a>(domain: Node<'a, 'a>, namespace: &str) -> Option<Node<'a, 'a>> {
    domain.first("metadata")?.children().find(|it| it.tag_name().namespace() == Some(namespace))
}

/// Replaces a domain's element of that namespace. An empty one removes it.
fn set_metadata(text: &str, namespace: &str, new: &str) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let domain = document.root_element();
    let before = |node: Node<'_, '_>| node.range().start..node.range().start;
    let metadata = domain.first("metadata");
    let edit = match (in_metadata(domain, namespace), metadata.and_then(|it| it.first_child())) {
        (Some(old), _) => Some((old.range(), new.to_owned())),
        _ if new.is_empty() => None,
        (None, Some(sibling)) => Some((before(sibling), new.to_owned())),
        (None, None) => metadata
            .map(|it| it.range())
            .or(domain.first_child().map(before))
            .map(|range| (range, format!("<metadata>{new}</metadata>"))),
    };
    Ok(splice(text, edit.into_iter().collect()))
}

fn edit_disk(
    text: &str,
    target: &str,
    edit: impl for<'a> Fn(Node<'a, 'a>) -> Option<Edits>,
) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let mut disks = document.root_element().all("devices/disk").into_iter();
    let disk = disks.find(|disk| disk.attribute_at("target", "dev") == Some(target));
    Ok(splice(text, disk.and_then(edit).unwrap_or_default()))
}

pub(super) type Edits = Vec<(Range<usize>, String)>;

pub(super) fn splice(text: &str, mut edits: Edits) -> String {
    edits.sort_by_key(|(range, _)| range.start);
    let mut text = text.to_owned();
    for (range, new) in edits.into_iter().rev() {
        text.replace_range(range, &new);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_added_replaced_or_removed_and_other_metadata_stays() {
        let policy = |priority| format!("<l:policy xmlns:l='{NAMESPACE}' priority='{priority}'/>");
        let domain =
            |inside: &str| format!("<domain><metadata>{inside}</metadata><name/></domain>");
        let (old, new) = (domain(&policy(1)), domain(&policy(2)));
        for text in [&old, &domain(""), "<domain><name/></domain>"] {
            assert_eq!(copy_policy(text, &new).unwrap(), new);
        }
        assert_eq!(copy_policy(&domain("<x/>"), &new).unwrap(), domain(&(policy(2) + "<x/>")));
        assert_eq!(copy_policy(&old, "<domain/>").unwrap(), domain(""));
    }

    #[test]
    fn only_mapped_names_change_and_they_stay_text() {
        let mut rewrite = Rewrite::default();
        rewrite.mapping.bridges.insert("br0".into(), "br1".into());
        rewrite
            .mapping
            .directories
            .extend([("/a".into(), "/b'<".into()), ("/a/deep".into(), "/c".into())]);
        let xml = |kernel: &str, disk: &str, bridge: &str| {
            format!(
            "<domain><metadata><source file='/a/x'/></metadata><os><kernel>{kernel}</kernel></os><devices>
             <disk><source file='{disk}'/></disk><disk><source file='/ab/x'/></disk>
             <interface><source bridge='{bridge}'/><target dev='br0'/></interface></devices></domain>"
        )
        };
        assert_eq!(
            rewrite.apply(&xml("/a/deep/k&amp;l", "/a/x", "br0")).unwrap(),
            xml("/c/k&amp;l", "/b&apos;&lt;/x", "br1")
        );
    }

    #[test]
    fn a_top_image_is_added_only_to_the_same_disk_and_can_be_dropped() {
        let xml = |volume: &str| {
            format!(
                "<domain><devices><disk type='volume'><driver type='raw'/>\
                 <source pool='p' volume='{volume}'/><target dev='vda'/></disk></devices></domain>"
            )
        };
        let (live, top) = (xml("a"), Path::new("/it's"));
        let document = xml::parse(&live).unwrap();
        let disk = document.root_element().first("devices/disk").unwrap();
        assert_eq!(add_top_image(&xml("b"), disk, top).unwrap(), xml("b"));

        let added = add_top_image(&live, disk, top).unwrap();
        let document = xml::parse(&added).unwrap();
        assert_eq!(
            document.root_element().attribute_at("devices/disk/source", "file"),
            top.to_str()
        );
        assert_eq!(drop_top_image(&added, "vda").unwrap(), live);
    }

    #[test]
    fn a_definition_with_an_overlay_names_all_images_of_a_clone() {
        let inactive = "<domain><devices><disk type='file'><driver type='qcow2'/>\
             <source file='/clone'/><target dev='vda'/></disk></devices></domain>";
        let gold = "<backingStore type='file'><source file='/gold'/><backingStore/></backingStore>";
        let live = name_backing_images(inactive, "vda", gold).unwrap();
        let document = xml::parse(&live).unwrap();
        let disk = document.root_element().first("devices/disk").unwrap();

        let added = add_top_image(inactive, disk, Path::new("/top")).unwrap();
        let document = xml::parse(&added).unwrap();
        let third = "devices/disk/backingStore/backingStore/source";
        assert_eq!(document.root_element().attribute_at(third, "file"), Some("/gold"));
    }

    #[test]
    fn only_fixed_console_ports_that_are_taken_become_automatic() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = listener.local_addr().unwrap().port();
        let xml =
            |console: &str| format!("<domain><devices><graphics {console}/></devices></domain>");
        for (before, after) in [
            (format!("port='{taken}' autoport='no'"), format!("port='{taken}' autoport='yes'")),
            (
                format!("tlsPort='{taken}' autoport='no'"),
                format!("tlsPort='{taken}' autoport='yes'"),
            ),
            (format!("autoport='yes' websocket='{taken}'"), "autoport='yes' websocket='-1'".into()),
            ("port='1' autoport='no'".into(), "port='1' autoport='yes'".into()),
            ("port='2' autoport='no'".into(), "port='2' autoport='no'".into()),
        ] {
            let (mut rewrite, text) = (Rewrite::default(), xml(&before));
            let changes = rewrite.move_busy_ports(xml::parse(&text).unwrap().root_element(), &[1]);
            assert_eq!(rewrite.apply(&text).unwrap(), xml(&after));
            assert_eq!(changes.len(), usize::from(before != after));
        }
    }

    #[test]
    fn another_identity_leaves_paths_with_the_uuid_alone() {
        let (old, new) = (VmId([1; 16]), VmId([2; 16]));
        let xml = |id: VmId, nvram: &str, tpm: &str| {
            format!(
                "<domain><uuid>{id}</uuid><sysinfo><system><entry name='uuid'>{id}</entry></system></sysinfo>\
                 <os><nvram>{nvram}</nvram></os><devices><disk><source file='/{old}'/></disk>\
                 <tpm><backend type='emulator'>{tpm}</backend></tpm></devices></domain>"
            )
        };
        let text = xml(old, "/vars", "<source path='/tpm'/>");
        assert_eq!(
            with_identity(&text, new, Some(Path::new("/a&b"))).unwrap(),
            xml(new, "/a&amp;b", "")
        );
    }

    #[test]
    fn a_console_follows_the_cluster_address_or_becomes_local() {
        let xml = |address: &str| {
            format!(
                "<domain><graphics listen='{address}'><listen address='{address}'/></graphics></domain>"
            )
        };
        let (theirs, own) = (["192.0.2.1".parse().unwrap()], ["127.0.0.2".parse().unwrap()]);
        for (old, new) in
            [("192.0.2.1", "127.0.0.2"), ("192.0.2.9", "127.0.0.1"), ("0.0.0.0", "0.0.0.0")]
        {
            let (mut rewrite, text) = (Rewrite::default(), xml(old));
            rewrite.adapt_consoles(xml::parse(&text).unwrap().root_element(), &theirs, &own);
            assert_eq!(rewrite.apply(&text).unwrap(), xml(new));
        }
    }
}
