//! Keeps each VM's [`Home`] record current, and gives the VM back what its definition has lost.
//!
//! Invariant: a VM's ties are durable before it leaves, and before a round describes it to another host.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::Mutex,
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain};

use super::{Host, metadata, switches};
use crate::{
    HypervisorEvent, VmId,
    files::if_present,
    libvirt::{
        api::{
            domain::{DEFINITIONS, definition_of},
            failure::Failure,
            xml::{self, Query},
        },
        disks::overlay,
        durable,
        needs::{IMAGES_DIRECTORY, Manifest, ties::Port},
        records::{
            home::{Home, Lent},
            protection::run_of,
        },
        support::{lock, now_ms},
    },
};

const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long a record outlasts a VM that is not away.
const OUTLASTS_MS: u64 = 30 * DAY_MS;
/// How long what was seen of a VM's ports is good for a recovery.
pub(crate) const IN_PEACE: Duration = Duration::from_secs(300);

/// When each VM's ports were last looked at, and which they were.
#[derive(Default)]
pub(crate) struct Observed(Mutex<BTreeMap<VmId, Sighting>>);

/// Its time, the number of the guest's run, and the ports.
type Sighting = (Instant, Option<u32>, Vec<Port>);

/// Looks at the VM's ports unless that is `fresh` enough, and records its ties.
pub(crate) fn record(
    host: &Host,
    domain: &Domain,
    manifest: &mut Manifest,
    fresh: Duration,
) -> Result<(), Failure> {
    let (vm, run) = (manifest.vm, manifest.run);
    let Some(ties) = manifest.ties.as_mut().filter(|it| !it.is_away()) else { return Ok(()) };
    let is_known = lock(&host.observed.0).get(&vm).is_some_and(|(at, then, ports)| {
        at.elapsed() < fresh
            && (*then, ports) == (run, &ties.ports)
            && ports.iter().all(|it| it.plug.bridge.is_some() || run.is_none())
    });
    if !is_known && !ties.ports.is_empty() {
        let is_managed = ties.manager.is_some();
        for port in &mut ties.ports {
            let seen = port.device.as_ref().and_then(|it| switches::observe(it, is_managed));
            // The rules are gone after a reboot, until the manager is back.
            let had_firewall = port.plug.has_firewall;
            port.plug = seen.unwrap_or_else(|| port.plug.clone());
            port.plug.has_firewall |= had_firewall;
        }
        lock(&host.observed.0).insert(vm, (Instant::now(), run, ties.ports.clone()));
    }
    // The manifest may be from the moment in which a lent definition came or went, so only `keep` ends this.
    ties.is_transient |= host.records.homes.ties(vm).is_some_and(|it| it.is_transient);
    let mut stored = ties.any().then(|| ties.clone());
    for volume in stored.iter_mut().flat_map(|it| &mut it.volumes) {
        (volume.is_overlaid, volume.index) = (false, None);
    }
    let has_autostart = stored.is_some()
        && (domain.autostart()? || manifest.definitions().any(super::autostart::is_marked));
    Ok(host.records.homes.change(vm, |home| {
        // A manager may define a VM that is away, and fail to start it. Its return still needs the earlier ties.
        if run.is_some() || stored.is_some() && home.superseded.is_empty() {
            (home.ties, home.has_autostart) = (stored, has_autostart);
            home.superseded.clear();
        }
        if now_ms().abs_diff(home.seen_at_ms) > DAY_MS {
            home.seen_at_ms = now_ms();
        }
    })?)
}

/// For each VM of this host, now and then and after each change of its definition.
pub(crate) fn keep(host: &Host, domain: &Domain, manifest: &mut Manifest) -> Result<(), Failure> {
    let vm = manifest.vm;
    if host.activity.is_migrating(vm) {
        return Ok(());
    }
    let known = host.records.homes.get(vm).unwrap_or_default();
    let run = run_of(&host.config.run_directory, &manifest.name);
    if run.is_some() && run != known.run {
        // Release 0.3.0 made a copy of each read-only volume.
        let media = manifest.volumes().iter().filter(|it| !it.writable);
        media
            .filter(|_| !host.records.replicas.contains(vm))
            .try_for_each(|it| durable::remove(&it.stand_in))?;
    }
    keep_policy(host, vm, domain)?;
    let is_defined = manifest.ties.as_ref().is_some_and(|it| !it.is_transient);
    if run.is_some() && is_defined && known.lent_definition.is_none() {
        host.records
            .homes
            .change(vm, |it| it.ties.iter_mut().for_each(|it| it.is_transient = false))?;
    }
    if run.is_some() {
        settle(host, vm, domain)?;
    }
    record(host, domain, manifest, IN_PEACE)?;
    Ok(host.records.homes.change(vm, |home| home.run = run)?)
}

/// Gives a VM its policy again, unless somebody has removed that from the running guest.
pub(crate) fn keep_policy(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let _alone = host.policies.lock();
    let (known, name) = (host.records.homes.get(vm).unwrap_or_default(), domain.name()?);
    // A manager may be starting the VM, so a policy belongs to a run only if that was the same before and after the reading.
    let read = || -> Result<_, Failure> {
        let run = || {
            domain.is_active().ok().filter(|it| *it).and(run_of(&host.config.run_directory, &name))
        };
        let (before, policy) = (run(), metadata::element(domain)?);
        Ok((policy, before.filter(|it| run().as_ref() == Some(it))))
    };
    let (mut policy, mut run) = read()?;
    if policy.is_none() && run.is_some() && run == known.policy_run {
        // Another host's record must not bring it back.
        policy = Some(metadata::EMPTY.into());
    } else if policy.is_none() {
        host.policies.note_missing(vm, run.clone());
        if let Some(earlier) = &known.policy {
            metadata::set_element(domain, earlier)?;
            (policy, run) = read()?;
            tracing::info!(
                vm = name,
                "its new definition had no policy, so it has its earlier one again"
            );
            host.subscribers.publish(&HypervisorEvent::Changed(vm));
        }
    }
    let Some(policy) = policy else { return Ok(()) };
    Ok(host.records.homes.change(vm, |home| {
        if home.policy.as_ref() != Some(&policy) {
            (home.policy, home.policy_since_ms, home.seen_at_ms) =
                (Some(policy), now_ms(), now_ms());
        }
        home.policy_run = run;
    })?)
}

/// Lifeboat has brought the VM here, with its policy. Can be repeated.
pub(crate) fn note_arrival(host: &Host, vm: VmId, comes_home: bool) -> io::Result<()> {
    host.records.homes.change(vm, |home| {
        home.policy = home.policy.take().map(|_| metadata::EMPTY.into());
        let Some(ties) = home.ties.as_ref().filter(|_| comes_home) else { return };
        home.superseded.clear();
        home.is_unplugged = ties.ports.iter().any(Port::is_tap);
        home.lent_definition = ties.is_transient.then(Lent::default);
    })
}

/// Does for the taps of a VM that is coming home what its manager does before a start.
pub(crate) fn prepare_ports(host: &Host, vm: VmId) -> io::Result<()> {
    host.records.homes.ties(vm).iter().flat_map(|it| &it.ports).try_for_each(switches::prepare)
}

/// Call it once QEMU has the taps. A failure must not keep the guest paused, and [`settle`] tries again.
pub(crate) fn attach_ports(host: &Host, vm: VmId) {
    let ties = host.records.homes.ties(vm).unwrap_or_default();
    if let Err(error) = ties.ports.iter().try_for_each(switches::attach) {
        tracing::warn!(%vm, %error, "cannot plug its interface in yet");
    }
}

/// Gives a kept disk a second name outside its manager's directory, which the manager deletes after a move of its own.
pub(crate) fn guard_kept_file(host: &Host, vm: VmId, file: &Path) {
    let (images, name) =
        (Path::new(IMAGES_DIRECTORY), file.file_name().unwrap_or_default().display());
    let second = images.join(format!("{vm}-{name}"));
    if host.records.homes.ties(vm).is_none_or(|it| it.manager.is_none())
        || file.starts_with(images)
        || second.exists()
    {
        return;
    }
    if let Err(error) = fs::hard_link(file, &second).and_then(|()| durable::sync(images)) {
        tracing::warn!(%error, "the VM's manager may delete {}, which has no second name in {IMAGES_DIRECTORY}; move it away", file.display());
    }
}

/// Completes the return of a guest that is active: plugs it in, and makes it transient again.
pub(crate) fn settle(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let Some(home) = host.records.homes.get(vm) else { return Ok(()) };
    if home.is_unplugged {
        prepare_ports(host, vm)?;
        home.ties.iter().flat_map(|it| &it.ports).try_for_each(switches::attach)?;
        host.records.homes.change(vm, |it| it.is_unplugged = false)?;
    }
    let run = run_of(&host.config.run_directory, &domain.name()?);
    // Only the definition tells a boot of a temporary overlay.
    if home.lent_definition.is_some_and(|it| run.is_some() && it.run != run)
        && !overlay::is_on(domain)?
    {
        if domain.is_persistent()? {
            let definition = definition_of(domain)?;
            durable::undefine(domain, 0)?;
            // It has stopped in this moment, and would be gone without its manager knowing why.
            if !domain.is_active().unwrap_or(false) {
                return durable::define(&domain.connect()?, &definition).map(drop);
            }
        }
        host.records.homes.change(vm, |it| it.lent_definition = None)?;
    }
    Ok(())
}

/// Defines a transient VM, so that it outlasts its shutdown. It becomes transient again when it next runs here.
pub(crate) fn lend_definition(
    host: &Host,
    domain: &Domain,
    mut manifest: Manifest,
) -> Result<(), Failure> {
    record(host, domain, &mut manifest, Duration::ZERO)?;
    let run = run_of(&host.config.run_directory, &manifest.name);
    host.records.homes.change(manifest.vm, |it| it.lent_definition = Some(Lent { run }))?;
    durable::define(&domain.connect()?, &definition_of(domain)?).map(drop)
}

/// The VMs whose manager keeps them transient, and that have no definition from Lifeboat.
pub(crate) fn transient_vms(host: &Host) -> Vec<VmId> {
    let is_transient =
        |it: Home| it.lent_definition.is_none() && it.ties.is_some_and(|it| it.is_transient);
    let mut vms = host.records.homes.vms();
    vms.retain(|vm| host.records.homes.get(*vm).is_some_and(is_transient));
    vms
}

/// If a guest was undefined while it ran, libvirt writes its definition file again after each snapshot and block job.
/// A restart of libvirtd would load that file as a persistent VM, even if the guest has left by then.
pub(crate) fn remove_stray_definitions(
    host: &Host,
    connection: &Connect,
    departed: Option<VmId>,
) -> Result<(), Failure> {
    let vms = transient_vms(host);
    if vms.is_empty() {
        return Ok(());
    }
    for entry in fs::read_dir(DEFINITIONS)? {
        let file = entry?.path();
        if file.extension().is_none_or(|it| it != "xml") {
            continue;
        }
        let Some(text) = if_present(fs::read_to_string(&file))? else { continue };
        let document = xml::parse(&text).ok();
        let id = document.and_then(|it| it.root_element().text_at("uuid")?.parse().ok());
        if let Some(vm) = id.filter(|vm| vms.contains(vm)) {
            durable::remove_stray_definition(connection, vm, &file, departed == Some(vm))?;
        }
    }
    Ok(())
}

/// Removes the records of VMs that have long been gone. Those that are `away` keep their ties.
pub(crate) fn forget_absent(host: &Host, is_away: impl Fn(VmId) -> bool) -> io::Result<()> {
    lock(&host.observed.0).retain(|vm, _| host.listed.vm(*vm).is_some());
    let absent = host.records.homes.vms().into_iter().filter(|vm| host.listed.vm(*vm).is_none());
    for vm in absent {
        host.records.homes.change(vm, |home| {
            let is_needed =
                home.ties.is_some() && is_away(vm) || host.records.protections.get(vm).is_some();
            if now_ms().saturating_sub(home.seen_at_ms) > OUTLASTS_MS && !is_needed {
                *home = Home::default();
            }
        })?;
    }
    Ok(())
}
