//! Holds a VM's disks and device state as they were at one instant, and notes what will tell later changes.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    io,
    path::PathBuf,
    sync::Arc,
    time::Instant,
};

use virt::{domain::Domain, sys};

use super::{
    Replication, agent,
    backup::{self, Backup},
    pause, tracking,
};
use crate::{
    files::{
        signs,
        status::{Filesystem, stamp_at},
    },
    libvirt::{
        activity::interrupt::Interrupt,
        api::{calls, domain, failure::Failure, raw, xml},
        disks::{bitmaps, memory_bitmaps::Nodes},
        hold,
        host::{Host, state_digests::State},
        needs::{Item, Manifest, policy, variables},
        records::protection::{self, Baseline, Changes, Mark},
    },
    points::Barrier,
};

/// How often a capture is repeated because device state changed in its instant.
const TRIES: usize = 3;

/// How a running guest's disks are held.
#[derive(Clone, Copy)]
pub(super) enum Hold<'a> {
    /// By a backup job, which ends once the round has read its data. With a barrier, the guest is paused together with its group.
    Backup(&'a Arc<Interrupt>, Option<(&'a Replication, &'a dyn Barrier)>),
    /// By a backup job, for a migration whose batches bring the later writes.
    Migration(&'a Arc<Interrupt>),
}

/// What to capture.
pub(super) struct Subject<'a> {
    pub(super) host: &'a Host,
    pub(super) domain: &'a Domain,
    pub(super) manifest: &'a Manifest,
    /// Each with the earlier capture whose changes will be asked for.
    pub(super) disks: Vec<(&'a Item, Option<u64>)>,
    /// Each with the checksum of what the replica has.
    pub(super) state: Vec<(&'a Item, Option<&'a str>)>,
    /// The earlier captures whose changes must still be tracked.
    pub(super) needed: Vec<u64>,
    /// Whether the guest's file systems may be frozen.
    pub(super) may_freeze: bool,
}

pub(super) struct Capture<'a> {
    pub(super) subject: &'a Subject<'a>,
    pub(super) lineage: u64,
    pub(super) at: Instant,
    pub(super) quiesced: bool,
    pub(super) instant_ms: Option<u64>,
    /// One for each of the subject's disks.
    pub(super) changes: Vec<Changes>,
    /// The same for the changes after this capture.
    pub(super) tracking: Vec<Changes>,
    /// One for each item of the subject's device state.
    pub(super) state: Vec<State>,
    pub(super) backup: Option<Backup>,
    /// Only if some disk has a bitmap in memory.
    pub(super) nodes: Option<Nodes>,
}

impl<'a> Capture<'a> {
    /// Whatever the outcome, call [`release`] afterwards.
    pub(super) fn take(subject: &'a Subject<'a>, hold: Hold<'_>) -> Result<Self, Failure> {
        let Subject { host, domain, manifest, .. } = *subject;
        let run = protection::run_of(&host.config.run_directory, &manifest.name);
        let record = host.records.protections.get(manifest.vm).unwrap_or_default();
        let mut known = record.baselines.clone();
        known.retain(|one| subject.needed.contains(&one.lineage));
        let changes = |(item, since): &(&Item, Option<u64>)| {
            let baseline = known.iter().find(|one| Some(one.lineage) == *since);
            baseline.and_then(|it| it.disks.get(&item.name)).map_or(Changes::Unknown, |mark| {
                mark.changes(manifest, item, run.as_deref().or(record.stopped_run()))
            })
        };
        let mut capture = Self {
            subject,
            lineage: 0,
            at: Instant::now(),
            quiesced: false,
            instant_ms: None,
            changes: subject.disks.iter().map(changes).collect(),
            tracking: Vec::new(),
            state: Vec::new(),
            backup: None,
            nodes: None,
        };
        // libvirt would wait half a minute for it, with the guest frozen.
        if capture.live().next().is_some() && raw::job(domain)?.kind != sys::VIR_DOMAIN_JOB_NONE {
            return Err(Failure::Refused(
                "another job, such as a backup, is running for the VM".into(),
            ));
        }
        let (mut tries, mut tracks) = (0, run.is_some() && tracking::is_on(host, manifest));
        loop {
            tries += 1;
            match capture.attempt(hold, &known, run.as_deref(), tracks) {
                Ok(true) => return Ok(capture),
                // The migration stream brings the final device state.
                Ok(false) if !matches!(hold, Hold::Backup(..)) => return Ok(capture),
                Ok(false) if tries < TRIES => {}
                Ok(false) => {
                    return Err(Failure::Refused("its NVRAM or TPM state keeps changing".into()));
                }
                // A bitmap may be missing or inconsistent.
                Err(Failure::Libvirt(error)) if capture.changes.contains(&Changes::InBitmap) => {
                    tracing::info!(
                        vm = manifest.name,
                        reason = error.message(),
                        "comparing disks in full"
                    );
                    let stored = capture.changes.iter_mut().filter(|it| **it == Changes::InBitmap);
                    stored.for_each(|it| *it = Changes::Unknown);
                }
                // The image may be of a version without bitmaps.
                Err(Failure::Libvirt(error)) if tracks && calls::is_declined(&error) => {
                    tracks = false
                }
                Err(failure) => return Err(failure),
            }
            capture.backup = None;
            release(host, Some(domain), manifest.vm)?;
        }
    }

    /// False if the device state changed meanwhile.
    fn attempt(
        &mut self,
        hold: Hold<'_>,
        known: &[Baseline],
        run: Option<&str>,
        tracks: bool,
    ) -> Result<bool, Failure> {
        let Subject { host, domain, manifest, .. } = *self.subject;
        self.lineage = RandomState::new().hash_one(Instant::now());
        let live: Vec<(&Item, Option<u64>)> = self.live().collect();
        let scratch: Vec<PathBuf> = live.iter().map(|(item, _)| backup::scratch(item)).collect();
        if !backup::has_space(&scratch) {
            return Err(Failure::Refused(backup::LOW_ON_SPACE.into()));
        }
        let tracked =
            live.iter().map(|(item, _)| *item).filter(|it| tracks && bitmaps::can_track(it));
        let checkpoint = bitmaps::checkpoint(self.lineage, tracked.clone());
        let choose = |(item, _): &(&Item, _)| match item.changing {
            _ if manifest.is_blank(item) => Changes::None,
            // Without the identity of its QEMU, no later round could trust a bitmap.
            true if run.is_none() => Changes::Unknown,
            true => tracking::choose(manifest, item, tracks && bitmaps::can_track(item)),
            false if !item.is_plain_file() && manifest.trusted_rest(item).is_none() => {
                Changes::Unknown
            }
            false => Changes::None,
        };
        self.tracking = self.subject.disks.iter().map(choose).collect();
        let uses_memory =
            [&self.changes, &self.tracking].iter().any(|it| it.contains(&Changes::InMemory));
        let baseline = Baseline { lineage: self.lineage, disks: self.marks(run) };
        // A migration must not wait for an agent, and its recovery point is of use for seconds only.
        let freezes = matches!(hold, Hold::Backup(..))
            && self.subject.may_freeze
            && !live.is_empty()
            && policy::replication(manifest).quiesce != Some(false);
        host.records.protections.change(manifest.vm, |record| {
            record.baselines = known.iter().cloned().chain([baseline]).collect();
            record.bitmaps.extend(checkpoint.as_ref().map(|_| self.lineage));
            record.tracked.extend(tracked.map(|item| item.path().to_owned()));
            record.scratch = scratch;
            if uses_memory {
                record.memory_bitmaps = run.map(String::from);
            }
        })?;
        if uses_memory {
            self.track_in_memory();
        }

        let question = host.client.open_question(manifest.vm, agent::FREEZE);
        let group = match hold {
            Hold::Backup(_, group) => group.filter(|(_, barrier)| barrier.all_ready()),
            Hold::Migration(_) => None,
        };
        // The others would stay paused for as long as a freeze takes.
        self.quiesced = freezes
            && group.is_none()
            && question.is_ok()
            && agent::freeze(host, domain, manifest.vm)?;
        let paused = group.map(|(_, barrier)| {
            pause::begin(host, manifest.vm, domain, None).map(|()| barrier.all_paused())
        });
        let held = paused.transpose().and_then(|instant_ms| {
            self.instant_ms = instant_ms.flatten();
            self.hold(hold, &live, checkpoint)
        });
        group
            .map(|(replication, _)| pause::end(replication, manifest.vm, Some(domain)))
            .transpose()?;
        if self.quiesced {
            hold::at("thaw");
            agent::thaw(host, Some(domain), manifest.vm)?;
        }
        if run != protection::run_of(&host.config.run_directory, &manifest.name).as_deref() {
            return Err(Failure::Refused("the VM was started or stopped meanwhile".into()));
        }
        held
    }

    /// A bitmap that begins before the capture only marks a little more. A disk that gets none is read in full.
    fn track_in_memory(&mut self) {
        let Subject { domain, manifest, .. } = *self.subject;
        let complain = |failure: &Failure| {
            tracing::info!(vm = manifest.name, %failure, "cannot track a disk's changes");
        };
        self.nodes = Nodes::keeping(domain, &self.subject.needed).inspect_err(complain).ok();
        for ((item, _), tracking) in self.subject.disks.iter().zip(&mut self.tracking) {
            let add =
                |nodes: &Nodes| nodes.add(domain, item, self.lineage).inspect_err(complain).ok();
            if *tracking == Changes::InMemory && self.nodes.as_ref().and_then(add).is_none() {
                *tracking = Changes::Unknown;
            }
        }
    }

    /// The instant of the capture. False if the device state changed in it.
    fn hold(
        &mut self,
        hold: Hold<'_>,
        live: &[(&Item, Option<u64>)],
        checkpoint: Option<String>,
    ) -> Result<bool, Failure> {
        let domain = self.subject.domain;
        self.state = self.read_state(&[])?;
        self.at = Instant::now();
        if !live.is_empty() {
            let (Hold::Backup(interrupt, _) | Hold::Migration(interrupt)) = hold;
            self.backup = Some(Backup::begin(domain, live, checkpoint.as_deref(), interrupt)?);
        }
        Ok(self.read_state(&self.state)?.iter().zip(&self.state).all(|(a, b)| a.digest == b.digest))
    }

    /// The disks that the guest writes to, each with the lineage whose bitmap tells its changes.
    fn live(&self) -> impl Iterator<Item = (&'a Item, Option<u64>)> {
        let disks = self.subject.disks.iter().zip(&self.changes);
        disks.filter(|((item, _), _)| item.changing && !self.subject.manifest.is_blank(item)).map(
            |((item, since), changes)| (*item, since.filter(|_| *changes == Changes::InBitmap)),
        )
    }

    fn marks(&self, run: Option<&str>) -> BTreeMap<String, Mark> {
        let Subject { domain, manifest, .. } = *self.subject;
        let mark = |((item, _), tracking): (&(&Item, _), &Changes)| {
            let mark = if item.changing && !manifest.is_blank(item) {
                let written = domain::written(domain, item.target.as_deref()?);
                Mark::running(manifest, item, run?, written, *tracking)
            } else {
                Mark::resting(manifest, item)
            };
            Some((item.name.clone(), mark?))
        };
        self.subject.disks.iter().zip(&self.tracking).filter_map(mark).collect()
    }

    /// Leaves out the contents of a file that is known to be as at the replica, or as `before`.
    fn read_state(&self, before: &[State]) -> Result<Vec<State>, Failure> {
        let Subject { host, manifest, state, .. } = self.subject;
        let nvram = manifest.definitions().next().map(xml::parse).transpose()?;
        let nvram = nvram.and_then(|it| variables::file(it.root_element()));
        let read = |(index, (item, offered)): (usize, &(&Item, Option<&str>))| {
            // Other state may be written through a memory map, and a network file system may show a write late.
            let shows_writes = nvram.as_deref() == Some(item.path())
                && Filesystem::of(item.path()).is_ok_and(|it| !it.networked);
            let known = before.get(index).map(|it| &*it.digest).or(*offered);
            host.state_digests.read(item.path(), |digest| shows_writes && known == Some(digest))
        };
        Ok(state.iter().enumerate().map(read).collect::<io::Result<_>>()?)
    }

    /// Fails if a disk that was read as a file has changed since it was examined.
    pub(super) fn check_unchanged(&self) -> Result<(), Failure> {
        // The stamp of a block device does not show writes.
        let Subject { manifest, domain, disks, .. } = self.subject;
        let mut rests = disks.iter().filter_map(|(item, _)| manifest.trusted_rest(item));
        if manifest.run.is_none() && (domain.is_active()? || !rests.all(signs::hold)) {
            return Err(Failure::Changed("its state".into()));
        }
        let files = self.subject.disks.iter().filter(|(item, _)| item.volume.is_none());
        for (item, _) in files.filter(|(item, _)| !item.changing) {
            if item.top_stamp() != Some(stamp_at(&item.top().file)?) {
                return Err(Failure::Refused(format!("{} changed while it was read", item.name)));
            }
        }
        Ok(())
    }
}

/// Ends the backup job, as far as the VM's record says that this may be needed.
pub(super) fn release(
    host: &Host,
    domain: Option<&Domain>,
    vm: crate::VmId,
) -> Result<(), Failure> {
    let scratch = host.records.protections.get(vm).unwrap_or_default().scratch;
    if !scratch.is_empty() {
        backup::end(domain, &scratch)?;
        host.records.protections.change(vm, |record| record.scratch.clear())?;
    }
    Ok(())
}
