//! The definitions that this host keeps for hosts of other sites.
//!
//! `HOST/UUID.json` is a definition, `HOST/UUID.xml` its text for an operator, and `HOST/index.json` says which VMs
//! the host has. A definition outlasts its VM for a while, because a host that was reinstalled lists none.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    sync::Mutex,
};

use lifeboat_hypervisor::{
    VmId,
    standby::{Definition, Summary},
};
use serde::{Deserialize, Serialize};

use super::{
    claims::{Claim, Claims},
    files, lock,
};

const OUTLASTS_MS: u64 = 30 * 24 * 3600 * 1000;

#[derive(Default, Serialize, Deserialize)]
struct Index {
    /// Unix time on this host.
    received_at_ms: u64,
    present: BTreeSet<VmId>,
    stored: BTreeMap<VmId, Stored>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    summary: Summary,
    stored_at_ms: u64,
    /// When its host last listed it.
    listed_at_ms: u64,
}

/// What a host knows about a lost one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The age of `present`; `None` if it keeps nothing of that host.
    pub(crate) age_ms: Option<u64>,
    pub(crate) present: BTreeSet<VmId>,
    /// Each definition with its age.
    pub(crate) definitions: Vec<(Summary, u64)>,
    /// The recoveries of its VMs that have begun.
    pub(crate) claims: Vec<Claim>,
}

pub(super) struct Kept {
    directory: PathBuf,
    writing: Mutex<()>,
}

impl Kept {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, writing: Mutex::default() }
    }

    pub(super) fn hosts(&self) -> io::Result<BTreeSet<String>> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
            entries => entries?,
        };
        Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    /// Takes a host's list of VMs. Returns those whose definitions are missing or outdated.
    pub(super) fn index(
        &self,
        host: &str,
        listed: &BTreeMap<VmId, Option<String>>,
    ) -> io::Result<Vec<VmId>> {
        self.change(host, |index, now| {
            (index.received_at_ms, index.present) = (now, listed.keys().copied().collect());
            index.stored.retain(|vm, stored| {
                if listed.contains_key(vm) {
                    stored.listed_at_ms = now;
                }
                let remove =
                    |kind| self.path(host, &format!("{vm}.{kind}")).and_then(fs::remove_file);
                let is_old = now.saturating_sub(stored.listed_at_ms) > OUTLASTS_MS;
                if is_old {
                    // A file that stays is replaced if its VM returns.
                    let _ = ["json", "xml"].map(remove);
                }
                !is_old
            });
            let has = |vm: &VmId, digest: &String| {
                index.stored.get(vm).is_some_and(|it| it.summary.digest == *digest)
            };
            let lacking =
                listed.iter().filter(|(vm, it)| it.as_ref().is_some_and(|it| !has(vm, it)));
            Ok(lacking.map(|(vm, _)| *vm).collect())
        })
    }

    pub(super) fn keep(&self, host: &str, definition: &Definition) -> io::Result<()> {
        let summary = definition.summary.clone();
        let vm = summary.vm;
        self.change(host, |index, now| {
            files::write(
                &self.path(host, &format!("{vm}.json"))?,
                &serde_json::to_vec(definition)?,
            )?;
            files::write(&self.path(host, &format!("{vm}.xml"))?, definition.text.as_bytes())?;
            index.stored.insert(vm, Stored { summary, stored_at_ms: now, listed_at_ms: now });
            Ok(())
        })
    }

    pub(super) fn listing(&self, host: &str, claims: &Claims) -> io::Result<Listing> {
        let (now, claims) = (files::now_ms(), claims.open_for(host));
        let Some(index) = files::read::<Index>(&self.path(host, "index.json")?)? else {
            return Ok(Listing { claims, ..Listing::default() });
        };
        let aged = |stored: Stored| (stored.summary, now.saturating_sub(stored.stored_at_ms));
        Ok(Listing {
            age_ms: Some(now.saturating_sub(index.received_at_ms)),
            present: index.present,
            definitions: index.stored.into_values().map(aged).collect(),
            claims,
        })
    }

    pub(super) fn fetch(&self, host: &str, vm: VmId) -> io::Result<Definition> {
        let read = files::read(&self.path(host, &format!("{vm}.json"))?)?;
        read.ok_or_else(|| io::Error::other(format!("the definition of VM {vm} is missing")))
    }

    fn change<T>(
        &self,
        host: &str,
        change: impl FnOnce(&mut Index, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        let (_alone, path) = (lock(&self.writing), self.path(host, "index.json")?);
        // The host sends again what an unreadable index has lost.
        let mut index = files::read(&path).ok().flatten().unwrap_or_default();
        let result = change(&mut index, files::now_ms())?;
        files::write(&path, &serde_json::to_vec(&index)?).map(|()| result)
    }

    fn path(&self, host: &str, file: &str) -> io::Result<PathBuf> {
        if matches!(host, "" | "." | "..") || host.contains('/') {
            return Err(io::Error::other("that is not a host's name"));
        }
        Ok(self.directory.join(host).join(file))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const VM: VmId = VmId([7; 16]);

    fn definition(digest: &str) -> Definition {
        serde_json::from_value(serde_json::json!({
            "text": "<domain/>", "details": null,
            "summary": {"vm": VM, "name": "web", "memory_bytes": 1, "priority": 50, "is_active": true,
                "is_pinned": false, "may_be_shared": true, "digest": digest},
        }))
        .unwrap()
    }

    #[test]
    fn a_definition_is_asked_for_once_and_outlasts_its_vm() {
        let directory = tempfile::tempdir().unwrap();
        let claims = Claims::open(directory.path().join("claims")).unwrap();
        let kept = Kept::new(directory.path().join("kept"));
        let index = |digest: Option<&str>| {
            kept.index("a1", &[(VM, digest.map(String::from))].into()).unwrap()
        };
        assert_eq!(index(Some("1")), [VM]);
        kept.keep("a1", &definition("1")).unwrap();
        assert_eq!([index(Some("1")), index(None), index(Some("2"))], [vec![], vec![], vec![VM]]);
        let file = fs::metadata(directory.path().join(format!("kept/a1/{VM}.xml"))).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);

        kept.index("a1", &BTreeMap::new()).unwrap();
        let listing = kept.listing("a1", &claims).unwrap();
        assert_eq!((listing.present.len(), listing.definitions.len()), (0, 1));
        assert_eq!(kept.fetch("a1", VM).unwrap(), definition("1"));
        assert!(kept.fetch("../kept/a1", VM).is_err());
    }
}
