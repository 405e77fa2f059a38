//! This host's member list and the rules for changing it. A change is durable before it takes effect.

use std::{
    io,
    time::{SystemTime, UNIX_EPOCH},
};

use lifeboat_protocol::problem;

use crate::{
    config::{
        Source,
        address::Resolved,
        members::{Action, Change, Changes, Exclusion, Key, Member, Roster, Stored},
    },
    daemon::start::directory,
    identity::NodeIdentity,
};

/// After an error nothing has changed.
pub(super) struct Ledger {
    identity: NodeIdentity,
    source: Source,
    stored: Stored,
    roster: Roster,
}

impl Ledger {
    pub(super) fn new(identity: NodeIdentity, source: Source, stored: Stored) -> Self {
        Self { roster: source.roster(&stored), identity, source, stored }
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
    pub(super) fn set_source(&mut self, source: Source) -> Result<(), String> {
        let roster = source.roster(&self.stored);
        directory(&source.effective(&roster, &Resolved::new()))?;
        (self.source, self.roster) = (source, roster);
        Ok(())
    }

    /// The problem of this host, if it is no member.
    pub(super) fn exclusion(&self) -> Option<String> {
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

    pub(super) fn join(&mut self, member: Member) -> io::Result<()> {
        let mut stored = self.stored.clone();
        stored.changes.insert(Change::sign(Action::Join, member, unix_ms(), &self.identity));
        self.commit(stored)
    }

    /// Also revokes the hosts that lost a clash, which could otherwise take the place of `member`.
    pub(super) fn remove(&mut self, member: &Member) -> io::Result<()> {
        let mut stored = self.stored.clone();
        let losers =
            self.roster.all_former().filter(|(_, why)| matches!(why, Exclusion::Clash { .. }));
        for member in losers.map(|(loser, _)| loser).chain([member]) {
            let action = Action::Remove { keeps: self.stored.changes.signed_by(member.peer) };
            stored.changes.insert(Change::sign(action, member.clone(), unix_ms(), &self.identity));
        }
        self.commit(stored)
    }

    /// Takes in the changes of `from`, if it is a member or they prove that it is. Returns whether any was new.
    pub(super) fn merge(&mut self, from: Key, changes: Changes) -> Result<bool, String> {
        let mut stored = self.stored.clone();
        let new = stored.changes.merge(changes);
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
        self.stored = stored;
        Ok(())
    }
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
