//! Says why a VM stays as it is on this host, where neither its fence nor its migration says so.

use alloc::{string::String, vec::Vec};
use core::ops::Deref;

use super::{Permits, State, migrations::Stage, rules::Part};
use crate::{
    effects::Effects,
    ids::VmId,
    output::NoticeKind,
    owner_terms::{Refusal, texts},
    time::Instant,
};

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(crate) fn stuck(&self, now: Instant) -> Vec<(VmId, String)> {
        let is_open = |vm, id| self.state.legs.get(vm).is_some_and(|leg| leg.id == id);
        let refusals = self.state.refusals.iter().filter(|(vm, (id, _))| is_open(*vm, *id));
        let refusals =
            refusals.map(|(vm, (_, why))| (*vm, texts::not_taken_over(&self.name(*vm), why)));
        let paused =
            self.state.guests.vms().filter_map(|vm| Some((vm, self.paused_copy(now, vm)?)));
        let unbooted = self.state.unbooted.keys().filter(|vm| self.is_left_unbooted(now, **vm));
        let unbooted = unbooted.map(|vm| (*vm, texts::recovered_unbooted(&self.name(*vm))));
        let unstarted = self.state.facts.unstarted.iter();
        let unstarted = unstarted.filter(|(vm, _)| self.has_copy(**vm) && !self.is_active(**vm));
        let unstarted = unstarted.map(|(vm, why)| (*vm, texts::unstarted(&self.name(*vm), why)));
        let untaken = self.state.legs.keys().filter_map(|vm| Some((*vm, self.untaken(*vm)?)));
        let unleased = self.state.alarmed.iter().filter(|vm| self.cannot_resolve(now, **vm));
        let unleased = unleased.map(|vm| (*vm, texts::conflict_without_lease(&self.name(*vm))));
        let all = refusals.chain(paused).chain(unbooted).chain(unstarted);
        all.chain(untaken).chain(unleased).collect()
    }

    /// Unlike `unfence`, `resolve` does not free a host from its promises.
    fn cannot_resolve(&self, now: Instant, vm: VmId) -> bool {
        self.is_newest_here(vm) && !self.is_active(vm) && !self.leases.has_lease(now, vm)
    }

    /// The other end of its migration is reachable, and does nothing to complete the handover.
    fn untaken(&self, vm: VmId) -> Option<String> {
        let leg = self.state.legs.get(&vm)?;
        let name = self.listed(vm).map_or_else(|| self.name(vm), |it| it.name.clone());
        let peer = self.host_name(vm, leg.peer);
        let is_regained = self.is(vm, |it| it.has_permit() && it.part() == Part::None);
        match leg.stage {
            Stage::Gone if is_regained || leg.is_forgotten => Some(texts::untaken(&name, &peer)),
            // `recover` can keep a paused guest, and the migration's own message advises it.
            Stage::Complete { may_be_stale: true } if self.has_source_lost_permit(vm) => None,
            Stage::Complete { may_be_stale } if leg.is_forgotten => {
                Some(texts::forgotten_copy(&name, &peer, may_be_stale))
            }
            Stage::Ready if leg.is_forgotten && !self.has_permit(vm) => {
                Some(texts::forgotten_copy(&name, &peer, false))
            }
            _ => None,
        }
    }

    /// Its recovery has failed or was interrupted just before the boot.
    fn is_left_unbooted(&self, now: Instant, vm: VmId) -> bool {
        self.listed(vm).is_some() && self.has_permit(vm) && !self.is_about_to_boot(now, vm)
    }

    /// A migration that this host has forgotten, or has ended, can leave such a guest.
    fn paused_copy(&self, now: Instant, vm: VmId) -> Option<String> {
        let is_open = self.state.legs.contains_key(&vm)
            || self.stored(vm).is_some_and(|it| it.handover.is_some());
        let listed = self.listed(vm).filter(|_| !is_open)?;
        if listed.is_stranded && listed.may_be_stranded(now) {
            return Some(texts::paused_copy(&self.name(vm)));
        }
        (listed.is_paused_unexplained && self.has_permit(vm) && self.fence(vm).is_none())
            .then(|| texts::paused_unexplained(&listed.name))
    }
}

impl Permits<'_, &mut State> {
    /// `--declare-dead` does not wait for its takeover, so the refusal stays in view while the migration is open.
    pub(super) fn report_refusal(&mut self, vm: VmId, why: &Refusal, fx: &mut Effects) {
        fx.notice(NoticeKind::Rejected, texts::not_taken_over(&self.name(vm), why));
        let migration = self.state.legs.get(&vm).map(|leg| leg.id);
        self.state.refusals.extend(migration.map(|id| (vm, (id, why.clone()))));
    }
}
