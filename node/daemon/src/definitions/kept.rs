//! The definitions that this host keeps for hosts of other sites.
//!
//! `HOST/UUID.json` is a definition, `HOST/UUID.xml` its text for an operator, and `HOST/index.json` says which VMs
//! the host has. A definition outlasts its VM for a while, because a host that was reinstalled lists none.
//!
//! An unreadable index fails every request about its host, and an unreadable definition those about its VM.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use lifeboat_hypervisor::{
    VmId,
    preflight::Finding,
    replicas::{Definition, Summary},
};
use lifeboat_protocol::time::milliseconds;
use lifeboat_store::{Error, Format, PRIVATE};
use serde::{Deserialize, Serialize};

use crate::{
    compat::claims::Claim,
    drivers::{lock, standby::files},
};

const OUTLASTS_MS: u64 = 30 * 24 * 3600 * 1000;
const INDEX: &str = "index.json";

#[derive(Default, Serialize, Deserialize)]
struct Index {
    /// Unix time on this host.
    received_at_ms: u64,
    present: BTreeSet<VmId>,
    stored: BTreeMap<VmId, Stored>,
}

impl Format for Index {
    const KIND: &'static str = "kept-index";
    const VERSION: u32 = 1;
}

#[derive(Serialize, Deserialize)]
struct Stored {
    summary: Summary,
    stored_at_ms: u64,
    /// When its host last listed it.
    listed_at_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct DefinitionFile(Definition);

impl Format for DefinitionFile {
    const KIND: &'static str = "kept-definition";
    const VERSION: u32 = 1;
}

/// What a host knows about a lost one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The age of `present`; `None` if it keeps nothing of that host.
    pub(crate) age_ms: Option<u64>,
    pub(crate) present: BTreeSet<VmId>,
    /// Each definition with its age.
    pub(crate) definitions: Vec<(Summary, u64)>,
    /// Always empty. Release 0.3.0 requires the key.
    claims: Vec<Claim>,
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
        let paths = lifeboat_store::list(&self.directory).map_err(refusal)?;
        Ok(paths.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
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
                let is_old = now.saturating_sub(stored.listed_at_ms) > OUTLASTS_MS;
                !is_old || self.remove(host, *vm).is_err()
            });
            let has = |vm: &VmId, digest: &String| {
                index.stored.get(vm).is_some_and(|it| it.summary.digest == *digest)
                    && self.path(host, &format!("{vm}.json")).is_ok_and(|path| path.exists())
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
            let path = self.path(host, &format!("{vm}.json"))?;
            lifeboat_store::write(&path, &DefinitionFile(definition.clone()), PRIVATE)?;
            lifeboat_store::replace(
                &path.with_extension("xml"),
                definition.text.as_bytes(),
                PRIVATE,
            )?;
            index.stored.insert(vm, Stored { summary, stored_at_ms: now, listed_at_ms: now });
            Ok(())
        })
    }

    pub(super) fn listing(&self, host: &str) -> io::Result<Listing> {
        let now = files::now_ms();
        let Some(index) = self.read::<Index>(host, INDEX)? else {
            return Ok(Listing { definitions: self.unindexed(host)?, ..Listing::default() });
        };
        let aged = |stored: Stored| (stored.summary, now.saturating_sub(stored.stored_at_ms));
        Ok(Listing {
            age_ms: Some(now.saturating_sub(index.received_at_ms)),
            present: index.present,
            definitions: index.stored.into_values().map(aged).collect(),
            claims: Vec::new(),
        })
    }

    pub(super) fn fetch(&self, host: &str, vm: VmId) -> io::Result<Definition> {
        let read = self.read(host, &format!("{vm}.json"))?.map(|DefinitionFile(it)| it);
        read.ok_or_else(|| io::Error::other(format!("the definition of VM {vm} is missing")))
    }

    /// The definitions of a host whose index is gone, with their ages. A lost host cannot send another.
    fn unindexed(&self, host: &str) -> io::Result<Vec<(Summary, u64)>> {
        let mut definitions = Vec::new();
        for path in lifeboat_store::list(&self.path(host, "")?).map_err(refusal)? {
            let Some(vm) = vm_of(&path) else { continue };
            let age = path.metadata()?.modified()?.elapsed().unwrap_or_default();
            definitions.push((self.fetch(host, vm)?.summary, milliseconds(age)));
        }
        Ok(definitions)
    }

    fn read<T: Format>(&self, host: &str, file: &str) -> io::Result<Option<T>> {
        lifeboat_store::read(&self.path(host, file)?).map_err(refusal)
    }

    fn remove(&self, host: &str, vm: VmId) -> io::Result<()> {
        let path = self.path(host, &format!("{vm}.json"))?;
        lifeboat_store::remove::<DefinitionFile>(&path)?;
        // A text that stays is replaced if its VM returns.
        let _ = fs::remove_file(path.with_extension("xml"));
        Ok(())
    }

    fn change<T>(
        &self,
        host: &str,
        change: impl FnOnce(&mut Index, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        let _alone = lock(&self.writing);
        let mut index = self.read(host, INDEX)?.unwrap_or_default();
        let result = change(&mut index, files::now_ms())?;
        lifeboat_store::write(&self.path(host, INDEX)?, &index, PRIVATE)?;
        Ok(result)
    }

    fn path(&self, host: &str, file: &str) -> io::Result<PathBuf> {
        if matches!(host, "" | "." | "..") || host.contains('/') {
            return Err(io::Error::other("that is not a host's name"));
        }
        Ok(self.directory.join(host).join(file))
    }
}

/// Reads every record below `directory`, and reports those that cannot be read.
pub(crate) fn unreadable(directory: &Path) -> Vec<Finding> {
    let mut errors = Vec::new();
    let mut list = |it: &Path| {
        lifeboat_store::list(it).map_err(|error| errors.push(error)).unwrap_or_default()
    };
    let files: Vec<PathBuf> = list(directory).iter().flat_map(|host| list(host)).collect();
    for path in files {
        if path.ends_with(INDEX) {
            errors.extend(lifeboat_store::read::<Index>(&path).err());
        } else if vm_of(&path).is_some() {
            errors.extend(lifeboat_store::read::<DefinitionFile>(&path).err());
        }
    }
    errors.iter().map(blocker).collect()
}

fn blocker(error: &Error) -> Finding {
    let loss = match error.path.ends_with(INDEX) {
        true => {
            "until its host sends it again, `recover` also offers VMs that left that host in the last 30 days"
        }
        false => "a host that is running sends its definitions again",
    };
    Finding::blocker(Error::CODE, format!("recovery is blocked by {error}"), error.remedy(loss))
}

fn refusal(error: Error) -> io::Error {
    io::Error::other(blocker(&error).to_string())
}

/// The VM whose definition a file is.
fn vm_of(path: &Path) -> Option<VmId> {
    path.file_name()?.to_str()?.strip_suffix(".json")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use lifeboat_store::testing;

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

    fn listed(kept: &Kept, host: &str) -> io::Result<Vec<String>> {
        let listing = kept.listing(host)?;
        Ok(listing.definitions.into_iter().map(|(summary, _)| summary.name).collect())
    }

    #[test]
    fn stored_definitions_open_whole() {
        let kept = Kept::new(testing::released("b1/kept"));
        assert_eq!(listed(&kept, "a1").unwrap(), ["db", "web", "lost"]);
        for vm in testing::check::<Index>("b1/kept/a1/index.json").remove(0).present {
            testing::check::<DefinitionFile>(&format!("b1/kept/a1/{vm}.json"));
            let text = fs::read_to_string(kept.directory.join(format!("a1/{vm}.xml"))).unwrap();
            assert_eq!(kept.fetch("a1", vm).unwrap().text, text);
        }
    }

    #[test]
    fn stored_files_that_are_unreadable_block_only_their_host_or_vm() {
        for file in [INDEX, &format!("{VM}.json")] {
            let directory = tempfile::tempdir().unwrap();
            let kept = Kept::new(directory.path().into());
            kept.keep("a1", &definition("1")).unwrap();
            let path = kept.path("a1", file).unwrap();
            for text in testing::unreadable(&fs::read_to_string(&path).unwrap()) {
                fs::write(&path, &text).unwrap();
                assert!(kept.keep("a1", &definition("1")).is_err());
                assert_eq!(listed(&kept, "a1").is_err(), file == INDEX);
                assert_eq!(kept.fetch("a1", VM).is_err(), file != INDEX);
                assert!(unreadable(directory.path())[0].problem.contains(file));
                assert_eq!(fs::read_to_string(&path).unwrap(), text);
                kept.keep("a2", &definition("1")).unwrap();
            }
            fs::remove_file(path).unwrap();
            assert_eq!(unreadable(directory.path()), []);
            assert_eq!(listed(&kept, "a1").unwrap(), ["web"]);
            assert_eq!(kept.index("a1", &[(VM, Some("1".into()))].into()).unwrap(), [VM]);
        }
    }

    #[test]
    fn a_definition_is_asked_for_once_and_outlasts_its_vm() {
        let directory = tempfile::tempdir().unwrap();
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
        let listing = kept.listing("a1").unwrap();
        assert_eq!((listing.present.len(), listing.definitions.len()), (0, 1));
        assert_eq!(kept.fetch("a1", VM).unwrap(), definition("1"));
        assert!(kept.fetch("../kept/a1", VM).is_err());
    }
}
