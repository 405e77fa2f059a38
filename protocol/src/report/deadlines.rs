//! Warns early about VMs that will not leave in time, so that an operator can shut them down or save others.
//!
//! Invariants:
//! - a VM is named after two forecasts in a row find it late by more than their error, and only once until one finds
//!   the contrary;
//! - each host names its own VMs.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::{
    Report,
    plan::{Limit, PlannedVm, Terms},
};
use crate::{
    effects::Effects,
    evacuation::{Known, State},
    ids::{EvacuationId, VmId},
    output::{Notice, NoticeKind, Output},
    sorted::{Map, Set},
    texts::{Status, list},
    time::{Instant, milliseconds},
};

/// Time between two deadline forecasts. With less, the estimate of an unconfigured link has no time to settle between
/// two forecasts; with more, the warning comes later.
const EVERY: Duration = Duration::from_secs(5);

/// How late a VM must be to be named, in thousandths of the time to its predicted finish. This is the forecast error,
/// see `docs/internals/benchmarks.md`. With less, VMs are named that finish in time.
const ERRS_PERMILLE: u64 = 100;

/// Most VMs that one notice names.
const NAMED: usize = 10;

/// The last forecast for this host's VMs, and the warnings given.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct DeadlineWarnings {
    looked_at: Instant,
    /// The VMs that were late in the last forecast, and whether their limit is the host's power.
    doubted: Set<(VmId, bool)>,
    /// Those that were named.
    named: Set<(VmId, bool)>,
}

/// A VM that is not expected to leave in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Late {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// The host that it leaves.
    pub from: String,
    /// By how many milliseconds it would be late.
    pub by_ms: u64,
    /// By when it would have to have left, from now.
    pub limit: Limit,
}

impl Late {
    /// A planned VM, if it would be late by more than the forecast error.
    fn of(planned: PlannedVm) -> Option<Self> {
        let by_ms = planned.late_by_ms()?;
        (by_ms > planned.finish_ms / 1000 * ERRS_PERMILLE).then_some(())?;
        let limit = planned.limit?;
        Some(Self { vm: planned.vm.id, name: planned.vm.name, from: planned.from, by_ms, limit })
    }
}

/// The message that VMs are not expected to leave in time. Each item is a name, the delay in milliseconds, and whether
/// the limit is the host's power.
pub fn not_in_time<'a>(late: impl Iterator<Item = (&'a str, u64, bool)>) -> String {
    let late = late.map(|(name, by_ms, is_power)| {
        let seconds = by_ms.div_ceil(1000);
        match is_power {
            true => Status::LateForPower { name, seconds }.text(),
            false => Status::LateForDeadline { name, seconds }.text(),
        }
    });
    Status::ExpectedLate { vms: &list::first(&late.collect::<Vec<_>>(), NAMED) }.text()
}

impl DeadlineWarnings {
    /// Names this host's VMs that are not expected to leave in time.
    pub(crate) fn update(&mut self, now: Instant, report: &Report, fx: &mut Effects) {
        // Several may cover this host: the first of their deadlines counts.
        let ahead = |one: &&Known| one.time_left(now).filter(|left| !left.is_zero());
        let covering = report.requests.evacuations().covering(report.local.me, report.local.site);
        let evacuation =
            covering.min_by_key(|one| (ahead(one).unwrap_or(Duration::MAX), one.record.id));
        let is_missed = evacuation.is_some_and(|one| one.late_by(now).is_some());
        let Some(id) = evacuation.filter(|one| one.age(now) >= EVERY).map(|one| one.record.id)
        else {
            *self = Self::default();
            return;
        };
        if now.since(self.looked_at) < EVERY {
            return;
        }
        let me = report.local.directory.name(report.local.me);
        let planned = report.forecast(now, id).into_iter().filter(|planned| planned.from == me);
        let (mut in_time, mut late) = (Map::new(), Vec::new());
        for one in planned {
            if one.late_by_ms().is_none() && one.reasons.is_empty() {
                in_time.insert(one.vm.id, one.vm.name);
            } else if let Some(one) = Late::of(one) {
                late.push(one);
            }
        }
        let doubted = core::mem::take(&mut self.doubted);
        self.looked_at = now;
        let key = |one: &Late| (one.vm, one.limit.is_power);
        self.doubted = late.iter().map(key).collect();
        late.retain(|one| doubted.contains(&key(one)) && self.named.insert(key(one)));
        let named = &mut self.named;
        let mut is_named = |vm: VmId| named.remove(&(vm, false)) | named.remove(&(vm, true));
        // Nothing is in time for a deadline that has passed.
        let after_all = in_time.into_iter().filter(|(vm, _)| !is_missed && is_named(*vm));
        let after_all: Vec<String> = after_all.map(|(_, name)| name).collect();
        let mut say = |text: String| {
            let (kind, evacuation) = (NoticeKind::Evacuation, Some(id));
            fx.out(Output::Notice(Notice { kind, vm: None, evacuation, text }));
        };
        if !late.is_empty() {
            let late = late.iter().map(|one| (&one.name[..], one.by_ms, one.limit.is_power));
            say(not_in_time(late));
        }
        if !after_all.is_empty() {
            say(Status::InTimeAgain { vms: &list::first(&after_all, NAMED) }.text());
        }
    }
}

impl Report<'_> {
    /// VMs of an active evacuation that are not expected to leave before its deadline or before their hosts lose power,
    /// in migration order.
    pub(crate) fn late_view(&self, now: Instant, id: EvacuationId) -> Vec<Late> {
        self.forecast(now, id).into_iter().filter_map(Late::of).collect()
    }

    /// What is expected of the VMs of an active evacuation that has a limit to keep.
    pub(crate) fn forecast(&self, now: Instant, id: EvacuationId) -> Vec<PlannedVm> {
        let active = |known: &&Known| known.record.state == State::Active;
        let Some(known) = self.requests.evacuations().get(id).filter(active) else {
            return Vec::new();
        };
        let deadline = known.time_left(now).filter(|left| !left.is_zero());
        let peers =
            self.cluster.observed().up(now).map(|(_, peer)| peer.heartbeat.host.runtime_left_ms);
        let mut powers = peers.chain([self.host.sample().runtime_left_ms]);
        if deadline.is_none() && !powers.any(|left| left.is_some()) {
            return Vec::new();
        }
        let terms = Terms {
            from_sites: known.record.from_sites.clone(),
            from_hosts: known.record.from_hosts.clone(),
            to: known.record.to.clone(),
            deadline_ms: deadline.map(milliseconds),
        };
        self.plan(now, &terms, self.requests.selection(id)).vms
    }
}
