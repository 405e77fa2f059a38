//! What happened lately, for `lifeboat events` and the log.

use std::{
    collections::VecDeque,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use lifeboat_protocol::output::{Notice, NoticeKind};
use tokio::sync::broadcast;
use tracing::{Level, error, info, warn};

use crate::{api::EventInfo, legible};

/// Events remembered.
const REMEMBERED: usize = 2000;
/// Refusals told in [`REFUSALS_EVERY`]: one host that speaks nonsense must not push out everything else.
const REFUSALS: u32 = 10;
/// See [`REFUSALS`].
const REFUSALS_EVERY: Duration = Duration::from_secs(10);

/// Counts what was refused lately.
struct Refusals {
    since: Instant,
    told: u32,
    untold: u32,
}

impl Refusals {
    /// Whether another one is told, and how many were not before it.
    fn next(&mut self, now: Instant) -> Option<u32> {
        let mut before = 0;
        if now - self.since >= REFUSALS_EVERY {
            before = self.untold;
            *self = Self { since: now, told: 0, untold: 0 };
        }
        if self.told == REFUSALS {
            self.untold += 1;
            return None;
        }
        self.told += 1;
        Some(before)
    }
}

/// The memory of events.
pub(super) struct EventLog {
    past: VecDeque<EventInfo>,
    live: broadcast::Sender<EventInfo>,
    refusals: Refusals,
}

impl EventLog {
    pub(super) fn new() -> Self {
        let refusals = Refusals { since: Instant::now(), told: 0, untold: 0 };
        Self { past: VecDeque::new(), live: broadcast::Sender::new(1024), refusals }
    }

    /// Remembers, logs and passes on. Of many refusals in a short time the first ones, and then their number.
    pub(super) fn add(&mut self, notice: Notice) {
        let mut text = legible::text(&notice.text);
        if notice.kind == NoticeKind::Rejected {
            match self.refusals.next(Instant::now()) {
                None => return,
                Some(0) => {}
                Some(before) => text = format!("({before} earlier rejections not shown) {text}"),
            }
        }
        match level(notice.kind) {
            Level::ERROR => error!("{text}"),
            Level::WARN => warn!("{text}"),
            _ => info!("{text}"),
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let event = EventInfo {
            unix_seconds: now.as_secs(),
            milliseconds: now.subsec_millis(),
            kind: kind_name(notice.kind).to_owned(),
            vm: notice.vm.map(|vm| vm.to_string()),
            evacuation: notice.evacuation.map(|id| id.to_string()),
            text,
        };
        if self.past.len() == REMEMBERED {
            self.past.pop_front();
        }
        self.past.push_back(event.clone());
        // Nobody has to listen.
        let _ = self.live.send(event);
    }

    /// Everything remembered.
    pub(super) fn past(&self) -> Vec<EventInfo> {
        self.past.iter().cloned().collect()
    }

    /// What comes from now on.
    pub(super) fn follow(&self) -> broadcast::Receiver<EventInfo> {
        self.live.subscribe()
    }
}

fn level(kind: NoticeKind) -> Level {
    match kind {
        NoticeKind::Alarm => Level::ERROR,
        NoticeKind::Failed | NoticeKind::Unknown | NoticeKind::Rejected => Level::WARN,
        NoticeKind::Member | NoticeKind::Evacuation | NoticeKind::Vm | NoticeKind::Link => {
            Level::INFO
        }
    }
}

fn kind_name(kind: NoticeKind) -> &'static str {
    match kind {
        NoticeKind::Rejected => "rejected",
        NoticeKind::Member => "member",
        NoticeKind::Evacuation => "evacuation",
        NoticeKind::Vm => "vm",
        NoticeKind::Failed => "failed",
        NoticeKind::Unknown => "unknown",
        NoticeKind::Link => "link",
        NoticeKind::Alarm => "alarm",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_refusals_the_first_ones_are_told() {
        let mut log = EventLog::new();
        let refused = |text: &str| Notice {
            kind: NoticeKind::Rejected,
            vm: None,
            evacuation: None,
            text: text.to_owned(),
        };
        (0..500).for_each(|_| log.add(refused("nonsense")));
        log.add(Notice { kind: NoticeKind::Vm, ..refused("something else") });
        assert_eq!(log.past().len(), REFUSALS as usize + 1);
        log.refusals.since -= REFUSALS_EVERY;
        log.add(refused("nonsense"));
        assert_eq!(log.past().last().unwrap().text, "(490 earlier rejections not shown) nonsense");
    }
}
