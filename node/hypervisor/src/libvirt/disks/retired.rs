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
    files::{access, if_present, image::Qcow2, store::write_private},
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
    let tops = written(&definition(directory, vm), pools).into_iter();
    tops.filter_map(|it| overlay::image_below(&it).canonicalize().ok()).collect()
}

/// The VMs that have a saved definition.
pub(crate) fn vms(directory: &Path) -> Vec<VmId> {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.file_name());
    names.filter_map(|name| name.to_str()?.strip_suffix(".xml")?.parse().ok()).collect()
}

/// Empty if there is none.
pub(crate) fn definition(directory: &Path, vm: VmId) -> String {
    files(directory, vm).next().and_then(|it| fs::read_to_string(it).ok()).unwrap_or_default()
}

fn written(definition: &str, pools: &[Pool]) -> Vec<PathBuf> {
    let Ok(document) = xml::parse(definition) else { return Vec::new() };
    let named = references::of_domain(document.root_element(), pools);
    named.iter().filter_map(|it| Some(it.written_path()?.to_owned())).collect()
}

/// The files that a definition writes to, and all images below them.
pub(crate) fn chains(definition: &str) -> BTreeSet<PathBuf> {
    let (mut all, mut open) = (BTreeSet::new(), written(definition, &[]));
    while let Some(file) = open.pop() {
        open.extend(
            file.canonicalize()
                .ok()
                .filter(|it| all.insert(it.clone()))
                .and_then(|it| backing(&it)),
        );
    }
    all
}

pub(crate) fn backing(file: &Path) -> Option<PathBuf> {
    Qcow2::read(&access::open(file).ok()?).ok()??.backing_path(file)
}

/// Call it after [`follow_renames`]. A kept snapshot that has kept its name must not be backed by a live disk either.
pub(crate) fn rebase_snapshots(
    directory: &Path,
    vm: VmId,
    renamed: &BTreeMap<PathBuf, PathBuf>,
    returned: &Domain,
) -> Result<(), Failure> {
    if renamed.is_empty() {
        return Ok(());
    }
    let (mut seen, mut open) =
        (chains(&definition_of(returned)?), written(&definition(directory, vm), &[]));
    while let Some(file) = open.pop() {
        if file.canonicalize().is_ok_and(|it| seen.insert(it)) {
            renamed.iter().try_for_each(|(from, to)| overlay::follow_rename(&file, from, to))?;
            open.extend(backing(&file));
        }
    }
    Ok(())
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
