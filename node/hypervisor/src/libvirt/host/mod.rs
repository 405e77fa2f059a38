//! This host's configuration, records and caches, and how it describes its own VMs.

mod at_risk;
pub(super) mod autostart;
pub(super) mod describe;
pub(super) mod emulators;
mod failed_boots;
pub(super) mod firmware;
mod free_pages;
pub(super) mod guests;
pub(super) mod homes;
pub(super) mod host_checks;
pub(super) mod listed;
mod memory_faults;
pub(super) mod metadata;
pub(crate) mod obstacles;
pub(crate) mod page_sources;
pub(super) mod policies;
pub(super) mod programs;
pub(crate) mod residents;
pub(super) mod started;
pub(super) mod state_digests;
pub(super) mod switches;
pub(crate) mod templates;
pub(super) mod ties;
pub(super) mod trials;
pub(super) mod volumes;
mod waiting_boots;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex},
};

use self::listed::Listed;
use crate::{
    VmId,
    files::{digests::Digests, local::QemuImages},
    libvirt::{
        activity::Activity,
        api::{client::Client, events::Subscribers, owner},
        config::LibvirtConfig,
        disks::{bitmaps, retired},
        durable::TpmWrites,
        needs::estimates::Estimates,
        records::Records,
    },
    preflight::Settings,
};

pub(crate) struct Host {
    pub(crate) config: LibvirtConfig,
    settings: Mutex<Arc<Settings>>,
    pub(crate) emulators: emulators::Emulators,
    pub(crate) client: Arc<Client>,
    pub(crate) records: Arc<Records>,
    pub(crate) images: QemuImages,
    pub(crate) at_risk: at_risk::AtRisk,
    pub(crate) activity: Activity,
    pub(crate) digests: Digests,
    pub(crate) state_digests: state_digests::StateDigests,
    pub(crate) trials: trials::Trials,
    pub(crate) estimates: Estimates,
    pub(crate) listed: Listed,
    residents: residents::Residents,
    pub(crate) assessed: page_sources::Assessed,
    pub(crate) failed_boots: failed_boots::FailedBoots,
    pub(crate) waiting_boots: waiting_boots::WaitingBoots,
    pub(crate) tpm_writes: TpmWrites,
    /// Why the last copy of each VM's earlier recovery points has failed.
    pub(crate) failed_copies: Mutex<BTreeMap<VmId, String>>,
    pub(crate) memory_faults: memory_faults::MemoryFaults,
    answers: Arc<guests::Answers>,
    observed: homes::Observed,
    policies: policies::Policies,
    measured: volumes::Measured,
    pub(crate) templates: templates::Templates,
    pub(crate) subscribers: Subscribers,
    /// The user that QEMU runs as.
    pub(crate) owner: Arc<owner::Known>,
}

impl Host {
    pub(crate) fn open(config: LibvirtConfig, settings: Settings) -> Arc<Self> {
        let records = Arc::new(Records::open(&config.definitions, settings.host.clone()));
        Arc::new(Self {
            client: Client::new(config.uri.clone()),
            activity: Activity::new(Arc::clone(&records), &config.run_directory),
            images: QemuImages {
                sockets: config.run_directory.join("lifeboat-nbd"),
                bitmap_name: bitmaps::name,
            },
            at_risk: at_risk::AtRisk::open(config.definitions.with_file_name("at-risk")),
            digests: Digests::default(),
            state_digests: state_digests::StateDigests::default(),
            trials: trials::Trials::default(),
            estimates: Estimates::default(),
            listed: Listed::default(),
            residents: residents::Residents::default(),
            assessed: page_sources::Assessed::default(),
            failed_boots: failed_boots::FailedBoots::default(),
            waiting_boots: waiting_boots::WaitingBoots::default(),
            tpm_writes: TpmWrites::default(),
            failed_copies: Mutex::default(),
            memory_faults: memory_faults::MemoryFaults::default(),
            answers: Arc::default(),
            observed: homes::Observed::default(),
            policies: policies::Policies::default(),
            templates: templates::Templates::default(),
            measured: volumes::Measured::default(),
            subscribers: Subscribers::default(),
            owner: Arc::default(),
            config,
            settings: Mutex::new(settings.into()),
            emulators: Default::default(),
            records,
        })
    }

    pub(crate) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&super::support::lock(&self.settings))
    }

    pub(crate) fn reconfigure(&self, settings: Settings) {
        *super::support::lock(&self.settings) = settings.into();
    }

    /// The images here that a VM's former instance has read, and those that its replica is built on.
    pub(crate) fn images_read_by(&self, vm: VmId) -> BTreeSet<PathBuf> {
        let mut images = retired::chains(&retired::definition(&self.config.definitions, vm));
        images.extend(self.records.replicas.get(vm).iter().flat_map(|it| &it.needs | &it.needed));
        images
    }

    /// Whether libvirt has called Lifeboat's hook in this boot. The hook's script creates this file.
    pub(crate) fn has_hook(&self) -> bool {
        self.config.run_directory.join("lifeboat-hook").exists()
    }

    /// The directory for the sockets of `qemu-nbd`.
    pub(crate) fn nbd_sockets(&self) -> PathBuf {
        self.images.sockets.clone()
    }
}
