//! Lists what a domain or snapshot definition asks of its host, beyond processors, memory and emulated devices.
//!
//! Every element is visited, also a repeated one, so it does not matter which of them libvirt reads.

use std::path::PathBuf;

use roxmltree::Node;

use super::{Inspector, Stage};
use crate::libvirt::{
    api::xml::Query,
    needs::{pools::Pool, references::Address, wiring},
};

const TOP_LEVEL: &str = "name uuid hwuuid genid title description maxMemory memory currentMemory blkiotune memtune memoryBacking \
    vcpu vcpus iothreads iothreadids defaultiothread cputune numatune resource sysinfo os features cpu clock on_poweroff on_reboot \
    on_crash on_lockfailure pm perf throttlegroups devices seclabel";
const DEVICES: &str = "emulator disk controller interface serial parallel console channel input tpm graphics sound audio video \
    redirdev redirfilter smartcard hub watchdog memballoon rng panic memory iommu";
const CHARACTER_DEVICES: &str = "serial parallel console channel redirdev smartcard";
const PATH_ATTRIBUTES: &str =
    "file dir path socket template evdev rendernode tap vhost logFile keyfile";
/// Elements and attributes that may hold a slash without naming a file.
const FREE_TEXT: &str =
    "name title description cmdline entry serial vendor product partition passwd timezone value";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Feature(String),
    Network(String),
    Emulator(String),
    Path(PathBuf, Purpose),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Purpose {
    Image {
        format: String,
        writes: bool,
    },
    Firmware,
    Log,
    /// A socket that QEMU listens on.
    Socket,
    Other,
}

pub(super) fn demands<'a>(root: Node<'a, 'a>, inspector: &Inspector, stage: Stage) -> Vec<Demand> {
    let Inspector { pools, own, .. } = inspector;
    let is_own = |node: Node<'a, 'a>| {
        !own.is_empty()
            && wiring::key(node).is_some()
            && node.attributes().all(|it| it.namespace().is_none())
            && own.contains(&wiring::fingerprint(node))
    };
    let (mut found, mut open) = (Vec::new(), vec![root]);
    while let Some(node) = open.pop() {
        if node.tag_name().namespace().is_some() {
            found.push(Demand::Feature(format!("qemu:{}", name(node))));
        } else if is_own(node) {
            let device = node.attribute("device").filter(|it| !among(it, "disk cdrom floppy"));
            found.extend(device.map(|it| Demand::Feature(format!("disk:{it}"))));
            open.extend(node.children().filter(|it| it.is_element() && !wiring::is_part(*it)));
        } else if !is_inert(node) {
            found.extend(features(node).into_iter().map(Demand::Feature));
            found.extend(resources(node, pools, stage));
            open.extend(node.children().filter(Node::is_element).rev());
        }
    }
    found
}

/// An element's text as libvirt reads it, across comments and child elements.
pub(super) fn text(node: Node<'_, '_>) -> String {
    node.descendants().filter(Node::is_text).filter_map(|it| it.text()).collect()
}

fn among(word: &str, words: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

fn name<'a>(node: Node<'a, 'a>) -> &'a str {
    match node.tag_name().name() {
        "inactiveDomain" => "domain",
        name => name,
    }
}

fn parent<'a>(node: Node<'a, 'a>) -> Node<'a, 'a> {
    node.parent().unwrap_or(node)
}

/// Whether nothing in the element reaches the host.
fn is_inert<'a>(node: Node<'a, 'a>) -> bool {
    match (name(parent(node)), name(node)) {
        ("domain", "metadata" | "blkiotune") | ("disk", "mirror") => true,
        // libvirt chooses the terminal.
        (device, "source") if among(device, CHARACTER_DEVICES) => {
            parent(node).attribute("type") == Some("pty")
        }
        _ => false,
    }
}

/// Such a console reaches nothing, and only this host's users reach it.
fn listens_on_loopback(device: Node<'_, '_>) -> bool {
    let is_local = |it: Node<'_, '_>| {
        let port = it.attribute("service").and_then(|it| it.parse::<u16>().ok());
        it.attribute("mode") == Some("bind")
            && it.attribute("host").is_some_and(|it| among(it, "127.0.0.1 ::1"))
            && port >= Some(1024)
    };
    let mut sources = device.children().filter(|it| it.has_tag_name("source")).peekable();
    device.attribute("type") == Some("tcp") && sources.peek().is_some() && sources.all(is_local)
}

fn features<'a>(node: Node<'a, 'a>) -> Vec<String> {
    let (above, own) = (name(parent(node)), name(node));
    let mut found = Vec::new();
    let mut only = |kind: &str, attribute: &str, allowed: &str| {
        found.extend(
            node.attribute(attribute)
                .filter(|it| !among(it, allowed))
                .map(|it| format!("{kind}:{it}")),
        );
    };
    match (above, own) {
        (_, "domain") => only("domain", "type", "kvm qemu"),
        (_, "disk" | "backingStore" | "nvram") => {
            only("disk", "type", "file block volume");
            only("disk", "device", "disk cdrom floppy");
        }
        ("devices", "interface") => only(own, "type", "network bridge"),
        ("devices", "graphics") => only(own, "type", "vnc spice"),
        ("devices", "audio") => only(own, "type", "none spice"),
        ("devices", "input") => only(own, "type", "mouse keyboard tablet"),
        ("devices", "memory") => only(own, "model", "dimm virtio-mem nvdimm virtio-pmem"),
        ("devices", _) if among(own, CHARACTER_DEVICES) => {
            if !listens_on_loopback(node) {
                only("chardev", "type", "pty null vc file unix spicevmc spiceport qemu-vdagent");
            }
            only(own, "mode", "passthrough");
        }
        ("video", "driver") => only(above, "name", "qemu"),
        ("tpm", "backend") => only(above, "type", "emulator"),
        ("rng", "backend") => only(above, "model", "random builtin"),
        ("domain", "seclabel") if node.attribute("model") != Some("none") => {
            only(own, "type", "dynamic")
        }
        _ => {}
    }
    let is_unknown = match above {
        "domain" => !among(own, TOP_LEVEL),
        "devices" => !among(own, DEVICES),
        // libvirt replaces a dynamic label.
        "seclabel" => name(parent(parent(node))) != "domain" || !among(own, "label imagelabel"),
        // A slice could hide an image's header from this check.
        _ => {
            among(own, "slices dataStore reservations script downscript")
                || own == "gl" && node.attribute("enable") == Some("yes")
        }
    };
    found.extend(is_unknown.then(|| own.to_owned()));
    // Without a type, libvirt gives the guest the host's own network stack.
    found.extend(
        (own == "interface" && !node.has_attribute("type")).then(|| "interface:user".into()),
    );
    // libvirt reads an attribute whatever its namespace.
    found.extend(
        node.attributes()
            .any(|it| it.namespace().is_some())
            .then(|| "xml:namespaced-attribute".into()),
    );
    found
}

fn resources<'a>(node: Node<'a, 'a>, pools: &[Pool], stage: Stage) -> Vec<Demand> {
    let (holder, own) = (parent(node), name(node));
    let is_storage = own == "source" && among(name(holder), "disk backingStore dataStore nvram");
    let mut found = Vec::new();
    for attribute in node.attributes().filter(|it| !it.value().is_empty()) {
        let (key, value) = (attribute.name(), attribute.value());
        let path = |purpose| Demand::Path(value.into(), purpose);
        found.push(match (name(holder), own, key) {
            (_, _, "file" | "dev") if is_storage => path(image(holder)),
            (_, _, "volume") if is_storage => {
                let pool = node.attribute("pool").unwrap_or_default();
                match pools.iter().find(|it| it.name == pool).map(|it| it.address_of(value)) {
                    Some(Address::Path(path)) => Demand::Path(path, image(holder)),
                    _ => Demand::Feature(format!("pool:{pool}")),
                }
            }
            // A running guest shows the bridge that its network has given it, which is chosen anew here.
            ("interface", "source", "bridge")
                if stage == Stage::Offered && node.has_attribute("network") =>
            {
                continue;
            }
            ("interface", "source", "network" | "bridge" | "dev") => Demand::Network(value.into()),
            (device, "source", "path") if among(device, CHARACTER_DEVICES) => {
                path(match holder.attribute("type") {
                    Some("file") => Purpose::Log,
                    Some("unix")
                        if holder
                            .all("source")
                            .iter()
                            .all(|it| it.attribute("mode") == Some("bind")) =>
                    {
                        Purpose::Socket
                    }
                    _ => Purpose::Other,
                })
            }
            ("backend", "source", "path") | ("os", "varstore", "path") => path(raw(true)),
            (_, "log", "file") => path(Purpose::Log),
            (_, "graphics" | "listen", "socket") => path(Purpose::Socket),
            (_, "nvram" | "varstore", "template") | (_, "rom", "file") => path(Purpose::Firmware),
            (_, "entry" | "memory", "file") => path(raw(false)),
            (_, "console", "tty") | ("filesystem", "target", "dir") => continue,
            _ if among(key, PATH_ATTRIBUTES) || value.contains('/') && !among(key, FREE_TEXT) => {
                path(Purpose::Other)
            }
            _ => continue,
        });
    }
    found.extend(content(node));
    found
}

fn content<'a>(node: Node<'a, 'a>) -> Option<Demand> {
    let own = name(node);
    let purpose = match own {
        "emulator" => return Some(Demand::Emulator(text(node))),
        "kernel" | "initrd" | "dtb" | "shim" | "table" => raw(false),
        "loader"
            if node
                .attribute("readonly")
                .map_or(node.attribute("type") != Some("pflash"), |it| it == "yes") =>
        {
            Purpose::Firmware
        }
        "loader" | "nvram" => image(node),
        "path" => raw(true),
        "backend"
            if name(parent(node)) == "rng" && !among(&text(node), "/dev/urandom /dev/random") =>
        {
            Purpose::Other
        }
        "backend" => return None,
        _ if !among(own, FREE_TEXT)
            && node
                .children()
                .filter(Node::is_text)
                .filter_map(|it| it.text())
                .any(|it| it.contains('/')) =>
        {
            Purpose::Other
        }
        _ => return None,
    };
    let path = text(node);
    (!path.trim().is_empty()).then(|| Demand::Path(path.into(), purpose))
}

fn raw(writes: bool) -> Purpose {
    Purpose::Image { format: "raw".into(), writes }
}

/// The use of the image that this element names.
fn image<'a>(node: Node<'a, 'a>) -> Purpose {
    let (own, types) =
        (name(node), |child| node.all(child).into_iter().map(|it| it.attribute("type")).collect());
    let (formats, default): (Vec<Option<&str>>, &str) = match own {
        "disk" => (types("driver"), "raw"),
        "loader" | "nvram" => (vec![node.attribute("format")], "raw"),
        _ => (types("format"), "unknown"),
    };
    let format = if formats.len() > 1 {
        "unknown"
    } else {
        formats.first().copied().flatten().unwrap_or(default)
    };
    let only_reads = own == "backingStore"
        || own == "disk"
            && (node.first("readonly").is_some() || node.attribute("device") == Some("cdrom"));
    Purpose::Image { format: format.into(), writes: !only_reads }
}
