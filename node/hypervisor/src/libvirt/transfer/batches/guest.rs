//! The copied disks in the source's QEMU.
//!
//! Each has three dirty bitmaps: one that records the guest's writes, one with those that are being read, and one with
//! those that the destination has not confirmed. So a failed read can be repeated, and a failed attempt continued.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    os::unix::net::UnixStream,
    path::PathBuf,
};

use lifeboat_replica::live::{self, BLOCK_BYTES, Sink, Update};
use serde_json::{Value, json};
use virt::domain::Domain;

use super::{
    leftovers::{self, PREFIX, QUESTION, RESUMABLE},
    proof::{Tracked, Writers},
};
use crate::{
    VmId,
    files::{
        at,
        nbd::{Context, Nbd},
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

const WRITTEN: &str = "lifeboat-batch-written";
const READING: &str = "lifeboat-batch-reading";
const UNCONFIRMED: &str = "lifeboat-batch-unconfirmed";
/// Begins the names of the exports of [`READING`].
const CHANGES: &str = "lifeboat-batch-changes";

/// Dropping it undoes everything in QEMU that no later attempt needs.
pub(crate) struct Guest {
    pub(super) vm: VmId,
    pub(super) domain: Domain,
    socket: PathBuf,
    /// By the index of their item.
    disks: BTreeMap<usize, Disk>,
    /// As they were before the first bitmap began.
    writers: Writers,
    /// Whether there may be exports of [`READING`].
    has_exports: bool,
    /// Keeps the upkeep from cleaning up meanwhile.
    _question: OpenQuestion,
}

pub(super) struct Disk {
    /// What messages call it.
    label: String,
    pub(super) node: Value,
    size: u64,
    /// The name of that bitmap.
    unconfirmed: String,
    /// That of its bitmaps.
    pub(super) granularity: u64,
    /// Whether its copy is written without the images below it.
    pub(super) is_layer: bool,
    /// Whether it could have been shrunk and grown again since its copy began.
    may_be_cut: bool,
    /// Whether it has the export that keeps it from being resized.
    is_held: bool,
    /// Whether a read of [`READING`] has failed.
    is_half_read: bool,
    /// Whether the destination has all that was read.
    is_confirmed: bool,
}

impl Guest {
    /// No disk is tracked yet. The caller has the VM's turn.
    pub(crate) fn open(host: &Host, domain: &Domain, manifest: &Manifest) -> Result<Self, Failure> {
        let (vm, socket) = (manifest.vm, leftovers::socket(domain)?);
        let question = host.client.open_question(vm, QUESTION);
        let question = question.map_err(|_| Failure::Busy("being captured"))?;
        let this = Self {
            vm,
            domain: domain.clone(),
            socket,
            disks: BTreeMap::new(),
            writers: writers(domain)?,
            has_exports: false,
            _question: question,
        };
        this.note(host, manifest)?;
        leftovers::remove(domain, &this.socket)?;
        Ok(this)
    }

    /// Has the upkeep look at the VM if the daemon dies.
    pub(crate) fn note(&self, host: &Host, manifest: &Manifest) -> Result<(), Failure> {
        let run = protection::run_of(&host.config.run_directory, &manifest.name);
        Ok(host.records.protections.change(self.vm, |it| {
            (it.name, it.memory_bitmaps) = (manifest.name.clone(), run);
        })?)
    }

    /// All that the guest writes to the disk of this item from now on will be sent.
    pub(crate) fn track(&mut self, index: usize, item: &Item) -> Result<(), Failure> {
        self.begin(index, item, |_| UNCONFIRMED.into()).map(drop)
    }

    /// The same for a copy that a later attempt can continue. Gives the token of that copy. If it is the `earlier` one,
    /// the writes since that copy began will be sent too.
    pub(super) fn track_or_continue(
        &mut self,
        manifest: &Manifest,
        index: usize,
        earlier: Option<&str>,
    ) -> Result<String, Failure> {
        let item = &manifest.items[index];
        // What no bitmap records.
        let below =
            manifest.backing_chain(item).map(|it| (&it.name, it.local().map(|it| it.stamp)));
        let shape = serde_json::to_vec(&(item.virtual_size(), Vec::from_iter(below)));
        let shape =
            format!("{:.16}", blake3::hash(&shape.map_err(std::io::Error::from)?).to_string());
        let unconfirmed = self.begin(index, item, |present| {
            let earlier = earlier.filter(|it| it.starts_with(&shape));
            let new = || format!("{RESUMABLE}{shape}{:016x}", RandomState::new().hash_one(index));
            let name = earlier.map(|token| format!("{RESUMABLE}{token}"));
            name.filter(|it| present.contains(&it.as_str())).unwrap_or_else(new)
        })?;
        Ok(unconfirmed[RESUMABLE.len()..].into())
    }

    /// `name` chooses the bitmap of unconfirmed writes, given the intact bitmaps that the disk has. Gives that name.
    fn begin(
        &mut self,
        index: usize,
        item: &Item,
        name: impl FnOnce(&[&str]) -> String,
    ) -> Result<String, Failure> {
        // The clean-up after a migration would merge a file of this name.
        overlay::set_aside(&overlay::path(item.path()))?;
        let (domain, nodes) = (&self.domain, Nodes::list(&self.domain)?);
        let described = nodes.of_disk(&domain.xml_desc(0)?, item)?;
        let node = &described["node-name"];
        let size = item.virtual_size().unwrap_or(0).next_multiple_of(512);
        let mut present = Vec::from_iter(leftovers::bitmaps(described));
        let written = Tracked { node, size, bitmap: WRITTEN }.written_bytes(&json!([described]));
        if written.is_none() || !present.contains(&READING) {
            present.clear();
        }
        let unconfirmed = name(&present);
        // A write to part of a cluster would need the images below.
        let cluster = item.header().filter(|_| item.backing.is_some()).map(|it| it.cluster_size);
        let granularity = cluster.unwrap_or(0).max(BLOCK_BYTES);
        let is_continued = unconfirmed != UNCONFIRMED && present.contains(&&*unconfirmed);
        let actions = if is_continued {
            vec![merge(node, &unconfirmed, WRITTEN)]
        } else {
            leftovers::remove_bitmaps(domain, described)?;
            let add = |name| {
                let bitmap = json!({ "node": node, "name": name, "granularity": granularity, "disabled": name != WRITTEN });
                json!({ "type": "block-dirty-bitmap-add", "data": bitmap })
            };
            [WRITTEN, READING, &*unconfirmed].map(add).into()
        };
        execute(domain, "transaction", json!({ "actions": actions }))?;
        let disk = Disk {
            label: format!("disk {}", item.target.as_ref().unwrap_or(&item.name)),
            node: node.clone(),
            size,
            unconfirmed: unconfirmed.clone(),
            granularity,
            is_layer: false,
            may_be_cut: true,
            is_held: false,
            is_half_read: false,
            is_confirmed: false,
        };
        self.disks.insert(index, disk);
        Ok(unconfirmed)
    }

    /// The indices of the tracked items, in order.
    pub(crate) fn indices(&self) -> impl Iterator<Item = usize> {
        self.disks.keys().copied()
    }

    pub(super) fn disk(&mut self, index: usize) -> Result<&mut Disk, Failure> {
        self.disks.get_mut(&index).ok_or(Failure::Gone)
    }

    /// Opens a tracked disk, which reads as it is at each moment. libvirt can start no backup job from here on.
    /// `is_whole`: the caller makes all of the copy equal to it.
    pub(crate) fn open_disk(
        &mut self,
        index: usize,
        context: Context<'_>,
        is_whole: bool,
    ) -> Result<Nbd, Failure> {
        self.hold(index)?;
        self.disk(index)?.may_be_cut &= !is_whole;
        self.connect(&format!("{PREFIX}-{index}"), context)
    }

    /// QEMU refuses to resize a disk that has an export.
    pub(super) fn hold(&mut self, index: usize) -> Result<(), Failure> {
        if !self.disk(index)?.is_held {
            memory_bitmaps::start_server(&self.domain, &self.socket)?;
            let name = format!("{PREFIX}-{index}");
            self.export(&name, index, ("allocation-depth", true.into()))?;
            self.disk(index)?.is_held = true;
        }
        Ok(())
    }

    /// This also activates a disk that QEMU has given up for the switchover.
    pub(super) fn export(
        &self,
        name: &str,
        index: usize,
        (key, value): (&str, Value),
    ) -> Result<(), Failure> {
        let node = &self.disks[&index].node;
        let options =
            json!({ "type": "nbd", "id": name, "name": name, "node-name": node, key: value });
        execute(&self.domain, "block-export-add", options).map(drop)
    }

    pub(super) fn connect(&self, export: &str, context: Context<'_>) -> Result<Nbd, Failure> {
        let stream = UnixStream::connect(&self.socket).map_err(at(&self.socket))?;
        Ok(Nbd::open(stream, export, context)?)
    }

    /// The disks that have something to read. Fails if the guest could write where no bitmap sees that.
    pub(super) fn unread(&self) -> Result<Unread, Failure> {
        let (nodes, mut unread) = (monitor::nodes(&self.domain)?, Unread::default());
        for (index, disk) in &self.disks {
            let tracked = Tracked { node: &disk.node, size: disk.size, bitmap: WRITTEN };
            let bytes = tracked.written_bytes(&nodes);
            let bytes = bytes.ok_or_else(|| Failure::Untracked(disk.label.clone()))?;
            unread.bytes += bytes;
            unread
                .disks
                .extend((bytes > 0 || disk.is_half_read || disk.may_be_cut).then_some(*index));
        }
        match writers(&self.domain)? == self.writers {
            true => Ok(unread),
            false => Err(Failure::Untracked("its writable disks".into())),
        }
    }

    /// Gives what the guest has written to these disks. After a failure, the next read gives all of that again.
    pub(super) fn read(&mut self, unread: &Unread, sink: &mut impl Sink) -> Result<(), Failure> {
        if unread.is_empty() {
            return Ok(());
        }
        self.end_exports()?;
        let mut actions = Vec::new();
        for index in &unread.disks {
            let disk = self.disk(*index)?;
            let (node, unconfirmed) = (&disk.node, &*disk.unconfirmed);
            actions.extend((!disk.is_half_read).then(|| clear(node, READING)));
            actions.extend(disk.is_confirmed.then(|| clear(node, unconfirmed)));
            actions.extend([READING, unconfirmed].map(|target| merge(node, WRITTEN, target)));
            actions.push(clear(node, WRITTEN));
            (disk.is_half_read, disk.is_confirmed) = (true, false);
        }
        execute(&self.domain, "transaction", json!({ "actions": actions }))?;
        self.has_exports = true;
        unread.disks.iter().try_for_each(|index| self.read_disk(*index, sink))
    }

    fn read_disk(&mut self, index: usize, sink: &mut impl Sink) -> Result<(), Failure> {
        let export = format!("{CHANGES}-{index}");
        self.export(&export, index, ("bitmaps", json!([READING])))?;
        let dirty = self.connect(&export, Context::Dirty(READING))?.all_flagged()?;
        let mut contents = self.connect(&export, Context::Zeros)?;
        if self.disks[&index].may_be_cut {
            let (end, size) = (live::data_end(&mut contents, &dirty)?, contents.size());
            sink.put(Update::Cut(index, end), &[])?;
            if self.disks[&index].is_layer {
                for hidden in self.open_disk(index, Context::Top, false)?.flagged(end..size)? {
                    sink.put(Update::Zeros(index, hidden.start, hidden.end - hidden.start), &[])?;
                }
            }
        }
        live::read(&mut contents, index, &dirty, sink)?;
        let disk = self.disk(index)?;
        (disk.is_half_read, disk.may_be_cut) = (false, false);
        Ok(())
    }

    /// Frees the bitmaps for the next read, which is then quicker.
    pub(super) fn end_exports(&mut self) -> Result<(), Failure> {
        if self.has_exports {
            memory_bitmaps::remove_exports(&self.domain, |it| it.starts_with(CHANGES))?;
            self.has_exports = false;
        }
        Ok(())
    }

    /// The destination has stored all that was read.
    pub(super) fn confirm(&mut self) {
        self.disks.values_mut().for_each(|it| it.is_confirmed = !it.is_half_read);
    }

    pub(super) fn is_running(&self) -> Result<bool, Failure> {
        Ok(execute(&self.domain, "query-status", json!({}))?["running"] != false)
    }
}

/// What [`Guest::read`] has to do.
#[derive(Default)]
pub(super) struct Unread {
    disks: Vec<usize>,
    pub(super) bytes: u64,
}

impl Unread {
    pub(super) fn is_empty(&self) -> bool {
        self.disks.is_empty()
    }
}

fn merge(node: &Value, from: &str, target: &str) -> Value {
    json!({ "type": "block-dirty-bitmap-merge", "data": { "node": node, "target": target, "bitmaps": [from] } })
}

fn clear(node: &Value, name: &str) -> Value {
    json!({ "type": "block-dirty-bitmap-clear", "data": { "node": node, "name": name } })
}

fn writers(domain: &Domain) -> Result<Writers, Failure> {
    execute(domain, "query-block", json!({})).map(|it| Writers::of(&it))
}

impl Drop for Guest {
    fn drop(&mut self) {
        // The guest has usually left. Otherwise the upkeep tries again.
        if let Err(failure) = leftovers::remove(&self.domain, &self.socket) {
            tracing::debug!(vm = %self.vm, %failure, "the copy of its disks was not cleaned up");
        }
    }
}
