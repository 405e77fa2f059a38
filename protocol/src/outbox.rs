//! Queues the node's outputs, and holds back those that depend on a journal write until it is durable.

use alloc::{collections::VecDeque, string::String};
use core::{mem, time::Duration};

use crate::{
    config::Config,
    effects::Effects,
    ids::MoveId,
    journal,
    output::{NoticeKind, Output},
    planted::Bug,
    texts::Status,
    time::Instant,
};

/// A write that is pending for so long counts as failed: far longer than a busy disk takes, far shorter than a start
/// may take.
const HANGS_AFTER: Duration = Duration::from_secs(5);
/// After a longer pause between two steps the daemon itself was frozen, and the journal's answer may be queued.
const FROZEN_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Hash)]
pub(crate) struct Outbox {
    outputs: VecDeque<Output>,
    /// Each with the number of the write that it waits for.
    held: VecDeque<(u64, Output)>,
    written: u64,
    durable: u64,
    /// Since when the pending writes have made no progress.
    pending_since: Instant,
    hangs: bool,
    /// Whether the driver has reported that the journal cannot be written.
    has_failed: bool,
}

impl Outbox {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            outputs: VecDeque::new(),
            held: VecDeque::new(),
            written: 0,
            durable: 0,
            pending_since: now,
            hangs: false,
            has_failed: false,
        }
    }

    /// Queues the effects of one step.
    pub(crate) fn push(&mut self, now: Instant, mut fx: Effects, config: &Config) {
        for (bug, is_decided) in [(Bug::BeginningUnwritten, false), (Bug::DecisionUnwritten, true)]
        {
            if config.planted(bug) {
                fx.changes.retain(|change| !journal::is_departure(change, is_decided));
            }
        }
        for id in fx.dropped {
            self.held.retain(|(_, output)| !prepares(output, id));
        }
        self.outputs.extend(fx.now);
        if !fx.changes.is_empty() {
            if self.durable >= self.written {
                self.pending_since = now;
            }
            self.written += 1;
            self.outputs.push_back(Output::Persist { sequence: self.written, changes: fx.changes });
        }
        if self.durable >= self.written {
            self.outputs.extend(fx.after_durable);
        } else {
            let sequence = self.written;
            self.held.extend(fx.after_durable.into_iter().map(|output| (sequence, output)));
        }
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The number of the last write.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    pub(crate) fn is_durable(&self, sequence: u64) -> bool {
        sequence <= self.durable
    }

    /// Releases what waited for the writes up to `sequence`. Returns whether that ends a hang.
    pub(crate) fn durable(&mut self, now: Instant, sequence: u64) -> bool {
        let has_progressed = sequence > self.durable;
        if has_progressed {
            (self.durable, self.pending_since) = (sequence, now);
        }
        let ready = self.held.iter().take_while(|(wanted, _)| *wanted <= self.durable).count();
        self.outputs.extend(self.held.drain(..ready).map(|(_, output)| output));
        has_progressed && mem::take(&mut self.hangs)
    }

    /// The driver has reported whether the journal can be written.
    pub(crate) fn journal_answered(&mut self, now: Instant, has_failed: bool) {
        (self.pending_since, self.hangs, self.has_failed) = (now, false, has_failed);
    }

    /// Raises an alarm, and returns the reason, when a write has been pending for too long.
    pub(crate) fn detect_hang(
        &mut self,
        now: Instant,
        stepped_at: Instant,
        fx: &mut Effects,
    ) -> Option<String> {
        if now.since(stepped_at) > FROZEN_AFTER {
            self.pending_since = now;
        }
        let waits = self.durable < self.written && !self.hangs && !self.has_failed;
        if !waits || now.since(self.pending_since) <= HANGS_AFTER {
            return None;
        }
        (self.pending_since, self.hangs) = (now, true);
        let reason = Status::WritePending { seconds: HANGS_AFTER.as_secs() }.text();
        let text = Status::JournalHangs { reason: &reason }.text();
        fx.notice(NoticeKind::Alarm, text);
        Some(reason)
    }

    /// Whether the start of a migration still waits for the journal.
    pub(crate) fn holds_start(&self, id: MoveId) -> bool {
        self.held.iter().any(|(_, output)| starts(output, id))
    }

    pub(crate) fn withdraw(&mut self, id: MoveId) {
        self.held.retain(|(_, output)| !starts(output, id));
    }

    /// Whether the preparation of an arrival still waits for the journal.
    pub(crate) fn holds_preparation(&self, id: MoveId) -> bool {
        self.held.iter().any(|(_, output)| prepares(output, id))
    }
}

/// A shut-off VM's migration starts by undefining it.
fn starts(output: &Output, attempt: MoveId) -> bool {
    matches!(output, Output::BeginMove { id, .. } | Output::Forget { id } if *id == attempt)
}

fn prepares(output: &Output, attempt: MoveId) -> bool {
    matches!(output, Output::PrepareArrival { id, .. } if *id == attempt)
}
