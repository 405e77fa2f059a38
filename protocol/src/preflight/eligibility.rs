//! Which destinations this host's VMs may go to, and when to ask them again.

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::time::Duration;

use super::{Verdict, Verdicts, failure::Failures};
use crate::{
    ids::{EvacuationId, NodeId, VmId, mixed},
    sorted::Set,
    time::Instant,
};

/// Interval between checks of a VM that no destination passes.
const RECHECK_STUCK: Duration = Duration::from_secs(5);
/// Interval between checks of a blocked destination while another one passes.
const RECHECK_BLOCKED: Duration = Duration::from_secs(30);
/// Age at which a verdict is dropped. Only passing ones outlast it, and only during an evacuation.
const EXPIRY: Duration = Duration::from_secs(60);
/// Age up to which a verdict lets a guest be shut down. Files and ports change without any event.
const RECENT: Duration = Duration::from_secs(5);
/// Most destinations asked about a VM at once. When this many pass, no further one is asked.
const FAN_OUT: usize = 8;
/// Longest reason, in characters. Reasons are gossiped in messages of bounded size.
const MAX_REASON_CHARS: usize = 700;

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Eligibility {
    /// Whether the driver checks destinations at all. Without checks nothing would lift a hold.
    in_use: bool,
    /// The newest evacuation of this host.
    evacuation: Option<EvacuationId>,
    checks: BTreeMap<(VmId, NodeId), Check>,
    failures: BTreeMap<(VmId, NodeId), Failures>,
    /// The VMs that will not migrate live, and so are not kept by what blocks only that.
    restart_only: Set<VmId>,
}

#[derive(Debug, Clone, Hash)]
struct Check {
    verdict: Verdict,
    at: Instant,
    /// Whether something has happened since that may change the verdict.
    outdated: bool,
}

impl Eligibility {
    pub(crate) fn is_in_use(&self) -> bool {
        self.in_use
    }

    pub(crate) fn enable(&mut self) {
        self.in_use = true;
    }

    pub(crate) fn record(&mut self, now: Instant, vm: VmId, to: NodeId, mut verdict: Verdict) {
        verdict.blockers.iter_mut().for_each(|reason| *reason = shortened(reason));
        if let Some(failures) = self.failures.get_mut(&(vm, to)) {
            failures.observe(now, &verdict);
        }
        self.checks.insert((vm, to), Check { verdict, at: now, outdated: false });
    }

    /// Makes a new check of the VM due. Its verdicts apply until then.
    pub(crate) fn outdate(&mut self, vm: VmId) {
        for (_, check) in self.checks.range_mut((vm, NodeId(0))..=(vm, NodeId(u64::MAX))) {
            check.outdated = true;
        }
    }

    /// Notes a costly failure. Returns why it is not retried, if it is permanent.
    pub(crate) fn failed(
        &mut self,
        now: Instant,
        vm: VmId,
        to: NodeId,
        error: &str,
        disturbed: bool,
    ) -> Option<&String> {
        let fingerprint = self.checks.get(&(vm, to)).map(|check| check.verdict.fingerprint);
        let failures = self.failures.entry((vm, to)).or_default();
        failures.add(now, &shortened(error), disturbed, fingerprint);
        failures.reason()
    }

    /// Drops what is too old, or belongs to an earlier evacuation or to a VM that has left.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        evacuation: Option<EvacuationId>,
        is_here: impl Fn(VmId) -> bool,
    ) {
        let changed = core::mem::replace(&mut self.evacuation, evacuation) != evacuation;
        self.failures.retain(|(vm, _), _| !changed && is_here(*vm));
        self.checks.retain(|(vm, _), check| {
            let (age, passes) = (now.since(check.at), check.verdict.blockers.is_empty());
            // What passed in the plan just before the start need not be asked twice.
            check.outdated |= changed && (!passes || age >= RECHECK_STUCK);
            is_here(*vm) && (age < EXPIRY || passes && evacuation.is_some())
        });
    }

    pub(crate) fn blockers(&self, vm: VmId, to: NodeId) -> impl Iterator<Item = &String> {
        let applies = |check: &&Check| !(check.verdict.allows_restart && self.is_restart_only(vm));
        let found = self
            .checks
            .get(&(vm, to))
            .filter(applies)
            .into_iter()
            .flat_map(|check| &check.verdict.blockers);
        found.chain(self.failures.get(&(vm, to)).and_then(Failures::reason))
    }

    pub(crate) fn blocks(&self, vm: VmId, to: NodeId) -> bool {
        self.in_use && self.blockers(vm, to).next().is_some()
    }

    /// Whether the destination was checked and is not blocked.
    pub(crate) fn passes(&self, vm: VmId, to: NodeId) -> bool {
        self.checks.contains_key(&(vm, to)) && !self.blocks(vm, to)
    }

    fn verdicts_of(&self, vm: VmId) -> impl Iterator<Item = &Verdict> {
        self.checks.range((vm, NodeId(0))..=(vm, NodeId(u64::MAX))).map(|(_, check)| &check.verdict)
    }

    /// Unlike a live migration, a restart waits for the check.
    pub(crate) fn allows_restart(&self, vm: VmId, to: NodeId) -> bool {
        !self.in_use || self.checks.get(&(vm, to)).is_some_and(|it| it.verdict.allows_restart)
    }

    /// Whether the destination's verdict is recent enough to stop a guest on it.
    pub(crate) fn is_recent(&self, now: Instant, vm: VmId, to: NodeId) -> bool {
        !self.in_use || self.checks.get(&(vm, to)).is_some_and(|it| now.since(it.at) <= RECENT)
    }

    pub(crate) fn rules_out_restart(&self, vm: VmId) -> bool {
        self.verdicts_of(vm).map(|it| it.allows_restart).max() == Some(false)
    }

    /// Whether all destinations that were asked refuse a live migration.
    pub(crate) fn needs_restart(&self, vm: VmId) -> bool {
        self.verdicts_of(vm).map(|it| it.blockers.is_empty()).max() == Some(false)
    }

    pub(crate) fn is_restart_only(&self, vm: VmId) -> bool {
        self.restart_only.contains(&vm)
    }

    pub(crate) fn set_restart_only(&mut self, vms: Set<VmId>) {
        self.restart_only = vms;
    }

    pub(crate) fn verdicts(&self) -> Verdicts {
        self.checks.iter().map(|(key, check)| (*key, check.verdict.clone())).collect()
    }

    /// Which of `hosts` to ask about a VM now; empty if no check is due. The host of its `replica` is always among them.
    pub(crate) fn due(
        &self,
        now: Instant,
        vm: VmId,
        hosts: &[NodeId],
        replica: Option<NodeId>,
    ) -> Vec<NodeId> {
        let passing = hosts.iter().filter(|to| self.passes(vm, **to)).count();
        let is_due = |to: NodeId| match self.checks.get(&(vm, to)) {
            None => passing < FAN_OUT || replica == Some(to),
            Some(check) if check.outdated => true,
            Some(check) if passing == 0 || check.verdict.provisional => {
                now.since(check.at) >= RECHECK_STUCK
            }
            Some(check) => self.blocks(vm, to) && now.since(check.at) >= RECHECK_BLOCKED,
        };
        if !hosts.iter().any(|to| is_due(*to)) {
            return Vec::new();
        }
        // Hosts that are not due fill the round up: the driver sizes the VM from all answers of one round.
        let mut hosts = hosts.to_vec();
        hosts.sort_by_key(|to| {
            let checked_at = self.checks.get(&(vm, *to)).map(|check| check.at);
            (replica != Some(*to), !is_due(*to), checked_at, mixed(vm.spread(), to.0))
        });
        hosts.truncate(FAN_OUT);
        hosts
    }
}

/// Cuts the middle out of a long text; errors end with their cause and findings with their fix.
fn shortened(text: &str) -> String {
    let (length, half) = (text.chars().count(), MAX_REASON_CHARS / 2);
    if length <= MAX_REASON_CHARS {
        return text.into();
    }
    text.chars().take(half).chain(" ... ".chars()).chain(text.chars().skip(length - half)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_site_is_asked_in_rounds_until_enough_hosts_pass() {
        let (vm, now) = (VmId([1; 16]), Instant(0));
        let hosts: Vec<NodeId> = (0..100).map(NodeId).collect();
        let mut eligibility = Eligibility::default();
        eligibility.enable();
        let blocked = Verdict { blockers: ["no".into()].into(), ..Verdict::default() };
        for verdict in [blocked, Verdict::default()] {
            let round = eligibility.due(now, vm, &hosts, None);
            assert_eq!(round.len(), FAN_OUT);
            round.into_iter().for_each(|to| eligibility.record(now, vm, to, verdict.clone()));
        }
        assert_eq!(eligibility.verdicts().len(), 2 * FAN_OUT);
        assert_eq!(eligibility.due(now, vm, &hosts, None), []);
        let unasked =
            hosts.iter().copied().rfind(|to| !eligibility.checks.contains_key(&(vm, *to)));
        assert_eq!(eligibility.due(now, vm, &hosts, unasked).first().copied(), unasked);
        eligibility.outdate(vm);
        assert_eq!(eligibility.due(now, vm, &hosts, None).len(), FAN_OUT);
    }
}
