//! The answer to requests about shared settings.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub struct Settings {
    pub settings: Vec<SettingInfo>,
    /// The changes that lost against concurrent ones.
    pub lost: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SettingInfo {
    pub key: String,
    pub value: String,
    pub origin: Origin,
    /// On the host that answers.
    pub state: State,
    pub author: Option<String>,
    pub unix_seconds: Option<u64>,
    pub problem: Option<String>,
}

/// In the order of precedence.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    File,
    Site,
    Cluster,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    InForce,
    Overridden,
    OtherSite,
    Invalid,
}
