//! Chooses another host of its site for a VM that the host of its replica cannot take.

use std::collections::BTreeMap;

use lifeboat_hypervisor::{
    preflight::Assessment,
    replicas::{Definition, Prospect},
};
use lifeboat_protocol::{
    placement::{self, Candidate},
    view::NodeView,
};

use super::{
    Recovery, failed,
    find::Lost,
    place::{CANDIDATES, Placed, at_host, is_unwritable},
};
use crate::{
    drivers::{
        hypervisor::convert,
        standby::{Request, WORK_WITHIN, ask},
    },
    problem::Problem,
};

/// The copy of a replica that precedes a recovery.
pub(super) struct Relayed {
    pub(super) holder: String,
    /// The space that it takes, by file system.
    pub(super) bytes: BTreeMap<u64, u64>,
}

impl<'a> Recovery<'a> {
    /// Fails with the reasons of the best host, or with none if no host has room.
    pub(super) async fn place_by_relay(
        &self,
        vm: &Lost,
        kept: &Option<Box<Definition>>,
    ) -> Result<Placed<'a>, Vec<Problem>> {
        let age_at = |host: &NodeView| {
            self.reports.get(&host.name)?.replicas.iter().find(|it| it.vm == vm.id)?.age_ms
        };
        let holders = self.seen.reachable().filter_map(|host| Some((age_at(host)?, host)));
        let newest = holders.min_by_key(|(age_ms, _)| *age_ms);
        let (_, holder) = newest.ok_or_else(Vec::new)?;
        let prospect = self.check_at(vm, holder, kept).await.map_err(|_| Vec::new())?;
        if prospect.findings.iter().any(|it| it.blocks)
            || prospect.migration.is_some()
            || prospect.point_ms.is_none()
        {
            return Err(Vec::new());
        }
        let mut first_refusal = None;
        for host in self.neighbours(vm, holder, &prospect) {
            let request = Request::CheckRelay { vm: vm.id, to: host.name.clone() };
            let checked = ask::<Assessment>(self.client, &holder.name, request, WORK_WITHIN).await;
            let checked = checked.map_err(|why| vec![failed(&why.problem().text)]);
            match checked.and_then(|it| Ok((self.space_for(host, &it)?, it.findings))) {
                Ok((bytes, findings)) => {
                    let mut prospect = prospect;
                    prospect.findings.retain(|it| !is_unwritable(it));
                    prospect.findings.extend(findings);
                    let relayed = Some(Relayed { holder: holder.name.clone(), bytes });
                    return Ok(Placed { host, kept: kept.clone(), prospect, relayed });
                }
                Err(why) => drop(first_refusal.get_or_insert_with(|| at_host(host, &why))),
            }
        }
        Err(first_refusal.unwrap_or_default())
    }

    /// The other hosts of the holder's site that have the memory, best first. Those that later VMs need come last.
    fn neighbours(&self, vm: &Lost, holder: &NodeView, prospect: &Prospect) -> Vec<&'a NodeView> {
        let hosts = self.targets(vm).filter(|it| it.site == holder.site && it.id != holder.id);
        let candidate = |host: &NodeView| {
            let replicas = self.reports[&host.name].replicas.iter();
            let later = replicas.filter(|it| self.unplanned.contains(&it.vm));
            let mut candidate = self.candidate(vm, host);
            candidate.earmarked_bytes = later.map(|it| it.memory_bytes).sum();
            candidate
        };
        let candidates: Vec<Candidate> = hosts.clone().map(candidate).collect();
        let memory_bytes =
            if prospect.summary.is_active { prospect.summary.memory_bytes } else { 0 };
        let ranked = placement::rank(convert::vm_id(vm.id), memory_bytes, &candidates);
        let fitting = ranked.iter().filter(|it| it.fits);
        fitting
            .filter_map(|it| hosts.clone().find(|host| host.id == it.node))
            .take(CANDIDATES)
            .collect()
    }

    /// The space that the copy takes, unless the host refuses it or the earlier copies leave too little.
    fn space_for(
        &self,
        host: &NodeView,
        assessment: &Assessment,
    ) -> Result<BTreeMap<u64, u64>, Vec<Problem>> {
        let blockers = assessment.findings.iter().filter(|it| it.blocks);
        let blockers = Vec::from_iter(blockers.map(Problem::from));
        if !blockers.is_empty() {
            return Err(blockers);
        }
        let mut needed = BTreeMap::<u64, u64>::new();
        for (filesystem, bytes) in
            assessment.files.iter().filter_map(|it| Some((it.filesystem?, it.bytes)))
        {
            *needed.entry(filesystem).or_default() += bytes;
        }
        let lacks_space = |(filesystem, bytes): (&u64, &u64)| {
            let booked = self.copied.get(&(host.name.clone(), *filesystem)).unwrap_or(&0);
            assessment.free_bytes.get(filesystem).is_some_and(|free| booked + bytes > *free)
        };
        match needed.iter().any(lacks_space) {
            true => Err(vec![failed(
                "the copies of other replicas take its disk space; free space there",
            )]),
            false => Ok(needed),
        }
    }
}
