//! Chooses the host that recovers a VM.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use lifeboat_hypervisor::{
    VmId,
    preflight::Finding,
    replicas::{Definition, Prospect, Unfinished},
};
use lifeboat_protocol::{
    NodeId,
    codes::Code,
    placement::{self, Candidate},
    view::NodeView,
    vm::RunState,
};

use super::{Mode, Recovery, failed, find::Lost, is_migrating, relay::Relayed};
use crate::{
    drivers::{
        hypervisor::convert,
        requests::RequestError,
        standby::{ANSWER_WITHIN, PointRequest, Request, WORK_WITHIN, ask},
    },
    problem,
    problem::Problem,
    replication::{layout, points},
};

/// Hosts that are checked for one VM.
pub(super) const CANDIDATES: usize = 8;
/// Those of them that are checked in advance.
const LIKELY_HOSTS: usize = 2;
/// VMs that are checked at a time.
const AT_ONCE: usize = 8;

pub(super) struct Placed<'a> {
    pub(super) host: &'a NodeView,
    pub(super) kept: Option<Box<Definition>>,
    pub(super) prospect: Prospect,
    /// `None` if the host has what the VM needs.
    pub(super) relayed: Option<Relayed>,
}

/// The answers that a plan will need, so that it does not wait for one after the other.
#[derive(Default)]
pub(super) struct Prefetched {
    kept: BTreeMap<VmId, Option<Box<Definition>>>,
    prospects: BTreeMap<(VmId, NodeId), Prospect>,
}

/// Such a host is tried only if there is no other.
pub(super) fn is_unwritable(finding: &Finding) -> bool {
    finding.code == Code::StorageUnwritable.name()
}

pub(super) fn at_host(host: &NodeView, reasons: &[Problem]) -> Vec<Problem> {
    reasons.iter().map(|it| it.about(format_args!("at {}", host.name)).legible()).collect()
}

impl<'a> Recovery<'a> {
    /// Checks each VM on the hosts that it is likely to get. What fails is asked again in its turn.
    pub(super) async fn prefetch(&self, vms: &[Lost]) -> Prefetched {
        let is_plain = self.request.at_ms.is_none() && !self.request.replace;
        let vms = vms.iter().filter(|vm| is_plain && self.whereabouts(vm).is_none());
        let asked = Vec::from_iter(vms.map(|vm| async move {
            let (kept, mut prospects) = (self.definition(vm).await.ok()?, Vec::new());
            for host in self.ranked(vm).into_iter().take(LIKELY_HOSTS) {
                let checked = self.check_at(vm, host, &kept).await;
                prospects.extend(checked.ok().map(|it| ((vm.id, host.id), it)));
            }
            Some((vm.id, kept, prospects))
        }));
        let (mut answers, mut all) =
            (stream::iter(asked).buffer_unordered(AT_ONCE), Prefetched::default());
        while let Some(answer) = answers.next().await {
            let Some((vm, kept, prospects)) = answer else { continue };
            all.kept.insert(vm, kept);
            all.prospects.extend(prospects);
        }
        all
    }

    /// The VM's newest definition, if it has one besides that of its recovery point.
    async fn definition(&self, vm: &Lost) -> Result<Option<Box<Definition>>, Vec<Problem>> {
        if let Some(kept) = self.prefetched.kept.get(&vm.id) {
            return Ok(kept.clone());
        }
        let current = async {
            let request = self.request.replace.then_some(Request::Describe { vm: vm.id })?;
            ask::<Option<Box<Definition>>>(self.client, &vm.source, request, WORK_WITHIN)
                .await
                .ok()?
        }
        .await;
        Ok(match &vm.kept {
            _ if current.is_some() => current,
            Some(kept) => {
                let request = Request::Fetch { host: kept.of.clone(), vm: vm.id };
                let fetched = ask(self.client, &kept.keeper, request, ANSWER_WITHIN).await;
                let mut definition: Box<Definition> =
                    fetched.map_err(|why| vec![failed(&why.problem().text)])?;
                let mut replicas = self.reports.values().flat_map(|it| &it.replicas);
                definition.predates_point = replicas
                    .any(|it| it.vm == vm.id && it.age_ms.is_some_and(|age| age < kept.age_ms));
                let holders = self.reports.iter().filter_map(|(host, report)| {
                    Some((report.replicas.iter().find(|it| it.vm == vm.id)?.age_ms?, host))
                });
                let newest = holders.min().filter(|_| definition.summary.may_be_shared);
                definition.state_from = newest.map(|(_, host)| host.clone());
                Some(definition)
            }
            None => None,
        })
    }

    pub(super) async fn check_at(
        &self,
        vm: &Lost,
        host: &NodeView,
        kept: &Option<Box<Definition>>,
    ) -> Result<Prospect, RequestError> {
        if let Some(prospect) = self.prefetched.prospects.get(&(vm.id, host.id)) {
            return Ok(prospect.clone());
        }
        let request = Request::CheckRecovery { vm: vm.id, kept: kept.clone() };
        Ok(self.after_loss(ask(self.client, &host.name, request, WORK_WITHIN).await?))
    }

    /// A host with a complete copy from a migration, or else the first in the scheduler's ranking that passes the checks,
    /// or else one that can get a copy of the replica.
    pub(super) async fn place(&self, vm: &Lost) -> Result<Placed<'a>, Vec<Problem>> {
        let kept = self.definition(vm).await?;
        if self.request.at_ms.is_some() || self.request.replace {
            return self.place_at_point(vm, kept).await;
        }
        for host in self.targets(vm) {
            if self.listings(vm.id).any(|it| it.host == host.name && is_migrating(it))
                && let Ok(prospect) = self.check_at(vm, host, &kept).await
                && prospect.migration == Some(Unfinished::Complete)
            {
                return Ok(Placed { host, kept, prospect, relayed: None });
            }
        }
        let mut first_refusal = None;
        for host in self.ranked(vm) {
            let checked = self.check_at(vm, host, &kept).await;
            match (self.blockers(vm, host, &checked), checked) {
                (blockers, Ok(prospect)) if blockers.is_empty() => {
                    if prospect.findings.iter().any(is_unwritable)
                        && let Ok(elsewhere) = self.place_by_relay(vm, &kept).await
                    {
                        return Ok(elsewhere);
                    }
                    return Ok(Placed { host, kept, prospect, relayed: None });
                }
                (blockers, _) => {
                    first_refusal.get_or_insert_with(|| at_host(host, &blockers));
                }
            }
        }
        self.place_by_relay(vm, &kept).await.map_err(|elsewhere| {
            [first_refusal.unwrap_or_else(|| vec![failed(self.why_nowhere(vm))]), elsewhere]
                .concat()
        })
    }

    /// The host that has the chosen point.
    async fn place_at_point(
        &self,
        vm: &Lost,
        kept: Option<Box<Definition>>,
    ) -> Result<Placed<'a>, Vec<Problem>> {
        let refused = |why: String| vec![failed(why)];
        if let Some(listed) = self.listings(vm.id).find(|it| is_migrating(it)) {
            return Err(refused(format!(
                "{} has an unfinished migration of it; wait for that, or recover it without --at first",
                listed.host
            )));
        }
        let (name, _) = points::locate(self.client, &self.reports, vm.id, self.request.at_ms)
            .await
            .map_err(refused)?;
        let host = self.targets.iter().copied().find(|it| it.name == name);
        let host =
            host.ok_or_else(|| refused(format!("that point is on {name}; add that host to --to")))?;
        let (at_ms, replaces) =
            (self.request.at_ms.unwrap_or(u64::MAX), self.request.replace && name == vm.source);
        let request = PointRequest::CheckRecovery {
            vm: vm.id,
            kept: kept.as_deref().cloned(),
            at_ms,
            replaces,
        };
        let prospect =
            self.after_loss(points::ask(self.client, name, request).await.map_err(refused)?);
        if prospect.point_ms.is_none() {
            return Err(refused(
                "its disks are on shared storage, which has no recovery points".into(),
            ));
        }
        match &self.blockers(vm, host, &Ok(prospect.clone()))[..] {
            [] => Ok(Placed { host, kept, prospect, relayed: None }),
            blockers => {
                let only_there =
                    failed("with --at or --replace, only the host of the point can boot it");
                Err([at_host(host, blockers), vec![only_there]].concat())
            }
        }
    }

    /// A running VM locks its shared disks until its host is lost. Its volumes can be reached until its site is lost.
    fn after_loss(&self, mut prospect: Prospect) -> Prospect {
        let may_run = matches!(self.mode, Mode::Forecast | Mode::Unattended { are_off: false, .. });
        prospect.findings.retain(|it| !may_run || !prospect.locks.contains(it));
        for finding in prospect.findings.iter_mut().filter(|it| it.code == "volume-unprotected") {
            finding.blocks |= matches!(self.mode, Mode::Forecast);
        }
        prospect
    }

    pub(super) fn candidate(&self, vm: &Lost, host: &NodeView) -> Candidate {
        // An instance that is replaced gives way.
        let replaced = self.listings(vm.id).filter(|it| {
            self.request.replace && it.host == host.name && it.vm.vm.state != RunState::ShutOff
        });
        let mut candidate = layout::candidate(host, &self.reports[&host.name]);
        candidate.free_bytes += replaced.map(|it| it.vm.vm.memory).sum::<u64>();
        let replica = self.reports[&host.name].replicas.iter().find(|it| it.vm == vm.id);
        candidate.replica_age = replica.and_then(|it| it.age_ms).map(Duration::from_millis);
        candidate.booked_bytes = self.booked.get(&host.name).copied().unwrap_or(0);
        candidate
    }

    fn ranked(&self, vm: &Lost) -> Vec<&'a NodeView> {
        let summary = vm.kept.as_ref().map(|kept| &kept.summary);
        let hosts = self.targets(vm);
        // A migration by release 0.3.0 keeps the last writes in an overlay. Only the replica may have those.
        let lacks_overlay = summary.is_some_and(|it| it.mirrors_volumes);
        let site = summary.filter(|_| lacks_overlay || !self.listings(vm.id).any(is_migrating));
        let site = site.and_then(|it| it.site_of_volumes.as_ref());
        let candidate = |host: &NodeView| {
            let mut candidate = self.candidate(vm, host);
            candidate.has_disks = site == Some(&host.site);
            candidate
        };
        let mut candidates: Vec<Candidate> = hosts.map(candidate).collect();
        if summary.is_none_or(|it| it.is_pinned || !it.may_be_shared) {
            candidates.retain(|it| it.replica_age.is_some());
        }
        let memory_bytes = summary.filter(|it| it.is_active).map_or(0, |it| it.memory_bytes);
        let ranked = placement::rank(convert::vm_id(vm.id), memory_bytes, &candidates);
        let host = |node| self.targets.iter().copied().find(|host| host.id == node);
        let has_replica =
            |node| candidates.iter().any(|it| it.node == node && it.replica_age.is_some());
        let tried =
            ranked.iter().enumerate().filter(|(at, it)| *at < CANDIDATES || has_replica(it.node));
        tried.filter_map(|(_, it)| host(it.node)).collect()
    }

    fn blockers(
        &self,
        vm: &Lost,
        host: &NodeView,
        checked: &Result<Prospect, RequestError>,
    ) -> Vec<Problem> {
        let prospect = match checked {
            Ok(prospect) => prospect,
            Err(why) => return vec![failed(&why.problem().text)],
        };
        let mut blockers: Vec<Problem> =
            prospect.findings.iter().filter(|it| it.blocks).map(Problem::from).collect();
        // An unfinished migration has the memory already.
        let needs_memory = prospect.summary.is_active && prospect.migration.is_none();
        let ranked = placement::rank(
            convert::vm_id(vm.id),
            prospect.summary.memory_bytes,
            &[self.candidate(vm, host)],
        );
        if needs_memory && !ranked.iter().any(|it| it.fits) {
            blockers
                .push(problem!(NoMemory, "not enough memory is free; stop or migrate another VM"));
        }
        blockers
    }

    fn why_nowhere(&self, vm: &Lost) -> String {
        let holder = self
            .reports
            .iter()
            .find(|(_, it)| it.replicas.iter().any(|it| it.vm == vm.id && it.age_ms.is_some()));
        let damaged = self.reports.iter().find_map(|(host, report)| {
            Some((host, report.replicas.iter().find(|it| it.vm == vm.id)?.damage.as_ref()?))
        });
        if let Some((host, damage)) = damaged.filter(|_| holder.is_none()) {
            return format!(
                "its replica on {host} is unusable ({damage}); see `lifeboat status` there"
            );
        }
        let mut standbys = self.seen.owners.get(&vm.id).into_iter().flat_map(|it| &it.standbys);
        let off = standbys.find(|host| self.seen.switched_off.contains(*host));
        if let Some(host) = off.filter(|_| holder.is_none()) {
            return format!("its replica is on {host}, which has switched off; switch it on");
        }
        let earlier = self.reports.iter().find(|(_, it)| it.holding(vm.id).is_some());
        if let Some((host, _)) = earlier.filter(|_| holder.is_none()) {
            return format!(
                "it has no replica, but {host} has earlier recovery points; add --at with a time from `lifeboat points`"
            );
        }
        match (holder, &vm.kept) {
            (Some((host, _)), _) => format!(
                "its replica is on {host}, and no chosen host can take a copy; add {host} to --to"
            ),
            (_, None) => "no reachable host has its definition or a complete replica".into(),
            (_, Some(kept)) => format!(
                "{}, and no reachable host has a complete replica; restore it from a backup; its definition is on {}, as kept/{}/{}.xml in state_dir",
                if kept.summary.is_pinned {
                    "its policy pins it to its host"
                } else {
                    "its disks were local"
                },
                kept.keeper,
                kept.of,
                vm.id
            ),
        }
    }
}
