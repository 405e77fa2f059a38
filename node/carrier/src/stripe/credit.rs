//! How much a peer may send on a substream before the local socket has taken it.
//!
//! A substream begins with little credit and earns more by draining, like a TCP window; all substreams of a
//! move draw on one pool, and each always keeps a floor: so memory is bounded, and one that is never drained
//! does not stop the others.
//!
//! Credit cannot be taken back, and a disk's copy keeps its credit once it is idle. So the pool counts the bytes that wait
//! here against its windows, and unused credit only against a far higher limit.

use std::collections::VecDeque;

use crate::{
    Channel,
    wire::{Header, Kind},
};

/// What every substream begins with, in raw bytes.
pub(crate) const INITIAL_CREDIT: u64 = 256 * 1024;
/// The credit for each byte that a substream has drained. It has the usual window after two round trips.
const GROWTH: u64 = 16;
/// What every substream may always have outstanding.
const FLOOR: u64 = 64 * 1024;

/// The most credit of all substreams together, beyond their floors.
const MOST_OUTSTANDING: u64 = 4 * Channel::MAX_WINDOW_BYTES;

/// The credit of all substreams of a move. None gets more while two windows wait for the local sockets.
#[derive(Debug)]
pub(crate) struct Pool {
    /// Granted and not consumed.
    outstanding: u64,
    /// The part of that which has arrived.
    waiting: u64,
    window: u64,
}

impl Default for Pool {
    fn default() -> Self {
        Self { outstanding: 0, waiting: 0, window: Channel::WINDOW_BYTES }
    }
}

impl Pool {
    /// The most that one substream may have outstanding.
    pub(crate) fn window(&self) -> u64 {
        self.window
    }

    pub(crate) fn set_window(&mut self, bytes: u64) {
        self.window = bytes.clamp(Channel::WINDOW_BYTES, Channel::MAX_WINDOW_BYTES);
    }
}

/// The receiving side's account of one substream, in raw bytes since it began.
#[derive(Debug)]
pub(crate) struct Credit {
    limit: u64,
    received: u64,
    consumed: u64,
    /// The sizes of the offered blocks whose patches have not arrived.
    offered: VecDeque<u32>,
}

impl Credit {
    /// The account of a new substream.
    pub(crate) fn open(pool: &mut Pool) -> Self {
        pool.outstanding += INITIAL_CREDIT;
        Self { limit: INITIAL_CREDIT, received: 0, consumed: 0, offered: VecDeque::new() }
    }

    /// Notes a `Data`, `Offer` or `Patch` frame; says whether the peer was allowed to send it. An offer takes the
    /// credit for its whole block, which covers the patch.
    pub(crate) fn admit(&mut self, header: &Header, pool: &mut Pool) -> bool {
        match header.kind {
            Kind::Patch => self.offered.pop_front().is_some_and(|size| header.raw_len <= size),
            Kind::Offer => {
                self.offered.push_back(header.raw_len);
                self.receive(header.raw_len.into(), pool)
            }
            _ => self.receive(header.raw_len.into(), pool),
        }
    }

    /// Whether the stream may end here: no offered block is incomplete.
    pub(crate) fn admits_end(&self) -> bool {
        self.offered.is_empty()
    }

    fn receive(&mut self, bytes: u64, pool: &mut Pool) -> bool {
        let allowed = self.received + bytes <= self.limit;
        if allowed {
            self.received += bytes;
            pool.waiting += bytes;
        }
        allowed
    }

    /// Notes bytes that were received and that the local socket took; returns a new limit if there is one to tell the peer.
    pub(crate) fn consume(&mut self, bytes: u64, pool: &mut Pool) -> Option<u64> {
        self.consumed += bytes;
        pool.outstanding -= bytes;
        pool.waiting -= bytes;
        let window = (GROWTH * self.consumed).clamp(INITIAL_CREDIT, pool.window);
        let wanted = (self.consumed + window).saturating_sub(self.limit);
        let floor = (self.consumed + FLOOR).saturating_sub(self.limit);
        let room = (2 * pool.window).saturating_sub(pool.waiting + self.limit - self.received);
        let grant =
            wanted.min(room).min(MOST_OUTSTANDING.saturating_sub(pool.outstanding)).max(floor);
        self.limit += grant;
        pool.outstanding += grant;
        (grant > 0).then_some(self.limit)
    }

    /// The limit that the peer should know.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Gives what is outstanding back to the pool.
    pub(crate) fn close(self, pool: &mut Pool) {
        pool.outstanding -= self.limit - self.consumed;
        pool.waiting -= self.received - self.consumed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CEILING: u64 = Channel::WINDOW_BYTES;
    const POOL: u64 = 2 * CEILING;

    #[test]
    fn draining_earns_credit_up_to_the_ceiling() {
        let mut pool = Pool::default();
        let mut credit = Credit::open(&mut pool);
        for _ in 0..1_000 {
            assert!(credit.receive(65_536, &mut pool));
            credit.consume(65_536, &mut pool);
        }
        assert_eq!(credit.limit() - credit.consumed, CEILING);
        pool.set_window(u64::MAX);
        for _ in 0..3_000 {
            assert!(credit.receive(65_536, &mut pool));
            credit.consume(65_536, &mut pool);
        }
        assert_eq!(credit.limit() - credit.consumed, Channel::MAX_WINDOW_BYTES);
        credit.close(&mut pool);
        assert_eq!(pool.outstanding, 0);
    }

    /// A substream that has drained enough to earn all that it can get.
    fn drained(pool: &mut Pool) -> Credit {
        let mut credit = Credit::open(pool);
        for _ in 0..1_000 {
            assert!(credit.receive(65_536, pool));
            credit.consume(65_536, pool);
        }
        credit
    }

    #[test]
    fn stuck_substreams_are_bounded_and_leave_the_others_their_floor() {
        let mut pool = Pool::default();
        for _ in 0..4 {
            let mut stuck = drained(&mut pool);
            assert!(stuck.receive(stuck.limit - stuck.received, &mut pool));
        }
        assert!(pool.outstanding <= POOL + 5 * INITIAL_CREDIT);
        let flowing = drained(&mut pool);
        assert_eq!(flowing.limit - flowing.consumed, FLOOR);
    }

    #[test]
    fn idle_disks_leave_the_memory_its_window() {
        let mut pool = Pool::default();
        pool.set_window(5 * CEILING);
        let _disks = [(); 3].map(|()| drained(&mut pool));
        pool.set_window(CEILING);
        let memory = drained(&mut pool);
        assert_eq!(memory.limit - memory.consumed, CEILING);
    }

    #[test]
    fn a_peer_cannot_collect_credit_without_end() {
        let mut pool = Pool::default();
        pool.set_window(u64::MAX);
        let _idle = [(); 64].map(|()| drained(&mut pool));
        assert!(pool.outstanding <= MOST_OUTSTANDING + 64 * FLOOR);
    }

    #[test]
    fn more_than_the_limit_is_noticed() {
        let mut credit = Credit::open(&mut Pool::default());
        assert!(!credit.receive(INITIAL_CREDIT + 1, &mut Pool::default()));
    }
}
