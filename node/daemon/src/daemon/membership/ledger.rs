//! This host's member list and shared settings, and the rules for changing them. A change is durable before it takes effect.

use std::collections::BTreeSet;
use std::{
    io,
    time::{SystemTime, UNIX_EPOCH},
};

use crate::{
    config::{
        Source,
        address::Resolved,
        members::{Action, Change, Changes, Exclusion, Hash, Key, Member, Roster, Stored, store},
        shared::{Body, Entry, Log, Values},
    },
    daemon::start::directory,
    identity::NodeIdentity,
    problem,
    problem::Problem,
};

/// After an error nothing has changed.
pub(super) struct Ledger {
    identity: NodeIdentity,
    /// The file alone, and with the shared settings.
    local: Source,
    source: Source,
    stored: Stored,
    roster: Roster,
    log: Log,
}

impl Ledger {
    pub(super) fn new(identity: NodeIdentity, local: Source, stored: Stored, log: Log) -> Self {
        Self {
            roster: local.roster(&stored),
            source: merged(&local, &stored, &log),
            identity,
            local,
            stored,
            log,
        }
    }

    pub(super) fn local(&self) -> &Source {
        &self.local
    }

    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    pub(super) fn me(&self) -> Key {
        Key(self.identity.peer_id())
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn stored(&self) -> &Stored {
        &self.stored
    }

    pub(super) fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Applies a reloaded file.
    pub(super) fn set_source(&mut self, local: Source) -> Result<(), String> {
        let source = merged(&local, &self.stored, &self.log);
        let roster = source.roster(&self.stored);
        directory(&source.effective(&roster, &Resolved::new()))?;
        (self.local, self.source, self.roster) = (local, source, roster);
        Ok(())
    }

    /// The problem of this host, if it is no member.
    pub(super) fn exclusion(&self) -> Option<Problem> {
        let (own, why) = self.roster.former(self.me())?;
        let config = &self.source.config;
        Some(problem!(
            HostRemoved,
            "this host ({}) is no longer a member of the cluster, so its VMs cannot be evacuated: \
             {}; to return, stop the daemon, delete {} and {}, and run `lifeboat join`",
            own.name,
            explain(why),
            config.file.display(),
            config.key_file.display(),
        ))
    }

    /// Whether a host may join. Returns `false` if it has joined already.
    pub(super) fn is_new(&self, member: &Member) -> Result<bool, String> {
        member.check()?;
        if self.roster.former(member.peer).is_some() {
            return Err("its key is revoked; delete the key file to get a new key".to_owned());
        }
        match self.roster.member(member.peer) {
            Some(known) if known == member => return Ok(false),
            Some(known) => {
                let addresses: Vec<String> =
                    known.addresses.iter().map(ToString::to_string).collect();
                return Err(format!(
                    "its key belongs to host {} of site {} at {}; repeat those values, or delete \
                     the key file to get a new key",
                    known.name,
                    known.site,
                    addresses.join(", ")
                ));
            }
            None => {}
        }
        if let Some(Exclusion::Clash { what, .. }) = self.roster.clash(member) {
            return Err(format!("{what}; choose another, or run `lifeboat remove` on a member"));
        }
        // The protocol identifies hosts and sites by hashes of their names.
        let mut config = self.source.effective(&self.roster, &Resolved::new());
        config.nodes.push(member.node(&Resolved::new()));
        directory(&config).map(|_| true)
    }

    pub(super) fn join(
        &mut self,
        member: Member,
        operator: Option<&NodeIdentity>,
    ) -> io::Result<()> {
        let mut stored = self.stored.clone();
        stored.changes.insert(Change::sign(Action::Join, member, unix_ms(), &self.identity));
        self.commit_log(self.with_news_approved(self.log.clone(), &stored, operator))?;
        self.commit(stored)
    }

    /// Also revokes the hosts that lost a clash, which could otherwise take the place of `member`.
    pub(super) fn remove(
        &mut self,
        member: &Member,
        operator: Option<&NodeIdentity>,
    ) -> io::Result<()> {
        let mut stored = self.stored.clone();
        let losers =
            self.roster.all_former().filter(|(_, why)| matches!(why, Exclusion::Clash { .. }));
        for member in losers.map(|(loser, _)| loser).chain([member]) {
            let action = Action::Remove { keeps: self.stored.changes.signed_by(member.peer) };
            stored.changes.insert(Change::sign(action, member.clone(), unix_ms(), &self.identity));
        }
        self.commit_log(self.with_news_approved(self.log.clone(), &stored, operator))?;
        self.commit(stored)
    }

    /// The log with a change of settings, if that is valid. Pass it to [`Self::commit_log`].
    pub(super) fn propose(
        &self,
        author: String,
        values: &Values,
        operator: Option<&NodeIdentity>,
    ) -> Result<Log, String> {
        let mut log = self.log.clone();
        let is_in_force = |(key, value): (&String, &Option<String>)| {
            self.log
                .latest()
                .get(&**key)
                .is_some_and(|all| all.iter().all(|it| it.value == value.as_deref()))
        };
        if !values.iter().all(is_in_force) {
            log.insert(Entry::sign(log.change(author, values.clone()), unix_ms(), &self.identity));
        }
        self.local.check_change(&self.stored, &log, values)?;
        Ok(self.with_news_approved(log, &self.stored, operator))
    }

    /// A command's signature covers only the changes that it makes.
    fn with_news_approved(
        &self,
        log: Log,
        stored: &Stored,
        operator: Option<&NodeIdentity>,
    ) -> Log {
        let new = &ids(&log, stored) - &self.ids();
        approved(log, &new, operator)
    }

    /// The log with an approval of all that this host has. Pass it to [`Self::commit_log`].
    pub(super) fn approve_all(&self, operator: &NodeIdentity) -> Log {
        approved(self.log.clone(), &self.ids(), Some(operator))
    }

    /// All changes of members and settings.
    pub(super) fn ids(&self) -> BTreeSet<Hash> {
        ids(&self.log, &self.stored)
    }

    /// Takes in the entries that `from` may give this host. Returns whether any was new.
    pub(super) fn merge_log(&mut self, from: Key, theirs: &Log) -> io::Result<bool> {
        let (operators, mut log) = (&self.local.access.trust.operator_keys, self.log.clone());
        let is_member = self.roster.member(from).is_some();
        let is_trusted = is_member && operators.is_empty();
        // An approval counts whoever brings it: a new host may be the first to bring its own.
        let new = theirs
            .beyond(&self.log)
            .filter(|(_, it)| (is_member || operators.contains(&it.by)) && it.is_authentic());
        let (approvals, changes): (Vec<_>, Vec<_>) =
            new.partition(|(_, it)| matches!(it.body, Body::Approve(_)));
        approvals
            .into_iter()
            .filter(|(_, it)| is_trusted || operators.contains(&it.by))
            .for_each(|(_, it)| log.insert(it.clone()));
        let approved = log.approved_by(operators);
        changes
            .into_iter()
            .filter(|(id, _)| is_trusted || approved.contains(id))
            .for_each(|(_, it)| log.insert(it.clone()));
        let is_new = log != self.log;
        self.commit_log(log).map(|()| is_new)
    }

    pub(super) fn commit_log(&mut self, log: Log) -> io::Result<()> {
        if log != self.log {
            store::write(&self.local.config.state_dir, self.me(), &log)?;
            (self.source, self.log) = (merged(&self.local, &self.stored, &log), log);
        }
        Ok(())
    }

    /// Leaves out the new changes that lack an operator's approval, if this host requires one.
    fn acceptable(&self, mut changes: Changes) -> Changes {
        let operators = &self.local.access.trust.operator_keys;
        let approved = self.log.approved_by(operators);
        changes.retain(|id| {
            operators.is_empty() || approved.contains(id) || self.stored.changes.contains(id)
        });
        changes
    }

    /// Takes in the changes of `from`, if it is a member or they prove that it is. Returns whether any was new.
    pub(super) fn merge(&mut self, from: Key, changes: Changes) -> Result<bool, String> {
        let mut stored = self.stored.clone();
        let new = stored.changes.merge(self.acceptable(changes));
        if self.roster.member(from).is_none() && self.source.roster(&stored).member(from).is_none()
        {
            return Err("its key is not a member's".to_owned());
        }
        if new.is_empty() {
            return Ok(false);
        }
        if !new.iter().all(|(_, change)| change.is_authentic()) {
            return Err("a change is malformed or has a wrong signature".to_owned());
        }
        self.commit(stored).map(|()| true).map_err(|error| error.to_string())
    }

    /// The changes that a host may see. A former member gets only the proof of its exclusion.
    pub(super) fn changes_for(&self, key: Key) -> Changes {
        match self.roster.former(key) {
            None => self.stored.changes.clone(),
            Some((_, Exclusion::Clash { with, .. })) => self.stored.changes.about(vec![key, *with]),
            Some(_) => self.stored.changes.about(vec![key]),
        }
    }

    fn commit(&mut self, mut stored: Stored) -> io::Result<()> {
        stored.anchor(&self.source.listed);
        stored.write(&self.source.config.state_dir, self.me())?;
        self.roster = self.source.roster(&stored);
        self.source = merged(&self.local, &stored, &self.log);
        self.stored = stored;
        Ok(())
    }
}

/// Takes only what can be shared, since the file's text may have changes that wait for a restart.
fn merged(local: &Source, stored: &Stored, log: &Log) -> Source {
    let (mut source, shared) = (local.clone(), local.with_shared(stored, log).source);
    (source.config.links, source.storage.mappings, source.text) =
        (shared.config.links, shared.storage.mappings, shared.text);
    (source.storage.survives, source.storage.evacuates, source.storage.manager) =
        (shared.storage.survives, shared.storage.evacuates, shared.storage.manager);
    source.config.host.runtime = shared.config.host.runtime;
    source
}

fn ids(log: &Log, stored: &Stored) -> BTreeSet<Hash> {
    stored.changes.iter().map(|(id, _)| id.clone()).chain(log.changes()).collect()
}

fn approved(mut log: Log, ids: &BTreeSet<Hash>, operator: Option<&NodeIdentity>) -> Log {
    let Some(operator) = operator else { return log };
    let ids = ids - &log.approved_by(&[Key(operator.peer_id())].into());
    if !ids.is_empty() {
        log.insert(Entry::sign(Body::Approve(ids), unix_ms(), operator));
    }
    log
}

pub(super) fn explain(why: &Exclusion) -> String {
    match why {
        Exclusion::Removed => "its key was revoked with `lifeboat remove`".to_owned(),
        Exclusion::InviterRemoved => {
            "its inviter was removed before the cluster knew of the join".to_owned()
        }
        Exclusion::Clash { what, .. } => format!("{what}, which has another key"),
    }
}

pub(super) fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
