//! What a VM is busy with, and whether other work may begin. Needs neither libvirt nor a disk.

use std::time::Duration;

use crate::libvirt::api::failure::Failure;

/// Work that needs a VM's replica, bitmaps, backup job or overlay for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Either end of a replication round.
    Round,
    /// A migration's step that uses the replica.
    Migration,
    /// Finishes or undoes an interrupted step, merges overlays, and removes bitmaps.
    CleanUp,
    /// Changes the VM's protection, or deletes its replica.
    Change,
    Start,
    Recovery,
    /// Gives up an instance that another host has replaced.
    Retirement,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    Working(Work),
    Leaving,
    Arriving,
    /// Only the record of a migration is left. It is committed or rolled back once the handover is decided.
    Concluding,
    /// A step was recorded, and nothing works on it. A clean-up is due.
    Interrupted(Step),
}

/// A step that is recorded before it begins, so that it is finished or undone after a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The guest is paused to leave an overlay.
    Switch,
    /// The guest has a backup job.
    Capture,
    /// A recovery gives the replica's files to the VM.
    Promotion,
}

/// What this process and the records say about one VM.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts {
    pub(super) is_sending: bool,
    pub(super) is_receiving: bool,
    pub(super) has_migration_record: bool,
    pub(super) work: Option<Work>,
    pub(super) step: Option<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Begin,
    /// Interrupt the present work, and ask again.
    Wait,
    Refuse,
}

impl Facts {
    pub(super) fn phase(self) -> Phase {
        match self {
            Self { is_sending: true, .. } => Phase::Leaving,
            Self { is_receiving: true, .. } => Phase::Arriving,
            Self { has_migration_record: true, .. } => Phase::Concluding,
            Self { work: Some(work), .. } => Phase::Working(work),
            Self { step, .. } => step.map_or(Phase::Idle, Phase::Interrupted),
        }
    }

    pub(super) fn admit(self, work: Work, waited: Duration) -> Verdict {
        let settles_migration = matches!(work, Work::Migration | Work::Recovery | Work::Retirement);
        if self.phase().is_migration() && !settles_migration {
            Verdict::Refuse
        } else if self.work.is_none() {
            Verdict::Begin
        } else if waited < work.patience() {
            Verdict::Wait
        } else {
            Verdict::Refuse
        }
    }
}

impl Work {
    /// How long it waits for other work to end.
    fn patience(self) -> Duration {
        Duration::from_secs(match self {
            Self::CleanUp => 0,
            Self::Round | Self::Change | Self::Start => 25,
            // A merge cannot be interrupted.
            Self::Migration | Self::Recovery | Self::Retirement => 600,
        })
    }

    /// The error of the work that it interrupts.
    pub(super) fn interruption(self) -> &'static str {
        match self {
            Self::Round => "another round has begun",
            Self::Migration => "the VM is migrating",
            Self::CleanUp => "the VM is being cleaned up after",
            Self::Change => "its protection was changed",
            Self::Start => "the VM is starting",
            Self::Recovery => "the VM is being recovered",
            Self::Retirement => "the VM now lives elsewhere",
        }
    }
}

impl Phase {
    /// Whether a migration, in or out, has begun and has not been concluded.
    pub(crate) fn is_migration(self) -> bool {
        matches!(self, Self::Leaving | Self::Arriving | Self::Concluding)
    }
}

impl From<Phase> for Failure {
    fn from(phase: Phase) -> Self {
        Self::Busy(match phase {
            Phase::Leaving
            | Phase::Arriving
            | Phase::Concluding
            | Phase::Working(Work::Migration) => "migrating",
            Phase::Working(Work::Round) => "in a replication round",
            Phase::Working(Work::CleanUp) => "having its disks merged",
            Phase::Working(Work::Recovery) => "being recovered",
            Phase::Working(Work::Start) => "starting",
            Phase::Working(Work::Change | Work::Retirement)
            | Phase::Idle
            | Phase::Interrupted(_) => "busy",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Work::*, *};

    const ALL: [Work; 7] = [Round, Migration, CleanUp, Change, Start, Recovery, Retirement];

    #[test]
    fn no_work_begins_beside_other_work_and_none_waits_for_ever() {
        for (present, next) in ALL.into_iter().flat_map(|one| ALL.map(|other| (one, other))) {
            let facts = Facts { work: Some(present), ..Facts::default() };
            let at_first = if next == CleanUp { Verdict::Refuse } else { Verdict::Wait };
            assert_eq!(facts.admit(next, Duration::ZERO), at_first);
            assert_eq!(facts.admit(next, Duration::from_secs(600)), Verdict::Refuse);
        }
    }

    #[test]
    fn a_migration_keeps_other_work_out_also_after_a_crash() {
        let idle = Facts::default();
        for facts in [
            Facts { is_sending: true, ..idle },
            Facts { is_receiving: true, ..idle },
            Facts { has_migration_record: true, step: Some(Step::Capture), ..idle },
        ] {
            let begins = |work: &Work| facts.admit(*work, Duration::ZERO) == Verdict::Begin;
            assert_eq!(
                Vec::from_iter(ALL.into_iter().filter(begins)),
                [Migration, Recovery, Retirement]
            );
        }
    }

    #[test]
    fn a_recorded_step_counts_as_interrupted_only_without_its_work() {
        let crashed = Facts { step: Some(Step::Switch), ..Facts::default() };
        assert_eq!(crashed.phase(), Phase::Interrupted(Step::Switch));
        assert_eq!(crashed.admit(CleanUp, Duration::ZERO), Verdict::Begin);
        assert_eq!(Facts { work: Some(CleanUp), ..crashed }.phase(), Phase::Working(CleanUp));
    }
}
