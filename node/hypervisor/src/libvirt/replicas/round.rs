//! The exchange that brings a replica to a new recovery point, and the source's side of it.
//!
//! ```text
//! source                              destination
//!                            <-       Holding: the lineage of its recovery point
//!   captures the VM
//!   Disk, and its blocks     ->       writes them to a delta on top of the replica
//!   State, and its bytes     ->
//!   Commit                   ->       records the new point, merges the deltas
//!                            <-       ()
//! ```
//!
//! It follows the same offer and file copies that open a migration, and a migration runs it too.

use std::{collections::BTreeSet, os::unix::net::UnixStream, sync::Arc, time::Instant};

use serde::{Deserialize, Serialize};
use virt::{connect::Connect, domain::Domain};

use super::{
    Replication,
    capture::{self, Capture, Hold, Reader, Subject},
    definitions,
    history::{self, seal},
    upkeep,
};
use crate::{
    VmId,
    files::{
        blocks::{self, Extents},
        channel::FileChannel,
        copy::Step,
        sharing::Probes,
    },
    libvirt::{
        activity::{interrupt::Interrupt, outgoing::Transfer, phase::Work},
        api::{calls, failure::Failure},
        host::{Host, describe, guests},
        needs::{Item, Manifest, Purpose, Role, is_state, policy},
        records::{protection::Changes, replica::Commit},
        support::{milliseconds, now_ms},
        transfer::sender,
    },
    points::Barrier,
    preflight::{Assessment, Disposition},
    replicas::Round,
};

/// Items are given by their index in the manifest.
#[derive(Serialize, Deserialize)]
pub(super) struct Holding {
    pub(super) lineage: Option<u64>,
    /// The disks that are exactly as at that recovery point.
    pub(super) intact: BTreeSet<usize>,
    /// Whether something other than Lifeboat has changed the replica.
    pub(super) is_damaged: bool,
    /// The highest of its points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sequence: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Part {
    /// Blocks follow: of the whole disk, or of what has changed since the replica's recovery point.
    Disk {
        index: usize,
        whole: bool,
        /// The data that its dirty bitmap marks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dirty_bytes: Option<u64>,
    },
    /// So many bytes follow.
    State {
        index: usize,
        length: u64,
    },
    Commit(Box<Commit>),
}

/// A round of its own, outside a migration.
pub(super) fn run(
    replication: &Replication,
    connection: &Connect,
    vm: VmId,
    stream: UnixStream,
    interrupt: &Arc<Interrupt>,
    verify: bool,
    barrier: Option<&dyn Barrier>,
) -> Result<Round, Failure> {
    let began = Instant::now();
    interrupt.watch(&stream)?;
    let _turn = replication.host.activity.begin_while(vm, Work::Round, interrupt, |_| true)?;
    let domain = calls::find(connection, vm)?.ok_or_else(|| {
        Failure::Refused(
            "the VM is no longer on this host, so its replica may be the last copy; `lifeboat recover` boots that, and `lifeboat unprotect` deletes it".into(),
        )
    })?;
    seal::wait(&replication.host, vm, || interrupt.check())?;
    upkeep::settle(replication, vm, Some(&domain))?;
    let mut manifest = describe::manifest(&replication.host, &domain, vm)?;
    narrow_to_round(&replication.host, &mut manifest)?;

    let channel = FileChannel::new(stream);
    let probes =
        describe::add_evidence(&replication.host, &domain, &mut manifest, &Probes::default())?;
    let assessment = sender::offer(&replication.host, &channel, &mut manifest)?.assessment;
    drop(probes);
    let (transfer, mut round) = (Transfer::for_round(interrupt), None);
    let replicate = || {
        let sender = Sender {
            host: &replication.host,
            domain: &domain,
            manifest: &manifest,
            channel: &channel,
            transfer: &transfer,
        };
        round = Some(
            sender
                .send(
                    &assessment,
                    Hold::Backup(interrupt, barrier.map(|it| (replication, it))),
                    verify,
                )?
                .0,
        );
        Ok(())
    };
    sender::serve(&replication.host, &manifest, &channel, &transfer, replicate)?;
    let round = round.ok_or_else(|| {
        Failure::Refused("the replica's host runs an older lifeboat; upgrade it".into())
    })?;
    replication.host.estimates.learn_from_round(vm, &assessment);
    let round = Round { duration_ms: milliseconds(began.elapsed()), ..round };
    replication.host.records.protections.change(vm, |record| record.last = Some(round))?;
    // The recovery point holds whether or not this works, and the upkeep repeats it.
    if let Err(failure) = upkeep::settle(replication, vm, Some(&domain)) {
        tracing::info!(%vm, %failure, "cannot remove old bitmaps yet");
    }
    upkeep::measure(&replication.host, vm, &domain);
    Ok(round)
}

/// The source's side of the exchange.
pub(crate) struct Sender<'a> {
    pub(crate) host: &'a Host,
    pub(crate) domain: &'a Domain,
    pub(crate) manifest: &'a Manifest,
    pub(crate) channel: &'a FileChannel,
    pub(crate) transfer: &'a Transfer,
}

impl Sender<'_> {
    pub(super) fn send(
        &self,
        assessment: &Assessment,
        hold: Hold<'_>,
        verify: bool,
    ) -> Result<(Round, Commit), Failure> {
        let Self { host, domain, manifest, channel, .. } = *self;
        let holding: Holding = channel.receive()?;
        let decided = || manifest.items.iter().zip(&assessment.files).enumerate();
        let (indices, disks): (Vec<usize>, Vec<(&Item, bool)>) = decided()
            .filter(|(_, (_, file))| file.replica)
            .map(|(index, (item, _))| (index, (item, holding.intact.contains(&index))))
            .unzip();
        let (state_indices, state): (Vec<usize>, Vec<&Item>) = decided()
            .filter(|(_, (item, file))| is_state(item) && file.disposition != Disposition::Shared)
            .map(|(index, (item, _))| (index, item))
            .unzip();
        let mut described = definitions::describe(host, domain, manifest.clone())?;
        let subject = Subject { host, domain, manifest, disks, state, lineage: holding.lineage };

        let sent_last = host.records.protections.get(manifest.vm).and_then(|it| it.sequence);
        let last = holding.sequence.max(sent_last).max(history::last_sequence(host, manifest.vm));

        let sent = Capture::take(&subject, hold).and_then(|capture| {
            let mut round = self.send_disks(&subject, &capture, &indices, verify)?;
            if holding.is_damaged {
                round.repaired_bytes = round.repaired_bytes.map(|_| round.sent_bytes);
            }
            for (index, bytes) in state_indices.into_iter().zip(&capture.state) {
                channel.send(&Part::State { index, length: bytes.len() as u64 })?;
                channel.send_bytes(bytes)?;
            }
            capture.check_unchanged()?;
            if manifest.is_round() && policy::service(described.text()).ready.is_some() {
                let (interfaces, _) =
                    guests::interfaces(host, manifest.vm, domain, guests::ANSWERS_WITHIN)
                        .unwrap_or_default();
                described.addresses =
                    interfaces.into_iter().map(|it| (it.mac, it.reported)).collect();
            }
            let (age_ms, quiesced) = (milliseconds(capture.at.elapsed()), capture.quiesced);
            let captured_at_ms = now_ms().saturating_sub(age_ms);
            let commit = Commit {
                lineage: capture.lineage,
                age_ms,
                quiesced,
                described,
                instant_ms: capture.instant_ms,
                sequence: Some(last.unwrap_or(0).saturating_add(1)),
            };
            channel.send(&Part::Commit(Box::new(commit.clone())))?;
            Ok((Round { captured_at_ms, quiesced, ..round }, commit))
        });
        let released = capture::release(host, Some(domain), manifest.vm);
        let (round, commit) = sent?;
        released?;
        self.transfer.wait_for_destination();
        channel.receive::<()>()?;
        host.records.protections.change(manifest.vm, |record| {
            record.name.clone_from(&manifest.name);
            record.baselines.retain(|baseline| baseline.lineage == commit.lineage);
            (record.last, record.sequence) = (Some(round), commit.sequence);
        })?;
        Ok((round, commit))
    }

    fn send_disks(
        &self,
        subject: &Subject<'_>,
        capture: &Capture<'_>,
        indices: &[usize],
        verify: bool,
    ) -> Result<Round, Failure> {
        let mut round = Round { repaired_bytes: verify.then_some(0), ..Round::default() };
        for ((index, (item, _)), changes) in
            indices.iter().zip(&subject.disks).zip(&capture.changes)
        {
            let is_known = match changes {
                Changes::None => true,
                Changes::Unknown => false,
                Changes::InBitmap => match capture.open_dirty(item) {
                    Ok(disk) => {
                        round.sent_bytes += self.send_disk(*index, disk, false)?;
                        true
                    }
                    Err(error) => {
                        tracing::info!(disk = item.name, %error, "comparing a disk in full");
                        false
                    }
                },
            };
            if verify || !is_known {
                let differed = self.send_disk(*index, capture.open_whole(item)?, true)?;
                (round.sent_bytes, round.compared) = (round.sent_bytes + differed, true);
                if let Some(repaired) = round.repaired_bytes.as_mut().filter(|_| is_known) {
                    *repaired += differed;
                }
            }
        }
        Ok(round)
    }

    fn send_disk(
        &self,
        index: usize,
        (mut reader, extents): (Reader, Extents),
        whole: bool,
    ) -> Result<u64, Failure> {
        if !whole && extents.is_empty() {
            return Ok(0);
        }
        let (transfer, vm) = (self.transfer, self.manifest.vm);
        transfer.expect_files(extents.bytes());
        let dirty_bytes = (!whole).then(|| extents.bytes());
        self.channel.send(&Part::Disk { index, whole, dirty_bytes })?;
        let is_round = self.manifest.is_round();
        let report = |step: Step| {
            transfer.advance(step);
            if is_round && let Step::Sent(bytes) | Step::Skipped(bytes) = step {
                self.host.estimates.count_down(vm, bytes);
            }
        };
        Ok(blocks::send(self.channel, reader.nbd(), &extents, report)?)
    }
}

/// Source: leaves out what only a live migration needs or loses. A recovered VM boots cold.
pub(super) fn narrow_to_round(host: &Host, manifest: &mut Manifest) -> Result<(), Failure> {
    let protection = manifest.protection.as_mut().filter(|it| it.terms.is_some());
    protection.ok_or_else(|| Failure::Refused("the VM is not protected".into()))?.purpose =
        Purpose::Round;
    if host.activity.unresumed.waited(manifest.vm).is_some() {
        return Err(Failure::Refused("it arrived paused and has not run since; resume it".into()));
    }
    let outdated = Vec::from_iter(manifest.outdated_overlays().map(|item| item.name.clone()));
    manifest.items.retain(|item| item.role != Role::SavedMemory && !outdated.contains(&item.name));
    manifest.findings.retain(|finding| !finding.code.ends_with("-lost"));
    manifest.may_lose_snapshots = true;
    Ok(())
}
