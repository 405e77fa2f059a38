//! A checked configuration file, and the [`Config`] that it gives together with the membership changes.

use std::collections::BTreeSet;
use std::path::Path;

use lifeboat_hypervisor::preflight::Settings;

use super::access::Access;
use super::address::Resolved;
use super::document::{Problems, Section};
use super::members::{Key, Member, Roster, Stored, store};
use super::raw::RawConfig;
use super::{Config, ConfigError, Problem, check, file};

/// What the file says.
#[derive(Debug, Clone)]
pub struct Source {
    /// Its nodes are the file's, without the addresses of DNS names.
    pub config: Config,
    /// The `[[node]]` entries.
    pub listed: Vec<Member>,
    pub storage: Settings,
    pub access: Access,
    /// Empty for a configuration that has no file.
    pub text: String,
}

impl Source {
    /// Reads a file with the shared settings, and the membership changes in its `state_dir`.
    pub fn load(path: &Path) -> Result<(Self, Stored), ConfigError> {
        let (local, stored) = Self::load_local(path)?;
        Ok((local.with_shared(&stored, &local.config.shared_log()?).source, stored))
    }

    /// The same without the shared settings.
    pub(super) fn load_local(path: &Path) -> Result<(Self, Stored), ConfigError> {
        let mut stored = Ok(Stored::default());
        let source = Self::check(path, &file::read(path)?, |state_dir, me| {
            stored = Stored::read(state_dir, me);
            stored.as_ref().map(hosts).unwrap_or_default()
        });
        let stored = stored?;
        Ok((source.map_err(|problems| invalid(path, problems))?, stored))
    }

    /// The source of `config`, without the shared settings: its file, or `config` itself if the file does not give it.
    pub fn of(config: &Config) -> Result<(Self, Stored), ConfigError> {
        let (loaded, log) = (Self::load_local(&config.file).ok(), config.shared_log()?);
        let (storage, access) = loaded
            .as_ref()
            .map(|(it, _)| (it.storage.clone(), it.access.clone()))
            .unwrap_or_default();
        if let Some(found) = loaded.filter(|(local, stored)| {
            local.with_shared(stored, &log).source.current(stored) == *config
        }) {
            return Ok(found);
        }
        let listed = config.nodes.iter().map(Member::from).collect();
        let source = Self { config: config.clone(), listed, storage, access, text: String::new() };
        Ok((source, Stored::read(&config.state_dir, Key(config.own_node().peer))?))
    }

    /// Reads a file for a daemon that already has the membership changes.
    pub fn reload(path: &Path, stored: &Stored) -> Result<Self, ConfigError> {
        Self::check(path, &file::read(path)?, |_, _| hosts(stored))
            .map_err(|problems| invalid(path, problems))
    }

    /// Checks a text. Given its `state_dir` and key, `more` returns further hosts whose sites it may name.
    pub(super) fn check(
        path: &Path,
        text: &str,
        more: impl FnOnce(&Path, Key) -> Vec<Member>,
    ) -> Result<Self, Vec<Problem>> {
        let mut problems = Problems::default();
        let source = Section::parse(text, &mut problems).and_then(|top| {
            let raw = RawConfig::read(top, &mut problems);
            check::check(path, raw, more, &mut problems)
        });
        problems.into_result()?;
        Ok(Self {
            text: text.into(),
            ..source.expect("a file without problems has a configuration")
        })
    }

    /// This host's entry.
    pub fn own(&self) -> &Member {
        let own = self.listed.iter().find(|member| member.name == self.config.name);
        own.expect("a checked configuration lists its own node")
    }

    pub fn roster(&self, stored: &Stored) -> Roster {
        Roster::new(&self.listed, self.own().peer, stored)
    }

    /// Like [`Self::effective`], with the addresses that are stored for DNS names.
    pub(super) fn current(&self, stored: &Stored) -> Config {
        let resolved = store::read_addresses(&self.config.state_dir, self.own().peer);
        self.effective(&self.roster(stored), &resolved)
    }

    /// The configuration in force. A host that is no member is alone, and links lose the sites without hosts.
    pub fn effective(&self, roster: &Roster, resolved: &Resolved) -> Config {
        let own = self.own();
        let members = match roster.member(own.peer) {
            Some(_) => roster.members(),
            None => std::slice::from_ref(own),
        };
        let sites: BTreeSet<&String> = members.iter().map(|member| &member.site).collect();
        let mut config = self.config.clone();
        config.nodes = members.iter().map(|member| member.node(resolved)).collect();
        config.links.retain_mut(|link| {
            link.to.retain(|site| sites.contains(site));
            sites.contains(&link.from) && !link.to.is_empty()
        });
        config
    }
}

/// Every host that a change names. A file stays valid when the last host of a site is removed.
pub(super) fn hosts(stored: &Stored) -> Vec<Member> {
    stored.changes.iter().map(|(_, change)| change.member.clone()).collect()
}

pub(super) fn invalid(path: &Path, problems: Vec<Problem>) -> ConfigError {
    ConfigError::Invalid { path: path.to_owned(), problems }
}
