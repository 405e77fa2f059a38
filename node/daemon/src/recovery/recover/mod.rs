//! `recover`: finds the VMs of lost hosts, chooses a host for each, and passes on what the operator has confirmed.
//!
//! Whether that host may take the VM is decided there, by [`lifeboat_protocol::ownership`].

pub(super) mod execute;
mod find;
mod launch;
mod left;
mod next;
mod orders;
mod place;
mod relay;
mod returns;
mod unattended;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use lifeboat_hypervisor::{
    VmId,
    replicas::{Definition, Prospect},
};
use lifeboat_protocol::{
    Node, NodeId,
    codes::Code,
    message::VmState,
    ownership::{self, RecoveryOrder},
    view::{NodeView, VmView},
    vm::RunState,
};

pub(crate) use self::launch::{answer, forecast};
pub(super) use self::unattended::{Takers, plan_unattended, start_unattended};
use self::{
    find::Lost,
    place::{Placed, Prefetched},
    relay::Relayed,
};
use super::operations::record::{self, Confirmed, Entry, Inputs, Step};
use crate::{
    api::{
        answer::Refusal,
        operations::{Kind, OperationInfo},
        replicas::{Needs, Recover, RecoveryInfo, RecoveryOutcome},
    },
    drivers::{
        decider::Decider,
        hypervisor::convert,
        requests::Client,
        standby::{
            ANSWER_WITHIN, Request, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    problem::Problem,
    replication::list::{self, Reports},
};

struct Recovery<'a> {
    client: &'a Client,
    decider: &'a Decider,
    seen: &'a Snapshot,
    request: &'a Recover,
    reports: Reports,
    /// The hosts that the request's `from` and `without` stand for.
    from: BTreeSet<String>,
    without: BTreeSet<String>,
    targets: Vec<&'a NodeView>,
    /// The memory of the VMs that this recovery starts, by host.
    booked: BTreeMap<String, u64>,
    /// The space that its copies of replicas take, by host and file system.
    copied: BTreeMap<(String, u64), u64>,
    /// The VMs whose turn has not come.
    unplanned: BTreeSet<VmId>,
    prefetched: Prefetched,
    operations: &'a [OperationInfo],
    needs: Needs,
    mode: Mode<'a>,
}

#[derive(Clone, Copy)]
enum Mode<'a> {
    /// An operator says that the lost hosts are off.
    Ordered,
    /// They are in truth running.
    Forecast,
    /// Each target has its own evidence. Until they `are_off`, the lost hosts may still hold locks.
    Unattended { takers: &'a Takers, are_off: bool },
}

struct Planned {
    step: Step,
    kept: Option<Box<Definition>>,
    /// The time of its recovery point, and the VMs whose points should have it too.
    point_ms: Option<u64>,
    together: BTreeSet<VmId>,
}

struct Plan {
    recovery: record::Recovery,
    inputs: Inputs,
    needs: Needs,
}

/// Changes nothing. `operations` are those of all hosts.
async fn plan(
    client: &Client,
    decider: &Decider,
    seen: &Snapshot,
    request: &Recover,
    operations: &[OperationInfo],
    mode: Mode<'_>,
) -> Result<Plan, Refusal> {
    if request.replace && request.vms.is_empty() {
        return Err(Refusal::wrong("name the VMs to replace"));
    }
    if request.from.is_empty() && !request.replace {
        return Err(Refusal::wrong("name the lost site or hosts with --from"));
    }
    let allowed = seen.named(&request.to).map_err(Refusal::wrong)?;
    let reports = list::reports(client, seen.reachable().map(|it| &*it.name), ANSWER_WITHIN).await;
    let (mut targets, unready): (Vec<_>, Vec<_>) =
        seen.reachable().partition(|it| it.vms_told && reports.contains_key(&it.name));
    targets.retain(|it| allowed.is_empty() || allowed.contains(&*it.name));
    let (from, without, booked, copied, unplanned, prefetched) = Default::default();
    let needs = Needs { silent: seen.silent().cloned().collect(), ..Needs::default() };
    let mut recovery = Recovery {
        client,
        decider,
        seen,
        request,
        reports,
        from,
        without,
        targets,
        booked,
        copied,
        unplanned,
        prefetched,
        operations,
        needs,
        mode,
    };
    (recovery.from, recovery.without) =
        (recovery.hosts_named(&request.from)?, recovery.hosts_named(&request.without)?);
    if request.replace {
        recovery.from = recovery.hosts_of_replaced()?;
    }
    if let Some(NodeView { name, .. }) =
        unready.into_iter().find(|it| !recovery.without.contains(&it.name))
    {
        return Err(Refusal::NotNow(problem!(
            VmsUnknown,
            "{name} has not listed its VMs and replicas; try again in a few seconds"
        )));
    }
    let (lost, mut planned) = (recovery.lost_vms().await?, Vec::new());
    recovery.prefetched = recovery.prefetch(&lost).await;
    recovery.unplanned = lost.iter().map(|vm| vm.id).collect();
    for vm in &lost {
        recovery.unplanned.remove(&vm.id);
        let mut info = recovery.blocked(vm);
        let step =
            recovery.plan(vm, &mut info).await.map_err(|reasons| info.reasons = reasons).ok();
        if let Some(Planned { step, .. }) = &step {
            (info.to, info.outcome) = (Some(step.target.clone()), RecoveryOutcome::Planned);
        }
        planned.push((info, step));
    }
    warn_of_split_groups(&mut planned);
    Ok(recovery.into_plan(planned))
}

/// The data age of a VM's recovery onto `host`, once its record has arrived here.
async fn recorded_age_s(decider: &Decider, vm: VmId, host: &str) -> Option<u64> {
    let (id, host) = (convert::vm_id(vm), host.to_owned());
    let age_ms = move |node: &Node| {
        let last = node.recoveries().filter(|it| it.vm == id).max_by_key(|it| it.epoch);
        last.filter(|it| it.to == host).map(|it| it.data_age_ms)
    };
    let is_known = age_ms.clone();
    decider.until(ANSWER_WITHIN, move |node, _| is_known(node).is_some()).await;
    Some(decider.read(move |node, _| age_ms(node)).await?? / 1000)
}

fn warn_of_split_groups(planned: &mut [(RecoveryInfo, Option<Planned>)]) {
    let steps = planned.iter().filter_map(|(_, it)| it.as_ref());
    let times = BTreeMap::from_iter(steps.map(|it| (it.step.vm, it.point_ms)));
    for (info, step) in planned {
        if step
            .as_ref()
            .is_some_and(|it| it.together.iter().any(|vm| times.get(vm) != Some(&it.point_ms)))
        {
            info.warnings.push(problem!(GroupApart, "its group does not return to one instant; for that, recover all members with --at and a time that `lifeboat points` shows for each"));
        }
    }
}

impl<'a> Recovery<'a> {
    fn into_plan(self, planned: Vec<(RecoveryInfo, Option<Planned>)>) -> Plan {
        let (mut inputs, mut vms) = (Inputs::default(), Vec::new());
        for (info, planned) in planned {
            let step = planned.map(|Planned { step, kept, .. }| {
                inputs.definitions.extend(kept.map(|it| (step.vm, *it)));
                step
            });
            vms.push(Entry::new(info, step));
        }
        let has_loss =
            |host: &&String| self.is_lost(host) || vms.iter().any(|vm| vm.info.from == **host);
        let silent = self.from.union(&self.without).filter(|host| !self.is_reachable(host));
        let confirmed = Confirmed {
            lost: self.from.iter().filter(|_| !self.request.replace).cloned().collect(),
            without: self.without.clone(),
            silent: silent.cloned().collect(),
            returned: BTreeSet::new(),
        };
        let recovery = record::Recovery {
            from: self.request.from.clone(),
            replace: self.request.replace,
            lost_hosts: self.from.iter().filter(has_loss).cloned().collect(),
            confirmed,
            witnesses: Vec::new(),
            is_unattended: matches!(self.mode, Mode::Unattended { .. }),
            vms,
        };
        Plan { recovery, inputs, needs: self.needs }
    }

    /// The hosts that may get the VM.
    fn targets(&self, vm: &Lost) -> impl Iterator<Item = &'a NodeView> + Clone {
        let may_take = move |host: &&NodeView| match self.mode {
            Mode::Unattended { takers, .. } => {
                takers.get(&vm.id).is_some_and(|it| it.contains(&host.name))
            }
            Mode::Ordered | Mode::Forecast => true,
        };
        self.targets.iter().copied().filter(may_take)
    }

    fn is_reachable(&self, host: &str) -> bool {
        self.seen.host(host).is_some_and(snapshot::is_reachable)
    }

    fn is_lost(&self, host: &str) -> bool {
        self.from.contains(host) && !self.is_reachable(host)
    }

    fn lost(&self) -> impl Iterator<Item = &String> {
        self.from.iter().filter(|host| self.is_lost(host))
    }

    /// The VM in the inventories of the hosts that are not lost.
    fn listings(&self, vm: VmId) -> impl Iterator<Item = &VmView> {
        self.seen
            .vms
            .iter()
            .filter(move |it| it.vm.vm.id == convert::vm_id(vm) && !self.is_lost(&it.host))
    }

    fn owners(&self, vm: VmId) -> impl Iterator<Item = &String> {
        self.seen.owners.get(&vm).into_iter().flat_map(|view| &view.owners).map(|(host, _)| host)
    }

    /// Whether an earlier recovery has defined the VM on a reachable host, where it has not booted.
    fn awaits_boot(&self, vm: VmId) -> bool {
        let is_due = self.seen.owners.get(&vm).is_some_and(|it| it.awaits_boot_from.is_some());
        is_due && self.owners(vm).all(|host| self.is_reachable(host))
    }

    fn order(&self, vm: &Lost) -> RecoveryOrder {
        let ids = |hosts: &BTreeSet<String>| hosts.iter().map(|host| NodeId::of(host)).collect();
        let mut order = RecoveryOrder::new(convert::vm_id(vm.id), &vm.name, &vm.source);
        (order.lost, order.without) = (ids(&self.from), ids(&self.without));
        order.lost.retain(|_| !self.request.replace);
        order.is_not_held =
            self.request.not_held || self.request.not_held_vms.contains(&vm.id.to_string());
        order
    }

    fn blocked(&self, vm: &Lost) -> RecoveryInfo {
        RecoveryInfo {
            id: vm.id.to_string(),
            name: vm.name.clone(),
            from: vm.source.clone(),
            to: None,
            priority: vm.priority(self.seen),
            data_age_s: None,
            quiesced: false,
            starts: vm.kept.as_ref().is_none_or(|kept| kept.summary.is_active),
            outcome: RecoveryOutcome::Blocked,
            reasons: Vec::new(),
            warnings: Vec::new(),
            service: None,
            after: Vec::new(),
            copied_from: None,
        }
    }

    fn step(&self, vm: &Lost, target: &str, order: &RecoveryOrder) -> Step {
        Step {
            vm: vm.id,
            target: target.to_owned(),
            epoch: self.seen.owners.get(&vm.id).map_or(0, |it| it.epoch),
            replaces: false,
            boots: order.boots,
            is_not_held: order.is_not_held,
            data_age_ms: order.data_age_ms,
            at_ms: None,
            service: Default::default(),
            claim: None,
        }
    }

    /// A stalled operation gives way to this one.
    fn check_unclaimed(&self, vm: &Lost) -> Result<(), Vec<Problem>> {
        let is_at_work = |it: &&OperationInfo| {
            let has_vm = it.progress.iter().any(|it| it.id == vm.id.to_string());
            it.kind != Kind::Test && it.stalled.is_none() && has_vm
        };
        match self.operations.iter().find(is_at_work) {
            None => Ok(()),
            Some(OperationInfo { id, host, .. }) => Err(vec![failed(format!(
                "task {id} is recovering it; on {host}, follow that with `lifeboat report --follow {id}`, or cancel it"
            ))]),
        }
    }

    /// Before a question: whether these hosts accept a recovery from this one, with the caller's key if any.
    async fn check_access(&self, vm: &Lost, hosts: &[&str]) -> Result<(), Vec<Problem>> {
        for host in hosts.iter().filter(|_| self.request.for_question) {
            let request = Request::MayRecover { vm: vm.id };
            if let Err(why) = ask::<()>(self.client, host, request, ANSWER_WITHIN).await
                && why.problem().code == Code::PermissionDenied
            {
                return Err(vec![why.into()]);
            }
        }
        Ok(())
    }

    /// Asks the protocol. Before a question, it assumes and notes what the operator could confirm.
    async fn check(
        &mut self,
        vm: &Lost,
        mut order: RecoveryOrder,
        replaces: bool,
    ) -> Result<(), Vec<Problem>> {
        let check = if replaces { Node::check_replacement } else { Node::check_recovery };
        let (may_assume, mut needs) = (self.request.for_question, self.needs.clone());
        loop {
            let asked = order.clone();
            let is_new = |host: &String| !order.without.contains(&NodeId::of(host));
            match self.decider.read(move |node, now| check(node, now, &asked)).await {
                Ok(()) => break,
                Err(ownership::Refusal::Silent(hosts))
                    if may_assume && hosts.iter().any(is_new) =>
                {
                    order.without.extend(hosts.iter().map(|host| NodeId::of(host)));
                    needs.without.extend(hosts);
                }
                Err(ownership::Refusal::NotHeld(host)) if may_assume && !order.is_not_held => {
                    order.is_not_held = true;
                    needs.not_held.insert(vm.id.to_string(), host);
                }
                Err(why) => return Err(vec![failed(why)]),
            }
        }
        self.needs = needs;
        Ok(())
    }

    /// Fails with the reasons for which nothing is done.
    async fn plan(&mut self, vm: &Lost, info: &mut RecoveryInfo) -> Result<Planned, Vec<Problem>> {
        self.check_unclaimed(vm)?;
        let mut order = self.order(vm);
        let replaces = self.request.replace && self.listings(vm.id).any(|it| it.host == vm.source);
        if let Some(host) =
            self.owners(vm.id).next().filter(|_| self.awaits_boot(vm.id) && !replaces)
        {
            self.check_access(vm, &[host]).await?;
            (info.data_age_s, info.starts) =
                (recorded_age_s(self.decider, vm.id, host).await, true);
            let (kept, point_ms, together) = Default::default();
            return Ok(Planned { step: self.step(vm, host, &order), kept, point_ms, together });
        }
        if let Some((why, is_safe)) = self.whereabouts(vm).filter(|_| !replaces) {
            if is_safe && !vm.is_named {
                info.outcome = RecoveryOutcome::Elsewhere;
            }
            return Err(vec![why]);
        }
        if let Some(host) = self
            .namesake(vm)
            .filter(|_| self.request.replace && self.request.vms.contains(&vm.name))
        {
            return Err(vec![problem!(
                NameTaken,
                "the VM of this name on {host} is another one, and would run on; rename or undefine that, or give the UUID {}",
                vm.id
            )]);
        }
        let Placed { host, kept, prospect, relayed } = self.place(vm).await?;
        (order.boots, order.data_age_ms) = (prospect.summary.is_active, prospect.data_age_ms);
        let hosts = [&*host.name, &*vm.source];
        self.check_access(vm, if replaces { &hosts } else { &hosts[..1] }).await?;
        let step = self.step(vm, &host.name, &order);
        // The protocol lets nobody take a VM from a host that it hears.
        if matches!(self.mode, Mode::Ordered) {
            self.check(vm, order, replaces).await?;
        }
        describe(info, &prospect);
        info.warnings.extend(self.warnings(vm, host, &prospect));
        if let Some(Relayed { holder, bytes }) = relayed {
            let (to, mib) = (&host.name, bytes.values().sum::<u64>().div_ceil(1 << 20));
            info.warnings.push(problem!(
                ReplicaCopied,
                "its replica ({mib} MiB) is first copied from {holder} to {to}; its recovery waits for that"
            ));
            info.copied_from = Some(holder);
            for (filesystem, bytes) in bytes {
                *self.copied.entry((to.clone(), filesystem)).or_default() += bytes;
            }
        }
        if info.starts {
            *self.booked.entry(host.name.clone()).or_default() += prospect.summary.memory_bytes;
        }
        let Prospect { service, point_ms, together, .. } = prospect;
        let step = Step { replaces, at_ms: self.request.at_ms.and(point_ms), service, ..step };
        Ok(Planned { step, kept, point_ms, together })
    }

    /// The host of another VM with the same name, such as one that was rebuilt.
    fn namesake(&self, vm: &Lost) -> Option<&String> {
        let is_other = |it: &&VmView| {
            it.heard && it.vm.vm.name == vm.name && it.vm.vm.id != convert::vm_id(vm.id)
        };
        self.seen.vms.iter().find(is_other).map(|it| &it.host)
    }

    fn warnings(&self, vm: &Lost, target: &NodeView, prospect: &Prospect) -> Vec<Problem> {
        let name = &target.name;
        let drained = target.host.is_some_and(|it| !it.takes_arrivals).then(|| {
            problem!(NotAccepting, "{name} accepts no migrations; if an evacuation drains it, cancel that, or the VM will leave again")
        });
        let standbys = self.seen.owners.get(&vm.id).into_iter().flat_map(|view| &view.standbys);
        let mut silent =
            standbys.filter(|host| !self.is_reachable(host) && !self.from.contains(*host));
        let newer = silent.next().filter(|_| prospect.data_age_ms.is_some()).map(|host| {
            problem!(
                HostUnreachable,
                "{host} is unreachable, and may have a newer replica; check the data age"
            )
        });
        let namesake = self.namesake(vm).map(|host| {
            problem!(NameTaken, "{host} has another VM of this name; check that both may run")
        });
        let earlier = legible::name(&prospect.summary.name);
        let renamed = (earlier != vm.name).then(|| {
            problem!(
                VmRecovered,
                "it gets the name of its recovery point, {earlier}; `virsh domrename` changes that"
            )
        });
        let left_behind = self.left_behind(vm, name).map(|host| {
            problem!(
                VmRecovered,
                "its replica was made on {host}, before it moved to {}; if {host} still defines it, the disks there may be newer, and `lifeboat unfence` there uses them instead; after a recovery, undefine it there so that it can be protected again",
                vm.source
            )
        });
        [drained, newer, namesake, renamed, left_behind].into_iter().flatten().collect()
    }

    /// The reachable host that made the replica on `target`, if the VM has moved on since. No inventory lists the
    /// definition that a live migration leaves there.
    fn left_behind(&self, vm: &Lost, target: &str) -> Option<&String> {
        let replica = self.reports.get(target)?.replicas.iter().find(|it| it.vm == vm.id)?;
        let has_moved = replica.source != vm.source && !self.request.replace;
        (has_moved && self.is_reachable(&replica.source)).then_some(&replica.source)
    }

    /// What another host has of the VM, and whether that leaves nothing to do.
    fn whereabouts(&self, vm: &Lost) -> Option<(Problem, bool)> {
        let owner = self.owners(vm.id).find(|host| !self.is_lost(host));
        let has_record = self.seen.owners.get(&vm.id).is_some_and(|view| view.epoch > 0);
        // The record says whether a definition is the VM, and the recovery settles a migration.
        let counts = |it: &&VmView| match it.heard {
            _ if Some(&it.host) == owner => true,
            false => !has_record && !self.without.contains(&it.host),
            true => !is_migrating(it) && (it.vm.vm.state != RunState::ShutOff || !has_record),
        };
        let listed = self.listings(vm.id).filter(counts).min_by_key(|it| !it.heard);
        let host = listed.map(|it| &it.host).or(owner)?;
        Some(match listed {
            _ if !self.is_reachable(host) => (
                failed(format!(
                    "it was last seen on {host}, which is unreachable; if that is off too, add it to --from"
                )),
                false,
            ),
            Some(it) if is_migrating(it) => (
                failed(format!(
                    "{host} has an unfinished migration of it; see `lifeboat status` there"
                )),
                false,
            ),
            Some(it) if it.vm.vm.state == RunState::ShutOff => {
                (Problem::other(format!("{host} has it, shut off")), true)
            }
            Some(_) => (Problem::other(format!("it runs on {host}")), true),
            None => (Problem::other(format!("{host} has it")), true),
        })
    }
}

fn is_migrating(listed: &VmView) -> bool {
    matches!(listed.vm.state, VmState::Arriving | VmState::Committing | VmState::Unknown)
}

fn describe(info: &mut RecoveryInfo, prospect: &Prospect) {
    info.data_age_s = prospect.data_age_ms.map(|age| age / 1000);
    (info.quiesced, info.starts) = (prospect.quiesced, prospect.summary.is_active);
    for warning in prospect.findings.iter().map(|it| Problem::from(it).legible()) {
        if !info.warnings.contains(&warning) {
            info.warnings.push(warning);
        }
    }
}

fn failed(why: impl Display) -> Problem {
    Problem::new(Code::RecoveryFailed, legible::name(&why.to_string()))
}
