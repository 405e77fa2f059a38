//! The exchange of a round, and the steps around it at the source.
//!
//! ```text
//! source                              destination
//!                            <-       Holding: its recovery point, and how far earlier rounds have got
//!   captures the VM
//!   Disk, and its blocks     ->       writes them to a delta on top of the replica
//!   State, and its bytes     ->
//!   or SameState             ->       keeps the file that it has
//!   Commit                   ->       records the new point, merges the deltas
//!   or Pause                 ->       stores its positions
//!                            <-       ()
//! ```
//!
//! It follows the same offer and file copies that open a migration, and a migration runs it too.

use std::{
    os::unix::net::UnixStream,
    sync::Arc,
    time::{Duration, Instant},
};

use lifeboat_replica::{
    round::{Outcome, SLICE, Task},
    target::Leg,
};
use serde::{Deserialize, Serialize};
use virt::connect::Connect;

use super::{Replication, capture::Hold, idle::Signs, overlaid, sender::Sender, unmerged, upkeep};
use crate::{
    VmId,
    files::{channel::FileChannel, sharing::Probes},
    libvirt::{
        activity::{interrupt::Interrupt, outgoing::Transfer, phase::Work},
        api::{calls, failure::Failure},
        host::{describe, homes, residents::Freshness, volumes},
        needs::{Manifest, Purpose, Role},
        records::replica::Commit,
        support::milliseconds,
        transfer::sender,
    },
    points::Barrier,
};

/// Items are given by their index in the manifest.
#[derive(Serialize, Deserialize)]
pub(super) enum Part {
    /// Its blocks follow.
    Disk(Leg),
    /// So many bytes follow.
    State {
        index: usize,
        length: u64,
    },
    Commit(Box<Commit>),
    Pause,
    /// A verification has got through this disk. Only for a host that has offered positions.
    Verified(usize),
    /// This device state has the checksum that the replica's host has offered.
    SameState(usize),
}

/// A round of its own, outside a migration.
pub(super) fn run(
    replication: &Replication,
    connection: &Connect,
    vm: VmId,
    stream: UnixStream,
    interrupt: &Arc<Interrupt>,
    task: &Task,
    barrier: Option<&dyn Barrier>,
) -> Result<Outcome, Failure> {
    let began = Instant::now();
    interrupt.watch(&stream)?;
    let _turn = replication.host.activity.begin_while(vm, Work::Round, interrupt, |_| true)?;
    let domain = calls::find(connection, vm)?.ok_or_else(|| {
        Failure::Refused(
            "the VM is no longer on this host, so its replica may be the last copy; `lifeboat recover` boots that, and `lifeboat unprotect` deletes it".into(),
        )
    })?;
    upkeep::settle(replication, vm, Some(&domain))?;
    let mut manifest = describe::manifest_to_copy(&replication.host, &domain, vm)?;
    unmerged::refuse_reading(&replication.host, &manifest)?;
    homes::record(&replication.host, &domain, &mut manifest, homes::IN_PEACE)?;
    let terms = manifest.protection.as_ref().and_then(|it| it.terms.as_ref());
    if terms.is_some_and(|it| manifest.needs_files_at(&it.site)) {
        volumes::put_on_files(&replication.host, connection, &mut manifest, Duration::ZERO)?;
    }
    narrow_to_round(&mut manifest)?;
    overlaid::look_through(&replication.host, &mut manifest)?;

    let channel = FileChannel::new(stream);
    let probes = describe::add_evidence(
        &replication.host,
        &domain,
        &mut manifest,
        &Probes::default(),
        Freshness::Recent,
    )?;
    let assessment = sender::offer(&replication.host, &channel, &mut manifest)?.assessment;
    drop(probes);
    let (transfer, mut sent) = (Transfer::for_round(interrupt), None);
    let (host, signs) = (&*replication.host, Signs::of_files(&domain, &manifest, &assessment));
    let replicate = |_| {
        let sender = Sender {
            host,
            domain: &domain,
            manifest: &manifest,
            channel: &channel,
            transfer: &transfer,
        };
        let hold = Hold::Backup(interrupt, barrier.map(|it| (replication, it)));
        sent = Some(sender.send(&assessment, hold, task)?);
        Ok(())
    };
    let pause_at = task.may_pause.then(|| Instant::now() + SLICE);
    if sender::serve(host, &manifest, &channel, &transfer, pause_at, replicate)?.is_break() {
        let mut outcome = Outcome::default();
        (outcome.is_behind, outcome.totals) = (true, task.earlier);
        outcome.totals.duration_ms += milliseconds(began.elapsed());
        return Ok(outcome);
    }
    let (mut outcome, commit) = sent.ok_or_else(|| {
        Failure::Refused("the replica's host runs an older lifeboat; upgrade it".into())
    })?;
    host.estimates.learn_from_round(vm, &assessment);
    outcome.totals.duration_ms += milliseconds(began.elapsed());
    if outcome.is_point {
        host.records.protections.change(vm, |record| {
            record.last.iter_mut().for_each(|it| it.duration_ms = outcome.totals.duration_ms);
        })?;
    }
    // The recovery point holds whether or not this works, and the upkeep repeats it.
    if let Err(failure) = upkeep::settle(replication, vm, Some(&domain)) {
        tracing::info!(%vm, %failure, "cannot remove old bitmaps yet");
    }
    upkeep::measure(host, vm, &domain);
    if let Some(commit) = commit {
        let signs = signs.and_then(|it| it.with_definitions(host, &domain, &manifest));
        replication.idle.note_point(vm, commit.lineage, signs);
    }
    Ok(outcome)
}

/// Source: leaves out what only a live migration needs or loses. A recovered VM boots cold.
pub(super) fn narrow_to_round(manifest: &mut Manifest) -> Result<(), Failure> {
    let protection = manifest.protection.as_mut().filter(|it| it.terms.is_some());
    protection.ok_or_else(|| Failure::Refused("the VM is not protected".into()))?.purpose =
        Purpose::Round;
    let outdated = Vec::from_iter(manifest.outdated_overlays().map(|item| item.name.clone()));
    manifest.items.retain(|item| item.role != Role::SavedMemory && !outdated.contains(&item.name));
    manifest.findings.retain(|finding| !finding.code.ends_with("-lost"));
    manifest.may_lose_snapshots = true;
    Ok(())
}
