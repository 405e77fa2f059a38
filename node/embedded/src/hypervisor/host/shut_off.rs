//! The changes to the table that a restart migration needs.

use std::{net::Shutdown, os::unix::net::UnixStream, sync::Arc};

use super::{Arrival, Definition, Event, Guest, Host, Refusal, Slot, Uuid, locked, no_such};

impl Host {
    pub(crate) fn set_power(&self, vm: &Uuid, on: bool) -> Result<(), Refusal> {
        let mut table = locked(&self.table);
        let slot = match (table.slots.get(vm).ok_or_else(|| no_such(vm))?, on) {
            (Slot::Live { .. }, true) | (Slot::ShutOff(_), false) => return Ok(()),
            (Slot::Live { guest, outgoing: None }, false) => {
                guest.execution().running = false;
                Slot::ShutOff(guest.definition())
            }
            (Slot::ShutOff(definition), true) => {
                self.has_room(&table, definition)?;
                let guest = Guest::boot(definition.clone()).map_err(|reason| {
                    Refusal::refused(format!("the guest cannot boot: {reason}"))
                })?;
                guest.resume();
                Slot::Live { guest: Arc::new(guest), outgoing: None }
            }
            _ => return Err(Refusal::refused(format!("VM {vm} is migrating"))),
        };
        table.slots.insert(vm.clone(), slot);
        self.changed(vm);
        Ok(())
    }

    pub(crate) fn begin_offline(
        &self,
        vm: &Uuid,
        stream: UnixStream,
    ) -> Result<Definition, Refusal> {
        let mut table = locked(&self.table);
        let Some(Slot::ShutOff(definition)) = table.slots.get(vm) else {
            return Err(Refusal::refused(format!("VM {vm} is not shut off")));
        };
        let definition = definition.clone();
        table.slots.insert(vm.clone(), Slot::Sending(definition.clone(), stream));
        Ok(definition)
    }

    /// False if the VM has no such transfer.
    pub(crate) fn abort_offline(&self, vm: &Uuid) -> bool {
        matches!(locked(&self.table).slots.get(vm), Some(Slot::Sending(_, stream)) if stream.shutdown(Shutdown::Both).is_ok())
    }

    pub(crate) fn end_offline(&self, vm: &Uuid, error: Option<String>) {
        let mut table = locked(&self.table);
        if let Some(Slot::Sending(definition, _)) = table.slots.get(vm) {
            let slot =
                if error.is_some() { Slot::ShutOff } else { Slot::MovedAway }(definition.clone());
            table.slots.insert(vm.clone(), slot);
            self.changed(vm);
        }
        self.tell(&Event::JobEnded { vm: vm.clone(), error });
    }

    pub(crate) fn arrived_offline(
        &self,
        arrival: &Arc<Arrival>,
        definition: Definition,
    ) -> Result<(), Refusal> {
        let (mut table, vm) = (locked(&self.table), definition.uuid.clone());
        let slot = table.slots.get_mut(&vm).filter(|slot| slot.is_arrival(arrival));
        *slot.ok_or_else(|| Refusal::refused("the arrival was cancelled"))? =
            Slot::ShutOff(definition);
        self.changed(&vm);
        Ok(())
    }
}
