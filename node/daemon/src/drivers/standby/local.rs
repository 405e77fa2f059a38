//! This host's hypervisor, event loop and log, and the hosts that it reaches.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use lifeboat_hypervisor::{
    Hypervisor,
    points::Points,
    replicas::{Definition, Standby},
};
use lifeboat_protocol::output::{Notice, NoticeKind};
use tokio::{sync::mpsc::UnboundedSender, time::Instant};

use super::unsupported;
use crate::drivers::{decider::Decider, lock, requests::RequestError};

pub(crate) struct Local {
    pub(crate) hypervisor: Arc<dyn Hypervisor>,
    pub(crate) decider: Decider,
    pub(crate) notices: UnboundedSender<Notice>,
    reachable: Mutex<BTreeSet<String>>,
    switched_off: Mutex<BTreeSet<String>>,
    /// When each host last became reachable. It may no longer be.
    reachable_since: Mutex<BTreeMap<String, Instant>>,
}

impl Local {
    /// `None` if the hypervisor keeps no replicas.
    pub(crate) fn new(
        hypervisor: &Arc<dyn Hypervisor>,
        decider: Decider,
        notices: UnboundedSender<Notice>,
    ) -> Option<Arc<Self>> {
        hypervisor.standby()?;
        let (hypervisor, (reachable, switched_off, reachable_since)) =
            (Arc::clone(hypervisor), Default::default());
        Some(Arc::new(Self {
            hypervisor,
            decider,
            notices,
            reachable,
            switched_off,
            reachable_since,
        }))
    }

    pub(crate) fn driver(&self) -> &dyn Standby {
        self.hypervisor.standby().expect("it was opened with one")
    }

    pub(crate) fn points(&self) -> Result<&dyn Points, RequestError> {
        self.hypervisor.points().ok_or_else(unsupported)
    }

    pub(crate) async fn shares_storage(&self, definition: &Definition) -> bool {
        definition.summary.may_be_shared
            && self.driver().shares_storage(definition.clone()).await.unwrap_or(false)
    }

    /// Takes the other hosts that the protocol hears.
    pub(crate) fn set_reachable(&self, hosts: BTreeSet<String>) {
        let mut known = lock(&self.reachable);
        let new = hosts.difference(&known).map(|host| (host.clone(), Instant::now()));
        lock(&self.reachable_since).extend(new);
        if std::mem::replace(&mut *known, hosts) != *known {
            self.decider.announce();
        }
    }

    pub(crate) fn set_switched_off(&self, hosts: BTreeSet<String>) {
        *lock(&self.switched_off) = hosts;
    }

    pub(crate) fn is_switched_off(&self, host: &str) -> bool {
        lock(&self.switched_off).contains(host)
    }

    pub(crate) fn reachable(&self) -> BTreeSet<String> {
        lock(&self.reachable).clone()
    }

    pub(crate) fn is_reachable(&self, host: &str) -> bool {
        lock(&self.reachable).contains(host)
    }

    pub(crate) fn reachable_since(&self) -> BTreeMap<String, Instant> {
        lock(&self.reachable_since).clone()
    }

    pub(crate) fn notify(&self, kind: NoticeKind, text: impl Into<String>) {
        // Nobody listens once the daemon is stopping.
        let _ = self.notices.send(Notice { kind, vm: None, evacuation: None, text: text.into() });
    }
}
