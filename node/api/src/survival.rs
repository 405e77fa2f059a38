//! Whether each VM would survive if its site's power failed now, and if its site vanished now.

use serde::{Deserialize, Serialize};

use super::points::LastTest;
use crate::problem::Problem;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum SurvivalRequest {
    /// Answer: [`Survival`]. What has not been checked in time is unknown.
    Survival {
        /// How long to wait for checks.
        #[serde(default)]
        wait_ms: u64,
        /// Whether earlier checks do not count.
        #[serde(default)]
        fresh: bool,
    },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Survival {
    /// There is no verdict while an evacuation is active.
    pub evacuating: bool,
    /// Whether the checks had not finished in time.
    #[serde(default)]
    pub pending: bool,
    /// Those that have VMs.
    pub sites: Vec<SiteSurvival>,
    /// The worst first.
    pub vms: Vec<VmSurvival>,
}

/// The best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// A promise: every check has passed.
    Good,
    /// It would not survive, and the operator has chosen that.
    Accepted,
    Warning,
    Unknown,
    Bad,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SiteSurvival {
    pub site: String,
    pub vms: usize,
    pub power_failure: SiteFate,
    pub site_loss: SiteFate,
}

/// The worst of a site's VMs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SiteFate {
    pub level: Level,
    /// The VMs that would get to another site. The figures concern those, and are null unless all have one.
    pub surviving_vms: usize,
    /// The VMs of which that is not known. They are not counted above.
    #[serde(default)]
    pub unknown_vms: usize,
    pub data_loss_s: Option<u64>,
    pub time_to_service_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VmSurvival {
    pub id: String,
    pub name: String,
    pub host: String,
    pub site: String,
    pub power_failure: Fate,
    pub site_loss: Fate,
    pub last_test: Option<LastTest>,
    /// Whether it lacks the replica that other VMs of its site have, and nobody has chosen that.
    pub unprotected: bool,
    /// Whether it has a replica that is older than its interval allows.
    pub rpo_missed: bool,
    /// Whether it has a replica without a recent test that has passed.
    pub test_due: bool,
    /// Null unless it has opted in to unattended failover.
    #[serde(default)]
    pub failover: Option<crate::failover::State>,
}

/// What one disaster would do to one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fate {
    pub level: Level,
    pub outcome: Outcome,
    /// The host that would get it.
    pub to: Option<String>,
    /// The age of the data that it would continue with.
    pub data_loss_s: Option<u64>,
    /// How long it would be down. After a site's loss, that counts from `lifeboat recover`.
    pub time_to_service_ms: Option<u64>,
    /// Why it is not good, and the next step.
    pub problem: Option<Problem>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Migrates,
    Restarts,
    /// It goes down, and `lifeboat recover` brings it back.
    Recovers,
    Lost,
    Unknown,
}

/// The checked plan of a site's evacuation on its shortest battery.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Escapes {
    pub vms: Vec<Escape>,
    /// The ids of the VMs that stay because their policy says so.
    pub pinned: Vec<String>,
    pub is_link_assumed: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Escape {
    pub id: String,
    pub to: Option<String>,
    pub is_restart: bool,
    pub finish_ms: u64,
    pub downtime_ms: u64,
    /// That of its host.
    pub battery_ms: Option<u64>,
    /// What keeps it or its host from being evacuated.
    pub blocker: Option<Problem>,
    /// Why its checks are incomplete.
    pub unchecked: Option<Problem>,
    /// A disk that is not copied, and may fail with its site.
    pub at_risk: Option<Problem>,
}

impl Level {
    pub const ALL: [Self; 5] =
        [Self::Good, Self::Accepted, Self::Warning, Self::Unknown, Self::Bad];

    pub fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Accepted => "accepted",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Bad => "bad",
        }
    }
}

impl VmSurvival {
    /// Of equal ones, that of the site's loss.
    pub fn worse(&self) -> &Fate {
        std::cmp::max_by_key(&self.power_failure, &self.site_loss, |it| it.level)
    }
}

impl Fate {
    pub fn new(outcome: Outcome, to: Option<&String>) -> Self {
        let (data_loss_s, time_to_service_ms, problem) = Default::default();
        Self {
            level: Level::Good,
            outcome,
            to: to.cloned(),
            data_loss_s,
            time_to_service_ms,
            problem,
        }
    }

    /// Takes a problem, if there is one and it is worse.
    pub fn with(self, level: Level, problem: Option<Problem>) -> Self {
        match problem.is_some() && level > self.level {
            true => Self { level, problem, ..self },
            false => self,
        }
    }
}
