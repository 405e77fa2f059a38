//! Keeps a copy of a disk before a round replaces most of its data, because the replica may be the last good copy.
//!
//! Invariant: without room for that copy, the round fails and the recovery point stays.

use std::io;

use super::{Description, Held, Item, Point, Replica, ReplicaHost, Target, record::top_of};
use crate::{
    names::{self, delta_of},
    ranges::{length, overlap},
    storage::{Files, Images, Layer, at},
};

/// A guest that rewrites less than this in one round is only at work on a small disk.
const LEAST_WRITTEN_BYTES: u64 = 64 << 20;
/// A disk such as swap is replaced again and again.
const MOST_COPIES: usize = 2;

impl<H: ReplicaHost> Target<'_, H> {
    /// Call it before `new` replaces the replica's point, whose deltas are complete. Can be repeated.
    pub(super) fn keep_replaced(
        self,
        replica: &mut Replica<H::Schema>,
        new: &Point<H::Schema>,
    ) -> io::Result<()> {
        let Some(old) = replica.sound_point(self.files()).cloned() else { return Ok(()) };
        let left_out = &old.described.blank() | &new.described.blank();
        for held in old.disks.iter().filter(|it| !left_out.contains(&it.name)) {
            let Some(next) = new.disks.iter().find(|it| it.file == held.file) else { continue };
            let (own, is_compared) = (old.layer(held)?, replica.doubted.contains(&held.file));
            let cut_off = new.item(next)?.size()..old.item(held)?.size();
            if self.is_mostly_replaced(&own, cut_off, is_compared)? {
                self.keep_copy(replica, held, &own, old.captured_at_ms)?;
            }
        }
        Ok(())
    }

    /// `is_compared`: the changes were not tracked, so it may be another disk altogether. Then only the image's own data
    /// counts, since an overlay that was created anew still shows its backing images.
    fn is_mostly_replaced(
        self,
        own: &Layer,
        cut_off: std::ops::Range<u64>,
        is_compared: bool,
    ) -> io::Result<bool> {
        let (files, images, delta) = (self.files(), self.images(), delta_of(&own.file));
        let least = if is_compared { 1 } else { LEAST_WRITTEN_BYTES };
        // Zeros take no space in a delta, so only its tables can tell.
        let mut changed =
            if files.try_exists(&delta)? { images.present(&delta)? } else { Vec::new() };
        changed.retain(|it| cut_off.is_empty() || it.end <= cut_off.start);
        changed.extend(Some(cut_off).filter(|it| !it.is_empty()));
        if length(&changed) < least {
            return Ok(false);
        }
        let data = match is_compared {
            true => images.data(own, true)?,
            false => images.data(&top_of(files, own), false)?,
        };
        let replaced = length(&overlap(&changed, &data));
        Ok(replaced >= least && replaced > length(&data) / 2)
    }

    /// The first copy stays until an operator deletes it. The last gives way to one with at least half as much data.
    fn keep_copy(
        self,
        replica: &mut Replica<H::Schema>,
        held: &Held,
        own: &Layer,
        time_ms: u64,
    ) -> io::Result<()> {
        let (files, images) = (self.files(), self.images());
        let (top, kept) = (top_of(files, own), names::dated(&held.path, "kept", time_ms));
        let bytes = images.flattened_bytes(&top)?;
        let mut copies = replica.kept.get(&held.path).cloned().unwrap_or_default();
        copies.retain(|it| *it != kept && files.exists(it));
        let outdated = copies.split_off(copies.len().min(MOST_COPIES - 1));
        if outdated.iter().any(|it| bytes < files.allocated(it) / 2) {
            return Ok(());
        }
        if !files.try_exists(&kept)? {
            let partial = Layer::new(&names::partial(&own.file), &own.format);
            self.make_room_for_copy(&partial.file, bytes)?;
            let copied = images.flatten(&[top], &partial).and_then(|()| files.sync(&partial.file));
            if let Err(error) = copied.and_then(|_| files.rename(&partial.file, &kept)) {
                return files.remove([&partial.file]).and(Err(at(&kept)(error)));
            }
            tracing::warn!(
                "most of {} of {} has been replaced; its last recovery point is kept as {}",
                held.name,
                replica.name,
                kept.display()
            );
        }
        files.remove(&outdated)?;
        copies.push(kept);
        replica.kept.insert(held.path.clone(), copies);
        self.put(replica)
    }
}
