//! Follows a guest that writes between any two steps.

use std::{cell::RefCell, io, mem, ops::Range, rc::Rc};

use lifeboat_replica::{
    disks::{Disk, WritableDisk},
    live::{BLOCK_BYTES, Extents, Follower, Layer, RunningDisks, Scratch, Written},
    memory::{Cached, Image},
    ranges::union,
};
use serde_json::json;

use crate::{GIB, MIB, Random};

/// The second is not a multiple of a block.
const SIZES: [u64; 2] = [4096 * GIB, 2 * MIB + 512];

#[derive(Default)]
struct Memory(Vec<u8>);

impl Scratch for Memory {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset as usize + bytes.len();
        self.0.resize(self.0.len().max(end), 0);
        self.0[offset as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        bytes.copy_from_slice(&self.0[offset as usize..][..bytes.len()]);
        Ok(())
    }

    fn clear(&mut self) -> io::Result<()> {
        self.0.clear();
        Ok(())
    }
}

struct State {
    random: Random,
    /// How often it writes before a step.
    percent: u64,
    images: [Image; 2],
    written: Written,
    is_touched: bool,
    /// While it is held: the writes that still complete, and the steps for which it may wait.
    held: Option<(u64, u64)>,
    /// Whether a period can end.
    has_periods: bool,
    /// The disks at each step since the capture began.
    instants: Vec<[Image; 2]>,
    read_bytes: u64,
}

impl State {
    fn write(&mut self, disk: usize, range: Range<u64>, word: u64) {
        self.images[disk].fill(range.clone(), word);
        self.written[disk].push(range);
        self.is_touched = true;
    }

    fn step(&mut self) {
        let mut writes = self.random.below(100) < self.percent;
        if let Some((slips, steps)) = &mut self.held {
            writes &= *slips > 0;
            (*slips, *steps) = (*slips - u64::from(writes), steps.saturating_sub(1));
        }
        if writes {
            let disk = self.random.below(2) as usize;
            let start = SIZES[disk] - 512 * (1 + self.random.below(1000));
            let (end, word) = (SIZES[disk].min(start + 4096), self.random.below(1000));
            match self.random.below(40) {
                0 => self.write(disk, 512..start, 0),
                _ => self.write(disk, start..end, word),
            }
        }
        self.instants.push(self.images.clone());
    }
}

struct View(Rc<RefCell<State>>, usize);

impl Disk for View {
    fn size(&self) -> u64 {
        SIZES[self.1]
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.0.borrow_mut().step();
        self.0.borrow_mut().images[self.1].zeros(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        state.step();
        state.read_bytes += bytes.len() as u64;
        state.images[self.1].read(offset, bytes)
    }
}

struct Guest([View; 2]);

impl Guest {
    fn step(&self) -> std::cell::RefMut<'_, State> {
        let mut state = self.0[0].0.borrow_mut();
        state.step();
        state
    }
}

impl RunningDisks for Guest {
    type Disk = View;

    fn disks(&mut self) -> &mut [View] {
        &mut self.0
    }

    fn written(&mut self) -> io::Result<Written> {
        Ok((0..2).map(|disk| union(self.step().written[disk].clone())).collect())
    }

    fn next_period(&mut self) -> io::Result<Option<Written>> {
        let mut state = self.step();
        let ended = state.has_periods.then(|| mem::replace(&mut state.written, vec![vec![]; 2]));
        Ok(ended.map(|it| it.into_iter().map(union).collect()))
    }

    fn watch(&mut self) -> io::Result<()> {
        self.step().is_touched = false;
        Ok(())
    }

    fn is_untouched(&mut self) -> io::Result<bool> {
        Ok(!self.step().is_touched)
    }

    fn hold(&mut self) -> io::Result<()> {
        let mut state = self.step();
        state.held = Some((state.random.below(3), if state.has_periods { 200 } else { 6 }));
        Ok(())
    }

    fn is_overdue(&self) -> bool {
        self.0[0].0.borrow().held.is_some_and(|(_, steps)| steps == 0)
    }

    fn release(&mut self) -> io::Result<()> {
        self.step().held = None;
        Ok(())
    }
}

struct Pair {
    state: Rc<RefCell<State>>,
    guest: Guest,
    follower: Follower<Memory>,
    kept: Vec<Layer<Memory>>,
    /// As the disks were at the start.
    bases: [Cached; 2],
}

fn layers() -> Vec<Layer<Memory>> {
    SIZES.iter().map(|size| Layer::new(Memory::default(), *size)).collect()
}

impl Pair {
    fn new(seed: u64, percent: u64, earlier_bytes: u64) -> Self {
        let mut bases = SIZES.map(Cached::new);
        for base in &mut bases {
            base.write(MIB, &[7; MIB as usize]).unwrap();
        }
        let mut state = State {
            random: Random(seed),
            percent,
            images: bases.each_ref().map(|it| it.contents.clone()),
            written: vec![vec![]; 2],
            is_touched: false,
            held: None,
            has_periods: true,
            instants: Vec::new(),
            read_bytes: 0,
        };
        state.write(0, GIB..GIB + earlier_bytes, 1);
        let follower = Follower::new(layers(), mem::replace(&mut state.written, vec![vec![]; 2]));
        let state = Rc::new(RefCell::new(state));
        let guest = Guest([0, 1].map(|disk| View(Rc::clone(&state), disk)));
        Self { state, guest, follower, kept: layers(), bases }
    }

    /// False without a point. Otherwise that must be the disks at an instant of this capture.
    fn make_point(&mut self, may_hold: bool) -> bool {
        (0..10).for_each(|_| self.state.borrow_mut().step());
        self.state.borrow_mut().instants.clear();
        let captured = self.follower.capture(&mut self.guest, may_hold).unwrap();
        assert_eq!(self.state.borrow().held, None);
        let Some(captured) = captured else { return false };
        let mut found = self.bases.clone();
        for (disk, (layer, mut incoming)) in captured.iter_mut().zip(layers()).enumerate() {
            let (extents, mut link) = (layer.extents(), Vec::new());
            layer.send(|bytes| io::Write::write_all(&mut link, bytes)).unwrap();
            assert_eq!(
                extents.check(SIZES[disk]).unwrap().next_multiple_of(MIB),
                link.len() as u64
            );
            let mut link = &link[..];
            incoming.receive(&extents, |bytes| io::Read::read_exact(&mut link, bytes)).unwrap();
            self.kept[disk].absorb(&mut incoming).unwrap();
            self.kept[disk].write_to(&mut found[disk]).unwrap();
            found[disk].cut_power(0..0);
        }
        assert!(self.state.borrow().instants.contains(&found.map(|it| it.contents)));
        true
    }
}

#[test]
fn every_point_is_an_instant_and_a_guest_that_never_rests_gets_them() {
    for seed in 0..30 {
        let mut pair = Pair::new(seed, [3, 30, 100][seed as usize % 3], MIB);
        let mut choices = Random(seed + 1000);
        for _ in 0..12 {
            let (may_hold, has_periods) = (choices.below(3) > 0, choices.below(4) > 0);
            pair.state.borrow_mut().has_periods = has_periods;
            assert!(pair.make_point(may_hold) || !may_hold || !has_periods, "seed {seed}");
        }
    }
}

#[test]
fn a_point_reads_only_what_is_new() {
    let mut pair = Pair::new(1, 100, 64 * MIB);
    assert!(pair.make_point(true));
    assert!(mem::take(&mut pair.state.borrow_mut().read_bytes) >= 64 * MIB);
    assert!(pair.make_point(true));
    assert!(pair.state.borrow().read_bytes < 8 * MIB);
}

#[test]
fn extents_beyond_the_disk_or_out_of_order_are_refused() {
    let check = |zeros, data| {
        let extents = serde_json::from_value::<Extents>(json!({ "zeros": zeros, "data": data }));
        extents.unwrap().check(3 * BLOCK_BYTES + 1).ok()
    };
    assert_eq!(check(json!([[0, 4]]), json!([[0, 1], [3, 4]])), Some(2 * BLOCK_BYTES));
    for ranges in [json!([[0, 5]]), json!([[2, 1]]), json!([[2, 3], [0, 1]])] {
        assert_eq!([check(ranges.clone(), json!([])), check(json!([]), ranges)], [None; 2]);
    }
}
