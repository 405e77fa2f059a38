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
    leases::{OptIn, Promise},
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
    /// `None` unless this host is one of those.
    pub stage: Option<Stage>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Its owner is reachable, or may be again in a moment. With what would prevent a failover.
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
        let stage = self.case(vm).map(|case| self.stage(now, &case));
        View { vm, owner, takers: takers.unwrap_or_default(), stage }
    }

    pub(super) fn case(&self, vm: VmId) -> Option<Case> {
        let (choice, roles) = (*self.settings().vms.get(&vm)?, self.permits.roles(vm)?);
        roles.takers.contains(&self.local.me).then_some(Case { vm, choice, roles })
    }

    pub(super) fn cases(&self) -> impl Iterator<Item = Case> {
        self.settings().vms.keys().filter_map(|vm| self.case(*vm))
    }

    pub(super) fn silent(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.permits.others().filter(move |host| !self.permits.is_up(now, *host))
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
        is_known.then_some(promise.arbiter).ok_or_else(|| Obstacle::NoPromise(name()))
    }

    fn stage(&self, now: Instant, case: &Case) -> Stage {
        let is_lost = self.is_lost(now, case.roles.owner);
        let removed = case.roles.removed.map(|it| self.permits.host_name(case.vm, it));
        let paused = self.settings().is_paused.then_some(Obstacle::Paused);
        let obstacle = paused.or(removed.map(Obstacle::Removed));
        if !is_lost {
            let mut hosts = self.permits.others().filter(|_| case.choice.uses_leases);
            let unarmed = || hosts.find_map(|host| self.arbiter_for(now, case, host).err());
            return Stage::Watching(obstacle.or_else(unarmed));
        }
        let alive = self.silent(now).find(|host| self.renews(now, *host));
        let obstacle = obstacle.or(alive.map(|it| Obstacle::Alive(self.local.directory.name(it))));
        match (obstacle, self.state.intent(now, case.vm)) {
            (None, Some(intent)) => {
                self.decide(now, case, intent).map_or_else(|it| Stage::Lost(Some(it)), Stage::Ready)
            }
            (obstacle, _) => Stage::Lost(obstacle),
        }
    }

    /// Whether failover is working on the VM, and only lacks evidence or has it.
    pub(super) fn is_pursued(&self, now: Instant, case: &Case) -> bool {
        use Obstacle::{Alive, DataTooOld, Paused, Removed};
        !case.choice.reports_only
            && !matches!(
                self.stage(now, case),
                Stage::Watching(_)
                    | Stage::Lost(None | Some(Paused | Removed(_) | Alive(_) | DataTooOld(_)))
            )
    }

    /// Why a silent host is not busy with the VM now.
    pub(super) fn evidence(
        &self,
        now: Instant,
        case: &Case,
        host: NodeId,
    ) -> Result<Evidence, Obstacle> {
        let waiting = || Obstacle::Waiting(self.local.directory.name(host));
        let would_fence = case.choice.reports_only && !case.choice.uses_leases;
        if self.state.is_off(now, host, self.permits.heard_at(now, host))
            || would_fence && self.is_lost(now, host) && self.neighbours(now, host).next().is_some()
        {
            return Ok(Evidence::PoweredOff);
        }
        let arbiter = self.arbiter_for(now, case, host)?;
        let has_ended = match case.choice.reports_only {
            true => self.state.finding(arbiter, host).is_some_and(|(it, _)| it.has_expired),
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

    fn decide(
        &self,
        now: Instant,
        case: &Case,
        intent: Intent,
    ) -> Result<BTreeMap<NodeId, Evidence>, Obstacle> {
        // Any of them may have got the VM unseen.
        let lost_at = self.silent(now).map(|host| self.lost_at(now, case, host)).max();
        let loss = lost_at.and_then(|it| intent.loss(it));
        let loss = loss.map(|it| self.loss_after_shutdown(case.vm).unwrap_or(it));
        if let Some(loss) = loss.filter(|it| *it > case.choice.max_data_loss) {
            return Err(Obstacle::DataTooOld(loss));
        }
        if self.state.is_claim_accepted(case.vm, case.roles.epoch + 1) == Some(false) {
            return Err(Obstacle::Missed);
        }
        self.silent(now).map(|host| Ok((host, self.evidence(now, case, host)?))).collect()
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
