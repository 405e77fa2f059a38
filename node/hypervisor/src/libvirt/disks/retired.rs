//! The saved definitions of instances that were undefined because another host owns their VM.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use virt::domain::Domain;

use super::overlay;
use crate::{
    VmId,
    files::{if_present, store::write_private},
    libvirt::{
        api::{domain::definition_of, failure::Failure, snapshots, xml},
        needs::{pools::Pool, references, rewrite::Rewrite},
    },
};

pub(crate) fn save(directory: &Path, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let snapshots = snapshots::read(domain)?.into_iter().map(|snapshot| snapshot.xml);
    let texts = [definition_of(domain)?].into_iter().chain(snapshots);
    for (file, text) in files(directory, vm).zip(texts) {
        write_private(&file, text.as_bytes())?;
    }
    Ok(())
}

pub(crate) fn exists(directory: &Path, vm: VmId) -> bool {
    files(directory, vm).take(1).any(|file| file.exists())
}

/// The paths of the disks that the instance wrote to. Empty without a readable definition.
pub(crate) fn disks(directory: &Path, vm: VmId, pools: &[Pool]) -> BTreeSet<PathBuf> {
    let text =
        files(directory, vm).next().and_then(|it| fs::read_to_string(it).ok()).unwrap_or_default();
    let Ok(document) = xml::parse(&text) else { return BTreeSet::new() };
    let named = references::of_domain(document.root_element(), pools);
    let written = named.iter().filter_map(|it| it.written_path()?.to_str());
    let images = written.map(|it| it.strip_suffix(overlay::SUFFIX).unwrap_or(it));
    images.filter_map(|it| Path::new(it).canonicalize().ok()).collect()
}

/// The VM has returned and taken the paths of its kept disks. Their definition must not name its live ones.
pub(crate) fn follow_renames(directory: &Path, vm: VmId, renamed: BTreeMap<PathBuf, PathBuf>) {
    let mut rewrite = Rewrite::default();
    rewrite.mapping.directories = renamed;
    for file in files(directory, vm).take_while(|file| file.exists()) {
        let update = || -> Result<(), Failure> {
            let Some(before) = if_present(fs::read_to_string(&file))? else { return Ok(()) };
            let after = rewrite.apply(&before)?;
            if after != before {
                write_private(&file, after.as_bytes())?;
            }
            Ok(())
        };
        if let Err(failure) = update() {
            tracing::warn!(%vm, %failure, "cannot update {}, which now names live disks; delete it", file.display());
        }
    }
}

fn files(directory: &Path, vm: VmId) -> impl Iterator<Item = PathBuf> {
    let snapshots = (0_u32..).map(move |index| format!("{vm}.snapshot-{index}.xml"));
    [format!("{vm}.xml")].into_iter().chain(snapshots).map(|name| directory.join(name))
}
