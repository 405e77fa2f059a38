//! What a test recovery has created on this host. It is recorded first, so that it is removed after a crash too.

use std::{collections::BTreeSet, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::guests::{Check, Interface};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TestCopy {
    pub(crate) run: u64,
    /// Whether it outlasts its run.
    pub(crate) keep: bool,
    pub(crate) memory_bytes: u64,
    pub(crate) check: Option<Check>,
    /// The targets of the disks that it writes to.
    pub(crate) disks: Vec<String>,
    /// Each with the name of its network namespace.
    pub(crate) interfaces: Vec<(String, Interface)>,
    pub(crate) files: BTreeSet<PathBuf>,
}

impl lifeboat_store::Format for TestCopy {
    const KIND: &'static str = "test-copy";
    const VERSION: u32 = 1;
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stored_record_opens_whole() {
        lifeboat_store::testing::check_optional::<super::TestCopy>();
    }
}
