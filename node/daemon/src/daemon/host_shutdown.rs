//! Takes the daemon through a shutdown of its host. A restart of the daemon does not wait for any of this.
//!
//! 1. While the guests run, migrations finish if they can, and each protected VM gets a round. The other live
//!    migrations are then aborted, and none begins any more. `lifeboat-shutdown.service` waits for all that.
//! 2. libvirt stops the guests, for as long as that takes.
//! 3. The daemon is told to stop, and does so after the final rounds.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{Node, departures::Departure, ids::VmId, message::VmState};
use sd_notify::NotifyState;
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use tracing::{info, warn};

use super::{
    Daemon,
    reply::{Reply, later},
};
use crate::{
    api::owners::Prepared,
    drivers::{clock, systemd},
};

/// The time for the power rule to start its evacuation, and for the scheduler to choose restarts.
const RESTARTS_CHOSEN_WITHIN: Duration = Duration::from_secs(8);
/// How long an abort, a switchover or a post-copy may keep libvirt from stopping the guests.
const RELEASED_WITHIN: Duration = Duration::from_secs(30);
/// What the daemon needs afterwards.
const STOPS_WITHIN: Duration = Duration::from_secs(90);

pub(super) struct HostShutdown {
    began: Instant,
    longest: Duration,
    /// The VMs that have been chosen for a restart at any time during the shutdown.
    chosen: BTreeSet<VmId>,
    /// When the migrations were aborted.
    closed_at: Option<Instant>,
    /// Whether the first step is over.
    is_prepared: watch::Sender<bool>,
    /// When the daemon was told to stop.
    signalled_at: Option<Instant>,
    final_rounds: Option<JoinHandle<()>>,
}

impl Daemon {
    fn begin_host_shutdown(&mut self) -> &mut HostShutdown {
        self.host_shutdown.get_or_insert_with(|| {
            self.standby.request_rounds();
            HostShutdown::begin(self.services.shutdown_wait())
        })
    }

    /// Answers when the guests may be stopped.
    pub(super) fn answer_host_shutdown(&mut self) -> Reply {
        let is_known = self.standby.begin_shutdown();
        let mut is_prepared = self.begin_host_shutdown().is_prepared.subscribe();
        later(async move {
            is_known.await;
            // A daemon that ends has nothing to wait for either.
            let _ = is_prepared.wait_for(|it| *it).await;
            Ok(Prepared {})
        })
    }

    /// The daemon has been told to stop. Returns whether the host's shutdown makes it stay for now.
    pub(super) async fn delays_stop(&mut self) -> bool {
        if self.host_shutdown.as_ref().is_some_and(|it| it.signalled_at.is_some()) {
            return false;
        }
        if self.standby.is_shutting_down() || systemd::stops_this_host().await {
            tokio::spawn(self.standby.begin_shutdown());
        } else if self.host_shutdown.is_none() && !self.services.is_power_critical() {
            return false;
        }
        let shutdown = self.begin_host_shutdown();
        shutdown.signalled_at = Some(Instant::now());
        let extension = (shutdown.longest + RELEASED_WITHIN + STOPS_WITHIN).as_micros();
        // Without systemd there is nobody to tell.
        let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(
            u32::try_from(extension).unwrap_or(u32::MAX),
        )]);
        true
    }

    /// Returns whether the daemon should stop now.
    pub(super) fn follow_host_shutdown(&mut self) -> bool {
        if self.standby.is_shutting_down() {
            self.begin_host_shutdown();
        }
        let Some(shutdown) = &mut self.host_shutdown else { return false };
        if !*shutdown.is_prepared.borrow() {
            if shutdown.closed_at.is_none()
                && !shutdown.may_go_on(&self.node, self.standby.awaits_rounds(&self.node))
            {
                return false;
            }
            self.node.close_for_shutdown();
            let closed_at = *shutdown.closed_at.get_or_insert_with(Instant::now);
            if self.node.departures().all().any(Departure::holds_guest) {
                if closed_at.elapsed() < RELEASED_WITHIN {
                    return false;
                }
                warn!("a migration has not ended, so its guest may not be stopped cleanly");
            }
            shutdown.is_prepared.send_replace(true);
        }
        let Some(deadline) = shutdown.signalled_at.map(|it| it + shutdown.longest) else {
            return false;
        };
        let finish = || tokio::spawn(self.standby.finish_shutdown(deadline));
        shutdown.final_rounds.get_or_insert_with(finish).is_finished()
    }
}

/// The VMs that an evacuation has yet to take off this host.
fn leaving(node: &Node) -> Vec<VmId> {
    let host = node.directory().name(node.id());
    let own = node.vms_view(clock::now()).into_iter().filter(|it| it.host == host);
    own.filter(|it| !matches!(it.vm.state, VmState::Resting | VmState::Arriving))
        .map(|it| it.vm.vm.id)
        .collect()
}

impl HostShutdown {
    fn begin(longest: Duration) -> Self {
        info!(
            "the host is shutting down; sending the last changes for up to {} s",
            longest.as_secs()
        );
        Self {
            began: Instant::now(),
            longest,
            chosen: BTreeSet::new(),
            closed_at: None,
            is_prepared: watch::Sender::default(),
            signalled_at: None,
            final_rounds: None,
        }
    }

    /// Whether a VM that was chosen for a restart is still here. The choice itself can lapse for a while, for example
    /// when the destination refuses a start for a moment.
    fn awaits_restart(&mut self, node: &Node) -> bool {
        let leaving = leaving(node);
        self.chosen.extend(leaving.iter().filter(|vm| node.is_withheld(clock::now(), **vm)));
        leaving.iter().any(|vm| self.chosen.contains(vm))
    }

    fn may_go_on(&mut self, node: &Node, awaits_rounds: bool) -> bool {
        let host = node.directory().name(node.id());
        let may_restart = (node.power_of(node.id()).on_battery
            || node.emptied_for(clock::now()).is_some())
            && node.vms_view(clock::now()).iter().any(|it| it.host == host);
        let waits = self.awaits_restart(node)
            || awaits_rounds
            || node.departures().all().any(Departure::is_restart)
            || node.has_migration_ending_within(
                clock::now(),
                self.longest.saturating_sub(self.began.elapsed()),
            )
            || may_restart && self.began.elapsed() < RESTARTS_CHOSEN_WITHIN;
        let is_late = waits && self.began.elapsed() >= self.longest;
        if is_late {
            warn!(
                "not all changes were sent within shutdown_wait; `lifeboat replicas` at the other site shows their age"
            );
        }
        is_late || !waits
    }
}
