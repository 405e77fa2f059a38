//! A **model** of the queue in front of a link, which control messages share with migrations.
//!
//! Messages are sent one after the other and take their bytes from the capacity that migrations get. Migrations that
//! offer more than is left fill a buffer, and messages wait behind it.

use std::collections::HashMap;

use super::{
    MILLISECOND, SECOND,
    framing::{IDLE_TIMEOUT, KEEPALIVE_BYTES_PER_SEC},
    moves::STEP,
};

/// Time that a full buffer takes to drain.
const BUFFER: u64 = 50 * MILLISECOND;
/// Longest wait behind other messages. The transport drops a message after this time.
const LONGEST_WAIT: u64 = 2 * SECOND;

/// One link's queue. Times are in nanoseconds and rates in bytes per second.
#[derive(Debug, Clone, Default)]
pub(crate) struct LinkQueue {
    /// When the last accepted message will have been sent.
    busy_until: u64,
    /// Sending time of all accepted messages.
    accepted: u64,
    /// The part of that which had passed at the last step.
    passed: u64,
    stepped_at: u64,
    /// Time that the buffered data took to drain at the last step.
    buffered: u64,
    /// When each pair of a sending and a receiving host last exchanged a message. Only counted, never ordered.
    connections: HashMap<(usize, usize), u64>,
    keepalive_rate: f64,
    control_bytes: f64,
    /// `control_bytes` a second ago, and its growth in the second before.
    last_second: (f64, f64),
}

impl LinkQueue {
    /// Queues bytes of control traffic. Returns the time until they are sent, or `None` if they are dropped.
    pub(crate) fn send(&mut self, now: u64, bytes: u64, capacity: f64) -> Option<u64> {
        let rate = (capacity - self.keepalive_rate).max(1.0);
        let takes = (bytes as f64 / rate * SECOND as f64) as u64;
        let waits = self.busy_until.saturating_sub(now) + takes;
        if waits > LONGEST_WAIT {
            return None;
        }
        self.busy_until = now + waits;
        self.accepted += takes;
        self.control_bytes += bytes as f64;
        // Steps stop when nothing migrates, and the buffer then drains at the line rate.
        let drained = (now - self.stepped_at).saturating_sub(STEP);
        Some(waits + self.buffered.saturating_sub(drained))
    }

    /// Two hosts exchange a message, which keeps their connection open.
    pub(crate) fn connect(&mut self, now: u64, sender: usize, receiver: usize) {
        self.connections.insert((sender, receiver), now);
    }

    /// Once a second: closes idle and broken connections, and counts the pings of the others.
    pub(crate) fn keep_alive(&mut self, now: u64, works: impl Fn(usize, usize) -> bool) {
        self.connections
            .retain(|(from, to), used| now - *used <= IDLE_TIMEOUT && works(*from, *to));
        self.keepalive_rate = (self.connections.len() as u64 * KEEPALIVE_BYTES_PER_SEC) as f64;
        self.control_bytes += self.keepalive_rate;
        self.last_second = (self.control_bytes, self.control_bytes - self.last_second.0);
    }

    /// Begins a step of the fluids. Returns the rate that control traffic took in the last one.
    pub(crate) fn step(&mut self, now: u64, capacity: f64) -> f64 {
        let passed = self.accepted - self.busy_until.saturating_sub(now);
        let elapsed = (now - self.stepped_at).max(STEP);
        let share = (passed - self.passed) as f64 / elapsed as f64;
        self.buffered = self.buffered.saturating_sub(elapsed - STEP);
        (self.passed, self.stepped_at) = (passed, now);
        (self.keepalive_rate + share * (capacity - self.keepalive_rate).max(0.0)).min(capacity)
    }

    /// All traffic together offers a rate during this step.
    pub(crate) fn offer(&mut self, offered: f64, capacity: f64) {
        let growth = (offered / capacity.max(1.0) - 1.0) * STEP as f64;
        self.buffered = (self.buffered as f64 + growth).clamp(0.0, BUFFER as f64) as u64;
    }

    /// Production traffic has no rate limit, so it fills the buffer as soon as the link is full.
    pub(crate) fn fill(&mut self) {
        self.buffered = BUFFER;
    }

    /// Rate of control traffic in the last whole second.
    pub(crate) fn control_rate(&self) -> f64 {
        self.last_second.1
    }

    /// Wire bytes of control traffic so far.
    pub(crate) fn control_bytes(&self) -> f64 {
        self.control_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One byte per microsecond.
    const CAPACITY: f64 = 1e6;

    #[test]
    fn messages_wait_for_each_other_until_they_are_too_old() {
        let mut queue = LinkQueue::default();
        assert_eq!(queue.send(0, 1_000_000, CAPACITY), Some(SECOND));
        assert_eq!(queue.send(0, 500_000, CAPACITY), Some(1500 * MILLISECOND));
        assert_eq!(queue.send(0, 750_000, CAPACITY), None);
        assert_eq!(queue.send(SECOND, 750_000, CAPACITY), Some(1250 * MILLISECOND));
    }

    #[test]
    fn messages_take_their_bytes_from_the_steps_in_which_they_are_sent() {
        let mut queue = LinkQueue::default();
        queue.send(0, 15_000, CAPACITY);
        let taken = [1, 2, 3].map(|step| queue.step(step * STEP, CAPACITY));
        assert_eq!(taken, [CAPACITY, CAPACITY / 2.0, 0.0]);
    }

    #[test]
    fn messages_wait_behind_data_only_while_the_link_is_overloaded() {
        let mut queue = LinkQueue::default();
        let mut now = 0;
        let mut wait_after = |steps, load: f64| {
            for _ in 0..steps {
                now += STEP;
                queue.step(now, CAPACITY);
                queue.offer(load * CAPACITY, CAPACITY);
            }
            queue.send(now, 0, CAPACITY).unwrap() / MILLISECOND
        };
        let waits =
            [(9, 0.95), (4, 1.5), (99, 1.5), (2, 0.5)].map(|(steps, load)| wait_after(steps, load));
        assert_eq!(waits, [0, 20, 50, 40]);
        assert_eq!(queue.send(now + SECOND, 0, CAPACITY), Some(0));
    }

    #[test]
    fn only_open_connections_are_pinged() {
        let mut queue = LinkQueue::default();
        for (at, receiver) in [(0, 1), (20, 2), (20, 3)] {
            queue.connect(at * SECOND, 0, receiver);
        }
        queue.keep_alive(40 * SECOND, |_, receiver| receiver != 3);
        assert_eq!(queue.step(40 * SECOND, CAPACITY), KEEPALIVE_BYTES_PER_SEC as f64);
    }
}
