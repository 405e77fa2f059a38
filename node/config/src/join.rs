//! The files that `lifeboat join` writes, and what it needs from the inviter for them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lifeboat_hypervisor::preflight::Mapping;
use serde::{Deserialize, Serialize};

use super::access::Trust;
use super::address::Resolved;
use super::init::{check_names, own_member, write_new};
use super::members::{Key, Member, Roster, Stored, store};
use super::shared::Log;
use super::source::{Source, hosts};
use super::template::{Shared, link_entry, mapping_entry, member_entry, render};
use super::{FILE_NAME, InitError, InitOptions, KEY_FILE_NAME, Timing};
use crate::identity::NodeIdentity;

/// The cluster, as an inviter describes it to a new host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Welcome {
    pub(crate) inviter: String,
    /// The static members.
    listed: Vec<Member>,
    stored: Stored,
    resolved: Resolved,
    copy_storage: bool,
    /// `heartbeat`, `dead_after` and `lease`.
    timing: [Duration; 3],
    /// The `[[link]]` tables.
    links: String,
    mappings: BTreeMap<String, Mapping>,
    #[serde(default)]
    pub trust: Trust,
    #[serde(default)]
    log: Log,
}

impl Welcome {
    /// `source` is without the shared settings, which would otherwise end up in the new host's file.
    pub fn new(
        source: &Source,
        roster: &Roster,
        stored: &Stored,
        resolved: &Resolved,
        log: &Log,
    ) -> Self {
        let (config, joined) = (&source.config, stored.changes.joined());
        let listed = roster.members().iter().filter(|member| !joined.contains(&member.peer));
        let Timing { heartbeat, dead_after, lease } = config.timing;
        Self {
            inviter: config.name.clone(),
            listed: listed.cloned().collect(),
            stored: stored.clone(),
            resolved: resolved.clone(),
            copy_storage: config.hypervisor.copy_storage,
            timing: [heartbeat, dead_after, lease],
            links: config.links.iter().map(link_entry).collect(),
            mappings: source.storage.mappings.clone(),
            trust: source.access.trust.clone(),
            log: log.clone(),
        }
    }
}

/// The text goes into this host's file, where another table could name a program to run.
fn only_links(text: &str) -> Result<String, InitError> {
    match text.parse::<toml::Table>() {
        Ok(tables) if tables.keys().all(|name| name == "link") => Ok(text.to_owned()),
        _ => Err(InitError::Unsound(vec![super::Problem {
            line: 1,
            what: "the inviter has sent other settings as its links".into(),
        }])),
    }
}

/// A host that is about to join. Its key is on disk, so that a join whose answer was lost can be repeated.
#[derive(Debug)]
pub struct Applicant {
    pub identity: NodeIdentity,
    pub config_file: PathBuf,
    pub key_file: PathBuf,
    made_key: bool,
}

impl Applicant {
    /// Checks all that can be checked before a token is spent, and makes a key unless `dir` has one.
    pub fn new(dir: &Path, name: &str, options: &InitOptions) -> Result<Self, InitError> {
        let failed = |path: &Path, cause| InitError::Io { path: path.to_owned(), cause };
        let dir = std::path::absolute(dir).map_err(|cause| failed(dir, cause))?;
        let (config_file, key_file) = (dir.join(FILE_NAME), dir.join(KEY_FILE_NAME));
        if config_file.symlink_metadata().is_ok() {
            return Err(InitError::Exists(config_file));
        }
        check_names(name, options)?;
        let made_key = key_file.symlink_metadata().is_err();
        let identity =
            if made_key { NodeIdentity::generate() } else { NodeIdentity::load(&key_file)? };
        let own = own_member(name, &identity, options);
        let alone = render(name, &key_file, options, &Shared::new(&own, options));
        Source::check(&config_file, &alone, |_, _| Vec::new()).map_err(InitError::Unsound)?;

        lifeboat_store::create_directory(&dir, 0o777).map_err(|cause| failed(&dir, cause))?;
        let state_dir = &options.state_dir;
        let made = lifeboat_store::create_directory(state_dir, 0o751);
        made.and_then(|()| Ok(rustix::fs::access(state_dir, rustix::fs::Access::WRITE_OK)?))
            .map_err(|cause| failed(state_dir, cause))?;
        if made_key {
            identity.store(&key_file)?;
        }
        Ok(Self { identity, config_file, key_file, made_key })
    }

    /// Deletes the key if this attempt made it. Only for a host that has certainly not joined.
    pub fn withdraw(&self) {
        if self.made_key {
            // A key that stays is used by the next attempt.
            let _ = fs::remove_file(&self.key_file);
        }
    }

    /// Writes the member list, and then the configuration. Returns the number of members.
    pub fn settle(
        &self,
        own: &Member,
        options: &InitOptions,
        welcome: &Welcome,
    ) -> Result<usize, InitError> {
        let [heartbeat, dead_after, lease] = welcome.timing;
        let mappings = welcome.mappings.iter().map(|(site, mapping)| mapping_entry(site, mapping));
        let shared = Shared {
            copy_storage: welcome.copy_storage,
            timing: Timing { heartbeat, dead_after, lease },
            nodes: std::iter::once(own).chain(&welcome.listed).map(member_entry).collect(),
            links: only_links(&welcome.links)?,
            trust: welcome.trust.clone(),
            mappings: mappings.collect(),
        };
        let text = render(&own.name, &self.key_file, options, &shared);
        let source = Source::check(&self.config_file, &text, |_, _| hosts(&welcome.stored))
            .map_err(InitError::Unsound)?;
        let (state_dir, me) = (&options.state_dir, Key(self.identity.peer_id()));
        (welcome.stored.write(state_dir, me))
            .and_then(|()| {
                if welcome.log.is_empty() {
                    Ok(())
                } else {
                    store::write(state_dir, me, &welcome.log)
                }
            })
            .and_then(|()| store::write_addresses(state_dir, me, &welcome.resolved))
            .map_err(|cause| InitError::Io { path: state_dir.clone(), cause })?;
        write_new(&self.config_file, &text)
            .map_err(|cause| InitError::Io { path: self.config_file.clone(), cause })?;
        Ok(source.roster(&welcome.stored).members().len())
    }
}
