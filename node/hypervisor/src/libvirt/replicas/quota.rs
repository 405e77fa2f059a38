//! Limits the space that one site's replicas and recovery points take on this host.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use crate::{
    files::status::allocated_at,
    libvirt::{api::failure::Failure, host::Host, records::replica, transfer::receiver::Receiver},
    preflight::Finding,
    replicas::Terms,
};

/// Refuses a first copy that does not fit. Any round is cut off at the limit, whatever size its source has announced.
pub(super) fn apply(receiver: &Receiver<'_>, site: &str) -> Result<(), Failure> {
    let (host, vm) = (receiver.host, receiver.manifest.vm);
    let Some(quota) = host.settings().confinement.quotas.get(site).copied() else { return Ok(()) };
    // Points that have expired would otherwise go only after a round that they keep from fitting.
    host.target(vm).prune()?;
    let used = used_bytes(host, site);
    let refusal = Finding::blocker(
        "quota-exceeded",
        format!(
            "the round does not fit into the {} MiB that site {site} may use at the destination, of which it has {} MiB",
            quota >> 20,
            used >> 20
        ),
        "raise [confine] quota or lower min_retention there, keep fewer recovery points, or name another host with `protect --to`",
    );
    let placed = receiver.decision.actions.iter().filter_map(|it| it.placement());
    let new = placed.filter(|to| !to.replica.as_ref().is_some_and(|file| file.exists()));
    if new.map(|to| to.bytes).fold(used, u64::saturating_add) > quota {
        return Err(Failure::Blocked(vec![refusal]));
    }
    receiver.channel.limit(quota - used, refusal.to_string());
    Ok(())
}

/// By site.
pub(crate) fn left(host: &Host) -> BTreeMap<String, u64> {
    host.settings()
        .confinement
        .quotas
        .iter()
        .map(|(site, quota)| (site.clone(), quota.saturating_sub(used_bytes(host, site))))
        .collect()
}

fn used_bytes(host: &Host, site: &str) -> u64 {
    let (records, mut files) = (&host.records, BTreeSet::<PathBuf>::new());
    let is_of_site = |source: &Option<Terms>| source.as_ref().is_some_and(|it| it.site == site);
    for one in records
        .replicas
        .vms()
        .into_iter()
        .filter_map(|vm| records.replicas.get(vm))
        .filter(|it| is_of_site(&it.source))
    {
        files.extend(
            one.disk_files().flat_map(|it| [replica::delta_of(it), replica::backlog_of(it)]),
        );
        let held = one.point.iter().flat_map(|point| &point.disks);
        files.extend(held.map(|it| replica::kept_blocks_of(&it.path)));
        files.extend(one.owned.into_iter().chain(one.brought).chain(one.earlier_blocks));
    }
    let histories = records.histories.vms().into_iter().map(|vm| records.histories.get(vm));
    files.extend(
        histories
            .filter(|it| is_of_site(&it.source))
            .flat_map(|it| it.owned.into_iter().chain(it.media.into_keys())),
    );
    files.iter().map(|file| allocated_at(file)).sum()
}
