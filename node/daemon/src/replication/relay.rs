//! Copies a replica to another host of its site, so that its VM can be recovered there.
//!
//! A copy can take hours, so it is asked for again and again. It ends by itself when nobody asks any more.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use lifeboat_carrier::{SetShare, now_ns};
use lifeboat_hypervisor::{VmId, preflight::Assessment};
use lifeboat_protocol::{Node, time::nanoseconds};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{Replication, rounds::Route};
use crate::drivers::{
    lock,
    requests::{Client, RequestError},
    standby::{Request, WORK_WITHIN, ask, reason},
};

/// The carrier's share for these copies.
const SHARE: &str = "relay";
const LEASE: Duration = Duration::from_secs(4);
const ANSWERED_AFTER: Duration = Duration::from_secs(2);
const ABANDONED_AFTER: Duration = Duration::from_secs(15);

/// The copies that this host sends.
#[derive(Default)]
pub(super) struct Relays(Mutex<BTreeMap<VmId, Relay>>);

struct Relay {
    to: String,
    asked_at: Instant,
    result: watch::Receiver<Option<Result<(), String>>>,
}

impl Replication {
    /// What the host `to` says of this host's replica of a VM.
    pub(crate) async fn check_relay(
        &self,
        client: &Client,
        vm: VmId,
        to: &str,
    ) -> Result<Assessment, RequestError> {
        require_neighbour(client, to)?;
        let offer = self.local.driver().offer_replica(vm).await?;
        ask(client, to, Request::AssessRelay(offer), WORK_WITHIN).await
    }

    /// Begins the copy, unless it is under way. Returns whether it is complete.
    pub(crate) async fn relay(
        self: &Arc<Self>,
        client: &Client,
        vm: VmId,
        to: String,
    ) -> Result<bool, RequestError> {
        require_neighbour(client, &to)?;
        let mut sender = None;
        let mut result = {
            let mut all = lock(&self.relays.0);
            all.retain(|_, it| {
                it.asked_at.elapsed() < ABANDONED_AFTER || it.result.has_changed().is_ok()
            });
            let relay = all.entry(vm).or_insert_with(|| {
                let result = sender.insert(watch::Sender::new(None)).subscribe();
                Relay { to: to.clone(), asked_at: Instant::now(), result }
            });
            if relay.to != to {
                return Err(RequestError::unknown(format!("it is being copied to {}", relay.to)));
            }
            relay.asked_at = Instant::now();
            relay.result.clone()
        };
        if let Some(sender) = sender {
            self.begin_relay(client, vm, to, sender).await;
        }
        let Ok(ended) = timeout(ANSWERED_AFTER, result.wait_for(Option::is_some)).await else {
            return Ok(false);
        };
        let ended = ended.ok().and_then(|it| it.clone());
        lock(&self.relays.0).remove(&vm);
        ended.map_or(Ok(false), |it| it.map(|()| true).map_err(RequestError::failed))
    }

    async fn begin_relay(
        self: &Arc<Self>,
        client: &Client,
        vm: VmId,
        host: String,
        result: watch::Sender<Option<Result<(), String>>>,
    ) {
        let rate = self.local.decider.read(|node, _| node.rate_within_site()).await;
        let streams = Node::streams_for(rate, Duration::ZERO);
        let route = Route { host, link: SHARE.into(), streams, weight: 1, is_grouped: false };
        let (end, stream) =
            match self.connect(client, &route, |id| Request::AcceptRelay { vm, id }).await {
                Ok(connected) => connected,
                Err(why) => return drop(result.send_replace(Some(Err(why)))),
            };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let sent = tokio::select! {
                sent = this.local.driver().relay(vm, stream) => sent.map_err(reason),
                Err(why) = this.keep_share(vm, rate.0) => Err(why),
            };
            drop(end);
            result.send_replace(Some(sent));
        });
    }

    async fn keep_share(&self, vm: VmId, rate_bytes_per_sec: u64) -> Result<Infallible, String> {
        let is_awaited = |it: &Relay| it.asked_at.elapsed() < ABANDONED_AFTER;
        while lock(&self.relays.0).get(&vm).is_some_and(is_awaited) {
            let valid_until_ns = now_ns() + nanoseconds(LEASE);
            let share = SetShare { link: SHARE.into(), rate_bytes_per_sec, valid_until_ns };
            let granted = async { self.carrier.client()?.set_share(share).await };
            granted.await.map_err(|error| format!("the carrier failed ({error})"))?;
            sleep(LEASE / 4).await;
        }
        Err("nobody was waiting for it any more".into())
    }

    /// Takes part in a copy, but never while rounds could bring newer data.
    pub(crate) async fn accept_relay(
        self: &Arc<Self>,
        client: &Client,
        from: &str,
        vm: VmId,
        id: String,
    ) -> Result<(), RequestError> {
        require_neighbour(client, from)?;
        let view =
            self.local.decider.read(move |node, _| node.owner_view(lifeboat_protocol::VmId(vm.0)));
        let mut owners = view.await.into_iter().flat_map(|it| it.owners).map(|(host, _)| host);
        if let Some(host) =
            owners.find(|it| self.local.is_reachable(it) || *it == client.config().name)
        {
            return Err(RequestError::failed(format!("{host} has the VM, and is reachable")));
        }
        self.accept(&client.config(), from, vm, id, false).await.map_err(RequestError::failed)
    }
}

fn require_neighbour(client: &Client, host: &str) -> Result<(), RequestError> {
    let config = client.config();
    match config.node(host).is_some_and(|it| it.site == config.own_node().site) {
        true => Ok(()),
        false => Err(RequestError::failed(format!("{host} is not at the site of {}", config.name))),
    }
}
