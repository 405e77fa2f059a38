//! `[deduplication]`: the size of the carrier's page cache.

use super::check::entries::scalar;
use super::document::{Problems, Section};
use super::{Config, ConfigError, file};
use crate::units::ByteSize;

/// The section as comments, for the template.
pub(super) const EXAMPLE: &str = r#"# Memory for pages that this host has received, so that each crosses the link once.
# Default: a sixteenth of the host's memory, at most 4GiB. "off" also stops deduplicating what it sends.
# [deduplication]
# cache = "2GiB"
"#;

const SMALLEST: ByteSize = ByteSize(1 << 20);
const LARGEST_DEFAULT_BYTES: u64 = 4 << 30;

/// The value of `cache`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CacheSize {
    /// This host neither caches what it receives nor deduplicates what it sends.
    Off,
    #[default]
    Default,
    Fixed(ByteSize),
}

impl CacheSize {
    /// The most that the cache may hold on a host with this much memory.
    pub fn bytes(self, memory_total_bytes: u64) -> u64 {
        match self {
            Self::Off => 0,
            Self::Default => LARGEST_DEFAULT_BYTES.min(memory_total_bytes / 16),
            Self::Fixed(size) => size.0,
        }
    }

    pub(super) fn read(top: &mut Section, problems: &mut Problems) -> Self {
        let mut section = top.table("deduplication", problems);
        let size = section.take("cache").and_then(|entry| scalar(&entry, problems, &parse));
        section.finish(problems);
        size.unwrap_or_default()
    }
}

fn parse(text: &str) -> Result<CacheSize, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(CacheSize::Off);
    }
    match text.parse::<ByteSize>() {
        Ok(size) if size >= SMALLEST => Ok(CacheSize::Fixed(size)),
        Ok(_) => Err(format!("it must be at least {SMALLEST}, or \"off\"")),
        Err(error) => Err(format!("{error}, or \"off\"")),
    }
}

impl Config {
    /// Reads the cache's size from [`Config::file`]. A configuration without a file gets the default.
    #[doc(hidden)]
    pub fn cache_size(&self) -> Result<CacheSize, ConfigError> {
        if self.file.is_file() { self.reread_cache_size() } else { Ok(CacheSize::Default) }
    }

    /// As [`Self::cache_size`], but a missing file is an error, so that its loss does not undo `"off"`.
    #[doc(hidden)]
    pub fn reread_cache_size(&self) -> Result<CacheSize, ConfigError> {
        let mut problems = Problems::default();
        let top = Section::parse(&file::read(&self.file)?, &mut problems);
        let size = top.map(|mut top| CacheSize::read(&mut top, &mut problems));
        let invalid = |problems| ConfigError::Invalid { path: self.file.clone(), problems };
        problems.into_result().map_err(invalid)?;
        Ok(size.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn load(section: &str) -> Result<CacheSize, ConfigError> {
        let (file, peer) = (tempfile::NamedTempFile::new().unwrap(), libp2p::PeerId::random());
        let text = format!(
            "name = 'a1'\n{section}\n[[node]]\nname = 'a1'\nsite = 'a'\npeer = '{peer}'\naddress = '10.0.0.1:1'"
        );
        std::fs::write(&file, text).unwrap();
        Ok(Config::load(file.path())?.cache_size().unwrap())
    }

    #[test]
    fn the_size_is_given_or_follows_from_the_hosts_memory() {
        let example = EXAMPLE.replace("# [", "[").replace("# cache", "cache");
        for (section, memory, expect) in [
            ("", 16 * GIB, GIB),
            ("[deduplication]", 512 * GIB, 4 * GIB),
            ("[deduplication]\ncache = '8G'", 16 * GIB, 8 * GIB),
            ("[deduplication]\ncache = 'Off'", 16 * GIB, 0),
            (&example, 16 * GIB, 2 * GIB),
        ] {
            assert_eq!(load(section).unwrap().bytes(memory), expect, "{section}");
        }
    }

    #[test]
    fn errors_name_their_line_and_what_is_accepted() {
        for (entry, says) in [
            ("cache = 2048", "no unit"),
            ("cache = 'no'", "or \"off\""),
            ("cache = '0B'", "at least 1"),
            ("cache = false", "quoted string"),
            ("cach = 'off'", "did you mean \"cache\""),
        ] {
            let error = load(&format!("[deduplication]\n{entry}")).unwrap_err().to_string();
            assert!(error.contains(":3: ") && error.contains(says), "{error}");
        }
    }
}
