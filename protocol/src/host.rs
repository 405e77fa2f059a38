//! This host: its figures, its VMs as the hypervisor lists them, and its faults.

use alloc::{string::String, vec::Vec};
use core::mem;

use crate::{
    battery::Supply,
    effects::Effects,
    ids::{NodeId, VmId},
    input::HostSample,
    local::Local,
    message::{Hindrance, HostReport},
    output::NoticeKind,
    planted::Bug,
    restart::{Consent, Power},
    sorted::Map,
    texts::{Fault, Status},
    vm::Vm,
};

/// Why the hypervisor counts as down from the start until it has answered once.
const NOT_ANSWERED_YET: &str = Fault::NotAnsweredYet.text();

#[derive(Debug, Clone, Hash)]
pub(crate) struct Host {
    local: Local,
    sample: HostSample,
    vms: Map<VmId, Vm>,
    /// Upper bounds of the guests' memory that is not zero, in bytes.
    touched: Map<VmId, u64>,
    /// The host of each protected VM's replica.
    replicas: Map<VmId, NodeId>,
    consents: Map<VmId, Consent>,
    /// Each VM with one that it boots after.
    needs: Vec<(VmId, VmId)>,
    power: Power,
    supply: Option<Supply>,
    hypervisor_down: Option<String>,
    journal_failed: Option<String>,
    carrier_failed: Option<String>,
    is_stopping: bool,
    /// Whether the host shuts down, or its daemon stops.
    is_closed: bool,
    /// Whether another host may still count on this one being off.
    is_absent: bool,
}

impl Host {
    pub(crate) fn new(local: &Local) -> Self {
        Self {
            local: local.clone(),
            sample: HostSample::default(),
            vms: Map::new(),
            touched: Map::new(),
            replicas: Map::new(),
            consents: Map::new(),
            needs: Vec::new(),
            power: Power::default(),
            supply: None,
            hypervisor_down: Some(NOT_ANSWERED_YET.into()),
            journal_failed: None,
            carrier_failed: None,
            is_stopping: false,
            is_closed: false,
            is_absent: false,
        }
    }

    pub(crate) fn sample(&self) -> &HostSample {
        &self.sample
    }

    pub(crate) fn vms(&self) -> &Map<VmId, Vm> {
        &self.vms
    }

    pub(crate) fn touched(&self, vm: VmId) -> Option<u64> {
        self.touched.get(&vm).copied()
    }

    pub(crate) fn replica_of(&self, vm: VmId) -> Option<NodeId> {
        self.replicas.get(&vm).copied()
    }

    pub(crate) fn consent(&self, vm: VmId) -> Option<Consent> {
        self.consents.get(&vm).copied()
    }

    pub(crate) fn needs(&self) -> &[(VmId, VmId)] {
        &self.needs
    }

    pub(crate) fn power(&self) -> Power {
        self.power
    }

    pub(crate) fn supply(&self) -> Option<Supply> {
        self.supply
    }

    /// Why the hypervisor does not answer, if so.
    pub(crate) fn hypervisor_down(&self) -> Option<&str> {
        self.hypervisor_down.as_deref()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }
}

impl Host {
    pub(crate) fn reconfigure(&mut self, local: &Local) {
        self.local = local.clone();
    }

    /// Returns whether the change affects the schedule.
    pub(crate) fn set_sample(&mut self, sample: HostSample) -> bool {
        let part =
            |one: &HostSample| (one.memory_total, one.nic_speed, one.runtime_left_ms.is_some());
        let before = mem::replace(&mut self.sample, sample);
        part(&before) != part(&self.sample)
    }

    /// Stores the hypervisor's list. Returns whether anything has changed.
    pub(crate) fn set_vms(&mut self, vms: Map<VmId, Vm>) -> bool {
        let was_down = self.hypervisor_down.take().is_some();
        mem::replace(&mut self.vms, vms) != self.vms || was_down
    }

    /// Stores the guests' touched memory, except for the VMs that `keep` their figure. Each change sends the inventory
    /// again, so figures are rounded up by at most a sixteenth, and fall only by a quarter or more.
    pub(crate) fn set_touched(&mut self, new: Map<VmId, u64>, keeps: impl Fn(VmId) -> bool) {
        self.touched.retain(|vm, _| keeps(*vm) || new.contains_key(vm));
        for (vm, bytes) in new.into_iter().filter(|(vm, _)| !keeps(*vm)) {
            let step = 1 << (bytes / 16).max(1).ilog2();
            let rounded = bytes.div_ceil(step).saturating_mul(step);
            let known = self.touched.entry(vm).or_insert(rounded);
            if !(*known / 4 * 3..=*known).contains(&bytes) {
                *known = rounded;
            }
        }
    }

    pub(crate) fn set_replicas(&mut self, replicas: Map<VmId, NodeId>) {
        self.replicas = replicas;
    }

    pub(crate) fn set_needs(&mut self, needs: Vec<(VmId, VmId)>) {
        self.needs = needs;
    }

    pub(crate) fn set_consents(&mut self, consents: Map<VmId, Consent>) {
        self.consents = consents;
    }

    pub(crate) fn set_power(&mut self, power: Power) {
        self.power = power;
    }

    pub(crate) fn set_supply(&mut self, supply: Option<Supply>) {
        self.supply = supply;
    }

    pub(crate) fn set_absent(&mut self, is_absent: bool) {
        self.is_absent = is_absent;
    }

    /// Removes a VM that has left, ahead of the hypervisor's next list.
    pub(crate) fn remove_vm(&mut self, vm: VmId) {
        self.vms.remove(&vm);
    }

    pub(crate) fn hypervisor_failed(&mut self, reason: String, fx: &mut Effects) {
        if self.hypervisor_down.as_deref().is_none_or(|before| before == NOT_ANSWERED_YET) {
            let text = Status::HypervisorDown { reason: &reason }.text();
            fx.notice(NoticeKind::Failed, text);
        }
        self.hypervisor_down = Some(reason);
    }

    pub(crate) fn set_carrier_fault(&mut self, fault: Option<String>) {
        self.carrier_failed = fault;
    }

    pub(crate) fn set_journal_fault(&mut self, fault: Option<String>) {
        self.journal_failed = fault;
    }

    /// The daemon has been asked to stop.
    pub(crate) fn stop(&mut self) {
        (self.is_stopping, self.is_closed) = (true, true);
    }

    /// No migration from or to this host begins any more.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether the host shuts down, and the daemon goes on until the guests have stopped.
    pub(crate) fn takes_guests_back(&self) -> bool {
        self.is_closed && !self.is_stopping
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// What keeps migrations from starting here, apart from the hypervisor, and why.
    pub(crate) fn fault(&self) -> Option<(Hindrance, &str)> {
        let journal = self.journal_failed.as_deref().map(|why| (Hindrance::Journal, why));
        journal.or_else(|| Some((Hindrance::Carrier, self.carrier_failed.as_deref()?)))
    }

    /// The same as a sentence.
    pub(crate) fn fault_text(&self) -> Option<String> {
        let (it, why) = self.fault()?;
        let me = self.local.directory.name(self.local.me);
        Some(Status::PartFailedBecause { part: it.what(), me: &me, wrong: it.wrong(), why }.text())
    }

    /// The same, if the journal is the cause.
    pub(crate) fn journal_fault_text(&self) -> Option<String> {
        self.journal_failed.as_ref().and_then(|_| self.fault_text())
    }

    /// This host as heartbeats report it. `reserved` is the memory set aside for incoming VMs.
    pub(crate) fn report(&self, is_drained: bool, reserved: u64) -> HostReport {
        let covered = is_drained && !self.local.config.planted(Bug::ArrivesWhileEvacuated);
        let hindrance = self.fault().map(|(hindrance, _)| hindrance);
        let able = self.hypervisor_down.is_none() && hindrance.is_none();
        HostReport {
            memory_total: self.sample.memory_total,
            memory_free: match self.local.config.planted(Bug::BeyondFreeMemory) {
                true => self.sample.memory_total,
                false => self.sample.memory_free.saturating_sub(reserved),
            },
            processors: self.sample.processors,
            cpu_free_permille: self.sample.cpu_free_permille,
            runtime_left_ms: self.sample.runtime_left_ms,
            nic_sent: self.sample.nic_sent,
            nic_received: self.sample.nic_received,
            nic_speed: self.sample.nic_speed,
            hypervisor_up: self.hypervisor_down.is_none(),
            takes_arrivals: !covered && !self.is_closed && !self.is_absent && able,
            hindrance,
        }
    }
}
