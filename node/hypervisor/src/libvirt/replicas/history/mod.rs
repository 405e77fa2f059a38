//! Adds points to a VM's [history](crate::libvirt::records::history).
//!
//! `prune` removes them, `seal` makes them independent of the replica, and `reading` gives access to one.

pub(crate) mod minimum;
pub(crate) mod prune;
pub(crate) mod reading;
pub(crate) mod seal;

use std::{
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
        host::Host,
        records::{
            history::{Earlier, Form},
            replica::{Point, Replica, delta_of},
        },
    },
};

/// Call it before `new` replaces the replica's point, whose deltas are complete. Can be repeated with larger deltas.
pub(super) fn save(host: &Host, vm: VmId, replica: &Replica, new: &Point) -> io::Result<()> {
    minimum::check_time(host, vm, replica, new)?;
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

/// The replica's point, if the history wants it and has no whole copy. Drops the points that have lost their replica.
fn to_keep<'a>(host: &Host, vm: VmId, replica: &'a Replica) -> io::Result<Option<&'a Point>> {
    let histories = &host.records.histories;
    let wanted = replica.source.as_ref().map_or(0, |it| it.retention.count());
    let before = histories.get(vm).points.len();
    if wanted + before == 0 && !minimum::applies(host) || !histories.is_readable(vm) {
        return Ok(None);
    }
    let latest = replica.sound_point();
    histories.change(vm, |history| {
        (history.name, history.source) =
            (replica.name.clone(), replica.source.clone().or(history.source.take()));
        history.fit(latest);
    })?;
    let history = histories.get(vm);
    if history.points.len() < before {
        tracing::warn!(
            "earlier recovery points of {} are lost, because something has changed its replica [replica-damaged]",
            replica.name
        );
    }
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
