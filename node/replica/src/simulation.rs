//! Both ends of one VM's rounds on disks and a host in [memory](crate::memory), for tests and simulators.
//!
//! Ranges are copied without the exchange of their hashes. Each recovery point is checked against its capture, and one that
//! differs is a panic. An error comes only from a [`Storage`](crate::memory::Storage) that is full or has lost power.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Range,
    path::PathBuf,
    time::Duration,
};

use crate::{
    blocks::{Ledger, OPEN_BATCHES},
    disks::{self, Disk as _},
    memory::{Captured, GuestDisk, Host, Image, Plain, Shape},
    names,
    position::{Checkpoints, Lineage, Position},
    ranges::{between, length, union, within},
    retention::Retention,
    round::{Batch, BufferedDisk, Outcome, Round, Start, Task},
    storage::{Files, Layer},
    target::{Held, Incoming, Leg, Next, Point, Preparer, Reception, ReplicaHost, Target},
    verification::Verification,
};

/// Bytes a second that a disk reads.
const READ_RATE: u64 = 200 << 20;

/// One disk at the source.
#[derive(Debug)]
#[non_exhaustive]
pub struct Disk {
    /// With its bitmaps.
    pub guest: GuestDisk,
    /// Whether captures begin a bitmap.
    pub is_tracked: bool,
    /// Whether its replica has damage that no round has repaired.
    pub is_rotten: bool,
    /// The recovery point that the source knows of, and the end of the data in it.
    data_end: Option<(Lineage, u64)>,
}

/// What both hosts store about a protected VM. Its even disks are qcow2 images, and the odd ones are raw.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Vm {
    /// In the order of their targets.
    pub disks: Vec<Disk>,
    /// Has its replica, as VM 0.
    pub host: Host,
    /// Which earlier points that keeps.
    pub retention: Retention,
    /// That of its replica.
    pub verification: Verification,
    /// The time of its recovery point.
    pub point_ms: Option<u64>,
    /// All that rounds have read.
    pub read_bytes: u64,
    /// The data that has been read since a position was last stored.
    pub unstored_bytes: u64,
    /// The most that a round can buffer at the source. `None` is no limit.
    pub buffer_bytes: Option<u64>,
    captures: Lineage,
    /// The disks of each capture that may have become a point, by its sequence number.
    expected: BTreeMap<u64, Vec<Image>>,
    reception: Reception,
    /// The image that the present leg writes to, and the position that it has reached.
    written: Option<(Layer, Option<Position>)>,
}

/// A round that runs.
#[derive(Debug)]
pub struct Run {
    /// The time since its capture. [`Vm::step`] adds to it, and any other caller sets it.
    pub elapsed: Duration,
    began_ms: u64,
    lineage: Lineage,
    round: Round,
    captured: Vec<Captured>,
    /// How long the capture has lasted, and what was buffered of each disk. `None` while it lasts.
    released: Option<(Duration, Vec<Vec<Range<u64>>>)>,
    /// Its disk, and the bytes that have differed.
    leg: Option<(usize, u64, Checkpoints)>,
    open: VecDeque<Batch>,
}

impl Disk {
    /// All zeros.
    pub fn new(size: u64) -> Self {
        Self { guest: GuestDisk::new(size), is_tracked: true, is_rotten: false, data_end: None }
    }
}

impl Vm {
    /// Blank disks of these sizes, without a recovery point.
    pub fn new(sizes: &[u64]) -> Self {
        Self { disks: sizes.iter().copied().map(Disk::new).collect(), ..Self::default() }
    }

    /// Its replica and points.
    pub fn target(&self) -> Target<'_, Host> {
        Target::new(&self.host, 0)
    }

    /// Makes the disks as they are now a recovery point, without a round.
    pub fn seed(&mut self, now_ms: u64) -> io::Result<()> {
        (self.captures, self.host) = (self.captures + 1, Host::default());
        self.host.now_ms.set(now_ms);
        self.announce()?;
        self.reception.examine(Target::new(&self.host, 0), &Blanks(&self.host, &self.disks))?;
        let mut contents = Vec::new();
        for (index, disk) in self.disks.iter_mut().enumerate() {
            let leg = Leg { index, whole: true, ..Leg::default() };
            let (image, captured) = (
                self.reception.open(Target::new(&self.host, 0), leg)?,
                disk.guest.capture(Some(self.captures)),
            );
            self.host.storage.put(&image.file, captured.contents(), 0..captured.size())?;
            contents.push(captured.contents().clone());
        }
        self.commit(self.captures, now_ms, contents)
    }

    /// The bytes in which the replica, with what rounds have sent since its point, differs from the disks.
    pub fn differing_bytes(&self) -> u64 {
        let of = |(index, disk): (usize, &Disk)| {
            let (own, all) = (replica_of(index), 0..disk.guest.contents().size());
            let views = [Layer::qcow2(&names::delta_of(&own.file)), own];
            let view =
                views.into_iter().find_map(|it| self.host.storage.view(&[it], all.clone()).ok());
            view.unwrap_or_default().differing_bytes(disk.guest.contents(), all)
        };
        self.disks.iter().enumerate().map(of).sum()
    }

    /// Damages a range of a disk's replica, if that exists.
    pub fn rot(&mut self, index: usize, range: Range<u64>, word: u64) {
        self.disks[index].is_rotten |=
            self.host.storage.rot(&replica_of(index).file, range, word).is_ok();
    }

    /// Checks that the images of a point, or the disks that a VM has got from it, read as its capture.
    pub fn check(&self, point: &Point<Plain>, chains: &[Vec<Layer>]) {
        let expected = &self.expected[&point.sequence.unwrap_or(0)];
        assert_eq!(
            expected.len(),
            chains.len(),
            "the point of {} ms has other disks",
            point.time_ms()
        );
        for (index, (expected, chain)) in expected.iter().zip(chains).enumerate() {
            let found = self.host.storage.view(chain, 0..u64::MAX).expect("a point can be read");
            let is_excused = self.disks.get(index).is_some_and(|it| it.is_rotten);
            assert!(
                found == *expected || is_excused,
                "{chain:?} of {} ms has {found:x?}, not {expected:x?}",
                point.time_ms()
            );
        }
    }

    /// The same for every point that the host lists. Returns their times.
    pub fn check_points(&self) -> Vec<u64> {
        let listed = self.target().list();
        for time_ms in listed.iter().map(|it| it.time_ms) {
            let selected = self.target().select(time_ms).expect("a listed point can be selected");
            assert_eq!(selected.point.time_ms(), time_ms);
            self.check(&selected.point, &selected.chains);
        }
        listed.iter().map(|it| it.time_ms).collect()
    }

    /// What the replica's host does before a round.
    fn announce(&mut self) -> io::Result<()> {
        let incoming = |(index, disk): (usize, &Disk)| {
            let Layer { file, format } = replica_of(index);
            let held = Held::new(&name(index), &path_of(index), &file);
            (index, Incoming::new(held, &format, disk.guest.contents().size()))
        };
        let disks = BTreeMap::from_iter(self.disks.iter().enumerate().map(incoming));
        let (target, mut replica) = (self.target(), self.target().replica());
        target.resume_merge(&mut replica)?;
        let files = BTreeSet::from_iter(disks.values().map(|it| it.held.file.clone()));
        if replica.point.iter().flat_map(|it| &it.disks).any(|it| !files.contains(&it.file)) {
            target.take_back(&mut replica).and_then(|()| target.seal(&replica))?;
        }
        while target.is_copy_pending() {
            target.copy_next(|| {})?;
        }
        replica.source = Some(self.retention);
        replica.owned.extend(files);
        replica.note_directories(&self.host.storage);
        self.host.put_replica(0, Some(&replica))?;
        (self.reception, self.written) = (Reception::new(disks), None);
        Ok(())
    }

    /// Captures the disks.
    pub fn begin(&mut self, now_ms: u64, task: Task) -> io::Result<Run> {
        if task.restarts_verification {
            self.verification.restart();
        }
        self.host.now_ms.set(now_ms);
        self.announce()?;
        let holding =
            self.reception.examine(Target::new(&self.host, 0), &Blanks(&self.host, &self.disks))?;
        self.captures += 1;
        let (mut starts, mut captured) = (Vec::new(), Vec::new());
        for (index, disk) in self.disks.iter_mut().enumerate() {
            let offered = Vec::from_iter(holding.offered(index));
            disk.guest.keep_bitmaps(|it| {
                offered.iter().any(|one| one.lineages().any(|needed| needed == it))
            });
            let (mut start, contents) =
                (Start::choose(offered, &disk.guest.known()), disk.guest.contents());
            start.data_bytes = length(&contents.data(0..contents.size()));
            let data_end = disk.data_end.filter(|it| holding.untouched(index) == Some(it.0));
            (start.copy_end, start.verified) =
                (data_end.map(|it| it.1), self.verification.cursor(&name(index)));
            starts.push(start);
            captured.push(disk.guest.capture(Some(self.captures).filter(|_| disk.is_tracked)));
        }
        let mut round = Round::begin(self.captures, task, &starts, &mut captured)?;
        let (bytes, most_bytes) = (Cell::new(0), self.buffer_bytes.unwrap_or(u64::MAX));
        let buffered = |disk| Buffered { disk, ranges: Vec::new(), bytes: &bytes, most_bytes };
        let mut disks = Vec::from_iter(captured.iter_mut().map(buffered));
        let read_for = || Duration::from_secs_f64(bytes.get() as f64 / READ_RATE as f64);
        let released = round
            .read_ahead(&mut disks, read_for)?
            .then(|| (read_for(), disks.into_iter().map(|it| union(it.ranges)).collect()));
        let (elapsed, lineage, open) = (Duration::ZERO, self.captures, VecDeque::new());
        Ok(Run { elapsed, began_ms: now_ms, lineage, round, captured, released, leg: None, open })
    }

    /// The bytes that the link must carry before the next [`Self::deliver`]. `None` once it is time to [`Self::finish`].
    pub fn next_bytes(&mut self, run: &mut Run) -> io::Result<Option<u64>> {
        loop {
            if run.leg.is_none() {
                let Some(opening) = run.round.next_leg(run.elapsed) else { return Ok(None) };
                let image = self
                    .reception
                    .open(Target::new(&self.host, 0), Leg::of(opening.disk, &opening))?;
                (self.written, run.leg) =
                    (Some((image, None)), Some((opening.disk, 0, Checkpoints::default())));
            }
            let Some((index, differed, _)) = run.leg else { return Ok(None) };
            let captured = &mut run.captured[index];
            while run.open.len() < OPEN_BATCHES
                && let Some(batch) = run.round.next_batch(run.elapsed, captured)?
            {
                if let Some((_, buffered)) = &run.released {
                    let is_buffered = |it: &Range<u64>| {
                        between(&within(&buffered[index], it.clone()), it.clone()).is_empty()
                    };
                    assert!(batch.data.iter().all(is_buffered), "{batch:?} outlasts its capture");
                }
                self.read_bytes += length(&batch.data);
                self.unstored_bytes += batch.reaches.map_or(0, |_| length(&batch.data));
                run.open.push_back(batch);
            }
            if let Some(batch) = run.open.front() {
                return Ok(Some(length(&self.differing(captured.contents(), &batch.data)?)));
            }
            self.flush(false)?;
            self.unstored_bytes = 0;
            run.round.end_leg(differed);
            run.leg = None;
        }
    }

    /// The parts of these ranges in which the image of the present leg differs from a capture.
    fn differing(&self, captured: &Image, ranges: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
        let Some((image, _)) = &self.written else { return Ok(Vec::new()) };
        let mut all = Vec::new();
        for range in union(ranges.to_vec()) {
            let view = self.host.storage.view(std::slice::from_ref(image), range.clone())?;
            all.extend(view.differing(captured, range));
        }
        Ok(all)
    }

    fn flush(&mut self, is_checkpoint: bool) -> io::Result<()> {
        let Some((image, reached)) = &mut self.written else { return Ok(()) };
        let (reached, mut ledger) =
            (reached.take(), self.reception.ledger(Target::new(&self.host, 0)));
        self.host.storage.sync(&image.file)?;
        reached.map_or(Ok(()), |it| ledger.reached(it, is_checkpoint))
    }

    /// The replica's host writes the oldest open batch. Returns the bytes that both ends have read for it.
    pub fn deliver(&mut self, run: &mut Run) -> io::Result<u64> {
        let (Some((index, differed, checkpoints)), Some(batch)) =
            (&mut run.leg, run.open.pop_front())
        else {
            return Ok(0);
        };
        let captured = run.captured[*index].contents();
        let ranges = self.differing(captured, &[&batch.data[..], &batch.zeros].concat())?;
        let Some((image, reached)) = &mut self.written else { return Ok(0) };
        for range in ranges {
            let bytes = length(&captured.data(range.clone()));
            self.reception.ledger(Target::new(&self.host, 0)).admit(bytes)?;
            *differed += range.end - range.start;
            self.host.storage.put(&image.file, captured, range)?;
        }
        *reached = batch.reaches.or(*reached);
        if checkpoints.is_due_after(length(&batch.data)) && batch.reaches.is_some() {
            self.flush(true)?;
            self.unstored_bytes = run.open.iter().map(|it| length(&it.data)).sum();
        }
        Ok(length(&batch.data))
    }

    /// Gets one batch to the replica, at so many bytes a second. Returns the outcome at the round's end.
    pub fn step(&mut self, slot: &mut Option<Run>, rate: u64) -> io::Result<Option<Outcome>> {
        let Some(run) = slot.as_mut() else { return Ok(None) };
        let Some(sent) = self.next_bytes(run)? else {
            return slot.take().map(|run| self.finish(run)).transpose();
        };
        let micros = (sent * 1_000_000 / rate).max(self.deliver(run)? * 1_000_000 / READ_RATE);
        run.elapsed += Duration::from_micros(micros + 100);
        Ok(None)
    }

    /// Ends a round that has nothing more to send.
    pub fn finish(&mut self, run: Run) -> io::Result<Outcome> {
        let mut outcome = run.round.finish();
        outcome.capture_ms = run.released.map_or(run.elapsed, |it| it.0).as_millis() as u64;
        self.host.now_ms.set(run.began_ms + run.elapsed.as_millis() as u64);
        self.written = None;
        if outcome.is_point {
            let contents = Vec::from_iter(run.captured.iter().map(|it| it.contents().clone()));
            self.commit(run.lineage, run.began_ms, contents)?;
            for (disk, found) in self.disks.iter_mut().zip(&outcome.disks) {
                disk.data_end = found.data_end.map(|it| (run.lineage, it));
            }
        } else {
            self.cut_link()?;
        }
        let names = Vec::from_iter((0..self.disks.len()).map(name));
        self.verification.note(
            self.host.now_ms.get(),
            names.iter().map(String::as_str),
            &mut outcome,
        );
        Ok(outcome)
    }

    fn commit(
        &mut self,
        lineage: Lineage,
        captured_ms: u64,
        contents: Vec<Image>,
    ) -> io::Result<()> {
        let shape = |(index, it): (usize, &Image)| {
            (name(index), Shape::new(&replica_of(index).format, it.size()))
        };
        let point =
            Point::new(lineage, captured_ms, contents.iter().enumerate().map(shape).collect());
        let point =
            Point { sequence: Some(lineage), ..self.reception.point(self.target(), point)? };
        self.expected.insert(lineage, contents);
        let target = Target::new(&self.host, 0);
        target.commit(
            point,
            self.host.now_ms.get() - captured_ms,
            BTreeSet::new(),
            Next::Replica,
        )?;
        (self.point_ms, self.reception) = (Some(captured_ms), Reception::default());
        let latest = target.select(u64::MAX)?;
        self.check(&latest.point, &latest.chains);
        for ((disk, chain), expected) in
            self.disks.iter_mut().zip(&latest.chains).zip(&self.expected[&lineage])
        {
            disk.is_rotten =
                disk.is_rotten && self.host.storage.view(chain, 0..u64::MAX)? != *expected;
        }
        target.prune()?;
        // Checking each time would take most of a long run.
        if self.expected.len() > self.retention.count() + 32 {
            self.check_points();
            let listed = target.list();
            self.expected
                .retain(|sequence, _| listed.iter().any(|it| it.sequence == Some(*sequence)));
        }
        Ok(())
    }

    /// The replica's host notices that the round has ended.
    pub fn cut_link(&mut self) -> io::Result<()> {
        self.flush(false)?;
        (self.written, self.unstored_bytes) = (None, 0);
        std::mem::take(&mut self.reception).close(self.target())
    }

    /// The same after a failure at that host.
    pub fn fail(&mut self, error: &io::Error) -> io::Result<()> {
        self.flush(false)?;
        self.written = None;
        self.reception.discard(self.target(), error.kind() == io::ErrorKind::StorageFull)?;
        self.cut_link()
    }

    /// The replica's host loses power. Of its cache, what lies beyond this part of a disk survives.
    pub fn cut_power(&mut self, sixteenths: u64) {
        self.host.storage.reboot(sixteenths);
        (self.reception, self.written, self.unstored_bytes) = (Reception::default(), None, 0);
    }

    /// Runs a whole round, and returns its duration too.
    pub fn run(&mut self, task: Task, rate: u64) -> io::Result<(Outcome, Duration)> {
        let mut slot = Some(self.begin(self.host.now_ms.get(), task)?);
        loop {
            let elapsed = slot.as_ref().map_or(Duration::ZERO, |it| it.elapsed);
            if let Some(outcome) = self.step(&mut slot, rate)? {
                return Ok((outcome, elapsed));
            }
        }
    }
}

/// Notes what a round buffers of one disk.
struct Buffered<'a> {
    disk: &'a mut Captured,
    ranges: Vec<Range<u64>>,
    /// Of all disks.
    bytes: &'a Cell<u64>,
    most_bytes: u64,
}

impl disks::Disk for Buffered<'_> {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.disk.zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.disk.read(offset, bytes)
    }
}

impl BufferedDisk for Buffered<'_> {
    fn buffer(&mut self, range: Range<u64>) -> io::Result<bool> {
        let bytes = self.bytes.get() + range.end - range.start;
        if bytes > self.most_bytes {
            return Ok(false);
        }
        self.bytes.set(bytes);
        match self.ranges.last_mut().filter(|it| it.end == range.start) {
            Some(last) => last.end = range.end,
            None => self.ranges.push(range),
        }
        Ok(true)
    }
}

/// Makes new replicas of zeros.
struct Blanks<'a>(&'a Host, &'a [Disk]);

impl Preparer for Blanks<'_> {
    fn is_usable(&self, index: usize) -> bool {
        let status = self.0.storage.status(&replica_of(index).file);
        status.is_ok_and(|it| it.is_some_and(|it| it.names == 1))
    }

    fn create(&self, index: usize) -> io::Result<()> {
        self.0.storage.create_blank(&replica_of(index), self.1[index].guest.contents().size())
    }

    fn adapt(&self, index: usize) -> io::Result<()> {
        self.check(index)
    }

    fn check(&self, index: usize) -> io::Result<()> {
        self.0.storage.stamp(&replica_of(index).file).map(drop)
    }
}

fn name(index: usize) -> String {
    index.to_string()
}

fn path_of(index: usize) -> PathBuf {
    format!("/images/{index}.img").into()
}

fn replica_of(index: usize) -> Layer {
    Layer::new(&names::replica_of(&path_of(index), 0), ["qcow2", "raw"][index % 2])
}
