//! The networks that a definition connects a guest to.

use std::collections::BTreeSet;

use roxmltree::Node;
use virt::connect::Connect;

use super::{
    Manifest, manager, policy,
    wiring::{self, Wirings},
};
use crate::{
    guests::{Address, Attachment, Interface},
    libvirt::api::{
        failure::Failure,
        xml::{self, Query},
    },
    preflight::Mapping,
};

/// One for each VLAN of an `<interface>`. A user-mode or hand-made connection has none.
pub(crate) fn attachments<'a>(interface: Node<'a, 'a>) -> Vec<Attachment> {
    let source = |name| interface.attribute_at("source", name);
    let Some(name) = source("network").or(device(interface)) else { return Vec::new() };
    let mut vlans = Vec::from_iter(
        interface.all("vlan/tag").iter().map(|tag| tag.attribute("id")?.parse().ok()),
    );
    vlans.resize(vlans.len().max(1), None);
    let attachment = |vlan| Attachment {
        name: name.into(),
        is_network: source("network").is_some(),
        port_group: source("portgroup").map(Into::into),
        vlan,
        mtu: interface.attribute_at("mtu", "size").and_then(|it| it.parse().ok()),
    };
    vlans.into_iter().map(attachment).collect()
}

fn device<'a>(interface: Node<'a, 'a>) -> Option<&'a str> {
    let is_direct = interface.attribute("type") == Some("direct");
    interface.attribute_at("source", if is_direct { "dev" } else { "bridge" })
}

/// Each with its declared addresses.
pub(crate) fn interfaces(definition: &str) -> Result<Vec<Interface>, Failure> {
    let (document, addresses) = (xml::parse(definition)?, policy::service(definition).addresses);
    let all = document.root_element().all("devices/interface").into_iter().enumerate().map(
        |(index, node)| {
            let mac = node.attribute_at("mac", "address").unwrap_or_default().to_lowercase();
            let own =
                addresses.iter().filter(|(_, of)| of.as_ref().map_or(index == 0, |of| *of == mac));
            let mut declared = BTreeSet::from_iter(own.map(|(address, _)| *address));
            if let Some(tap) = node.attribute_at("target", "dev").filter(|_| declared.is_empty()) {
                let fixed = manager::addresses(document.root_element(), tap).into_iter();
                declared.extend(fixed.map(Address::in_usual_subnet));
            }
            Interface {
                declared,
                mac,
                bridge: device(node).map(Into::into),
                reported: BTreeSet::new(),
            }
        },
    );
    Ok(all.collect())
}

/// Each attachment with its counterpart at a destination, unless the mapping says that the two are not one segment.
pub(crate) fn segments(
    manifest: &Manifest,
    mapping: &Mapping,
    rewired: &Wirings,
) -> BTreeSet<(Attachment, Attachment)> {
    let document = manifest.definitions().next().and_then(|text| xml::parse(text).ok());
    let all = document
        .iter()
        .flat_map(|it| it.root_element().all("devices/interface"))
        .filter(|it| {
            wiring::key(*it).and_then(|key| rewired.get(&key)).is_none_or(|it| it.is_partial)
        })
        .flat_map(attachments);
    let pair = |here: Attachment| {
        let names = if here.is_network { &mapping.networks } else { &mapping.bridges };
        let name = names.get(&here.name).unwrap_or(&here.name).clone();
        let is_declared =
            mapping.routed.union(&mapping.separate).any(|it| *it == name || *it == here.name);
        (!is_declared).then(|| (here.clone(), Attachment { name, ..here }))
    };
    all.filter_map(pair).collect()
}

/// The host interface and the VLAN tag.
pub(crate) fn resolve(
    connection: &Connect,
    attachment: Attachment,
) -> Result<(String, Option<u16>), Failure> {
    if !attachment.is_network {
        return Ok((attachment.name, attachment.vlan));
    }
    let text = connection.lookup_network_by_name(&attachment.name)?.xml_desc(0)?;
    let document = xml::parse(&text)?;
    let network = document.root_element();
    let device =
        network.attribute_at("bridge", "name").or(network.attribute_at("forward/interface", "dev"));
    let device = device.ok_or_else(|| Failure::Refused("it has no host interface".into()))?;
    let group = network.all("portgroup").into_iter().find(|group| match &attachment.port_group {
        Some(name) => group.attribute("name") == Some(name),
        None => group.attribute("default") == Some("yes"),
    });
    let tag = group
        .into_iter()
        .chain([network])
        .find_map(|it| it.attribute_at("vlan/tag", "id")?.parse().ok());
    Ok((device.into(), attachment.vlan.or(tag)))
}
