//! What this host asks of its lease guard, of the arbiter and of fence agents.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{ops::Deref, time::Duration};

use super::{Evidence, Failover, Obstacle, Stage, State};
use crate::{
    ids::NodeId,
    leases::{Claims, GONE_AFTER, Inquiry, Promise, Wishes},
    time::Instant,
};

/// The time between two inquiries while the owner of a VM is unreachable, or the arbiter relays a poll.
const URGENT_EVERY: Duration = Duration::from_secs(1);

/// Whether a failover has all that it needs, or could get the rest from fence agents.
fn lacks_only_evidence(stage: &Stage) -> bool {
    use Obstacle::{
        ArbiterRefuses, ArbiterSilent, NoArbiter, NoEvidence, NoLease, NoPromise, Waiting,
    };
    matches!(
        stage,
        Stage::Ready(_)
            | Stage::Lost(Some(
                Waiting(_)
                    | NoEvidence(_)
                    | NoPromise(_)
                    | NoLease(_)
                    | NoArbiter
                    | ArbiterSilent
                    | ArbiterRefuses(_)
            ))
    )
}

impl<S: Deref<Target = State>> Failover<'_, S> {
    pub(crate) fn wishes(&self, now: Instant) -> Wishes {
        let (settings, me) = (self.settings(), self.local.me);
        let (lease, arbiter, lapses) =
            (settings.lease, settings.arbiter, self.permits.settled_lapses().into_iter());
        let (outlasted, seen) = lapses.partition(|(vm, _)| self.permits.is_suspended(*vm));
        let mut wishes = Wishes { lease, arbiter, seen, outlasted, ..Wishes::default() };
        for vm in BTreeSet::from_iter(self.leases.report().promises.iter().map(|it| it.vm)) {
            wishes.waived.extend(self.permits.waived(now, vm).into_iter().map(|host| (vm, host)));
        }
        let leased = settings.vms.iter().filter(|(_, it)| it.uses_leases && arbiter.is_some());
        for (&vm, choice) in leased.filter(|_| !self.permits.is_removed()) {
            // Their grants end the doubt, also while the arbiter is unreachable.
            wishes.takers.extend(self.permits.mistaken(now, vm));
            let roles = self.permits.roles(vm);
            wishes.owned.extend(roles.as_ref().filter(|it| it.owner == me).map(|_| vm));
            let takers = roles.into_iter().flat_map(|it| it.takers);
            let arbiter = settings.arbiter_of(vm).filter(|_| self.permits.is_held_after_boot(vm));
            for taker in takers.filter(|it| *it != me && !wishes.waived.contains(&(vm, *it))) {
                wishes.takers.insert(taker);
                let promise = arbiter.map(|arbiter| Promise { vm, taker, arbiter });
                wishes.promises.extend(promise.map(|it| (it, choice.max_data_loss)));
            }
        }
        // The gate of a daemon that has just started is not known yet.
        let standing = self.leases.report().promises.iter().filter(|_| !self.permits.knows_gate());
        wishes.promises.extend(standing.map(|it| (*it, Duration::MAX)));
        wishes
    }

    /// Whether holders should stop depending on this host and the arbiter.
    pub(crate) fn has_lost_arbiter(&self, now: Instant) -> bool {
        let answered_at = self.settings().arbiter.and_then(|it| self.state.answered_at(it));
        now.since(answered_at.unwrap_or(self.local.started_at)) > self.settings().lease * GONE_AFTER
    }

    /// The reachable hosts of a host's site, which alone may power it off. This host comes first.
    pub(super) fn neighbours(&self, now: Instant, host: NodeId) -> impl Iterator<Item = NodeId> {
        let site = self.local.directory.site_of(host);
        let reachable = self.permits.others().filter(move |it| self.permits.is_up(now, *it));
        let all = [self.local.me].into_iter().chain(reachable);
        all.filter(move |it| *it != host && self.local.directory.site_of(*it) == site)
    }

    /// Of two sides that cannot reach each other, the larger fences first, or else that of the lowest host.
    fn fencing_delay(&self, now: Instant) -> Duration {
        let silent = BTreeSet::from_iter(self.silent(now));
        let hosts = || self.present(now).chain([self.local.me]);
        let lowest = hosts().min();
        let tie_is_lost = lowest.is_some_and(|it| silent.contains(&it));
        let is_larger = 2 * silent.len() + usize::from(tie_is_lost) <= hosts().count();
        self.patience() + if is_larger { Duration::ZERO } else { self.settings().lease }
    }

    /// The hosts to power off or to confirm as off, each with the hosts that may do that.
    pub(crate) fn hosts_to_fence(&self, now: Instant) -> BTreeMap<NodeId, Vec<NodeId>> {
        let is_due = |host: &NodeId| {
            now.since(self.permits.heard_at(now, *host)) >= self.fencing_delay(now)
                && self.is_lost(now, *host)
                && self.neighbours(now, *host).next().is_some()
        };
        let mut all = BTreeSet::new();
        let may_act = !self.silent(now).any(|host| self.renews(now, host));
        for case in self.cases().filter(|it| may_act && !it.choice.reports_only) {
            if !lacks_only_evidence(&self.stage(now, &case)) {
                continue;
            }
            let evidence = |host: &NodeId| self.evidence(now, &case, *host).ok();
            let needs_agent = |host: &NodeId| {
                !self.has_expired(now, &case, *host) || evidence(host) == Some(Evidence::PoweredOff)
            };
            let hosts = Vec::from_iter(self.silent(now).filter(needs_agent));
            // The owner may still run the VM, so it comes last.
            let is_last = hosts.iter().all(|it| *it == case.roles.owner || evidence(it).is_some());
            if hosts.iter().all(is_due) {
                all.extend(hosts.into_iter().filter(|it| is_last || *it != case.roles.owner));
            }
        }
        all.into_iter().map(|host| (host, self.neighbours(now, host).collect())).collect()
    }

    /// Whether this host may run its fence agent for a host, when another one asks for that.
    pub(crate) fn may_fence(&self, now: Instant, host: NodeId) -> bool {
        self.settings().vms.keys().any(|vm| self.settings().active(*vm).is_some())
            && !self.permits.is_removed()
            && !self.permits.is_absent(now, host)
            && self.neighbours(now, host).next() == Some(self.local.me)
            && self.is_lost(now, host)
            && !self.renews(now, host)
    }
}

impl Failover<'_, &mut State> {
    /// The inquiry that is due, with its arbiter. It replaces any that has no answer yet.
    pub(crate) fn take_inquiry(&mut self, now: Instant) -> Option<(NodeId, Inquiry)> {
        let arbiter = self.settings().arbiter?;
        self.review_hindered(now);
        self.state.reached.extend(Vec::from_iter(self.permits.reached().map(|host| (host, now))));
        let taken =
            self.settings().vms.keys().filter_map(|vm| Some((*vm, self.permits.epoch_taken(*vm)?)));
        let mut inquiry = Inquiry {
            claims: Claims { epochs: taken.collect() },
            released: Some(self.released(now)),
            messages: self.permits.relayed(now),
            ..Inquiry::default()
        };
        let (mut is_urgent, mut is_calm) =
            (!inquiry.messages.is_empty(), self.silent(now).next().is_none());
        for case in self.cases().filter(|it| it.choice.uses_leases) {
            inquiry.vms.insert(case.vm);
            is_urgent |= !self.permits.is_up(now, case.roles.owner);
            let (stage, epoch) = (self.stage(now, &case), case.roles.epoch + 1);
            is_calm &= matches!(stage, Stage::Watching(None | Some(Obstacle::Elsewhere(_))));
            // A hold keeps the VM from its owner, so only a failover that will succeed asks for one.
            let holds = matches!(stage, Stage::Ready(_) | Stage::Lost(Some(Obstacle::Waiting(_))));
            // The refusal of a claim lasts only while the claim is repeated.
            let is_refused = self.state.is_claim_accepted(case.vm, epoch) == Some(false);
            if !case.choice.reports_only && (holds || is_refused && matches!(stage, Stage::Lost(_)))
            {
                inquiry.claims.epochs.insert(case.vm, epoch);
                inquiry.hold.extend(self.silent(now).filter(|_| holds));
            }
        }
        let last = self.state.last_inquiry().filter(|(to, ..)| *to == arbiter);
        inquiry.number = self.state.last_inquiry().map(|it| it.2.number).unwrap_or_default();
        let calm = self.settings().lease / if is_calm { 3 } else { 10 };
        let every = if is_urgent { URGENT_EVERY } else { calm };
        if last.is_some_and(|(_, at, last)| *last == inquiry && now.since(at) < every) {
            return None;
        }
        inquiry.number = (self.local.incarnation, inquiry.number.1 + 1);
        self.state.note_inquiry(now, arbiter, inquiry.clone());
        Some((arbiter, inquiry))
    }
}
