//! The source's side of the exchange, as migrations and rounds share it.

use std::{
    io,
    ops::ControlFlow,
    thread,
    time::{Duration, Instant},
};

use super::{Acceptance, Answer, Offer, Request};
use crate::{
    files::{
        access, at,
        channel::FileChannel,
        chunks::Source,
        copy::{self, CHUNK_BYTES, Step},
        status::stamp_of,
    },
    libvirt::{
        activity::outgoing::Transfer,
        api::{failure::Failure, link},
        host::{Host, describe, volumes},
        needs::{Item, Local, Manifest},
    },
};

/// How long the source waits for a checksum before it asks the destination again, or looks for an interruption.
const CHECKSUM_WITHIN: Duration = Duration::from_millis(500);

/// What a destination wants of the disks.
pub(crate) enum Disks {
    /// Those that have a replica.
    Round,
    /// A comparison of the item with this index.
    Blocks(usize),
    /// A pass through it. With a token, the destination has part of a copy.
    Pass(usize, Option<String>),
}

pub(crate) fn offer(
    host: &Host,
    channel: &FileChannel,
    manifest: &mut Manifest,
) -> Result<Acceptance, Failure> {
    let mut pause = Duration::ZERO;
    let exposure =
        (!manifest.is_round()).then(|| describe::exposure(host, manifest)).transpose()?;
    loop {
        channel.send(&Offer::V1 {
            manifest: manifest.clone(),
            exposure: exposure.clone(),
            is_resumable: true,
        })?;
        match channel.receive()? {
            Answer::Accept(accepted) if accepted.assessment.files.len() == manifest.items.len() => {
                channel.set_pipelines(accepted.pipelines);
                if let Some(exposure) = exposure {
                    let disks = &accepted.assessment.disks_at_risk;
                    host.at_risk.note(manifest.vm, &exposure.host, disks);
                }
                return Ok(*accepted);
            }
            Answer::Accept(_) => {
                return Err(Failure::Refused("the destination's answer leaves files out".into()));
            }
            Answer::OnFiles => {
                volumes::put_on_files(
                    host,
                    &link::open(&host.config.uri)?,
                    manifest,
                    Duration::ZERO,
                )?;
                describe::renew_protection(host, manifest);
            }
            Answer::Compare(names) => {
                let due = Instant::now() + std::mem::replace(&mut pause, CHECKSUM_WITHIN);
                // Otherwise the destination is still computing its own.
                if !describe::add_digests(host, manifest, &names, due)? {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                }
            }
        }
    }
}

/// Sends the files that the destination asks for, and calls `send_disks` if it asks for disks. Breaks off if a file
/// that can be continued is still being sent at `pause_at`.
pub(crate) fn serve(
    host: &Host,
    manifest: &Manifest,
    channel: &FileChannel,
    transfer: &Transfer,
    pause_at: Option<Instant>,
    mut send_disks: impl FnMut(Disks) -> Result<(), Failure>,
) -> Result<ControlFlow<()>, Failure> {
    let local = |index: usize| {
        let local = manifest.items.get(index).and_then(Item::local);
        local.ok_or_else(|| io::Error::other("the destination asked for an unknown file"))
    };
    let send = |index: usize, first_chunk: u64, pause_at: Option<Instant>| {
        let Local { resolved, size, stamp, .. } = local(index)?;
        if manifest.is_round() {
            host.estimates.set_left(manifest.vm, Some(left_in_round(manifest, index, first_chunk)));
        }
        let report = |step| {
            transfer.advance(step);
            if let Step::Sent(bytes) | Step::Skipped(bytes) = step
                && manifest.is_round()
            {
                host.estimates.count_down(manifest.vm, bytes);
            }
        };
        let copy =
            |from: &dyn Source| copy::send(channel, from, *size, first_chunk, pause_at, report);
        let (digest, is_unchanged) = match manifest.volume_of(&manifest.items[index]) {
            Some(volume) => {
                (copy(&volumes::open(&host.config.uri, &host.nbd_sockets(), volume, *size)?)?, true)
            }
            None => {
                let file = access::open(resolved).map_err(at(resolved))?;
                (copy(&file)?, stamp_of(&file.metadata()?) == *stamp)
            }
        };
        if !is_unchanged && !manifest.items[index].changing {
            return Err(Failure::Changed(resolved.display().to_string()));
        }
        let Some(digest) = digest else { return Ok(ControlFlow::Break(())) };
        if is_unchanged && first_chunk == 0 {
            host.digests.remember(resolved, *stamp, digest);
        }
        Ok(ControlFlow::Continue(channel.send(&())?))
    };
    loop {
        transfer.wait_for_destination();
        match channel.receive()? {
            Request::Done => return Ok(ControlFlow::Continue(())),
            Request::Replicate => send_disks(Disks::Round)?,
            Request::Blocks(_) | Request::Pass(..) if manifest.is_round() => {
                return Err(Failure::Refused("a round has no such request".into()));
            }
            Request::Blocks(index) => send_disks(Disks::Blocks(index))?,
            Request::Pass(index, token) => send_disks(Disks::Pass(index, token))?,
            Request::Send(index) => drop(send(index, 0, None)?),
            Request::Continue { index, first_chunk, may_pause } => {
                if send(index, first_chunk, pause_at.filter(|_| may_pause))?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Request::Verify(index, theirs) => {
                let Local { resolved, allocated, .. } = local(index)?;
                let own = loop {
                    match volumes::digest(host, manifest, &manifest.items[index], CHECKSUM_WITHIN)?
                    {
                        Some(digest) => break digest,
                        None => transfer.check()?,
                    }
                };
                if own != theirs {
                    return Err(Failure::Refused(format!(
                        "another VM has brought a different {}",
                        resolved.display()
                    )));
                }
                transfer.advance(Step::Skipped(*allocated));
            }
        }
    }
}

/// An estimate: the rest of one file, and then the disks on top of it.
fn left_in_round(manifest: &Manifest, index: usize, first_chunk: u64) -> u64 {
    let rest = |it: &Local| {
        it.allocated.min(it.size.saturating_sub(first_chunk.saturating_mul(CHUNK_BYTES)))
    };
    let name = &manifest.items[index].name;
    let above = manifest
        .items
        .iter()
        .filter(|item| item.writable && manifest.backing_chain(item).any(|it| it.name == *name));
    manifest.items[index].local().map_or(0, rest)
        + above.filter_map(|it| Some(it.local()?.allocated)).sum::<u64>()
}
