//! The arbiter's state: `arbiter.json` with the members, and `hosts/NAME.json` with each one's promises, claims and session.
//!
//! Invariant: no answer rests on a change that is not durable.

use std::{
    collections::BTreeMap,
    fs::File,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Context;
use lifeboat_protocol::{
    NodeId,
    leases::{Answer, Arbiter, Inquiry, List, Record, Version},
};
use lifeboat_store::{Error, Format, PRIVATE};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::{
    config::{
        failover::arbiter_id,
        members::{Key, Member},
    },
    drivers::{
        clock,
        membership::{Reply, Request, Roster},
    },
    identity::NodeIdentity,
};

const SETUP: &str = "arbiter.json";
/// A failover needs a write, so the hosts must know beforehand that none would succeed.
const DISK_TESTED_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Setup {
    listen: SocketAddr,
    roster: Roster,
}

impl Format for Setup {
    const KIND: &'static str = "arbiter";
    const VERSION: u32 = 1;
}

#[derive(Serialize, Deserialize)]
struct Host {
    name: String,
    #[serde(flatten)]
    record: Record,
}

impl Format for Host {
    const KIND: &'static str = "arbiter-host";
    /// Release 0.3.0 would hold a host without ending its session.
    const VERSION: u32 = 2;
}

pub fn key_file(directory: &Path) -> PathBuf {
    directory.join("arbiter.key")
}

/// Stores what a join has brought.
pub fn set_up(directory: &Path, listen: SocketAddr, roster: Roster) -> Result<(), Error> {
    lifeboat_store::write(&directory.join(SETUP), &Setup { listen, roster }, PRIVATE)
}

pub(super) struct Store {
    directory: PathBuf,
    setup: Setup,
    arbiter: Arbiter,
    /// When a write last succeeded. `None` if a later one has failed.
    written_at: Option<Instant>,
    _lock: File,
}

impl Store {
    /// Also returns the address to listen on.
    pub(super) fn open(directory: &Path) -> anyhow::Result<(Self, SocketAddr)> {
        let setup: Setup = lifeboat_store::read(&directory.join(SETUP))?.with_context(|| {
            format!("{} has no arbiter; run `lifeboat arbiter join` first", directory.display())
        })?;
        let lock = File::open(key_file(directory)).context("cannot open the arbiter's key")?;
        lock.try_lock().context("another arbiter uses this directory")?;
        let mut records = BTreeMap::new();
        let files = lifeboat_store::list(&directory.join("hosts"))?;
        for path in files.iter().filter(|it| it.extension().is_some_and(|it| it == "json")) {
            let host = lifeboat_store::read::<Host>(path);
            let Some(host) = host.context("move the file away, and start the arbiter again")?
            else {
                continue;
            };
            records.insert(NodeId::of(&host.name), host.record);
        }
        let me = arbiter_id(Key(NodeIdentity::load(&key_file(directory))?.peer_id()));
        let random = getrandom::u64().map_err(anyhow::Error::msg)?;
        let (arbiter, listen) = (Arbiter::new(clock::now(), me, records, random), setup.listen);
        let directory = directory.to_owned();
        Ok((Self { directory, setup, arbiter, written_at: None, _lock: lock }, listen))
    }

    pub(super) fn knows(&self, key: Key) -> bool {
        self.setup.roster.members.contains_key(&key) || self.setup.roster.former.contains_key(&key)
    }

    pub(super) fn answer(&mut self, from: Key, request: Request) -> Reply {
        let Roster { members, former } = &self.setup.roster;
        let answered = match (members.get(&from).cloned(), former.get(&from), request) {
            (Some(name), _, Request::Lease(version)) => self.renew(&name, version, None),
            (Some(name), _, Request::Promises(list)) => self.renew(&name, list.version, Some(list)),
            (None, Some(name), Request::Lease(_)) => {
                Ok(Reply::Lease(self.arbiter.renew_former(clock::now(), NodeId::of(name))))
            }
            (Some(name), _, Request::Inquiry { inquiry, roster }) => {
                self.merge(roster).and_then(|()| self.inquire(&name, &inquiry))
            }
            _ => Ok(Reply::Refused("this is an arbiter, which does not do that".into())),
        };
        answered.unwrap_or_else(|error| {
            warn!("{error}");
            Reply::Refused(format!("the arbiter cannot store its state: {error}; check its disk"))
        })
    }

    fn renew(&mut self, name: &str, version: Version, list: Option<List>) -> Result<Reply, Error> {
        let host = NodeId::of(name);
        let answer = self.arbiter.renew(clock::now(), host, version, list);
        if matches!(answer, Answer::Granted(_)) && self.arbiter.unstored().contains(&host) {
            self.store(name)?;
        }
        Ok(Reply::Lease(answer))
    }

    fn inquire(&mut self, name: &str, inquiry: &Inquiry) -> Result<Reply, Error> {
        // A hold that cannot be stored would only keep a host from its lease.
        if self.written_at.is_none_or(|at| at.elapsed() >= DISK_TESTED_EVERY) {
            self.store(name)?;
        }
        let finding = self.arbiter.inquire(clock::now(), NodeId::of(name), inquiry);
        let Roster { members, former } = &self.setup.roster;
        let is_unstored = |it: &&String| self.arbiter.unstored().contains(&NodeId::of(it));
        for name in
            Vec::from_iter(members.values().chain(former.values()).filter(is_unstored).cloned())
        {
            self.store(&name)?;
        }
        Ok(finding.map_or_else(
            || Reply::Refused("a later inquiry has overtaken one to the arbiter".into()),
            Reply::Finding,
        ))
    }

    fn store(&mut self, name: &str) -> Result<(), Error> {
        let host = NodeId::of(name);
        let record = Host { name: name.to_owned(), record: self.arbiter.record(host) };
        self.written_at = None;
        lifeboat_store::write(
            &self.directory.join(format!("hosts/{name}.json")),
            &record,
            PRIVATE,
        )?;
        self.arbiter.set_stored(host);
        self.written_at = Some(Instant::now());
        Ok(())
    }

    /// Members are only added, and a removal is final.
    fn merge(&mut self, theirs: Roster) -> Result<(), Error> {
        let mut setup = self.setup.clone();
        for (key, name) in theirs.former {
            // The promises must be gone before the key gets a lease without them.
            let name = match setup.roster.members.remove(&key) {
                Some(known) => {
                    self.arbiter.forget(NodeId::of(&known));
                    self.store(&known).map(|()| known)?
                }
                None => name,
            };
            setup.roster.former.entry(key).or_insert(name);
        }
        for (key, name) in theirs.members {
            if !setup.roster.former.contains_key(&key) && Member::is_name(&name) {
                setup.roster.members.entry(key).or_insert(name);
            }
        }
        if setup != self.setup {
            lifeboat_store::write(&self.directory.join(SETUP), &setup, PRIVATE)?;
            info!(members = setup.roster.members.len(), "the members have changed");
            self.setup = setup;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_store::testing::check_unreleased;

    use super::*;

    #[test]
    fn stored_members_and_hosts_open_whole() {
        check_unreleased::<Setup>();
        check_unreleased::<Host>();
    }

    #[test]
    fn members_bring_others_and_a_removal_outlasts_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        NodeIdentity::generate().store(&key_file(directory.path())).unwrap();
        let [a1, b1, evil] = [(); 3].map(|()| Key(libp2p::PeerId::random()));
        let roster = |members: &[(Key, &str)], former: &[(Key, &str)]| {
            let [members, former] = [members, former]
                .map(|it| it.iter().map(|(key, name)| (*key, (*name).to_owned())).collect());
            Roster { members, former }
        };
        let tell = |store: &mut Store, from, roster| {
            matches!(
                store.answer(from, Request::Inquiry { inquiry: Inquiry::default(), roster }),
                Reply::Finding(_)
            )
        };
        set_up(directory.path(), "127.0.0.1:1".parse().unwrap(), roster(&[(a1, "a1")], &[]))
            .unwrap();
        let mut store = Store::open(directory.path()).unwrap().0;
        assert!(!store.knows(b1) && !tell(&mut store, b1, roster(&[(b1, "b1")], &[])));
        assert!(
            tell(&mut store, a1, roster(&[(b1, "b1"), (evil, "../x")], &[])) && !store.knows(evil)
        );
        assert!(tell(&mut store, b1, roster(&[], &[(a1, "a1")])));
        assert!(Store::open(directory.path()).is_err(), "a second process");
        drop(store);
        let mut store = Store::open(directory.path()).unwrap().0;
        assert!(tell(&mut store, b1, roster(&[(a1, "a1")], &[])));
        assert!(!tell(&mut store, a1, roster(&[], &[(b1, "b1")])));
    }
}
