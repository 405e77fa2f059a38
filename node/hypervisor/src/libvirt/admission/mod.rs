//! The destination's decision about a VM: whether it can run here, and what happens to each of its files.
//!
//! The same decision answers `plan` and opens every migration. It changes nothing on the host.

mod allowed;
pub(super) mod boot;
mod boot_only;
pub(super) mod confinement;
mod devices;
mod files;
pub(super) mod home;
mod occupant;
mod ports;
pub(super) mod presence;
pub(super) mod replicas;
mod space;
mod substitutes;
mod way_back;

#[cfg(test)]
mod tests;

use std::{
    cell::OnceCell,
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
};

use virt::{connect::Connect, error::ErrorNumber, sys};

use self::{allowed::Allowed, files::Destination, replicas::Earlier};
use crate::libvirt::activity::phase::{Phase, Work};
use crate::{
    VmId,
    files::paths,
    libvirt::{
        api::{calls, domain::id_of, domain_xml, failure::Failure, raw, xml},
        confine::Inspector,
        disks::overlay,
        host::{
            Host, autostart, host_checks,
            residents::{self, Freshness},
        },
        needs::{
            self, Manifest, machine, networks, placement::Action, pools::Pool, residents::Use,
            rewrite::Rewrite, volumes::Volume,
        },
        records::arrival::Arrival,
    },
    preflight::{Assessment, Disposition, FileDecision, Finding, MachineType, Mapping},
};

pub(super) use self::{
    files::in_use,
    occupant::{list_overlays, unlisted},
};

pub(super) struct Decision {
    pub(super) assessment: Assessment,
    /// One for each item of the manifest.
    pub(super) actions: Vec<Action>,
    pub(super) rewrite: Rewrite,
    /// Directories to create for console logs and sockets.
    pub(super) directories: Vec<PathBuf>,
    pub(super) inspector: Inspector,
    /// What would keep the VM from booting here, although it can arrive.
    boot: Vec<Finding>,
    /// In a round: why this host would refuse the VM's definition, although it takes the data.
    pub(super) unbootable: Vec<Finding>,
    /// Whether the VM gets its ties to this host back.
    pub(super) comes_home: bool,
    /// The volumes that it then has in place of files.
    pub(super) volumes: Vec<Volume>,
}

pub(super) fn decide(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
) -> Result<Decision, Failure> {
    let freshness = if manifest.is_round() { Freshness::Recent } else { Freshness::Now };
    let decision = decide_with(host, connection, manifest, Proof::of(manifest), freshness)?;
    host.assessed.note(manifest, &decision.assessment);
    Ok(decision)
}

/// What [`decide`] would find, for one of the many VMs of a survey.
pub(super) fn forecast(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
) -> Result<Assessment, Failure> {
    let decision = decide_with(host, connection, manifest, Proof::of(manifest), Freshness::Recent)?;
    host.assessed.note(manifest, &decision.assessment);
    Ok(decision.assessment)
}

/// What shows that this host can provide a VM's virtual hardware.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// libvirt's capabilities, since a migration cannot wait for a trial.
    Capabilities,
    /// A boot trial, which the caller sees to.
    Trial,
}

impl Proof {
    fn of(manifest: &Manifest) -> Self {
        if manifest.is_round() { Self::Trial } else { Self::Capabilities }
    }
}

fn decide_with(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    proof: Proof,
    freshness: Freshness,
) -> Result<Decision, Failure> {
    let mut decision = examine(host, connection, manifest, proof, freshness)?;
    if manifest.is_round() && !decision.assessment.passes() {
        decision =
            boot_only::decide_data(host, connection, manifest, freshness)?.unwrap_or(decision);
    } else if !decision.assessment.passes() {
        decision.assessment.allows_restart |=
            boot_only::allows_restart(host, connection, manifest, freshness)?;
    }
    Ok(decision)
}

fn examine(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    proof: Proof,
    freshness: Freshness,
) -> Result<Decision, Failure> {
    let pools = Pool::all(connection)?;
    let arrivals = host.records.other_arrivals(manifest.vm);
    let mut findings = manifest.findings.clone();
    findings.extend(host.records.blockers(manifest.vm));
    findings.extend(clash(host, connection, manifest, &arrivals)?);
    let mut live_only = Vec::new();
    if manifest.run.is_some() {
        live_only.extend(host_checks::check_name(connection, &manifest.name)?);
        findings.extend(live_only.clone());
    }
    let mut rewrite =
        Rewrite { mapping: mapping(host, manifest, &pools, &mut findings), ..Rewrite::default() };

    let volumes = home::adapt(host, manifest, &mut rewrite, &mut findings)?;
    let offered = host.emulators.get(connection)?;
    let substitutes = substitutes::adapt(&offered, manifest, &mut rewrite)?;
    findings.extend(substitutes.changes);
    let own = home::of_returning(host, manifest).and_then(|it| it.ties);
    let (mapping, comes_home) = (rewrite.mapping.clone(), own.is_some());
    let (inspector, settings) =
        (confinement::inspector(host, connection, manifest, freshness)?, host.settings());
    let mut refusals = confinement::review(&inspector, manifest, &rewrite)?;
    if inspector.enforces() && !refusals.is_empty() {
        let assessment = Assessment {
            findings: distinct([findings, refusals].concat()),
            fingerprint: fingerprint(host, manifest),
            ..Assessment::default()
        };
        let actions = manifest.items.iter().map(|_| Action::Blocked).collect();
        return Ok(Decision {
            assessment,
            actions,
            rewrite,
            directories: Vec::new(),
            inspector,
            boot: Vec::new(),
            unbootable: Vec::new(),
            comes_home,
            volumes,
        });
    }
    let own_directories = own.iter().flat_map(|it| it.directories.keys());
    let writable = Vec::from_iter(settings.directories.iter().chain(own_directories).cloned());
    let allowed = Allowed::new(manifest, &pools, &writable);
    let earlier = Earlier::of(host, manifest.vm, &pools);
    let destination = Destination {
        earlier: &earlier,
        manifest,
        mapping: &mapping,
        allowed: &allowed,
        provenance: &host.records.provenance,
        digests: &host.digests,
        find_uses: &|| {
            // A round may replace the file that it asks about.
            let freshness = if manifest.is_round() { Freshness::Now } else { freshness };
            uses(host, connection, manifest.vm, freshness).map_err(|failure| failure.to_string())
        },
        uses: OnceCell::new(),
        arrivals: &arrivals,
        tested: host.records.read_by_copies().map(|(_, file)| file).collect(),
        is_at_work: !manifest.is_round()
            && matches!(
                host.activity.phase(manifest.vm),
                Phase::Working(Work::Round | Work::CleanUp | Work::Retirement)
            ),
        has_hidden_uses: host.records.hide_uses(),
    };
    let (mut actions, mut migration_only) = (Vec::new(), Vec::new());
    for item in &manifest.items {
        let before = findings.len();
        let restored = if manifest.is_round() { &[] } else { &volumes[..] };
        let at_home = home::decide(host, connection, manifest, restored, item, &mut findings);
        actions.push(at_home.unwrap_or_else(|| destination.decide(item, &mut findings)));
        if item.is_device() && item.writable {
            migration_only.extend_from_slice(&findings[before..]);
        }
    }
    for (refusal, spares_replica) in
        confinement::review_actions(&inspector, manifest, &rewrite, &actions)
    {
        migration_only.extend((spares_replica && inspector.enforces()).then(|| refusal.clone()));
        refusals.push(refusal);
    }
    if inspector.enforces() {
        findings.append(&mut refusals);
    }
    replicas::use_replica(host, manifest, &mapping, &mut actions, &mut findings);
    if settings.confinement.min_retention.is_none() && manifest.is_round() {
        space::count_as_free(&mut actions, |filesystem| host.records.reclaimable(filesystem));
    }
    let free_bytes = space::check(&mut actions, &arrivals, &mut findings);

    let mut directories = Vec::new();
    let waiting = host.waiting_boots.others(connection, manifest.vm)?;
    let parsed = boot::parse_all(&waiting)?;
    // A recovered VM boots from its persistent definition.
    let skipped =
        if manifest.is_round() { manifest.definitions().count().saturating_sub(1) } else { 0 };
    for (index, text) in manifest.definitions().enumerate().skip(skipped) {
        let has_memory = index == 0 && manifest.live_xml.is_some() && !manifest.is_round();
        let text = if has_memory { rewrite.apply(text)? } else { rewrite.apply_for_boot(text)? };
        let document = xml::parse(&text)?;
        let (domain, running) = (document.root_element(), has_memory && manifest.run.is_some());
        let destination = machine::Destination {
            connection,
            site: &settings.site,
            may_change_machine: mapping.machine == MachineType::Nearest,
            processor: offered.processor.as_deref(),
            has_trial: proof == Proof::Trial,
            waiting: &boot::roots(&parsed),
        };
        let mut of_machine = destination.check(domain, manifest, has_memory)?;
        of_machine.extend(substitutes.live.iter().filter(|_| has_memory).cloned());
        migration_only.retain(|it| !of_machine.contains(it));
        migration_only.extend(of_machine.iter().filter(|_| has_memory).cloned());
        live_only.retain(|it| !of_machine.contains(it));
        live_only.extend(of_machine.iter().filter(|_| running).cloned());
        findings.extend(of_machine);
        findings.extend(devices::check(connection, domain));
        findings.extend(rewrite.adapt_consoles(
            domain,
            &manifest.addresses,
            &host.settings().addresses,
        ));
        for directory in devices::missing_directories(domain) {
            let is_own =
                own.iter().flat_map(|it| &it.logs).any(|it| it.parent() == Some(&directory));
            match if is_own { Ok(directory) } else { allowed.console_directory(&directory) } {
                Ok(directory) => directories.push(directory),
                Err(finding) => findings.push(finding),
            }
        }
    }

    let persistent =
        manifest.persistent_xml.as_deref().map(|text| rewrite.apply(text)).transpose()?;
    let boot = persistent.map(|text| boot::check(&text, &waiting)).transpose()?.unwrap_or_default();
    let boot = [boot, substitutes.boot].concat();

    // A shut-off VM's images are copied with their snapshots.
    let blocks_boot =
        |it: &Finding| it.blocks && !live_only.contains(it) && it.code != "snapshots-lost";
    let mut assessment = Assessment {
        allows_restart: !findings.iter().any(blocks_boot) && boots_with_its_disks(manifest),
        segments: networks::segments(manifest, &mapping, &rewrite.wirings),
        way_back: way_back::check(&host.settings(), manifest).into_iter().collect(),
        free_bytes,
        migration_only,
        fingerprint: fingerprint(host, manifest),
        ..Assessment::default()
    };
    for (item, action) in manifest.items.iter().zip(&actions) {
        let placement = action.placement();
        let replica = placement.is_some_and(|placement| placement.replica.is_some());
        let untracked = manifest.protection.as_ref().and_then(|it| it.untracked.get(&item.name));
        assessment.compared_bytes += untracked.filter(|_| replica).unwrap_or(&0);
        assessment.files.push(FileDecision {
            source: item.name.clone(),
            destination: match action {
                Action::Restore(volume) => volume.name.clone(),
                _ => mapping.path(item.path()).to_string_lossy().into_owned(),
            },
            disposition: match action {
                Action::Shared => Disposition::Shared,
                Action::Identical(_) | Action::Unneeded => Disposition::Identical,
                Action::Comparing => Disposition::Comparing,
                Action::Copy(_) | Action::Restore(_) => Disposition::Copy,
                Action::Blocked => Disposition::Blocked,
            },
            writable: item.writable,
            bytes: match action {
                // Nothing tells how much differs.
                Action::Restore(_) => manifest.data_bytes(item),
                _ => placement.map_or(0, |placement| placement.bytes),
            },
            filesystem: placement.and_then(|placement| Some(placement.filesystem?.id)),
            replica,
        });
    }
    let as_warning = |it: Finding| {
        Finding::warning(
            "unconfined",
            format!("confinement would refuse it: {}", it.problem),
            it.fix,
        )
    };
    assessment.unconfined = distinct(refusals).into_iter().map(as_warning).collect();
    assessment.findings = distinct(findings);
    boot::rule_out_restart(&mut assessment, &boot);
    if proof == Proof::Capabilities {
        boot::rule_out_restart(&mut assessment, &boot::known_failures(host, manifest.vm));
    }
    Ok(Decision {
        assessment,
        actions,
        rewrite,
        directories,
        inspector,
        boot,
        unbootable: Vec::new(),
        comes_home,
        volumes,
    })
}

fn distinct(mut findings: Vec<Finding>) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    findings.retain(|it| seen.insert((it.blocks, it.to_string())));
    findings
}

/// False for a VM that writes to a disk that its persistent definition lacks.
fn boots_with_its_disks(manifest: &Manifest) -> bool {
    let written = |text: &String| {
        let disks = domain_xml::describe(text)
            .unwrap_or_default()
            .disks
            .into_iter()
            .filter(|it| it.written);
        BTreeSet::from_iter(
            disks.map(|it| it.source.unwrap_or(it.target).replace(overlay::SUFFIX, "")),
        )
    };
    let live = manifest.live_xml.as_ref().map(written).unwrap_or_default();
    manifest.persistent_xml.as_ref().is_some_and(|text| live.is_subset(&written(text)))
}

/// Everything that the other VMs of this host, and other replicas, have in their chains.
pub(super) fn uses(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    freshness: Freshness,
) -> Result<Vec<Use>, Failure> {
    let residents = residents::others(host, connection, vm, freshness)?;
    let of_residents = residents.iter().flat_map(|it| it.uses()).cloned();
    Ok(of_residents.chain(host.records.replica_uses(vm)).collect())
}

/// The configured mapping, and the directories of pools that have the same name and another path here.
pub(super) fn mapping(
    host: &Host,
    manifest: &Manifest,
    pools: &[Pool],
    findings: &mut Vec<Finding>,
) -> Mapping {
    let settings = host.settings();
    let site = &settings.site;
    let mut mapping =
        settings.mappings.get(site).or(manifest.mappings.get(site)).cloned().unwrap_or_default();
    for theirs in &manifest.pools {
        match pools
            .iter()
            .find(|own| own.name == theirs.name && own.active && own.remote == theirs.remote)
        {
            Some(own) => {
                mapping.directories.extend(theirs.directory.clone().zip(own.directory.clone()))
            }
            None => findings.push(Finding::blocker(
                "pool-missing",
                format!(
                    "storage pool {} is missing, inactive or on another server at the destination",
                    theirs.name
                ),
                "define and start it there (virsh pool-define-as, virsh pool-start)",
            )),
        }
    }
    home::map_paths(host, manifest, pools, &mut mapping);
    mapping
}

fn clash(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    arrivals: &[Arrival],
) -> Result<Option<Finding>, Failure> {
    let Manifest { vm, name, .. } = manifest;
    let namesake = match connection.lookup_domain_by_name(name) {
        Ok(domain) => id_of(&domain) != Some(*vm),
        Err(error) if error.code() == ErrorNumber::NoDomain.into() => false,
        Err(error) => return Err(error.into()),
    };
    if namesake || arrivals.iter().any(|arrival| arrival.name() == name) {
        let problem = format!("the destination already has another VM with the name {name}");
        return Ok(Some(Finding::blocker(
            "name-taken",
            problem,
            "rename one of them (virsh domrename)",
        )));
    }
    let migrated_away = (sys::VIR_DOMAIN_SHUTOFF, sys::VIR_DOMAIN_SHUTOFF_MIGRATED);
    if let Some(domain) = calls::find(connection, *vm)?
        && !host.records.arrivals.contains(*vm)
        && raw::state(&domain)? != migrated_away
    {
        // Without the VM's own name, the VMs of a host that has just returned share one message.
        let other = Some(domain.name()?).filter(|it| it != name);
        let named = other.map(|it| format!(", named {it}")).unwrap_or_default();
        let problem = format!("the destination already has a VM with this UUID{named}");
        return Ok(Some(Finding::blocker(
            "uuid-taken",
            problem,
            "wait if that host has just returned, since it undefines the VMs that were recovered; if this stays and that copy is outdated, remove it there (virsh undefine)",
        )));
    }
    let save = needs::managed_save(name);
    if paths::resolve(&save)?.try_exists()? && manifest.items.iter().all(|item| item.path() != save)
    {
        let problem = format!(
            "the VM would later be restored from {}, an old save at the destination",
            save.display()
        );
        return Ok(Some(Finding::blocker("file-exists", problem, "move that file away")));
    }
    Ok(None)
}

/// Leaves out the live definition, which every attempt changes.
fn fingerprint(host: &Host, manifest: &Manifest) -> u64 {
    let mut hasher = DefaultHasher::new();
    (host.client.connections(), std::process::id(), manifest.run).hash(&mut hasher);
    let lines = manifest.persistent_xml.iter().flat_map(|xml| xml.lines()).map(str::trim);
    let is_mark = |line: &&str| autostart::is_marked(line) || line.ends_with("metadata>");
    lines.filter(|line| !is_mark(line)).for_each(|line| line.hash(&mut hasher));
    manifest.items.iter().for_each(|item| item.name.hash(&mut hasher));
    hasher.finish()
}
