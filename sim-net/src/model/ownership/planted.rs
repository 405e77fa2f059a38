//! Faults of the release without ownership records, put back around the shipped node.

use lifeboat_protocol::{
    Input,
    message::{Direct, Message},
    ownership::Fence,
    wire,
};

use super::{host::Name, world::World};

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Planted {
    /// A removed host has nobody to ask, and takes that for consent.
    RemovedHostStarts,
    /// Only the host on which a VM was protected holds it.
    MovedVmNotHeld,
    /// A refused start is replayed once the hosts have answered, wherever the VM runs.
    ReplayIgnoresOthers,
    /// `unfence` starts the VM, and no other host can learn of that.
    UnfenceUnrecorded,
    /// `recover` passes over unreachable hosts that the operator has not named.
    SilenceIgnored,
    /// A mistaken recovery prevails over the instance that the operator keeps.
    ChoiceIgnored,
    /// A host that has recovered a VM tells the returning source that its migration has settled.
    RecoveryIsArrival,
    /// A returning source cleans up its disks because the VM runs at its migration's destination.
    DivergedDiskReused,
    /// `recover` does not accept a removed host.
    RemovedHostUnknown,
    /// A host counts as a standby although it lacks the VM's storage.
    LocalDeviceHeld,
    /// A repeated `recover` succeeds without booting the VM.
    RepeatDoesNotBoot,
    /// A recovery that fails after defining the VM is withdrawn.
    PartialRecoveryWithdrawn,
    /// An answer that cannot be decoded counts as consent.
    UndecodableIsConsent,
    /// An unreadable record is skipped.
    DamageSkipped,
}

impl World {
    pub(super) fn has(&self, bug: Planted) -> bool {
        self.planted == Some(bug)
    }

    pub(super) fn hook_overlooks_vm(&self, host: Name) -> bool {
        self.has(Planted::MovedVmNotHeld) && host != Name::A1
    }

    pub(super) fn replays_wrongly(&self, host: Name) -> bool {
        match self[host].gate.published {
            Some(Some(Fence::Removed)) => self.has(Planted::RemovedHostStarts),
            Some(None | Some(Fence::Elsewhere(_))) => self.has(Planted::ReplayIgnoresOthers),
            _ => false,
        }
    }

    /// Runs before the node tracks owners.
    pub(super) fn inject_at_start(&mut self, host: Name) {
        let vm = self.vm();
        let now = self.now;
        if self.has(Planted::LocalDeviceHeld) && self[host].domain.is_none() {
            self.call(host, |node| node.stand_by(now, vm, true));
        }
        let departure = self[host].daemon.as_ref().and_then(|node| node.departures().get(vm));
        let overtaken = departure.filter(|it| self[Name::of(it.to)].runs());
        let Some((id, from)) = overtaken.map(|it| (it.id, it.to)) else { return };
        if self.has(Planted::RecoveryIsArrival) {
            let settled = Message::Direct(Direct::Settled { id, downtime_ms: None, ago_ms: 0 });
            self.input(host, Input::Received { from, bytes: wire::encode(&settled) });
        } else if self.has(Planted::DivergedDiskReused) {
            self.delete_disk(host);
        }
    }
}
