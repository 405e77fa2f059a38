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
use tokio::{task::spawn_blocking, time::Instant};

use crate::{
    drivers::decider::{Decider, RECONCILE_EVERY},
    gate::{Fences, Gate, Guarded, Marked},
};

pub(crate) struct Gatekeeper {
    gate: Gate,
    decider: Decider,
    /// Whether the list of exposed VMs could not be read, so that all count as exposed.
    is_all_exposed: AtomicBool,
    /// Whether the kernel has reported a change of the marks since they were last listed.
    have_marks_changed: AtomicBool,
    /// Locked from reading a decision until it is written, so that an older one never replaces it.
    written: tokio::sync::Mutex<Written>,
}

#[derive(Default)]
struct Written {
    guarded: Option<BTreeMap<VmId, Guarded>>,
    fences: Option<Fences>,
    /// The marks, as listed after `fences` were published.
    marked: Option<(Instant, Marked)>,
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
        let (have_marks_changed, written) = Default::default();
        Ok((Self { gate, decider, is_all_exposed, have_marks_changed, written }, facts))
    }

    pub(super) fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Announces each change of the marks, for ever.
    pub(super) async fn watch(&self) {
        let changed = || {
            self.have_marks_changed.store(true, Relaxed);
            self.decider.announce();
        };
        self.gate.watch(changed).await;
    }

    /// `is_fresh`: list them even if no change has been reported. Empty after a failure, which [`Self::update`] reports.
    pub(super) async fn marked(&self, is_fresh: bool) -> Marked {
        let mut written = self.written.lock().await;
        written.marked.take_if(|_| is_fresh);
        self.list_marks(&mut written).await.unwrap_or_default()
    }

    /// Each step of a handover comes through here, so the marks are listed only if they may have changed.
    async fn list_marks(&self, written: &mut Written) -> io::Result<Marked> {
        let has_changed = self.have_marks_changed.swap(false, Relaxed);
        written.marked.take_if(|(at, _)| has_changed || at.elapsed() >= RECONCILE_EVERY);
        if let Some((_, marked)) = &written.marked {
            return Ok(marked.clone());
        }
        let gate = self.gate.clone();
        let marked = spawn_blocking(move || gate.marked()).await??;
        Ok(written.marked.insert((Instant::now(), marked)).1.clone())
    }

    /// Brings the gate up to date. Returns the fences, unless the protocol has yet to decide.
    pub(super) async fn update(&self) -> io::Result<Option<Fences>> {
        let mut written = self.written.lock().await;
        let Some((guarded, fences)) = self.decider.gate_changing().await else { return Ok(None) };
        if written.fences.as_ref() != Some(&fences) {
            let (gate, copy) = (self.gate.clone(), fences.clone());
            (written.fences, written.marked) = (None, None);
            written.fences =
                Some(spawn_blocking(move || gate.publish(&copy).map(|()| copy)).await??);
        }
        // A start that has missed these fences has left its mark before.
        let Marked { starting, released, .. } = self.list_marks(&mut written).await?;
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
        let mut written = self.written.lock().await;
        written.marked = None;
        // Otherwise the known starts still count, and `update` reports the failure.
        if let Ok(marked) = self.list_marks(&mut written).await {
            self.decider.set_starting(marked.starting).await;
        }
    }

    /// The fences that the gate has.
    pub(crate) async fn fences(&self) -> Fences {
        self.written.lock().await.fences.clone().unwrap_or_default()
    }

    /// The same, or what the hook makes of these VMs while the protocol has yet to decide.
    pub(crate) async fn fences_or_holds(&self, vms: Vec<(VmId, String)>) -> Fences {
        if let Some(fences) = self.written.lock().await.fences.clone() {
            return fences;
        }
        let gate = self.gate.clone();
        let fence = move |(vm, name): (VmId, String)| {
            gate.fence_of(vm, &name).map(|fence| (vm, (name, fence)))
        };
        // A panic ends the daemon.
        spawn_blocking(move || vms.into_iter().filter_map(fence).collect())
            .await
            .unwrap_or_default()
    }

    /// Rewrites the durable list of exposed VMs. With `only_unsure`, it keeps only those that are still held.
    pub(super) async fn narrow_exposed(
        &self,
        unsure: BTreeSet<String>,
        only_unsure: bool,
    ) -> io::Result<()> {
        let (gate, was_unreadable) = (self.gate.clone(), self.is_all_exposed.load(Relaxed));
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
        self.is_all_exposed.store(false, Relaxed);
        self.decider.set_exposed(names).await;
        Ok(())
    }
}
