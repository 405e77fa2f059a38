//! Decides whether a VM's stored step is still what the operator has confirmed, and whether it can be taken now.
//!
//! Invariant: an instance that has come about since the plan is never powered off or recovered over.

use std::collections::BTreeSet;

use lifeboat_protocol::{Instant, Node, codes::Code, ownership::Cause};

use super::super::operations::record::{Confirmed, Entry, Stage, Step};
use crate::{
    drivers::{hypervisor::convert, standby::snapshot},
    problem::Problem,
};

/// What this host knows about a VM and the hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Facts {
    epoch: u64,
    owners: Vec<(String, Cause)>,
    /// The host of its first recovery since the plan.
    recovered_on: Option<String>,
    members: BTreeSet<String>,
    unreachable: BTreeSet<String>,
    /// The reachable hosts whose VMs are unknown.
    unready: BTreeSet<String>,
    /// The unreachable hosts that have switched off, and need no confirmation.
    absent: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Act,
    Wait(Problem),
    /// It was recovered, and has been moved or undefined since.
    Done,
    /// Its host has returned, so nothing more is begun. Only the target knows whether it is still at work.
    Settle,
    /// With the reason for which nothing more is done.
    Leave(String),
}

impl Facts {
    pub(super) fn of(node: &Node, now: Instant, step: &Step) -> Self {
        let vm = convert::vm_id(step.vm);
        let (epoch, owners) =
            node.owner_view(vm).map(|it| (it.epoch, it.owners)).unwrap_or_default();
        let since = node.recoveries().filter(|it| it.vm == vm && it.epoch > step.epoch);
        let recovered_on = since.min_by_key(|it| it.epoch).map(|it| it.to.clone());
        let mut facts = Self { epoch, owners, recovered_on, ..Self::default() };
        for host in node.nodes_view(now) {
            if !snapshot::is_reachable(&host) {
                facts.unreachable.insert(host.name.clone());
            } else if !host.vms_told || !host.host.is_some_and(|it| it.hypervisor_up) {
                facts.unready.insert(host.name.clone());
            }
            facts.absent.extend(node.is_absent(now, host.id).then(|| host.name.clone()));
            facts.members.insert(host.name);
        }
        facts
    }

    /// Whether the target owns it by this recovery, or by one that has the same result.
    pub(super) fn is_at_target(&self, entry: &Entry, step: &Step) -> bool {
        let is_ours = entry.stage >= Stage::Booting && self.epoch > step.epoch;
        self.owners == [(step.target.clone(), Cause::Recovered)]
            && (is_ours || !step.replaces && step.at_ms.is_none())
    }

    fn obstacle(&self, host: &str) -> Option<Next> {
        let wait = |code, text: String| Some(Next::Wait(Problem::new(code, text)));
        if self.unreachable.contains(host) {
            wait(Code::HostUnreachable, format!("{host} is unreachable"))
        } else if self.unready.contains(host) {
            wait(Code::HypervisorDown, format!("{host} has not listed its VMs"))
        } else {
            None
        }
    }

    /// The next step is to stop the VM if that is still due, and else to recover it.
    pub(super) fn next(&self, entry: &Entry, step: &Step, confirmed: &Confirmed) -> Next {
        let (source, target) = (&entry.info.from, &step.target);
        let has_begun = entry.stage >= Stage::Booting;
        if let Some(id) = &entry.superseded_by {
            return Next::Leave(format!("task {id} recovers it instead"));
        }
        if !self.members.contains(target) {
            return Next::Leave(format!("{target} is no longer a member"));
        }
        // The request can be repeated, and then only boots a VM that has not run yet.
        if self.is_at_target(entry, step) {
            return self.obstacle(target).unwrap_or(Next::Act);
        }
        if has_begun && self.recovered_on.as_ref() == Some(target) {
            return Next::Done;
        }
        if !step.replaces && confirmed.returned.contains(source) {
            return match has_begun {
                true => self.obstacle(target).unwrap_or(Next::Settle),
                false => Next::Leave(has_returned(source)),
            };
        }
        let mut owners = self.owners.iter().map(|(host, _)| host);
        let taker = owners.find(|host| self.epoch > step.epoch && !confirmed.lost.contains(*host));
        if let Some(host) = self.recovered_on.as_ref().or(taker) {
            return Next::Leave(format!(
                "{host} has got it by other means since this was confirmed, so it is left as it is"
            ));
        }
        let stops = step.replaces && entry.stage < Stage::Stopped;
        let is_excused = |host: &&String| {
            [&confirmed.lost, &confirmed.without, &self.absent].iter().any(|it| it.contains(*host))
        };
        let mut needed = [target]
            .into_iter()
            .chain(stops.then_some(source))
            .chain(self.unreachable.iter().filter(|host| !is_excused(host)));
        needed.find_map(|host| self.obstacle(host)).unwrap_or(Next::Act)
    }
}

pub(super) fn has_returned(host: &str) -> String {
    format!("{host} has returned since it was confirmed to be off, so the VM is left to it")
}

#[cfg(test)]
mod tests {
    use super::{super::super::operations::store::tests::sample, *};

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|it| (*it).to_owned()).collect()
    }

    /// The VM was on a1 in epoch 1, and goes to b1.
    fn facts(epoch: u64, owner: Option<(&str, Cause)>, recovered_on: Option<&str>) -> Facts {
        Facts {
            epoch,
            owners: Vec::from_iter(owner.map(|(host, cause)| (host.to_owned(), cause))),
            recovered_on: recovered_on.map(str::to_owned),
            members: names(&["a1", "b1", "c1"]),
            ..Facts::default()
        }
    }

    fn next(facts: &Facts, replaces: bool, stage: Stage, confirmed: &Confirmed) -> &'static str {
        let entry = Entry { stage, superseded_by: None, ..sample().recovery().vms.remove(0) };
        let at_ms = replaces.then_some(1);
        let step = Step { replaces, at_ms, epoch: 1, ..entry.step.clone().unwrap() };
        match facts.next(&entry, &step, confirmed) {
            Next::Act => "act",
            Next::Wait(_) => "wait",
            Next::Done => "done",
            Next::Settle => "settle",
            Next::Leave(_) => "leave",
        }
    }

    #[test]
    fn a_replacement_touches_no_instance_that_is_newer_than_its_plan() {
        let stages = [Stage::Waiting, Stage::Stopping, Stage::Stopped, Stage::Booting];
        let check = |facts: Facts, expect: [&str; 4]| {
            assert_eq!(stages.map(|it| next(&facts, true, it, &Confirmed::default())), expect);
        };
        check(facts(1, Some(("a1", Cause::Found)), None), ["act"; 4]);
        check(facts(1, None, None), ["act"; 4]);
        // An administrator has defined it again, or migrated it.
        check(facts(2, Some(("a1", Cause::Found)), None), ["leave"; 4]);
        check(facts(2, Some(("c1", Cause::Observed)), None), ["leave"; 4]);
        let recovered = |epoch, owner| facts(epoch, owner, Some("b1"));
        check(recovered(2, Some(("b1", Cause::Recovered))), ["leave", "leave", "leave", "act"]);
        check(recovered(3, Some(("a1", Cause::Migrated))), ["leave", "leave", "leave", "done"]);
        check(recovered(2, None), ["leave", "leave", "leave", "done"]);
    }

    #[test]
    fn a_confirmation_ends_when_its_host_returns() {
        let (lost, without) = (names(&["a1"]), names(&["c1"]));
        let silent = names(&["a1", "c1"]);
        let all = Confirmed { lost, without, silent: silent.clone(), returned: names(&[]) };
        let after = |host| {
            let mut confirmed = all.clone();
            confirmed.note_return(host);
            confirmed
        };
        // Both are silent again.
        let at_source = Facts { unreachable: silent, ..facts(1, Some(("a1", Cause::Found)), None) };
        assert_eq!(next(&at_source, false, Stage::Waiting, &all), "act");
        assert_eq!(next(&at_source, false, Stage::Waiting, &after("c1")), "wait");
        assert_eq!(next(&at_source, false, Stage::Waiting, &after("a1")), "leave");
        assert_eq!(next(&at_source, false, Stage::Booting, &after("a1")), "settle");
        let defined = facts(2, Some(("b1", Cause::Recovered)), Some("b1"));
        assert_eq!(next(&defined, false, Stage::Booting, &after("a1")), "act");
    }

    #[test]
    fn no_vm_is_stopped_while_its_target_cannot_take_it() {
        let running = facts(1, Some(("a1", Cause::Found)), None);
        let check = |facts, expect| {
            assert_eq!(next(&facts, true, Stage::Waiting, &Confirmed::default()), expect);
        };
        check(Facts { unreachable: names(&["b1"]), ..running.clone() }, "wait");
        check(Facts { unready: names(&["b1"]), ..running.clone() }, "wait");
        check(Facts { members: names(&["a1"]), ..running }, "leave");
    }
}
