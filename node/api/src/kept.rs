//! Control requests about the earlier disks that hosts have kept.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::problem::Problem;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum KeptRequest {
    /// Answer: [`Kept`].
    KeptDisks {},
    /// Removes those of these files that nothing needs. Answer: [`Removed`].
    RemoveKeptDisks { files: Vec<KeptFile> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFile {
    pub host: String,
    pub path: PathBuf,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Kept {
    pub disks: Vec<KeptInfo>,
    /// Why the list may be incomplete, for each host that has not listed its files.
    pub problems: Vec<Problem>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeptInfo {
    #[serde(flatten)]
    pub file: KeptFile,
    /// The UUID of its VM; null if that is unknown.
    pub id: Option<String>,
    /// Null if no host lists that VM.
    pub name: Option<String>,
    /// Whether a record says that it is that VM's. Otherwise, only its path does.
    pub certain: bool,
    pub bytes: u64,
    /// The Unix time in its name.
    pub time_ms: u64,
    /// Why it cannot be removed; null if it can.
    pub obstacle: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Removed {
    pub removed: Vec<KeptInfo>,
    /// Why others stay.
    pub failures: Vec<Problem>,
}
