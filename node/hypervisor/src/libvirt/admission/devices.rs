//! Whether this host has the networks, secrets and directories that a VM's devices refer to.

use std::path::{Path, PathBuf};

use roxmltree::Node;
use virt::{connect::Connect, error::ErrorNumber, sys};

use crate::{libvirt::api::xml::Query, preflight::Finding};

pub(super) fn check<'a>(connection: &Connect, domain: Node<'a, 'a>) -> Vec<Finding> {
    domain
        .elements()
        .filter_map(|node| match node.tag_name().name() {
            "interface" => interface(connection, node),
            "filterref" => {
                let name = node.attribute("filter")?;
                connection.lookup_nwfilter_by_name(name).err()?;
                Some(Finding::blocker(
                    "filter-missing",
                    format!("the destination has no network filter {name}"),
                    "define it there (virsh nwfilter-define)",
                ))
            }
            "secret" | "encryption" => secret(connection, node),
            _ => None,
        })
        .collect()
}

fn interface<'a>(connection: &Connect, interface: Node<'a, 'a>) -> Option<Finding> {
    let source = interface.first("source")?;
    // A running guest also shows the bridge that its network gave it, which is chosen anew here.
    if let Some(name) = source.attribute("network") {
        let active =
            connection.lookup_network_by_name(name).and_then(|network| network.is_active());
        let fix = "define and start it there (virsh net-start), or map it with [[mapping]]";
        return (!active.unwrap_or(false)).then(|| {
            Finding::blocker(
                "network-missing",
                format!("the destination has no active network {name}"),
                fix,
            )
        });
    }
    let name = match interface.attribute("type")? {
        "bridge" => source.attribute("bridge")?,
        "direct" => source.attribute("dev")?,
        _ => return None,
    };
    let problem = format!("the destination has no bridge or interface {name}");
    let missing = !Path::new("/sys/class/net").join(name).exists();
    missing.then(|| {
        Finding::blocker("bridge-missing", problem, "create it there, or map it with [[mapping]]")
    })
}

fn secret<'a>(connection: &Connect, node: Node<'a, 'a>) -> Option<Finding> {
    let (name, found) = match node.attribute("uuid").or(node.attribute("secret")) {
        Some(uuid) => (uuid, connection.lookup_secret_by_uuid_string(uuid)),
        None => {
            let kind = match node.attribute("type") {
                Some("ceph") => sys::VIR_SECRET_USAGE_TYPE_CEPH,
                Some("iscsi") => sys::VIR_SECRET_USAGE_TYPE_ISCSI,
                _ => sys::VIR_SECRET_USAGE_TYPE_VOLUME,
            };
            let usage = node.attribute("usage")?;
            (usage, connection.lookup_secret_by_usage(kind as i32, usage))
        }
    };
    let fix = "define it there with the same value (virsh secret-define, virsh secret-set-value)";
    // libvirt refuses to show a private secret, whether it has a value or not.
    let problem = match found.map(|secret| secret.value(0)) {
        Err(_) => format!("the destination has no secret {name}"),
        Ok(Err(error)) if error.code() == ErrorNumber::NoSecret.into() => {
            format!("the secret {name} has no value at the destination")
        }
        Ok(_) => return None,
    };
    Some(Finding::blocker("secret-missing", problem, fix))
}

/// The directories of console logs and sockets that neither exist nor are created by libvirt.
pub(super) fn missing_directories<'a>(domain: Node<'a, 'a>) -> Vec<PathBuf> {
    let devices = ["serial", "parallel", "console", "channel"].into_iter();
    let files =
        devices.flat_map(|name| domain.all(&format!("devices/{name}"))).flat_map(|device| {
            let is_file = matches!(device.attribute("type"), Some("file" | "unix"));
            [
                device.attribute_at("source", "path").filter(|_| is_file),
                device.attribute_at("log", "file"),
            ]
        });
    let of_libvirt = |directory: &Path| {
        ["/run/libvirt", "/var/run/libvirt", "/var/lib/libvirt/qemu"]
            .iter()
            .any(|root| directory.starts_with(root))
    };
    let directories = files.flatten().filter_map(|file| Path::new(file).parent());
    directories
        .filter(|directory| !of_libvirt(directory) && !directory.is_dir())
        .map(Into::into)
        .collect()
}
