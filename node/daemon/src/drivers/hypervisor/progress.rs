//! Asks the hypervisor how far each move is, and keeps it from sending in bursts.
//!
//! The carrier compresses: what a hypervisor may send is the share times what a byte on the wire holds.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use lifeboat_hypervisor::Hypervisor;
use lifeboat_protocol::{
    Incarnation, Input, MoveId, input::DepartureEvent, pause::FIRST_PAUSE_MS, vm::Progress,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::debug;

use super::{
    convert,
    last_pages::{Flow, LastPages},
};

/// Bytes on the wire after which it is seen anew how much they hold: some blocks.
const COMPARED_EVERY: u64 = 256 * 1024;

/// Seconds before its end from which on the first pass is limited. Before that the hypervisor does not think of
/// the pause, and memory that compresses well by turns would be held up.
const ENDS_WITHIN: u64 = 2;

const OVERDUE_AFTER: Duration = Duration::from_secs(1);
const SLOW_ANSWER: Duration = Duration::from_millis(100);
/// A slow answer is followed by a pause so many times as long.
const RESTS_PER_ANSWER: u32 = 3;

/// libvirt limits rates in whole MiB per second.
pub(crate) const GRAIN: u64 = 1 << 20;

/// A question about a move.
pub(crate) struct Asked {
    pub(crate) id: MoveId,
    /// Bytes that its carrier has put on the wire.
    pub(crate) wire: u64,
    /// What it may put on the wire, bytes per second.
    pub(crate) share: u64,
    /// The most that its hypervisor shall send if nothing of that is compressed, bytes per second.
    pub(crate) most: u64,
    /// Whether its guest goes ahead of its memory: then it is not to switch over, and until it has gone next to nothing
    /// may flow.
    pub(crate) post_copy: bool,
    /// Whether its guest stands still already.
    pub(crate) is_paused: bool,
    pub(crate) pause: Pause,
}

/// How long a guest may stand still while its last pages are sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pause {
    /// By its policy, milliseconds.
    pub(crate) longest_ms: u64,
    /// Whether it did not converge with less.
    pub(crate) escalated: bool,
}

/// What was set for a move, and what that went by.
#[derive(Debug, Clone, Copy)]
struct Limit {
    /// Bytes per second; `None` before anything was set.
    set: Option<u64>,
    /// The longest pause that its hypervisor was told, milliseconds; zero if that is not known.
    pause_ms: u64,
    /// Bytes that the hypervisor had sent, and that the carrier had put on the wire, when they were last compared.
    counted: (u64, u64),
    /// Bytes of the hypervisor in a thousand on the wire.
    squeezed: u64,
    /// The pass in which they were last compared, and the one in which the bytes behind `squeezed` began.
    passes: (u32, u32),
    flow: Flow,
}

impl Limit {
    const NONE: Self = Self {
        set: None,
        pause_ms: 0,
        counted: (0, 0),
        squeezed: 1000,
        passes: (0, 0),
        flow: Flow::NONE,
    };

    /// Of a move that may have got a limit from a former life of this daemon: it has to be raised.
    const NOT_KNOWN: Self = Self { set: Some(0), ..Self::NONE };

    /// What the hypervisor may send where `most` may go on the wire.
    fn for_share(&mut self, most: u64, sent: u64, wire: u64, pass: u32) -> u64 {
        let new = (sent.saturating_sub(self.counted.0), wire.saturating_sub(self.counted.1));
        if new.1 >= COMPARED_EVERY {
            self.squeezed = (new.0.saturating_mul(1000) / new.1).max(1000);
            (self.counted, self.passes) = ((sent, wire), (pass, self.passes.0));
        }
        most.saturating_mul(self.squeezed) / 1000
    }

    /// As `squeezed`, if that was measured on rewritten pages alone. The first pass says nothing about those: the
    /// destination may have had most of it.
    fn squeezed_when_rewritten(&self) -> u64 {
        if self.passes.1 > 1 { self.squeezed } else { 1000 }
    }

    /// What a hypervisor that measures has to be told to be the longest pause, if that is another one now. It begins the
    /// switchover when it could send the rest in that time at its rate, which is limited to `most`; while that is
    /// raised or lowered, to the higher one. What is left may be compressed less than what it sent last, and flows
    /// at no more than the `share` then. Only of what is rewritten again and again it is known how much it is.
    fn pause_for(&self, most: u64, share: u64, pause: Pause) -> Option<u64> {
        let set = self.set.filter(|set| *set > 0)?;
        let most = set.max(most).next_multiple_of(GRAIN);
        let wanted = match pause.escalated {
            true => pause.longest_ms,
            false => pause.longest_ms.saturating_mul(share) / most,
        };
        let wanted = wanted.max(pause.longest_ms.min(FIRST_PAUSE_MS));
        self.if_another(wanted)
    }

    fn if_another(&self, pause_ms: u64) -> Option<u64> {
        (pause_ms.abs_diff(self.pause_ms) > self.pause_ms / 10).then_some(pause_ms)
    }

    /// Whether the hypervisor has to be told to send no more than `most`.
    fn is_due(&self, pass: u32, remaining: u64, most: u64) -> bool {
        // Before the first pass begins nothing is counted as remaining.
        let may_end = pass > 1 || (1..most.saturating_mul(ENDS_WITHIN)).contains(&remaining);
        let is_off = self.set.is_none_or(|set| set.abs_diff(most) > most / 10);
        // One that was set too early would hold up the whole pass.
        (may_end || self.set.is_some()) && is_off
    }
}

/// A newer question about a migration replaces the one that waits. Otherwise a slow hypervisor would fall ever further
/// behind, and be given outdated limits.
async fn next_question(
    asked: &mut UnboundedReceiver<Asked>,
    waiting: &mut VecDeque<Asked>,
) -> Option<Asked> {
    while waiting.is_empty() || !asked.is_empty() {
        let new = asked.recv().await?;
        match waiting.iter_mut().find(|it| it.id == new.id) {
            Some(old) => *old = new,
            None => waiting.push_back(new),
        }
    }
    waiting.pop_front()
}

/// Passes the questions on to [`answer`]. While that is overdue, reports the carrier's counts alone, so that a slow
/// hypervisor is not taken for a stalled migration.
pub(super) async fn serve(
    hypervisor: Arc<dyn Hypervisor>,
    mut asked: UnboundedReceiver<Asked>,
    inputs: UnboundedSender<Input>,
    incarnation: Incarnation,
) {
    let ((ask, questions), (reply, mut replies)) = (unbounded_channel(), unbounded_channel());
    let mut answering = tokio::spawn(answer(hypervisor, questions, reply, incarnation));
    let mut open_since: BTreeMap<MoveId, Instant> = BTreeMap::new();
    loop {
        let (id, event) = tokio::select! {
            question = asked.recv() => {
                let Some(question @ Asked { id, wire, .. }) = question else { return };
                let since = open_since.entry(id).or_insert_with(Instant::now);
                if ask.send(question).is_ok() && since.elapsed() < OVERDUE_AFTER {
                    continue;
                }
                *since = Instant::now();
                (id, DepartureEvent::Sent(wire))
            }
            _ = &mut answering => return,
            Some((id, event)) = replies.recv() => {
                open_since.remove(&id);
                (id, event)
            }
        };
        if inputs.send(Input::Departure(id, event)).is_err() {
            return;
        }
    }
}

/// Answers one question after the other, apart from the daemon's loop: a hypervisor may take its time.
/// The moves of this daemon's `incarnation` begin without a limit.
async fn answer(
    hypervisor: Arc<dyn Hypervisor>,
    mut asked: UnboundedReceiver<Asked>,
    replies: UnboundedSender<(MoveId, DepartureEvent)>,
    incarnation: Incarnation,
) {
    let mut limits: BTreeMap<MoveId, Limit> = BTreeMap::new();
    let mut waiting = VecDeque::new();
    while let Some(Asked { id, wire, share, most, post_copy, is_paused, pause }) =
        next_question(&mut asked, &mut waiting).await
    {
        let (vm, began) = (convert::hypervisor_id(id.vm), Instant::now());
        let event = match hypervisor.progress(vm).await {
            Ok(Some(found)) => {
                let limit =
                    limits.entry(id).or_insert_with(|| match incarnation == id.incarnation {
                        true => Limit::NONE,
                        false => Limit::NOT_KNOWN,
                    });
                let most = limit.for_share(most, found.sent, wire, found.pass);
                let flows = limit.flow.rate(Instant::now(), found.sent);
                let pause_ms = match found.switchover_bandwidth {
                    None => limit.pause_for(most, share, pause).filter(|_| !post_copy),
                    // Until something is sent the bandwidth may yet be refused.
                    Some(_) if found.sent == 0 || is_paused => None,
                    Some(bandwidth) => {
                        let last = LastPages {
                            share,
                            flows,
                            squeezed: limit.squeezed_when_rewritten(),
                            pass: found.pass,
                            pause,
                        };
                        limit.if_another(last.limit_ms(bandwidth))
                    }
                };
                if let Some(pause_ms) = pause_ms {
                    match hypervisor.set_max_downtime(vm, pause_ms).await {
                        Ok(()) => limit.pause_ms = pause_ms,
                        Err(error) => debug!(vm = %id.vm, %error, "cannot set the downtime limit"),
                    }
                }
                if !post_copy && found.pass > 0 && limit.is_due(found.pass, found.remaining, most) {
                    match hypervisor.limit_rate(vm, most).await {
                        Ok(()) => limit.set = Some(most),
                        Err(error) => {
                            debug!(vm = %id.vm, %error, "cannot limit the rate of a migration")
                        }
                    }
                }
                DepartureEvent::Progress(Progress {
                    remaining: found.remaining,
                    sent: found.sent,
                    wire,
                    dirty_rate: found.dirty_rate.unwrap_or(0),
                    pass: found.pass,
                    rewritten_counted: found.rewritten_counted,
                })
            }
            Ok(None) => {
                limits.remove(&id);
                DepartureEvent::Sent(wire)
            }
            // What was set is still in force.
            Err(_) => DepartureEvent::Sent(wire),
        };
        if replies.send((id, event)).is_err() {
            return;
        }
        if waiting.is_empty() && began.elapsed() > SLOW_ANSWER {
            // Questions without a pause would take the processor from the migration.
            tokio::time::sleep((began.elapsed() * RESTS_PER_ANSWER).min(OVERDUE_AFTER)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_newest_question_about_each_migration_is_answered() {
        use lifeboat_protocol::{NodeId, VmId};
        let ((ask, mut asked), mut waiting) =
            (tokio::sync::mpsc::unbounded_channel(), VecDeque::new());
        for (vm, wire) in [(1, 10), (2, 20), (1, 30)] {
            let id = MoveId {
                vm: VmId([vm; 16]),
                source: NodeId(1),
                incarnation: Incarnation(1),
                attempt: 1,
            };
            let pause = Pause { longest_ms: 1, escalated: false };
            ask.send(Asked {
                id,
                wire,
                share: 0,
                most: 0,
                post_copy: false,
                is_paused: false,
                pause,
            })
            .unwrap();
        }
        drop(ask);
        for wire in [Some(30), Some(20), None] {
            assert_eq!(next_question(&mut asked, &mut waiting).await.map(|it| it.wire), wire);
        }
    }

    #[test]
    fn a_limit_follows_what_changes_much() {
        let due = |set, most| Limit { set, ..Limit::NONE }.is_due(2, 5000, most);
        assert!(due(None, 1000) && due(Some(1000), 1200) && due(Some(1000), 0));
        assert!(!due(Some(1000), 1050) && !due(Some(0), 0));
    }

    #[test]
    fn a_first_pass_is_limited_at_its_end_only() {
        let limit = Limit::NONE;
        assert!(!limit.is_due(1, 0, 1000), "it has not begun");
        assert!(!limit.is_due(1, 5000, 1000) && limit.is_due(1, 1500, 1000));
        let limit = Limit { set: Some(100), ..limit };
        assert!(limit.is_due(1, 5000, 1000), "what was set is raised");
        assert!(Limit::NOT_KNOWN.is_due(1, 5000, 1000), "so is what may have been set");
    }

    #[test]
    fn a_long_pause_is_allowed_for_what_is_left_at_the_share() {
        const MIB: u64 = 1 << 20;
        let pause = Pause { longest_ms: 4000, escalated: false };
        let limit = Limit::NONE;
        assert_eq!(limit.pause_for(10 * MIB, 8 * MIB, pause), None, "it sends as much as it likes");
        let limit = Limit { set: Some(10 * MIB), ..limit };
        assert_eq!(limit.pause_for(10 * MIB, 8 * MIB, pause), Some(3200));
        assert_eq!(
            limit.pause_for(40 * MIB, 8 * MIB, pause),
            Some(800),
            "it is about to be faster"
        );
        assert_eq!(limit.pause_for(1000 * MIB, 8 * MIB, pause), Some(300), "as at its beginning");
        let told = Limit { pause_ms: 3000, ..limit };
        assert_eq!(told.pause_for(10 * MIB, 8 * MIB, pause), None, "that is about the same");
        let escalated = Pause { escalated: true, ..pause };
        assert_eq!(limit.pause_for(40 * MIB, 8 * MIB, escalated), Some(4000));
        let short = Pause { longest_ms: 250, ..pause };
        assert_eq!(limit.pause_for(10 * MIB, 8 * MIB, short), Some(250));
    }

    #[test]
    fn what_is_compressed_may_be_sent_faster() {
        const MIB: u64 = 1 << 20;
        let mut limit = Limit::NONE;
        assert_eq!(limit.for_share(1000, 0, 0, 1), 1000);
        assert_eq!(limit.for_share(1000, 4 * MIB, MIB, 1), 4000);
        assert_eq!(limit.for_share(1000, 5 * MIB, 2 * MIB, 1), 1000);
        assert_eq!(limit.for_share(1000, 9 * MIB, 2 * MIB + 10, 1), 1000, "too little to tell");
    }

    #[test]
    fn a_pause_does_not_count_on_the_savings_of_the_first_pass() {
        const MIB: u64 = 1 << 20;
        let mut limit = Limit::NONE;
        let mut after = |sent, wire, pass| {
            (limit.for_share(1000, sent * MIB, wire * MIB, pass), limit.squeezed_when_rewritten())
        };
        assert_eq!(after(20, 1, 1), (20_000, 1000));
        assert_eq!(after(40, 2, 3), (20_000, 1000), "most of that may be of the first pass");
        assert_eq!(after(43, 3, 3), (3000, 3000));
        assert_eq!(after(44, 4, 4), (1000, 1000));
    }
}
