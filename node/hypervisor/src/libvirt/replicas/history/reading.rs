//! Lists a VM's recovery points, and opens one for a test, an export or a recovery.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    io,
    path::PathBuf,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use super::{super::storage, drop_dependants, link, media, seal};
use crate::{
    VmId,
    files::{
        chain, paths,
        status::{self, Filesystem, Stamp, allocated_at},
    },
    libvirt::{
        activity::{Turn, phase::Work},
        api::failure::Failure,
        disks::overlay::is_open,
        durable,
        host::Host,
        needs::{Backend, Role, rewrite},
        records::{
            history::{Form, Reason, Selected},
            replica::{Held, MARK, Point, Replica, backlog_of},
        },
        support::now_ms,
    },
    points::{Holding, PointInfo},
};

/// How long a round may go on before it is interrupted. It resumes afterwards.
const ROUND_ENDS_WITHIN: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

/// Does not touch the disk.
pub(crate) fn holdings(host: &Host) -> Vec<Holding> {
    let records = &host.records;
    let holding = |vm| {
        let (replica, mut history) =
            (records.replicas.get(vm).unwrap_or_default(), records.histories.get(vm));
        history.fit(replica.point.as_ref());
        let times = history
            .points
            .iter()
            .map(|it| it.time_ms)
            .chain(replica.point.as_ref().map(Point::time_ms));
        Holding {
            vm,
            points: BTreeSet::from_iter(times).len(),
            name: if replica.name.is_empty() { history.name } else { replica.name },
            test_age_ms: history.tested_at_ms.map(|at| now_ms().saturating_sub(at)),
            site: history.source.map(|it| it.site),
            copy_bytes: records.copies.get(vm).map(|it| it.memory_bytes),
        }
    };
    let vms = BTreeSet::from_iter([records.replicas.vms(), records.histories.vms()].concat());
    vms.into_iter().map(holding).filter(|it| it.points > 0).collect()
}

pub(crate) fn list(host: &Host, vm: VmId) -> Vec<PointInfo> {
    let (replica, mut history) =
        (host.records.replicas.get(vm).unwrap_or_default(), host.records.histories.get(vm));
    let latest = replica.sound_point();
    history.fit(latest);
    // An undo image is of no use without the next point.
    let mut is_next_usable = true;
    let usable = history.points.iter().rev().filter(|it| {
        is_next_usable = it.has_images() && (it.form != Form::Undo || is_next_usable);
        is_next_usable && Some(it.time_ms) != latest.map(Point::time_ms)
    });
    let earlier = Vec::from_iter(usable).into_iter().rev().map(|it| PointInfo {
        sequence: it.sequence,
        time_ms: it.time_ms,
        quiesced: it.quiesced,
        together: it.together,
        bytes: it.bytes(),
    });
    let latest = latest.map(|it| PointInfo {
        sequence: it.sequence,
        time_ms: it.time_ms(),
        quiesced: it.quiesced,
        together: it.instant_ms.is_some(),
        bytes: it
            .disks
            .iter()
            .map(|held| allocated_at(&held.file) + allocated_at(&backlog_of(&held.file)))
            .sum(),
    });
    earlier.chain(latest).collect()
}

/// Only with the VM's turn do its images stay as they are.
pub(crate) fn select(host: &Host, vm: VmId, at_ms: u64) -> Result<Selected, Failure> {
    host.records.check(vm)?;
    let mut selected = Selected::of(
        &host.records.replicas.get(vm).unwrap_or_default(),
        host.records.histories.get(vm),
        at_ms,
    )?;
    media::follow_renames(host, &mut selected.point, &selected.renamed)?;
    Ok(selected)
}

/// Whatever has the images open when the turn ends keeps rounds from changing them.
pub(crate) fn open(host: &Host, vm: VmId, at_ms: u64) -> Result<(Turn, Selected), Failure> {
    let asked = Instant::now();
    let turn = loop {
        match host.activity.begin(vm, Work::CleanUp) {
            Ok(turn) => break turn,
            Err(_) if asked.elapsed() < ROUND_ENDS_WITHIN => thread::sleep(POLL),
            Err(_) => break host.activity.begin(vm, Work::Start)?,
        }
    };
    if let Some(mut replica) = host.records.replicas.get(vm) {
        replica.resume_merge(host, vm)?;
        if replica
            .disk_files()
            .any(|file| backlog_of(file).exists() && is_open(file).unwrap_or(true))
        {
            return Err(Failure::Refused("a test copy or an export is reading its replica; wait for that, or run `lifeboat recover --test --clean`".into()));
        }
        replica.merge_backlogs(host, vm)?;
        replica.rebase(host, vm)?;
    }
    Ok((turn, select(host, vm, at_ms)?))
}

pub(crate) fn export(host: &Host, vm: VmId, at_ms: u64) -> Result<Vec<PathBuf>, Failure> {
    let _alone = host
        .client
        .open_question(vm, "export a recovery point")
        .map_err(|_| Failure::Busy("being exported"))?;
    let (turn, selected) = open(host, vm, at_ms)?;
    let _marks = selected
        .chains
        .iter()
        .flatten()
        .map(|it| status::mark_used(&it.file))
        .collect::<io::Result<Vec<_>>>()?;
    let before = selected.stamps()?;
    drop(turn);
    check_room(&selected)?;
    let mut files = Vec::new();
    for (held, layers) in selected.point.disks.iter().zip(&selected.chains) {
        let file = paths::sibling(&held.path, "", &format!(".lifeboat-export-{}.qcow2", now_ms()));
        let partial = paths::partial(&file);
        chain::flatten(layers, &partial, "qcow2")?;
        if selected.stamps().ok().as_ref() != Some(&before) {
            durable::remove(&partial)?;
            return Err(Failure::Changed("its replica".into()));
        }
        paths::rename_new(&partial, &file)?;
        files.push(file);
    }
    Ok(files)
}

/// Fails unless a whole copy of the point fits beside it.
pub(crate) fn check_room(Selected { point, .. }: &Selected) -> Result<(), Failure> {
    let mut needed = BTreeMap::<u64, u64>::new();
    for held in &point.disks {
        let (item, filesystem) = (point.item(held)?, Filesystem::of(&held.file)?);
        let data: u64 = point
            .described
            .manifest
            .backing_chain(item)
            .chain([item])
            .filter_map(|it| Some(it.local()?.allocated))
            .sum();
        let bytes = needed.entry(filesystem.id).or_default();
        *bytes += data.min(item.virtual_size().unwrap_or(data));
        if *bytes > filesystem.free_bytes {
            let directory = paths::directory(&held.file).display();
            return Err(Failure::Refused(format!(
                "a copy of that point needs {} MiB in {directory}; free space there",
                bytes.div_ceil(1 << 20)
            )));
        }
    }
    Ok(())
}

/// The replica as [`rewind`] makes it, but without files. Its disks have no backing images.
pub(crate) fn as_replica(host: &Host, vm: VmId, point: &Point) -> Result<Replica, Failure> {
    let (mut point, history) = (point.clone(), host.records.histories.get(vm));
    let (lineage, mut text) = (RandomState::new().hash_one(vm), point.described.text().to_owned());
    let items = &mut point.described.manifest.items;
    for held in &mut point.disks {
        let Some(item) = items.iter_mut().find(|it| it.name == held.name) else { continue };
        (item.backing, item.backing_in_header) = (None, false);
        if let Backend::Local(local) = &mut item.backend
            && let Some(header) = &mut local.header
        {
            (header.backing_file, header.backing_format) = (None, None);
        }
        let target = item.target.clone();
        text = rewrite::drop_backing_images(&text, target.as_deref().unwrap_or_default())?;
        items.retain(|it| it.writable || it.role != Role::Disk || it.target != target);
        (held.file, held.stamp) =
            (paths::sibling(&held.path, ".", &format!("{MARK}{:012x}", lineage >> 16)), None);
    }
    for (index, held) in point.state.iter_mut().enumerate() {
        (held.file, held.stamp) = (storage::state_file(host, vm, lineage, index), None);
    }
    (point.described.manifest.persistent_xml, point.lineage, point.backings) =
        (Some(text), lineage, Vec::new());
    let new = || Replica { name: history.name, source: history.source, ..Replica::default() };
    let mut replica = host.records.replicas.get(vm).unwrap_or_else(new);
    replica.needs.extend(point.loaded.values().cloned());
    Ok(Replica { point: Some(point), is_discarded: false, ..replica })
}

/// Makes a copy of an earlier point the replica's own. The point that this had joins the history. The caller has the turn.
pub(crate) fn rewind(host: &Arc<Host>, vm: VmId, selected: &Selected) -> Result<(), Failure> {
    let mut replica = as_replica(host, vm, &selected.point)?;
    let present = host.records.replicas.get(vm).and_then(|it| it.point);
    let Some(mut point) = std::mem::replace(&mut replica.point, present) else { return Ok(()) };
    replica.owned.extend(point.disks.iter().chain(&point.state).map(|it| it.file.clone()));
    host.records.replicas.put(vm, &replica)?;
    for (held, layers) in point.disks.iter().zip(&selected.chains) {
        chain::flatten(layers, &held.file, &point.item(held)?.format)?;
    }
    for (Held { file, stamp, .. }, stored) in point.state.iter_mut().zip(&selected.point.state) {
        link(&stored.file, file)?;
        *stamp = Some(Stamp::read(file)?);
    }
    // The chosen point needs no replica, and its files are here.
    if let Some(damage) = replica.damage(None) {
        drop_dependants(host, vm, Reason::Lost(&damage))?;
    }
    seal::begin(host, vm, &replica)?;
    replica.point = Some(Point { merging: true, ..point });
    host.records.replicas.put(vm, &replica)?;
    replica.merge(host, vm, storage::Next::Disks)?;
    seal::soon(host, vm);
    Ok(())
}
