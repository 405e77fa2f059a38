//! Delays the shutdown of a host until its VMs' last disk changes have left. A restart of the daemon does not wait.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use lifeboat_protocol::{Node, departures::Departure, ids::VmId, message::VmState};
use sd_notify::NotifyState;
use tokio::{process::Command, time::timeout};
use tracing::{info, warn};

use crate::drivers::clock;

const SYSTEMD_ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// The time for the power rule to start its evacuation, and for the scheduler to choose restarts.
const RESTARTS_CHOSEN_WITHIN: Duration = Duration::from_secs(8);
/// What the daemon needs afterwards.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct HostShutdown {
    began: Instant,
    longest: Duration,
    /// The VMs that have been chosen for a restart at any time during the shutdown.
    chosen: BTreeSet<VmId>,
}

/// Whether systemd runs this daemon, and is shutting the host down.
pub(super) async fn is_under_way() -> bool {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return false;
    }
    let state = Command::new("systemctl")
        .arg("is-system-running")
        .env_remove("NOTIFY_SOCKET")
        .kill_on_drop(true)
        .output();
    matches!(timeout(SYSTEMD_ANSWERS_WITHIN, state).await, Ok(Ok(it)) if it.stdout == b"stopping\n")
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
    pub(super) fn begin(longest: Duration) -> Self {
        info!(
            "the host is shutting down; sending the last changes for up to {} s",
            longest.as_secs()
        );
        let extension = u32::try_from((longest + STOPS_WITHIN).as_micros()).unwrap_or(u32::MAX);
        // Without systemd there is nobody to tell.
        let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(extension)]);
        Self { began: Instant::now(), longest, chosen: BTreeSet::new() }
    }

    /// Whether a VM that was chosen for a restart is still here. The choice itself can lapse for a while, for example
    /// when the destination refuses a start for a moment.
    fn awaits_restart(&mut self, node: &Node) -> bool {
        let leaving = leaving(node);
        self.chosen.extend(leaving.iter().filter(|vm| node.is_withheld(clock::now(), **vm)));
        leaving.iter().any(|vm| self.chosen.contains(vm))
    }

    pub(super) fn may_go_on(&mut self, node: &Node, awaits_rounds: bool) -> bool {
        let may_restart =
            node.power_of(node.id()).on_battery || node.emptied_for(clock::now()).is_some();
        let waits = self.awaits_restart(node)
            || awaits_rounds
            || node.departures().all().any(Departure::is_restart)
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
