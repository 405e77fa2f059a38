//! Keeps each disk that its source seems to have lost, where no round will compare it with the replica.
//!
//! A round that does compare it measures what it replaces, and [keeps the disk](lifeboat_replica::target) by that.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lifeboat_replica::{storage::Layer, target::no_space};

use crate::{
    files::{
        at, chain, image,
        local::LocalFiles,
        paths,
        status::{Filesystem, stamp_at},
    },
    libvirt::{
        needs::{Item, Kind, Manifest},
        records::replica::{Held, Replica, delta_of},
    },
};

/// Copies such disks, so that the replica may change. `compared`: the replica files that this round will update.
pub(super) fn keep(replica: &Replica, manifest: &Manifest, compared: &[&Path]) -> io::Result<()> {
    for (held, item, kept) in lost_disks(replica, manifest, compared) {
        // A link from an earlier attempt would change with the replica.
        if kept.try_exists()? && stamp_at(&kept)? != stamp_at(&held.file)? {
            continue;
        }
        let partial = paths::partial(&kept);
        let bytes = chain::flattened_bytes(&Layer::new(&held.file, &item.format))?;
        if Filesystem::of(&kept)?.spare_bytes < bytes {
            return Err(no_space(&kept, "to keep a disk that has been replaced"));
        }
        image::flatten(&held.file, &item.format, &partial)
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .map_err(at(&kept))?;
        fs::rename(&partial, &kept)?;
        fs::File::open(paths::directory(&kept))?.sync_all()?;
        tracing::warn!(
            "{} of {} was deleted or replaced; its last recovery point is kept as {}",
            held.name,
            replica.name,
            kept.display()
        );
    }
    Ok(())
}

/// Gives their files a second name, which takes no space, so that the replica may be deleted.
pub(super) fn link(replica: &Replica, manifest: &Manifest) -> io::Result<()> {
    for (held, _, kept) in lost_disks(replica, manifest, &[]) {
        for (file, name) in [(delta_of(&held.file), delta_of(&kept)), (held.file.clone(), kept)] {
            if file.try_exists()? && !name.try_exists()? {
                fs::hard_link(&file, &name).map_err(at(&name))?;
                fs::File::open(paths::directory(&name))?.sync_all()?;
            }
        }
    }
    Ok(())
}

pub(super) fn is_due(replica: &Replica, manifest: &Manifest, compared: &[&Path]) -> bool {
    !lost_disks(replica, manifest, compared).is_empty()
}

/// With the name under which each is kept.
fn lost_disks<'a>(
    replica: &'a Replica,
    manifest: &Manifest,
    compared: &[&Path],
) -> Vec<(&'a Held, &'a Item, PathBuf)> {
    let Some(point) = replica.sound_point(&LocalFiles) else {
        return Vec::new();
    };
    let suffix = format!(".lifeboat-kept-{}", point.captured_at_ms / 1000);
    let with_data = point.disks.iter().filter(|it| !point.described.blank.contains(&it.name));
    let lost = with_data.filter_map(|held| {
        let is_compared = compared.contains(&held.file.as_path());
        let item = point
            .item(held)
            .ok()
            .filter(|it| is_lost(it, &point.described.manifest, manifest, is_compared))?;
        Some((held, item, paths::sibling(&held.path, "", &suffix)))
    });
    lost.collect()
}

/// Whether the source may no longer have what a disk of the recovery point holds.
fn is_lost(old: &Item, then: &Manifest, now: &Manifest, is_compared: bool) -> bool {
    let present = |item: &Item| now.items.iter().find(|it| it.name == item.name);
    let is_deleted = now.protection.as_ref().is_some_and(|it| it.deleted.contains(&old.name));
    // Deleting a snapshot commits the top image into one below it.
    let is_committed = then.backing_chain(old).filter_map(present).any(|it| it.writable);
    let mut chain = then.backing_chain(old).chain((!is_compared).then_some(old));
    // A migration changes every inode.
    is_deleted && !is_committed
        || then.addresses == now.addresses
            && chain.any(|it| present(it).is_some_and(|new| is_another_disk(it, new)))
}

/// A new image may get the inode of the old one. It is then smaller, which no trim makes a qcow2 file.
fn is_another_disk(old: &Item, new: &Item) -> bool {
    old.local().zip(new.local()).is_some_and(|(old, new)| {
        let has_shrunk =
            new.size < old.size / 2 || new.header.is_none() && new.allocated < old.allocated / 2;
        new.kind == Kind::File && (new.stamp.inode != old.stamp.inode || has_shrunk)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::{needs::Backend, records::replica::tests::stored_in};

    #[test]
    fn a_linked_last_copy_leaves_the_point_intact_and_is_copied_before_the_next_round() {
        let top = tempfile::tempdir().unwrap();
        let replica = stored_in(top.path());
        let mut now = replica.point.as_ref().unwrap().described.manifest.clone();
        let Backend::Local(local) = &mut now.items[0].backend else { panic!("the disk is a file") };
        local.stamp.inode += 1;
        let (held, _, kept) = lost_disks(&replica, &now, &[]).remove(0);

        link(&replica, &now).unwrap();
        assert_eq!(
            (replica.damage(&LocalFiles, &[]), fs::read(&kept).unwrap()),
            (None, b"replica".into())
        );
        keep(&replica, &now, &[]).unwrap();
        fs::write(&held.file, "changed").unwrap();
        assert!(fs::read(&kept).unwrap().starts_with(b"replica"));
    }
}
