//! The durable record of one incoming VM: its reservation, and what is needed to undo its files.
//!
//! Invariant: a rename is recorded before it is made, and undoing it touches only a file that is still marked as this
//! attempt's. Another host on the same network file system may have received the VM meanwhile.

use std::{
    collections::BTreeSet,
    fs,
    hash::BuildHasher,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    VmId,
    files::{
        access, at, if_present,
        paths::{self, dated},
        position::Position,
        provenance::{Origin, Provenance},
        status::{Stamp, allocated_at, stamp_at},
    },
    libvirt::{
        api::snapshots::Snapshot,
        disks::overlay,
        durable,
        needs::{Manifest, Travelling, placement::Action, residents::Use},
    },
};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Arrival {
    vm: VmId,
    name: String,
    attempt: u64,
    claims: Vec<Claim>,
    /// Whether everything that the guest can write to is a copy on this host.
    #[serde(default)]
    pub(crate) is_independent: bool,
    /// To be given to libvirt once the guest is here.
    pub(crate) snapshots: Vec<Snapshot>,
    #[serde(default)]
    pub(crate) inherited: Option<Inherited>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    was_active: Option<bool>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) lost_checkpoints: BTreeSet<String>,
    /// Whether the VM gets its ties to this host back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) comes_home: bool,
}

impl lifeboat_store::Format for Arrival {
    const KIND: &'static str = "incoming";
    const VERSION: u32 = 1;
}

/// A path that no other arrival may write.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Claim {
    path: PathBuf,
    writable: bool,
    /// File system and bytes reserved.
    space: Option<(u64, u64)>,
    placed: Option<Placed>,
}

/// A file that this arrival has put at a claimed path.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Placed {
    pub(crate) stamp: Stamp,
    /// `None` unless it is a copy of a file that nothing writes to.
    pub(crate) origin: Option<Origin>,
    /// The new name of the file that had the path before.
    pub(crate) aside: Option<PathBuf>,
    /// Its stamp, if that file is the VM's own earlier copy.
    pub(crate) earlier_copy: Option<Stamp>,
    /// Whether it is only another name of the VM's replica.
    #[serde(default)]
    pub(crate) is_link: bool,
}

/// Why a VM is not here after all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// Its source has confirmed that it keeps the VM.
    KeptBySource,
    /// The same, but this host has booted since. The guest may have run here before either host had journalled that.
    KeptAfterBoot,
    /// The files might be the only copy, so none is deleted.
    Unexplained,
}

impl Arrival {
    pub(crate) fn new(manifest: &Manifest, actions: &[Action], comes_home: bool) -> Self {
        let claims = manifest.items.iter().zip(actions).filter_map(|(item, action)| {
            let (path, space) = match action {
                Action::Identical(path) => (path, None),
                Action::Copy(to) => {
                    (&to.path, to.filesystem.map(|filesystem| (filesystem.id, to.bytes)))
                }
                _ => return None,
            };
            // Replacing an earlier copy can be undone, so no other VM may rely on the result yet.
            let writable =
                item.writable || action.placement().is_some_and(|to| to.occupant.is_some());
            Some(Claim { path: path.clone(), writable, space, placed: None })
        });
        let overlays = manifest.items.iter().zip(actions).filter_map(|(item, action)| {
            let to = action.placement().filter(|to| item.changing && to.replica.is_some())?;
            Some(Claim { path: overlay::path(&to.path), writable: true, space: None, placed: None })
        });
        let protection = manifest.protection.clone();
        Self {
            inherited: protection.map(|protection| Inherited { protection, lineage: None }),
            vm: manifest.vm,
            name: manifest.name.clone(),
            attempt: std::hash::RandomState::new().hash_one(manifest.vm),
            claims: claims.chain(overlays).collect(),
            is_independent: manifest.items.iter().zip(actions).all(|(item, action)| {
                !item.writable
                    || matches!(action, Action::Copy(_) | Action::Identical(_) | Action::Restore(_))
            }),
            snapshots: Vec::new(),
            comes_home,
            lost_checkpoints: manifest.checkpoints.clone(),
            was_active: Some(manifest.run.is_some()),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the VM ran or was paused at its source. Older records do not say.
    pub(crate) fn was_active(&self) -> Option<bool> {
        self.was_active
    }

    /// Whether it has put the file that now has this stamp at `path`.
    pub(crate) fn has_placed(&self, path: &Path, stamp: Stamp) -> bool {
        self.placed().any(|(own, placed)| own == path && placed.stamp.inode == stamp.inode)
    }

    pub(crate) fn uses(&self) -> impl Iterator<Item = Use> {
        self.claims.iter().map(|claim| Use {
            vm: self.vm,
            vm_name: self.name.clone(),
            path: claim.path.clone(),
            identity: None,
            writes: claim.writable,
            unreadable: false,
        })
    }

    /// The reserved bytes on a file system that have not been written yet, by path.
    pub(crate) fn outstanding(&self, filesystem: u64) -> impl Iterator<Item = (&Path, u64)> {
        self.claims.iter().filter_map(move |claim| {
            let (_, bytes) = claim.space.filter(|(id, _)| *id == filesystem)?;
            let in_place = claim.placed.is_some() || !claim.writable && claim.path.exists();
            let written = allocated_at(&if in_place {
                claim.path.clone()
            } else {
                paths::partial(&claim.path)
            });
            Some((claim.path.as_path(), bytes.saturating_sub(written)))
        })
    }

    pub(crate) fn note_placed(&mut self, path: &Path, placed: Placed) {
        if let Some(claim) = self.claims.iter_mut().find(|claim| claim.path == path) {
            claim.placed = Some(placed);
        }
    }

    /// Makes an empty overlay one of this attempt's files.
    pub(crate) fn add_overlay(&mut self, path: &Path, provenance: &Provenance) -> io::Result<()> {
        let stamp = stamp_at(path)?;
        let placed =
            Placed { stamp, origin: None, aside: None, earlier_copy: None, is_link: false };
        self.claims.push(Claim {
            path: path.into(),
            writable: true,
            space: None,
            placed: Some(placed),
        });
        provenance.set(path, stamp, self.pending())
    }

    /// The mark of this attempt's files.
    pub(crate) fn pending(&self) -> Origin {
        Origin::Pending { vm: self.vm, attempt: self.attempt }
    }

    fn placed(&self) -> impl Iterator<Item = (&Path, &Placed)> {
        self.claims.iter().filter_map(|claim| Some((claim.path.as_path(), claim.placed.as_ref()?)))
    }

    /// The present names of all files that were in its way.
    pub(crate) fn asides(&self) -> impl Iterator<Item = &PathBuf> {
        self.placed().filter_map(|(_, placed)| placed.aside.as_ref())
    }

    /// The old and new names of the files that were in its way and stay.
    pub(crate) fn kept_files(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        let kept = self.placed().filter(|(_, placed)| placed.earlier_copy.is_none());
        kept.filter_map(|(path, placed)| Some((path.to_owned(), placed.aside.clone()?)))
    }

    /// The time since its copies were last written. `None` if the guest writes to shared storage.
    pub(crate) fn data_age_ms(&self) -> Option<u64> {
        let written = self.placed().filter_map(|(path, _)| path.metadata().ok()?.modified().ok());
        let age = written.max().filter(|_| self.is_independent)?.elapsed().unwrap_or_default();
        age.as_millis().try_into().ok()
    }

    /// The VM lives here: deletes its earlier copies. Can be repeated.
    pub(crate) fn commit(&self, provenance: &Provenance) -> io::Result<()> {
        for (path, placed) in self.placed() {
            match placed.origin.clone() {
                Some(origin) => provenance.set(path, placed.stamp, origin)?,
                None => {
                    if_present(access::open(path))?.map(|it| Position::take(&it)).transpose()?;
                    provenance.clear(path)?
                }
            }
            match &placed.aside {
                Some(aside) if placed.earlier_copy.is_some() => {
                    durable::remove(aside)?;
                }
                Some(aside) => tracing::warn!(
                    "{} now belongs to VM {}; the previous file is kept as {}",
                    path.display(),
                    self.name,
                    aside.display()
                ),
                None => {}
            }
        }
        Ok(())
    }

    /// The VM may have run here: leaves all files where they are, as unknown ones. Can be repeated.
    pub(crate) fn abandon(&self, provenance: &Provenance) -> io::Result<()> {
        for (path, _) in self.placed() {
            if provenance.get(path)? == Some(self.pending()) {
                provenance.clear(path)?;
            }
        }
        Ok(())
    }

    /// The VM does not live here: frees its paths and puts back what was there. Can be repeated.
    pub(crate) fn roll_back(&self, provenance: &Provenance, absence: Absence) -> io::Result<()> {
        for (path, placed) in self.placed() {
            if provenance.get(path)? == Some(self.pending()) {
                let is_unchanged = stamp_at(path)? == placed.stamp;
                let has_no_writes = match absence {
                    Absence::KeptBySource => true,
                    Absence::KeptAfterBoot => is_unchanged && placed.origin.is_some(),
                    Absence::Unexplained => false,
                };
                let is_spare = has_no_writes || is_unchanged;
                match has_no_writes {
                    _ if placed.is_link && is_spare && path.metadata()?.nlink() > 1 => {
                        fs::remove_file(path).map_err(at(path))?
                    }
                    true if placed.is_link || path.to_string_lossy().ends_with(overlay::SUFFIX) => {
                        fs::remove_file(path).map_err(at(path))?
                    }
                    // The next attempt resumes from it.
                    true => fs::rename(path, paths::partial(path)).map_err(at(path))?,
                    false => {
                        let kept = dated(path, "incomplete");
                        paths::rename_new(path, &kept)?;
                        tracing::warn!(
                            "VM {} did not arrive; {} may be incomplete. Delete it if the VM is safe elsewhere",
                            self.name,
                            kept.display()
                        );
                    }
                }
                durable::sync(paths::directory(path))?;
                provenance.clear(path)?;
            }
            if let Some(aside) =
                placed.aside.as_ref().filter(|aside| aside.exists() && !path.exists())
            {
                paths::rename_new(aside, path)?;
                if let Some(stamp) = placed.earlier_copy {
                    provenance.set(path, stamp, Origin::LeftBy(self.vm))?;
                }
            }
        }
        Ok(())
    }
}

/// The destination's record of an incoming VM's protection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Inherited {
    pub(crate) protection: Travelling,
    /// That of the recovery point that the VM's disks start from.
    pub(crate) lineage: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_records_open_whole_and_unreadable_ones_fail_closed() {
        crate::files::store::tests::check::<Arrival>("b1/incoming");
        lifeboat_store::testing::check_optional::<Arrival>();
    }

    /// The contents of the files that remain, `disk` first, if `end` runs twice on a stored record.
    fn after(
        aside_is_own: bool,
        end: impl Fn(&Arrival, &Provenance) -> io::Result<()>,
    ) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        let (path, aside) = (directory.path().join("disk"), directory.path().join("disk.aside"));
        fs::write(&path, "new").unwrap();
        fs::write(&aside, "old").unwrap();
        let (stamp, earlier) =
            (stamp_at(&path).unwrap(), stamp_at(&aside).ok().filter(|_| aside_is_own));
        let stored = serde_json::json!({
            "vm": "11111111-1111-1111-1111-111111111111", "name": "web", "attempt": 7, "snapshots": [],
            "claims": [{"path": path, "writable": true, "space": [1, 10], "placed":
                {"stamp": stamp, "origin": null, "aside": aside, "earlier_copy": earlier}}],
        });
        let arrival: Arrival = serde_json::from_value(stored).unwrap();
        assert_eq!(Vec::from_iter(arrival.outstanding(1)), [(path.as_path(), 7)]);
        let origins = tempfile::tempdir().unwrap();
        let provenance = Provenance::new(origins.path().into());
        provenance.set(&path, stamp, arrival.pending()).unwrap();
        end(&arrival, &provenance).and_then(|()| end(&arrival, &provenance)).unwrap();
        let mut files: Vec<_> =
            fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files.iter().map(|file| fs::read_to_string(file).unwrap()).collect()
    }

    #[test]
    fn a_late_rollback_leaves_the_file_of_a_later_attempt_alone() {
        let late = |arrival: &Arrival, origins: &Provenance| {
            Arrival { attempt: 6, ..arrival.clone() }.roll_back(origins, Absence::KeptBySource)
        };
        assert_eq!(after(true, late), ["new", "old"]);
    }

    #[test]
    fn no_rollback_touches_the_files_of_an_abandoned_arrival() {
        let abandon = |arrival: &Arrival, origins: &Provenance| {
            arrival.abandon(origins)?;
            arrival.roll_back(origins, Absence::KeptBySource)
        };
        assert_eq!(after(true, abandon), ["new", "old"]);
    }

    #[test]
    fn a_commit_deletes_only_the_vms_own_earlier_copy() {
        assert_eq!(after(true, Arrival::commit), ["new"]);
        assert_eq!(after(false, Arrival::commit), ["new", "old"]);
    }

    #[test]
    fn a_rollback_restores_the_old_file_and_keeps_the_copy() {
        assert_eq!(
            after(true, |arrival, origins| arrival.roll_back(origins, Absence::KeptBySource)),
            ["new", "old"],
            "under its temporary name, for the next attempt"
        );
        for absence in [Absence::Unexplained, Absence::KeptAfterBoot] {
            assert_eq!(
                after(true, |arrival, origins| arrival.roll_back(origins, absence)),
                ["old", "new"]
            );
        }
    }
}
