//! `hypervisor.recoverable`: whether other hosts can recover the guests of an embedded hypervisor.

use super::check::entries::flag;
use super::document::{Problems, Section};
use super::{Config, ConfigError};

pub(super) const KEY: &str = "recoverable";

impl Config {
    /// Reads the key from [`Config::file`]. False for a configuration without a file.
    #[doc(hidden)]
    pub fn is_recoverable(&self) -> Result<bool, ConfigError> {
        if !self.file.is_file() {
            return Ok(false);
        }
        let mut problems = Problems::default();
        let top = Section::parse(&self.merged_text()?.0, &mut problems);
        let entry = top.and_then(|mut top| top.table("hypervisor", &mut problems).take(KEY));
        let is_recoverable = flag(entry, &mut problems);
        let invalid = |problems| ConfigError::Invalid { path: self.file.clone(), problems };
        problems.into_result().map_err(invalid)?;
        Ok(is_recoverable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(keys: &str) -> Result<bool, ConfigError> {
        let (file, peer) = (tempfile::NamedTempFile::new().unwrap(), libp2p::PeerId::random());
        let text = format!(
            "name = 'a1'\n[hypervisor]\n{keys}\n[[node]]\nname = 'a1'\nsite = 'a'\npeer = '{peer}'\naddress = '10.0.0.1:1'"
        );
        std::fs::write(&file, text).unwrap();
        Config::load(file.path())?.is_recoverable()
    }

    #[test]
    fn it_is_off_by_default_and_only_for_the_embedded_hypervisor() {
        assert!(!load("kind = 'embedded'").unwrap());
        assert!(load("kind = 'embedded'\nrecoverable = true").unwrap());
        for (keys, says) in [
            ("recoverable = true", "only belongs to kind = \"embedded\""),
            ("kind = 'embedded'\nrecoverable = 'yes'", "true or false"),
        ] {
            let error = load(keys).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
