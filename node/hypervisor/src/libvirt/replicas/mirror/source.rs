//! Sends the batches of a mirror, until the guest has stopped for its switchover.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use lifeboat_replica::live::{Brake, Layer};

use super::{
    super::interim::{self, Piece},
    Batch, Guest, Kind,
    gate::{Gate, Held},
};
use crate::{
    files::{channel::FileChannel, copy::Step, scratch::ScratchFile},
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

pub(crate) struct Mirror<'a> {
    host: &'a Host,
    transfer: &'a Transfer,
    guest: Guest,
    gate: Gate,
    /// libvirt's call that finishes the migration, while the last batch is being sent.
    held: Option<Held>,
    /// What has been read and not sent.
    layers: Vec<Layer<ScratchFile>>,
    brake: Brake,
    throttles: Throttles,
    max_downtime: Duration,
    /// When the copies were last as the disks at one instant, or the guest was last held back for that.
    instant_at: Instant,
    /// Whether libvirt mirrors other disks.
    has_company: bool,
}

impl<'a> Mirror<'a> {
    /// Returns once the switchover could come. `libvirt` is the carrier's socket for that.
    pub(crate) fn catch_up(
        (host, transfer, channel): (&'a Host, &'a Transfer, &FileChannel),
        guest: Guest,
        libvirt: &Path,
        max_downtime: Duration,
    ) -> Result<Self, Failure> {
        let mut this = Self {
            host,
            transfer,
            gate: Gate::open(libvirt, guest.vm)?,
            held: None,
            layers: guest.layers()?,
            brake: Brake::new(max_downtime),
            throttles: Throttles::of(&guest.domain)?,
            max_downtime,
            instant_at: Instant::now(),
            has_company: false,
            guest,
        };
        hold::at("catch-up");
        while !this.send_batch(channel)? {}
        Ok(this)
    }

    /// libvirt must reach the destination through this.
    pub(crate) fn socket(&self) -> &Path {
        self.gate.socket()
    }

    /// Returns when the migration has ended. `has_company`: whether libvirt mirrors other disks.
    pub(crate) fn run(mut self, channel: &FileChannel, has_company: bool) {
        self.has_company = has_company;
        if let Err(failure) = self.follow(channel)
            && self.transfer.check().is_ok()
            && self.lasts()
        {
            tracing::warn!(vm = %self.guest.vm, %failure, "cannot mirror the guest's disks");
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
            if !self.guest.is_read()? || self.instant_at.elapsed() >= CONFIRMED_EVERY {
                self.send_batch(channel)?;
            }
        }
        hold::at("last-batch");
        let is_running = self.guest.is_running()?;
        self.read()?;
        if is_running || !self.guest.is_read()? {
            return Err(Failure::Refused("the guest has not stopped for its switchover".into()));
        }
        self.send(channel, Kind::Last)?;
        self.held.take().into_iter().for_each(Held::pass);
        // The clean-up would delay the end of the guest's QEMU, and so its resumption.
        while self.lasts() && self.transfer.check().is_ok() {
            drop(self.gate.wait(GAP));
        }
        Ok(())
    }

    fn read(&mut self) -> Result<(), Failure> {
        let is_read = (1..READS).any(|_| self.guest.read(&mut self.layers).is_ok());
        if is_read { Ok(()) } else { self.guest.read(&mut self.layers) }
    }

    /// Returns whether the layers are as the disks were at one instant. A guest that never rests is held back for that,
    /// once in each replication interval.
    fn read_instant(&mut self) -> Result<bool, Failure> {
        let (began, domain) = (Instant::now(), self.guest.domain.clone());
        self.read()?;
        let longest = self.max_downtime.min(interim::LONGEST_HOLD);
        let terms = self.host.records.protections.get(self.guest.vm).and_then(|it| it.terms);
        let is_due = terms.is_some_and(|it| self.instant_at.elapsed().as_secs() >= it.every_s);
        let is_instant = self.guest.is_read()?;
        if is_instant || !is_due || began.elapsed() > longest / 2 {
            return Ok(is_instant);
        }
        self.instant_at = Instant::now();
        let read = self.throttles.hold(&domain).and_then(|()| {
            while self.instant_at.elapsed() < longest / 2 && !self.guest.is_read()? {
                self.read()?;
            }
            self.guest.is_read()
        });
        self.throttles.release(&domain).and(read)
    }

    /// Returns whether it was short enough for a switchover.
    fn send_batch(&mut self, channel: &FileChannel) -> Result<bool, Failure> {
        let (began, domain, transfer) = (Instant::now(), self.guest.domain.clone(), self.transfer);
        // QEMU would stop the guest until the requests of those mirrors have crossed the link.
        let is_instant = match self.has_company {
            true => interim::with_mirrors_paused(&domain, transfer, || self.read_instant())?,
            false => Some(self.read_instant()?),
        };
        let Some(is_instant) = is_instant else { return Ok(false) };
        if is_instant {
            self.instant_at = Instant::now();
        }
        let bytes = self.send(channel, if is_instant { Kind::Instant } else { Kind::Partial })?;
        let is_short = self.brake.note_batch(bytes, began.elapsed());
        if let Some(limit) = self.brake.limit() {
            self.throttles.slow_down(&domain, limit)?;
        }
        Ok(is_short)
    }

    /// Gives the bytes of data.
    fn send(&mut self, channel: &FileChannel, kind: Kind) -> Result<u64, Failure> {
        let disks = Vec::from_iter(self.layers.iter().map(Layer::extents));
        let sizes = disks.iter().zip(&self.layers).map(|(it, layer)| it.check(layer.size()));
        let bytes = sizes.sum::<Result<u64, _>>()?;
        let (transfer, mut left) = (self.transfer, bytes);
        transfer.expect_files(bytes);
        channel.send(&Batch { disks, kind })?;
        for layer in &mut self.layers {
            layer.send(|piece| {
                channel.send(&Piece::Data(0)).and_then(|()| channel.send_bytes(piece))?;
                let sent = left.min(piece.len() as u64);
                left -= sent;
                transfer.advance(Step::Sent(sent));
                Ok(())
            })?;
        }
        channel.receive::<()>()?;
        Ok(bytes)
    }
}
