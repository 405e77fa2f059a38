//! Dirty bitmaps that exist only in a running QEMU, for disks whose images cannot or must not store one.
//!
//! libvirt has no call for them, so they are made through QEMU's monitor. A bitmap begins a little before its capture and
//! is read a little after the next. So it marks too much, never too little.

use std::{ops::Range, os::unix::net::UnixStream, path::Path};

use serde_json::{Value, json};
use virt::domain::Domain;

use super::bitmaps;
use crate::{
    files::{
        at,
        nbd::{Context, Nbd},
        removal,
    },
    libvirt::{
        api::{
            failure::Failure,
            monitor::{self, execute, items},
        },
        needs::Item,
    },
};

/// Part of the name of each such bitmap, and of its copies.
const MARK: &str = "-memory";

/// QEMU's block nodes.
pub(crate) struct Nodes(Value);

fn name(lineage: u64) -> String {
    bitmaps::name(lineage) + MARK
}

impl Nodes {
    /// Lists them, and removes the bitmaps of all other lineages. No export may be using one.
    pub(crate) fn keeping(domain: &Domain, lineages: &[u64]) -> Result<Self, Failure> {
        let nodes = monitor::nodes(domain)?;
        let is_spare = |bitmap: &&str| {
            bitmaps::is_ours(bitmap)
                && bitmap.contains(MARK)
                && lineages.iter().all(|lineage| name(*lineage) != *bitmap)
        };
        for node in items(&nodes) {
            let names = items(&node["dirty-bitmaps"]).filter_map(|it| it["name"].as_str());
            for bitmap in names.filter(is_spare) {
                let arguments = json!({ "node": node["node-name"], "name": bitmap });
                execute(domain, "block-dirty-bitmap-remove", arguments)?;
            }
        }
        Ok(Self(nodes))
    }

    /// The node that reads as the guest sees the image.
    fn of(&self, item: &Item) -> Result<&Value, Failure> {
        let names = monitor::nodes_of(&self.0, item.path());
        let top =
            names.first().and_then(|name| items(&self.0).find(|it| it["node-name"] == **name));
        // A second disk or a job may have opened the same file.
        let is_right = |node: &&Value| {
            names.len() <= 1 + usize::from(node["drv"] == *item.format)
                && (node["drv"] == *item.format || item.format == "raw")
                && node["image"]["virtual-size"].as_u64() == item.virtual_size()
        };
        let missing = || Failure::Refused(format!("QEMU has no single node for {}", item.name));
        Ok(&top.filter(is_right).ok_or_else(missing)?["node-name"])
    }

    /// Begins the bitmap of a capture.
    pub(crate) fn add(&self, domain: &Domain, item: &Item, lineage: u64) -> Result<(), Failure> {
        let arguments = json!({ "node": self.of(item)?, "name": name(lineage) });
        execute(domain, "block-dirty-bitmap-add", arguments).map(drop)
    }

    /// What is set in a lineage's bitmap. QEMU's NBD server must listen at `socket`. The export ends with that server.
    pub(crate) fn read(
        &self,
        domain: &Domain,
        item: &Item,
        lineage: u64,
        socket: &Path,
    ) -> Result<Vec<Range<u64>>, Failure> {
        // QEMU exports only a bitmap that no longer records.
        let (node, copy) = (self.of(item)?, name(lineage) + "-copy");
        let export = format!("lifeboat-{}", item.target.as_deref().unwrap_or_default());
        for (command, arguments) in [
            ("block-dirty-bitmap-add", json!({ "node": node, "name": copy, "disabled": true })),
            (
                "block-dirty-bitmap-merge",
                json!({ "node": node, "target": copy, "bitmaps": [name(lineage)] }),
            ),
            (
                "block-export-add",
                json!({ "type": "nbd", "id": export, "name": export, "node-name": node, "bitmaps": [copy] }),
            ),
        ] {
            execute(domain, command, arguments)?;
        }
        let stream = UnixStream::connect(socket).map_err(at(socket))?;
        Ok(Nbd::open(stream, &export, Context::Dirty(&copy))?.all_flagged()?)
    }
}

/// Starts QEMU's NBD server, unless that listens at `socket` already. libvirt can start no backup until it is stopped.
pub(crate) fn start_server(domain: &Domain, socket: &Path) -> Result<(), Failure> {
    if UnixStream::connect(socket).is_err() {
        let address = json!({ "type": "unix", "data": { "path": socket } });
        execute(domain, "nbd-server-start", json!({ "addr": address }))?;
    }
    Ok(())
}

/// Leaves a server alone that listens elsewhere.
pub(crate) fn stop_server(domain: &Domain, socket: &Path) -> Result<(), Failure> {
    if UnixStream::connect(socket).is_ok() {
        execute(domain, "nbd-server-stop", json!({}))?;
        removal::remove_all([socket])?;
    }
    Ok(())
}
