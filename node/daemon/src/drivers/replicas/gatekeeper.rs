//! Copies the protocol's decisions to the [gate](crate::gate), and tells the protocol what the gate has stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex},
};

use lifeboat_hypervisor::replicas::Protected;
use lifeboat_protocol::{
    Instant, Node, VmId,
    ownership::{Exposed, Facts, Fence},
};
use tokio::task::spawn_blocking;

use super::{decider::Decider, lock};
use crate::gate::{Gate, Guarded};

pub(super) type Fences = BTreeMap<VmId, (String, Fence)>;

pub(crate) struct Gatekeeper {
    gate: Gate,
    decider: Decider,
    facts: Arc<Mutex<Facts>>,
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
    ) -> io::Result<Self> {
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
        Ok(Self { gate, decider, facts: Arc::new(Mutex::new(facts)), written: Default::default() })
    }

    pub(super) fn gate(&self) -> &Gate {
        &self.gate
    }

    /// From the event loop.
    pub(crate) fn change_facts(
        &self,
        node: &mut Node,
        now: Instant,
        change: impl FnOnce(&mut Facts),
    ) {
        change(&mut lock(&self.facts));
        node.track_owners(now, lock(&self.facts).clone());
    }

    async fn report(&self, change: impl FnOnce(&mut Facts)) {
        let before = lock(&self.facts).clone();
        change(&mut lock(&self.facts));
        if *lock(&self.facts) == before {
            return;
        }
        let facts = Arc::clone(&self.facts);
        self.decider.with(move |node, now| node.track_owners(now, lock(&facts).clone())).await;
    }

    /// Brings the gate up to date. Returns the fences, unless the protocol has yet to decide.
    pub(super) async fn update(&self) -> io::Result<Option<Fences>> {
        let mut written = self.written.lock().await;
        let facts = Arc::clone(&self.facts);
        let read = move |node: &mut Node, now| {
            let (guarded, fences) = decisions(node, now)?;
            // While a file changes, only what both its old and its new contents say counts.
            let (facts, held) = (&mut *lock(&facts), held(&guarded));
            facts.closed.retain(|vm| fences.contains_key(vm));
            facts.gated.retain(|vm| guarded.contains_key(vm));
            facts.held.retain(|vm| held.contains(vm));
            node.track_owners(now, facts.clone());
            Some((guarded, fences))
        };
        let Some((guarded, fences)) = self.decider.with(read).await else { return Ok(None) };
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
        self.report(|facts| (facts.closed, facts.starting) = (closed, starting)).await;

        let (gated, held) = (guarded.keys().copied().collect(), held(&guarded));
        if written.guarded.take().is_none_or(|it| it != guarded) {
            let (gate, copy) = (self.gate.clone(), guarded.clone());
            spawn_blocking(move || gate.set_guarded(&copy)).await??;
        }
        written.guarded = Some(guarded);
        self.report(|facts| (facts.gated, facts.held) = (gated, held)).await;
        Ok(Some(fences))
    }

    /// Tells the protocol which starts are under way now.
    pub(super) async fn report_starts(&self) {
        let _written = self.written.lock().await;
        let starting = self.gate.starting();
        self.report(|facts| facts.starting = starting).await;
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
        let (gate, was_unreadable) = (self.gate.clone(), lock(&self.facts).exposed == Exposed::All);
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
        self.report(|facts| facts.exposed = Exposed::Named(names)).await;
        Ok(())
    }
}

/// The VMs that only the daemon can release after a boot.
fn held(guarded: &BTreeMap<VmId, Guarded>) -> BTreeSet<VmId> {
    guarded.iter().filter(|(_, it)| it.probe.is_none()).map(|(vm, _)| *vm).collect()
}

fn decisions(node: &Node, now: Instant) -> Option<(BTreeMap<VmId, Guarded>, Fences)> {
    let name = |vm: VmId| node.owner_view(vm).map_or_else(|| vm.to_string(), |view| view.name);
    let fences = node.fences(now)?.into_iter().map(|(vm, fence)| (vm, (name(vm), fence)));
    let guarded = node.guarded_vms().into_iter().map(|vm| {
        (vm, Guarded { name: name(vm), probe: node.probe(vm), needs_permit: node.has_permits() })
    });
    Some((guarded.collect(), fences.collect()))
}
