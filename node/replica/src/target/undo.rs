//! Adds the replica's point to the history, before a new one takes its place.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use super::{
    Description, Earlier, Form, Held, Item, Point, Replica, ReplicaHost, Schema, Target,
    history::Reason, record::top_of,
};
use crate::{
    names::delta_of,
    storage::{Files, Images, Layer},
};

impl<H: ReplicaHost> Target<'_, H> {
    /// The highest sequence number of the VM's points on this host. Any thread may call this.
    pub fn last_sequence(self) -> Option<u64> {
        let latest = self.replica().point.and_then(|it| it.sequence);
        self.history().points.iter().filter_map(|it| it.sequence).chain(latest).max()
    }

    /// Makes a `new` point of this age the last in sequence. It gets a time of its own, even if the clock was set back.
    pub(super) fn number(
        self,
        replica: &Replica<H::Schema>,
        new: &mut Point<H::Schema>,
        age_ms: u64,
    ) {
        new.sequence = new.sequence.max(Some(self.last_sequence().unwrap_or(0).saturating_add(1)));
        // A source must not make its points older than those that they follow.
        let previous = replica.point.as_ref().and_then(|it| it.running_ms);
        new.running_ms = previous.max(Some(self.host.running_ms().saturating_sub(age_ms)));
        let earlier = self.history().points.into_iter().map(|it| it.time_ms);
        let taken = BTreeSet::from_iter(earlier.chain(replica.point.as_ref().map(Point::time_ms)));
        // A point with the time of another would take over its files.
        while taken.contains(&new.time_ms()) {
            (new.instant_ms, new.captured_at_ms) = (None, new.captured_at_ms + 1);
        }
    }

    /// Whether the replica's point is kept when another takes its place.
    pub fn keeps_points(self, replica: &Replica<H::Schema>) -> bool {
        replica.source.as_ref().is_some_and(|it| H::Schema::retention(it).count() > 0)
            || !self.history().points.is_empty()
            || self.has_minimum()
    }

    /// Deletes the points that need the replica.
    pub(super) fn drop_dependants(self, reason: Reason<'_>) -> io::Result<()> {
        if !self.history().needs_replica() {
            return Ok(());
        }
        self.remove(reason, |history| history.fit(None))
    }

    /// Call it before `new` replaces the replica's point, whose deltas are complete. Can be repeated with larger deltas.
    pub(super) fn save(
        self,
        replica: &Replica<H::Schema>,
        new: &Point<H::Schema>,
    ) -> io::Result<()> {
        let Some(old) = self.to_keep(replica)? else { return Ok(()) };
        let stays = |held: &Held| new.disks.iter().any(|it| it.file == held.file);
        if !old.disks.iter().all(stays) || !old.backings.iter().all(|it| new.backings.contains(it))
        {
            let reason = Reason::Lost(
                "the VM has other disks now, and the earlier ones could not be copied",
            );
            self.log_deletion(&replica.name, old.time_ms(), reason);
            return self.drop_dependants(reason);
        }
        let repeated = self.history().points.pop().filter(|it| it.time_ms == old.time_ms());
        let earlier = repeated.clone().map_or_else(|| self.describe(old, Form::Undo), Ok)?;
        for held in &old.disks {
            let (size, undo) = (old.item(held)?.size(), &earlier.images[&held.file]);
            if repeated.is_none() {
                self.images().create(undo, size, None)?;
            }
            let delta = delta_of(&held.file);
            if self.files().try_exists(&delta)? {
                let successor = new.disks.iter().find(|it| it.file == held.file);
                let new_size = successor.and_then(|it| new.item(it).ok()).map_or(0, Item::size);
                let mut ranges = self.images().present(&delta)?;
                ranges.push(new_size..size);
                let chain = [Layer::qcow2(undo), top_of(self.files(), &old.layer(held)?)];
                self.images().copy_up(&chain, &ranges)?;
            }
        }
        self.change(|history| {
            history.points.extend(repeated.is_none().then_some(earlier));
            history.leads_to = new.time_ms();
        })
    }

    /// The replica's point, if the history wants it and has no whole copy. Drops the points whose replica was changed,
    /// and fails while that cannot be read.
    pub(super) fn to_keep(
        self,
        replica: &Replica<H::Schema>,
    ) -> io::Result<Option<&Point<H::Schema>>> {
        if !self.keeps_points(replica) || !self.host.is_history_readable(self.vm) {
            return Ok(None);
        }
        let damage = replica.damage(self.files(), &[]);
        if self.history().needs_replica() {
            self.require(replica)?;
        }
        let latest = replica.point.as_ref().filter(|_| damage.is_none());
        let reason = Reason::Lost(damage.as_deref().unwrap_or("its replica has been replaced"));
        self.remove(reason, |history| {
            history.name.clone_from(&replica.name);
            history.source = replica.source.clone().or(history.source.take());
            history.fit(latest);
        })?;
        let history = self.history();
        let kept = &history.points[..history.independent()];
        Ok(latest.filter(|point| {
            !point.disks.is_empty() && kept.iter().all(|it| it.time_ms != point.time_ms())
        }))
    }

    /// Records a point's files, and writes all but its images.
    pub(super) fn describe(self, point: &Point<H::Schema>, form: Form) -> io::Result<Earlier> {
        let (vm, time_ms) = (self.vm, point.time_ms());
        let file =
            |end: &str| self.host.state_directory().join(format!("points/{vm}.{time_ms}.{end}"));
        let images =
            point.disks.iter().map(|it| (it.file.clone(), form.image_of(&it.file, time_ms)));
        let earlier = Earlier {
            time_ms,
            quiesced: point.quiesced,
            together: point.instant_ms.is_some(),
            images: images.collect(),
            form,
            description: file("point"),
            state: (0..point.state.len()).map(|index| file(&index.to_string())).collect(),
            sequence: point.sequence,
            running_ms: point.running_ms,
            replaced_ms: Some(self.host.running_ms()),
            renamed: BTreeMap::new(),
            has_disk_formats: false,
            blank: point.described.blank(),
        };
        self.change(|history| history.owned.extend(earlier.files().cloned()))?;
        let mut point = point.clone();
        for (held, name) in point.state.iter_mut().zip(&earlier.state) {
            self.files().link(&held.file, name)?;
            held.file.clone_from(name);
        }
        self.files().write(&earlier.description, &point).map(|()| earlier)
    }
}
