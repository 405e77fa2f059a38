//! Makes a whole image of the history the replica again, so that a recovery can [rewind](super::rewind) it without a copy.
//!
//! The points that are built on that image then lead to the replica. Every point reads the same at every step.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use super::{
    super::storage,
    link, reading, rewind,
    seal::{self, SEAL},
};
use crate::{
    VmId,
    files::{paths, status::Stamp},
    libvirt::{
        api::failure::Failure,
        host::Host,
        records::{
            history::{Earlier, Form, History, Selected},
            replica::Point,
        },
    },
};

/// Does nothing unless that spares the `chosen` point a copy. The caller has the turn, and has merged the backlogs.
pub(crate) fn run(host: &Arc<Host>, vm: VmId, chosen: &Selected) -> Result<(), Failure> {
    let (histories, chosen_ms) = (&host.records.histories, chosen.point.time_ms());
    // A copy in the background must not see the steps in between.
    let Ok(no_copy) = host.client.open_question(vm, SEAL) else { return Ok(()) };
    let history = histories.get(vm);
    let is_free = !chosen.is_latest && history.shared.is_empty();
    let Some(range) = sharing_an_image(&history, chosen_ms).filter(|_| is_free) else {
        return Ok(());
    };
    let group = &history.points[range];
    let whole = reading::select(host, vm, group[group.len() - 1].time_ms)?;
    if !can_become_replica(&whole, &chosen.point) {
        return Ok(());
    }

    let mut replica = rewind::as_replica(host, vm, &whole)?;
    let Some(mut point) = rewind::stage(host, vm, &mut replica, &whole)? else { return Ok(()) };
    for (held, layers) in point.disks.iter_mut().zip(&whole.chains) {
        link(&layers[0].file, &held.file)?;
        held.stamp = Some(Stamp::read(&held.file)?);
    }
    rewind::keep_present(host, vm, &replica)?;
    let moved = group.iter().map(|it| describe_anew(host, vm, it, &point, &whole.point));
    let moved = moved.collect::<Result<Vec<_>, _>>()?;
    histories.change(vm, |history| {
        history.points.retain(|it| moved.iter().all(|one| one.time_ms != it.time_ms));
        history.points.extend(moved);
    })?;

    let whole_ms = point.time_ms();
    replica.point = Some(Point { merging: true, ..point });
    replica.cursors.clear();
    host.records.replicas.put(vm, &replica)?;
    replica.merge(host, vm, storage::Next::Disks)?;
    if chosen_ms != whole_ms {
        histories.change(vm, |history| {
            history.points.retain(|it| it.time_ms != whole_ms);
            history.leads_to = whole_ms;
        })?;
    }
    drop(no_copy);
    seal::soon(host, vm);
    Ok(())
}

/// The points that are built on the same whole image as this one. That image's own is the last.
fn sharing_an_image(history: &History, time_ms: u64) -> Option<RangeInclusive<usize>> {
    let (points, is_base) = (&history.points, |it: &Earlier| it.form != Form::Undo);
    let index = points.iter().position(|it| it.time_ms == time_ms)?;
    let last = index + points[index..].iter().position(is_base)?;
    let first = points[..index].iter().rposition(is_base).map_or(0, |it| it + 1);
    let is_usable =
        points[last].form == Form::Whole && points[first..=last].iter().all(|it| it.read().is_ok());
    is_usable.then_some(first..=last)
}

/// Release 0.2.0 has stored raw disks as qcow2 images.
fn can_become_replica(whole: &Selected, chosen: &Point) -> bool {
    let paths = |it: &Point| BTreeSet::from_iter(it.disks.iter().map(|held| held.path.clone()));
    let mut disks = whole.point.disks.iter().zip(&whole.chains);
    !whole.is_latest
        && paths(&whole.point) == paths(chosen)
        && disks.all(|(held, layers)| {
            whole.point.item(held).is_ok_and(|it| it.format == layers[0].format)
        })
}

/// An earlier point in terms of the `new` replica, which has no backing images. `whole` is that one as it is stored.
fn describe_anew(
    host: &Host,
    vm: VmId,
    earlier: &Earlier,
    new: &Point,
    whole: &Point,
) -> Result<Earlier, Failure> {
    let (mut moved, old) = (earlier.clone(), earlier.read()?);
    let mut point = old.clone();
    if earlier.form == Form::Undo {
        rewind::describe_as_copy(&mut point, new.lineage)?;
    } else {
        point = Point { state: whole.state.clone(), ..new.clone() };
        moved.form = Form::Linked;
        moved.renamed.clear();
    }
    let images = old.disks.iter().zip(&point.disks);
    moved.images =
        images.map(|(old, new)| (new.file.clone(), earlier.images[&old.file].clone())).collect();
    let name = format!("{vm}.{}.{:016x}.point", earlier.time_ms, new.lineage);
    moved.description = paths::directory(&earlier.description).join(name);
    host.records.histories.change(vm, |it| it.owned.extend([moved.description.clone()]))?;
    lifeboat_store::write(&moved.description, &point, lifeboat_store::PRIVATE)
        .map_err(std::io::Error::from)?;
    Ok(moved)
}
