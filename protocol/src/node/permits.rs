//! Converts to the rules with permits, runs them, and has the calls that only they know.

use alloc::vec::Vec;

use super::Node;
use crate::{
    arrivals::Arrival,
    effects::Effects,
    ids::{NodeId, VmId},
    owner_terms::{Order, Recovery, RecoveryOrder},
    ownership::{Progress, Refusal, StartKind, trace::Step},
    permits::{self, Permits, frame::check_message},
    time::{Instant, milliseconds},
    wire::DecodeError,
};

impl Node {
    /// Whether this host has converted to the rules with permits. See [`Facts::converts`](crate::ownership::Facts::converts).
    pub fn has_permits(&self) -> bool {
        self.permits.is_enabled()
    }

    /// Whether this host will convert, but has yet to. It decides nothing meanwhile.
    pub(super) fn awaits_conversion(&self) -> bool {
        self.permits.awaits_conversion()
    }

    pub(super) fn check_converted(&self) -> Result<(), Refusal> {
        if self.awaits_conversion() { Err(Refusal::NotReady) } else { Ok(()) }
    }

    /// Whether the driver should update its gate and [`Facts`](crate::ownership::Facts) often, because a step waits for them.
    pub fn is_handing_over(&self) -> bool {
        self.permits().awaits_gate()
    }

    /// Whether libvirt is migrating a guest here, which this host has yet to see running.
    pub fn awaits_guest(&self) -> bool {
        self.permits().awaits_guest()
    }

    /// Asks for the permit of a VM that something else starts here. Follow it with [`Self::start_progress`].
    ///
    /// # Errors
    /// What forbids it. Nothing has changed then.
    pub fn request_start(
        &mut self,
        now: Instant,
        vm: VmId,
        kind: StartKind,
    ) -> Result<(), Refusal> {
        self.check_converted()?;
        if !self.has_permits() {
            return if kind == StartKind::Incoming { Ok(()) } else { Err(Refusal::Fenced) };
        }
        self.change_permits(now, |permits, _| permits.request_start(now, vm, kind))
    }

    /// How far that request is. After [`Progress::Owned`], let an incoming guest in, or ask the gate again.
    pub fn start_progress(&self, vm: VmId, kind: StartKind) -> Progress {
        if self.has_permits() { self.permits().start_progress(vm, kind) } else { Progress::Owned }
    }

    /// Call it every few seconds while a comparison lasts. Returns whether its result is still wanted.
    pub fn comparing_disks(&mut self, now: Instant, vm: VmId) -> bool {
        self.change_permits(now, |permits, _| permits.comparing_disks(now, vm))
    }

    /// Answers [`Progress::CompareDisks`].
    pub fn disks_compared(&mut self, now: Instant, vm: VmId, are_current: bool) {
        self.change_permits(now, |permits, _| permits.disks_compared(now, vm, are_current));
    }

    /// For models: the steps since the last call, each with the journal write that makes it count.
    #[doc(hidden)]
    pub fn take_ownership_steps(&mut self) -> Vec<(u64, VmId, Step)> {
        self.permits.take_trace()
    }

    /// What the report will say of each uncommitted copy from `source` that this host takes over.
    pub(super) fn recoveries_of_copies(&self, now: Instant, source: NodeId) -> Vec<Recovery> {
        let [from, to] = [source, self.local.me].map(|it| self.local.directory.name(it));
        let copies = self.arrivals().all().filter(|it| it.id.source == source && !it.committed);
        let recovery = |copy: &Arrival| {
            let (vm, name) = (copy.id.vm, copy.vm.name.clone());
            let began = self.requests.evacuations().get(copy.evacuation).map(|it| it.started_at);
            let copied_at = self.migration().copied_at(vm).or(began).unwrap_or(copy.since);
            let order = RecoveryOrder::new(vm, &name, &from);
            Recovery {
                vm,
                name,
                from: from.clone(),
                to: to.clone(),
                epoch: 0,
                data_age_ms: (copy.vm.disk > 0).then(|| milliseconds(now.since(copied_at))),
                evacuations: self.manifest().evacuations_awaiting(now, &order),
            }
        };
        copies.map(recovery).collect()
    }

    /// Why VMs stay as they are on this host, where neither [`Self::vms_view`] nor [`Self::fences`] says so.
    pub fn stuck_view(&self, now: Instant) -> Vec<(VmId, alloc::string::String)> {
        let mut all = self.permits().stuck(now);
        all.extend(self.migration().left_off(now));
        all
    }

    pub(super) fn change_permits<T>(
        &mut self,
        now: Instant,
        change: impl FnOnce(&mut Permits<'_, &mut permits::State>, &mut Effects) -> T,
    ) -> T {
        self.between_reviews(now, |node, fx| change(&mut node.permits_mut(), fx))
    }

    pub(super) fn receive_permits(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) -> Result<(), DecodeError> {
        if !self.has_permits() {
            check_message(bytes)?;
            // The released rules are about to record an arrival. The message is repeated.
            if self.migration().is_resuming() {
                return Ok(());
            }
            // Its author answers by the released rules no more.
            self.convert(fx);
        }
        self.review_owners(now, fx);
        self.permits_mut().receive(now, from, bytes, fx)?;
        self.review_owners(now, fx);
        Ok(())
    }

    pub(super) fn review_permits(&mut self, now: Instant, fx: &mut Effects) {
        // The list, and a guest that has just arrived, belong in the records that are converted.
        if self.awaits_conversion()
            && self.ownership().is_ready()
            && !self.migration().is_resuming()
        {
            self.convert(fx);
        }
        if !self.has_permits() {
            return;
        }
        let legs = self.migration().legs();
        self.permits.set_legs(legs);
        let excuses = self.failover().excuses(now);
        self.permits.set_excuses(excuses);
        let orders = self.permits_mut().tick(now, fx);
        for &(vm, order) in &orders {
            self.migration_mut().obey(now, vm, order, fx);
            if matches!(order, Order::AbandonArrival | Order::AbandonDeparture) {
                self.permits_mut().abandoned(vm, fx);
            }
        }
        if !orders.is_empty() {
            let legs = self.migration().legs();
            self.permits.set_legs(legs);
        }
    }

    fn convert(&mut self, fx: &mut Effects) {
        if self.awaits_conversion() {
            let own = self
                .requests
                .outcomes()
                .values()
                .filter(|it| NodeId::of(&it.from) == self.local.me);
            let sent = Vec::from_iter(own.map(|it| (it.vm, NodeId::of(&it.to))));
            let (journal, records) = self.ownership_mut().convert(&sent, fx);
            self.permits_mut().begin(journal, records, fx);
        }
    }
}
