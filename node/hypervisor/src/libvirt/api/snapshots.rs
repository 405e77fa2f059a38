//! Reads libvirt's snapshot metadata.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use virt::{domain::Domain, error::Error, sys};

use super::{
    failure::Failure,
    xml::{self, Query},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) xml: String,
    pub(crate) current: bool,
}

/// All snapshots of a domain, parents first.
pub(crate) fn read(domain: &Domain) -> Result<Vec<Snapshot>, Error> {
    let mut snapshots = Vec::new();
    for snapshot in domain.list_all_snapshots(sys::VIR_DOMAIN_SNAPSHOT_LIST_TOPOLOGICAL)? {
        let xml = snapshot.xml_desc(sys::VIR_DOMAIN_SNAPSHOT_XML_SECURE)?;
        snapshots.push(Snapshot { xml, current: snapshot.is_current(0)? });
    }
    Ok(snapshots)
}

/// Each distinct part of the snapshots' definitions once, so that hundreds fit into a message. Leaves out the disks, which
/// a manifest lists, and the consoles, which hold passwords.
pub(crate) fn hardware(snapshots: &[Snapshot]) -> Result<Option<String>, Failure> {
    let mut parts = BTreeSet::new();
    for snapshot in snapshots {
        let document = xml::parse(&snapshot.xml)?;
        let domains = ["domain", "inactiveDomain"]
            .into_iter()
            .flat_map(|name| document.root_element().all(name));
        for node in domains.flat_map(|it| it.children()).filter(|it| it.is_element()) {
            match (node.tag_name().namespace(), node.tag_name().name()) {
                (Some(_), name) => parts.extend([format!(
                    "<{name} xmlns='http://libvirt.org/schemas/domain/qemu/1.0'/>"
                )]),
                (_, "metadata" | "description") => {}
                (_, "devices") => {
                    let devices = node.children().filter(|it| {
                        it.is_element() && !["disk", "graphics"].contains(&it.tag_name().name())
                    });
                    parts.extend(
                        devices.map(|it| format!("<devices>{}</devices>", xml::source_text(it))),
                    );
                }
                _ => parts.extend([xml::source_text(node).to_owned()]),
            }
        }
    }
    Ok((!parts.is_empty()).then(|| format!("<domain>{}</domain>", String::from_iter(parts))))
}
