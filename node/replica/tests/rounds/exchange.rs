//! Blocks and positions on the wire.

use std::{
    cell::Cell,
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    sync::mpsc,
    thread,
    time::Duration,
};

use lifeboat_replica::{
    blocks::{self, Channel, Guessing, Ledger, Step},
    disks::{Disk, WritableDisk},
    memory::{Cached, GuestDisk},
    position::Position,
    round::{Round, Start, Task},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::MIB;

/// Not a multiple of a block.
const SIZE: u64 = 200 * MIB + 512;

struct End {
    incoming: UnixStream,
    /// A thread writes, so that sending never blocks.
    outgoing: mpsc::Sender<Vec<u8>>,
    pipelines: bool,
    /// What it receives before the connection fails.
    left_bytes: Cell<u64>,
}

fn channels(pipelines: bool) -> [End; 2] {
    let ((a, b), (c, d)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
    [(a, d), (c, b)].map(|(incoming, mut stream)| {
        let (outgoing, queue) = mpsc::channel::<Vec<u8>>();
        thread::spawn(move || queue.into_iter().try_for_each(|bytes| stream.write_all(&bytes)));
        End { incoming, outgoing, pipelines, left_bytes: Cell::new(u64::MAX) }
    })
}

impl Channel for End {
    fn send(&self, message: &impl Serialize) -> io::Result<()> {
        let body = serde_json::to_vec(message)?;
        self.send_bytes(&[&body.len().to_le_bytes()[..], &body].concat())
    }

    fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        let mut length = 0_usize.to_le_bytes();
        self.receive_bytes(&mut length)?;
        let mut body = vec![0; usize::from_le_bytes(length)];
        self.receive_bytes(&mut body)?;
        Ok(serde_json::from_slice(&body)?)
    }

    fn send_bytes(&self, bytes: &[u8]) -> io::Result<()> {
        self.outgoing.send(bytes.into()).map_err(io::Error::other)
    }

    fn receive_bytes(&self, bytes: &mut [u8]) -> io::Result<()> {
        let left = self.left_bytes.get().checked_sub(bytes.len() as u64);
        self.left_bytes.set(left.ok_or(io::ErrorKind::ConnectionAborted)?);
        (&self.incoming).read_exact(bytes)
    }

    fn pipelines(&self) -> bool {
        self.pipelines
    }

    fn check_open(&self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
struct Notes {
    positions: Vec<(Position, bool)>,
    overwritten: Vec<u64>,
}

impl Ledger for Notes {
    fn admit(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn differs(&mut self, offset: u64, _: &[u8]) -> io::Result<()> {
        self.overwritten.push(offset / MIB);
        Ok(())
    }

    fn reached(&mut self, position: Position, is_checkpoint: bool) -> io::Result<()> {
        self.positions.push((position, is_checkpoint));
        Ok(())
    }
}

#[derive(Default)]
struct Sent {
    notes: Notes,
    sent_bytes: u64,
    read_chunks: u64,
    /// `None` if the round failed.
    changed_bytes: Option<u64>,
}

/// Runs a round from a position. The peer `is_current`, or of a release that neither pipelines nor stores positions.
fn copy(
    guest: &mut GuestDisk,
    to: &mut (impl WritableDisk + Send),
    from: Position,
    is_current: bool,
    cut_after: u64,
) -> Sent {
    let ([near, far], mut result) = (channels(is_current), Sent::default());
    let (start, lineage) = (Start::choose([from], &guest.known()), guest.known().len() as u64);
    let mut disks = [guest.capture(Some(lineage))];
    let mut round = Round::begin(lineage, Task::complete(false), &[start], &mut disks).unwrap();
    far.left_bytes.set(cut_after);
    let notes = &mut result.notes;
    thread::scope(|scope| {
        scope.spawn(move || while blocks::receive(&far, to, notes).is_ok() {});
        let mut report = |step| match step {
            Step::Sent(bytes) => result.sent_bytes += bytes,
            Step::Compared => result.read_chunks += 1,
            _ => {}
        };
        let mut sent = Ok(());
        while sent.is_ok() && round.next_leg(Duration::ZERO).is_some() {
            sent = blocks::send(
                &near,
                &mut round,
                &mut disks[0],
                is_current,
                Duration::default,
                &mut report,
            );
        }
        result.changed_bytes = sent.ok().map(|()| round.finish().totals.sent_bytes);
        drop(near);
    });
    result
}

#[test]
fn only_blocks_that_differ_are_sent_and_zeros_never() {
    for is_current in [true, false] {
        let (mut guest, mut to) = (GuestDisk::new(SIZE), Cached::new(SIZE));
        guest.write(0..36 * MIB, 1);
        to.contents = guest.contents().clone();
        for (range, word) in [(5000..5008, 2), (2 * MIB..2 * MIB + 8192, 0), (200 * MIB..SIZE, 3)] {
            guest.write(range, word);
        }
        to.contents.fill(38 * MIB..38 * MIB + 4096, 9);
        let mut run = || copy(&mut guest, &mut to, Position::default(), is_current, u64::MAX);
        let (mut first, second) = (run(), run());
        assert_eq!((first.sent_bytes, first.changed_bytes), (4096 + 512, Some(4 * 4096 + 512)));
        first.notes.overwritten.sort_unstable();
        assert_eq!(first.notes.overwritten, [0, 2, 38, 200]);
        assert_eq!(first.notes.positions.is_empty(), !is_current);
        assert_eq!((second.sent_bytes, second.changed_bytes), (0, Some(0)));
        assert!(to.contents == *guest.contents());
    }
}

#[test]
fn a_copy_continues_from_its_last_position_after_a_link_cut_or_a_power_cut() {
    for (loses_power, repeated) in [(false, 160), (true, 96)] {
        let (mut guest, mut to) = (GuestDisk::new(SIZE), Cached::new(SIZE));
        guest.write(0..200 * MIB, 1);
        let cut = copy(&mut guest, &mut to, Position::default(), true, 170 * MIB);
        assert_eq!((cut.changed_bytes, cut.notes.positions.len()), (None, 2));
        let (from, _) = *cut.notes.positions.iter().find(|it| it.1 == loses_power).unwrap();
        to.contents.fill(repeated * MIB..SIZE, 0);
        guest.write(0..MIB, 2);
        assert_eq!(copy(&mut guest, &mut to, from, true, u64::MAX).read_chunks, 201 - repeated);
        to.cut_power(0..0);
        assert!(to.contents == *guest.contents());
    }
}

#[test]
fn a_guess_spares_the_link_and_is_corrected_across_an_interruption() {
    let (mut guest, mut to) = (GuestDisk::new(SIZE), Cached::new(SIZE));
    let mut guess = Cached::new(190 * MIB);
    guest.write(0..192 * MIB, 1);
    guess.contents.fill(0..190 * MIB, 1);
    guess.contents.fill(100 * MIB..102 * MIB, 2);
    guest.write(MIB..3 * MIB, 0);
    let mut run = |from, cut_after| {
        let mut taken_bytes = 0;
        let admit = |bytes| {
            taken_bytes += bytes;
            Ok(())
        };
        let mut to = Guessing::new(&mut to, &mut guess, admit);
        (copy(&mut guest, &mut to, from, true, cut_after), taken_bytes)
    };
    let (cut, first_bytes) = run(Position::default(), MIB);
    assert_eq!(cut.changed_bytes, None);
    let (rest, later_bytes) = run(cut.notes.positions.last().unwrap().0, u64::MAX);
    assert_eq!((rest.sent_bytes, rest.changed_bytes), (4 * MIB, Some(4 * MIB)));
    assert_eq!(first_bytes + later_bytes, 188 * MIB, "all that the guest has not trimmed, once");
    assert!(rest.read_chunks < 100, "{}", rest.read_chunks);
    assert!(to.contents == *guest.contents());
}

#[test]
fn data_that_does_not_match_its_hash_or_lies_outside_is_not_written() {
    let mut to = Cached::new(SIZE);
    for (range, reason) in
        [((0, 512), "checksum"), ((SIZE, 512), "beyond the end"), ((0, SIZE), "too large")]
    {
        let [near, far] = channels(false);
        near.send(&json!({ "Compare": [range] })).unwrap();
        near.send_bytes(&[1; 32 + 1 + 512]).unwrap();
        let error = blocks::receive(&far, &mut to, &mut Notes::default()).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(to.contents.data(0..to.size()), []);
}
