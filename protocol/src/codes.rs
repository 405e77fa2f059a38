//! The catalogue of problem codes.
//!
//! Problems travel between hosts as text: `what happened; what to do [code]`.
//!
//! Invariant: only a code at the very end counts, and no message ends with a VM's name or a hypervisor's error. So
//! neither can forge a code.

use alloc::{format, string::String};
use core::fmt::Display;

/// Formats a message and appends a [`Code`](crate::codes::Code), given by its variant.
#[macro_export]
macro_rules! problem {
    ($code:ident, $($message:tt)+) => {
        $crate::codes::Code::$code.tag(::core::format_args!($($message)+))
    };
}

macro_rules! catalogue {
    ($($(#[$doc:meta])+ $variant:ident = $name:literal,)+) => {
        /// A kind of problem. Its name never changes; `docs/reference/codes.md` says what to do about it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Code {
            $($(#[$doc])+ $variant,)+
        }

        impl Code {
            /// Every code.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// The name in messages and JSON.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

catalogue! {
    /// The VM's location or the outcome of its migration is not known.
    VmInDoubt = "vm-in-doubt",
    /// The destination has a complete copy, but the source has not confirmed the handover.
    AwaitingCommit = "awaiting-commit",
    /// The source has committed, but the destination has not confirmed.
    HandoverUnconfirmed = "handover-unconfirmed",
    /// The guest has stopped at its source, and may have run there after it was copied.
    OrphanedCopy = "orphaned-copy",
    /// A copy stays paused because another host may run the VM.
    CommitWithheld = "commit-withheld",
    /// A committed copy has not been resumed yet.
    ResumeFailed = "resume-failed",
    /// Something else resumed or migrated the VM, or the hosts disagree.
    HandoverConflict = "handover-conflict",
    /// The VM runs on two hosts.
    VmDuplicate = "vm-duplicate",
    /// The destination lost its copy after the commit.
    CopyLost = "copy-lost",
    /// The other host of the migration was declared dead.
    DeclaredDead = "declared-dead",
    /// The hosts of a post-copy migration lost contact.
    PostCopyInterrupted = "post-copy-interrupted",
    /// A running VM stopped before, during or after migration.
    ArrivedShutOff = "arrived-shut-off",
    /// A VM left its source but is not known to run.
    NotConfirmedRunning = "not-confirmed-running",
    /// No reachable host has the VM.
    VmMissing = "vm-missing",
    /// The VM disappeared while its host, hypervisor or daemon was down.
    VmLost = "vm-lost",
    /// The VM stopped or was removed, and left no definition.
    VmVanished = "vm-vanished",
    /// Some VMs of an evacuation cannot migrate now.
    VmsBlocked = "vms-blocked",
    /// The destination lacks free memory.
    NoMemory = "no-memory",
    /// There is no destination host.
    NoDestination = "no-destination",
    /// The destination is in the VM's own site.
    SameSite = "same-site",
    /// An evacuation, perhaps a finished one, drains the destination.
    HostDrained = "host-drained",
    /// The destination accepts no VMs for another reason.
    NotAccepting = "not-accepting",
    /// No destination takes the VM.
    NotPlaced = "not-placed",
    /// The destination has a VM with this UUID.
    UuidTaken = "uuid-taken",
    /// Another VM has this name at the destination.
    NameTaken = "name-taken",
    /// Another VM uses the same path at the destination.
    FileInUse = "file-in-use",
    /// The destination lacks disk space.
    NoSpace = "no-space",
    /// The VM cannot migrate, for example because its QEMU hangs.
    VmObstacle = "vm-obstacle",
    /// The VM's policy says that it never migrates.
    VmPinned = "vm-pinned",
    /// The VM's checks did not finish.
    VmUnchecked = "vm-unchecked",
    /// The VM runs on another host.
    StaleDefinition = "stale-definition",
    /// The source hypervisor has not reported the VM ready.
    HypervisorBusy = "hypervisor-busy",
    /// One attempt failed.
    MigrationFailed = "migration-failed",
    /// A destination is avoided briefly after a failure.
    RetryPending = "retry-pending",
    /// Retries stopped after a storage error, or the same error twice.
    MigrationHeld = "migration-held",
    /// No data flows.
    MigrationStalled = "migration-stalled",
    /// An attempt was aborted in favour of a faster link.
    LinkSlow = "link-slow",
    /// An attempt was aborted at the VM's downtime limit.
    DowntimeExceeded = "downtime-exceeded",
    /// The guest dirties memory faster than it is sent.
    NotConverging = "not-converging",
    /// A migration that this daemon did not start is aborted.
    ForeignMigration = "foreign-migration",
    /// A post-copy migration cannot be aborted.
    AbortRefused = "abort-refused",
    /// VMs are expected to miss the deadline or outlast host power.
    DeadlineAtRisk = "deadline-at-risk",
    /// A guest did not shut down for its restart, and was powered off.
    ShutdownForced = "shutdown-forced",
    /// The deadline has passed.
    DeadlineMissed = "deadline-missed",
    /// An earlier evacuation drains this one's destination.
    EvacuationConflict = "evacuation-conflict",
    /// A host sends no heartbeats.
    HostUnreachable = "host-unreachable",
    /// A peer's port does not accept connections.
    PortUnreachable = "port-unreachable",
    /// A host's checks did not finish.
    HostUnchecked = "host-unchecked",
    /// A host has not reported its VMs here.
    VmsUnknown = "vms-unknown",
    /// The hypervisor is down or hung.
    HypervisorDown = "hypervisor-down",
    /// The journal cannot be written or opened.
    JournalFailed = "journal-failed",
    /// The carrier (the migration proxy) cannot start, died or hangs.
    CarrierFailed = "carrier-failed",
    /// A busy carrier still has an old configuration.
    CarrierOutdated = "carrier-outdated",
    /// Destination hosts cannot reach each other.
    SiteSplit = "site-split",
    /// A link's capacity is only assumed, or could not be measured.
    LinkUnmeasured = "link-unmeasured",
    /// An unlisted key connected.
    UnknownPeer = "unknown-peer",
    /// A peer's message was invalid or stale.
    MessageRejected = "message-rejected",
    /// Two hosts have different member lists or shared settings.
    ConfigDiffers = "config-differs",
    /// This host was removed from the cluster.
    HostRemoved = "host-removed",
    /// A join token is wrong, expired or used up.
    TokenRefused = "token-refused",
    /// A host's DNS name does not resolve.
    NameUnresolved = "name-unresolved",
    /// The host's UPS is on battery.
    OnBattery = "on-battery",
    /// An evacuation would take longer than a battery lasts.
    BatteryShort = "battery-short",
    /// A host was lost in an outage or an evacuation, and its VMs run nowhere.
    VmsStranded = "vms-stranded",
    /// `upsd` is unreachable, or its data is stale.
    UpsUnavailable = "ups-unavailable",
    /// Mains power comes and goes.
    PowerFlapping = "power-flapping",
    /// The hook failed or timed out.
    HookFailed = "hook-failed",
    /// The metrics address cannot be used.
    MonitoringFailed = "monitoring-failed",
    /// A peer uses a wire version that this host cannot read.
    VersionIncompatible = "version-incompatible",
    /// A VM cannot be protected, or its protection cannot be removed.
    ProtectFailed = "protect-failed",
    /// A replication round failed; the previous recovery point still holds.
    ReplicationFailed = "replication-failed",
    /// A recovery point is older than two intervals and a minute.
    ReplicaOverdue = "replica-overdue",
    /// A replica's files were changed or removed, or differed from their disk.
    ReplicaDamaged = "replica-damaged",
    /// A VM was recovered after the loss of its host, and may have lost writes.
    VmRecovered = "vm-recovered",
    /// A lost VM cannot be recovered.
    RecoveryFailed = "recovery-failed",
    /// A test recovery did not pass.
    TestFailed = "test-failed",
    /// A guest has not passed its readiness check in time.
    ServiceNotReady = "service-not-ready",
    /// The recovery points of a group are not of one instant.
    GroupApart = "group-apart",
    /// A guest network is another segment at the destination.
    NetworkSeparate = "network-separate",
    /// It is not known whether a guest network is one segment.
    NetworkUnverified = "network-unverified",
    /// A guest network does not carry full frames to the destination.
    NetworkMtu = "network-mtu",
    /// A VM could not return to its site.
    NoWayBack = "no-way-back",
    /// After a boot, a VM waits for another site to say that it has not recovered it.
    VmHeld = "vm-held",
    /// Another host has recovered the VM, so it must not start here.
    VmFenced = "vm-fenced",
    /// Several hosts own the VM, and an operator has to choose one.
    VmConflict = "vm-conflict",
    /// libvirt's hook is not installed, so a host that boots would start recovered VMs.
    GateMissing = "gate-missing",
    /// An argument is invalid.
    Usage = "usage",
    /// The configuration is missing or invalid.
    ConfigInvalid = "config-invalid",
    /// The host key is missing, exposed or wrong.
    KeyInvalid = "key-invalid",
    /// The binary was built without libvirt.
    LibvirtUnsupported = "libvirt-unsupported",
    /// The local daemon is stopped or does not answer.
    DaemonDown = "daemon-down",
    /// The control socket is not accessible.
    PermissionDenied = "permission-denied",
    /// The daemon refused the request.
    RequestRefused = "request-refused",
    /// A host to be declared dead was reachable just now.
    HostAlive = "host-alive",
    /// A declaration would resume a copy that may be older than its shared disks.
    CopyMayBeStale = "copy-may-be-stale",
    /// The whole site of a host to be declared dead is unreachable.
    SiteUnreachable = "site-unreachable",
    /// The prompt was declined.
    NotConfirmed = "not-confirmed",
    /// `doctor` found problems.
    NotReady = "not-ready",
    /// Not all VMs have moved.
    EvacuationIncomplete = "evacuation-incomplete",
    /// Any other error.
    CommandFailed = "command-failed",
    /// Nobody knows how long a host runs on battery.
    RuntimeUnknown = "runtime-unknown",
    /// A UPS reports both mains and battery.
    UpsContradictory = "ups-contradictory",
    /// A VM has no recovery point at another site.
    VmUnprotected = "vm-unprotected",
    /// A VM's recovery has not been tested recently.
    TestOverdue = "test-overdue",
    /// A test copy has booted without evidence from its system.
    TestUnverified = "test-unverified",
    /// A protected VM could not be recovered.
    NotRecoverable = "not-recoverable",
    /// A VM is recovered on another host than that of its replica, which is first copied there.
    ReplicaCopied = "replica-copied",
    /// A host that would recover a VM cannot write where that needs it.
    StorageUnwritable = "storage-unwritable",
    /// A VM that has opted in would not be recovered without an operator.
    FailoverUnarmed = "failover-unarmed",
    /// A VM's host is lost, and its recovery waits for an operator.
    FailoverBlocked = "failover-blocked",
    /// The arbiter does not answer.
    ArbiterUnreachable = "arbiter-unreachable",
    /// A host has stopped a VM because it has lost its lease.
    LeaseLost = "lease-lost",
    /// A host cannot enforce leases.
    WatchdogUnavailable = "watchdog-unavailable",
    /// A fence agent does not work.
    FenceFailed = "fence-failed",
    /// The daemon or the lease guard has crashed recently, and was restarted.
    ProcessCrashed = "process-crashed",
    /// A replication round has needed a libvirt job for so long that other work on the VM may have failed.
    ReplicationJobLong = "replication-job-long",
    /// A host has switched off to save a battery, and does not accept VMs yet.
    HostSwitchedOff = "host-switched-off",
}

impl Code {
    /// Appends this code to a message.
    pub fn tag(self, message: impl Display) -> String {
        format!("{message} [{}]", self.name())
    }

    /// The code of a message, if it has one from this catalogue.
    pub fn of(message: &str) -> Option<Self> {
        let (_, name) = split(message)?;
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }
}

/// Splits a message into its text and its code, which may also be a driver's or a newer release's.
pub fn split(message: &str) -> Option<(&str, &str)> {
    let (text, name) = message.strip_suffix(']')?.rsplit_once(" [")?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    is_name.then_some((text, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{node::foresight::not_in_time, view::runs_twice};

    #[test]
    fn every_code_is_read_back() {
        for code in Code::ALL {
            assert_eq!(Code::of(&code.tag("problem; fix")), Some(*code));
        }
        assert_eq!(
            split("no br0; add it [bridge-missing]"),
            Some(("no br0; add it", "bridge-missing"))
        );
        assert_eq!(split("cannot reach [::1]"), None);
    }

    #[test]
    fn a_vm_name_cannot_forge_a_code() {
        let name = "db; run this [copy-lost]";
        assert_eq!(Code::of(&format!("{name} has arrived")), None);
        assert_eq!(
            Code::of(&runs_twice(name, &["a1".into(), "b1".into()])),
            Some(Code::VmDuplicate)
        );
        assert_eq!(
            Code::of(&not_in_time([(name, 1, false)].into_iter())),
            Some(Code::DeadlineAtRisk)
        );
    }
}
