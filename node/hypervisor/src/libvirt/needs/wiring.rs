//! How a disk or an interface is connected to its host. The guest does not see this, so a migration may change it.

use std::collections::{BTreeMap, BTreeSet};

use quick_xml::escape::escape;
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use super::rewrite::{Edits, splice};
use crate::libvirt::api::{
    failure::Failure,
    xml::{self, Query},
};

/// Ends the name of a temporary overlay. AppArmor's helper reads images outside libvirt's directories only if their names
/// end like images'.
pub(crate) const OVERLAY: &str = ".lifeboat-overlay.qcow2";

const OF_DISK: [&str; 3] = ["source", "auth", "backingStore"];
const OF_INTERFACE: [&str; 7] =
    ["source", "virtualport", "script", "downscript", "target", "vlan", "filterref"];
/// Attributes that libvirt chooses anew for each run.
const OF_RUN: [&str; 2] = ["index", "portid"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wiring {
    /// The device's `type`.
    pub(crate) kind: String,
    /// The format of a disk's image.
    pub(crate) format: Option<String>,
    /// XML.
    pub(crate) elements: String,
    /// Whether a disk keeps its temporary overlay, and an interface its VLAN and its network filter.
    pub(crate) is_partial: bool,
}

/// By [`key`].
pub(crate) type Wirings = BTreeMap<String, Wiring>;

/// A disk's target, or an interface's MAC address. `None` for any other element.
pub(crate) fn key<'a>(device: Node<'a, 'a>) -> Option<String> {
    device.parent().filter(|it| it.has_tag_name("devices"))?;
    match device.tag_name().name() {
        "disk" => device.attribute_at("target", "dev").map(Into::into),
        "interface" => device.attribute_at("mac", "address").map(str::to_lowercase),
        _ => None,
    }
}

/// Whether an element is part of its parent's wiring.
pub(crate) fn is_part(element: Node<'_, '_>) -> bool {
    let is_of_disk = element.parent().is_some_and(|it| it.has_tag_name("disk"));
    let names: &[&str] = if is_of_disk { &OF_DISK } else { &OF_INTERFACE };
    element.tag_name().namespace().is_none() && names.contains(&element.tag_name().name())
}

/// The element that names a disk's own image: the disk, or the backing store below its temporary overlay.
pub(crate) fn own_image<'a>(disk: Node<'a, 'a>) -> Node<'a, 'a> {
    let is_overlaid = disk.attribute_at("source", "file").is_some_and(|it| it.ends_with(OVERLAY));
    disk.first("backingStore").filter(|_| is_overlaid).unwrap_or(disk)
}

/// An image's `<source>`, with the `<auth>` that older definitions have beside it.
pub(super) fn whole_source<'a>(image: Node<'a, 'a>) -> String {
    let Some(source) = image.first("source") else { return String::new() };
    let attributes = source.attributes().filter(|it| !OF_RUN.contains(&it.name()));
    let attributes: String =
        attributes.map(|it| format!(" {}='{}'", it.name(), escape(it.value()))).collect();
    let children = source.children().filter(Node::is_element).chain(image.first("auth"));
    format!("<source{attributes}>{}</source>", String::from_iter(children.map(xml::source_text)))
}

impl Wiring {
    /// Without a temporary overlay. libvirt finds the backing images in the image's header.
    pub(crate) fn of_disk<'a>(disk: Node<'a, 'a>) -> Self {
        let image = own_image(disk);
        let format = image.attribute_at("format", "type").or(image.attribute_at("driver", "type"));
        Self {
            kind: image.attribute("type").unwrap_or("file").into(),
            format: Some(format.unwrap_or("raw").into()),
            elements: whole_source(image),
            is_partial: false,
        }
    }

    pub(crate) fn of_interface<'a>(interface: Node<'a, 'a>) -> Self {
        let parts = interface.children().filter(|it| is_part(*it));
        Self {
            kind: interface.attribute("type").unwrap_or_default().into(),
            elements: parts.map(xml::source_text).collect(),
            ..Self::default()
        }
    }

    /// As a `<disk>` or an `<interface>` with nothing else.
    pub(crate) fn to_xml(&self) -> String {
        let (kind, elements) = (escape(&self.kind), &self.elements);
        match &self.format {
            Some(format) => {
                format!("<disk type='{kind}'><driver type='{}'/>{elements}</disk>", escape(format))
            }
            None => format!("<interface type='{kind}'>{elements}</interface>"),
        }
    }

    fn edits<'a>(&self, device: Node<'a, 'a>) -> Option<Edits> {
        let (kind, image) = (escape(&self.kind), own_image(device));
        let format = self.format.as_deref().map(escape);
        if let Some(format) = format.as_ref().filter(|_| self.is_partial && image != device) {
            let below = format!(
                "<backingStore type='{kind}'><format type='{format}'/>{}<backingStore/></backingStore>",
                self.elements
            );
            return Some(vec![(image.range(), below)]);
        }
        let stays = |it: &Node<'_, '_>| {
            self.is_partial && ["vlan", "filterref"].contains(&it.tag_name().name())
        };
        let old = device.children().filter(|it| is_part(*it) && !stays(it));
        let mut edits = Edits::from_iter(old.map(|it| (it.range(), String::new())));
        let end = device.last_child()?.range().end;
        edits.push((end..end, self.elements.clone()));
        edits.push((device.attribute_node("type")?.range_value(), kind.into()));
        let old_format = device.first("driver").and_then(|it| it.attribute_node("type"));
        edits.extend(old_format.zip(format).map(|(old, new)| (old.range_value(), new.into())));
        Some(edits)
    }
}

/// Gives the devices of a domain or a snapshot other wirings.
pub(crate) fn replace(text: &str, wirings: &Wirings) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let edits = |device| wirings.get(&key(device)?)?.edits(device);
    Ok(splice(text, document.root_element().elements().filter_map(edits).flatten().collect()))
}

/// All that a device's wiring says, whatever the order and the quotes.
pub(crate) fn fingerprint<'a>(device: Node<'a, 'a>) -> String {
    let mut facts = BTreeSet::new();
    let parts = device.children().filter(|it| is_part(*it));
    for node in parts.flat_map(|it| it.descendants()).filter(Node::is_element) {
        let above = node.ancestors().take_while(|it| *it != device);
        let attributes = node.attributes().filter(|it| !OF_RUN.contains(&it.name()));
        facts.insert(format!(
            "{:?} {:?} {:?}",
            Vec::from_iter(above.map(|it| it.tag_name())),
            BTreeSet::from_iter(attributes.map(|it| (it.namespace(), it.name(), it.value()))),
            node.text().unwrap_or_default().trim()
        ));
    }
    // The end of a chain names nothing.
    facts.retain(|it| it != r#"[backingStore] {} """#);
    let formats = device.all("driver").into_iter().filter_map(|it| it.attribute("type"));
    format!("{:?} {:?} {facts:?}", device.attribute("type"), Vec::from_iter(formats))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RBD: &str = "<disk type='network' device='disk'><driver name='qemu' type='raw'/>\
        <auth username='nova'><secret type='ceph' uuid='1'/></auth>\
        <source protocol='rbd' name='vms/a&amp;b' index='2'><host name='mon'/></source><target dev='vda'/></disk>";

    fn with<T>(device: &str, read: impl for<'a> Fn(Node<'a, 'a>) -> T) -> T {
        read(xml::parse(device).unwrap().root_element())
    }

    fn replaced(device: &str, wiring: &Wiring) -> String {
        let wirings = ["vda", "aa:bb"].map(|key| (key.to_owned(), wiring.clone()));
        let text = replace(&format!("<devices>{device}</devices>"), &wirings.into()).unwrap();
        with(&text, |it| xml::source_text(it.first_child().unwrap()).to_owned())
    }

    fn file(is_partial: bool) -> Wiring {
        let elements = "<source file='/f'/>".into();
        Wiring { kind: "file".into(), format: Some("raw".into()), elements, is_partial }
    }

    #[test]
    fn a_volume_leaves_without_its_credentials_and_returns_with_them() {
        let (home, away) = (with(RBD, Wiring::of_disk), replaced(RBD, &file(true)));
        assert_eq!(
            away,
            "<disk type='file' device='disk'><driver name='qemu' type='raw'/><target dev='vda'/><source file='/f'/></disk>"
        );
        let back = replaced(&away, &home);
        assert!(back.contains("name='vms/a&amp;b'><host name='mon'/><auth username='nova'>"));
        let print = |text: &str| with(text, fingerprint);
        assert_eq!(print(&back), print(&home.to_xml()));
        assert_eq!(print(&back), print(&back.replace("</disk>", "<backingStore/></disk>")));
        for (old, new) in [("vms/a", "vms/c"), ("uuid='1'", "uuid='2'"), ("'raw'", "'qcow2'")] {
            assert_ne!(print(&back), print(&back.replace(old, new)), "{new}");
        }
    }

    #[test]
    fn only_a_partial_wiring_keeps_a_temporary_overlay() {
        let overlaid = format!(
            "<disk type='file'><driver type='qcow2'/><source file='/f{OVERLAY}'/><backingStore type='network'>\
             <format type='raw'/><source protocol='rbd' name='vms/a'/></backingStore><target dev='vda'/></disk>"
        );
        assert_eq!(with(&overlaid, Wiring::of_disk).kind, "network");
        let [kept, dropped] = [true, false].map(|it| replaced(&overlaid, &file(it)));
        assert!(kept.contains(OVERLAY) && kept.contains("'/f'") && !kept.contains("rbd"), "{kept}");
        assert!(!dropped.contains(OVERLAY) && !dropped.contains("qcow2"), "{dropped}");
    }

    #[test]
    fn only_a_partial_wiring_keeps_a_filter() {
        let tap = "<interface type='ethernet'><mac address='AA:BB'/><target dev='tap1'/><filterref filter='f'/></interface>";
        let bridge = |is_partial| Wiring {
            kind: "bridge".into(),
            elements: "<source bridge='br'/>".into(),
            format: None,
            is_partial,
        };
        assert!(replaced(tap, &bridge(true)).contains("filterref"));
        let away = replaced(tap, &bridge(false));
        assert_eq!(
            away,
            "<interface type='bridge'><mac address='AA:BB'/><source bridge='br'/></interface>"
        );
        assert_eq!(replaced(&away, &with(tap, Wiring::of_interface)), tap);
    }
}
