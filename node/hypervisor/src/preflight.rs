//! Checks, before any data moves, whether a destination can run a VM and which of its files must be copied.
//!
//! The source describes the VM as [`Requirements`]; a destination answers with an [`Assessment`]. The driver repeats
//! the check when a migration starts, so an outdated assessment can cost an attempt but never data.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{Channel, HypervisorError, VmId, guests::Attachment};

/// The name of the channel that carries files and disks.
pub const FILES_CHANNEL: &str = "files";

/// What a driver needs to know about its host and the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// This host's name.
    pub host: String,
    /// This host's site.
    pub site: String,
    /// This host's cluster addresses. A console that listens on one moves to the destination's first.
    pub addresses: Vec<IpAddr>,
    /// Directories outside storage pools in which arriving files may be written.
    pub directories: Vec<PathBuf>,
    /// Names to replace, by destination site.
    pub mappings: BTreeMap<String, Mapping>,
    /// What this host accepts.
    pub confinement: crate::confinement::Confinement,
    /// The shared storage that outlasts this host's site.
    pub survives: Vec<Surviving>,
    /// The shared storage that fails with this host's site, and whose disks therefore leave with their VMs.
    pub evacuates: Vec<Surviving>,
    /// What manages this host's VMs. `None` if that is to be recognised from their domains.
    pub manager: Option<Manager>,
}

/// A program that defines and starts VMs from a database of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Manager {
    /// There is none, whatever the domains say.
    None,
    /// OpenStack's.
    Nova,
    /// Apache's.
    CloudStack,
    /// With its KVM driver.
    OpenNebula,
    /// With its `VirtualDomain` agent.
    Pacemaker,
    /// Any other, such as oVirt or KubeVirt.
    Other,
}

impl Manager {
    /// Each of them.
    pub const ALL: &[Self] =
        &[Self::Nova, Self::CloudStack, Self::OpenNebula, Self::Pacemaker, Self::Other, Self::None];

    /// Its value in the configuration.
    pub fn word(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl std::fmt::Display for Manager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Nova => f.write_str("OpenStack Nova"),
            Self::Other => f.write_str("another program"),
            known => write!(f, "{known:?}"),
        }
    }
}

/// Storage that the operator has declared to survive the loss of a site, or to fail with it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Surviving {
    /// All that another site reaches too.
    All,
    /// A directory with everything below it, or one file or device.
    Directory(PathBuf),
    /// A storage pool of libvirt, or else a Ceph pool.
    Pool(String),
    /// The server of a network disk or of an NFS or SMB mount, spelled as it is there.
    Server(String),
}

/// A disk, or an image in its chain, that is not copied to another site and may fail with its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskAtRisk {
    /// The guest's name for the disk. `None` for other data, such as firmware variables.
    pub target: Option<String>,
    /// Its path or address at the source.
    pub source: String,
    /// The source's site.
    pub site: String,
}

impl DiskAtRisk {
    /// What to tell the operator.
    pub fn warning(&self) -> Finding {
        let site = &self.site;
        Finding::warning(
            "storage-at-risk",
            format!(
                "{self} is on shared storage, so it is not copied and may fail with site {site}"
            ),
            format!(
                "have it copied with `lifeboat config set --site {site} storage.evacuate=...`, or, if its storage survives that site, declare so with storage.survives"
            ),
        )
    }
}

impl std::fmt::Display for DiskAtRisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.target {
            Some(target) => write!(f, "{target} ({})", self.source),
            None => f.write_str(&self.source),
        }
    }
}

/// By VM, and then by the source host of its migration.
pub type DisksAtRisk = BTreeMap<VmId, BTreeMap<String, Vec<DiskAtRisk>>>;

impl Default for Settings {
    fn default() -> Self {
        Self {
            host: String::new(),
            site: String::new(),
            addresses: Vec::new(),
            directories: vec!["/var/lib/libvirt/images".into(), "/var/lib/libvirt/boot".into()],
            mappings: BTreeMap::new(),
            confinement: Default::default(),
            survives: Vec::new(),
            evacuates: Vec::new(),
            manager: None,
        }
    }
}

/// Names at the source, each with its replacement at one destination site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mapping {
    /// Bridges, and the host interfaces of macvtap devices.
    pub bridges: BTreeMap<String, String>,
    /// libvirt networks.
    pub networks: BTreeMap<String, String>,
    /// Absolute directories, with everything below them. The longest match applies.
    pub directories: BTreeMap<PathBuf, PathBuf>,
    /// Bridges and networks on which routes follow the guests.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub routed: BTreeSet<String>,
    /// Bridges and networks that are meant to be another segment there.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub separate: BTreeSet<String>,
    /// `BRIDGE` or `BRIDGE:VLAN` for a manager's ports, by MAC address, subnet, Neutron network or bridge. They lose
    /// their firewalls.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub ports: BTreeMap<String, String>,
    /// The machine type with which a VM may boot there.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub machine: MachineType,
}

/// What a host does with a VM whose machine type its QEMU lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MachineType {
    /// It refuses the VM.
    #[default]
    Same,
    /// It boots the VM with its nearest type of the same family.
    Nearest,
}

/// Everything a VM needs from a host, in the driver's own format. Holds no passwords.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Requirements {
    /// Only a driver reads this.
    pub manifest: serde_json::Value,
}

impl Requirements {
    /// Wraps a driver's description of a VM.
    pub fn new(manifest: serde_json::Value) -> Self {
        Self { manifest }
    }
}

/// A problem with a host or a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// Stable identifier, such as `bridge-missing`.
    pub code: String,
    /// Whether it prevents migration. Otherwise it is a warning.
    pub blocks: bool,
    /// What is wrong.
    pub problem: String,
    /// What to do about it.
    pub fix: String,
}

impl Finding {
    /// A problem that prevents migration.
    pub fn blocker(code: &str, problem: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { code: code.into(), blocks: true, problem: problem.into(), fix: fix.into() }
    }

    /// A problem that does not.
    pub fn warning(code: &str, problem: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { blocks: false, ..Self::blocker(code, problem, fix) }
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {} [{}]", self.problem, self.fix, self.code)
    }
}

/// What happens to one of a VM's files or devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Disposition {
    /// Both hosts reach the same storage.
    Shared,
    /// The destination has a copy with the same contents.
    Identical,
    /// The destination has a file of the same size, and checksums are still being computed.
    Comparing,
    /// It will be copied.
    Copy,
    /// It keeps the VM from moving; a [`Finding`] says why.
    Blocked,
}

/// The decision about one file or device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FileDecision {
    /// Its path or address at the source.
    pub source: String,
    /// Its path or address at the destination.
    pub destination: String,
    /// What happens to it.
    pub disposition: Disposition,
    /// Whether the VM writes to it. VMs can have a read-only file in common, which is then copied once.
    pub writable: bool,
    /// Allocated bytes to copy; 0 unless it is copied.
    pub bytes: u64,
    /// The destination file system that a copy takes space from: a key of [`Assessment::free_bytes`].
    pub filesystem: Option<u64>,
    /// Whether the copy starts from a [replica](crate::replicas), so that `bytes` is what that lacks.
    #[serde(default)]
    pub replica: bool,
}

impl FileDecision {
    /// A decision about a read-only file that keeps its path and takes no space.
    pub fn new(source: &str, disposition: Disposition) -> Self {
        let (source, destination) = (source.to_owned(), source.to_owned());
        Self {
            source,
            destination,
            disposition,
            writable: false,
            bytes: 0,
            filesystem: None,
            replica: false,
        }
    }
}

/// A destination's answer to [`Requirements`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Assessment {
    /// Problems and warnings.
    pub findings: Vec<Finding>,
    /// One decision for each file or device.
    pub files: Vec<FileDecision>,
    /// Space left on each file system concerned, after the reservations of other arrivals.
    pub free_bytes: BTreeMap<u64, u64>,
    /// Changes when the VM is edited, started or stopped, or the destination's libvirt restarts.
    pub fingerprint: u64,
    /// Those of the findings that need not prevent a replica, which is a file and boots cold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub migration_only: Vec<Finding>,
    /// The data that both hosts read to find what the replica lacks.
    #[serde(default)]
    pub compared_bytes: u64,
    /// Whether the VM could be shut down, and boot here with all of its disks.
    #[serde(default)]
    pub allows_restart: bool,
    /// The networks that should be one segment, each as the source and as the destination has it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub segments: BTreeSet<(Attachment, Attachment)>,
    /// What would keep the VM from returning afterwards.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub way_back: Vec<Finding>,
    /// What the destination would refuse if it enforced its allow-list.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unconfined: Vec<Finding>,
    /// The bytes that the replicas of each site with a quota may still take.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub quota_left: BTreeMap<String, u64>,
    /// The disks that may fail with the source's site. Each has a warning among the findings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks_at_risk: Vec<DiskAtRisk>,
}

impl Assessment {
    /// Whether nothing prevents the migration.
    pub fn passes(&self) -> bool {
        !self.findings.iter().any(|finding| finding.blocks)
    }

    /// Whether the destination has a replica that the migration would use.
    pub fn uses_replica(&self) -> bool {
        self.files.iter().any(|file| file.replica)
    }

    /// Whether a later check can say more, once the source has [learned](Preflight::learn) this one.
    pub fn is_provisional(&self) -> bool {
        self.files.iter().any(|file| file.disposition == Disposition::Comparing)
    }
}

/// A driver that checks hosts and moves files.
#[async_trait::async_trait]
pub trait Preflight: Send + Sync {
    /// Problems of this host's hypervisor set-up.
    async fn check_host(&self) -> Vec<Finding>;

    /// Applies new settings to the checks and transfers that begin from now on.
    fn reconfigure(&self, _settings: Settings) {}

    /// Reads the driver's stored records again, and reports those that are unreadable. Each blocks its VM until a
    /// call finds it repaired or removed. Waits for the disk, so call it outside the runtime's threads.
    fn check_records(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Source: describes a VM. Writes probe files beside its disks, which stay for [`PROBE_SECONDS`]; older
    /// requirements must not be assessed.
    async fn requirements(&self, vm: VmId) -> Result<Requirements, HypervisorError>;

    /// Destination: checks whether the VM could run here. Changes and reserves nothing.
    async fn assess(&self, requirements: Requirements) -> Result<Assessment, HypervisorError>;

    /// Source: takes the destinations' answers. They correct [`Vm::local_disk`](crate::Vm::local_disk), and start
    /// the checksums that provisional answers wait for.
    fn learn(&self, vm: VmId, assessments: &[Assessment]);

    /// Moves the sockets that QEMU opens to where the host's security policy lets this VM use them. Both ends of a
    /// migration must apply it, with the same name.
    ///
    /// # Errors
    ///
    /// If their directory cannot be created.
    fn confine(&self, channels: &mut [Channel], vm: VmId, name: &str) -> std::io::Result<()>;

    /// VMs with a migration, in or out, that has not been [concluded](Self::conclude). Survives restarts.
    fn unconcluded(&self) -> Vec<VmId>;

    /// Destination: the images here that hold data of an incoming VM, or else of all VMs with a replica, each with
    /// whether it is on shared storage. `None` until the VM has been assessed. Does not touch the disk.
    fn page_sources(&self, _vm: Option<VmId>) -> Option<BTreeMap<std::path::PathBuf, bool>> {
        Some(BTreeMap::new())
    }

    /// Destination: whether an incoming VM may write to storage that its source can write to as well.
    fn shares_disks(&self, _vm: VmId) -> bool {
        true
    }

    /// What the last migrations to and from this host have left at risk. Survives restarts. Does not touch the disk.
    fn disks_at_risk(&self) -> DisksAtRisk {
        DisksAtRisk::new()
    }

    /// Cleans up after a VM's migration, whatever its outcome: releases reserved space, and keeps or rolls back files.
    /// Call it only once the outcome is decided, and never concurrently with another order for the VM.
    async fn conclude(&self, vm: VmId) -> Result<(), HypervisorError>;
}

/// How long the probe files of [`Preflight::requirements`] stay, in seconds.
pub const PROBE_SECONDS: u64 = 30;

impl Mapping {
    /// Where a source path is at the destination.
    pub fn path(&self, path: &Path) -> PathBuf {
        // A directory sorts before those inside it, so the last match is the longest.
        let mut longest_first = self.directories.iter().rev();
        let mapped =
            longest_first.find_map(|(from, to)| Some(to.join(path.strip_prefix(from).ok()?)));
        mapped.map_or_else(|| path.to_owned(), |path| path.components().collect())
    }
}
