//! Standby replicas: this host's rounds and replicas, and the commands that protect VMs and list their recovery points.
//!
//! Disk data goes through the carrier, on the link's tokens.

mod absence;
mod confirmations;
mod declarations;
mod follow;
pub(crate) mod interrupted;
pub(crate) mod kept;
pub(crate) mod layout;
pub(crate) mod list;
pub(crate) mod notes;
pub(crate) mod point_requests;
pub(crate) mod points;
pub(crate) mod protect;
mod rebalance;
mod relay;
mod report;
mod rounds;
mod running;
mod schedule;
mod sessions;
mod shutdown;
mod together;
mod upkeep;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use lifeboat_hypervisor::{VmId, inheritance::Rule};
use tokio::task::AbortHandle;

pub(crate) use self::schedule::{Ended, Schedule};
use self::{
    declarations::Promised, notes::Notes, relay::Relays, sessions::Sessions,
    shutdown::HostShutdown, together::Meetings,
};
use crate::{
    config::Config,
    definitions::Definitions,
    drivers::{carrier::CarrierLink, requests::Client, standby::Local},
};

pub(crate) struct Replication {
    local: Arc<Local>,
    definitions: Arc<Definitions>,
    carrier: CarrierLink,
    sessions: Sessions,
    meetings: Meetings,
    relays: Relays,
    /// The carrier move that each replica last accepted.
    accepted: Mutex<BTreeMap<VmId, (String, AbortHandle)>>,
    promised: Arc<Promised>,
    notes: Arc<Notes>,
    shutdown: HostShutdown,
    /// Held while the promise of absence is read and stored.
    absence: tokio::sync::Mutex<()>,
    /// This host's `[protect]`.
    rule: Mutex<Rule>,
}

impl Replication {
    pub(crate) fn new(
        config: &Config,
        local: Arc<Local>,
        definitions: Arc<Definitions>,
        carrier: CarrierLink,
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            definitions,
            carrier,
            sessions: Sessions::default(),
            meetings: Meetings::default(),
            relays: Relays::default(),
            accepted: Mutex::default(),
            promised: Arc::default(),
            notes: Arc::new(Notes::new(&config.state_dir)),
            shutdown: HostShutdown::default(),
            absence: tokio::sync::Mutex::default(),
            rule: Mutex::default(),
        })
    }

    /// Returns only if a bug has ended one of its loops.
    pub(crate) async fn run(&self, client: &Client) {
        let (local, shutdown) = (&self.local, async {
            let running = self.open_running(client).await;
            tokio::join!(
                self.announce_return(client),
                self.start_interrupted(client),
                self.follow_running(client, running),
                self.follow_shutdown(client)
            );
        });
        let ended = tokio::select! {
            () = shutdown => "shutdown",
            () = self.declare_standby() => "standby",
            () = point_requests::give_way(local.hypervisor.points(), &local.decider) => "test copies",
            () = self.tend_protections(client) => "protections",
            () = self.delete_superseded_replicas(client) => "superseded replicas",
            () = upkeep::maintain(local) => "upkeep",
            () = upkeep::tend_disks_and_records(local) => "disks and records",
            () = rebalance::run(local, client) => "rebalancing",
        };
        tracing::error!("the loop for the {ended} has ended");
    }
}
