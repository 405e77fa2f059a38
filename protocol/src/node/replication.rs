//! The daemon's side of [`crate::replication`].

use alloc::vec::Vec;

use super::Node;
use crate::{
    ids::{LinkId, VmId},
    replication::{Job, Round},
    time::Instant,
    units::BytesPerSec,
};

impl Node {
    /// Replaces the set of this host's protected VMs. An unchanged set causes no output and no wake-up.
    pub fn replicate(&mut self, now: Instant, jobs: impl IntoIterator<Item = Job>) {
        if self.replication.set_jobs(now, jobs) {
            self.host.set_replicas(self.replication.replicas());
            self.pace.wake_at_once(now);
        }
    }

    /// The rounds that may run now. Start those that are not running, and interrupt any that is no longer listed.
    /// The list can change with every input.
    pub fn rounds(&self, now: Instant) -> Vec<Round> {
        self.replication().rounds(now)
    }

    /// Reports the end of a round. After a success the VM is not due until [`Self::replicate`] says so. After a failure
    /// it waits 2 s, doubling up to a minute, and goes to the end of the queue. The failure of a round that is no longer
    /// listed is ignored.
    pub fn round_ended(&mut self, now: Instant, vm: VmId, succeeded: bool) {
        self.replication.round_ended(now, vm, succeeded);
        self.pace.wake_at_once(now);
    }

    /// A new round's weight at the carrier. Two rounds get at most a fifth of what this host has for migrations.
    pub fn round_weight(&self, now: Instant, link: LinkId) -> u16 {
        (self.usable_tokens(now, link) / 9).max(1)
    }

    /// Forgets the failures of a VM's rounds.
    pub fn retry_round(&mut self, vm: VmId) {
        self.replication.retry(vm);
        self.pace.reschedule();
    }

    /// Limits the replication of all senders on a link together; `None` means half of its usable capacity. Where hosts
    /// disagree, the lowest limit applies.
    pub fn set_replication_ceiling(&mut self, ceiling: Option<BytesPerSec>) {
        self.bandwidth_mut().set_replication_ceiling(ceiling);
    }
}
