//! Copies the protocol's decisions to the [gate](crate::gate), and tells the protocol what the gate has stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use lifeboat_hypervisor::replicas::Protected;
use lifeboat_protocol::{
    Node, VmId,
    ownership::{Exposed, Facts},
};
use tokio::task::spawn_blocking;

use crate::{
    drivers::decider::Decider,
    gate::{Fences, Gate, Guarded},
};

pub(crate) struct Gatekeeper {
    gate: Gate,
    decider: Decider,
    /// Whether the list of exposed VMs could not be read, so that all count as exposed.
    is_all_exposed: AtomicBool,
    /// Locked from reading a decision until it is written, so that an older one never replaces it.
    written: tokio::sync::Mutex<Written>,
}

#[derive(Default)]
struct Written {
    guarded: Option<BTreeMap<VmId, Guarded>>,
    fences: Option<Fences>,
}

impl Gatekeeper {
    /// A VM that the gate holds and that the journal does not know is exposed: the journal was lost, or an earlier
    /// release wrote it.
    pub(super) fn open(
        gate: Gate,
        decider: Decider,
        node: &Node,
        protected: &[Protected],
    ) -> io::Result<(Self, Facts)> {
        let exposed = || -> io::Result<BTreeSet<String>> {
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
        let mut facts = Facts::default();
        (facts.boot, facts.exposed) =
            (gate.boot()?, exposed().map_or(Exposed::All, Exposed::Named));
        facts.converts = true;
        let is_all_exposed = AtomicBool::new(facts.exposed == Exposed::All);
        Ok((Self { gate, decider, is_all_exposed, written: Default::default() }, facts))
    }

    pub(super) fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Brings the gate up to date. Returns the fences, unless the protocol has yet to decide.
    pub(super) async fn update(&self) -> io::Result<Option<Fences>> {
        let mut written = self.written.lock().await;
        let Some((guarded, fences)) = self.decider.gate_changing().await else { return Ok(None) };
        if written.fences.as_ref() != Some(&fences) {
            let (gate, copy) = (self.gate.clone(), fences.clone());
            written.fences = None;
            written.fences =
                Some(spawn_blocking(move || gate.publish(&copy).map(|()| copy)).await??);
        }
        // A start that has missed these fences has left its mark before.
        let (starting, released) = (self.gate.starting(), self.gate.released());
        let closed = fences.iter().filter(|(_, (name, _))| !released.contains(name));
        let closed = closed.map(|(vm, _)| *vm).collect();
        self.decider.gate_closed(closed, starting).await;

        let held = guarded.iter().filter(|(_, it)| it.needs_daemon()).map(|(vm, _)| *vm).collect();
        let gated = guarded.keys().copied().collect();
        if written.guarded.take().is_none_or(|it| it != guarded) {
            let (gate, copy) = (self.gate.clone(), guarded.clone());
            spawn_blocking(move || gate.set_guarded(&copy)).await??;
        }
        written.guarded = Some(guarded);
        self.decider.gate_stored(gated, held).await;
        Ok(Some(fences))
    }

    /// Tells the protocol which starts are under way now.
    pub(super) async fn report_starts(&self) {
        let _written = self.written.lock().await;
        self.decider.set_starting(self.gate.starting()).await;
    }

    /// The fences that the gate has.
    pub(crate) async fn fences(&self) -> Fences {
        self.written.lock().await.fences.clone().unwrap_or_default()
    }

    /// Changes the durable list of exposed VMs. `unsure` are those that are still held.
    pub(super) async fn change_exposed(
        &self,
        unsure: BTreeSet<String>,
        change: impl FnOnce(&mut BTreeSet<String>) + Send + 'static,
    ) -> io::Result<()> {
        let (gate, was_unreadable) = (self.gate.clone(), self.is_all_exposed.load(Relaxed));
        let names = spawn_blocking(move || {
            let before = gate.exposed()?;
            let mut names = before.clone();
            change(&mut names);
            names.extend(unsure.into_iter().filter(|name| was_unreadable || before.contains(name)));
            if names != before {
                gate.set_exposed(&names)?;
            }
            io::Result::Ok(names)
        });
        let names = names.await??;
        self.is_all_exposed.store(false, Relaxed);
        self.decider.set_exposed(names).await;
        Ok(())
    }
}
