//! Between the hypervisors' words and the protocol's.

use lifeboat_carrier::LimitedBy;
use lifeboat_hypervisor as hypervisor;
use lifeboat_protocol::{self as protocol, message::HeldBack, vm};

use crate::legible;

/// Milliseconds of a second in which something else than its share may hold a link back and not count:
/// hiccups of a busy machine take as much. With more, what the queues of a full link still swallow passes
/// for what it carries, and the estimate rises far beyond that.
const HICCUPS_MS: u64 = 100;

/// What held a link back. The share did only if it was used up nearly all of the time: who is stopped by
/// streams now and then, and uses up the rest, does not get all of its share onto the link.
pub(super) fn held_back(limited: LimitedBy) -> HeldBack {
    let LimitedBy { tokens_ms, link_ms, source_ms } = limited;
    if tokens_ms + link_ms + source_ms == 0 {
        HeldBack::Idle
    } else if link_ms + source_ms <= HICCUPS_MS {
        HeldBack::Tokens
    } else if link_ms >= source_ms {
        HeldBack::Link
    } else {
        HeldBack::Source
    }
}

pub(super) fn vm_id(id: hypervisor::VmId) -> protocol::VmId {
    protocol::VmId(id.0)
}

pub(super) fn hypervisor_id(id: protocol::VmId) -> hypervisor::VmId {
    hypervisor::VmId(id.0)
}

pub(super) fn copy(copy: hypervisor::Copy) -> vm::Copy {
    match copy {
        hypervisor::Copy::Absent => vm::Copy::Absent,
        hypervisor::Copy::Running => vm::Copy::Running,
        hypervisor::Copy::Paused => vm::Copy::Paused,
        hypervisor::Copy::Incoming => vm::Copy::Incoming,
        hypervisor::Copy::Switching => vm::Copy::Switching,
        hypervisor::Copy::MovedAway => vm::Copy::MovedAway,
        hypervisor::Copy::ShutOff => vm::Copy::ShutOff,
        hypervisor::Copy::Ahead => vm::Copy::Ahead,
    }
}

/// `copy_storage`: whether local disks travel with their VM; `post_copy`: whether a guest can go ahead of its memory.
pub(crate) fn vm(one: hypervisor::Vm, copy_storage: bool, post_copy: bool) -> vm::Vm {
    let disk = if copy_storage { one.local_disk } else { 0 };
    vm::Vm {
        id: vm_id(one.id),
        name: legible::name(&one.name),
        state: match one.state {
            hypervisor::RunState::Running => vm::RunState::Running,
            hypervisor::RunState::Paused => vm::RunState::Paused,
            hypervisor::RunState::ShutOff => vm::RunState::ShutOff,
        },
        memory: one.memory,
        processors: one.processors,
        disk,
        dirty_rate: one.dirty_rate.unwrap_or(0),
        working_set: one.working_set.unwrap_or(0),
        policy: vm::Policy {
            priority: one.policy.priority.min(100),
            group: one.policy.group,
            max_downtime_ms: one.policy.max_downtime_ms,
            max_downtime_escalated_ms: one.policy.max_downtime_escalated_ms,
            auto_converge: one.policy.auto_converge,
            // Disks cannot follow a guest that already runs at its destination.
            post_copy: one.policy.post_copy && post_copy && disk == 0,
            stop_and_copy: one.policy.stop_and_copy,
        },
        obstacles: one.obstacles.iter().map(|text| legible::text(text)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_takes_less_than_the_share_is_the_limit_before_it_is_most_of_the_time() {
        let limited =
            |tokens_ms, link_ms, source_ms| held_back(LimitedBy { tokens_ms, link_ms, source_ms });
        assert_eq!(limited(0, 0, 0), HeldBack::Idle);
        assert_eq!(limited(930, 40, 20), HeldBack::Tokens);
        assert_eq!(limited(780, 180, 0), HeldBack::Link);
        assert_eq!(limited(700, 100, 180), HeldBack::Source);
    }
}
