//! The links' capacities in the daemon: measures one on request, and keeps the estimates in `state_dir`.

pub(super) mod store;

use std::{sync::Arc, time::Duration};

use lifeboat_protocol::{
    LinkId, Node, SiteId, codes::Code, evacuation::State, membership::Liveness, units::BytesPerSec,
};
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::{Interval, MissedTickBehavior, interval},
};
use tracing::info;

use self::store::Store;
use crate::{
    api::checks::{LinkMeasurement, MeasureLink},
    config::Config,
    control::Responder,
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
    /// `None` with direct migration: nothing would correct a remembered estimate there.
    store: Option<Store>,
    ticks: Interval,
}

impl Links {
    /// Gives `node` the stored estimates.
    pub(super) fn start(config: &Config, carrier: CarrierLink, node: &mut Node) -> Self {
        let (inquire, inquiries) = unbounded_channel();
        let mut ticks = interval(SAVE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let store = (!config.hypervisor.direct).then(|| Store::open(config, node));
        Self { measurer: Arc::new(Measurer::new(carrier, inquire)), inquiries, store, ticks }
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

    pub(super) fn apply(&mut self, node: &mut Node, inquiry: Option<Inquiry>) {
        // Nobody listens to an answer if the measurement has ended meanwhile.
        match (inquiry, &mut self.store) {
            (Some(Inquiry::IsEvacuating(answer)), _) => _ = answer.send(is_evacuating(node)),
            (Some(Inquiry::Adopt(result, answer)), Some(store)) => {
                let Measurement { link, bytes_per_sec, round_trip_us } = result;
                let id = LinkId::of(&link);
                let Some(entry) = node.directory().link(id) else {
                    return drop(answer.send(Err(RequestError::failed("it has no such link"))));
                };
                info!(link = entry.name, bytes_per_sec, round_trip_us, "link measured");
                let round_trip = Duration::from_micros(round_trip_us);
                node.link_measured(clock::now(), id, BytesPerSec(bytes_per_sec), round_trip);
                store.save(node, answer);
            }
            (Some(Inquiry::Adopt(_, answer)), None) => _ = answer.send(Err(direct())),
            (None, Some(store)) => store.save_if_changed(node),
            (None, None) => {}
        }
    }

    /// Stores the latest estimates, for a daemon that stops.
    pub(super) async fn flush(&mut self, node: &Node) {
        if let Some(store) = &mut self.store {
            store.flush(node).await;
        }
    }

    /// Answers once the link is measured and the hosts have the result.
    pub(super) fn measure(
        &self,
        node: &Node,
        client: Arc<Client>,
        request: &MeasureLink,
        responder: Responder,
    ) {
        let route = if self.store.is_some() { route(node, request) } else { Err(direct()) };
        let others = node.nodes_view(clock::now()).into_iter();
        let others = others.filter(|host| host.id != node.id() && is_reachable(host.liveness));
        let others: Vec<String> = others.map(|host| host.name).collect();
        let measurer = self.measurer();
        tokio::spawn(async move {
            let measured = async {
                let route = route?;
                let result = measurer.measure(&client, &route, responder.gone()).await?;
                let not_stored = measurer.announce(&client, &result, &others).await;
                Ok::<_, RequestError>(LinkMeasurement {
                    from: client.config().name.clone(),
                    to: route.to,
                    bytes_per_sec: result.bytes_per_sec,
                    round_trip_us: result.round_trip_us,
                    at_ceiling: route.ceiling == Some(BytesPerSec(result.bytes_per_sec)),
                    not_stored: not_stored.into_iter().collect(),
                })
            };
            // A client that has gone needs no answer.
            let _ = match measured.await {
                Ok(measurement) => responder.finish(&measurement).await,
                Err(why) => responder.fail(why.to_string()).await,
            };
        });
    }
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
    senders.any(|(_, tokens, ..)| tokens > 0)
        || evacuations.any(|one| one.state == State::Active && one.vms_left > 0)
}

fn direct() -> RequestError {
    RequestError::refused(
        Code::RequestRefused,
        "direct migration uses no measured capacity; set the link's `ceiling` instead",
    )
}
