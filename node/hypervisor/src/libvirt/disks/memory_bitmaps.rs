//! Dirty bitmaps that exist only in a running QEMU, for disks whose images cannot or must not store one.
//!
//! libvirt has no call for them, so they are made through QEMU's monitor. A bitmap begins a little before its capture and
//! is read a little after the next. So it marks too much, never too little.

use std::{
    ops::Range,
    os::unix::net::UnixStream,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use virt::domain::Domain;

use super::{bitmaps, overlay::Overlay};
use crate::{
    files::{
        at,
        chain::Layer,
        nbd::{Context, Nbd},
        removal,
    },
    libvirt::{
        api::{
            failure::Failure,
            monitor::{self, execute, items},
            xml::{self, Query},
        },
        needs::Item,
    },
};

/// Part of the name of each such bitmap, and of its copies.
const MARK: &str = "-memory";
/// Of the NBD server that serves bitmaps while there is no backup job.
pub(crate) const BITMAP_SOCKET: &str = "lb-map.sock";
const EXPORT_POLL: Duration = Duration::from_millis(2);
const EXPORT_ENDS_WITHIN: Duration = Duration::from_secs(5);

/// QEMU's block nodes.
pub(crate) struct Nodes(Value);

fn name(lineage: u64) -> String {
    bitmaps::name(lineage) + MARK
}

impl Nodes {
    pub(crate) fn list(domain: &Domain) -> Result<Self, Failure> {
        monitor::nodes(domain).map(Self)
    }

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

    /// The node that reads as the guest sees an image of a disk.
    pub(crate) fn of(&self, item: &Item, image: &Layer) -> Result<&Value, Failure> {
        let names = match item.volume.as_ref().and_then(|it| it.index.as_ref()) {
            Some(index) => self.of_index(index),
            None => monitor::nodes_of(&self.0, &image.file),
        };
        let format =
            item.volume.as_ref().and_then(|it| it.wiring.format.as_ref()).unwrap_or(&image.format);
        let top =
            names.first().and_then(|name| items(&self.0).find(|it| it["node-name"] == **name));
        // A second disk or a job may have opened the same file.
        let is_right = |node: &&Value| {
            names.len() <= 1 + usize::from(node["drv"] == **format)
                && (node["drv"] == **format || format == "raw")
                && node["image"]["virtual-size"].as_u64() == item.virtual_size()
        };
        let missing = || Failure::Refused(format!("QEMU has no single node for {}", item.name));
        Ok(&top.filter(is_right).ok_or_else(missing)?["node-name"])
    }

    /// The description of the node that a disk's guest writes to, given the `live` definition.
    pub(crate) fn of_disk(&self, live: &str, item: &Item) -> Result<&Value, Failure> {
        let document = xml::parse(live)?;
        let mut disks = document.root_element().all("devices/disk").into_iter();
        let disk = disks.find(|it| it.attribute_at("target", "dev") == item.target.as_deref());
        let names =
            self.of_index(disk.and_then(|it| it.attribute_at("source", "index")).unwrap_or(""));
        let node = items(&self.0).find(|it| Some(&&it["node-name"]) == names.first());
        node.ok_or_else(|| Failure::DiskChanged(item.target.clone().unwrap_or_default()))
    }

    /// The nodes that libvirt has made for the image with this number, from the top. A raw one may have only the second.
    fn of_index(&self, index: &str) -> Vec<&Value> {
        let names = ["format", "storage"].map(|layer| format!("libvirt-{index}-{layer}"));
        let find = |name: &String| items(&self.0).map(|it| &it["node-name"]).find(|it| *it == name);
        names.iter().filter_map(find).collect()
    }

    /// Begins the bitmap of a capture. A disk with an overlay gets a second one below, which outlasts the merge.
    /// QEMU cannot merge bitmaps of different sizes, so a resized disk is compared in full after that.
    pub(crate) fn add(&self, domain: &Domain, item: &Item, lineage: u64) -> Result<(), Failure> {
        let below = item.overlay.as_ref().filter(|it| !it.is_resized);
        for image in
            below.map(|_| Layer::new(item.path(), &item.format)).into_iter().chain([item.top()])
        {
            let arguments = json!({ "node": self.of(item, &image)?, "name": name(lineage) });
            execute(domain, "block-dirty-bitmap-add", arguments)?;
        }
        Ok(())
    }

    /// What the guest has written since a capture. QEMU's NBD server must listen at `socket`. The export ends with that
    /// server.
    pub(crate) fn read(
        &self,
        domain: &Domain,
        item: &Item,
        lineage: u64,
        socket: &Path,
    ) -> Result<Vec<Range<u64>>, Failure> {
        let (node, copy) = (self.of(item, &item.top())?, name(lineage) + "-copy");
        let export = format!("lifeboat-{}", item.target.as_deref().unwrap_or_default());
        let mut options = json!({ "type": "nbd", "id": export, "name": export, "node-name": node });
        let context = if item.overlay.as_ref().is_some_and(|it| it.since == Some(lineage)) {
            options["allocation-depth"] = true.into();
            Context::Top
        } else {
            // QEMU exports only a bitmap that no longer records.
            let added = json!({ "node": node, "name": copy, "disabled": true });
            execute(domain, "block-dirty-bitmap-add", added)?;
            let merged = json!({ "node": node, "target": copy, "bitmaps": [name(lineage)] });
            execute(domain, "block-dirty-bitmap-merge", merged)?;
            options["bitmaps"] = json!([copy]);
            Context::Dirty(&copy)
        };
        execute(domain, "block-export-add", options)?;
        let stream = UnixStream::connect(socket).map_err(at(socket))?;
        Ok(Nbd::open(stream, &export, context)?.all_flagged()?)
    }
}

/// Adds an overlay's bitmaps to those of the image below. A merge need not write zeros where that image has them, so it
/// may not mark all changes by itself. The guest must not write meanwhile.
pub(crate) fn hand_down(domain: &Domain, overlay: &Overlay) -> Result<(), Failure> {
    let nodes = monitor::nodes(domain)?;
    let bitmaps_of = |image: &Path| {
        let names = monitor::nodes_of(&nodes, image);
        let own = items(&nodes).filter(move |it| names.contains(&&it["node-name"]));
        let all = own
            .flat_map(|it| items(&it["dirty-bitmaps"]).map(|one| (&it["node-name"], &one["name"])));
        Vec::from_iter(all.filter(|(_, name)| {
            name.as_str().is_some_and(|it| bitmaps::is_ours(it) && it.ends_with(MARK))
        }))
    };
    let size_of = |name: &serde_json::Value| {
        items(&nodes).find(|it| it["node-name"] == *name).map(|it| &it["image"]["virtual-size"])
    };
    let below = bitmaps_of(&overlay.image());
    for (top, name) in bitmaps_of(&overlay.file) {
        if let Some((node, _)) = below.iter().find(|(_, other)| *other == name) {
            // The disk has shrunk on the overlay. Without a bitmap, the next round compares it in full.
            if size_of(top) != size_of(node) {
                execute(
                    domain,
                    "block-dirty-bitmap-remove",
                    json!({ "node": node, "name": name }),
                )?;
                continue;
            }
            let arguments =
                json!({ "node": node, "target": name, "bitmaps": [{ "node": top, "name": name }] });
            execute(domain, "block-dirty-bitmap-merge", arguments)?;
        }
    }
    Ok(())
}

/// Starts QEMU's NBD server, unless that listens at `socket` already. libvirt can start no backup until it is stopped.
pub(crate) fn start_server(domain: &Domain, socket: &Path) -> Result<(), Failure> {
    if UnixStream::connect(socket).is_err() {
        let address = json!({ "type": "unix", "data": { "path": socket } });
        execute(domain, "nbd-server-start", json!({ "addr": address }))?;
    }
    Ok(())
}

/// Returns once the chosen exports have ended, and so have freed their bitmaps.
pub(crate) fn remove_exports(
    domain: &Domain,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let asked = Instant::now();
    loop {
        let all = execute(domain, "query-block-exports", json!({}))?;
        let left =
            Vec::from_iter(items(&all).filter(|it| it["id"].as_str().is_some_and(&is_chosen)));
        if left.is_empty() {
            return Ok(());
        }
        if asked.elapsed() > EXPORT_ENDS_WITHIN {
            return Err(Failure::Refused("QEMU does not end an export".into()));
        }
        for export in left {
            if export["shutting-down"] == true {
                thread::sleep(EXPORT_POLL);
            } else {
                execute(domain, "block-export-del", json!({ "id": export["id"], "mode": "hard" }))?;
            }
        }
    }
}

/// Leaves a server alone that listens elsewhere.
pub(crate) fn stop_server(domain: &Domain, socket: &Path) -> Result<(), Failure> {
    if UnixStream::connect(socket).is_ok() {
        execute(domain, "nbd-server-stop", json!({}))?;
        removal::remove_all([socket])?;
    }
    Ok(())
}
