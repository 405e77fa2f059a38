//! What the daemon does for failover. Every decision is the node's.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_protocol::{
    NodeId, VmId,
    failover::{Evidence, Obstacle, Plan, Stage},
    leases::Report,
    ownership::{RecoveryOrder, trace},
    vm::Copy,
};

use super::{
    super::super::{
        actions::{Action, require},
        checks::Mark,
        host::{Name, Recovering},
        vms::name_of,
        world::{Event, World},
    },
    Fault, Flaw,
};

/// Two rounds.
const STALE_AFTER: Duration = Duration::from_secs(8);
/// After a fence agent's last confirmation.
const STAYS_OFF_FOR: Duration = Duration::from_secs(10);

impl World {
    /// A daemon has started, and has no facts yet.
    pub(in super::super::super) fn restore_leases(&mut self, host: Name) {
        if self.has_leases() {
            let one = self.at(host);
            let (report, grants) = (one.guard.read_files().report(None), one.grants.clone());
            self.apply_settings(host);
            self.give_report(host, report, false);
            self.call(host, |node| node.restore_grants(grants));
        }
    }

    pub(super) fn apply_settings(&mut self, host: Name) {
        if let Some((_, settings)) = self.at(host).settings.clone() {
            self.call(host, |node| node.set_failover(settings));
        }
    }

    pub(super) fn receive_settings(&mut self, host: Name) {
        let number = |it: Name| self.at(it).settings.as_ref().map(|(number, _)| *number);
        let from =
            self.others(host).find(|it| number(*it) > number(host) && self.talks_to(host, *it));
        if let Some(from) = from.filter(|_| !self.has_fault(Fault::LateSettings(host)))
            && self.leases_mut().below(3) == 0
        {
            self.log(|_| format!("  {host:?} gets the settings of {from:?}"));
            self.at_mut(host).settings = self.at(from).settings.clone();
            self.apply_settings(host);
        }
    }

    fn give_report(&mut self, host: Name, report: Report, answers_wishes: bool) {
        let now = self.clock(host);
        let suspended = self.vms().iter().filter(|vm| self[host].asks(|it| it.is_suspended(**vm)));
        let lapses = BTreeMap::from_iter(suspended.map(|vm| (*vm, report.lapsed_at(*vm))));
        self.call(host, |node| node.set_lease_report(now, report, answers_wishes));
        self.for_each_vm(|world| {
            world.follow_lapse(host);
            if lapses.get(&world.vm()) == Some(&*world.at(host).lapse)
                && world[host].asks(|it| it.is_leased(now, world.vm()))
            {
                world.note_resumed(host);
            }
        });
    }

    pub(in super::super::super) fn follow_lapses(&mut self, host: Name) {
        if self.has_leases() {
            self.for_each_vm(|world| world.follow_lapse(host));
        }
    }

    /// A lapse is a power cut for the specification, once the daemon has given up its permit for good.
    fn follow_lapse(&mut self, host: Name) {
        let Some(node) = &self[host].daemon else { return };
        let lapse = node.lease_report().lapsed_at(self.vm());
        let is_open = node.is_suspended(self.vm()) || self.is_dropping_permit(host);
        if lapse != *self.at(host).lapse && !is_open {
            self.log(|_| format!("  {host:?} takes its lapse for a power cut"));
            *self.at_mut(host).lapse = lapse;
            self.at_mut(host).watch.is_confirmed_off = false;
            if self.has_guest(host) {
                self.rules().spec.linger(host);
            }
            self.rules().spec.power_cut(host);
        }
    }

    fn is_dropping_permit(&self, host: Name) -> bool {
        self[host].strict.steps.iter().any(|(_, it)| it.action == trace::Action::DropPermit)
    }

    pub(super) fn exchange_wishes(&mut self, host: Name) -> Option<()> {
        self.follow_lapses(host);
        let now = self.is_turn(host, 2).then(|| self.clock(host))?;
        let (wishes, guests) = (self.call(host, |node| node.take_wishes(now))?, self.guests(host));
        self.ask_guard(host, |holder, now| holder.wish(now, wishes, &guests))?;
        let report = self.at(host).guard.holder.as_ref()?.report(Some(now));
        self.give_report(host, report, true);
        Some(())
    }

    fn has_migrated_copy(&self, host: Name) -> bool {
        self[host].asks(|node| node.arrivals().get(self.vm()).is_some())
            && self[host].domain.is_some_and(|it| it != Copy::Incoming)
    }

    /// A migration's copy comes before a replica, and a current replica before others. Hosts that do not reach each other plan by themselves.
    fn plan(&self, host: Name, excluded: &BTreeSet<NodeId>) -> Plan {
        let has_replica = |it: Name| self[it].replica.is_some() && self[it].domain.is_none();
        let hosts = self.names().filter(|it| *it == host || self.talks_to(host, *it));
        let newest = self.names().map(|it| self.at(it).watch.replica_at).max().unwrap_or_default();
        let is_stale = |it: Name| newest.since(self.at(it).watch.replica_at) > STALE_AFTER;
        let hosts = hosts.filter(|it| !excluded.contains(&it.id()));
        let able = hosts.filter(|it| self.has_migrated_copy(*it) || has_replica(*it));
        match able.min_by_key(|it| (!self.has_migrated_copy(*it), is_stale(*it))) {
            Some(target) if target == host => Plan::Here(self.data_age(host)),
            Some(target) => Plan::Elsewhere(target.text().into()),
            None => Plan::Refused("no host has a copy".into()),
        }
    }

    /// An agent does not power off a host whose daemon is silent and whose kernel answers.
    fn fence_agents(&self, host: Name) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let work = self.leases().terms.has_fence_agents && !self.has_fault(Fault::AgentsFail);
        let victims =
            self.others(host).filter(|it| self.talks_to(host, *it) || !self.reaches(host, *it));
        let all = || self.names().map(Name::id).collect();
        victims.filter(|_| work).map(|it| (it.id(), all())).collect()
    }

    /// Returns the VMs that this host would recover.
    fn plan_failover(&mut self, host: Name) -> Vec<VmId> {
        let (now, agents) = (self.clock(host), self.fence_agents(host));
        let views = Vec::from_iter(self[host].daemon.iter().flat_map(|it| it.failover_views(now)));
        let plans = BTreeMap::from_iter(views.into_iter().filter_map(|view| {
            let is_watching = matches!(view.stage?, Stage::Watching(_));
            let mut excluded = &view.takers - &view.targets;
            excluded.extend(view.assumed_lost.into_iter().filter(|_| is_watching));
            Some((view.vm, self.with_vm(view.vm, |world| world.plan(host, &excluded))))
        }));
        let own = plans.iter().filter(|(_, it)| matches!(it, Plan::Here(_)));
        let own = own.map(|(vm, _)| *vm).collect();
        if !plans.is_empty() {
            self.call(host, |node| {
                node.set_failover_plans(now, plans);
                node.set_fence_agents(agents);
            });
        }
        own
    }

    fn data_age(&self, host: Name) -> Option<Duration> {
        let watch = &self.at(host).watch;
        let is_replica = self[host].replica.is_some() && !self[host].is_active();
        let age = self.now.since(if is_replica { watch.replica_at } else { watch.disk_at });
        Some(age).filter(|_| !self.setup.shares_disks && !self.has_flaw(Flaw::HidesDataAge))
    }

    pub(in super::super) fn stage(&self, host: Name) -> Option<Stage> {
        self[host].daemon.as_ref()?.failover_stage(self.clock(host), self.vm())
    }

    pub(super) fn pursue_failover(&mut self, host: Name) {
        if !self.is_turn(host, 2) || self.is_hung(host) || self[host].daemon.is_none() {
            return;
        }
        let (now, own) = (self.clock(host), self.plan_failover(host));
        let lost = self.vms_where(|world| world.declare_intent(host, own.contains(&world.vm())));
        for (victim, hosts) in self.call(host, |node| node.hosts_to_fence(now)).unwrap_or_default()
        {
            let is_off =
                hosts.into_iter().any(|by| self.fence(host, Name::of(by), Name::of(victim)));
            self.call(host, |node| node.fenced(now, victim, is_off.then_some(now)));
        }
        lost.into_iter().for_each(|vm| _ = self.with_vm(vm, |it| it.recover_unattended(host)));
    }

    /// Returns whether the VM is lost, and this host is to recover it.
    fn declare_intent(&mut self, host: Name, is_target: bool) -> bool {
        let vm = self.vm();
        let (now, stage) = (self.clock(host), self.stage(host));
        self.note_stage(host, stage.as_ref());
        let is_lost = match &stage {
            Some(Stage::Lost(Some(Obstacle::Paused | Obstacle::Removed(_)))) => false,
            stage => matches!(stage, Some(Stage::Lost(_) | Stage::Ready(_))),
        };
        let is_target = is_lost && is_target && !self.has_flaw(Flaw::DeclaresNoIntent);
        if is_target {
            let age = self.data_age(host);
            self.call(host, |node| node.intend_failover(now, vm, age));
        }
        is_target
    }

    /// The host that a failover by this one would take the VM from.
    pub(super) fn watched_by(&self, host: Name) -> Option<Name> {
        let views = self[host].daemon.as_ref()?.failover_views(self.clock(host));
        views.iter().find(|it| it.vm == self.vm())?.owner.map(Name::of)
    }

    fn recover_unattended(&mut self, host: Name) -> Option<()> {
        let Stage::Ready(evidence) = self.stage(host)? else { return None };
        require(self[host].recovering.is_none() && self.may_boot_next(host))?;
        let (now, from) = (self.clock(host), self.watched_by(host)?);
        let mut order = RecoveryOrder::new(self.vm(), name_of(self.vm()), from.text());
        order.shares_disks = self.setup.shares_disks;
        // The call itself takes steps, which must be judged as those of an unattended recovery.
        let is_fenced = evidence.get(&from.id()) == Some(&Evidence::PoweredOff);
        self.at_mut(host).watch.recovery =
            Some(if is_fenced { Mark::PoweredOff } else { Mark::LeaseEnded });
        self.at_mut(host).watch.is_vouched =
            evidence.values().any(|it| *it == Evidence::LeaseEnded);
        let was_ordered = std::mem::take(&mut self[host].strict.is_ordered);
        self[host].recovering = Some(Recovering::Announced);
        let result = self.call(host, |node| node.recover_unattended(now, order));
        if result.and_then(|it| self.accepted(host, it)).is_none() {
            (self[host].recovering, self[host].strict.is_ordered) = (None, was_ordered);
            self.at_mut(host).watch.recovery = None;
            return None;
        }
        self.log(|_| format!("  {host:?} recovers unattended"));
        self.post(host, Event::Drive);
        self.note_change();
        Some(())
    }

    /// Returns whether `by` confirms that the victim is off. Its agent needs none of the hosts' links.
    fn fence(&mut self, asker: Name, by: Name, victim: Name) -> bool {
        let agrees = (by == asker || self.talks_to(asker, by))
            && self[by].asks(|node| node.may_fence(self.clock(by), victim.id()));
        if !agrees {
            return false;
        }
        self.check_fencing(asker, by, victim);
        let has_agent = self.leases().terms.has_fence_agents && !self.has_fault(Fault::AgentsFail);
        if !has_agent || self.reaches(by, victim) {
            return false;
        }
        if self[victim].has_power && !self.has_flaw(Flaw::FalseFenceAgent) {
            self.log(|_| format!("  {by:?} powers {victim:?} off for {asker:?}"));
            self.audit.mark(Mark::Fenced);
            self.apply(Action::PowerCut(victim));
        }
        let (until, one) = (self.now + STAYS_OFF_FOR, self.at_mut(victim));
        (one.stays_off_until, one.boots_at) = (until, None);
        true
    }

    pub(in super::super) fn is_kept_off(&self, host: Name) -> bool {
        self.has_leases() && self.now < self.at(host).stays_off_until
    }

    /// Whether no honest operator can confirm that this unreachable host will not take the VM.
    pub(in super::super) fn could_act_unattended(&self, host: Name) -> bool {
        let one = &self[host];
        self.has_leases() && one.has_power && (one.replica.is_some() || one.domain.is_some())
    }
}
