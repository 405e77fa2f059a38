//! Reads a guest's latest writes while its further ones are held back.
//!
//! QEMU lets held writes pass whenever an export is added or a transaction runs, so an ordinary read cannot do that.
//! This one uses a bitmap that is exported beforehand and still records, which needs QEMU 7.1.
//!
//! It changes none of the batches' bitmaps, so the next batch sends the same blocks again.

use std::{ops::Range, time::Instant};

use lifeboat_replica::live::{self, Sink};
use serde_json::{Value, json};
use virt::domain::Domain;

use super::{Guest, leftovers};
use crate::{
    files::nbd::{Context, Nbd},
    libvirt::{
        api::{
            failure::Failure,
            monitor::{self, execute, items},
        },
        disks::memory_bitmaps,
    },
};

/// The bitmap of all writes since the watch began. It also begins the names of the exports and of [`WITNESS`].
const WATCHED: &str = "lifeboat-batch-watched";
/// The bitmap that only tells whether anything has been written during a read.
const WITNESS: &str = "lifeboat-batch-watched-witness";
const COARSEST_BYTES: u64 = 1 << 30;

/// Dropping it removes its bitmaps and exports.
pub(super) struct Watch {
    domain: Domain,
    disks: Vec<Disk>,
}

struct Disk {
    index: usize,
    node: Value,
    written: Nbd,
    contents: Nbd,
}

impl Watch {
    pub(super) fn begin(guest: &mut Guest) -> Result<Self, Failure> {
        let mut this = Self { domain: guest.domain.clone(), disks: Vec::new() };
        this.remove()?;
        for index in Vec::from_iter(guest.indices()) {
            let (node, finest) = guest.disk(index).map(|it| (it.node.clone(), it.granularity))?;
            for (name, granularity) in [(WATCHED, finest), (WITNESS, COARSEST_BYTES)] {
                let bitmap = json!({ "node": node, "name": name, "granularity": granularity });
                execute(&this.domain, "block-dirty-bitmap-add", bitmap)?;
            }
            let export = format!("{WATCHED}-{index}");
            // By its name alone, QEMU would export only a bitmap that no longer records.
            guest.export(
                &export,
                index,
                ("bitmaps", json!([{ "node": node, "name": WATCHED }])),
            )?;
            let written = guest.connect(&export, Context::Dirty(WATCHED))?;
            let contents = guest.connect(&export, Context::Zeros)?;
            this.disks.push(Disk { index, node, written, contents });
        }
        Ok(this)
    }

    /// Gives all that was written since the watch began, again and again, until no write has come in between.
    /// Returns false if that takes beyond `deadline`, or more than `most_bytes`.
    pub(super) fn read_in_gap(
        &mut self,
        deadline: Instant,
        mut most_bytes: u64,
        sink: &mut impl Sink,
    ) -> Result<bool, Failure> {
        while Instant::now() < deadline {
            for Disk { node, .. } in &self.disks {
                let bitmap = json!({ "node": node, "name": WITNESS });
                execute(&self.domain, "block-dirty-bitmap-clear", bitmap)?;
            }
            for disk in &mut self.disks {
                for range @ Range { start, end } in disk.written.all_flagged()? {
                    if end - start > most_bytes || Instant::now() >= deadline {
                        return Ok(false);
                    }
                    most_bytes -= end - start;
                    live::read(&mut disk.contents, disk.index, &[range], sink)?;
                }
            }
            let nodes = monitor::nodes(&self.domain)?;
            let bitmaps = items(&nodes).flat_map(|it| items(&it["dirty-bitmaps"]));
            let clear = bitmaps.filter(|it| it["name"] == WITNESS && it["count"] == 0);
            if clear.count() == self.disks.len() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn remove(&self) -> Result<(), Failure> {
        memory_bitmaps::remove_exports(&self.domain, |it| it.starts_with(WATCHED))?;
        for node in items(&monitor::nodes(&self.domain)?) {
            for name in leftovers::bitmaps(node).filter(|it| it.starts_with(WATCHED)) {
                let bitmap = json!({ "node": node["node-name"], "name": name });
                execute(&self.domain, "block-dirty-bitmap-remove", bitmap)?;
            }
        }
        Ok(())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.disks.clear();
        // The next watch tries again, and so does the clean-up after the migration.
        if let Err(failure) = self.remove() {
            tracing::debug!(%failure, "the watch of a guest's writes was not cleaned up");
        }
    }
}
