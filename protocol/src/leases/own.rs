//! What a daemon knows of its own host's leases. It may be out of date, but never too generous.

use alloc::collections::{BTreeMap, BTreeSet};

use super::{
    holder::{Report, Wishes},
    terms::Settings,
};
use crate::{
    ids::{NodeId, VmId},
    time::Instant,
};

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Own {
    settings: Settings,
    report: Report,
    /// When the leases end that each promised VM needs.
    ends: BTreeMap<VmId, Instant>,
    /// The VMs for which the guard may make a promise after its last report.
    wished: BTreeSet<VmId>,
    last_wished: BTreeSet<VmId>,
}

impl Own {
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn set_settings(&mut self, settings: Settings) {
        self.settings = settings;
    }

    pub(crate) fn report(&self) -> &Report {
        &self.report
    }

    pub(crate) fn note_wishes(&mut self, wishes: &Wishes) {
        self.last_wished = wishes.promises.keys().map(|it| it.vm).collect();
        self.wished.extend(&self.last_wished);
    }

    /// `answers_wishes`: whether the guard has got the last wishes.
    pub(crate) fn set_report(&mut self, report: Report, answers_wishes: bool) {
        self.ends.clear();
        for promise in &report.promises {
            let ends = promise.grantors().map(|it| report.leases.get(&it).copied());
            let end = ends[0].max(ends[1]).unwrap_or_default();
            self.ends.entry(promise.vm).and_modify(|it| *it = end.min(*it)).or_insert(end);
        }
        if answers_wishes {
            self.wished.clone_from(&self.last_wished);
        }
        self.report = report;
    }

    /// Whether the VM has, or may get, anything to do with leases.
    pub(crate) fn concerns(&self, vm: VmId) -> bool {
        self.ends.contains_key(&vm)
            || self.wished.contains(&vm)
            || self.settings.arbiter_of(vm).is_some()
    }

    /// Whether each promise of the VM has a lease.
    pub(crate) fn has_lease(&self, now: Instant, vm: VmId) -> bool {
        self.ends.get(&vm).is_none_or(|end| now < *end)
    }

    /// Whether this host surely keeps its promises if it is busy with the VM now.
    pub(crate) fn covers(&self, now: Instant, vm: VmId) -> bool {
        self.report.lapses.get(&vm).is_none_or(|(_, is_acknowledged)| *is_acknowledged)
            && self.has_lease(now, vm)
            && (!self.wished.contains(&vm) || now < self.report.holds_until)
    }

    /// Whether the two grantors could both have a promise from before this host lost its files.
    pub(crate) fn may_be_mistaken(&self, vm: VmId, taker: NodeId) -> bool {
        self.settings.arbiter_of(vm).is_some_and(|arbiter| {
            ![taker, arbiter].iter().any(|it| self.report.greeted.contains(it))
        })
    }
}
