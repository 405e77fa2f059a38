//! The machine of a porter, made from the definition of its VM.
//!
//! It has the disks that travel, and what it takes to open them; next to no memory, and no network. It boots from an
//! empty drive and from nothing else, so that the guest does not start even if somebody resumes it.

use quick_xml::{
    Reader,
    events::{BytesStart, Event},
};

use super::domain_xml::{self, Disk};

/// Of the element in its metadata that marks it.
pub(super) const NAMESPACE: &str = "urn:lifeboat:porter:1";

/// One controller takes any number of disks, whatever they were attached to.
const DEVICES: &str = "<controller type='usb' model='none'/><memballoon model='none'/>\
    <controller type='scsi' index='0' model='virtio-scsi'/>\
    <disk type='file' device='cdrom'><target dev='sdzz' bus='scsi'/><boot order='1'/>\
    <address type='drive' unit='0'/></disk>";

/// Whether a porter takes a disk along: libvirt copies none that is only read, and one on a network is not its host's.
pub(super) fn is_carried(disk: &Disk) -> bool {
    disk.written && disk.source.is_some()
}

/// The XML of the porter for a definition, as libvirt gives it.
///
/// # Errors
///
/// If that is not well-formed, or lacks what every definition has.
pub(super) fn of(definition: &str) -> Result<String, String> {
    let domain = find(definition, "domain")?;
    let devices = find(domain.inside, "devices")?.inside;
    let mut travel = domain_xml::describe(definition)?.disks;
    travel.retain(is_carried);
    let mut disks = Vec::new();
    for disk in named(devices, &["disk"])? {
        let target = find(disk.inside, "target")?.attributes(&["dev"]);
        if travel.iter().any(|one| target == format!(" dev='{}'", one.target)) {
            disks.push(format!(
                "<disk{}><driver{}/>{}<target{target} bus='scsi'/><address type='drive' unit='{}'/></disk>",
                disk.attributes(&["type"]),
                find(disk.inside, "driver")?.attributes(&["name", "type", "cache"]),
                copied(disk.inside, &["source", "backingStore", "auth", "encryption"])?,
                disks.len() + 1,
            ));
        }
    }
    if disks.len() != travel.len() {
        return Err("its disks cannot be told apart by their targets".into());
    }
    Ok(format!(
        "<domain{}>{}<title>lifeboat copies the disks of this shut-off VM</title>\
         <metadata><lifeboat-porter:on xmlns:lifeboat-porter='{NAMESPACE}'/></metadata>\
         <memory unit='MiB'>32</memory><os>{}</os><devices>{}{DEVICES}{}</devices></domain>",
        domain.attributes(&["type"]),
        copied(domain.inside, &["name", "uuid", "seclabel"])?,
        copied(find(domain.inside, "os")?.inside, &["type"])?,
        copied(devices, &["emulator"])?,
        disks.concat(),
    ))
}

/// Memory in bytes and processors by a definition: while a VM has a porter, libvirt tells those of that.
pub(super) fn own_size(definition: &str) -> Option<(u64, u32)> {
    let domain = find(definition, "domain").ok()?;
    let kibibytes: u64 = find(domain.inside, "memory").ok()?.inside.parse().ok()?;
    Some((kibibytes * 1024, find(domain.inside, "vcpu").ok()?.inside.parse().ok()?))
}

/// An element as it is written.
struct Element<'a> {
    tag: BytesStart<'a>,
    whole: &'a str,
    inside: &'a str,
}

impl Element<'_> {
    /// Those of these attributes that it has, as they stand in a tag.
    fn attributes(&self, names: &[&str]) -> String {
        let written = |name: &&str| {
            let value = self.tag.try_get_attribute(name).ok()??.value;
            Some(format!(" {name}='{}'", String::from_utf8_lossy(&value)))
        };
        names.iter().filter_map(written).collect()
    }
}

/// The outermost elements that have one of these names.
fn named<'a>(xml: &'a str, names: &[&str]) -> Result<Vec<Element<'a>>, String> {
    let mut reader = Reader::from_str(xml);
    let mut found = Vec::new();
    let text = |from: u64, to: u64| &xml[from as usize..to as usize];
    loop {
        let start = reader.buffer_position();
        let (tag, inside) = match reader.read_event().map_err(|error| error.to_string())? {
            Event::Eof => return Ok(found),
            Event::Empty(tag) => (tag, ""),
            Event::Start(tag) => {
                let inside = reader.read_to_end(tag.name()).map_err(|error| error.to_string())?;
                (tag, text(inside.start, inside.end))
            }
            _ => continue,
        };
        if names.iter().any(|name| tag.name().as_ref() == name.as_bytes()) {
            found.push(Element { tag, whole: text(start, reader.buffer_position()), inside });
        }
    }
}

fn find<'a>(xml: &'a str, name: &str) -> Result<Element<'a>, String> {
    named(xml, &[name])?.pop().ok_or_else(|| format!("its definition lacks <{name}>"))
}

fn copied(xml: &str, names: &[&str]) -> Result<String, String> {
    Ok(named(xml, names)?.iter().map(|element| element.whole).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "<source file='/i/a&amp;b'/><backingStore type='file'><source file='/i/base'/>\
                          <backingStore/></backingStore>";

    #[test]
    fn a_porter_has_the_disks_that_travel_and_nothing_to_start_a_guest_with() {
        let definition = format!(
            "<domain type='kvm'> <name>web</name> <memory unit='KiB'>4096</memory> <vcpu>3</vcpu>
            <os> <type machine='q35'>hvm</type> <kernel>/k</kernel> </os> <devices>
            <disk type='file'> <driver type='qcow2' iothread='1'/> {SOURCE}
              <target dev='vda' bus='virtio'/> <boot order='2'/> </disk>
            <disk type='network'><source name='p/c'/><target dev='vdb'/></disk>
            <disk type='file' device='cdrom'><source file='/i/c.iso'/><target dev='sda'/></disk>
            <interface type='bridge'/> </devices></domain>"
        );
        let porter = of(&definition).unwrap();
        let disks = |xml: &str| domain_xml::describe(xml).unwrap().disks;
        assert_eq!(disks(&porter), disks(&definition)[..1]);
        for kept in ["<domain type='kvm'><name>web</name>", "q35", "qcow2", SOURCE, NAMESPACE] {
            assert!(porter.contains(kept), "{kept} in {porter}");
        }
        for left in ["kernel", "iothread", "order='2'", "c.iso", "interface", "4096"] {
            assert!(!porter.contains(left), "{left} in {porter}");
        }
        assert_eq!(own_size(&definition), Some((4 << 20, 3)));
        assert!(of("<domain/>").is_err());
    }
}
