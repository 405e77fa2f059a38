//! The commands that an operator may want to copy for a VM.

use lifeboat_protocol::shell;

use crate::{
    Facts,
    api::present::{Protection, Suggestion, Vm, VmState},
};

/// A VM as an argument in any position. `is_unique`: whether no other VM has its name.
pub(crate) fn argument(vm: &Vm, is_unique: bool) -> String {
    let is_plain = is_unique && !vm.name.starts_with('-') && !vm.name.contains(['`', ',']);
    if is_plain { shell::word(&vm.name) } else { vm.id.clone() }
}

pub(crate) fn suggest(facts: &Facts, vm: &Vm, is_unique: bool) -> Vec<Suggestion> {
    let (name, host) = (argument(vm, is_unique), shell::word(&vm.host));
    let other = facts.other_site(vm.site.as_deref()).map(shell::word);
    let is_settled = matches!(vm.state, VmState::Running | VmState::Paused | VmState::ShutOff);
    let has_point = vm.protection == Protection::Replica;
    let may_recover = !matches!(vm.protection, Protection::None | Protection::FirstCopy);
    let needs_replica = matches!(vm.protection, Protection::None | Protection::Declined);
    let to_other = |verb: &str| other.as_ref().map(|to| format!("{verb} {name} --to {to}"));
    let all = [
        ("Protect it", to_other("protect").filter(|_| is_settled && needs_replica)),
        (
            "Take a recovery point",
            (is_settled && has_point).then(|| format!("protect {name} --wait")),
        ),
        ("Test its recovery", has_point.then(|| format!("recover {name} --test"))),
        ("Migrate it", to_other("evacuate").filter(|_| is_settled && vm.home.is_none())),
        ("Return all VMs home", (is_settled && vm.home.is_some()).then(|| "restore --all".into())),
        (
            "Recover it, once its host is off",
            (may_recover && !facts.is_heard(&vm.host))
                .then(|| format!("recover {name} --from {host}")),
        ),
    ];
    let given = all.into_iter().filter_map(|(label, words)| {
        Some(Suggestion { label: label.into(), command: format!("lifeboat {}", words?) })
    });
    given.collect()
}
