//! The bounds of the exhaustive searches. Each is a sequence of choices, and ends with healing.

use super::{
    actions::Action::{self, *},
    checks::Mark,
    host::{Failing, Name::*},
    world::Setup,
};
use Timing::*;

/// When a choice is made. A larger search makes more of them between any two steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    AtOnce,
    AnyStep,
    /// At rest in the small search only.
    Later,
    /// At rest, except in the large search.
    AtRest,
}

#[derive(Debug)]
pub(super) struct Script {
    /// Its model under the rules of release 0.2.0.
    pub(super) name: &'static str,
    /// Its model under the rules with permits.
    pub(super) strict_name: &'static str,
    pub(super) setup: Setup,
    /// One action of each, in this order. One that is refused changes nothing.
    pub(super) choices: &'static [(Timing, &'static [Action])],
    /// What must all happen in at least one run.
    pub(super) reaches: &'static [Mark],
}

const ONE_REPLICA: Setup = Setup { hosts: 3, standbys: 1, shares_disks: false };
const TWO_REPLICAS: Setup = Setup { standbys: 2, ..ONE_REPLICA };

const LOST_DURING_HANDOVER: &[(Timing, &[Action])] = &[
    (AtOnce, &[Evacuate(B1)]),
    (AnyStep, &[PowerCut(A1), PowerCut(B1), Isolate(A1)]),
    (AtRest, &[Recover(B1), Recover(C1)]),
    (Later, &[Boot(A1), Boot(B1), PowerCut(B1)]),
];

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "ownership-recovery",
        strict_name: "permits-recovery",
        setup: TWO_REPLICAS,
        choices: &[
            (AtOnce, &[PowerCut(A1)]),
            (AtRest, &[Recover(B1)]),
            (AnyStep, &[PowerCut(B1), RestartDaemon(B1), Isolate(B1), PowerCut(C1), Boot(A1)]),
            (AnyStep, &[Boot(A1), Boot(B1), Recover(C1)]),
        ],
        reaches: &[Mark::Recovered, Mark::Retired],
    },
    Script {
        name: "ownership-failed-recovery",
        strict_name: "permits-failed-recovery",
        setup: ONE_REPLICA,
        choices: &[
            (
                AtOnce,
                &[
                    Fail(B1, Failing::BeforeDefining),
                    Fail(B1, Failing::AfterDefining),
                    Fail(B1, Failing::Boot),
                ],
            ),
            (AtOnce, &[PowerCut(A1)]),
            (AtRest, &[Recover(B1)]),
            (AnyStep, &[Recover(B1), PowerCut(B1), Boot(A1)]),
            (Later, &[Boot(A1), Start(B1)]),
        ],
        reaches: &[Mark::Recovered, Mark::Retired],
    },
    Script {
        name: "ownership-two-recoveries",
        strict_name: "permits-two-recoveries",
        setup: TWO_REPLICAS,
        choices: &[
            (AtOnce, &[PowerCut(A1)]),
            (AtOnce, &[Reconnect, Isolate(B1), Lose(1)]),
            (AtRest, &[Recover(B1), RecoverWithout(B1)]),
            (AnyStep, &[Recover(C1), RecoverWithout(C1)]),
            (Later, &[Boot(A1), PowerCut(B1)]),
        ],
        reaches: &[Mark::RanTwice, Mark::Resolved],
    },
    Script {
        name: "ownership-handover",
        strict_name: "permits-handover",
        setup: TWO_REPLICAS,
        choices: LOST_DURING_HANDOVER,
        reaches: &[Mark::Migrated, Mark::Recovered],
    },
    Script {
        name: "ownership-handover-shared",
        strict_name: "permits-handover-shared",
        setup: Setup { shares_disks: true, ..TWO_REPLICAS },
        choices: LOST_DURING_HANDOVER,
        reaches: &[Mark::Migrated, Mark::Recovered],
    },
    Script {
        name: "ownership-handover-two-faults",
        strict_name: "permits-handover-two-faults",
        setup: TWO_REPLICAS,
        choices: &[
            (AtOnce, &[Evacuate(B1)]),
            (AnyStep, &[Isolate(A1), PowerCut(B1), RestartDaemon(B1)]),
            (Later, &[PowerCut(A1)]),
            (AtOnce, &[Boot(B1), Reconnect]),
            (AtRest, &[Recover(B1), Recover(C1)]),
        ],
        reaches: &[Mark::Migrated, Mark::Recovered],
    },
    Script {
        name: "ownership-restart",
        strict_name: "permits-restart",
        setup: TWO_REPLICAS,
        choices: &[
            (AtOnce, &[Restart(B1)]),
            (
                AnyStep,
                &[
                    PowerCut(A1),
                    PowerCut(B1),
                    Isolate(A1),
                    RestartDaemon(A1),
                    RestartDaemon(B1),
                    Start(A1),
                ],
            ),
            (AtRest, &[Recover(B1), Recover(C1), Reconnect]),
            (Later, &[Boot(A1), Boot(B1)]),
        ],
        reaches: &[Mark::Restarted, Mark::Recovered],
    },
    Script {
        name: "ownership-wrong-confirmation",
        strict_name: "permits-wrong-confirmation",
        setup: ONE_REPLICA,
        choices: &[
            (AtOnce, &[Isolate(A1)]),
            (AtRest, &[Recover(B1)]),
            (AnyStep, &[Reconnect]),
            (AtRest, &[Resolve(A1), Resolve(B1)]),
            (Later, &[PowerCut(A1), PowerCut(B1), RestartDaemon(A1)]),
        ],
        reaches: &[Mark::RanTwice, Mark::Resolved, Mark::Retired],
    },
    Script {
        name: "ownership-unfence",
        strict_name: "permits-unfence",
        setup: ONE_REPLICA,
        choices: &[
            (AtOnce, &[PowerCut(A1)]),
            (AtRest, &[Recover(B1)]),
            (AnyStep, &[PowerCut(B1), Isolate(B1)]),
            (AtOnce, &[Isolate(A1), Reconnect]),
            (AtOnce, &[Boot(A1)]),
            (AtRest, &[Unfence(A1)]),
            (Later, &[Boot(B1), PowerCut(A1)]),
        ],
        reaches: &[Mark::Recovered, Mark::Unfenced],
    },
    Script {
        name: "ownership-membership",
        strict_name: "permits-membership",
        setup: ONE_REPLICA,
        choices: &[
            (AtOnce, &[PowerCut(A1)]),
            (AtRest, &[Remove(A1), Reinstall(A1), Recover(B1)]),
            (AnyStep, &[Recover(B1), Remove(A1), Reinstall(A1)]),
            (Later, &[Boot(A1), PowerCut(B1)]),
        ],
        reaches: &[Mark::Removed, Mark::Recovered],
    },
    Script {
        name: "ownership-virsh",
        strict_name: "permits-virsh",
        setup: Setup { hosts: 4, ..ONE_REPLICA },
        choices: &[
            (
                AtOnce,
                &[
                    VirshMigrate { to: A2, undefines: true },
                    VirshMigrate { to: A2, undefines: false },
                ],
            ),
            (AnyStep, &[PowerCut(A2)]),
            (AnyStep, &[PowerCut(A1)]),
            (AtRest, &[Recover(B1)]),
            (Later, &[Boot(A1), Boot(A2)]),
        ],
        reaches: &[Mark::MovedByVirsh, Mark::Recovered],
    },
    Script {
        name: "ownership-replay",
        strict_name: "permits-replay",
        setup: Setup { hosts: 4, shares_disks: true, ..ONE_REPLICA },
        choices: &[
            (AtOnce, &[Isolate(B1)]),
            (AtOnce, &[PowerCut(A1)]),
            (AtOnce, &[Boot(A1)]),
            (AtRest, &[DefineAndStart(A2), Start(A1)]),
            (AnyStep, &[Reconnect]),
        ],
        reaches: &[Mark::Replayed],
    },
    Script {
        name: "ownership-unreadable",
        strict_name: "permits-unreadable",
        setup: ONE_REPLICA,
        choices: &[
            (AtOnce, &[PowerCut(A1)]),
            (AtRest, &[Recover(B1)]),
            (AnyStep, &[Corrupt(A1), Corrupt(B1), Damage(A1)]),
            (AtOnce, &[Isolate(A1), Isolate(C1)]),
            (Later, &[Boot(A1)]),
        ],
        reaches: &[Mark::Recovered, Mark::Retired],
    },
    Script {
        name: "ownership-unprotected",
        strict_name: "permits-unprotected",
        setup: Setup { standbys: 0, ..ONE_REPLICA },
        choices: &[
            (AtOnce, &[Evacuate(B1)]),
            (AnyStep, &[Isolate(A1)]),
            (AtRest, &[PowerCut(A1), PowerCut(B1)]),
            (AtOnce, &[Boot(A1), Boot(B1)]),
        ],
        reaches: &[Mark::Migrated],
    },
    Script {
        name: "ownership-both-ends-lost",
        strict_name: "permits-both-ends-lost",
        setup: Setup { standbys: 0, ..ONE_REPLICA },
        choices: &[
            (AtOnce, &[Evacuate(B1)]),
            (AnyStep, &[PowerCut(B1)]),
            (AtOnce, &[PowerCut(A1), RestartDaemon(A1)]),
        ],
        reaches: &[Mark::Migrated],
    },
    Script {
        name: "ownership-virsh-back",
        strict_name: "permits-virsh-back",
        setup: ONE_REPLICA,
        choices: &[
            (AtOnce, &[Evacuate(B1)]),
            (AnyStep, &[VirshMigrate { to: A1, undefines: true }]),
            (AtOnce, &[PowerCut(A1)]),
        ],
        reaches: &[Mark::Migrated, Mark::MovedByVirsh],
    },
];
