//! The source's side of the exchange, as migrations and rounds share it.

use std::{io, thread, time::Duration};

use super::{Acceptance, Answer, Offer, Request};
use crate::{
    files::{
        access, at,
        channel::FileChannel,
        copy::{self, Step},
        status::Stamp,
    },
    libvirt::{
        activity::outgoing::Transfer,
        api::failure::Failure,
        host::{Host, describe},
        needs::{Item, Local, Manifest},
    },
};

const CHECKSUM_POLL: Duration = Duration::from_millis(500);

pub(crate) fn offer(
    host: &Host,
    channel: &FileChannel,
    manifest: &mut Manifest,
) -> Result<Acceptance, Failure> {
    let mut pause = Duration::ZERO;
    let exposure =
        (!manifest.is_round()).then(|| describe::exposure(host, manifest)).transpose()?;
    loop {
        channel.send(&Offer::V1 { manifest: manifest.clone(), exposure: exposure.clone() })?;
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
            Answer::Compare(names) => {
                thread::sleep(std::mem::replace(&mut pause, CHECKSUM_POLL));
                describe::add_digests(host, manifest, &names)?;
            }
        }
    }
}

/// Sends the files that the destination asks for, and calls `replicate` if it asks for a round.
pub(crate) fn serve(
    host: &Host,
    manifest: &Manifest,
    channel: &FileChannel,
    transfer: &Transfer,
    mut replicate: impl FnMut() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let local = |index: usize| {
        let local = manifest.items.get(index).and_then(Item::local);
        local.ok_or_else(|| io::Error::other("the destination asked for an unknown file"))
    };
    loop {
        transfer.wait_for_destination();
        match channel.receive()? {
            Request::Done => return Ok(()),
            Request::Replicate => replicate()?,
            Request::Send(index) => {
                let Local { resolved, size, stamp, .. } = local(index)?;
                let file = access::open(resolved).map_err(at(resolved))?;
                let digest = copy::send(channel, &file, *size, |step| transfer.advance(step))?;
                if Stamp::of(&file.metadata()?) == *stamp {
                    host.digests.remember(resolved, *stamp, digest);
                } else if !manifest.items[index].changing {
                    return Err(Failure::Changed(resolved.display().to_string()));
                }
                channel.send(&())?;
            }
            Request::Verify(index, theirs) => {
                let Local { resolved, allocated, .. } = local(index)?;
                while host.digests.get(resolved)?.is_none() {
                    transfer.check()?;
                    thread::sleep(CHECKSUM_POLL);
                }
                if host.digests.get(resolved)? != Some(theirs) {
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
