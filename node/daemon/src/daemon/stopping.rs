//! How a daemon ends that was told to: not at once, since a guest that is paused for its switchover runs on only
//! when the daemons at both ends have agreed.

use std::time::{Duration, Instant};

use lifeboat_protocol::Node;

/// The goodbye leaves through the transport's own task.
const GOODBYE: Duration = Duration::from_millis(200);
/// Sources that hear the goodbye pause no guest for this host any more; those that are paused by then have
/// arrived after so long, or will not soon.
const ARRIVALS_COMPLETE: Duration = Duration::from_millis(1500);
/// The longest stay: a pause is foreseen six seconds ahead. What has not ended by then is left to the carrier,
/// which lets a guest run on at its source unless all of it has left.
const LONGEST: Duration = Duration::from_secs(8);

/// A daemon that has been told to stop.
#[derive(Debug)]
pub(super) struct Stopping {
    since: Instant,
    /// Since when it has no switchover of its own to see through, and has said goodbye.
    free_since: Option<Instant>,
}

impl Stopping {
    /// From now on.
    pub(super) fn begin() -> Self {
        Self { since: Instant::now(), free_since: None }
    }

    /// Whether it can end.
    pub(super) fn is_over(&mut self, node: &Node) -> bool {
        if node.sees_switchover_through() {
            self.free_since = None;
            return self.since.elapsed() >= LONGEST;
        }
        let arrives = node.arrivals().all().next().is_some();
        let stays = if arrives { ARRIVALS_COMPLETE } else { GOODBYE };
        self.free_since.get_or_insert_with(Instant::now).elapsed() >= stays
    }
}
