//! Takes all traces of replication off a VM, for a host that is to go on without Lifeboat.
//!
//! The VM's terms and its replica stay, so protection continues if Lifeboat is installed again.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use virt::domain::Domain;

use super::{Replication, agent, capture, merge};
use crate::{
    VmId,
    files::image,
    libvirt::{
        activity::phase::Work,
        api::{domain::refuse_if_it_hangs, failure::Failure},
        disks::{bitmaps, overlay},
        host::{Host, describe},
        records::protection::Protection,
    },
};

/// A merge that has begun cannot be interrupted.
const TURN_WITHIN: Duration = Duration::from_secs(3600);

/// Ends what holds up a guest: a pause, a freeze and a backup job. Writes to no image. Returns what has failed.
pub(crate) fn release_guest(replication: &Replication, vm: VmId, domain: &Domain) -> Vec<Failure> {
    let host = &replication.host;
    let is_frozen = || host.records.protections.get(vm).is_some_and(|it| it.frozen);
    let thaw = || {
        if is_frozen() {
            agent::thaw(host, Some(domain), vm)?;
        }
        match is_frozen() {
            true => Err(Failure::Refused(
                "its file systems may be frozen, and its agent does not answer; run `virsh domfsthaw`"
                    .into(),
            )),
            false => Ok(()),
        }
    };
    if let Err(failure) = refuse_if_it_hangs(domain) {
        return vec![failure];
    }
    let steps = [
        merge::finish_switch(replication, vm, Some(domain)),
        thaw(),
        capture::release(host, Some(domain), vm),
        bitmaps::forget_checkpoints(domain).map_err(Failure::from),
    ];
    steps.into_iter().filter_map(Result::err).collect()
}

/// Merges the overlays of a VM that lives here, and removes its bitmaps. Returns what has failed.
pub(crate) fn restore_disks(replication: &Replication, vm: VmId, domain: &Domain) -> Vec<Failure> {
    let host = &replication.host;
    let waits = |waited| waited < TURN_WITHIN;
    let _turn = match host.activity.begin_while(vm, Work::Retirement, &Arc::default(), waits) {
        Ok(turn) => turn,
        Err(phase) => return vec![phase.into()],
    };
    let merged = || {
        refuse_if_it_hangs(domain)?;
        if overlay::is_on(domain)? { merge::all(replication, vm, domain) } else { Ok(()) }
    };
    let in_step =
        |step: &'static str| move |failure: Failure| Failure::Refused(format!("{step}: {failure}"));
    let steps = [
        merged()
            .map_err(in_step("it still writes to a temporary overlay, which must not be deleted")),
        remove_bitmaps(host, vm, domain).map_err(in_step(
            "its images may keep dirty bitmaps, with which a snapshot cannot be reverted",
        )),
    ];
    steps.into_iter().filter_map(Result::err).collect()
}

/// Looks into the images too, since the VM's record may be lost.
fn remove_bitmaps(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    refuse_if_it_hangs(domain)?;
    let (manifest, protections) =
        (describe::manifest(host, domain, vm)?, &host.records.protections);
    let record = protections.get(vm);
    if record.is_some() && protections.check(vm).is_ok() {
        protections.change(vm, Protection::stop_tracking)?;
    }
    let Protection { bitmaps: lineages, tracked, lost_checkpoints, .. } =
        record.unwrap_or_default();
    let mut names = BTreeSet::from_iter(lineages.into_iter().map(bitmaps::name));
    names.extend(&lost_checkpoints - &manifest.checkpoints);
    for item in manifest.items.iter().filter(|it| it.writable && it.header().is_some()) {
        names.extend(
            image::stored_bitmaps(item.path())?.into_iter().filter(|it| bitmaps::is_ours(it)),
        );
    }
    names.iter().try_for_each(|name| bitmaps::remove(domain, &manifest, name))?;
    let is_its =
        |path: &Path| manifest.run.is_some() && manifest.items.iter().any(|it| it.path() == path);
    for path in tracked.iter().filter(|it| !is_its(it)) {
        if !bitmaps::strip(path)? {
            return Err(Failure::Refused(format!("{} is in use", path.display())));
        }
    }
    Ok(())
}
