//! Handovers that wait, conflict or are in doubt.

texts! {
    Handover<'a>:

    RolledBackAfterCommit { vm: &'a str } [HandoverConflict] =>
        "the source rolled back the migration of {vm} after committing it; run `virsh list \
         --all` on both hosts",
    CannotResume { vm: &'a str, reason: &'a str } [ResumeFailed] =>
        "cannot resume {vm} here, retrying: {reason}; run `lifeboat doctor`",
    MayBeStale { vm: &'a str, source: &'a str } [CopyMayBeStale] =>
        "{vm} may have run on at {source} after the copy here was made, and resuming older memory \
         would corrupt its shared disks; `virsh destroy` the copy here, repeat this command, and \
         then `virsh start` it",
    RolledBackAndCommitted { vm: &'a str } [HandoverConflict] =>
        "the source of {vm} both rolled back and committed its migration; run `virsh list --all` \
         on both hosts",
    HeldAfterRevocation { vm: &'a str } [CommitWithheld] =>
        "{vm} is held here: its source withdrew the commit because this host was declared dead \
         or the VM was started elsewhere; `virsh destroy` this copy, and see `lifeboat owners` \
         for the host that may start the VM",
    ResumedByHand { vm: &'a str } [HandoverConflict] =>
        "{vm} was resumed manually here before its source committed; run `virsh list --all` on \
         both hosts",
    MissingAfterCommit { vm: &'a str } [CopyLost] =>
        "{vm} was handed over by its source but has stopped here; boot it from its disks with \
         `virsh start`, here if it is defined here, and otherwise on its source",
    HeldUntilCommit { vm: &'a str, source: &'a str } [AwaitingCommit] =>
        "{vm} is held here until {source} confirms the handover; if {source} may be down, run \
         `lifeboat status` here",
    SourceDeclaredDead { vm: &'a str } [DeclaredDead] =>
        "the source of {vm} was declared dead, so the guest stops here unless all its memory has \
         arrived; if it stops, boot it with `virsh start`",
    DestinationLostCopy { vm: &'a str } [CopyLost] =>
        "the destination lost its complete copy of {vm}; boot it from its disks with `virsh \
         start`, there if it is defined there, and otherwise here; if both refuse, run `lifeboat unfence` here",
    RunsWithoutCommit { vm: &'a str } [HandoverConflict] =>
        "the destination reports that it runs {vm}, but this host has not committed; run `virsh \
         list --all` on both hosts",
    RunsTwice { name: &'a str, hosts: &'a str } [VmDuplicate] =>
        "{name} runs twice, on {hosts}; if `lifeboat owners` shows a conflict, run `lifeboat resolve`; \
         otherwise, unless `virsh domjobinfo` shows a migration, \
         `virsh destroy` one instance now, or if one host is lost, name it to \
         `lifeboat cancel --declare-dead` on the other",
    Claimed { node: &'a str } => "{node} also runs it, so `virsh destroy` one instance",
    AwaitsPermit { source: &'a str } => "this host has not got its permit from {source}",
    AwaitsPermitOfUnreachable { source: &'a str, me: &'a str } =>
        "this host has not got its permit from {source}, which is unreachable; only if you know \
         that {source} is powered off, run `lifeboat cancel --declare-dead {source}` on {me}",
    PermitLost { source: &'a str } =>
        "{source} has lost its record of this migration, and cannot hand over the permit; \
         `lifeboat unfence` on this host takes the VM over",
    AwaitsRepeatedCommit { source: &'a str } =>
        "this daemon restarted and is waiting for {source} to repeat its commit",
    NoCopyThere { to: &'a str } [CopyLost] =>
        "handed over to {to}, which has no copy of it; boot it from its disks with `virsh start`",
    WithdrawnFromReachable { to: &'a str } [CommitWithheld] =>
        "its handover to {to} was withdrawn, so a copy there is not started automatically; check \
         `virsh list --all` there, `virsh destroy` a paused copy, and boot the VM from its disks \
         with `virsh start`",
    OwnedThere { to: &'a str } [CommitWithheld] =>
        "its handover was interrupted, and {to} now owns it; run `virsh resume` there if it is \
         paused, or `virsh start` if it is off",
    DestinationDeclaredDead { to: &'a str } [DeclaredDead] =>
        "handed over to {to}, which was declared dead; once {to} is certainly powered off, boot \
         it from its disks on another host with `virsh start`",
    NotResumedWhileClaimed { vm: &'a str, third: &'a str } [CommitWithheld] =>
        "{vm} is not resumed because {third} reports running it; `virsh destroy` one of the two \
         copies",
    Revoked { name: &'a str, to: &'a str } [DeclaredDead] =>
        "withdrew the handover of {name} to {to}, which was declared dead; boot it from its \
         disks on another host with `virsh start`",
    OffAtSource { name: &'a str, to: &'a str } =>
        "withdrew the handover of {name} to {to}; this host has the VM again, and it is off; boot \
         it with `virsh start`",
    AwaitsStartAtSource { to: &'a str } [CopyLost] =>
        "it is off, because its handover to {to} was withdrawn; boot it on this host with \
         `virsh start`",
    StartedAtSource { name: &'a str, to: &'a str } [CommitWithheld] =>
        "{name} was started here after its handover to {to}, so a copy waiting there will not be \
         resumed; `virsh destroy` that copy",
    FoundRunning { vm: &'a str, host: &'a str } => "{vm} runs at {host}",
    WithheldFromUnreachable { third: &'a str, to: &'a str, me: &'a str } [CommitWithheld] =>
        "{third} reports running it, so the commit to {to}, which is unreachable, is withheld; \
         if {to} is lost, run `lifeboat cancel --declare-dead {to}` on {me}",
    Withheld { third: &'a str, to: &'a str } [CommitWithheld] =>
        "{third} reports running it, so the commit to {to} is withheld; `virsh destroy` one of \
         the two copies",
    CopyLostThere { to: &'a str } [CopyLost] =>
        "{to} lost its complete copy; boot the VM from its disks with `virsh start`, on {to} if it \
         is defined there, and otherwise on its source; if both refuse, run `lifeboat unfence` on the source",
    UnconfirmedByUnreachable { to: &'a str, me: &'a str } [HandoverUnconfirmed] =>
        "handed over to {to}, which is unreachable; only if {to} is powered off for good, \
         run `lifeboat cancel --declare-dead {to}` on {me}, then boot it from its disks on \
         another host",
    MayRunOnUnreachable { to: &'a str, me: &'a str } [HandoverUnconfirmed] =>
        "handed over to {to}, which is unreachable, so it runs there or is paused until that \
         daemon returns; only if {to} is powered off for good, run `lifeboat cancel \
         --declare-dead {to}` on {me}, then boot it from its disks on another host",
    Unconfirmed { to: &'a str } [HandoverUnconfirmed] =>
        "handed over to {to}, which has not confirmed it; run `lifeboat events` on {to}",
    NotJournalled { to: &'a str, fault: &'a str } [JournalFailed] =>
        "it has arrived at {to}, but {fault}; check the disk of state_dir there",
    NotBooted { to: &'a str, why: &'a str } => "handed over to {to}, which reports: {why}",
    BootFailed { reason: &'a str } [ResumeFailed] =>
        "it has not booted: {reason}; correct that, and it boots by itself",
    Declined { reason: &'a str } => "the destination could not start it: {reason}",
    TakenBack => "the destination is lost, or has lost its copy",
    NotDefinedAgain { to: &'a str, reason: &'a str } [ResumeFailed] =>
        "it is coming back from {to} ({reason}); if it is not defined on its source soon, see the \
         log of that host's daemon",
    OrphanedCopy { to: &'a str } [OrphanedCopy] =>
        "it is not running here, and {to} has a complete paused copy that may be \
         outdated; `virsh destroy` that copy and boot the VM here",
    Deciding { to: &'a str, reason: &'a str } [VmInDoubt] =>
        "checking the outcome of its migration to {to}: {reason}; do not start it, and \
         watch `lifeboat status`",
    DecidingUnreachable { to: &'a str, reason: &'a str, me: &'a str } [VmInDoubt] =>
        "checking the outcome of its migration to {to}: {reason}, and {to} is unreachable; do not \
         start it, and only if {to} is powered off, run `lifeboat cancel --declare-dead {to}` on {me}",
    AwaitsThirdHost { to: &'a str, why: &'a str } [HandoverUnconfirmed] =>
        "it waits at {to} for its permit, because {why}",
    StoppedWithoutPermit { source: &'a str, me: &'a str } [CopyLost] =>
        "it has stopped here, and its source {source} is unreachable; only if {source} is powered \
         off, run `lifeboat cancel --declare-dead {source}` on {me}, and then `virsh start`",
    MissingWithoutSource { source: &'a str, me: &'a str } [CopyLost] =>
        "it is missing here, and its source {source} is unreachable; only if {source} is powered \
         off, run `lifeboat cancel --declare-dead {source}` on {me}, and then see `lifeboat owners`",
    CopyLostHere { source: &'a str } [CopyLost] =>
        "{source} handed it over, but it is missing here; boot it from its disks with `virsh \
         start`, here if it is defined here, and otherwise on {source}",
    RevokedAndRunning { copy: HeldCopy, others: &'a str, remove: Virsh } [CommitWithheld] =>
        "{copy}, but {others} reports running the VM; `{remove}` the copy here",
    RevokedHere { copy: HeldCopy, source: &'a str, remove: Virsh } [CommitWithheld] =>
        "{copy}: {source} withdrew its commit because this host was declared dead or the VM was \
         started elsewhere; `{remove}` the copy here, and see `lifeboat owners` for the host \
         that may start the VM",
    NotResumed { copy: HeldCopy, why: &'a str } [ResumeFailed] =>
        "{copy}: {why}; see `lifeboat events`",
    AwaitsCommit { copy: HeldCopy, source: &'a str } =>
        "{copy}, but {source} has not confirmed the handover",
    SourceHypervisorDown { waits: &'a str } [AwaitingCommit] =>
        "{waits} because its hypervisor does not answer; restart libvirt there",
    SourceAlive { waits: &'a str, source: &'a str } [AwaitingCommit] =>
        "{waits}; run `lifeboat status` on {source}",
    SourceForgot { waits: &'a str, source: &'a str } [AwaitingCommit] =>
        "{waits}, and has lost its record of it; if `virsh list --all` there lacks the VM, run \
         `lifeboat recover --from {source}`",
    SourceStopped { waits: &'a str } [AwaitingCommit] =>
        "{waits} because its daemon was stopped; run `systemctl start lifeboat` there",
    SourceSiteUnreachable { waits: &'a str, site: &'a str, source: &'a str, me: &'a str } [AwaitingCommit] =>
        "{waits}, and all of site {site} is unreachable, so the link may be down with the VM \
         still on {source}; only if you know that {source} is powered off, run `lifeboat cancel \
         --declare-dead {source} --whole-site` on {me}",
    SourceUnreachable { waits: &'a str, source: &'a str, me: &'a str } [AwaitingCommit] =>
        "{waits} and is unreachable; only if you know that {source} is powered off, run \
         `lifeboat cancel --declare-dead {source}` on {me}",
    InDoubt { vm: &'a str, why: &'a str } => "{vm} is in doubt: {why}",
}

phrases! {
    /// The state of a complete copy at the destination.
    HeldCopy:

    ShutOff => "the copy here is complete",
    Paused => "the copy here is complete and paused",
}

phrases! {
    /// The command that removes such a copy.
    Virsh:

    Undefine => "virsh undefine",
    Destroy => "virsh destroy",
}
