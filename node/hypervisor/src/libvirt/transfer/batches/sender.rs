//! Sends batches, until the guest has stopped for its switchover.

use std::{
    io,
    path::Path,
    time::{Duration, Instant},
};

use lifeboat_replica::live::{Brake, Kind, Sink, Update};

use super::{
    Guest,
    gate::{Gate, Held},
    guest::Unread,
    holds::Holds,
    watch::Watch,
};
use crate::{
    files::channel::FileChannel,
    libvirt::{
        activity::outgoing::Transfer,
        api::{domain::outgoing_job, failure::Failure, raw},
        disks::throttle::Throttles,
        hold,
        host::Host,
    },
};

/// Between two batches. A block that the guest keeps rewriting is sent this often.
const GAP: Duration = Duration::from_millis(200);
/// How often the destination learns that an idle guest's recovery point is still current.
const CONFIRMED_EVERY: Duration = Duration::from_secs(5);
/// A read fails if QEMU gives up the disks for the switchover meanwhile.
const READS: u32 = 3;
/// Up to this much is read before any of it is sent, so that the guest is less likely to write meanwhile.
const BUFFER_BYTES: usize = 64 << 20;

pub(crate) struct Batches<'a> {
    host: &'a Host,
    transfer: &'a Transfer,
    guest: Guest,
    gate: Gate,
    /// libvirt's call that finishes the migration, while the last batch is being sent.
    held: Option<Held>,
    brake: Brake,
    throttles: Throttles,
    /// `None` without a replica at the destination.
    holds: Option<Holds>,
    /// When the copies were last as the disks at one instant.
    instant_at: Instant,
}

impl<'a> Batches<'a> {
    /// Returns once the switchover could come. `libvirt` is the carrier's socket for that.
    pub(crate) fn catch_up(
        (host, transfer, channel): (&'a Host, &'a Transfer, &FileChannel),
        mut guest: Guest,
        libvirt: &Path,
        max_downtime: Duration,
        points_every: Option<Duration>,
    ) -> Result<Self, Failure> {
        Vec::from_iter(guest.indices()).into_iter().try_for_each(|it| guest.hold(it))?;
        let mut this = Self {
            host,
            transfer,
            gate: Gate::open(libvirt, guest.vm)?,
            held: None,
            brake: Brake::new(max_downtime),
            throttles: Throttles::of(&guest.domain)?,
            holds: points_every.map(|every| Holds::new(every, max_downtime)),
            instant_at: Instant::now(),
            guest,
        };
        hold::at("catch-up");
        while !this.send_batch(channel, this.guest.unread()?)? {}
        Ok(this)
    }

    /// libvirt must reach the destination through this.
    pub(crate) fn socket(&self) -> &Path {
        self.gate.socket()
    }

    /// Returns when the migration has ended.
    pub(crate) fn run(mut self, channel: &FileChannel) {
        if let Err(failure) = self.follow(channel)
            && self.transfer.check().is_ok()
            && self.lasts()
        {
            tracing::warn!(vm = %self.guest.vm, %failure, "cannot send the guest's writes");
            self.transfer.cancel(&format!("the guest's writes could not be sent: {failure}"));
        }
        // libvirt fails now, and the reason above takes the place of its own.
        self.held = None;
        if self.transfer.check().is_err()
            && outgoing_job(&self.guest.domain).is_ok_and(|it| it.is_some())
        {
            // Otherwise it fails at the gate.
            let _ = raw::abort_job(&self.guest.domain);
        }
    }

    fn lasts(&self) -> bool {
        let current = self.host.activity.outgoing.get(self.guest.vm);
        current.is_some_and(|it| std::ptr::eq(&*it, self.transfer))
    }

    fn follow(&mut self, channel: &FileChannel) -> Result<(), Failure> {
        loop {
            self.transfer.check()?;
            self.held = self.gate.wait(GAP);
            if self.held.is_some() {
                break;
            }
            if !self.lasts() {
                return Ok(());
            }
            let unread = self.guest.unread()?;
            if !unread.is_empty() || self.instant_at.elapsed() >= CONFIRMED_EVERY {
                self.send_batch(channel, unread)?;
            }
        }
        hold::at("last-batch");
        let (is_running, mut batch) =
            (self.guest.is_running()?, Batch::new(channel, self.transfer));
        if is_running || !self.read(self.guest.unread()?, &mut batch)?.is_empty() {
            return Err(Failure::Refused("the guest has not stopped for its switchover".into()));
        }
        batch.finish(Kind::Last)?;
        self.held.take().into_iter().for_each(Held::pass);
        // The clean-up would delay the end of the guest's QEMU, and so its resumption.
        while self.lasts() && self.transfer.check().is_ok() {
            drop(self.gate.wait(GAP));
        }
        Ok(())
    }

    /// Gives what the guest has written meanwhile.
    fn read(&mut self, unread: Unread, batch: &mut Batch<'_>) -> Result<Unread, Failure> {
        if unread.is_empty() {
            return Ok(unread);
        }
        self.transfer.expect_files(unread.bytes);
        if !(1..READS).any(|_| self.guest.read(&unread, batch).is_ok()) {
            self.guest.read(&unread, batch)?;
        }
        self.guest.unread()
    }

    /// Returns whether the batch leaves the copies as the disks were at one instant. A guest that never rests is held back
    /// for that.
    fn read_instant(&mut self, unread: Unread, batch: &mut Batch<'_>) -> Result<bool, Failure> {
        let (vm, age) = (self.guest.vm, self.instant_at.elapsed());
        let longest =
            self.holds.as_ref().filter(|_| !unread.is_empty()).and_then(|it| it.limit(age));
        let Some(longest) = longest else { return Ok(self.read(unread, batch)?.is_empty()) };
        self.holds.iter_mut().for_each(|it| it.note_failure(age));
        // The migration does not depend on a recovery point.
        let skip = |failure: &Failure| tracing::debug!(%vm, %failure, "no recovery point now");
        let watch = batch.aside(|_| Watch::begin(&mut self.guest)).inspect_err(skip).ok();
        // A disk that was at rest may have been written to before the watch began.
        let unread = self.read(self.guest.unread()?, batch)?;
        // The guest must not wait for the link.
        let room = (BUFFER_BYTES as u64).saturating_sub(batch.bytes);
        let Some(mut watch) = watch.filter(|_| !unread.is_empty() && unread.bytes < room) else {
            return Ok(unread.is_empty());
        };
        let (guest, throttles) = (&self.guest, &self.throttles);
        batch.aside(move |batch| {
            let (deadline, held) = (Instant::now() + longest, throttles.hold(&guest.domain));
            let read = held.and_then(|()| watch.read_in_gap(deadline, room, batch));
            throttles.release(&guest.domain)?;
            // That fails if the bitmaps have missed a write.
            guest.unread()?;
            Ok(read.inspect_err(skip).unwrap_or(false))
        })
    }

    /// Returns whether it was short enough for a switchover.
    fn send_batch(&mut self, channel: &FileChannel, unread: Unread) -> Result<bool, Failure> {
        let (began, mut batch) = (Instant::now(), Batch::new(channel, self.transfer));
        let is_instant = self.read_instant(unread, &mut batch)?;
        if is_instant {
            self.instant_at = Instant::now();
            self.holds.iter_mut().for_each(Holds::note_point);
        }
        self.guest.end_exports()?;
        let (aside_bytes, aside_time) = batch.aside;
        let bytes = batch.finish(if is_instant { Kind::Instant } else { Kind::Partial })?;
        self.guest.confirm();
        let is_short = self.brake.note_batch(bytes - aside_bytes, began.elapsed() - aside_time);
        if let Some(limit) = self.brake.limit() {
            self.throttles.slow_down(&self.guest.domain, limit)?;
        }
        Ok(is_short)
    }
}

/// The updates of one batch, on their way to the channel.
struct Batch<'a> {
    channel: &'a FileChannel,
    transfer: &'a Transfer,
    waiting: Vec<(Update, Vec<u8>)>,
    /// Of all its data so far.
    bytes: u64,
    /// The bytes and the time that only a recovery point has needed. The last batch has none, so they slow no guest.
    aside: (u64, Duration),
}

impl<'a> Batch<'a> {
    fn new(channel: &'a FileChannel, transfer: &'a Transfer) -> Self {
        Self { channel, transfer, waiting: Vec::new(), bytes: 0, aside: Default::default() }
    }

    /// Does something that only a recovery point needs.
    fn aside<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let (bytes, began) = (self.bytes, Instant::now());
        let result = work(self);
        self.aside = (self.aside.0 + self.bytes - bytes, self.aside.1 + began.elapsed());
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        let (channel, transfer) = (self.channel, self.transfer);
        self.waiting
            .drain(..)
            .try_for_each(|(it, bytes)| super::send(channel, transfer, it, &bytes))
    }

    /// Returns once it is durable at the destination. Gives the bytes of its data.
    fn finish(mut self, kind: Kind) -> io::Result<u64> {
        self.put(Update::End(kind), &[])?;
        self.flush().and_then(|()| self.channel.receive()).map(|()| self.bytes)
    }
}

impl Sink for Batch<'_> {
    fn put(&mut self, update: Update, bytes: &[u8]) -> io::Result<()> {
        self.waiting.push((update, bytes.into()));
        self.bytes += bytes.len() as u64;
        if self.bytes > BUFFER_BYTES as u64 { self.flush() } else { Ok(()) }
    }
}
