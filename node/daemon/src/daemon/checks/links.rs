//! The links' capacities in the daemon: measures one on request or for replication, and keeps the estimates in `state_dir`.

mod need;
pub(super) mod store;

use std::{future::pending, sync::Arc, time::Duration};

use lifeboat_protocol::{
    LinkId, Node, SiteId,
    codes::Code,
    evacuation::State,
    membership::Liveness,
    message::{HeldBack, VmState},
    units::BytesPerSec,
    view::LinkView,
};
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::{Instant, Interval, MissedTickBehavior, interval},
};
use tracing::{debug, info};

use self::{need::Need, store::Store};
use crate::{
    api::answer::Refusal,
    api::checks::{LinkMeasurement, MeasureLink},
    config::Config,
    daemon::reply::{Reply, later},
    drivers::{
        carrier::CarrierLink,
        clock,
        measure::{Inquiry, Measurement, Measurer, Route},
        requests::{Client, RequestError},
    },
};

/// Interval at which changed estimates are stored.
const SAVE_EVERY: Duration = Duration::from_secs(2);

pub(super) struct Links {
    measurer: Arc<Measurer>,
    inquiries: UnboundedReceiver<Inquiry>,
    store: Store,
    ticks: Interval,
    need: Need,
}

impl Links {
    /// Gives `node` the stored estimates.
    pub(super) fn start(config: &Config, carrier: CarrierLink, node: &mut Node) -> Self {
        let (inquire, inquiries) = unbounded_channel();
        let mut ticks = interval(SAVE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let store = Store::open(config, node);
        let (measurer, need) =
            (Arc::new(Measurer::new(carrier, inquire)), Need::new(Instant::now()));
        Self { measurer, inquiries, store, ticks, need }
    }

    pub(super) fn measurer(&self) -> Arc<Measurer> {
        Arc::clone(&self.measurer)
    }

    /// The next inquiry, or `None` when it is time to store. For [`Self::apply`]. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Inquiry> {
        tokio::select! {
            Some(inquiry) = self.inquiries.recv() => Some(inquiry),
            _ = self.ticks.tick() => None,
        }
    }

    pub(super) fn apply(
        &mut self,
        node: &mut Node,
        client: &Arc<Client>,
        inquiry: Option<Inquiry>,
    ) {
        // Nobody listens to an answer if the measurement has ended meanwhile.
        match inquiry {
            Some(Inquiry::IsEvacuating(answer)) => _ = answer.send(is_evacuating(node)),
            Some(Inquiry::Replicated(link, answer)) => {
                let view = node.links_view(clock::now()).into_iter().find(|it| it.name == link);
                // The receivers count the measurement itself too.
                let sent = view.into_iter().flat_map(|it| it.senders).map(|(_, _, sent, _)| sent.0);
                _ = answer.send(BytesPerSec(sent.fold(0, u64::saturating_add)));
            }
            Some(Inquiry::Adopt(result, answer)) => {
                let Measurement { link, bytes_per_sec, round_trip_us } = result;
                let id = LinkId::of(&link);
                let Some(entry) = node.directory().link(id) else {
                    return drop(answer.send(Err(RequestError::failed("it has no such link"))));
                };
                info!(link = entry.name, bytes_per_sec, round_trip_us, "link measured");
                let round_trip = Duration::from_micros(round_trip_us);
                node.link_measured(clock::now(), id, BytesPerSec(bytes_per_sec), round_trip);
                self.store.save(node, answer);
                self.need.note_measurement(Instant::now(), id);
            }
            None => {
                self.store.save_if_changed(node);
                self.measure_for_rounds(node, client);
            }
        }
    }

    /// Stores the latest estimates, for a daemon that stops.
    pub(super) async fn flush(&mut self, node: &Node) {
        self.store.flush(node).await;
    }

    /// Answers once the link is measured and the hosts have the result.
    pub(super) fn measure(
        &self,
        node: &Node,
        client: Arc<Client>,
        request: &MeasureLink,
        cancelled: impl Future<Output = ()> + Send + 'static,
    ) -> Reply {
        let refusal = |why: RequestError| Refusal::NotNow(why.into());
        let measurement = self.prepare(node, request).map_err(refusal)?;
        later(async move { measurement.run(&client, cancelled).await.map_err(refusal) })
    }

    fn measure_for_rounds(&mut self, node: &Node, client: &Arc<Client>) {
        let (me, now) = (node.directory().name(node.id()), Instant::now());
        let has_rounds = !node.rounds(clock::now()).is_empty();
        for link in node.links_view(clock::now()) {
            if !link.is_guess {
                let configured = node.directory().link(link.id).and_then(|it| it.initial);
                self.need.note_estimate(now, link.id, link.capacity, configured);
            }
            let own = link.senders.iter().find(|(host, ..)| *host == me).filter(|_| has_rounds);
            let is_limited = match own.map(|(.., held_back)| held_back) {
                Some(HeldBack::Link) => true,
                Some(HeldBack::Tokens) => node.ceiling_of(link.id) != Some(link.capacity),
                _ => false,
            };
            if !is_limited {
                continue;
            }
            // One host probes for all.
            let waiting = link.senders.iter().filter(|(.., by)| *by == HeldBack::Tokens);
            let is_first = waiting.map(|(host, ..)| host).min().is_some_and(|host| *host == me);
            let probe = if self.need.note_held_back(now, link.id, link.is_guess) {
                self.need.note_measurement(now, link.id);
                None
            } else if is_first && self.need.takes_probe(now, link.id) {
                Some(link.capacity)
            } else {
                continue;
            };
            if !has_lower_ceiling(&client.config(), &link) {
                self.measure_in_background(node, client, link.name, probe);
            }
        }
    }

    /// With `only_above`, it first probes whether the link carries clearly more than that.
    fn measure_in_background(
        &self,
        node: &Node,
        client: &Arc<Client>,
        link: String,
        only_above: Option<BytesPerSec>,
    ) {
        let request = MeasureLink { link, to: Vec::new() };
        let (prepared, client) = (self.prepare(node, &request), Arc::clone(client));
        let measure = async move {
            let prepared = prepared?;
            let Prepared { measurer, route, .. } = &prepared;
            match only_above {
                Some(rate) if !measurer.carries_more(&client, route, rate).await? => Ok(()),
                _ => prepared.run(&client, pending()).await.map(drop),
            }
        };
        tokio::spawn(async move {
            if let Err::<_, RequestError>(why) = measure.await {
                debug!(link = request.link, %why, "cannot measure a link for replication");
            }
        });
    }

    fn prepare(&self, node: &Node, request: &MeasureLink) -> Result<Prepared, RequestError> {
        let route = route(node, request)?;
        let others = node.nodes_view(clock::now()).into_iter();
        let others = others.filter(|host| host.id != node.id() && is_reachable(host.liveness));
        Ok(Prepared {
            measurer: self.measurer(),
            route,
            others: others.map(|host| host.name).collect(),
        })
    }
}

/// A measurement that can begin.
struct Prepared {
    measurer: Arc<Measurer>,
    route: Route,
    /// The hosts that get the result.
    others: Vec<String>,
}

impl Prepared {
    async fn run(
        self,
        client: &Client,
        cancelled: impl Future<Output = ()>,
    ) -> Result<LinkMeasurement, RequestError> {
        let Self { measurer, route, others } = self;
        let result = measurer.measure(client, &route, cancelled).await?;
        let not_stored = measurer.announce(client, &result, &others).await;
        Ok(LinkMeasurement {
            from: client.config().name.clone(),
            to: route.to,
            bytes_per_sec: result.bytes_per_sec,
            round_trip_us: result.round_trip_us,
            at_ceiling: route.ceiling == Some(BytesPerSec(result.bytes_per_sec)),
            not_stored: not_stored.into_iter().collect(),
        })
    }
}

/// Whether the operator's ceiling for replication applies, whatever a measurement would find above it.
fn has_lower_ceiling(config: &Config, link: &LinkView) -> bool {
    let settings = config.replication().unwrap_or_default();
    let ceiling = clock::local_time().map_or(settings.ceiling, |it| settings.ceiling_at(it));
    ceiling.is_some_and(|it| it.bytes_per_sec() <= link.usable.0)
}

/// Chooses the reachable destination with the fastest interface. All sources choose the same, so it can refuse a second
/// measurement of the link.
fn route(node: &Node, request: &MeasureLink) -> Result<Route, RequestError> {
    let (id, directory) = (LinkId::of(&request.link), node.directory());
    let own = directory.link(id).filter(|link| Some(link.from) == directory.site_of(node.id()));
    let link = own.ok_or_else(|| {
        RequestError::refused(
            Code::Usage,
            "no such link leaves this host's site; see `lifeboat status`",
        )
    })?;
    let is_named = |site: &String| request.to.is_empty() || request.to.contains(site);
    let mut hosts = node.nodes_view(clock::now());
    hosts.retain(|host| {
        link.to.contains(&SiteId::of(&host.site))
            && is_named(&host.site)
            && is_reachable(host.liveness)
    });
    let best = hosts.into_iter().min_by_key(|host| {
        (std::cmp::Reverse(host.host.map(|report| report.nic_speed)), host.name.clone())
    });
    let to = best.ok_or_else(|| {
        RequestError::refused(
            Code::HostUnreachable,
            "no host at the far end is reachable; check their daemons and the link",
        )
    })?;
    Ok(Route { link: link.name.clone(), to: to.name, ceiling: node.ceiling_of(id) })
}

fn is_reachable(liveness: Liveness) -> bool {
    matches!(liveness, Liveness::Alive | Liveness::Suspected)
}

/// Any evacuation counts: links may share a cable, and the reverse link carries its acknowledgements.
fn is_evacuating(node: &Node) -> bool {
    let now = clock::now();
    let mut senders = node.links_view(now).into_iter().flat_map(|link| link.senders);
    let mut evacuations = node.evacuations_view(now).into_iter();
    // Rounds have tokens too, and a migration can outlast its cancelled evacuation.
    senders.any(|(_, tokens, ..)| tokens > 0)
        && node.vms_view(now).iter().any(|it| it.heard && it.vm.state == VmState::Moving)
        || evacuations.any(|one| one.state == State::Active && one.vms_left > 0)
}
