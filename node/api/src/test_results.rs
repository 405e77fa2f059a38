//! The results of test recoveries, as hosts store them, send them to each other and show them.

use serde::{Deserialize, Serialize};

use crate::legible;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TestOutcome {
    Passed,
    #[default]
    Failed,
    /// All its disks are on shared storage, and it was not asked for by name.
    Skipped,
    /// Its copy has written to a disk, but nothing shows that its system has started.
    Unverified,
}

/// The last test of a replica in which a copy was booted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastTest {
    pub outcome: TestOutcome,
    pub age_s: u64,
    /// From its start until its check passed.
    pub boot_ms: Option<u64>,
    /// Why it failed.
    pub reason: Option<String>,
}

/// What the consoles of a copy showed at the end of its check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Screen {
    /// In Base64.
    pub png: Option<String>,
    pub serial: String,
}

impl lifeboat_store::Format for Screen {
    const KIND: &'static str = "test-screen";
    const VERSION: u32 = 1;
}

impl TestOutcome {
    pub fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
            Self::Unverified => "unverified",
        }
    }

    /// Whether the copy came up, as far as anybody can tell.
    pub fn has_booted(self) -> bool {
        matches!(self, Self::Passed | Self::Unverified)
    }
}

impl LastTest {
    /// For a test that has failed: what happened, and what to do.
    pub fn failure(&self) -> (String, &'static str) {
        let reason =
            self.reason.as_deref().map(|it| it.split_once("; ").map_or(it, |(why, _)| why));
        let what = format!("its last test failed: {}", reason.unwrap_or("no reason is known"));
        (legible::name(&what), "to look at its copy, repeat its test with `--keep`")
    }
}
