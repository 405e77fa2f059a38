//! A lapse: the end of all leases of a VM's promise. `protocol/spec/lapses.py` proves when it may be undone.

use serde::{Deserialize, Serialize};

use crate::{ids::NodeId, time::Instant};

/// An arbiter, and a session that it has given this host.
pub(super) type Session = (NodeId, u64);

/// A VM's last lapse, as the guard remembers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Lapse {
    pub(super) at: Instant,
    /// Whether the VM has a lease again, or needs none.
    pub(super) is_over: bool,
    /// Whether the daemon has given up its permit. That makes the lapse final.
    pub(super) is_acknowledged: bool,
    /// `None` if it is final, or if a guard of release 0.3.0 has noted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) start: Option<Start>,
}

/// The state before the first of the lapses that are not final.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Start {
    /// The last lapse that is final.
    pub(super) follows: Option<Instant>,
    /// `None` if no single arbiter can tell whether the host was excused.
    pub(super) session: Option<Session>,
}

/// What the daemon learns of a lapse that is not final.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Suspension {
    pub(crate) follows: Option<Instant>,
    pub(crate) session: SessionState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SessionState {
    /// The arbiter has not answered since.
    Unknown,
    /// Nobody has excused this host, and the VM has its leases again.
    Intact,
    Ended,
}

impl Lapse {
    pub(super) fn new(at: Instant, last: Option<&Self>, session: Option<Session>) -> Self {
        let start = match last {
            Some(last) if !last.is_acknowledged => last.start,
            _ => Some(Start { follows: last.map(|it| it.at), session }),
        };
        Self { at, is_over: false, is_acknowledged: false, start }
    }

    /// The last final lapse, for the time after this one was undone.
    pub(super) fn undone(self) -> Option<Self> {
        let at = self.start?.follows?;
        Some(Self { at, is_over: true, is_acknowledged: true, start: None })
    }

    /// A promise with this arbiter has no lease.
    pub(super) fn note_arbiter(&mut self, arbiter: NodeId) {
        if let Some(start) = &mut self.start {
            start.session.take_if(|(it, _)| *it != arbiter);
        }
    }
}
