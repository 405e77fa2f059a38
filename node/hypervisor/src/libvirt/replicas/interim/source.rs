//! Sends a migrating guest's changes, and cleans up after that.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use lifeboat_replica::live::{Follower, Layer, RunningDisks};
use virt::domain::Domain;

use super::{
    super::backup,
    Message, Piece, mirrors, overlay_files,
    overlays::{self, Overlays},
};
use crate::{
    VmId,
    files::{channel::FileChannel, scratch::ScratchFile},
    libvirt::{
        activity::outgoing::Transfer,
        api::{calls, failure::Failure, link},
        host::Host,
    },
};

const EVERY: Duration = Duration::from_secs(5);
/// Captures begin at least this multiple of their duration apart, which leaves the mirrors time to run.
const SPACING: u32 = 3;
const POLL: Duration = Duration::from_millis(100);
/// Open during a capture, and while its leftovers are removed.
pub(crate) const CAPTURE: &str = "capture a migrating guest's disks";

/// A live migration onto a replica.
#[derive(Clone, Copy)]
pub(crate) struct Migration<'a> {
    pub(crate) host: &'a Host,
    pub(crate) vm: VmId,
    /// In the order of their disks' names.
    pub(crate) overlays: &'a [PathBuf],
    pub(crate) transfer: &'a Transfer,
    pub(crate) channel: &'a FileChannel,
}

/// Returns when the migration has ended. A destination that knows [`Message::Changes`] can be reached again at `socket`.
pub(crate) fn send(migration: Migration<'_>, socket: Option<&Path>) {
    let (Migration { host, vm, transfer, .. }, mut channel) = (migration, None);
    let sent = host.activity.resumable.set(vm, socket).map_err(Failure::from).and_then(|()| {
        let Some(socket) = socket else { return Ok(overlay_files::send(&migration)?) };
        loop {
            let current =
                Migration { channel: channel.as_ref().unwrap_or(migration.channel), ..migration };
            let sent = current.send_changes();
            // The destination's daemon may be restarting.
            if !current.channel.is_lost() || transfer.check().is_err() {
                return sent;
            }
            transfer.disconnect();
            channel = Some(transfer.connect(socket)?);
        }
    });
    if let Some(error) =
        sent.err().filter(|_| channel.as_ref().unwrap_or(migration.channel).is_intact())
    {
        tracing::warn!(%vm, %error, "no further recovery point until this migration ends");
    }
}

/// The same on a thread of its own, for a migration that an earlier daemon has begun.
pub(crate) fn send_again(host: &Arc<Host>, vm: VmId) {
    let handover = host.records.departures.get(vm).and_then(|it| it.handover);
    let Some((handover, socket)) = handover.zip(host.activity.resumable.socket(vm)) else { return };
    let (host, transfer) = (Arc::clone(host), host.activity.outgoing.adopt(vm));
    let work = move || {
        let (host, transfer, overlays) = (&*host, &*transfer, &handover.overlays());
        match &transfer.connect(&socket) {
            Ok(channel) => send(Migration { host, vm, overlays, transfer, channel }, Some(&socket)),
            Err(error) => {
                tracing::warn!(%vm, %error, "no further recovery point until this migration ends")
            }
        }
        transfer.disconnect();
    };
    if let Err(error) = thread::Builder::new().name("send-changes".into()).spawn(work) {
        tracing::warn!(%vm, %error, "no further recovery point until this migration ends");
    }
}

impl Migration<'_> {
    /// False if the migration ends before that time.
    pub(super) fn lasts_until(&self, due: Instant) -> bool {
        let outgoing = &self.host.activity.outgoing;
        while outgoing.followed(self.vm).is_some_and(|it| std::ptr::eq(&*it, self.transfer)) {
            if Instant::now() >= due {
                return true;
            }
            thread::sleep(POLL);
        }
        false
    }

    /// The guest is disturbed for a point at most this often.
    pub(super) fn interval(&self) -> Duration {
        let terms = self.host.records.protections.get(self.vm).and_then(|it| it.terms);
        terms.map_or(EVERY, |it| Duration::from_secs(it.every_s))
    }

    /// Returns when the migration has ended.
    fn send_changes(&self) -> Result<(), Failure> {
        let began = Instant::now();
        if !self.lasts_until(began + EVERY) {
            return Ok(());
        }
        let connection = link::open(&self.host.config.uri)?;
        let Some(domain) = calls::find(&connection, self.vm)? else { return Ok(()) };
        // QEMU serves no disk after the switchover.
        self.follow(&domain, began).or_else(|failure| {
            let matters = mirrors::is_far_from_end(&domain, self.transfer).unwrap_or(false);
            if matters { Err(failure) } else { Ok(()) }
        })
    }

    fn follow(&self, domain: &Domain, mut last: Instant) -> Result<(), Failure> {
        if !overlays::is_possible(domain)? {
            return Ok(overlay_files::send(self)?);
        }
        let Self { host, vm, channel, .. } = *self;
        let (mut following, mut due, interval) = (None, Instant::now(), self.interval());
        let mut has_missed = false;
        while self.lasts_until(due) {
            channel.send(&Message::Probe)?;
            channel.receive::<()>()?;
            let began = Instant::now();
            due = began + 5 * POLL;
            let Ok(question) = host.client.open_question(vm, CAPTURE) else { continue };
            if !self.lasts_until(began) {
                break;
            }
            if following.is_none() {
                following = self.open(domain)?;
            }
            let Some((guest, follower)) = &mut following else { continue };
            let may_hold = last.elapsed() + EVERY >= interval;
            let captured = follower.capture(guest, may_hold)?;
            drop(question);
            if captured.is_none() && may_hold && !has_missed {
                tracing::warn!(%vm, "skipped a recovery point during this migration: the guest writes without a break, and its changes could not be read within its max-downtime");
            }
            has_missed = captured.is_none() && (may_hold || has_missed);
            let capture_time = began.elapsed();
            due = match captured {
                Some(layers) => {
                    channel.send(&Message::Changes(layers.iter().map(Layer::extents).collect()))?;
                    for layer in layers {
                        layer.send(|bytes| {
                            channel.send(&Piece::Data(0)).and_then(|()| channel.send_bytes(bytes))
                        })?;
                    }
                    channel.receive::<()>()?;
                    last = began;
                    began + EVERY.max(capture_time * SPACING)
                }
                None => Instant::now() + EVERY.max(interval.saturating_sub(last.elapsed() + EVERY)),
            };
        }
        Ok(())
    }

    fn open<'a>(
        &'a self,
        domain: &'a Domain,
    ) -> Result<Option<(Overlays<'a>, Follower<ScratchFile>)>, Failure> {
        let Some(listed) = self.host.listed.vm(self.vm) else { return Ok(None) };
        let longest = Duration::from_millis(listed.policy.max_downtime_ms);
        let Some((mut guest, earlier)) =
            Overlays::open(domain, self.transfer, self.overlays, longest)?
        else {
            return Ok(None);
        };
        let layers = self.overlays.iter().zip(guest.disks()).map(|(file, disk)| {
            Ok(Layer::new(ScratchFile::beside(file, backup::SPARE_BYTES)?, disk.size()))
        });
        let follower = Follower::new(layers.collect::<Result<_, Failure>>()?, earlier);
        Ok(Some((guest, follower)))
    }
}

/// For a VM that is migrating. Its guest and mirrors may still wait for a capture that has been interrupted.
pub(crate) fn let_go_soon(host: &Arc<Host>, vm: VmId, domain: &Domain) {
    if overlays::leftover_socket(domain).is_none() {
        return;
    }
    let Ok(question) = host.client.open_question(vm, CAPTURE) else { return };
    let host = Arc::clone(host);
    let work = format!("release VM {vm} from an interrupted capture");
    crate::libvirt::replicas::upkeep::attempt("let-go", work, move || {
        let (_question, connection) = (question, link::open(&host.config.uri)?);
        calls::find(&connection, vm)?.map_or(Ok(()), |it| overlays::let_go(&it))
    });
}

/// Whether the guest's writes or its mirrors may be held back for a recovery point now.
pub(crate) fn is_capturing(host: &Host, vm: VmId) -> bool {
    host.client.open_question(vm, CAPTURE).is_err()
}

/// For a VM whose migration has ended. The caller has its turn.
pub(crate) fn clean_up(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let Some(socket) = overlays::leftover_socket(domain) else { return Ok(()) };
    let asked = Instant::now();
    loop {
        match host.client.open_question(vm, CAPTURE) {
            Ok(_question) => return overlays::close(domain, &socket),
            Err(_) if asked.elapsed() < EVERY => thread::sleep(POLL),
            Err(_) => return Err(Failure::Busy("being captured")),
        }
    }
}
