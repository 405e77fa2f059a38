//! How much a peer may send on a substream before the local socket has taken it.
//!
//! A substream begins with little credit and earns more by draining, like a TCP window; all substreams of a
//! move draw on one pool, and each always keeps a floor: so memory is bounded, and one that is never drained
//! does not stop the others.

use std::collections::VecDeque;

use crate::{
    Channel,
    wire::{Header, Kind},
};

/// What every substream begins with, in raw bytes.
pub(crate) const INITIAL_CREDIT: u64 = 256 * 1024;
/// What every substream may always have outstanding.
const FLOOR: u64 = 64 * 1024;

/// What all substreams of a move have outstanding: beyond their floors, at most two windows.
#[derive(Debug)]
pub(crate) struct Pool {
    outstanding: u64,
    window: u64,
}

impl Default for Pool {
    fn default() -> Self {
        Self { outstanding: 0, window: Channel::WINDOW_BYTES }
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
    pub(crate) fn admit(&mut self, header: &Header) -> bool {
        match header.kind {
            Kind::Patch => self.offered.pop_front().is_some_and(|size| header.raw_len <= size),
            Kind::Offer => {
                self.offered.push_back(header.raw_len);
                self.receive(header.raw_len.into())
            }
            _ => self.receive(header.raw_len.into()),
        }
    }

    /// Whether the stream may end here: no offered block is incomplete.
    pub(crate) fn admits_end(&self) -> bool {
        self.offered.is_empty()
    }

    fn receive(&mut self, bytes: u64) -> bool {
        let allowed = self.received + bytes <= self.limit;
        if allowed {
            self.received += bytes;
        }
        allowed
    }

    /// Notes bytes that were received and that the local socket took; returns a new limit if there is one to tell the peer.
    pub(crate) fn consume(&mut self, bytes: u64, pool: &mut Pool) -> Option<u64> {
        self.consumed += bytes;
        pool.outstanding -= bytes;
        let window = (2 * self.consumed).clamp(INITIAL_CREDIT, pool.window);
        let wanted = (self.consumed + window).saturating_sub(self.limit);
        let floor = (self.consumed + FLOOR).saturating_sub(self.limit);
        let grant = wanted.min((2 * pool.window).saturating_sub(pool.outstanding)).max(floor);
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
            assert!(credit.receive(65_536));
            credit.consume(65_536, &mut pool);
        }
        assert_eq!(credit.limit() - credit.consumed, CEILING);
        pool.set_window(u64::MAX);
        for _ in 0..3_000 {
            assert!(credit.receive(65_536));
            credit.consume(65_536, &mut pool);
        }
        assert_eq!(credit.limit() - credit.consumed, Channel::MAX_WINDOW_BYTES);
        credit.close(&mut pool);
        assert_eq!(pool.outstanding, 0);
    }

    #[test]
    fn stuck_substreams_are_bounded_and_leave_the_others_their_floor() {
        let mut pool = Pool::default();
        let mut stuck: Vec<Credit> = (0..4).map(|_| Credit::open(&mut pool)).collect();
        for credit in &mut stuck {
            credit.consume(CEILING.min(credit.limit), &mut pool);
            for _ in 0..1_000 {
                let step = (credit.limit - credit.consumed).min(65_536);
                credit.consume(step, &mut pool);
            }
        }
        assert!(pool.outstanding <= POOL + 5 * INITIAL_CREDIT);
        let mut flowing = Credit::open(&mut pool);
        for _ in 0..100 {
            let room = flowing.limit - flowing.consumed;
            assert!(room >= FLOOR);
            flowing.consume(room, &mut pool);
        }
    }

    #[test]
    fn more_than_the_limit_is_noticed() {
        let mut credit = Credit::open(&mut Pool::default());
        assert!(!credit.receive(INITIAL_CREDIT + 1));
    }
}
