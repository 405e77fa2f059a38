//! Moves VMs in and out, and follows libvirt's events about them.

mod arrivals;
mod barrier;
mod boot;
pub(super) mod call;
pub(super) mod conclude;
mod offline;
mod operations;
mod owner_pause;
mod planned_disks;
mod power;
mod receive;
mod securing;
mod send;
mod source;
mod trial;
pub(super) mod withdrawal;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Instant,
};

use virt::sys;

use self::{arrivals::Arrivals, securing::Secured};
use crate::{
    Copy, HypervisorError, HypervisorEvent, VmId,
    libvirt::{
        api::{
            callbacks::DomainEvent,
            calls::QUICK,
            domain::{copy_here, failed_to_resume, is_test_copy},
            events,
            link::LinkChange,
            owner,
            state::Side,
        },
        hold,
        host::Host,
        replicas::{Replication, pause},
    },
};

pub(crate) struct Migrations {
    host: Arc<Host>,
    replication: Arc<Replication>,
    arrivals: Arrivals,
    secured: Secured,
    /// The guests that were told to stop for a restart, and whose transfer has not begun.
    restarting: Mutex<BTreeSet<VmId>>,
    /// The arriving VMs whose last boot libvirt has refused.
    unbooted: Mutex<BTreeSet<VmId>>,
    /// A bandwidth for the switchover was refused once: no later move loses time by trying it.
    bandwidth_refused: AtomicBool,
}

impl Migrations {
    pub(crate) fn new(host: Arc<Host>, replication: Arc<Replication>) -> Arc<Self> {
        Arc::new(Self {
            host,
            replication,
            arrivals: Arrivals::default(),
            secured: Secured::default(),
            restarting: Mutex::default(),
            unbooted: Mutex::default(),
            bandwidth_refused: AtomicBool::default(),
        })
    }

    pub(crate) async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError> {
        let part = self.host.activity.moves.part(vm);
        let departing = self.host.records.departures.contains(vm)
            || self.host.records.departures.check(vm).is_err();
        let asked = Instant::now();
        let copy = self.host.client.call_about(vm, "report a VM's state", QUICK, move |domain| {
            match copy_here(domain, part)? {
                Copy::Paused if departing && failed_to_resume(domain)? => Ok(Copy::Switching),
                copy => Ok(copy),
            }
        });
        let copy = match copy.await?.unwrap_or(Copy::Absent) {
            Copy::Paused if pause::explains_state(&self.replication, vm, asked) => Copy::Running,
            copy => copy,
        };
        Ok(offline::copy(&self.host, vm, copy))
    }

    pub(crate) async fn is_leaving(self: &Arc<Self>, vm: VmId) -> Result<bool, HypervisorError> {
        if self.host.activity.outgoing.before_job(vm).is_some() {
            return Ok(true);
        }
        let is_tentative = self.host.activity.moves.is_tentative(vm);
        match self.host.client.side(vm).await {
            Ok(side) => Ok(is_tentative || side == Some(Side::Source)),
            Err(error @ HypervisorError::Unreachable { .. }) => Err(error),
            // libvirt itself waits for the QEMU; but a call that has not returned is not over.
            Err(_) if self.host.activity.moves.is_under_way(vm) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Connects to libvirt in the background, and again after every loss.
    pub(crate) fn follow_libvirt(self: &Arc<Self>) {
        let (events, changes) = (Arc::downgrade(self), Arc::downgrade(self));
        self.host.client.link.run(
            Arc::new(move |event| {
                if let Some(this) = events.upgrade() {
                    this.on_event(event);
                }
            }),
            move |change| {
                if let Some(this) = changes.upgrade() {
                    this.on_link_change(change);
                }
            },
        );
    }

    fn on_link_change(self: &Arc<Self>, change: LinkChange) {
        self.host.listed.outdate_all();
        match change {
            LinkChange::Up => {
                self.host.client.count_connection();
                self.host.subscribers.publish(&HypervisorEvent::Connected);
                self.host.client.runtime.spawn(source::adopt(Arc::clone(self)));
                owner::learn(&self.host.client, &self.host.owner);
            }
            LinkChange::Down(reason) => {
                self.host.subscribers.publish(&HypervisorEvent::Disconnected(reason))
            }
        }
    }

    fn on_event(self: &Arc<Self>, event: DomainEvent) {
        hold::at("inventory");
        if let DomainEvent::Lifecycle { vm, .. } | DomainEvent::Edited(vm) = event
            && !is_test_copy(vm)
        {
            self.host.listed.outdate(vm);
        }
        let vm = match event {
            DomainEvent::Lifecycle { vm, event, detail } => {
                let part = self.host.activity.moves.lifecycle(vm, event, detail);
                self.replication.note_event(vm);
                if event == sys::VIR_DOMAIN_EVENT_STARTED {
                    self.host.activity.outgoing.forget_completion(vm);
                }
                if pause::explains_event(&self.replication, vm, event, detail) {
                    return;
                }
                let meaning = events::meaning(vm, event, detail, part);
                if meaning == Some(HypervisorEvent::Arrived(vm)) {
                    self.host.activity.unresumed.mark(vm);
                } else if (sys::VIR_DOMAIN_EVENT_STARTED..=sys::VIR_DOMAIN_EVENT_STOPPED)
                    .contains(&event)
                {
                    self.host.activity.unresumed.clear(vm);
                    // A migration wakes a sleeping guest itself.
                    if (event, detail)
                        != (sys::VIR_DOMAIN_EVENT_STARTED, sys::VIR_DOMAIN_EVENT_STARTED_WAKEUP)
                    {
                        self.host.activity.outgoing.state_changed(vm);
                    }
                }
                if meaning == Some(HypervisorEvent::Arrived(vm)) {
                    self.announce_arrival(vm);
                } else if let Some(meaning) = &meaning {
                    self.host.subscribers.publish(meaning);
                    if matches!(meaning, HypervisorEvent::GuestPaused(_))
                        && let Some(attempt) = self.host.activity.moves.not_halted(vm)
                    {
                        let look_into =
                            owner_pause::look_into(Arc::downgrade(&self.host), vm, attempt);
                        self.host.client.runtime.spawn(look_into);
                    }
                }
                let followed = (event, detail)
                    == (sys::VIR_DOMAIN_EVENT_RESUMED, sys::VIR_DOMAIN_EVENT_RESUMED_MIGRATED);
                let complete = followed || meaning == Some(HypervisorEvent::Arrived(vm));
                if part.incoming && (complete || event == sys::VIR_DOMAIN_EVENT_STOPPED) {
                    self.arrivals.ends(vm);
                }
                if events::begins_to_arrive(event, detail) {
                    self.arrivals.begins(vm);
                    self.secured.forget(vm);
                }
                if event == sys::VIR_DOMAIN_EVENT_STOPPED
                    && let Some(attempt) = self.host.activity.moves.attempt(vm)
                {
                    self.host.client.runtime.spawn(source::confirm_stopped(
                        Arc::clone(self),
                        vm,
                        attempt,
                    ));
                }
                vm
            }
            DomainEvent::Pass(vm) | DomainEvent::JobCompleted(vm) | DomainEvent::Edited(vm) => vm,
            DomainEvent::BlockJob => return,
        };
        self.host.subscribers.publish(&HypervisorEvent::Changed(vm));
    }
}
