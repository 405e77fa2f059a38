//! Adds points to a VM's [history](crate::libvirt::records::history).
//!
//! `retention` and `minimum` say which stay, and `media` keeps their read-only files.
//! `prune` removes them, `seal` makes them independent of the replica, `reading` gives access to one, and `reopen` and
//! `rewind` make one the replica's own. Where they cannot, `layered` boots it on overlays, and `sharing` follows that up.

pub(crate) mod layered;
pub(crate) mod media;
pub(crate) mod minimum;
pub(crate) mod prune;
pub(crate) mod reading;
pub(crate) mod reopen;
mod retention;
pub(crate) mod rewind;
pub(crate) mod seal;
pub(crate) mod sharing;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    VmId,
    files::{
        at,
        chain::{self, Layer},
        if_present, paths,
    },
    libvirt::{
        admission::presence,
        host::Host,
        records::{
            history::{Earlier, Form, Reason},
            replica::{Point, Replica, delta_of},
        },
    },
};

/// The highest sequence number of the VM's points on this host.
pub(super) fn last_sequence(host: &Host, vm: VmId) -> Option<u64> {
    let latest = host.records.replicas.get(vm).and_then(|it| it.point?.sequence);
    host.records.histories.get(vm).points.iter().filter_map(|it| it.sequence).chain(latest).max()
}

/// Makes a `new` point of this age the last in sequence. It gets a time of its own, even if the clock was set back.
pub(super) fn number(host: &Host, vm: VmId, replica: &Replica, new: &mut Point, age_ms: u64) {
    new.sequence = new.sequence.max(Some(last_sequence(host, vm).unwrap_or(0).saturating_add(1)));
    // A source must not make its points older than those that they follow.
    let previous = replica.point.as_ref().and_then(|it| it.running_ms);
    new.running_ms = previous.max(Some(host.records.histories.now_ms().saturating_sub(age_ms)));
    let earlier = host.records.histories.get(vm).points.into_iter().map(|it| it.time_ms);
    let taken = BTreeSet::from_iter(earlier.chain(replica.point.as_ref().map(Point::time_ms)));
    // A point with the time of another would take over its files.
    while taken.contains(&new.time_ms()) {
        (new.instant_ms, new.captured_at_ms) = (None, new.captured_at_ms + 1);
    }
}

/// Whether [`save`] writes undo images.
pub(super) fn is_wanted(host: &Host, vm: VmId, replica: &Replica) -> bool {
    replica.source.as_ref().is_some_and(|it| it.retention.count() > 0)
        || !host.records.histories.get(vm).points.is_empty()
        || minimum::applies(host)
}

/// Deletes the points that need the replica.
pub(super) fn drop_dependants(host: &Host, vm: VmId, reason: Reason<'_>) -> io::Result<()> {
    let history = host.records.histories.get(vm);
    if history.independent() == history.points.len() {
        return Ok(());
    }
    host.records.histories.remove(vm, reason, |history| history.fit(None))
}

/// Call it before `new` replaces the replica's point, whose deltas are complete. Can be repeated with larger deltas.
pub(super) fn save(host: &Host, vm: VmId, replica: &Replica, new: &Point) -> io::Result<()> {
    let Some(old) = to_keep(host, vm, replica)? else { return Ok(()) };
    let repeated =
        host.records.histories.get(vm).points.pop().filter(|it| it.time_ms == old.time_ms());
    let earlier = repeated.clone().map_or_else(|| describe(host, vm, old, Form::Undo), Ok)?;
    for held in &old.disks {
        let (item, undo, delta) =
            (old.item(held)?, &earlier.images[&held.file], delta_of(&held.file));
        let size = item.virtual_size().unwrap_or(0);
        if repeated.is_none() {
            chain::create_layer(undo, size)?;
        }
        if delta.try_exists()? {
            let successor = new.disks.iter().find(|it| it.file == held.file);
            let new_size = successor.and_then(|it| new.item(it).ok()?.virtual_size()).unwrap_or(0);
            let mut ranges = Layer::qcow2(&delta).present()?;
            ranges.push(new_size..size);
            chain::copy_up(
                &host.nbd_sockets(),
                &[Layer::qcow2(undo), held.top(&item.format)],
                &ranges,
            )?;
        }
    }
    host.records.histories.change(vm, |history| {
        history.points.extend(repeated.is_none().then_some(earlier));
        history.leads_to = new.time_ms();
    })
}

/// The replica's point, if the history wants it and has no whole copy. Drops the points whose replica was changed,
/// and fails while that cannot be read.
fn to_keep<'a>(host: &Host, vm: VmId, replica: &'a Replica) -> io::Result<Option<&'a Point>> {
    let histories = &host.records.histories;
    if !is_wanted(host, vm, replica) || !histories.is_readable(vm) {
        return Ok(None);
    }
    let history = histories.get(vm);
    let damage = replica.damage(None);
    if history.independent() < history.points.len() {
        presence::require(host, vm, replica)?;
    }
    let latest = replica.point.as_ref().filter(|_| damage.is_none());
    let reason = Reason::Lost(damage.as_deref().unwrap_or("its replica has been replaced"));
    histories.remove(vm, reason, |history| {
        (history.name, history.source) =
            (replica.name.clone(), replica.source.clone().or(history.source.take()));
        history.fit(latest);
    })?;
    let history = histories.get(vm);
    let is_kept = |point: &Point| {
        history.points[..history.independent()].iter().any(|it| it.time_ms == point.time_ms())
    };
    Ok(latest.filter(|it| !it.disks.is_empty() && !is_kept(it)))
}

fn image_of(replica: &Path, time_ms: u64, form: &Form) -> PathBuf {
    let kind = match form {
        Form::Undo => "undo",
        Form::Linked => "linked",
        Form::Whole => "whole",
    };
    paths::sibling(replica, "", &format!(".{kind}-{time_ms}"))
}

/// Records a point's files, and writes all but its images.
fn describe(host: &Host, vm: VmId, point: &Point, form: Form) -> io::Result<Earlier> {
    let time_ms = point.time_ms();
    let file = |suffix: &str| {
        host.config.definitions.with_file_name("points").join(format!("{vm}.{time_ms}.{suffix}"))
    };
    let earlier = Earlier {
        time_ms,
        quiesced: point.quiesced,
        together: point.instant_ms.is_some(),
        images: point
            .disks
            .iter()
            .map(|it| (it.file.clone(), image_of(&it.file, time_ms, &form)))
            .collect(),
        form,
        description: file("point"),
        state: (0..point.state.len()).map(|index| file(&index.to_string())).collect(),
        sequence: point.sequence,
        running_ms: point.running_ms,
        replaced_ms: Some(host.records.histories.now_ms()),
        renamed: BTreeMap::new(),
        has_disk_formats: false,
        blank: point.described.blank.clone(),
    };
    host.records.histories.change(vm, |history| history.owned.extend(earlier.files().cloned()))?;
    let mut point = point.clone();
    for (held, name) in point.state.iter_mut().zip(&earlier.state) {
        link(&held.file, name)?;
        held.file.clone_from(name);
    }
    lifeboat_store::write(&earlier.description, &point, lifeboat_store::PRIVATE)?;
    Ok(earlier)
}

fn link(file: &Path, name: &Path) -> io::Result<()> {
    if_present(fs::remove_file(name))?;
    fs::hard_link(file, name).map_err(at(name))?;
    fs::File::open(paths::directory(name))?.sync_all()
}
