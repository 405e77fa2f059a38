//! Lists a VM's recovery points, and opens one for a test, an export or a recovery.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use super::{media, replacement};
use crate::{
    VmId,
    files::{
        chain,
        local::LocalFiles,
        paths,
        status::{self, Filesystem},
    },
    libvirt::{
        activity::{Turn, phase::Work},
        api::failure::Failure,
        disks::overlay::is_open,
        durable,
        host::Host,
        records::{
            history::Selected,
            replica::{Point, backlog_of},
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
    let listed = host.target(vm).list().into_iter();
    let described = listed.map(|it| PointInfo {
        sequence: it.sequence,
        time_ms: it.time_ms,
        quiesced: it.quiesced,
        together: it.together,
        bytes: it.bytes,
        blank_disks: it.blank,
    });
    described.collect()
}

/// Only with the VM's turn do its images stay as they are.
pub(crate) fn select(host: &Host, vm: VmId, at_ms: u64) -> Result<Selected, Failure> {
    host.records.check(vm)?;
    let mut selected = host.target(vm).select(at_ms)?;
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
        host.target(vm).resume_merge(&mut replica)?;
        if replica
            .disk_files()
            .any(|file| backlog_of(file).exists() && is_open(file).unwrap_or(true))
        {
            return Err(Failure::Refused("a test copy or an export is reading its replica; wait for that, or run `lifeboat recover --test --clean`".into()));
        }
        host.target(vm).merge_backlogs(&mut replica)?;
        replacement::rebase(host, vm, &mut replica)?;
    }
    Ok((turn, select_to_read(host, vm, at_ms)?))
}

/// For a test or an export. It would keep the VM's overlays from being merged into images that it shares.
pub(crate) fn select_to_read(host: &Host, vm: VmId, at_ms: u64) -> Result<Selected, Failure> {
    let selected = select(host, vm, at_ms)?;
    if selected.is_shared(&host.records.histories.get(vm)) {
        let text = "its recovery points are still being copied after its last move; try again when that is complete";
        return Err(Failure::Refused(text.into()));
    }
    Ok(selected)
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
    let before = selected.stamps(&LocalFiles)?;
    drop(turn);
    check_room(&selected)?;
    let mut files = Vec::new();
    for (held, layers) in selected.point.disks.iter().zip(&selected.chains) {
        let file = paths::sibling(&held.path, "", &format!(".lifeboat-export-{}.qcow2", now_ms()));
        let partial = paths::partial(&file);
        chain::flatten(layers, &partial, "qcow2")?;
        if selected.stamps(&LocalFiles).ok().as_ref() != Some(&before) {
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
        if *bytes > filesystem.spare_bytes {
            let directory = paths::directory(&held.file).display();
            return Err(Failure::Refused(format!(
                "a copy of that point needs {} MiB in {directory}; free space there",
                bytes.div_ceil(1 << 20)
            )));
        }
    }
    Ok(())
}
