//! The wording of fences, refusals and alarms.

use alloc::{format, string::String};
use core::fmt;

use super::api::{Fence, Refusal};
use crate::{
    codes::Code,
    effects::Effects,
    ids::VmId,
    output::{Notice, NoticeKind, Output},
    shell,
    texts::list,
};

pub(crate) fn alarm(vm: VmId, text: String, fx: &mut Effects) {
    fx.out(Output::Notice(Notice {
        kind: NoticeKind::Alarm,
        vm: Some(vm),
        evacuation: None,
        text,
    }));
}

pub(crate) fn taken_by_older(vm: &str) -> String {
    Code::VmConflict.tag(format_args!(
        "{vm} was recovered on a host of an older release while this host had power; stop one of the two, and \
         undefine it"
    ))
}

pub(crate) fn not_taken_over(vm: &str, why: &Refusal) -> String {
    let why = match why {
        Refusal::Silent(hosts) => format!(
            "no answer from {}; restore the link, or use `lifeboat recover --without` or `lifeboat unfence`",
            list::all(hosts)
        ),
        Refusal::NotHeld(_) => format!("{why} to `lifeboat unfence` or `lifeboat recover`"),
        why => format!("{why}"),
    };
    Code::VmFenced.tag(format_args!("{vm} is not taken over: {why}"))
}

pub(crate) fn recovered_unbooted(vm: &str) -> String {
    Code::ArrivedShutOff.tag(format_args!(
        "{vm} was recovered on this host, and has not booted; run `virsh start {}`",
        shell::last_argument(vm)
    ))
}

pub(crate) fn unstarted(vm: &str, why: &str) -> String {
    Code::VmHeld.tag(format_args!(
        "{vm} is no longer held, but did not start ({why}); fix that, then run `virsh start {}`",
        shell::last_argument(vm)
    ))
}

pub(crate) fn untaken(vm: &str, destination: &str) -> String {
    Code::VmHeld.tag(format_args!(
        "{vm} has migrated to {destination}, which has not taken it; see `lifeboat status` there, or, to start it here \
         again and discard a paused copy there, run `lifeboat unfence {}`",
        shell::last_argument(vm)
    ))
}

/// `is_stale`: the copy is paused, and the guest may have run on since.
pub(crate) fn forgotten_copy(vm: &str, source: &str, is_stale: bool) -> String {
    let argument = shell::last_argument(vm);
    let first =
        if is_stale { format!("`virsh destroy {argument}`, and then ") } else { String::new() };
    Code::VmHeld.tag(format_args!(
        "{vm} has come from {source}, which has no record of that migration; if it runs nowhere else, run \
         {first}`lifeboat unfence {argument}`"
    ))
}

pub(crate) fn conflict_without_lease(vm: &str) -> String {
    Code::VmHeld.tag(format_args!(
        "{vm} cannot be kept here, because this host has no lease for it; restore the link to the arbiter, or power off \
         its other host and every host that could fail it over, and run `lifeboat unfence {}`",
        shell::last_argument(vm)
    ))
}

pub(crate) fn not_booted(vm: &str, source: &str) -> String {
    Code::ArrivedShutOff.tag(format_args!(
        "{vm} is taken over and stays shut off, because it had gone back to {source}, whose disks may be newer; \
         to boot the copy here, run `virsh start {}`",
        shell::last_argument(vm)
    ))
}

pub(crate) fn paused_copy(vm: &str) -> String {
    let argument = shell::last_argument(vm);
    Code::CommitWithheld.tag(format_args!(
        "{vm} is paused here by a migration that has ended, and may not resume; run `virsh destroy {argument}`, and \
         see `lifeboat owners` for the host that may start it"
    ))
}

pub(crate) fn paused_unexplained(vm: &str) -> String {
    let argument = shell::last_argument(vm);
    Code::VmHeld.tag(format_args!(
        "{vm} is paused, perhaps by a migration whose record was lost; unless an administrator has paused it, run \
         `virsh resume {argument}`, or, if it may have run on another host since, `virsh destroy {argument}` and start it"
    ))
}

impl Fence {
    /// Its kind of problem.
    pub fn code(&self) -> Code {
        match self {
            Self::Held(_) | Self::Removed => Code::VmHeld,
            Self::Recovering(_)
            | Self::Displaced
            | Self::Elsewhere(_)
            | Self::HandedOver(_)
            | Self::Migrating(_)
            | Self::Away(_) => Code::VmFenced,
            Self::Conflict(_) => Code::VmConflict,
        }
    }

    /// What is the matter with the VM of this name, and what to do.
    pub fn explain(&self, vm: &str) -> (String, String) {
        let argument = shell::last_argument(vm);
        let unfence = format!("if it runs nowhere else, run `lifeboat unfence {argument}`");
        match self {
            Self::Held(hosts) if hosts.is_empty() => (
                format!(
                    "{vm} is held, because another host may have recovered it while this one was off"
                ),
                format!("the daemon starts it once it has asked the others, or, {unfence}"),
            ),
            Self::Held(hosts) => (
                format!(
                    "{vm} is held, because {} may have taken it while this host was off or cut off",
                    list::all(hosts)
                ),
                // A failover can start it elsewhere a moment after the operator has looked.
                format!(
                    "restore the link to end the hold, or, if it runs nowhere else and every host that could fail it \
                     over is off, run `lifeboat unfence {argument}`"
                ),
            ),
            Self::Removed => (
                format!(
                    "{vm} is held, because this host was removed and cannot ask whether it was recovered"
                ),
                format!("undefine it here, or, {unfence}"),
            ),
            Self::Recovering(host) => (
                format!("{vm} must not start here, because its recovery on {host} has not ended"),
                format!("wait for {host}, or, {unfence}"),
            ),
            Self::Displaced => (
                format!("{vm} must not start here, because another host has taken it over"),
                format!("use it there, or, {unfence}"),
            ),
            Self::Elsewhere(host) => (
                format!("{vm} must not start here, because {host} owns it"),
                format!("undefine it here or shut it down there, or, {unfence}"),
            ),
            Self::HandedOver(host) => (
                format!("{vm} must not start here, because it was handed over to {host}"),
                format!(
                    "use it there, or, if {host} is lost and it runs nowhere else, run `lifeboat unfence {argument}`"
                ),
            ),
            Self::Migrating(host) => (
                format!(
                    "{vm} must not start here, because it is migrating between this host and {host}"
                ),
                "wait for that to end; `lifeboat status` shows it".into(),
            ),
            Self::Away(host) => (
                format!(
                    "{vm} must not start here, because {host} has it, and the disks here may be outdated"
                ),
                format!(
                    "use it there; to bring it back, `virsh undefine` it here and migrate it, as `lifeboat restore` does, or run `lifeboat recover` if {host} is lost"
                ),
            ),
            Self::Conflict(hosts) => (
                format!("{vm} has instances on {}, and their data may differ", list::all(hosts)),
                format!(
                    "to stop one of the two, name the host whose instance stays: `lifeboat resolve --keep HOST {argument}`"
                ),
            ),
        }
    }

    /// Both as one message, with the code.
    pub fn text(&self, vm: &str) -> String {
        let (what, fix) = self.explain(vm);
        self.code().tag(format_args!("{what}; {fix}"))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotReady => f.write_str(
                "libvirt or state_dir does not work on the host; see `lifeboat status` there",
            ),
            Self::Removed => {
                f.write_str("this host was removed from the cluster; run the command on a member")
            }
            Self::Silent(hosts) => write!(
                f,
                "no answer from {}, where it may run or be recovered; restore the link, or make sure that neither \
                 happens and add `--without {}`",
                list::all(hosts),
                hosts.join(",")
            ),
            Self::Elsewhere(host) => write!(
                f,
                "{host} has it; see `lifeboat owners`, and `lifeboat resolve` if that shows two"
            ),
            Self::Alive(host) => {
                write!(f, "{host} has it and is reachable; evacuate it, or power it off first")
            }
            Self::Recovering(host) => {
                write!(
                    f,
                    "{host} has begun to recover it; wait for that, or, if {host} is off, recover from there too"
                )
            }
            Self::Migrating(host) => {
                write!(
                    f,
                    "{host} has an unfinished migration of it; wait for that, or see `lifeboat status` there"
                )
            }
            Self::NotHeld(host) => write!(
                f,
                "after a boot, {host} could start it without asking any reachable host; make sure that it cannot, and \
                 add --not-held"
            ),
            Self::Incompatible(host) => write!(
                f,
                "{host} is up, but runs a release that cannot be asked whether it has the VM; upgrade it as \
                 `lifeboat status` says, or power it off"
            ),
            Self::NotHere => f.write_str("it is not defined on that host; see `lifeboat owners`"),
            Self::NotFenced => f.write_str("it is neither held nor fenced on this host"),
            Self::UnlistedMember(host) => write!(
                f,
                "it does not list {host}, so it cannot take a VM from a host that does; add {host} there, see \
                 `lifeboat status`"
            ),
            Self::Unacknowledged(host) => write!(
                f,
                "{host} could recover it, is unreachable, and has never heard of the new host; choose another \
                 destination, restore the link, or `lifeboat remove` {host}"
            ),
            Self::Outdated(host) => {
                write!(
                    f,
                    "its disks here differ from those on {host}, or cannot be compared with them; start it there or copy those, and if they no longer exist, run `lifeboat unfence` here"
                )
            }
            Self::Fenced => f.write_str("it is held or fenced on this host; see `lifeboat owners`"),
            Self::NoLease => f.write_str(
                "the host has no lease for it from the arbiter or the recovering host; see `lifeboat failover` there",
            ),
            Self::NoConflict => {
                f.write_str("that host is not one of several owners; see `lifeboat owners`")
            }
        }
    }
}
