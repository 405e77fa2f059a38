//! Reads `lifeboat status` as an operator does. The walks and the sweep judge by this whether a VM is stuck silently.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{Instant, Node, VmId, ownership::Fence};

/// How long a VM may be stuck before `status` names a command.
pub(crate) const NAMED_WITHIN: Duration = Duration::from_secs(60);

/// A command that changes something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Advice {
    Start,
    Resume,
    Destroy,
    Undefine,
    Unfence,
    Resolve,
    DeclareDead,
    Recover,
    Remove,
    StartDaemon,
}

impl Advice {
    pub(crate) const ALL: [Self; 10] = [
        Self::Start,
        Self::Resume,
        Self::Destroy,
        Self::Undefine,
        Self::Unfence,
        Self::Resolve,
        Self::DeclareDead,
        Self::Recover,
        Self::Remove,
        Self::StartDaemon,
    ];

    fn command(self) -> &'static str {
        match self {
            Self::Start => "`virsh start",
            Self::Resume => "`virsh resume",
            Self::Destroy => "`virsh destroy",
            Self::Undefine => "`virsh undefine",
            Self::Unfence => "`lifeboat unfence",
            Self::Resolve => "`lifeboat resolve",
            Self::DeclareDead => "`lifeboat cancel --declare-dead",
            Self::Recover => "`lifeboat recover",
            Self::Remove => "`lifeboat remove",
            Self::StartDaemon => "`systemctl start lifeboat",
        }
    }
}

/// What `status` says about a VM on its own host, or the report that it refers to. `is_defined`: on that host.
pub(crate) fn shown(node: &Node, now: Instant, vm: VmId, is_defined: bool) -> Vec<String> {
    let me = node.directory().name(node.id());
    let listed = node.vms_view(now).into_iter().filter(|it| it.host == me && it.vm.vm.id == vm);
    let is_shown =
        |fence: &Fence| is_defined || !matches!(fence, Fence::Away(_) | Fence::Displaced);
    let fences = node.fences(now).into_iter().flatten().filter(|(_, it)| is_shown(it));
    let others = fences.map(|(vm, it)| (vm, it.text("it"))).chain(node.stuck_view(now));
    let others = others.filter(|(it, _)| *it == vm).map(|(_, text)| text);
    listed.flat_map(|it| it.vm.reasons).chain(others).collect()
}

/// The commands that it names.
pub(crate) fn named(node: &Node, now: Instant, vm: VmId, is_defined: bool) -> BTreeSet<Advice> {
    let texts = shown(node, now, vm, is_defined);
    Advice::ALL
        .into_iter()
        .filter(|it| texts.iter().any(|text| text.contains(it.command())))
        .collect()
}
