//! Flow control of one connection. A slow peer is sent fewer messages, and keeps its connection.

use std::{
    collections::VecDeque,
    mem,
    time::{Duration, Instant},
};

use super::{Frame, Limits, keepalive};

pub(super) struct Window {
    size: usize,
    keepalive: Duration,
    overdue_after: Duration,
    /// When each unacknowledged message was sent.
    in_flight: VecDeque<Instant>,
    /// Messages received since the last frame was sent.
    received: u32,
    /// `None` until the stream is open.
    sent_at: Option<Instant>,
}

impl Window {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            size: limits.in_flight,
            keepalive: keepalive(limits),
            // An acknowledgement may wait for the next keepalive.
            overdue_after: limits.direct_timeout + keepalive(limits),
            in_flight: VecDeque::new(),
            received: 0,
            sent_at: None,
        }
    }

    pub(super) fn open(&mut self, now: Instant) {
        self.sent_at = Some(now);
    }

    pub(super) fn is_open(&self) -> bool {
        self.sent_at.is_some()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// `None` if the peer is too far behind.
    pub(super) fn send(&mut self, now: Instant, message: Vec<u8>) -> Option<Frame> {
        let is_overdue = self.in_flight.front().is_some_and(|at| now - *at > self.overdue_after);
        if is_overdue || self.in_flight.len() >= self.size {
            return None;
        }
        self.in_flight.push_back(now);
        Some(self.frame(now, message))
    }

    pub(super) fn receive(&mut self, frame: &Frame) {
        self.in_flight.drain(..self.in_flight.len().min(frame.acknowledged as usize));
        self.received = self.received.saturating_add((!frame.message.is_empty()).into());
    }

    /// A keepalive, if nothing was sent for a while or the peer's window is filling.
    pub(super) fn due(&mut self, now: Instant) -> Option<Frame> {
        let is_idle = now - self.sent_at? >= self.keepalive;
        (is_idle || self.received as usize > self.size / 8).then(|| self.frame(now, Vec::new()))
    }

    fn frame(&mut self, now: Instant, message: Vec<u8>) -> Frame {
        self.sent_at = Some(now);
        Frame { acknowledged: mem::take(&mut self.received), message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn pair(now: Instant) -> [Window; 2] {
        [(); 2].map(|()| {
            let mut window = Window::new(&Limits::default());
            assert_eq!(window.due(now + SECOND), None);
            window.open(now);
            window
        })
    }

    #[test]
    fn only_an_idle_connection_has_keepalives() {
        let mut now = Instant::now();
        let [mut a, mut b] = pair(now);
        for _ in 0..100 {
            now += SECOND / 2;
            assert_eq!((a.due(now), b.due(now)), (None, None));
            b.receive(&a.send(now, vec![1]).unwrap());
            a.receive(&b.send(now, vec![2]).unwrap());
        }
        b.receive(&a.due(now + SECOND).unwrap());
        assert_eq!(b.due(now + SECOND), Some(Frame { acknowledged: 0, message: vec![] }));
        assert_eq!((a.in_flight(), b.in_flight()), (0, 0));
    }

    #[test]
    fn a_peer_that_is_behind_gets_no_message_until_it_acknowledges() {
        for (count, delay) in [(64, Duration::ZERO), (1, SECOND * 4)] {
            let now = Instant::now();
            let [mut a, mut b] = pair(now);
            (0..count).for_each(|_| b.receive(&a.send(now, vec![1]).unwrap()));
            assert_eq!(a.send(now + delay, vec![1]), None);
            a.receive(&b.due(now + delay).unwrap());
            assert!(a.send(now + delay, vec![1]).is_some());
            a.receive(&Frame { acknowledged: u32::MAX, message: vec![] });
            assert_eq!(a.in_flight(), 0);
        }
    }
}
