//! Settings that are changed once for the cluster or a site.
//!
//! Invariants:
//! - *convergence*: the values depend on the set of [entries](Log), not on the order in which they arrived;
//! - a host's file takes precedence, and is valid without them;
//! - only a [`Setting`] is ever taken from the log, so no peer can set a command to run, or widen `[confine]`.

mod log;
mod merge;
mod setting;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::merge::Merged;
pub use self::{
    log::{Body, Entry, Log, Values},
    setting::{Setting, flatten, read_file, set_in_file},
};
use super::{
    Config, ConfigError, Source, file,
    members::{Key, store},
};

/// The file with the shared settings, why some of those are left out, and the keys of those that are in it.
type MergedText = (String, BTreeMap<String, String>, BTreeSet<String>);

impl Config {
    #[doc(hidden)]
    pub fn shared_log(&self) -> Result<Log, ConfigError> {
        store::require(&self.state_dir, Key(self.own_node().peer))
    }

    pub(super) fn merged_text(&self) -> Result<MergedText, ConfigError> {
        let log = self.shared_log()?;
        if log.is_empty() {
            return Ok((file::read(&self.file)?, BTreeMap::new(), BTreeSet::new()));
        }
        let (local, stored) = Source::load_local(&self.file)?;
        let Merged { source, skipped, applied } = local.with_shared(&stored, &log);
        Ok((source.text, skipped, applied))
    }
}

/// Applies any log to the manual's example.
pub fn fuzz(log: &Log) {
    let local =
        Source::check("/f".as_ref(), include_str!("../../../../docs/lifeboat.toml"), |_, _| {
            Vec::new()
        })
        .expect("it is valid");
    let merged = local.with_shared(&Default::default(), log).source;
    let [before, after] =
        [&local, &merged].map(|it| flatten(&it.text).expect("it has been checked"));
    assert!(
        before.iter().all(|(key, value)| after.get(key) == Some(value)),
        "the file takes precedence"
    );
    assert!(
        after.keys().all(|key| before.contains_key(key) || key.parse::<Setting>().is_ok()),
        "nothing else is shared"
    );
    drop((log.losses(), Vec::from(log.clone()).iter().all(Entry::is_authentic)));
}
