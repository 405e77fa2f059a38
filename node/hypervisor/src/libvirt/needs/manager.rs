//! What a manager, such as OpenStack Nova, has written into a domain.

use std::net::IpAddr;

use roxmltree::Node;

use crate::{libvirt::api::xml::Query, preflight::Manager};

const NOVA: &str = "http://openstack.org/xmlns/libvirt/nova/";
/// The start of a metadata namespace, and the product that writes it.
const NAMESPACES: [(&str, Manager); 5] = [
    (NOVA, Manager::Nova),
    ("http://opennebula.org/xmlns/libvirt/", Manager::OpenNebula),
    ("http://cloudstack.apache.org/", Manager::CloudStack),
    ("http://ovirt.org/vm/", Manager::Other),
    ("http://kubevirt.io", Manager::Other),
];
const CLOUDSTACK_PRODUCT: &str = "CloudStack KVM Hypervisor";

fn metadata<'a>(domain: Node<'a, 'a>) -> impl Iterator<Item = (Manager, Node<'a, 'a>)> {
    domain.first("metadata").into_iter().flat_map(|it| it.children()).filter_map(|element| {
        let namespace = element.tag_name().namespace()?;
        Some((NAMESPACES.iter().find(|(start, _)| namespace.starts_with(start))?.1, element))
    })
}

/// Pacemaker leaves no trace in a domain.
pub(crate) fn of<'a>(domain: Node<'a, 'a>) -> Option<Manager> {
    let mut entries = domain.all("sysinfo/system/entry").into_iter();
    let is_cloudstack = entries.any(|it| it.text() == Some(CLOUDSTACK_PRODUCT));
    metadata(domain).next().map(|(it, _)| it).or(is_cloudstack.then_some(Manager::CloudStack))
}

/// The name that the manager's users know the VM by, unless that is the domain's.
pub(crate) fn name<'a>(domain: Node<'a, 'a>) -> Option<&'a str> {
    of(domain)?;
    let in_metadata = metadata(domain).find_map(|(_, element)| element.text_at("name"));
    in_metadata.or(domain.text_at("title")).filter(|it| Some(*it) != domain.text_at("name"))
}

/// The fixed addresses of a Nova port. Its tap is named after the start of the port's UUID.
pub(crate) fn addresses<'a>(domain: Node<'a, 'a>, tap: &str) -> Vec<IpAddr> {
    let start = tap.strip_prefix("tap").filter(|it| !it.is_empty());
    let is_its = |port: &Node<'_, '_>| {
        port.attribute("uuid").zip(start).is_some_and(|(uuid, start)| uuid.starts_with(start))
    };
    let ports = metadata(domain).flat_map(|(_, it)| it.all("ports/port")).filter(is_its);
    ports
        .flat_map(|it| it.all("ip"))
        .filter_map(|it| it.attribute("address")?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::xml;

    #[test]
    fn each_manager_is_recognised_with_its_name_for_the_vm() {
        let nova = format!(
            "<metadata><n:instance xmlns:n='{NOVA}1.1'><n:name>shop</n:name><n:ports>\
             <n:port uuid='4f2c0000-11'><n:ip address='192.0.2.9'/></n:port>\
             <n:port uuid='5f2c0000-11'><n:ip address='192.0.2.8'/></n:port></n:ports></n:instance></metadata>"
        );
        let nebula = "<title>mail</title><metadata><o:vm xmlns:o='http://opennebula.org/xmlns/libvirt/1.0'/></metadata>";
        let stack = format!(
            "<sysinfo><system><entry name='product'>{CLOUDSTACK_PRODUCT}</entry></system></sysinfo>"
        );
        for (inside, manager, called, address) in [
            (&*nova, Some(Manager::Nova), Some("shop"), "[192.0.2.9]"),
            (nebula, Some(Manager::OpenNebula), Some("mail"), "[]"),
            (&stack, Some(Manager::CloudStack), None, "[]"),
            ("<title>mine</title><metadata><x xmlns='urn:other'/></metadata>", None, None, "[]"),
        ] {
            let text = format!("<domain><name>vm</name>{inside}</domain>");
            let document = xml::parse(&text).unwrap();
            let domain = document.root_element();
            assert_eq!((of(domain), name(domain)), (manager, called));
            assert_eq!(format!("{:?}", addresses(domain, "tap4f2c0000-1")), address);
        }
    }
}
