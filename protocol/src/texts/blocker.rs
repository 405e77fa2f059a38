//! Why a VM cannot migrate, or a host does not take it.

use crate::ids::EvacuationId;

texts! {
    Blocker<'a>:

    NeedsMemory { needed: u64, free: u64 } =>
        "it needs {needed} MiB of memory and {free} MiB are free",
    AlsoRuns { others: &'a str } [VmDuplicate] =>
        "it also runs on {others} and cannot migrate; if `lifeboat owners` shows a conflict, run `lifeboat \
         resolve`; otherwise, unless `virsh domjobinfo` shows a migration, `virsh destroy` one instance",
    StaleDefinition { others: &'a str } [StaleDefinition] =>
        "it runs on {others}, so this definition is stale; remove it with `virsh undefine` if \
         unwanted",
    HypervisorFailed { reason: &'a str } => "its hypervisor does not answer: {reason}",
    ReportedRunning { host: &'a str } => "the VM is reported running on {host}",
    Drained => "it is drained",
    DrainedByEvacuation { id: EvacuationId } => "it is drained by evacuation {id}",
    NameTaken { name: &'a str } [NameTaken] =>
        "another VM with the same name, {name}, would arrive there; rename one of them",
    FileInUse { other: &'a str, path: &'a str } [FileInUse] =>
        "{other} would also put a file at {path}; rename one of the files",
    NoSpace { needed: u64, path: &'a str, left: u64 } [NoSpace] =>
        "{needed} MiB are needed on the file system of {path}, and the other VMs would leave \
         {left} MiB; free space there",
    NotRetried { error: &'a str } [MigrationHeld] =>
        "not retried until the VM or the destination changes, after this error: {error}; fix the \
         cause, then run `lifeboat evacuate` again",
    LocationInDoubt [VmInDoubt] => "its location is in doubt; run `lifeboat status`",
    AlsoListed { host: &'a str } [VmInDoubt] => "it is also on {host}; run `lifeboat vms`",
    Unreachable [HostUnreachable] => "unreachable; run `lifeboat doctor` there",
    SwitchedOff [HostSwitchedOff] =>
        "it has switched off to save the battery; switch it on, or if it is on, run `lifeboat \
         status` there",
    PartFailed { part: &'a str, wrong: &'a str } => "its {part} {wrong}",
    WouldBeDrained [HostDrained] => "this evacuation would drain it too; change --from or --to",
    UuidTaken [UuidTaken] =>
        "a VM with this UUID already exists there; inspect it with `virsh list --all`",
    WouldLackMemory { needed: u64, free: u64 } [NoMemory] =>
        "{needed} MiB of memory are needed and {free} MiB would be free; free memory there, or \
         add a site to --to",
    NoDestination [NoDestination] =>
        "the destination sites have no hosts; name another site with --to",
    SourceHypervisorDown { name: &'a str } [HypervisorDown] =>
        "the hypervisor of {name} does not answer; run `lifeboat doctor` there",
    AttemptFailed { attempt: u32, reason: &'a str } [MigrationFailed] =>
        "attempt {attempt} failed: {reason}; see `lifeboat events` on the source",
    RetryPending [RetryPending] =>
        "the last attempt failed; wait, or see `lifeboat events` on the source",
    RetryPendingBecause { why: &'a str } [RetryPending] =>
        "the last attempt failed: {why}; wait, or see `lifeboat events` on the source",
    LacksMemory { needed: u64, free: u64 } [NoMemory] =>
        "{needed} MiB of memory are needed and {free} MiB are free; free memory there, or add a \
         site to --to",
    DrainedBy { why: &'a str } [HostDrained] => "drained by {why}",
    HypervisorDown [HypervisorDown] =>
        "its hypervisor does not answer; run `lifeboat doctor` there",
    OtherSite [ConfigDiffers] =>
        "it says that it is in another site; make the member lists equal, see `lifeboat status`",
    NotAccepting [NotAccepting] => "not accepting VMs; run `lifeboat status` there",
    OneEvacuation { id: &'a str } =>
        "evacuation {id}; to reopen it, run `lifeboat cancel {id}`",
    SeveralEvacuations { count: usize, cancels: &'a str } =>
        "{count} evacuations; to reopen it, run {cancels}",
    CancelCommand { id: &'a str } => "`lifeboat cancel {id}`",
    Host { host: &'a str, why: &'a str } => "{host}: {why}",
    EachHost { hosts: &'a str, why: &'a str } => "each of {hosts}: {why}",
    OnHost { host: &'a str, reason: &'a str } => "on {host}: {reason}",
    More { more: usize } => "and {more} more",
    Blocked { name: &'a str, reasons: &'a str } => "{name} is blocked: {reasons}",
}

phrases! {
    /// Why a destination refuses or drops a reservation.
    Refusal:

    OtherMigrationOpen => "another host's migration of this VM is still open here",
    UuidTaken => "a VM with this UUID already exists here",
    DaemonRestarted => "its daemon restarted while preparing the migration",
    DaemonStopping => "its daemon is stopping",
    CleaningUp => "an earlier attempt is still being cleaned up",
    ReservationGone => "the reservation no longer exists",
}
