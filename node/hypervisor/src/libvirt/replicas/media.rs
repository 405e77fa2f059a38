//! Keeps the read-only files that earlier recovery points boot with, such as CD-ROM images and kernels.
//!
//! A file that the VM no longer has stays at its path. One that a round replaces gets a further name, which the points
//! that need it use from then on. Backing images are not kept, since a point gets a whole image before they go.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use lifeboat_replica::{storage::Files, target::Earlier};
use virt::connect::Connect;

use super::{seal, storage};
use crate::{
    VmId,
    files::{
        local::LocalFiles,
        paths,
        status::{Stamp, stamp_at},
    },
    libvirt::{
        admission,
        api::failure::Failure,
        host::Host,
        needs::{
            Role,
            pools::Pool,
            rewrite::{self, Rewrite},
        },
        records::{
            history::History,
            replica::{Described, Point},
        },
    },
    preflight::{Finding, Mapping},
};

/// Part of the name of a replaced file that points still need.
const MARK: &str = ".lifeboat-point-";

pub(crate) fn is_earlier_version(file: &Path) -> bool {
    file.file_name().is_some_and(|name| name.to_string_lossy().contains(MARK))
}

/// Where this host has each read-only file of a point, by the item's name.
pub(super) fn loaded(host: &Host, point: &Point) -> BTreeMap<String, PathBuf> {
    let manifest = &point.described.manifest;
    let disks = point.disks.iter().filter_map(|held| point.item(held).ok());
    let backings =
        BTreeSet::from_iter(disks.flat_map(|it| manifest.backing_chain(it)).map(|it| &it.name));
    let mapping = admission::mapping(host, manifest, &[], &mut Vec::new());
    let items = manifest.items.iter().filter(|it| !it.writable && it.local().is_some());
    items
        .filter(|it| !backings.contains(&it.name) && !point.shared.contains(&it.name))
        .map(|item| {
            let mapped = || {
                let path = mapping.path(item.path());
                paths::resolve(&path).unwrap_or(path)
            };
            (item.name.clone(), point.loaded.get(&item.name).cloned().unwrap_or_else(mapped))
        })
        .collect()
}

/// Rewrites a point so that it boots with the kept versions of the files that later rounds have replaced.
pub(super) fn follow_renames(
    host: &Host,
    point: &mut Point,
    renamed: &BTreeMap<PathBuf, PathBuf>,
) -> Result<(), Failure> {
    point.loaded = loaded(host, point);
    for (name, path) in point.loaded.clone() {
        let Some(file) = renamed.get(&path) else { continue };
        let new = Path::new(&name).with_file_name(file.file_name().unwrap_or_default());
        let manifest = &mut point.described.manifest;
        let Some(item) = manifest.items.iter_mut().find(|it| it.name == name) else { continue };
        let directories = [(PathBuf::from(&name), new.clone())].into();
        let mapping = Mapping { directories, ..Mapping::default() };
        let old = manifest.persistent_xml.clone().unwrap_or_default();
        let mut text = Rewrite { mapping, ..Rewrite::default() }.apply(&old)?;
        // A pool's volume is not named by its path.
        if let Some(target) =
            item.target.as_ref().filter(|_| text == old && item.role == Role::Media)
        {
            text = rewrite::put_on_file(&text, target, &new)?;
        }
        item.name = new.to_string_lossy().into();
        point.loaded.remove(&name);
        point.loaded.insert(item.name.clone(), file.clone());
        manifest.persistent_xml = Some(text);
    }
    Ok(())
}

/// The times of the points that boot with a file. One whose description is unreadable may.
fn users(host: &Host, history: &History, file: &Path) -> BTreeSet<u64> {
    let uses = |earlier: &&Earlier| {
        let is_it = |path: &PathBuf| earlier.renamed.get(path).unwrap_or(path) == file;
        earlier.read(&LocalFiles).map_or(true, |point| loaded(host, &point).values().any(is_it))
    };
    history.points.iter().filter(uses).map(|it| it.time_ms).collect()
}

/// Leaves a file to the points of any VM that need it. False if none does.
pub(crate) fn adopt(host: &Host, file: &Path) -> io::Result<bool> {
    let histories = &host.records.histories;
    for vm in histories.vms() {
        let users = users(host, &histories.get(vm), file);
        if !users.is_empty() {
            host.target(vm).change(|history| drop(history.media.insert(file.into(), users)))?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Call it before the file that was at `path`, and is at `aside` now, goes. Can be repeated.
pub(crate) fn keep_version(host: &Host, path: &Path, aside: &Path) -> io::Result<()> {
    let (histories, Stamp { inode, .. }) = (&host.records.histories, stamp_at(aside)?);
    let (name, mut is_needed) = (paths::sibling(path, "", &format!("{MARK}{inode}")), false);
    for vm in histories.vms() {
        let history = histories.get(vm);
        let mut users = users(host, &history, path);
        users.retain(|time| {
            history.points.iter().any(|it| it.time_ms == *time && it.description.exists())
        });
        is_needed |= history.media.contains_key(&name) || !users.is_empty();
        if !users.is_empty() {
            host.target(vm).change(|history| {
                for point in history.points.iter_mut().filter(|it| users.contains(&it.time_ms)) {
                    point.renamed.insert(path.into(), name.clone());
                }
                history.media.insert(name.clone(), users);
            })?;
        }
    }
    if is_needed { LocalFiles.link(aside, &name) } else { Ok(()) }
}

/// The files whose points are gone. Does not touch the disk.
pub(crate) fn due(host: &Host, vm: VmId) -> Vec<PathBuf> {
    let history = host.records.histories.get(vm);
    let is_due = |users: &BTreeSet<u64>| {
        !seal::is_pending(host, vm) && history.points.iter().all(|it| !users.contains(&it.time_ms))
    };
    history.media.iter().filter(|(_, users)| is_due(users)).map(|(file, _)| file.clone()).collect()
}

/// Deletes the files that no point needs any more. The caller has the VM's turn.
pub(crate) fn release(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    let (records, mut spare) = (&host.records, due(host, vm));
    if spare.is_empty() || records.hide_uses() {
        return Ok(());
    }
    let all = spare.clone();
    // The VM may have the file again.
    if let Some(mut replica) = records.replicas.get(vm) {
        replica.brought.extend(spare.extract_if(.., |file| replica.needs.contains(file)));
        records.replicas.put(vm, &replica)?;
    }
    storage::release(host, connection, vm, spare)?;
    let adopted_again = |file: &PathBuf| !due(host, vm).contains(file);
    let done = Vec::from_iter(all.into_iter().filter(|file| !adopted_again(file)));
    host.target(vm).change(|history| history.media.retain(|file, _| !done.contains(file)))?;
    Ok(host.target(vm).sweep()?)
}

/// Empties the CD-ROM drives whose images this host does not have, with a warning for each.
pub(crate) fn eject_missing(
    host: &Host,
    connection: &Connect,
    described: &mut Described,
) -> Result<Vec<Finding>, Failure> {
    let manifest = &mut described.manifest;
    let mapping = admission::mapping(host, manifest, &Pool::all(connection)?, &mut Vec::new());
    let (mut findings, mut text) =
        (Vec::new(), manifest.persistent_xml.clone().unwrap_or_default());
    let missing = manifest.items.extract_if(.., |item| {
        item.role == Role::Media
            && item.target.is_some()
            && item.local().is_some()
            && mapping.path(item.path()).try_exists().is_ok_and(|exists| !exists)
    });
    for item in missing {
        let target = item.target.unwrap_or_default();
        text = eject(&text, &target)?;
        findings.push(Finding::warning(
            "media-missing",
            format!("{} is missing here, so the drive {target} will be empty", item.name),
            "if the guest needs it, copy it here and insert it with `virsh change-media`",
        ));
    }
    manifest.persistent_xml = Some(text);
    Ok(findings)
}

fn eject(text: &str, target: &str) -> Result<String, Failure> {
    use crate::libvirt::api::xml::{self, Query};
    let (document, mut ejected) = (xml::parse(text)?, text.to_owned());
    let drives = document.root_element().all("devices/disk").into_iter();
    let drives = drives.filter(|it| it.attribute_at("target", "dev") == Some(target));
    let parts = drives.flat_map(|drive| drive.children());
    let sources = parts.filter(|it| it.has_tag_name("source") || it.has_tag_name("backingStore"));
    sources.rev().for_each(|it| ejected.replace_range(it.range(), ""));
    Ok(ejected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_drive_is_emptied() {
        let drive = |source: &str, target: &str| {
            format!("<disk device='cdrom'>{source}<target dev='{target}'/></disk>")
        };
        let domain = |first: &str| {
            let drives = drive(first, "sda") + &drive("<source file='/b'/>", "sdb");
            format!("<domain><devices>{drives}</devices></domain>")
        };
        assert_eq!(
            eject(&domain("<source file='/a'/><backingStore/>"), "sda").unwrap(),
            domain("")
        );
    }
}
