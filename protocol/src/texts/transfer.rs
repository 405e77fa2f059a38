//! The course of a migration up to its handover.

texts! {
    Transfer<'a>:

    ArrivedHere { vm: &'a str } => "{vm} has arrived",
    EnteredPostCopy { vm: &'a str } => "{vm} entered post-copy and now runs at its destination",
    PostCopyClosed { reason: &'a str } => "the post-copy connection was closed: {reason}",
    CannotAbortPostCopy { vm: &'a str } [AbortRefused] =>
        "cannot abort the post-copy migration of {vm}: the guest needs the memory that is still \
         here; wait for it with `lifeboat report --follow`",
    ShutDown { reason: &'a str } => "the VM shut down during migration ({reason})",
    AbortingForeign { vm: &'a str } [ForeignMigration] =>
        "aborting a migration of {vm} started by another tool or an earlier daemon, so that an \
         evacuation can move it; see `lifeboat vms`",
    ReservationReleased { reason: &'a str } => "the destination released the reservation: {reason}",
    Refused { reason: &'a str } => "the destination refused: {reason}",
    StartedThrottled { name: &'a str } =>
        "{name} started migrating; it dirties memory faster than it can be sent and may be \
         throttled",
    Started { name: &'a str } => "{name} started migrating",
    DefinitionTooLong { bytes: usize, limit: usize } =>
        "its definition has {bytes} bytes, more than the {limit} that a message may carry: \
         shorten its metadata",
    DefinitionUnreadable { reason: &'a str } => "its definition could not be read: {reason}",
    CarrierClosed { reason: &'a str } => "the carrier closed the connection: {reason}",
    LongerDowntime { longest: u64 } => "allowing up to {longest} ms of downtime",
    StopAndCopy => "pausing it to copy the rest",
    Escalated { vm: &'a str, pass: u32, what: &'a str } =>
        "{vm} does not converge after {pass} passes over its memory: {what}",
    Yields { name: &'a str, pass: u32 } [NotConverging] =>
        "{name} does not converge after {pass} passes and its policy allows no further step, so \
         other VMs go first; reduce its load, or run `lifeboat cancel --abort`, relax its policy \
         and evacuate again",
    FailureHeld { vm: &'a str, to: &'a str, reason: &'a str } => "{vm} to {to}: {reason}",
    ArrivedStopped { name: &'a str, from: &'a str, to: &'a str } [ArrivedShutOff] =>
        "{name} stopped on {from} before it could migrate and is shut off on {to}; run `virsh \
         start` there",
    LeftOff { name: &'a str, argument: &'a str } [ArrivedShutOff] =>
        "{name} stopped while it was to migrate, and is still off; run `virsh start {argument}`",
    TakenOverOff { name: &'a str, argument: &'a str } [ArrivedShutOff] =>
        "{name} was taken over on this host, and is off; run `virsh start {argument}`",
    Arrived { name: &'a str, to: &'a str } => "{name} has arrived at {to}",
    ArrivedPaused { name: &'a str, to: &'a str } => "{name} is at {to}, paused",
    ArrivedShutOff { name: &'a str, to: &'a str } => "{name} is at {to}, shut off",
    AfterDeadline { text: &'a str, seconds: u64 } => "{text}, {seconds}s after the deadline",
    Vanished { name: &'a str, to: &'a str, reason: &'a str } [VmVanished] =>
        "{name} disappeared from this host while migrating to {to} ({reason}); check `lifeboat \
         vms` and its libvirt log",
    BrieflyUnreachable { there: &'a str } => "{there} was briefly unreachable",
    Unreachable { there: &'a str } => "{there} is unreachable",
    NoData { there: &'a str } => "no data reached {there}",
    SlowLink { there: &'a str } => "the link to {there} has become slow, and another one is faster",
    DowntimeExceeded { there: &'a str } =>
        "the downtime limit was exceeded: throughput to {there} was lower than expected",
    Failed { name: &'a str, there: &'a str, reason: &'a str, next: NextStep } =>
        "migration of {name} to {there} failed: {reason}; {next}",
    Stalled { vm: &'a str, why: &'a str } => "migration of {vm} has stalled: {why}",
    AwaitsHypervisor [HypervisorBusy] =>
        "waiting for the source hypervisor to report it ready to migrate; if this lasts, run \
         `lifeboat doctor`",
    PostCopyCutAtSource { to: &'a str, vm: &'a str } [PostCopyInterrupted] =>
        "it runs on {to}, which is unreachable, and part of its memory is still here; restore \
         the link, or only if {to} is powered off for good, run `lifeboat cancel --declare-dead \
         {to}` on {vm}, then boot it from its disks",
    NoProgress { how: StallPhase, to: &'a str } [MigrationStalled] =>
        "{how} no data is reaching {to}; check storage and the hypervisor on both hosts, and the \
         network with `lifeboat doctor`",
    DestinationUnreachable { to: &'a str } [HostUnreachable] =>
        "it stays on this host while its destination {to} is unreachable; run `lifeboat doctor` \
         there",
    NotConverging [NotConverging] =>
        "it dirties memory faster than it is sent and its policy allows no further step, so it \
         gets only spare bandwidth; reduce its load, or run `lifeboat cancel --abort`, raise \
         `max-downtime-escalated-ms` or allow `auto-converge` or `stop-and-copy`, and evacuate \
         again",
    PostCopyFailed { to: &'a str, vm: &'a str } [PostCopyInterrupted] =>
        "post-copy failed, and the instance on {to}, which is unreachable, must stop before the \
         VM is restarted; only if {to} is powered off for good, run `lifeboat cancel \
         --declare-dead {to}` on {vm}",
    SourceUnreachable { source: &'a str } =>
        "the transfer is incomplete and its source {source} is unreachable",
    CheckSource { why: &'a str, source: &'a str, me: &'a str } [HostUnreachable] => "{why}; run `lifeboat doctor` there, and only if it is powered off for good, run \
         `lifeboat cancel --declare-dead {source}` on {me}",
    PostCopyCutAtDestination { why: &'a str, source: &'a str, vm: &'a str } [PostCopyInterrupted] =>
        "{why}, so the guest here blocks on missing memory; only if {source} is powered off for \
         good, run `lifeboat cancel --declare-dead {source}` on {vm}, then boot it from its \
         disks",
}

phrases! {
    /// Why an attempt ended, or why its outcome is being checked.
    Cause:

    DestinationDeclaredDead => "its destination was declared dead",
    StartedAtSource => "it was started here while its definition moved",
    StillDefined => "its definition is still here",
    ResumedAtSource => "the guest resumed at the source",
    FileTransferEnded => "the file transfer ended",
    ExitedAfterResuming => "the guest's process exited after resuming at the source",
    Exited => "the guest's process has exited",
    MigrationEnded => "the migration ended",
    HypervisorSilent => "the hypervisor stopped reporting on this migration",
    SourceRestarted => "the source daemon restarted",
    PreparationTimedOut => "the destination was not ready in time",
    ReservationTimedOut => "the destination does not answer",
    StartUnconfirmed => "the hypervisor did not confirm the start",
    NeedsPostCopy =>
        "the guest dirties memory faster than it is sent, so the next attempt uses post-copy",
    NeedsThrottling =>
        "the guest dirties memory faster than it is sent, so the next attempt throttles it",
    HandoverIncomplete => "the hypervisor has not completed the handover",
}

phrases! {
    /// What follows a failed attempt.
    NextStep:

    Stays => "it stays on this host, see `lifeboat vms`",
    MayRetry => "`lifeboat vms` shows whether it will be retried",
    Retries => "it will be retried, see `lifeboat vms`",
}

phrases! {
    /// Where a VM is while its migration makes no progress.
    StallPhase:

    PostCopy => "it already runs at the destination, but",
    PreCopy => "it is still on this host, and",
    Other => "the hypervisor reports no progress, and",
}
