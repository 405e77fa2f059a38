//! Builds the [`Manifest`] of a VM of this host.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use virt::domain::Domain;

use super::{
    Host,
    residents::{self, Freshness},
    ties, volumes,
};
use crate::{
    VmId,
    files::{
        sharing::{self, Probe, Probes},
        signs::Sign,
        status::Filesystem,
    },
    libvirt::{
        api::{
            domain::{may_throttle, next_start},
            domain_xml,
            failure::Failure,
            link, names, snapshots,
            xml::{self, Query},
        },
        config::Storage,
        disks::{bitmaps, overlay},
        needs::{
            Backend, Declared, Item, Manifest, Purpose, Role, Travelling,
            exposure::Exposure,
            hidden, machine, managed_save,
            policy::StoragePolicy,
            pools::Pool,
            references::{self, Reference},
            survey::Survey,
        },
        records::protection::{self, Protection},
    },
    preflight::{Finding, PROBE_SECONDS, Surviving},
    replicas::Terms,
};

/// The same as [`manifest`], for a copy of the disks that a later one may build on.
pub(crate) fn manifest_to_copy(
    host: &Host,
    domain: &Domain,
    vm: VmId,
) -> Result<Manifest, Failure> {
    if !domain.is_active()?
        && let Err(error) = host.records.stopped.begin(vm, host.has_hook())
    {
        tracing::warn!(%vm, %error, "cannot note that it is shut off, so its disks will be compared again");
    }
    manifest(host, domain, vm)
}

/// The manifest without the evidence that [`add_evidence`] adds.
pub(crate) fn manifest(host: &Host, domain: &Domain, vm: VmId) -> Result<Manifest, Failure> {
    // In this order, a start in between cannot go unnoticed.
    let stopped = host.records.stopped.get(vm);
    let (connection, name, run) = (domain.connect()?, domain.name()?, domain.id());
    let log = names::log_file(&name);
    let last_start = run.is_none().then(|| Sign::read(&log).map(|sign| (log, sign))).flatten();
    let is_persistent = domain.is_persistent()?;
    let mut manifest = Manifest {
        vm,
        run,
        stopped: stopped.filter(|_| run.is_none()),
        live_xml: run.map(|_| domain.xml_desc(0)).transpose()?,
        persistent_xml: Some(domain.xml_desc(next_start(domain)?)?),
        items: Vec::new(),
        findings: Vec::new(),
        pools: Vec::new(),
        copy_storage: host.config.storage == Storage::Local,
        may_lose_snapshots: false,
        host_cpu: None,
        processor: None,
        libvirt_version: connection.lib_version()?,
        addresses: host.settings().addresses.clone(),
        mappings: host.settings().mappings.clone(),
        protection: None,
        snapshots: None,
        ties: None,
        checkpoints: bitmaps::foreign_checkpoints(domain)?,
        name,
    };
    let (mut policy, mut findings, mut survey) =
        (StoragePolicy::default(), Vec::new(), Survey::default());
    findings.extend(host.records.blockers(vm));
    for text in manifest.definitions() {
        if let Err(problem) = policy.read(xml::parse(text)?.root_element()) {
            findings.push(Finding::blocker(
                "policy-invalid",
                format!("the VM's policy is invalid: {problem}"),
                "correct it with virsh metadata",
            ));
        }
    }
    // libvirt restores from this file even when it does not report a managed save, as after an arrival.
    let save = managed_save(&manifest.name);
    if run.is_none() && (domain.has_managed_save(0)? || save.try_exists()?) {
        let fix = "start the VM to migrate it live, or set accept-loss='managed-save' in its policy to leave the save behind";
        match connection.save_image_xml_desc(&save.to_string_lossy(), 0) {
            _ if policy.may_lose_managed_save => {
                findings.push(accepted("managed-save-lost", "its managed save"))
            }
            Ok(saved) => {
                manifest.live_xml = Some(saved);
                survey.add(vec![Reference::file(Role::SavedMemory, save, true)], false);
            }
            Err(error) => findings.push(Finding::blocker(
                "managed-save-lost",
                format!("its managed save is unreadable: {}", error.message()),
                fix,
            )),
        }
    }
    if !manifest.checkpoints.is_empty() {
        findings.push(match policy.may_lose_checkpoints {
            true => accepted("checkpoints-lost", "its backup checkpoints"),
            false => Finding::blocker(
                "checkpoints-lost",
                "its backup checkpoints would be lost, so the next backup would be a full one",
                "delete them (virsh checkpoint-delete), or set accept-loss='checkpoints' in its policy",
            ),
        });
    }

    let snapshots = snapshots::read(domain)?;
    let texts =
        manifest.definitions().chain(snapshots.iter().map(|snapshot| snapshot.xml.as_str()));
    let pools = Pool::if_named(&connection, texts)?;
    let mut named_pools = Vec::new();
    for (index, text) in manifest.definitions().enumerate() {
        let document = xml::parse(text)?;
        let root = document.root_element();
        survey.add(references::of_domain(root, &pools), run.is_some() && index == 0);
        if run.is_some() && index == 0 {
            findings.extend(replaced_files(host, &manifest, &mut survey));
            findings.extend(unthrottled(text));
        }
        for warning in hidden::warnings(root) {
            if !findings.contains(&warning) {
                findings.push(warning);
            }
        }
        named_pools
            .extend(root.elements().filter_map(|node| node.attribute("pool")).map(String::from));
    }
    for snapshot in &snapshots {
        survey
            .add(references::of_snapshot(xml::parse(&snapshot.xml)?.root_element(), &pools), false);
    }

    for item in &mut survey.items {
        item.declared = item.target.as_ref().and_then(|target| policy.disks.get(target)).copied();
        if item.writable && item.role == Role::Disk && !item.shareable {
            let own =
                item.local().and_then(|_| Some((item.path().into(), Sign::read(item.path())?)));
            item.rest = last_start.clone().map(|start| [start].into_iter().chain(own).collect());
        }
        let error = survey.errors.iter().find(|(name, _)| *name == item.name);
        if let Some((name, error)) = error.filter(|_| item.declared != Some(Declared::Shared)) {
            let fix = match item.changing && name.ends_with(overlay::SUFFIX) {
                true => "if this lasts, shut the VM down and start it again",
                false => "restore it, or detach it from the VM",
            };
            let problem = format!("the source cannot read {name}: {error}");
            findings.push(Finding::blocker("file-unreadable", problem, fix));
        }
    }
    manifest.pools = pools.into_iter().filter(|pool| named_pools.contains(&pool.name)).collect();
    manifest.items = survey.items;
    manifest.snapshots = snapshots::hardware(&snapshots)?;
    let (mut ties, advice) = ties::of(host, &connection, &manifest, is_persistent)?;
    ties.may_lose_home_writes = policy.may_lose_home_writes;
    findings.extend(advice);
    manifest.ties = Some(ties);
    host.templates.apply(&host.records, &mut manifest);
    Ok(Manifest {
        protection: travelling(host, &manifest),
        findings,
        may_lose_snapshots: policy.may_lose_snapshots,
        ..manifest
    })
}

/// A blocker for each image of a running guest that is no longer the file at its path.
fn replaced_files(host: &Host, manifest: &Manifest, survey: &mut Survey) -> Vec<Finding> {
    let pid = fs::read_to_string(names::pid_file(&host.config.run_directory, &manifest.name));
    let process = Path::new("/proc").join(pid.unwrap_or_default().trim());
    let command = fs::read(process.join("cmdline")).unwrap_or_default();
    if !String::from_utf8_lossy(&command).contains(&manifest.vm.to_string()) {
        return Vec::new();
    }
    // A merge may have closed an overlay just now.
    let replaced = survey
        .compare_with_process(&process)
        .into_iter()
        .filter(|name| !name.ends_with(overlay::SUFFIX));
    replaced.map(|name| Finding::blocker("file-replaced", format!("{name} was replaced while the guest has the earlier file open, so a copy would change its data"), "put the earlier file back, or save the guest's data with `virsh blockcopy --pivot` before it next stops")).collect()
}

fn unthrottled(definition: &str) -> Option<Finding> {
    let policy =
        domain_xml::describe(definition).ok()?.policy.and_then(Result::ok).unwrap_or_default();
    (policy.auto_converge && !may_throttle(definition)).then(|| Finding::warning("throttling-off", "it runs under CPU emulation, where auto-converge can corrupt it, so it is never throttled", "use KVM, or acknowledge this with `lifeboat policy VM --auto-converge no`"))
}

fn accepted(code: &str, what: &str) -> Finding {
    Finding::warning(
        code,
        format!("{what} will not be migrated"),
        "its policy accepts this with accept-loss",
    )
}

/// For a forecast: the VM's own QEMU writes to the image below an overlay, in a merge that a migration waits for.
pub(crate) fn disregard_merges(manifest: &mut Manifest) {
    let tops = manifest.items.iter().filter(|item| item.changing);
    let tops: Vec<PathBuf> = tops.map(|item| item.path().into()).collect();
    for item in &mut manifest.items {
        if tops.contains(&overlay::path(item.path()))
            && let Backend::Local(local) = &mut item.backend
        {
            local.has_writer = false;
        }
    }
}

/// Adds what lets a destination recognise shared storage, identical files and an equal CPU. The manifest is valid
/// for as long as the returned probes are held.
pub(crate) fn add_evidence(
    host: &Host,
    domain: &Domain,
    manifest: &mut Manifest,
    probes: &Probes,
    freshness: Freshness,
) -> Result<Vec<Arc<Probe>>, Failure> {
    let connection = domain.connect()?;
    let host_cpu =
        manifest.definitions().next().map(|text| machine::offered_cpu(&connection, text));
    manifest.host_cpu = host_cpu.transpose()?.flatten();
    if manifest.host_cpu.is_none() {
        manifest.processor.clone_from(&host.emulators.get(&connection)?.processor);
    }
    let residents = match manifest.items.iter().any(|item| item.role == Role::Disk) {
        true => residents::others(host, &connection, manifest.vm, freshness)?,
        false => Vec::new(),
    };
    let mut held = Vec::new();
    for Item { name, backend, writable, shareable, .. } in &mut manifest.items {
        match backend {
            Backend::Local(local) => {
                let probe = local
                    .kind
                    .probe_directory(&local.resolved)
                    .and_then(|directory| probes.get(directory));
                local.probe = probe.as_deref().map(Probe::nonce);
                held.extend(probe);
                local.digest = host.digests.known(&local.resolved, local.stamp);
                let writer = residents.iter().find_map(|other| {
                    other.writes(name.as_ref()).or(other.writes(&local.resolved))
                });
                let on_other_hosts = *shareable && Filesystem::of(&local.resolved)?.networked;
                let unseen = on_other_hosts.then(|| "a VM of another host probably".into());
                local.written_by = writer.map(|name| format!("VM {name}")).or(unseen);
                local.other_writer = local.written_by.clone().filter(|_| *writable);
            }
            Backend::Network { servers, addresses } => *addresses = sharing::addresses(servers),
            Backend::Opaque => {}
        }
    }
    Ok(held)
}

/// Keeps probe files for as long as other hosts may look for them in a check.
pub(crate) fn hold_for_checks(host: &Host, probes: Vec<Arc<Probe>>) {
    host.client.runtime.spawn(async move {
        tokio::time::sleep(std::time::Duration::from_secs(PROBE_SECONDS)).await;
        // Removing them waits for their storage.
        let _ = std::thread::Builder::new().spawn(move || drop(probes));
    });
}

/// What the operator has declared about the VM's storage.
pub(crate) fn exposure(host: &Host, manifest: &Manifest) -> Result<Exposure, Failure> {
    let settings = host.settings();
    let pools = match settings.survives.iter().any(|it| matches!(it, Surviving::Pool(_))) {
        true => Pool::all(&link::open(&host.config.uri)?)?,
        false => Vec::new(),
    };
    Ok(Exposure::of(&settings, manifest, &pools))
}

/// Starts computing the checksums of the named items, and fills in those that are ready by `due`. Returns whether any of
/// them is new.
pub(crate) fn add_digests(
    host: &Host,
    manifest: &mut Manifest,
    names: &[String],
    due: Instant,
) -> Result<bool, Failure> {
    let mut has_new = false;
    for index in 0..manifest.items.len() {
        let (item, within) =
            (&manifest.items[index], due.saturating_duration_since(Instant::now()));
        if !names.contains(&item.name) {
            continue;
        }
        let digest =
            volumes::digest(host, manifest, item, within).map_err(crate::files::at(item.path()))?;
        if let Backend::Local(local) = &mut manifest.items[index].backend {
            has_new |= digest.is_some() && digest != local.digest;
            local.digest = digest;
        }
    }
    Ok(has_new)
}

/// Call it after the manifest's items have changed.
pub(crate) fn renew_protection(host: &Host, manifest: &mut Manifest) {
    let purpose = manifest.purpose();
    manifest.protection =
        travelling(host, manifest).zip(purpose).map(|(it, purpose)| Travelling { purpose, ..it });
}

/// Source: what to tell destinations; `None` for a VM without protection.
fn travelling(host: &Host, manifest: &Manifest) -> Option<Travelling> {
    let vm = manifest.vm;
    let record = host.records.protections.get(vm)?;
    let run = protection::run_of(&host.config.run_directory, &manifest.name);
    let (untracked, is_last_copy) =
        (record.untracked_bytes(manifest, run.as_deref()), record.has_lost_disk());
    let deleted = record.deleted_disks();
    let Protection { terms, obsolete, bitmaps, frozen, .. } = record;
    let (site, name) = (&host.settings().site, &host.settings().host);
    let reversed = terms
        .as_ref()
        .map_or_else(|| Terms::new(site.clone(), name.clone(), 0), |it| it.towards(site, name));
    Some(Travelling {
        reversed,
        pending: host.estimates.pending(vm),
        memory_bytes: host.listed.vm(vm).map_or(0, |known| known.memory),
        purpose: if terms.is_some() { Purpose::Migration } else { Purpose::FullCopy },
        terms,
        obsolete,
        bitmaps,
        frozen,
        untracked,
        is_last_copy,
        deleted,
        templates: manifest.templates(),
    })
}
