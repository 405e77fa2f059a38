//! Whether this host has the devices and ports that QEMU opens when it starts a VM.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    net::{TcpListener, UdpSocket},
    path::Path,
};

use roxmltree::Node;

use crate::{libvirt::api::xml::Query, preflight::Finding};

/// The ports on which a QEMU could not listen, whether it boots the VM or receives it live.
pub(crate) fn taken_ports<'a>(domain: Node<'a, 'a>) -> Vec<Finding> {
    let devices = domain.first("devices").into_iter().flat_map(|it| it.children());
    // libvirt lists the first serial device as a console too.
    let ports = BTreeSet::from_iter(devices.filter_map(taken_port));
    let findings = ports.into_iter().map(|port| {
        Finding::blocker(
            "port-taken",
            format!("its device listens on {port}, which is in use at the destination"),
            "free that port there, or give the device another one",
        )
    });
    findings.collect()
}

/// The ports and the device files that a start would not get.
pub(crate) fn lacking<'a>(domain: Node<'a, 'a>) -> Vec<Finding> {
    let devices = || domain.first("devices").into_iter().flat_map(|it| it.children());
    let files = devices().filter_map(host_file).filter(|file| !Path::new(file).exists());
    let passed = missing_host_devices(domain, Path::new("/sys")).into_iter().map(|(_, name)| name);
    let missing = files.map(String::from).chain(passed).map(|name| {
        Finding::blocker(
            "device-missing",
            format!("the destination lacks {name}"),
            "provide it there, or remove the device from the VM (virsh detach-device --config)",
        )
    });
    taken_ports(domain).into_iter().chain(missing).collect()
}

/// Whether a start takes anything from the host that another VM could need.
pub(crate) fn takes_any<'a>(domain: Node<'a, 'a>) -> bool {
    domain.first("memoryBacking/hugepages").is_some() || !exclusive(domain).is_empty()
}

/// The ports and devices of a VM that one of the `waiting` VMs needs for its boot.
pub(crate) fn promised<'a>(domain: Node<'a, 'a>, waiting: &[Node<'a, 'a>]) -> Vec<Finding> {
    let (own, mut findings) = (exclusive(domain), Vec::new());
    for other in waiting {
        let name = other.text_at("name").unwrap_or_default();
        findings.extend(own.intersection(&exclusive(*other)).map(|(code, what)| {
            let problem = format!("it needs {what}, with which {name} is about to boot there");
            Finding::blocker(code, problem, "give one of the two VMs another one")
        }));
    }
    findings
}

/// What only one VM can have at a time, each with the code of its finding.
fn exclusive<'a>(domain: Node<'a, 'a>) -> BTreeSet<(&'static str, String)> {
    let devices = domain.first("devices").into_iter().flat_map(|it| it.children());
    let ports = devices.filter_map(listens_on);
    let ports = ports.map(|(kind, _, port)| ("port-taken", format!("{kind} port {port}")));
    let passed = host_devices(domain).filter_map(|it| host_device(it, Path::new("/sys")));
    ports.chain(passed.map(|(name, _)| ("device-missing", name))).collect()
}

/// The passed-through devices that a start needs and that are not in `sysfs`, each with its description.
pub(crate) fn missing_host_devices<'a>(
    domain: Node<'a, 'a>,
    sysfs: &Path,
) -> Vec<(Node<'a, 'a>, String)> {
    let missing = |device| host_device(device, sysfs).filter(|(_, is_here)| !is_here);
    host_devices(domain).filter_map(|device| Some((device, missing(device)?.0))).collect()
}

fn host_devices<'a>(domain: Node<'a, 'a>) -> impl Iterator<Item = Node<'a, 'a>> {
    let nics = domain.all("devices/interface").into_iter();
    let nics = nics.filter(|nic| nic.attribute("type") == Some("hostdev"));
    domain.all("devices/hostdev").into_iter().chain(nics)
}

/// The description of a device that a start needs, and whether it is in `sysfs`.
fn host_device<'a>(device: Node<'a, 'a>, sysfs: &Path) -> Option<(String, bool)> {
    let source = device.first("source")?;
    if source.attribute("startupPolicy") == Some("optional") {
        return None;
    }
    let number = |path, name| {
        let text = source.attribute_at(path, name)?;
        text.strip_prefix("0x").map_or(text.parse().ok(), |hex| u32::from_str_radix(hex, 16).ok())
    };
    let exists = |directory: &str, name: &str| sysfs.join(directory).join(name).exists();
    match source.attribute_at("address", "type").or(device.attribute("type"))? {
        "pci" => {
            let [domain, bus, slot, function] =
                ["domain", "bus", "slot", "function"].map(|it| number("address", it));
            let name =
                format!("{:04x}:{:02x}:{:02x}.{}", domain.unwrap_or(0), bus?, slot?, function?);
            Some((format!("the PCI device {name}"), exists("bus/pci/devices", &name)))
        }
        "mdev" => {
            let name = source.attribute_at("address", "uuid")?;
            Some((format!("the mediated device {name}"), exists("bus/mdev/devices", name)))
        }
        "usb" => {
            let (files, wanted) = match number("vendor", "id").zip(number("product", "id")) {
                Some((vendor, product)) => {
                    (["idVendor", "idProduct"], [format!("{vendor:04x}"), format!("{product:04x}")])
                }
                None => {
                    let address = [number("address", "bus")?, number("address", "device")?];
                    (["busnum", "devnum"], address.map(|it| it.to_string()))
                }
            };
            let is_wanted = |entry: fs::DirEntry| {
                let read = |file| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
                files.iter().zip(&wanted).all(|(file, value)| read(file).trim() == value)
            };
            let mut all =
                fs::read_dir(sysfs.join("bus/usb/devices")).into_iter().flatten().flatten();
            Some((format!("the USB device {}", wanted.join(":")), all.any(is_wanted)))
        }
        _ => None,
    }
}

/// The device file, socket or helper program that a device opens.
fn host_file<'a>(device: Node<'a, 'a>) -> Option<&'a str> {
    let source = |name| device.attribute_at("source", name);
    match (device.tag_name().name(), device.attribute("type")) {
        ("disk", Some("vhostuser")) => source("path"),
        ("disk", _) => None,
        ("input", _) => source("evdev").or(source("dev")),
        ("rng", _) => device
            .text_at("backend")
            .filter(|_| device.attribute_at("backend", "model") == Some("random")),
        ("tpm", _) => device.attribute_at("backend/device", "path"),
        ("filesystem", _) => device.attribute_at("binary", "path").or(source("socket")),
        ("graphics", _) => device.attribute_at("gl", "rendernode"),
        ("interface", Some("vdpa")) => source("dev"),
        (_, Some("dev")) => source("path"),
        (_, Some("unix" | "vhostuser")) => {
            let connects = matches!(source("mode"), Some("connect" | "client"));
            let retries = device.attribute_at("source/reconnect", "enabled") == Some("yes");
            source("path").filter(|_| connects && !retries)
        }
        _ => None,
    }
}

/// The protocol, address and port on which a character device listens.
fn listens_on<'a>(device: Node<'a, 'a>) -> Option<(&'a str, &'a str, u16)> {
    let source =
        device.all("source").into_iter().find(|it| it.attribute("mode") == Some("bind"))?;
    let host = source.attribute("host").filter(|it| !it.is_empty()).unwrap_or("0.0.0.0");
    Some((device.attribute("type")?, host, source.attribute("service")?.parse().ok()?))
}

/// That address, if another program has it. Its clients depend on the port, so it is not moved as a console's is.
fn taken_port<'a>(device: Node<'a, 'a>) -> Option<String> {
    let (kind, host, port) = listens_on(device)?;
    let bound = match kind {
        "tcp" => TcpListener::bind((host, port)).map(drop),
        "udp" => UdpSocket::bind((host, port)).map(drop),
        _ => return None,
    };
    bound.is_err_and(|it| it.kind() == ErrorKind::AddrInUse).then(|| format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::xml;

    fn domain(devices: &str) -> String {
        format!("<domain><devices>{devices}</devices></domain>")
    }

    #[test]
    fn ports_must_be_free_and_device_files_must_exist() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let tcp = |mode| {
            format!(
                "<serial type='tcp'><source mode='{mode}' host='127.0.0.1' service='{port}'/></serial>"
            )
        };
        let unix = |mode| {
            format!("<channel type='unix'><source mode='{mode}' path='/no/such'/></channel>")
        };
        for (device, expect) in [
            (tcp("bind"), Some("port-taken")),
            (tcp("connect"), None),
            (unix("connect"), Some("device-missing")),
            (unix("bind"), None),
            (
                "<serial type='dev'><source path='/no/such'/></serial>".into(),
                Some("device-missing"),
            ),
            ("<serial type='dev'><source path='/dev/null'/></serial>".into(), None),
            (
                "<rng><backend model='random'>/no/such</backend></rng>".into(),
                Some("device-missing"),
            ),
            ("<serial type='file'><source path='/no/such'/></serial>".into(), None),
        ] {
            let text = domain(&device);
            let found = lacking(xml::parse(&text).unwrap().root_element());
            assert_eq!(found.first().map(|it| it.code.as_str()), expect, "{device}");
        }
    }

    #[test]
    fn passed_through_devices_are_looked_up_in_sysfs() {
        let sysfs = tempfile::tempdir().unwrap();
        fs::create_dir_all(sysfs.path().join("bus/pci/devices/0000:1a:00.1")).unwrap();
        let stick = sysfs.path().join("bus/usb/devices/1-1");
        fs::create_dir_all(&stick).unwrap();
        fs::write(stick.join("idVendor"), "0781\n").unwrap();
        fs::write(stick.join("idProduct"), "5567\n").unwrap();
        let pci = |function| {
            format!(
                "<hostdev type='pci'><source><address domain='0x0000' bus='0x1a' slot='0x00' function='{function}'/></source></hostdev>"
            )
        };
        let usb = |policy, product| {
            format!(
                "<hostdev type='usb'><source startupPolicy='{policy}'><vendor id='0x0781'/><product id='{product}'/></source></hostdev>"
            )
        };
        for (device, expect) in [
            (pci("0x1"), None),
            (pci("0x2"), Some("the PCI device 0000:1a:00.2")),
            (usb("mandatory", "0x5567"), None),
            (usb("mandatory", "0x0001"), Some("the USB device 0781:0001")),
            (usb("optional", "0x0001"), None),
        ] {
            let text = domain(&device);
            let document = xml::parse(&text).unwrap();
            let found = missing_host_devices(document.root_element(), sysfs.path());
            assert_eq!(found.first().map(|(_, name)| name.as_str()), expect, "{device}");
        }
    }
}
