//! Seeded runs of a host with many VMs, under random faults. `Vm` checks every recovery point against its capture.

use std::time::Duration;

use lifeboat_replica::{
    disks::Disk,
    round::{HOLD, SLICE},
    session::{Facts, Next, Session, Ticket},
    simulation::{Run, Vm},
};

use crate::{GIB, MIB, Random};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// What connecting, checking and capturing take.
const SETUP_MS: u64 = 500;
/// The places on a disk that its guest writes to.
const PLACES: u64 = 32;

struct Guest {
    vm: Vm,
    session: Session,
    every: Duration,
    /// The time between two of its writes.
    writes_every_ms: u64,
    written_at_ms: u64,
    /// The time of its first write since a recovery point was captured.
    changed_at_ms: Option<u64>,
    first_point_ms: Option<u64>,
}

#[derive(Default)]
struct Lane {
    at_ms: u64,
    began_ms: u64,
    of: Option<(usize, Ticket)>,
    run: Option<Run>,
}

struct Site {
    random: Random,
    guests: Vec<Guest>,
    lanes: [Lane; 2],
    /// Bytes a second for each lane.
    rate: u64,
    fault_at_ms: u64,
    longest_round: Duration,
    /// The longest that a write has waited, of a VM that has had its first recovery point.
    worst_age: Duration,
    most_repeated_bytes: u64,
}

impl Site {
    fn new(seed: u64, sizes: impl Iterator<Item = Vec<u64>>, rate: u64) -> Self {
        let mut random = Random(seed);
        let guest = |sizes: Vec<u64>| {
            let mut vm = Vm::new(&sizes);
            for (disk, size) in vm.disks.iter_mut().zip(sizes) {
                disk.guest.write(0..size / 16 * (9 + random.below(8)), 1);
            }
            Guest {
                vm,
                session: Session::default(),
                every: Duration::from_secs([300, 900, 900, 1800][random.below(4) as usize]),
                writes_every_ms: [20_000, 200_000, DAY_MS][random.below(3) as usize],
                written_at_ms: 0,
                changed_at_ms: None,
                first_point_ms: None,
            }
        };
        Self {
            guests: sizes.map(guest).collect(),
            random,
            lanes: Default::default(),
            rate,
            fault_at_ms: 0,
            longest_round: Duration::ZERO,
            worst_age: Duration::ZERO,
            most_repeated_bytes: 0,
        }
    }

    /// `harm` is called at each fault.
    fn run(&mut self, until_ms: u64, faults_every_ms: u64, harm: impl Fn(&mut Vm, &mut Random)) {
        loop {
            let lane = usize::from(self.lanes[1].at_ms < self.lanes[0].at_ms);
            let now_ms = self.lanes[lane].at_ms;
            if now_ms >= until_ms {
                return;
            } else if now_ms >= self.fault_at_ms {
                self.fault_at_ms =
                    now_ms + faults_every_ms / 2 + self.random.below(faults_every_ms);
                self.cut(now_ms);
                let victim = self.random.below(self.guests.len() as u64) as usize;
                harm(&mut self.guests[victim].vm, &mut self.random);
                self.guests[victim].changed_at_ms.get_or_insert(now_ms);
            } else if self.lanes[lane].run.is_some() {
                self.step(lane);
            } else {
                self.schedule(lane, now_ms);
            }
        }
    }

    /// A link cut, a restart of the source's daemon, or a power cut of the replica's host.
    fn cut(&mut self, now_ms: u64) {
        let (kind, lasts_ms) = (self.random.below(3), self.random.below(30_000));
        for lane in &mut self.lanes {
            if let Some((index, ticket)) = lane.of {
                let Guest { vm, session, .. } = &mut self.guests[index];
                self.most_repeated_bytes = self.most_repeated_bytes.max(vm.unstored_bytes);
                if kind == 0 {
                    vm.cut_power(self.random.below(17))
                } else {
                    vm.cut_link().unwrap()
                }
                session.end_round(now_ms, ticket, None);
            }
            *lane = Lane { at_ms: lane.at_ms.max(now_ms + lasts_ms), ..Lane::default() };
        }
        if kind == 1 {
            self.guests.iter_mut().for_each(|it| it.session = Session::default());
        }
    }

    fn schedule(&mut self, lane: usize, now_ms: u64) {
        let (mut longest, mut wait, mut verifying) = (None, Duration::from_secs(60), 0);
        for (index, guest) in self.guests.iter_mut().enumerate() {
            guest.write(now_ms, &mut self.random);
            let facts = Facts::new(guest.every, guest.vm.point_ms, &guest.vm.verification);
            let session = &mut guest.session;
            if session.poll(now_ms, &facts) == Next::Check {
                session.begin_check();
                session.end_check(
                    facts.point_ms.unwrap(),
                    guest.changed_at_ms.is_none().then_some(now_ms),
                );
            }
            if let Some(at_ms) = guest.changed_at_ms.filter(|_| facts.point_ms.is_some()) {
                self.worst_age = self.worst_age.max(Duration::from_millis(now_ms - at_ms));
            }
            verifying += usize::from(facts.verification.is_due(now_ms));
            match session.poll(now_ms, &facts) {
                Next::Round(_) if session.is_running() => {}
                Next::Round(waited) => longest = longest.max(Some((waited, index))),
                Next::Wait(time) => wait = wait.min(time),
                next => panic!("{next:?} after a check"),
            }
        }
        let Some((_, index)) = longest else {
            self.lanes[lane].at_ms += wait.as_millis() as u64;
            return;
        };
        let Guest { vm, session, every, .. } = &mut self.guests[index];
        let facts = Facts::new(*every, vm.point_ms, &vm.verification);
        let (ticket, task) = session.begin_round(now_ms, &facts, verifying);
        let (at_ms, run) = (now_ms + SETUP_MS, Some(vm.begin(now_ms, task).unwrap()));
        self.lanes[lane] = Lane { at_ms, began_ms: at_ms, of: Some((index, ticket)), run };
    }

    fn step(&mut self, lane: usize) {
        let lane = &mut self.lanes[lane];
        let (index, ticket) = lane.of.unwrap();
        let guest = &mut self.guests[index];
        if let Some(outcome) = guest.vm.step(&mut lane.run, self.rate).unwrap() {
            guest.session.end_round(lane.at_ms, ticket, Some(&outcome));
            guest.first_point_ms = guest.first_point_ms.or(guest.vm.point_ms);
            if outcome.is_point {
                let captured_ms = lane.began_ms - SETUP_MS;
                guest.changed_at_ms = Some(captured_ms).filter(|at| guest.written_at_ms > *at);
            }
            lane.of = None;
        } else if let Some(run) = &lane.run {
            lane.at_ms = lane.began_ms + run.elapsed.as_millis() as u64;
            self.longest_round = self.longest_round.max(run.elapsed);
        }
    }
}

impl Guest {
    fn write(&mut self, now_ms: u64, random: &mut Random) {
        while self.written_at_ms + self.writes_every_ms <= now_ms {
            self.written_at_ms += self.writes_every_ms;
            self.changed_at_ms.get_or_insert(self.written_at_ms);
            let index = random.below(self.vm.disks.len() as u64) as usize;
            let disk = &mut self.vm.disks[index].guest;
            let place = disk.contents().size() / PLACES;
            let start = place * random.below(PLACES);
            let length = ((1 + random.below(4)) * 2 * MIB).min(place);
            disk.write(
                start..start + length,
                if random.below(8) == 0 { 0 } else { self.written_at_ms },
            );
        }
    }
}

#[test]
fn a_month_with_fifty_vms_of_up_to_four_tebibytes_and_hourly_cuts() {
    let sizes = (0..50).map(|index| match index {
        0..3 => vec![4096 * GIB],
        3..8 => vec![32 * GIB, 1024 * GIB],
        _ => vec![(8 << (index % 5)) * GIB],
    });
    let mut site = Site::new(1, sizes, 50 * MIB);
    for Guest { vm, .. } in &mut site.guests {
        (vm.retention.recent, vm.retention.daily, vm.retention.weekly) = (1, 2, 2);
    }
    site.run(30 * DAY_MS, HOUR_MS, |_, _| {});
    assert!(site.guests.iter().all(|it| it.vm.check_points().len() >= 4));
    let first_points = Vec::from_iter(site.guests.iter().map(|it| it.first_point_ms.unwrap()));
    let Site { longest_round, worst_age, most_repeated_bytes, .. } = site;
    println!(
        "first copies end after {} to {} h; longest round {longest_round:?}; worst data age \
         {worst_age:?}; read again after a cut {} MiB",
        first_points.iter().min().unwrap() / HOUR_MS,
        first_points.iter().max().unwrap() / HOUR_MS,
        most_repeated_bytes / MIB,
    );
    // The link needs 2.2 days for the data. Small VMs do not wait for large ones.
    assert!(first_points.iter().all(|it| *it < 3 * DAY_MS));
    assert!(first_points[8..].iter().all(|it| *it < DAY_MS * 3 / 4));
    assert!(longest_round < HOLD && most_repeated_bytes <= 256 * MIB);
    // The longest interval, and a slice of each VM in the queue.
    assert!(worst_age < Duration::from_secs(1800) + 50 * SLICE);
}

#[test]
fn no_seed_of_cuts_restarts_resizes_and_rot_gives_a_wrong_point() {
    for seed in 0..40 {
        let sizes = (0..3).map(|index| vec![(256 << index) * MIB; 1 + (seed + index) as usize % 3]);
        let mut site = Site::new(seed, sizes, MIB << (seed % 4));
        site.guests[0].vm.disks[0].is_tracked = seed % 5 > 0;
        site.run(8 * HOUR_MS, 120_000, |vm, random| {
            let index = random.below(vm.disks.len() as u64) as usize;
            let disk = &mut vm.disks[index];
            let size = disk.guest.contents().size();
            let at = size / 64 * random.below(64);
            match random.below(24) {
                0 => disk.guest.keep_bitmaps(|_| false),
                1 | 2 => disk.guest.cut_off(at),
                3..6 => disk.guest.write(at..size, 2 + random.below(1000)),
                6 if seed % 2 == 0 => vm.rot(index, at..at + 4096, u64::MAX),
                _ => {}
            }
        });
        // The verification in the background finds the rot.
        site.run(9 * DAY_MS, 100 * DAY_MS, |_, _| {});
        for Guest { vm, .. } in &site.guests {
            assert!(vm.point_ms > Some(9 * DAY_MS - 2 * HOUR_MS), "seed {seed}");
            assert!(vm.disks.iter().all(|it| !it.is_rotten), "seed {seed}");
        }
    }
}
