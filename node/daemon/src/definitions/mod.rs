//! The definitions of VMs that hosts keep for each other, so that those can be recovered on shared storage.

mod export;
mod exposed;
pub(crate) mod kept;
mod managed;

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    sync::{Arc, Mutex},
};

use lifeboat_hypervisor::{VmId, replicas::Definition};

pub(crate) use self::exposed::ExposedVms;
use self::kept::{Kept, Listing};
use crate::{
    config::Config,
    drivers::{
        lock,
        requests::{Client, RequestError},
        standby::{Local, files},
    },
};

pub(crate) struct Definitions {
    local: Arc<Local>,
    kept: Arc<Kept>,
    exposed: ExposedVms,
    /// The hosts that have sent something since [`Self::take_senders`].
    senders: Mutex<BTreeSet<String>>,
}

impl Definitions {
    pub(crate) fn new(config: &Config, local: Arc<Local>, exposed: ExposedVms) -> Arc<Self> {
        let kept = Arc::new(Kept::new(config.state_dir.join("kept")));
        Arc::new(Self { local, kept, exposed, senders: Mutex::default() })
    }

    /// Returns only if a bug has ended one of its loops.
    pub(crate) async fn run(&self, client: &Client) {
        tokio::select! {
            () = self.export(client) => {}
            () = self.recall_policies(client) => {}
        }
    }

    async fn with_kept<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Kept) -> io::Result<T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let kept = Arc::clone(&self.kept);
        files::blocking(move || work(&kept)).await
    }

    /// The hosts whose definitions this one keeps.
    pub(crate) async fn hosts(&self) -> Result<BTreeSet<String>, RequestError> {
        self.with_kept(Kept::hosts).await
    }

    pub(crate) async fn listing(&self, host: String) -> Result<Listing, RequestError> {
        self.with_kept(move |kept| kept.listing(&host)).await
    }

    pub(crate) async fn fetch(&self, host: String, vm: VmId) -> Result<Definition, RequestError> {
        self.with_kept(move |kept| kept.fetch(&host, vm)).await
    }

    /// The readable definitions of a host's VMs whose disks may be on shared storage.
    pub(crate) async fn shareable(&self, host: String) -> Result<Vec<Definition>, RequestError> {
        self.with_kept(move |kept| {
            let listing = kept.listing(&host)?;
            let summaries = listing.definitions.iter().map(|(summary, _)| summary);
            let candidates =
                summaries.filter(|it| it.may_be_shared && listing.present.contains(&it.vm));
            Ok(candidates.filter_map(|it| kept.fetch(&host, it.vm).ok()).collect())
        })
        .await
    }

    /// Stores a host's list of VMs. Returns those whose definitions are missing or outdated.
    pub(crate) async fn store_index(
        &self,
        from: &str,
        index: BTreeMap<VmId, Option<String>>,
    ) -> Result<Vec<VmId>, RequestError> {
        let host = from.to_owned();
        self.with_kept(move |kept| kept.index(&host, &index))
            .await
            .inspect(|_| self.note_sender(from))
    }

    pub(crate) async fn keep(
        &self,
        from: &str,
        definition: Definition,
    ) -> Result<(), RequestError> {
        let host = from.to_owned();
        let stored = self.with_kept(move |kept| kept.keep(&host, &definition)).await;
        stored.inspect(|()| self.note_sender(from))
    }

    fn note_sender(&self, host: &str) {
        lock(&self.senders).insert(host.to_owned());
        self.local.decider.announce();
    }

    pub(crate) fn take_senders(&self) -> BTreeSet<String> {
        mem::take(&mut lock(&self.senders))
    }
}
