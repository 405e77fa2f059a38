//! Puts protected VMs back as their operators made them, and estimates what their replicas lack.

use std::{path::Path, sync::Arc, thread};

use virt::{connect::Connect, domain::Domain};

use super::{Replication, agent, capture, merge, seal, tracking, unmerged};
use crate::{
    VmId,
    libvirt::{
        activity::phase::{Phase, Work},
        api::{
            calls,
            domain::{definition_of, refuse_if_it_hangs, written},
            failure::Failure,
            link, raw, xml,
        },
        disks::{activation, overlay},
        host::Host,
        needs::{Role, pools::Pool, references},
        records::protection,
        support::lock,
        transfer::batches::leftovers,
    },
};

/// Ends a backup job, merges overlays and removes spare bitmaps. The caller has the VM's turn.
pub(super) fn settle(
    replication: &Replication,
    vm: VmId,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    domain.map(refuse_if_it_hangs).transpose()?;
    domain.map(|domain| leftovers::clean_up(&replication.host, vm, domain)).transpose()?;
    merge::finish_switch(replication, vm, domain)?;
    capture::release(&replication.host, domain, vm)?;
    replication.host.records.check(vm)?;
    if replication.host.activity.unresumed.waited(vm).is_some() {
        // Until its migration is concluded, the source may still take the guest back.
        if replication.host.records.arrivals.contains(vm) {
            return Ok(());
        }
        domain.map(activation::activate).transpose()?;
    }
    if seal::is_pending(&replication.host, vm) {
        seal::soon(&replication.host, vm);
        return Ok(());
    }
    if domain.map(merge::obstacle).transpose()?.flatten().is_some() {
        return Ok(());
    }
    domain.map(|domain| merge::all(replication, vm, domain)).transpose()?;
    unmerged::tidy(&replication.host, vm, domain)?;
    tracking::clean_up(&replication.host, vm, domain)
}

/// Looks at each protected VM that nothing else is working on.
pub(super) fn run(replication: &Arc<Replication>, connection: &Connect) {
    for vm in replication.host.records.protections.vms() {
        agent::thaw_soon(&replication.host, vm);
        if replication.host.activity.is_migrating(vm) {
            continue;
        }
        match needs_settling(&replication.host, connection, vm) {
            Ok(true) => settle_soon(replication, vm),
            Ok(false) => {}
            Err(failure) => {
                crate::retries::failed(format!("examine the protected VM {vm}"), failure)
            }
        }
    }
}

/// Makes one attempt on a thread of its own. After a failure, the next upkeep makes another.
pub(super) fn attempt(
    thread: &str,
    what: String,
    work: impl FnOnce() -> Result<(), Failure> + Send + 'static,
) {
    let own = what.clone();
    let work = move || work().unwrap_or_else(|failure| crate::retries::failed(own, failure));
    if let Err(error) = thread::Builder::new().name(thread.into()).spawn(work) {
        crate::retries::failed(what, error);
    }
}

/// Notes the protected VMs whose replicas may be the last copy of something.
pub(super) fn find_missing(replication: &Replication, connection: &Connect) {
    let host = &replication.host;
    let mut vms = host.records.protections.vms();
    vms.retain(|vm| {
        !host.activity.is_migrating(*vm) && is_missing(host, connection, *vm).unwrap_or(true)
    });
    *lock(&replication.missing) = vms.into_iter().collect();
}

/// Whether a VM, or one of its disks, is gone from this host.
fn is_missing(host: &Host, connection: &Connect, vm: VmId) -> Result<bool, Failure> {
    let record = host.records.protections.get(vm).unwrap_or_default();
    let Some(domain) = calls::find(connection, vm)?.filter(|_| !record.has_lost_disk()) else {
        return Ok(true);
    };
    if record.images(false).next().is_some() && record.images(false).all(Path::exists) {
        return Ok(false);
    }
    refuse_if_it_hangs(&domain)?;
    let text = definition_of(&domain)?;
    let pools = Pool::if_named(connection, [text.as_str()].into_iter())?;
    let named = references::of_domain(xml::parse(&text)?.root_element(), &pools);
    Ok(named
        .iter()
        .filter(|it| it.role == Role::Disk)
        .filter_map(|it| it.written_path())
        .any(|path| !path.exists()))
}

fn needs_settling(host: &Host, connection: &Connect, vm: VmId) -> Result<bool, Failure> {
    let record = host.records.protections.get(vm).unwrap_or_default();
    let has_work = matches!(host.activity.phase(vm), Phase::Interrupted(_))
        || !record.overlays.is_empty()
        || tracking::is_due(host, vm, &record);
    let Some(domain) = calls::find(connection, vm)? else { return Ok(has_work) };
    if raw::busy(&domain)?.is_some() {
        return Ok(false);
    }
    if record.scratch.is_empty() {
        measure(host, vm, &domain);
    }
    Ok(has_work || overlay::is_on(&domain)?)
}

/// Settles a protected VM on a thread of its own, since a merge takes time.
pub(crate) fn settle_soon(replication: &Arc<Replication>, vm: VmId) {
    let Some(Ok(turn)) = replication
        .host
        .records
        .protections
        .get(vm)
        .map(|_| replication.host.activity.begin(vm, Work::CleanUp))
    else {
        return;
    };
    let replication = Arc::clone(replication);
    let work = move || {
        let settled = link::open(&replication.host.config.uri).map_err(Failure::from).and_then(
            |connection| settle(&replication, vm, calls::find(&connection, vm)?.as_ref()),
        );
        drop(turn);
        let failure = settled.err().map(|failure| failure.to_string());
        let mut complaints = lock(&replication.complaints);
        match failure {
            Some(failure) if complaints.insert(vm, failure.clone()).as_ref() != Some(&failure) => {
                tracing::warn!(%vm, failure, "cannot clean up after replication; retrying");
            }
            Some(_) => {}
            None => drop(complaints.remove(&vm)),
        }
    };
    // The next upkeep tries again.
    let _ = thread::Builder::new().name("replica-upkeep".into()).spawn(work);
}

/// Estimates what each disk's replica lacks, from the guest's write counters.
pub(super) fn measure(host: &Host, vm: VmId, domain: &Domain) {
    let record = host.records.protections.get(vm).unwrap_or_default();
    let run = protection::run_of(&host.config.run_directory, &record.name);
    let confirmed = record.baselines.first().filter(|_| record.last.is_some());
    let pending = confirmed.map(|baseline| {
        let since =
            |mark: &protection::Mark| mark.written_since(run.as_deref(), |it| written(domain, it));
        let held = baseline.disks.iter().filter(|(_, mark)| !mark.is_blank());
        held.map(|(name, mark)| (name.clone(), coarse(since(mark)))).collect()
    });
    host.estimates.set_pending(vm, pending);
}

/// Rounds up to three significant bits, and to whole MiB. Each new figure is gossiped to all hosts.
fn coarse(bytes: u64) -> u64 {
    let step = (bytes.checked_ilog2().unwrap_or(0).saturating_sub(2)).max(20);
    bytes.checked_next_multiple_of(1 << step).unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_never_below_the_bytes_written() {
        let mib = 1 << 20;
        assert_eq!(
            [0, 1, 7 * mib, 9 * mib, 1000 * mib].map(|it| coarse(it) / mib),
            [0, 1, 7, 10, 1024]
        );
        assert_eq!(coarse(u64::MAX), u64::MAX);
    }
}
