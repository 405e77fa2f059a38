//! The durable list of the VMs that are held after a boot although the journal has no record of them.

use std::{
    collections::BTreeSet,
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use lifeboat_hypervisor::replicas::Protected;
use lifeboat_protocol::{Node, VmId, ownership::Exposed};
use tokio::task::spawn_blocking;

use crate::{drivers::decider::Decider, gate::Gate};

pub(crate) struct ExposedVms {
    gate: Gate,
    /// Whether the list could not be read, so that all VMs count as exposed.
    is_unreadable: AtomicBool,
}

impl ExposedVms {
    /// A VM that the gate holds and that the journal does not know is exposed: the journal was lost, or an earlier
    /// release wrote it.
    pub(crate) fn open(gate: Gate, node: &Node, protected: &[Protected]) -> (Self, Exposed) {
        let names = || -> io::Result<BTreeSet<String>> {
            let mut names = gate.exposed()?;
            let before = names.len();
            let guarded = gate.guarded()?.into_iter().flatten().map(|(vm, it)| (vm, it.name));
            let held = guarded.chain(protected.iter().map(|it| (VmId(it.vm.0), it.name.clone())));
            names.extend(
                held.filter(|(vm, _)| node.owner_view(*vm).is_none()).map(|(_, name)| name),
            );
            if names.len() > before {
                gate.set_exposed(&names)?;
            }
            Ok(names)
        };
        let exposed = names().map_or(Exposed::All, Exposed::Named);
        (Self { gate, is_unreadable: AtomicBool::new(exposed == Exposed::All) }, exposed)
    }

    /// Rewrites the list. With `only_unsure`, it keeps only the VMs that are still held.
    pub(super) async fn narrow(
        &self,
        decider: &Decider,
        unsure: BTreeSet<String>,
        only_unsure: bool,
    ) -> io::Result<()> {
        let (gate, was_unreadable) = (self.gate.clone(), self.is_unreadable.load(Relaxed));
        let names = spawn_blocking(move || {
            let before = gate.exposed()?;
            let mut names = if only_unsure { BTreeSet::new() } else { before.clone() };
            names.extend(unsure.into_iter().filter(|name| was_unreadable || before.contains(name)));
            if names != before {
                gate.set_exposed(&names)?;
            }
            io::Result::Ok(names)
        });
        let names = names.await??;
        self.is_unreadable.store(false, Relaxed);
        decider.set_exposed(names).await;
        Ok(())
    }
}
