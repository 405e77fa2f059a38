//! The daemon's side of the carrier: keeps one running, gives it each link's share, and turns its news into
//! protocol inputs and notices.

pub mod broker;
mod hung;
mod inbox;
mod log;
mod meter;
pub mod process;
mod replace;
mod supervisor;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use lifeboat_carrier::{GuestState, MoveStatus, SetShare, Status};
use lifeboat_protocol::{
    Input, LinkId, MoveId, Node, NodeId, departures::Departure, input::DepartureEvent,
    output::NoticeKind,
};
use tokio::sync::{
    mpsc::{UnboundedSender, unbounded_channel},
    watch,
};
use tracing::info;

use super::background::Background;
use crate::config::Config;
use crate::{problem, problem::Problem};
use hung::Patience;
pub(crate) use inbox::Inbox;
use meter::Meter;
use replace::Replacement;
pub(crate) use supervisor::{CarrierLink, CarrierNews, own_program};
use supervisor::{Loss, Supervisor, is_open};

/// What the daemon has to pass on, in order.
pub(crate) enum Event {
    Input(Input),
    Notice(NoticeKind, String),
    /// The carrier has rejected a key that is not listed.
    UnknownPeer {
        peer: String,
        text: Problem,
    },
    /// An outgoing post-copy migration that the protocol does not know, and its destination.
    PostCopy(MoveId, NodeId),
}

/// Pass each piece of news from the inbox that [`Self::start`] returns to [`Self::handle`].
pub(crate) struct Carrier {
    config: Arc<Config>,
    link: CarrierLink,
    patience: Patience,
    is_busy: watch::Sender<bool>,
    news: UnboundedSender<CarrierNews>,
    shares: BTreeMap<LinkId, watch::Sender<Option<SetShare>>>,
    meter: Meter,
    replacement: Replacement,
    up: bool,
    /// Why it could not be started when that was last tried.
    failed: Option<String>,
    /// Whether its migrations were compared with the protocol's since it came up.
    adopted: bool,
}

impl Carrier {
    /// Finds or starts the carrier process, which forwards control connections to `upstream`.
    pub(crate) fn start(
        config: Arc<Config>,
        upstream: SocketAddr,
        background: &mut Background,
    ) -> (Self, Inbox) {
        let (link, patience) = (CarrierLink::default(), Patience::default());
        let ((news, receiver), is_busy) = (unbounded_channel(), watch::Sender::new(false));
        let supervisor = Supervisor {
            config_file: config.file.clone(),
            socket: config.carrier_socket(),
            log: config.carrier_log(),
            upstream,
            link: link.clone(),
            news: news.clone(),
            patience: patience.clone(),
            is_busy: is_busy.subscribe(),
        };
        background.spawn("carrier supervisor", supervisor.run());
        let carrier = Self {
            link,
            patience,
            is_busy,
            news,
            shares: BTreeMap::new(),
            meter: Meter::new(&config),
            replacement: Replacement::default(),
            up: false,
            failed: None,
            adopted: false,
            config,
        };
        (carrier, Inbox::new(receiver))
    }

    /// Applies a changed configuration. A carrier that was started with other settings is replaced once idle.
    pub(crate) fn reconfigure(&mut self, config: &Arc<Config>) {
        self.meter.add_hosts(config);
        self.config = Arc::clone(config);
    }

    pub(crate) fn link(&self) -> CarrierLink {
        self.link.clone()
    }

    pub(crate) fn is_up(&self) -> bool {
        self.up
    }

    /// Why it is down, if it could not be started.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failed.as_deref().filter(|_| !self.up)
    }

    /// How its settings differ from the configuration, if they do.
    pub(crate) fn differences(&self) -> Option<&str> {
        self.replacement.differences()
    }

    /// Sets how long the carrier may take to answer, which depends on the guests that wait for it.
    pub(crate) fn follow(&self, node: &Node) {
        let paused = node.departures().all().any(Departure::guest_is_paused);
        self.patience.set(paused, node.has_guest_ahead());
        let is_busy =
            node.departures().all().next().is_some() || node.arrivals().all().next().is_some();
        self.is_busy.send_if_modified(|was| std::mem::replace(was, is_busy) != is_busy);
    }

    pub(crate) fn set_share(&mut self, link: LinkId, share: SetShare) {
        let sender = self.shares.entry(link).or_insert_with(|| forward_shares(&self.link));
        sender.send_replace(Some(share));
    }

    /// Stops restarting the carrier, because the daemon is about to stop.
    pub(crate) fn start_no_other(&self) {
        self.link.start_no_other();
    }

    /// Reads a migration's final counters, which the periodic samples may miss. `then` is passed on after them, or
    /// without them if the carrier does not answer.
    pub(crate) fn count_last(&self, id: MoveId, then: Option<Input>) {
        const ANSWER_WITHIN: Duration = Duration::from_secs(1);
        let client = self.link.client().ok();
        let news = self.news.clone();
        tokio::spawn(async move {
            let count = async {
                let (status, usage) = client?.status_and_usage().await.ok()?;
                Some(CarrierNews::LastCount(id, Box::new(status), usage))
            };
            let count = tokio::time::timeout(ANSWER_WITHIN, count).await.ok().flatten();
            for next in count.into_iter().chain(then.map(Box::new).map(CarrierNews::Deferred)) {
                // The loop has ended only if the daemon has.
                let _ = news.send(next);
            }
        });
    }

    pub(crate) fn handle(&mut self, news: &CarrierNews, node: &Node) -> Vec<Event> {
        let mut events = Vec::new();
        let outgoing = || node.departures().all().map(|departure| departure.id);
        let closed = |id, reason: &str| {
            Event::Input(Input::Departure(id, DepartureEvent::CarrierClosed(reason.to_owned())))
        };
        match news {
            CarrierNews::Up => {
                (self.up, self.adopted, self.replacement) = (true, false, Replacement::default());
                if self.failed.take().is_some() {
                    events.push(Event::Input(Input::Carrier(Ok(()))));
                }
                for shares in self.shares.values() {
                    shares.send_modify(|_| {});
                }
            }
            CarrierNews::Down(loss) => {
                let (what, text) = loss.words();
                let was_up = std::mem::replace(&mut self.up, false);
                let expected = self.replacement.carrier_lost();
                if (was_up || *loss == Loss::Ended) && !expected {
                    let text = problem!(CarrierFailed, "{text}; see `journalctl -u lifeboat`");
                    events.push(Event::Notice(NoticeKind::Failed, text.into()));
                }
                events.extend(outgoing().map(|id| closed(id, what)));
            }
            CarrierNews::NotStarted(reason) => {
                let text = problem!(
                    CarrierFailed,
                    "the local carrier cannot be started ({reason}), so no VM can \
                     migrate until a retry succeeds; see `journalctl -u lifeboat`"
                );
                self.failed = Some(reason.clone());
                events.push(Event::Notice(NoticeKind::Failed, text.into()));
                events.push(Event::Input(Input::Carrier(Err(reason.clone()))));
            }
            CarrierNews::Closed { id, reason } => {
                let known = outgoing().find(|known| known.to_string() == *id);
                events.extend(known.map(|id| closed(id, reason)));
            }
            CarrierNews::Stranger { peer, address } => events.extend(self.refused(peer, address)),
            CarrierNews::LastCount(..) => {}
            CarrierNews::Deferred(input) => events.push(Event::Input(Input::clone(input))),
            CarrierNews::Status(status, _) => {
                if !std::mem::replace(&mut self.adopted, true) {
                    self.adopt(status, node, &mut events);
                }
                events.extend(self.unknown_post_copies(status, node));
                self.replacement.watch(&self.config, &self.link, status, node, &mut events);
                let samples = self.meter.sample(status, node);
                events.extend(samples.into_iter().map(Input::Link).map(Event::Input));
            }
        }
        events
    }

    fn unknown_post_copies(&self, status: &Status, node: &Node) -> Vec<Event> {
        let open = status.moves.iter().filter(|one| is_open(one.state));
        let outgoing = open.filter(|one| one.guest == GuestState::Ahead && one.link.is_some());
        let unknown = |one: &MoveStatus| {
            let id = MoveId::parse(&one.move_id)?;
            let to = self.config.nodes.iter().find(|to| to.peer.to_string() == one.peer_id)?;
            let is_known = node.departures().get(id.vm).is_some_and(|known| known.id == id);
            (!is_known).then(|| Event::PostCopy(id, NodeId::of(&to.name)))
        };
        outgoing.filter_map(unknown).collect()
    }

    fn refused(&self, peer: &str, address: &str) -> Option<Event> {
        if let Some(node) = self.config.nodes.iter().find(|node| node.peer.to_string() == peer) {
            // It was on its way when the move ended or the carrier was restarted.
            info!(node = node.name, "rejected an unexpected migration");
            return None;
        }
        let text = problem!(
            UnknownPeer,
            "the carrier rejected unknown peer {peer} at {address}; if the host is \
             yours, add it with `lifeboat invite` or a [[node]] entry"
        );
        Some(Event::UnknownPeer { peer: peer.to_owned(), text })
    }

    /// A carrier that was found running: moves that the protocol knows go on, others are closed.
    fn adopt(&self, status: &Status, node: &Node, events: &mut Vec<Event>) {
        let known: Vec<String> = node
            .departures()
            .all()
            .map(|departure| departure.id)
            .chain(node.arrivals().all().map(|arrival| arrival.id))
            .map(|id| id.to_string())
            .collect();
        let open = |id: MoveId| {
            let mut open = status.moves.iter().filter(|one| is_open(one.state));
            open.any(|one| one.move_id == id.to_string())
        };
        let begun = node.departures().all().filter(|one| one.begun() && one.is_post_copy());
        let lost: Vec<MoveId> = begun.map(|one| one.id).filter(|id| !open(*id)).collect();
        for id in lost {
            // Its end was told to nobody, and its hypervisor does not see it as one.
            let event =
                DepartureEvent::CarrierClosed("the carrier no longer has this migration".into());
            events.push(Event::Input(Input::Departure(id, event)));
        }
        for one in status.moves.iter().filter(|one| is_open(one.state)) {
            // Without its memory a guest ends, whoever has forgotten it.
            if known.contains(&one.move_id) || one.guest == GuestState::Ahead {
                info!(id = one.move_id, "adopted a migration in progress");
            } else {
                info!(id = one.move_id, "closed a migration prepared by an earlier daemon");
                let carrier = self.link.clone();
                let id = one.move_id.clone();
                tokio::spawn(async move {
                    if let Ok(client) = carrier.client() {
                        // If it cannot be closed, it ends by itself when nothing uses it.
                        let _ = client.close_move(&id).await;
                    }
                });
            }
        }
    }
}

/// Tells the carrier the newest share of a link whenever it changes. A share that could not be told
/// is told again, as long as it is the newest.
fn forward_shares(carrier: &CarrierLink) -> watch::Sender<Option<SetShare>> {
    let (sender, mut shares) = watch::channel(None);
    let carrier = carrier.clone();
    tokio::spawn(async move {
        while shares.changed().await.is_ok() {
            let Some(share) = shares.borrow_and_update().clone() else { continue };
            let told = async { carrier.client()?.set_share(share).await };
            if told.await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
                shares.mark_changed();
            }
        }
    });
    sender
}
