//! Hosts, links and evacuations.

use crate::ids::EvacuationId;

texts! {
    Status<'a>:

    CapacityEstimated { name: &'a str, estimate: u64 } =>
        "link {name}: estimated capacity {estimate}Mbit/s",
    SpareCapacityEstimated { name: &'a str, estimate: u64 } =>
        "link {name}: estimated capacity {estimate}Mbit/s, excluding other traffic",
    HostAlive { name: &'a str } => "{name} is alive",
    HostUnreachable { name: &'a str } [HostUnreachable] =>
        "{name} is unreachable; run `lifeboat doctor` there, or `lifeboat recover` if it is off",
    DaemonStopped { name: &'a str } => "the daemon on {name} has stopped",
    HypervisorDown { reason: &'a str } [HypervisorDown] =>
        "the local hypervisor does not answer ({reason}); run `lifeboat doctor`",
    PartFailedBecause { part: &'a str, me: &'a str, wrong: &'a str, why: &'a str } =>
        "the {part} of {me} {wrong}: {why}",
    MessageRejected { name: &'a str, why: &'a str } [MessageRejected] =>
        "rejected a message from {name}: {why}; if this repeats, run `lifeboat doctor` there",
    DeclarationNotDurable { reason: &'a str } [JournalFailed] =>
        "{reason}, so the declaration would not survive a restart; free space in state_dir first",
    StillSending { name: &'a str } [HostAlive] =>
        "cannot declare {name} dead: it is still sending heartbeats; see `lifeboat status`",
    RecentlyReachable { name: &'a str } [HostAlive] =>
        "cannot declare {name} dead: it was reachable a moment ago; try again in a few seconds",
    SiteUnreachable { site: &'a str, name: &'a str } [SiteUnreachable] =>
        "all of site {site} is unreachable: if only the link is down, {name} still runs its VMs \
         and some would run twice; if you know that {name} is powered off, add --whole-site",
    UnknownEvacuation { id: EvacuationId } [Usage] =>
        "there is no evacuation {id}; see `lifeboat status --all`",
    WritePending { seconds: u64 } => "a write has been pending for {seconds} s",
    JournalHangs { reason: &'a str } [JournalFailed] =>
        "the journal cannot be written, still waiting: {reason}; check the disk of state_dir",
    ExpectedLate { vms: &'a str } [DeadlineAtRisk] =>
        "expected to be late: {vms}; see `lifeboat report`, and shut down or reprioritise VMs",
    LateForDeadline { name: &'a str, seconds: u64 } => "{name} ({seconds}s after the deadline)",
    LateForPower { name: &'a str, seconds: u64 } =>
        "{name} ({seconds}s after its host loses power)",
    InTimeAgain { vms: &'a str } => "{vms}: now expected to leave in time",
    PartFailed { part: &'a str, host: &'a str, wrong: &'a str } => "the {part} of {host} {wrong}",
    JournalFailedThere { what: &'a str } [JournalFailed] =>
        "{what}; check the disk of state_dir there",
    CarrierFailedThere { what: &'a str } [CarrierFailed] =>
        "{what}; see `journalctl -u lifeboat` there",
    EvacuationChanged { evacuation: EvacuationId, initiator: &'a str, what: Change } =>
        "evacuation {evacuation} (requested on {initiator}) {what}",
    DeadlineChanged { evacuation: EvacuationId, seconds: u64 } =>
        "the deadline of evacuation {evacuation} is now {seconds} s after its start",
    DeadlineRemoved { evacuation: EvacuationId } => "evacuation {evacuation} has no deadline any more",
    CeilingChanged { evacuation: EvacuationId, link: &'a str, kbits: u64 } =>
        "link {link} is limited to {kbits} kbit/s during evacuation {evacuation}",
    CeilingReset { evacuation: EvacuationId, link: &'a str } =>
        "link {link} has its configured ceiling again during evacuation {evacuation}",
    EvacuationConflict { other: EvacuationId, first: EvacuationId } [EvacuationConflict] =>
        "evacuation {other} conflicts with the earlier {first}, which drains its destination; if \
         that one is wrong, run `lifeboat cancel {first}` and evacuate again",
}

phrases! {
    /// What has happened to an evacuation.
    Change:

    Started => "has started",
    Cancelled => "is cancelled: migrations in progress will finish",
    Finished => "is finished",
    Aborted => "is cancelled: migrations in progress are aborted",
}

phrases! {
    /// A part of a host, or what is wrong with it.
    Fault:

    NotAnsweredYet => "it has not answered yet",
    Journal => "journal",
    Carrier => "carrier",
    Unwritable => "cannot be written",
    Unstartable => "cannot be started",
}
