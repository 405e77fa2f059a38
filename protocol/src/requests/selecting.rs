//! Which evacuation moves a VM, and where the VM may go.

use alloc::vec::Vec;

use super::Requests;
use crate::{
    amendment::{Content, Subject},
    evacuation::Known,
    ids::{EvacuationId, NodeId, SiteId, VmId},
    restart::Consent,
    selection::Selection,
    time::Instant,
    vm::Vm,
};

impl Requests {
    pub(crate) fn selection(&self, id: EvacuationId) -> &Selection {
        self.amendments.scope(id).map_or(&Selection::All, |scope| &scope.selection)
    }

    /// The host to which a selection returns a VM.
    pub(crate) fn home(&self, selection: &Selection, vm: VmId) -> Option<NodeId> {
        match selection {
            Selection::MovedBy(movers) => self.origin(movers, vm).map(NodeId::of),
            Selection::Returning(homes) => {
                homes.iter().find(|(id, _)| *id == vm).map(|(_, home)| *home)
            }
            Selection::All | Selection::Matching(_) => None,
        }
    }

    /// Whether a selection includes a VM that is on the host `at`. None includes a pinned VM.
    pub(crate) fn includes(&self, selection: &Selection, at: NodeId, vm: &Vm) -> bool {
        !vm.is_pinned()
            && match selection {
                Selection::All => true,
                Selection::Matching(patterns) => patterns.select(vm),
                Selection::MovedBy(_) | Selection::Returning(_) => {
                    self.home(selection, vm.id).is_some_and(|home| home != at)
                }
            }
    }

    /// Whether an evacuation of the host `at` is to move a VM there. A partial one moves each VM once.
    pub(crate) fn selects(&self, id: EvacuationId, at: NodeId, vm: &Vm) -> bool {
        let is_over = || {
            self.evacuations.is_finished(id)
                || self.outcomes.contains_key(&(id, vm.id))
                || self.recoveries_in(id, vm.id).any(|it| NodeId::of(&it.from) == at)
        };
        !(self.evacuations.is_partial(id) && is_over()) && self.includes(self.selection(id), at, vm)
    }

    /// Whether a selection lets a VM on the host `at` go to a host of its destination sites. A VM that returns goes
    /// to its original site; within a site, only its original host is worth a migration. It waits for a host that
    /// has switched off.
    pub(crate) fn permits(&self, selection: &Selection, at: NodeId, vm: VmId, to: NodeId) -> bool {
        let site = |node| self.local.directory.site_of(node);
        self.home(selection, vm).is_none_or(|home| {
            let is_near = site(to) != site(at) && site(home).is_none_or(|it| site(to) == Some(it));
            to == home || is_near && !self.is_switched_off(home)
        })
    }

    pub(crate) fn is_switched_off(&self, host: NodeId) -> bool {
        self.switched_off.contains(&host) && self.local.directory.node(host).is_some()
    }

    pub(crate) fn set_switched_off(&mut self, host: NodeId, is_off: bool) {
        match is_off {
            true => self.switched_off.insert(host),
            false => self.switched_off.remove(&host),
        };
    }

    /// The active evacuations that are to move a VM from a host.
    fn selecting(&self, at: NodeId, vm: &Vm) -> impl Iterator<Item = &Known> {
        let site = self.local.directory.site_of(at);
        let covering = site.into_iter().flat_map(move |site| self.evacuations.covering(at, site));
        covering.filter(move |known| self.selects(known.record.id, at, vm))
    }

    /// The consent of the newest evacuation that moves a VM and has one.
    pub(crate) fn consent(&self, at: NodeId, vm: &Vm) -> Option<Consent> {
        let given = |known: &Known| match self.amendments.get(known.record.id, Subject::Restart)? {
            Content::Restart(consent) => Some(*consent),
            _ => None,
        };
        self.selecting(at, vm).filter_map(given).last()
    }

    /// Whether a VM has to leave a host.
    pub(crate) fn moves_from(&self, at: NodeId, vm: &Vm) -> bool {
        self.selecting(at, vm).next().is_some()
    }

    /// Whether a VM has to leave this host.
    pub(crate) fn moves(&self, vm: &Vm) -> bool {
        self.moves_from(self.local.me, vm)
    }

    /// The sites to which a VM of this host may go.
    pub(crate) fn destinations_for(&self, vm: &Vm) -> Vec<SiteId> {
        self.selecting(self.local.me, vm).flat_map(|known| known.record.to.clone()).collect()
    }

    /// The host to which a VM of this host returns, if it does.
    pub(crate) fn home_of(&self, vm: &Vm) -> Option<NodeId> {
        if self.amendments.is_empty() {
            return None;
        }
        self.selecting(self.local.me, vm)
            .find_map(|known| self.home(self.selection(known.record.id), vm.id))
    }

    /// The evacuation that migrates a VM of this host to a host. One that drains this host comes first.
    pub(crate) fn evacuation_for(&self, now: Instant, vm: &Vm, to: NodeId) -> Option<EvacuationId> {
        self.leading(now, vm, to).min_by_key(|id| (self.evacuations.is_partial(*id), *id))
    }

    /// All that could.
    fn leading(&self, now: Instant, vm: &Vm, to: NodeId) -> impl Iterator<Item = EvacuationId> {
        let (me, site) = (self.local.me, self.local.directory.site_of(to));
        let leads_there = move |known: &&Known| {
            let Some(site) = site else { return false };
            let selection = self.selection(known.record.id);
            known.record.to.contains(&site)
                && match self.home(selection, vm.id) {
                    // The original host may not have reported yet that it accepts VMs again.
                    Some(home) if known.age(now) < self.local.config.dead_after => to == home,
                    Some(_) => self.permits(selection, me, vm.id, to),
                    None => *selection == Selection::All || !known.record.covers(to, site),
                }
        };
        self.selecting(me, vm).filter(leads_there).map(|known| known.record.id)
    }

    /// Whether a VM of this host may go to one of the hosts of [`Self::destinations`]. `awaits`: whether a restore
    /// should wait for the VM's home instead. That never holds up an evacuation.
    pub(crate) fn allows(
        &self,
        now: Instant,
        vm: &Vm,
        to: NodeId,
        awaits: impl Fn(NodeId) -> bool,
    ) -> bool {
        let home = |id| self.home(self.selection(id), vm.id).filter(|home| *home != to);
        self.amendments.is_empty()
            || self.leading(now, vm, to).any(|id| !home(id).is_some_and(&awaits))
    }
}
