//! Makes an earlier point the replica's own, for a recovery. The point that the replica had joins the history.
//!
//! If the point is built on the replica, this is a round whose delta has the point's blocks. The work then follows the
//! changes since that point. Any other point is copied in full, unless it is [layered](super::layered) instead.

use std::{collections::BTreeSet, io};

use super::{
    Description, Held, Item, Next, Point, Replica, ReplicaHost, Schema, Selected, Target, no_space,
};
use crate::{
    names::{self, delta_of},
    position::Lineage,
    ranges::union,
    storage::{Files, Images, Layer},
};

impl<S: Schema> Point<S> {
    /// Gives its disks new files, which are named by the `key`, without backing images.
    pub(super) fn describe_as_copy(&mut self, key: u64) -> io::Result<()> {
        for held in &mut self.disks {
            self.described.drop_backing_images(&held.name)?;
            held.file = names::replica_of(&held.path, key);
        }
        self.backings.clear();
        Ok(())
    }
}

impl<H: ReplicaHost> Target<'_, H> {
    /// Whether the replica's own files can become the point's.
    pub(super) fn can_rewind(self, Selected { point, base, .. }: &Selected<H::Schema>) -> bool {
        let replica = self.replica();
        let files =
            |it: &Point<_>| BTreeSet::from_iter(it.disks.iter().map(|held| held.file.clone()));
        let is_alike = |it: &Point<_>| files(it) == files(point) && it.backings == point.backings;
        base.is_none()
            && !replica.is_promoted(self.files())
            && replica.sound_point(self.files()).is_some_and(is_alike)
    }

    /// The VM's replica, or an empty one with its name and terms if it has only earlier points here.
    pub fn recorded(self) -> Replica<H::Schema> {
        self.host.replica(self.vm).unwrap_or_else(|| {
            let history = self.history();
            Replica { name: history.name, source: history.source, ..Replica::default() }
        })
    }

    /// The replica as [`Self::rewind`] makes it, but without files. The `lineage` is random.
    pub fn rewound(
        self,
        selected: &Selected<H::Schema>,
        lineage: Lineage,
    ) -> io::Result<Replica<H::Schema>> {
        let (mut replica, mut point) =
            (self.recorded(), Point { lineage, ..selected.point.clone() });
        if !self.can_rewind(selected) {
            point.describe_as_copy(lineage)?;
        }
        point.disks.iter_mut().for_each(|held| held.stamp = None);
        for (index, held) in point.state.iter_mut().enumerate() {
            (held.file, held.stamp) = (self.state_file(lineage, index), None);
        }
        replica.needs.extend(point.loaded.values().cloned());
        Ok(Replica { point: Some(point), is_discarded: false, ..replica })
    }

    /// The replica must have no backlog.
    pub fn rewind(self, selected: &Selected<H::Schema>, lineage: Lineage) -> io::Result<()> {
        let (mut replica, is_in_place) =
            (self.rewound(selected, lineage)?, self.can_rewind(selected));
        let present = self.replica().point;
        let Some(mut point) = std::mem::replace(&mut replica.point, present) else { return Ok(()) };
        if is_in_place {
            // A delta that a crash leaves behind has blocks that no bitmap covers.
            replica.doubted.extend(point.disks.iter().map(|it| it.file.clone()));
            replica.cursors.clear();
        }
        replica.owned.extend(point.disks.iter().chain(&point.state).map(|it| it.file.clone()));
        self.put(&replica)?;
        for (Held { file, stamp, .. }, stored) in point.state.iter_mut().zip(&selected.point.state)
        {
            self.files().link(&stored.file, file)?;
            *stamp = Some(self.files().stamp(file)?);
        }
        if !is_in_place {
            for (copy, layers) in point.layers()?.iter().zip(&selected.chains) {
                self.images().flatten(layers, copy)?;
            }
            self.seal_or_drop(&replica)?;
        } else if let Err(error) = self.write_deltas(&replica, &point, selected) {
            return self
                .files()
                .remove(point.disks.iter().map(|it| delta_of(&it.file)))
                .and(Err(error));
        }
        self.install(&mut replica, point)?;
        self.change(|history| history.fit(replica.point.as_ref()))?;
        self.merge(&mut replica, Next::Disks)
    }

    /// Also saves the blocks that they will overwrite. Every point reads the same at every step.
    fn write_deltas(
        self,
        replica: &Replica<H::Schema>,
        point: &Point<H::Schema>,
        selected: &Selected<H::Schema>,
    ) -> io::Result<()> {
        for (held, layers) in point.disks.iter().zip(&selected.chains) {
            self.write_overlay(&point.layer(held)?, point.item(held)?.size(), layers)?;
        }
        let layers = point.layers()?;
        if !(Self { chosen_ms: Some(point.time_ms()), ..self })
            .make_room_for_merge(&layers, true)?
        {
            return Err(no_space(&layers[0].file, "to keep the later recovery points"));
        }
        self.bypass(point.time_ms())?;
        self.save(replica, point)
    }

    /// Makes the delta of a `base` read as a chain that ends in the same data.
    pub(super) fn write_overlay(self, base: &Layer, size: u64, chain: &[Layer]) -> io::Result<()> {
        let (delta, undone) = (Layer::qcow2(&delta_of(&base.file)), &chain[..chain.len() - 1]);
        let ranges = undone.iter().map(|it| self.images().present(&it.file));
        let ranges = union(ranges.collect::<io::Result<Vec<_>>>()?.concat());
        self.files().remove([&delta.file])?;
        self.images().create(&delta.file, size, Some(base))?;
        self.images().copy_up(&[&[delta], undone, std::slice::from_ref(base)].concat(), &ranges)
    }
}
