//! What happened lately, for `lifeboat events` and the log.

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use lifeboat_protocol::{
    Node, NodeId, VmId,
    output::{Notice, NoticeKind},
    ownership::Recovery,
};
use tokio::sync::broadcast;
use tracing::{Level, error, info, warn};

use super::infos::recovered;
use crate::control::Responder;
use crate::{
    api::{
        EventInfo,
        recovered::{CommandEvent, FullEvent, RecoveryEvent},
    },
    drivers::clock,
    legible,
};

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

    /// The text of a refusal that is told, with the number of those that were not.
    fn show(&mut self, now: Instant, text: String) -> Option<String> {
        Some(match self.next(now)? {
            0 => text,
            before => format!("({before} earlier rejections not shown) {text}"),
        })
    }
}

/// The memory of events.
pub(super) struct EventLog {
    past: VecDeque<FullEvent>,
    live: broadcast::Sender<FullEvent>,
    refusals: Refusals,
    /// Those that this daemon or an earlier one has logged.
    recoveries: BTreeSet<(VmId, u64, NodeId)>,
}

impl EventLog {
    /// `known`: the recoveries in the journal at the start.
    pub(super) fn new<'a>(known: impl IntoIterator<Item = &'a Recovery>) -> Self {
        let recoveries = known.into_iter().map(identity).collect();
        let refusals = Refusals { since: Instant::now(), told: 0, untold: 0 };
        Self { past: VecDeque::new(), live: broadcast::Sender::new(1024), refusals, recoveries }
    }

    /// Remembers, logs and passes on. Of many refusals in a short time the first ones, and then their number.
    pub(super) fn add(&mut self, notice: Notice) {
        let mut text = legible::text(&notice.text);
        if notice.kind == NoticeKind::Rejected {
            let Some(shown) = self.refusals.show(Instant::now(), text) else { return };
            text = shown;
        }
        match level(notice.kind) {
            Level::ERROR => error!("{text}"),
            Level::WARN => warn!("{text}"),
            _ => info!("{text}"),
        }
        self.record(Notice { text, ..notice }, None, None);
    }

    /// Logs each new recovery once it is in the journal, so that no later daemon logs it again.
    pub(super) fn add_recoveries(&mut self, node: &Node, host: &str) {
        for one in node.recoveries() {
            if !node.owners_are_durable() || !self.recoveries.insert(identity(one)) {
                continue;
            }
            // A reinstalled host learns of its former recoveries, without having their VMs.
            let local = one.to == host
                && node
                    .vms_view(clock::now())
                    .iter()
                    .any(|it| it.host == host && it.vm.vm.id == one.vm);
            let (vm, evacuations) = (recovered(one), one.evacuations.iter().map(|(id, _)| *id));
            let evacuation = evacuations.clone().find(|id| node.goes_on(*id)).or(evacuations.max());
            let text = vm.problem();
            warn!("{text}");
            let notice =
                Notice { kind: NoticeKind::Vm, vm: Some(one.vm), evacuation, text: text.into() };
            self.record(notice, Some(RecoveryEvent { vm, local }), None);
        }
    }

    pub(super) fn add_command(&mut self, command: CommandEvent) {
        let CommandEvent { user, host, request, denied, .. } = &command;
        let (kind, verb) = if *denied {
            (NoticeKind::Rejected, "was denied")
        } else {
            (NoticeKind::Member, "requested")
        };
        let text = legible::name(&format!("{user} on {host} {verb} `{request}`"));
        info!(operator_key = command.operator_key, "{text}");
        let shown = if *denied { self.refusals.show(Instant::now(), text) } else { Some(text) };
        if let Some(text) = shown {
            self.record(Notice { kind, vm: None, evacuation: None, text }, None, Some(command));
        }
    }

    fn record(
        &mut self,
        notice: Notice,
        recovery: Option<RecoveryEvent>,
        command: Option<CommandEvent>,
    ) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let event = EventInfo {
            unix_seconds: now.as_secs(),
            milliseconds: now.subsec_millis(),
            kind: kind_name(notice.kind).to_owned(),
            vm: notice.vm.map(|vm| vm.to_string()),
            evacuation: notice.evacuation.map(|id| id.to_string()),
            text: notice.text,
        };
        let event = FullEvent { event, recovery, command };
        if self.past.len() == REMEMBERED {
            self.past.pop_front();
        }
        self.past.push_back(event.clone());
        // Nobody has to listen.
        let _ = self.live.send(event);
    }

    /// Sends the events so far, and with `follow` those to come.
    pub(super) fn stream(&self, responder: Responder, follow: bool) {
        let past = self.past();
        let mut live = follow.then(|| self.follow());
        tokio::spawn(async move {
            for event in past {
                if responder.send(&event).await.is_err() {
                    return;
                }
            }
            while let Some(live) = &mut live {
                let event = tokio::select! {
                    event = live.recv() => event,
                    () = responder.gone() => return,
                };
                match event {
                    Ok(event) => {
                        if responder.send(&event).await.is_err() {
                            return;
                        }
                    }
                    // Some were missed by a slow reader; the next ones still come.
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => break,
                }
            }
            let _ = responder.finish(&()).await;
        });
    }

    /// Everything remembered.
    fn past(&self) -> Vec<FullEvent> {
        self.past.iter().cloned().collect()
    }

    /// What comes from now on.
    fn follow(&self) -> broadcast::Receiver<FullEvent> {
        self.live.subscribe()
    }
}

fn identity(recovery: &Recovery) -> (VmId, u64, NodeId) {
    (recovery.vm, recovery.epoch, NodeId::of(&recovery.to))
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
        let mut log = EventLog::new([]);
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
        assert_eq!(
            log.past().last().unwrap().event.text,
            "(490 earlier rejections not shown) nonsense"
        );
    }

    #[test]
    fn a_denied_command_says_how_many_were_left_out() {
        let mut log = EventLog::new([]);
        let denied = || CommandEvent {
            user: "ann".into(),
            host: "a1".into(),
            request: "cancel".into(),
            operator_key: None,
            denied: true,
        };
        (0..REFUSALS + 3).for_each(|_| log.add_command(denied()));
        log.refusals.since -= REFUSALS_EVERY;
        log.add_command(denied());
        assert!(log.past().last().unwrap().event.text.starts_with("(3 earlier rejections"));
    }
}
