//! The mirrored disks in the source's QEMU. Each has a bitmap that records the guest's writes, and one for those that are
//! being read. A write leaves the second only once it has been read, so a failed read can be repeated.

use std::{collections::BTreeMap, os::unix::net::UnixStream, path::PathBuf};

use lifeboat_replica::live::{BLOCK_BYTES, Layer};
use serde_json::{Value, json};
use virt::domain::Domain;

use super::{
    super::{backup, interim},
    proof::{Tracked, Writers},
};
use crate::{
    VmId,
    files::{
        at,
        nbd::{Context, Nbd},
        scratch::ScratchFile,
    },
    libvirt::{
        api::{
            client::OpenQuestion,
            failure::Failure,
            monitor::{self, execute},
        },
        disks::{
            memory_bitmaps::{self, Nodes},
            overlay,
        },
        host::Host,
        needs::{Item, Manifest},
        records::protection,
    },
};

/// These begin with the prefix by which [`interim::clean_up`] knows leftovers.
const WRITTEN: &str = "lifeboat-interim-written";
const READING: &str = "lifeboat-interim-reading";
const EXPORT: &str = "lifeboat-interim-mirror";

/// Dropping it undoes everything in QEMU.
pub(crate) struct Guest {
    pub(super) vm: VmId,
    pub(super) domain: Domain,
    socket: PathBuf,
    /// By the name of their item.
    disks: BTreeMap<String, Disk>,
    /// As they were before the first bitmap began.
    writers: Writers,
    /// Keeps the upkeep from cleaning up meanwhile.
    _question: OpenQuestion,
}

struct Disk {
    /// What messages call it.
    label: String,
    node: Value,
    size: u64,
    /// The file system for its changes.
    beside: PathBuf,
}

impl Guest {
    /// No disk is mirrored yet. The caller has the VM's turn.
    pub(crate) fn open(host: &Host, domain: &Domain, manifest: &Manifest) -> Result<Self, Failure> {
        let (vm, socket) = (manifest.vm, backup::interim_socket(domain)?);
        let question = host.client.open_question(vm, interim::CAPTURE);
        let question = question.map_err(|_| Failure::Busy("being captured"))?;
        let this = Self {
            vm,
            domain: domain.clone(),
            socket,
            disks: BTreeMap::new(),
            writers: writers(domain)?,
            _question: question,
        };
        this.note(host, manifest)?;
        interim::close(domain, &this.socket)?;
        Ok(this)
    }

    /// Has the upkeep look at the VM if the daemon dies.
    pub(crate) fn note(&self, host: &Host, manifest: &Manifest) -> Result<(), Failure> {
        let run = protection::run_of(&host.config.run_directory, &manifest.name);
        Ok(host.records.protections.change(self.vm, |it| {
            (it.name, it.memory_bitmaps) = (manifest.name.clone(), run);
        })?)
    }

    /// All that the guest writes to this disk from now on will be sent.
    pub(crate) fn add(&mut self, item: &Item) -> Result<(), Failure> {
        // The clean-up after a migration would merge a file of this name.
        overlay::set_aside(&overlay::path(item.path()))?;
        let node = Nodes::list(&self.domain)?.of(item, &item.top())?.clone();
        for (name, disabled) in [(WRITTEN, false), (READING, true)] {
            let bitmap = json!({ "node": node, "name": name, "granularity": BLOCK_BYTES, "disabled": disabled });
            execute(&self.domain, "block-dirty-bitmap-add", bitmap)?;
        }
        let size = item.virtual_size().unwrap_or(0).next_multiple_of(512);
        let label = format!("disk {}", item.target.as_ref().unwrap_or(&item.name));
        let disk = Disk { label, node, size, beside: backup::scratch(item) };
        self.disks.insert(item.name.clone(), disk);
        Ok(())
    }

    /// Those of the mirrored items, in order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.disks.keys()
    }

    /// Lends one of the disks, which reads as it is at each moment.
    pub(crate) fn with_disk<T>(
        &self,
        item: &Item,
        work: impl FnOnce(&mut Nbd) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.export(self.disks.get(&item.name).ok_or(Failure::Gone)?)?;
        let done = self.connect(Context::Zeros).and_then(|mut disk| work(&mut disk));
        // A backup job may follow, which needs a server of its own.
        memory_bitmaps::stop_server(&self.domain, &self.socket)?;
        memory_bitmaps::remove_exports(&self.domain, |it| it == EXPORT).and(done)
    }

    /// This also activates a disk that QEMU has given up for the switchover.
    fn export(&self, disk: &Disk) -> Result<(), Failure> {
        memory_bitmaps::start_server(&self.domain, &self.socket)?;
        let options = json!({ "type": "nbd", "id": EXPORT, "name": EXPORT, "node-name": disk.node, "bitmaps": [READING] });
        execute(&self.domain, "block-export-add", options).map(drop)
    }

    fn connect(&self, context: Context<'_>) -> Result<Nbd, Failure> {
        Ok(Nbd::open(
            UnixStream::connect(&self.socket).map_err(at(&self.socket))?,
            EXPORT,
            context,
        )?)
    }

    /// An empty one for each disk.
    pub(super) fn layers(&self) -> Result<Vec<Layer<ScratchFile>>, Failure> {
        let layer = |it: &Disk| Ok(Layer::new(ScratchFile::beside(&it.beside, 0)?, it.size));
        self.disks.values().map(layer).collect()
    }

    /// Whether all that the guest has written has been read. Fails if it could write where no bitmap sees that.
    pub(super) fn is_read(&self) -> Result<bool, Failure> {
        let unread = self.unread_bytes()?;
        if writers(&self.domain)? != self.writers {
            return Err(Failure::Untracked("its writable disks".into()));
        }
        Ok(unread.iter().all(|it| *it == 0))
    }

    /// For each disk, the bytes that are still to be read.
    fn unread_bytes(&self) -> Result<Vec<u64>, Failure> {
        let nodes = monitor::nodes(&self.domain)?;
        let count = |Disk { label, node, size, .. }: &Disk| {
            let tracked = Tracked { node, size: *size, written: WRITTEN, reading: READING };
            tracked.unread_bytes(&nodes).ok_or_else(|| Failure::Untracked(label.clone()))
        };
        self.disks.values().map(count).collect()
    }

    /// Adds what the guest has written to the layers.
    pub(super) fn read(&self, layers: &mut [Layer<ScratchFile>]) -> Result<(), Failure> {
        let (domain, unread) = (&self.domain, self.unread_bytes()?);
        let all = self.disks.values().zip(layers).zip(unread);
        for ((disk @ Disk { node, .. }, layer), _) in all.filter(|(_, bytes)| *bytes > 0) {
            memory_bitmaps::remove_exports(domain, |it| it == EXPORT)?;
            let actions = json!([
                { "type": "block-dirty-bitmap-merge", "data": { "node": node, "target": READING, "bitmaps": [WRITTEN] } },
                { "type": "block-dirty-bitmap-clear", "data": { "node": node, "name": WRITTEN } },
            ]);
            execute(domain, "transaction", json!({ "actions": actions }))?;
            self.export(disk)?;
            let ranges = self.connect(Context::Dirty(READING))?.all_flagged()?;
            layer.read_ranges(&mut self.connect(Context::Zeros)?, &ranges)?;
            memory_bitmaps::remove_exports(domain, |it| it == EXPORT)?;
            execute(domain, "block-dirty-bitmap-clear", json!({ "node": node, "name": READING }))?;
        }
        Ok(())
    }

    pub(super) fn is_running(&self) -> Result<bool, Failure> {
        Ok(execute(&self.domain, "query-status", json!({}))?["running"] != false)
    }
}

fn writers(domain: &Domain) -> Result<Writers, Failure> {
    execute(domain, "query-block", json!({})).map(|it| Writers::of(&it))
}

impl Drop for Guest {
    fn drop(&mut self) {
        // The guest has usually left. Otherwise the upkeep tries again.
        if let Err(failure) = interim::close(&self.domain, &self.socket) {
            tracing::debug!(vm = %self.vm, %failure, "the mirror was not cleaned up");
        }
    }
}
