//! The answer to requests about shared settings.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) settings: Vec<SettingInfo>,
    /// The changes that lost against concurrent ones.
    pub(crate) lost: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SettingInfo {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) origin: Origin,
    /// On the host that answers.
    pub(crate) state: State,
    pub(crate) author: Option<String>,
    pub(crate) unix_seconds: Option<u64>,
    pub(crate) problem: Option<String>,
}

/// In the order of precedence.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Origin {
    File,
    Site,
    Cluster,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    InForce,
    Overridden,
    OtherSite,
    Invalid,
}
