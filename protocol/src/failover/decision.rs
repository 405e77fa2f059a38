//! Whether a VM's failover is armed, and whether the evidence for it is complete.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::{ops::Deref, time::Duration};

use super::{Failover, State, evidence::Intent};
use crate::{
    ids::{NodeId, VmId},
    leases::{HOLD, OptIn, Promise},
    permits::Roles,
    time::Instant,
};

/// An opted-in VM, as this host sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct View {
    pub vm: VmId,
    /// `None` unless it has a record with one owner.
    pub owner: Option<NodeId>,
    /// The hosts that could recover it.
    pub takers: BTreeSet<NodeId>,
    /// Those of them that its plan may choose.
    pub targets: BTreeSet<NodeId>,
    /// `None` unless this host is one of the takers.
    pub stage: Option<Stage>,
    /// The hosts that its plan must take for lost, besides those that are unreachable.
    pub assumed_lost: BTreeSet<NodeId>,
    /// Whether it is unarmed until an unreachable host returns.
    pub awaits_host: bool,
}

/// The result of planning a VM's recovery.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Plan {
    /// This host would boot it, from data of this age. `None` on shared storage.
    Here(Option<Duration>),
    /// The host of this name would.
    Elsewhere(String),
    /// No host would, for this reason.
    Refused(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Its owner is alive, or may be. With what would prevent a failover if it were lost now.
    Watching(Option<Obstacle>),
    /// Its owner is unreachable. Plan its recovery, and declare the intent if this host is the target.
    Lost(Option<Obstacle>),
    /// It may be recovered now, with these hosts excused. For a VM that only reports, it could have been.
    Ready(BTreeMap<NodeId, Evidence>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Evidence {
    PoweredOff,
    LeaseEnded,
}

/// Hosts are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    Paused,
    NoArbiter,
    ArbiterSilent,
    /// This host might run the VM without a lease.
    NoPromise(String),
    /// This unreachable host still renews its lease.
    Alive(String),
    /// This host's lease has yet to end, or its fence agent has yet to confirm.
    Waiting(String),
    /// Nothing can show that this host is off.
    NoEvidence(String),
    /// So much data would be lost.
    DataTooOld(Duration),
    /// The arbiter knows of a takeover that this host has missed.
    Missed,
    Removed(String),
    NotPlanned,
    /// See [`Plan`].
    Refused(String),
    Elsewhere(String),
    /// With the arbiter's reason.
    ArbiterRefuses(String),
    /// These two are about the recovering host.
    NotReady(String),
    NoLease(String),
    /// No fence agent could confirm that this host is off.
    NoAgent(String),
    /// Another host still reaches this one.
    Reached(String),
    /// The recovering host has made a promise of its own for the VM, and gets no lease for it.
    Unleased(String),
}

/// An opted-in VM that this host could recover.
pub(super) struct Case {
    pub(super) vm: VmId,
    pub(super) choice: OptIn,
    pub(super) roles: Roles,
}

impl<S: Deref<Target = State>> Failover<'_, S> {
    pub(crate) fn views(&self, now: Instant) -> Vec<View> {
        self.settings().vms.keys().map(|vm| self.view(now, *vm)).collect()
    }

    pub(crate) fn view(&self, now: Instant, vm: VmId) -> View {
        let (owner, takers) = self.permits.roles(vm).map(|it| (it.owner, it.takers)).unzip();
        let case = self.case(vm);
        let stage = case.as_ref().map(|case| self.stage(now, case));
        let assumed_lost = case.map(|case| self.assumed_lost(&case)).unwrap_or_default();
        let takers = takers.unwrap_or_default();
        let awaits_host = match &stage {
            Some(Stage::Watching(Some(Obstacle::Alive(_)))) => true,
            Some(Stage::Watching(Some(Obstacle::NoPromise(name) | Obstacle::NoAgent(name)))) => {
                self.is_lost(now, NodeId::of(name))
            }
            Some(_) => false,
            None => !takers.is_empty() && takers.iter().all(|it| self.is_lost(now, *it)),
        };
        let targets = self.targets(now, vm, &takers);
        View { vm, owner, takers, targets, stage, assumed_lost, awaits_host }
    }

    /// A taker that lacks the promise of a lost host would wait for an operator, so it leaves the VM to the others.
    fn targets(&self, now: Instant, vm: VmId, takers: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let Some(arbiter) = self.settings().arbiter_of(vm).filter(|_| takers.len() > 1) else {
            return takers.clone();
        };
        let promised = |host| self.state.finding(arbiter, host)?.0.promised.as_ref();
        let lists = Vec::from_iter(self.silent(now).filter_map(promised));
        let is_able = |taker: &NodeId| lists.iter().all(|it| it.contains(&(vm, *taker)));
        // A migration's copy is newer than any replica, so it is worth the wait.
        let is_target = |it: &NodeId| is_able(it) || self.permits.has_copy_on(vm, *it);
        match takers.iter().any(is_able) {
            true => takers.iter().copied().filter(is_target).collect(),
            false => takers.clone(),
        }
    }

    /// Leases cover the loss of a site, unless this host is a part of it.
    fn assumed_lost(&self, case: &Case) -> BTreeSet<NodeId> {
        let (owner, site_of) = (case.roles.owner, |host| self.local.directory.site_of(host));
        let site = site_of(owner).filter(|it| case.choice.uses_leases && *it != self.local.site);
        self.permits
            .others()
            .filter(|it| *it == owner || site.is_some() && site_of(*it) == site)
            .collect()
    }

    pub(super) fn case(&self, vm: VmId) -> Option<Case> {
        let (choice, roles) = (*self.settings().vms.get(&vm)?, self.permits.roles(vm)?);
        roles.takers.contains(&self.local.me).then_some(Case { vm, choice, roles })
    }

    pub(super) fn cases(&self) -> impl Iterator<Item = Case> {
        self.settings().vms.keys().filter_map(|vm| self.case(*vm))
    }

    /// The other hosts, without those that have switched off and so need no evidence.
    pub(super) fn present(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.permits.others().filter(move |host| !self.permits.is_absent(now, *host))
    }

    pub(super) fn silent(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.present(now).filter(move |host| !self.permits.is_up(now, *host))
    }

    /// A host counts as lost after so long without a sign of life.
    pub(super) fn patience(&self) -> Duration {
        self.settings().lease * 2 / 3
    }

    pub(super) fn is_lost(&self, now: Instant, host: NodeId) -> bool {
        !self.permits.is_up(now, host)
            && now.since(self.permits.heard_at(now, host))
                >= self.patience() + self.time_to_reboot(host)
    }

    /// The arbiter, if it has answered lately.
    fn arbiter(&self, now: Instant) -> Result<NodeId, Obstacle> {
        let arbiter = self.settings().arbiter.ok_or(Obstacle::NoArbiter)?;
        if let Some(why) = &self.state.refusal {
            return Err(Obstacle::ArbiterRefuses(why.clone()));
        }
        let answered_at = self.state.answered_at(arbiter);
        let is_heard = answered_at.is_some_and(|at| now.since(at) < self.settings().lease);
        is_heard.then_some(arbiter).ok_or(Obstacle::ArbiterSilent)
    }

    /// The last time at which a host has renewed a lease, as far as this one knows.
    fn renewed_at(&self, host: NodeId) -> Option<Instant> {
        let there = self.settings().arbiter.and_then(|it| self.state.finding(it, host));
        there.map(|(_, at)| at).max(self.state.grantor.tenant(host).map(|it| it.granted_at()))
    }

    pub(super) fn renews(&self, now: Instant, host: NodeId) -> bool {
        self.renewed_at(host).is_some_and(|at| now.since(at) < self.patience())
    }

    /// The arbiter under whose leases alone a host is busy with the VM.
    fn arbiter_for(&self, now: Instant, case: &Case, host: NodeId) -> Result<NodeId, Obstacle> {
        let name = || self.local.directory.name(host);
        if !case.choice.uses_leases {
            return Err(Obstacle::NoEvidence(name()));
        }
        let promise = Promise { vm: case.vm, taker: self.local.me, arbiter: self.arbiter(now)? };
        let is_known = match case.choice.reports_only {
            true => self.state.finding(promise.arbiter, host).is_some(),
            false => self.state.has_promise(host, &promise),
        };
        match (is_known, self.state.lacks_lease()) {
            (_, true) => Err(Obstacle::NoLease(self.local.directory.name(self.local.me))),
            (false, _) => Err(Obstacle::NoPromise(name())),
            (true, _) => Ok(promise.arbiter),
        }
    }

    pub(super) fn stage(&self, now: Instant, case: &Case) -> Stage {
        let owner = case.roles.owner;
        if !self.is_lost(now, owner) || self.renews(now, owner) {
            let result = self.could_recover(now, case);
            return Stage::Watching(
                result.and_then(|()| self.could_excuse(now, case, owner)).err(),
            );
        }
        let decided = self.check_hosts(now, case).and_then(|()| {
            let intent = self.state.intent(now, case.vm);
            let Some(intent) = intent else { return self.plan(now, case).map(|_| None) };
            self.check_data(now, case, intent)?;
            self.all_evidence(now, case).map(Some)
        });
        match decided {
            Ok(Some(evidence)) => Stage::Ready(evidence),
            Ok(None) | Err(Obstacle::NotPlanned) => Stage::Lost(None),
            Err(obstacle) => Stage::Lost(Some(obstacle)),
        }
    }

    /// The decision with the owner assumed lost, apart from the evidence for the owner itself.
    pub(super) fn could_recover(&self, now: Instant, case: &Case) -> Result<(), Obstacle> {
        self.check_hosts(now, case)?;
        let plan = self.plan(now, case);
        if let Err(obstacle @ Obstacle::Elsewhere(_)) = plan {
            return Err(obstacle);
        }
        if case.choice.uses_leases {
            self.arbiter(now)?;
        }
        // With leases, any host may be lost together with the owner.
        let is_needed = |host: &NodeId| {
            *host != case.roles.owner
                && (case.choice.uses_leases || !self.permits.is_up(now, *host))
        };
        self.present(now).filter(is_needed).try_for_each(|it| self.could_excuse(now, case, it))?;
        self.check_data(now, case, plan?)
    }

    /// Whether there would be [evidence](Self::evidence) for a host, once it and the owner are lost.
    pub(super) fn could_excuse(
        &self,
        now: Instant,
        case: &Case,
        host: NodeId,
    ) -> Result<(), Obstacle> {
        if case.choice.uses_leases {
            return self.arbiter_for(now, case, host).map(drop);
        }
        let agents = self.state.fence_agents.get(&host);
        let can_fence =
            |it: NodeId| it != case.roles.owner && agents.is_some_and(|by| by.contains(&it));
        match self.neighbours(now, host).any(can_fence) {
            true => Ok(()),
            false => Err(Obstacle::NoAgent(self.local.directory.name(host))),
        }
    }

    fn plan(&self, now: Instant, case: &Case) -> Result<Intent, Obstacle> {
        match self.state.plan(now, case.vm).ok_or(Obstacle::NotPlanned)? {
            (at, Plan::Here(data_age)) => Ok(Intent::new(*at, *data_age)),
            (_, Plan::Elsewhere(host)) => Err(Obstacle::Elsewhere(host.clone())),
            (_, Plan::Refused(why)) => Err(Obstacle::Refused(why.clone())),
        }
    }

    /// What the settings and the state of the hosts forbid.
    fn check_hosts(&self, now: Instant, case: &Case) -> Result<(), Obstacle> {
        let (owner, name) = (case.roles.owner, |host| self.local.directory.name(host));
        // The last renewal of a host that has lost power can be a little later than its last message, or the owner's.
        let owner_lost_at = self.renewed_at(owner).filter(|_| !self.renews(now, owner));
        // It gets the time to renew its lease, which the hold for that takeover has prevented. That must not delay its
        // fencing, since the data loss grows until then.
        let is_reached = |host: &NodeId| {
            let is_off = self.state.off_since(*host, self.permits.heard_at(now, *host)).is_some();
            let at = self.state.reached.get(host).filter(|_| case.choice.uses_leases || is_off);
            at.is_some_and(|at| now.since(*at) < HOLD + self.settings().lease)
        };
        let is_alive = |host: &NodeId| {
            let lost_at = self.permits.heard_at(now, *host).max(owner_lost_at.unwrap_or_default());
            *host != owner
                && self.renews(now, *host)
                && self.renewed_at(*host) > Some(lost_at + self.settings().lease / 3)
        };
        let obstacle = if self.settings().is_paused {
            Some(Obstacle::Paused)
        } else if let Some(host) = case.roles.removed {
            Some(Obstacle::Removed(self.permits.host_name(case.vm, host)))
        } else if !self.permits.can_take_over() || self.permits.relying().next().is_some() {
            Some(Obstacle::NotReady(name(self.local.me)))
        } else if !self.leases.has_lease(now, case.vm) {
            Some(Obstacle::Unleased(name(self.local.me)))
        } else {
            let reached =
                || self.silent(now).find(is_reached).map(|it| Obstacle::Reached(name(it)));
            self.silent(now).find(is_alive).map(|it| Obstacle::Alive(name(it))).or_else(reached)
        };
        obstacle.map_or(Ok(()), Err)
    }

    /// Whether the data here is recent enough.
    fn check_data(&self, now: Instant, case: &Case, intent: Intent) -> Result<(), Obstacle> {
        // Any of them may have got the VM unseen.
        let hosts = self.silent(now).chain([case.roles.owner]);
        let lost_at = hosts.map(|host| self.lost_at(now, case, host)).max();
        let loss = lost_at.and_then(|it| intent.loss(it));
        let loss = loss.map(|it| self.loss_after_shutdown(case.vm).unwrap_or(it));
        match loss.filter(|it| *it > case.choice.max_data_loss) {
            Some(loss) => Err(Obstacle::DataTooOld(loss)),
            None if self.state.has_rival(case.vm, case.roles.epoch + 1) => Err(Obstacle::Missed),
            None => Ok(()),
        }
    }

    /// Fails with [`Obstacle::Waiting`] only if waiting is enough.
    fn all_evidence(
        &self,
        now: Instant,
        case: &Case,
    ) -> Result<BTreeMap<NodeId, Evidence>, Obstacle> {
        let all = Vec::from_iter(self.silent(now).map(|it| (it, self.evidence(now, case, it))));
        let obstacles = all.iter().filter_map(|(_, it)| it.as_ref().err());
        match obstacles.min_by_key(|it| matches!(it, Obstacle::Waiting(_))) {
            Some(obstacle) => Err(obstacle.clone()),
            None => all.into_iter().map(|(host, it)| Ok((host, it?))).collect(),
        }
    }

    /// Whether both grantors have a host's promise, and the arbiter has seen its lease end.
    pub(super) fn has_expired(&self, now: Instant, case: &Case, host: NodeId) -> bool {
        let finding =
            self.arbiter_for(now, case, host).ok().and_then(|it| self.state.finding(it, host));
        finding.is_some_and(|(it, _)| it.has_expired)
    }

    /// Why a silent host is not busy with the VM now.
    pub(super) fn evidence(
        &self,
        now: Instant,
        case: &Case,
        host: NodeId,
    ) -> Result<Evidence, Obstacle> {
        let waiting = || Obstacle::Waiting(self.local.directory.name(host));
        if self.renews(now, host) {
            return Err(waiting());
        }
        let would_fence = case.choice.reports_only && !case.choice.uses_leases;
        if self.state.is_off(now, host, self.permits.heard_at(now, host))
            || would_fence && self.is_lost(now, host) && self.neighbours(now, host).next().is_some()
        {
            return Ok(Evidence::PoweredOff);
        }
        let arbiter = self.arbiter_for(now, case, host)?;
        let has_ended = match case.choice.reports_only {
            true => self.has_expired(now, case, host),
            false => {
                self.state.is_out_of_leases(now, arbiter, host)
                    && self.state.is_claim_accepted(case.vm, case.roles.epoch + 1) == Some(true)
            }
        };
        has_ended.then_some(Evidence::LeaseEnded).ok_or_else(waiting)
    }

    /// When a silent host counts as lost. It can have run the VM for at most a lease after that.
    fn lost_at(&self, now: Instant, case: &Case, host: NodeId) -> Instant {
        let heard_at = self.permits.heard_at(now, host);
        let off_since = self.state.off_since(host, heard_at);
        let fenced = off_since.unwrap_or(now).before(self.settings().lease);
        let leased = self.arbiter_for(now, case, host).ok().and_then(|_| self.renewed_at(host));
        heard_at.max(leased.unwrap_or(fenced))
    }

    /// For each VM that may be recovered now, the hosts that are not busy with it.
    pub(crate) fn excuses(&self, now: Instant) -> BTreeMap<VmId, BTreeSet<NodeId>> {
        let excuses = |vm: VmId| match self.view(now, vm).stage? {
            Stage::Ready(hosts) => Some((vm, hosts.into_keys().collect())),
            _ => None,
        };
        let vms = self.permits.unattended().filter(|vm| self.settings().active(*vm).is_some());
        vms.filter_map(excuses).collect()
    }

    /// The VMs that run here, only report, and would have been stopped for lack of a lease.
    pub(crate) fn would_stop(&self, now: Instant) -> Vec<VmId> {
        let (settings, report) = (self.settings(), self.leases.report());
        let has_ended = |it: NodeId| report.leases.get(&it).is_some_and(|end| *end <= now);
        let is_cut_off = now < report.holds_until && settings.arbiter.is_some_and(has_ended);
        let vms =
            settings.vms.iter().filter(|(_, it)| is_cut_off && it.reports_only && it.uses_leases);
        let lacks_lease = |vm: &VmId| {
            self.permits.runs(*vm)
                && self.permits.roles(*vm).is_some_and(|it| it.takers.into_iter().any(has_ended))
        };
        vms.map(|(vm, _)| *vm).filter(lacks_lease).collect()
    }
}
