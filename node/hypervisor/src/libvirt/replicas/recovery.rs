//! Defines a lost host's VM here, from its replica or on shared storage.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use virt::{connect::Connect, domain::Domain};

use super::{
    at_home, definitions,
    device_state::Offered,
    evidence::{self, CODE, Files, STATE_LOST},
    layered, media, promotion, readable, reading, replacement, seal, storage, trial, unmerged,
    update,
};
use crate::{
    Copy, VmId,
    files::{at, local::LocalFiles},
    libvirt::{
        activity::phase::Work,
        admission::{
            self,
            boot::{self, Circumstances, Recovered},
        },
        api::{
            calls,
            domain::{copy_here, definition_of},
            failure::Failure,
        },
        disks::retired,
        disks::{overlay, staging},
        drill, durable, hold,
        host::{Host, describe, homes, residents::Freshness},
        needs::{Item, Role, policy, pools::Pool, rewrite, volumes::Measures},
        records::{
            arrival::Arrival,
            history::Selected,
            replica::{Described, Layered, Point, Replica},
        },
        support::now_ms,
    },
    preflight::Finding,
    replicas::{Definition, Prospect, Unfinished},
};

struct Plan {
    described: Described,
    replica: Replica,
    machine: Recovered,
    device_state: Vec<Offered>,
    prospect: Prospect,
}

/// What a recovery starts from.
#[derive(Clone)]
struct Basis {
    replica: Replica,
    /// What that has here is disregarded.
    migration: Option<Unfinished>,
    /// Whether the operator has chosen the point.
    is_chosen: bool,
    /// Whether an instance on this host will be undefined first.
    replaces: bool,
}

impl Basis {
    fn latest(host: &Host, vm: VmId) -> Self {
        Self {
            replica: host.records.replicas.get(vm).unwrap_or_default(),
            migration: None,
            is_chosen: false,
            replaces: false,
        }
    }
}

pub(super) fn check(
    host: &Arc<Host>,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
) -> Result<Prospect, Failure> {
    let domain = calls::find(connection, vm)?;
    let copy = domain.as_ref().map(|it| copy_here(it, host.activity.moves.part(vm))).transpose()?;
    let migration = unfinished(
        copy.unwrap_or(Copy::Absent),
        host.activity.arriving().contains(&vm),
        host.records.arrivals.contains(vm),
    );
    match domain.filter(|_| migration == Some(Unfinished::Complete)) {
        Some(domain) => complete_copy(host, vm, &domain, kept),
        None => {
            Ok(plan(host, connection, vm, kept, Basis { migration, ..Basis::latest(host, vm) })?
                .prospect)
        }
    }
}

/// The same for a chosen recovery point.
pub(crate) fn check_at(
    host: &Arc<Host>,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
    at_ms: u64,
    replaces: bool,
) -> Result<Prospect, Failure> {
    let selected = reading::select(host, vm, at_ms)?;
    let mut basis = Basis { is_chosen: true, replaces, ..Basis::latest(host, vm) };
    if !selected.is_latest {
        reading::check_room(&selected)?;
        basis.replica = host.target(vm).rewound(&selected, random_key(vm))?;
    }
    Ok(plan(host, connection, vm, kept, basis)?.prospect)
}

/// A domain that is here before the source's offer `is_accepted` is not the migration's.
fn unfinished(copy: Copy, is_expected: bool, is_accepted: bool) -> Option<Unfinished> {
    match copy {
        Copy::Paused | Copy::ShutOff if is_accepted => Some(Unfinished::Complete),
        Copy::Absent | Copy::Incoming if is_expected => Some(Unfinished::Partial),
        _ => None,
    }
}

fn complete_copy(
    host: &Host,
    vm: VmId,
    domain: &Domain,
    kept: Option<Definition>,
) -> Result<Prospect, Failure> {
    let mut summary =
        definitions::describe(host, domain, describe::manifest(host, domain, vm)?)?.summary;
    // A restart of this host leaves the copy of a running VM shut off.
    let arrival = host.records.arrivals.get(vm);
    let was_active = arrival.as_ref().and_then(Arrival::was_active);
    summary.is_active |= was_active.or(kept.map(|kept| kept.summary.is_active)) == Some(true);
    Ok(Prospect {
        summary,
        data_age_ms: arrival.as_ref().and_then(Arrival::data_age_ms),
        quiesced: false,
        findings: vec![settled_first("a complete")],
        migration: Some(Unfinished::Complete),
        service: policy::service(&definition_of(domain)?),
        point_ms: None,
        together: BTreeSet::new(),
        locks: Vec::new(),
    })
}

fn settled_first(kind: &str) -> Finding {
    let problem = format!("an unfinished migration has left {kind} copy of it on this host");
    Finding::warning("migration-unfinished", problem, "the recovery settles that migration first")
}

fn is_here_already() -> Finding {
    let fix =
        "try again shortly; if the VM's definition there is outdated, remove it (virsh undefine)";
    Finding::blocker(CODE, "the host has the VM, or part of its migration", fix)
}

pub(super) fn shares_storage(
    host: &Host,
    connection: &Connect,
    kept: Definition,
) -> Result<bool, Failure> {
    let described = Described::from_definition(kept)?;
    let manifest = &described.manifest;
    let pools = Pool::if_named(connection, manifest.definitions())?;
    let mapping = admission::mapping(host, manifest, &pools, &mut Vec::new());
    let replica = host.records.replicas.get(manifest.vm).unwrap_or_default();
    Ok(Files { described: &described, replica: &replica, arrival: None }.are_shared(&mapping))
}

fn plan(
    host: &Arc<Host>,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
    Basis { replica, migration, is_chosen, replaces }: Basis,
) -> Result<Plan, Failure> {
    let point = replica.point.as_ref();
    let with_disks = point.filter(|point| !point.disks.is_empty());
    let with_data = with_disks.or(point.filter(|it| !it.described.manifest.templates().is_empty()));
    let is_point_newer = kept.as_ref().is_some_and(|it| it.predates_point);
    let offers = kept.as_ref().map(|it| it.device_state.clone()).unwrap_or_default();
    let mut kept = kept.map(Described::from_definition).transpose()?;
    if let Some(kept) =
        kept.as_mut().filter(|_| with_disks.is_some_and(|it| it.described.manifest.is_on_files()))
    {
        // Only the names of its disks are compared.
        kept.manifest.put_on_files(&Measures::new())?;
    }
    // Only a recovery point's own definition is known to fit its disks.
    let described = with_disks.map(|point| point.described.clone()).or_else(|| kept.clone());
    let mut described =
        described.or(point.map(|point| point.described.clone())).ok_or_else(|| {
            Failure::Refused("no reachable host has its definition or a complete replica".into())
        })?;
    if let Some(latest) = &kept {
        // A damaged guest is often shut down before its recovery.
        let was_active = (is_chosen || is_point_newer) && described.summary.is_active;
        (described.summary.is_active, described.summary.priority) =
            (latest.summary.is_active || was_active, latest.summary.priority);
        described.manifest.persistent_xml =
            Some(rewrite::copy_policy(described.text(), latest.text())?);
    }
    if described.manifest.vm != vm {
        return Err(Failure::Refused("the definition is of another VM".into()));
    }
    // An unfinished migration may have set an image aside.
    let ejected = match with_disks.filter(|_| migration.is_none()) {
        Some(_) => media::eject_missing(host, connection, &mut described)?,
        None => Vec::new(),
    };

    let circumstances =
        Circumstances { boots: described.summary.is_active, goes_back: with_disks.is_some() };
    let machine = boot::recovered(host, connection, &described.manifest, circumstances)?;
    let (decision, mut findings) = (&machine.decision, machine.findings.clone());
    let domain = calls::find(connection, vm)?;
    let has_domain = domain.is_some();
    let former = domain.filter(|_| replaces).as_ref().map(definition_of).transpose()?;
    let former = retired::chains(
        &former.unwrap_or_else(|| retired::definition(&host.config.definitions, vm)),
    );
    findings.retain(|it| !(replaces && it.code == "uuid-taken"));
    if migration.is_some() {
        findings.push(settled_first("a partial"));
    } else if host.activity.is_migrating(vm) || has_domain && !replaces {
        findings.push(is_here_already());
    }
    let arrival = migration.and_then(|_| host.records.arrivals.get(vm));
    if let Some(damage) =
        replica.damage(&LocalFiles, &Vec::from_iter(arrival.iter().flat_map(Arrival::asides)))
    {
        let problem = format!("its replica is no longer a recovery point: {damage}");
        findings.push(Finding::blocker(
            "replica-damaged",
            problem,
            "to use it anyway, see \"A damaged replica\" in runbook.md",
        ));
    }
    let mut uses = admission::uses(host, connection, vm, Freshness::Now)?;
    uses.extend(host.records.other_arrivals(vm).iter().flat_map(Arrival::uses));
    findings.extend(storage::check_unused(&replica, &uses));

    let files = Files { described: &described, replica: &replica, arrival: arrival.as_ref() };
    let (mut locks, mut device_state) = (Vec::new(), Vec::new());
    let definition = decision.rewrite.apply(described.text())?;
    for item in &described.manifest.items {
        let named = if files.held(item).is_some() { item.file_path() } else { item.path().into() };
        let path = decision.rewrite.mapping.path(&named);
        let used = evidence::check_unused(item, &path, &uses);
        // An incoming guest holds locks itself.
        if let Some(lock) =
            evidence::check_unlocked(item, &path).filter(|_| used.is_none() && !has_domain)
        {
            locks.push(lock.clone());
            findings.push(lock);
        }
        let found = used
            .or_else(|| files.check_overlays(item, &path, &former))
            .or_else(|| files.check(item, &path));
        let is_lost = found.as_ref().is_some_and(|it| it.code == STATE_LOST);
        match is_lost.then(|| Offered::find(&offers, &definition, item, &path)).flatten() {
            Some(offered) => device_state.push(offered),
            None => findings.extend(found),
        }
    }
    if findings.iter().all(|it| !it.blocks || locks.contains(it)) {
        findings.extend(readable::check(host, connection, &described.manifest, &definition)?);
        let state = point.map_or(&[][..], |it| &it.state);
        findings.extend(trial::check(host, connection, (&described.manifest, state), &machine));
    }
    evidence::check_volumes(&described.manifest, &host.settings().site, &mut findings);
    findings.extend(at_home::check(host, connection, vm, &decision.volumes, point));
    findings.extend(files.lacking(kept.as_ref())?);
    findings.extend(ejected);
    let held = point.iter().flat_map(|it| it.disks.iter().chain(&it.state));
    findings.extend(evidence::check_writable(held.map(|it| &*it.path)));
    findings.extend(described.warnings());
    let is_shared =
        |item: &Item| item.writable && item.role == Role::Disk && files.held(item).is_none();
    if with_disks.is_some() && described.manifest.items.iter().any(is_shared) {
        let problem = "its disks on shared storage are newer than those from the replica";
        findings.push(Finding::warning("disks-differ-in-age", problem, "check the guest's data"));
    }
    let interim_age_ms = migration.and_then(|_| host.activity.incoming.interim_age_ms(vm));
    let prospect = Prospect {
        summary: described.summary.clone(),
        data_age_ms: interim_age_ms.or(with_data.map(|it| it.age_ms(now_ms()))),
        quiesced: interim_age_ms.is_none() && with_disks.is_some_and(|point| point.quiesced),
        findings,
        migration,
        service: policy::service(described.text()),
        point_ms: with_disks.filter(|_| interim_age_ms.is_none()).map(Point::time_ms),
        together: replica.source.iter().flat_map(|it| it.together.clone()).collect(),
        locks,
    };
    Ok(Plan { described, replica, machine, device_state, prospect })
}

pub(super) fn recover(
    host: &Arc<Host>,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
    at_ms: Option<u64>,
    qemu: Option<(u32, u32)>,
) -> Result<Prospect, Failure> {
    let _turn = host.activity.begin(vm, Work::Recovery)?;
    // The clean-up of a migration takes no turn, and changes the replica until its record is gone.
    Failure::unless_clear(host.activity.is_migrating(vm).then(is_here_already))?;
    if let Err(failure) = drill::end_all(host) {
        tracing::warn!(%failure, "cannot remove the test copies");
    }
    promotion::settle(host, connection, vm)?;
    if let Some(mut replica) = host.records.replicas.get(vm) {
        // Another VM's unfinished round may have replaced a backing image that both have.
        let replaces =
            |other: &VmId| {
                *other != vm
                    && host.records.replicas.get(*other).is_some_and(|it| {
                        it.replaced.keys().any(|path| replica.needs.contains(path))
                    })
            };
        for other in host.records.replicas.vms().into_iter().filter(replaces) {
            let _turn = host.activity.begin(other, Work::Recovery)?;
            update::settle_replacements(host, other)?;
        }
        host.target(vm).resume_merge(&mut replica)?;
        replacement::rebase(host, vm, &mut replica)?;
        host.target(vm).take_back(&mut replica)?;
    }
    let mut basis = Basis { is_chosen: at_ms.is_some(), ..Basis::latest(host, vm) };
    if let Some(at_ms) = at_ms {
        Failure::unless_clear(
            check_at(host, connection, vm, kept.clone(), at_ms, false)?.findings,
        )?;
        let selected = reading::select(host, vm, at_ms)?;
        if selected.point.time_ms() != at_ms {
            return Err(Failure::Refused(
                "that recovery point has just been removed; see `lifeboat points`".into(),
            ));
        }
        if let Some(replica) = host.target(vm).layered(&selected, random_key(vm))? {
            let basis = Basis { replica, ..basis };
            let defined = define_layered(host, connection, vm, kept, basis, &selected, qemu);
            promotion::try_settle(host, connection, vm);
            return defined;
        }
        if !selected.is_latest {
            host.target(vm).rewind(&selected, random_key(vm))?;
            seal::soon(host, vm);
        }
        basis.replica = Basis::latest(host, vm).replica;
    }
    if host.records.homes.ties(vm).is_some_and(|it| !it.volumes.is_empty()) {
        // This takes long, so other VMs must not wait for it.
        let plan = plan(host, connection, vm, kept.clone(), basis.clone())?;
        Failure::unless_clear(plan.prospect.findings)?;
        at_home::fill_volumes(host, connection, &plan.machine.decision.volumes, &plan.replica)?;
    }
    let _alone = host.records.admit_alone();
    let plan = plan(host, connection, vm, kept, basis)?;
    Failure::unless_clear(plan.prospect.findings.clone())?;
    plan.machine.admitted()?;
    plan.device_state.iter().try_for_each(|it| it.install(qemu))?;
    let defined =
        promotion::begin(host, vm, None, qemu).and_then(|()| define(host, &plan, connection, None));
    // Without an answer from libvirt, the VM may be defined all the same.
    promotion::try_settle(host, connection, vm);
    if defined.is_ok() {
        at_home::remove_stand_ins(&plan.machine.decision.volumes, &plan.replica);
    }
    defined.map(|()| plan.prospect)
}

fn random_key(vm: VmId) -> u64 {
    RandomState::new().hash_one(vm)
}

/// The promotion must be settled afterwards.
fn define_layered(
    host: &Arc<Host>,
    connection: &Connect,
    vm: VmId,
    kept: Option<Definition>,
    basis: Basis,
    selected: &Selected,
    qemu: Option<(u32, u32)>,
) -> Result<Prospect, Failure> {
    let Some(point) = &basis.replica.point else { return Err(Failure::Gone) };
    let manifest = &point.described.manifest;
    let pools = Pool::if_named(connection, manifest.definitions())?;
    let mapping = admission::mapping(host, manifest, &pools, &mut Vec::new());
    let mut layered = layered::plan(point, &mapping)?;
    promotion::announce(host, vm, &layered)?;
    host.target(vm).build(&mut layered, selected, |it| overlay::image_below(&it.path))?;
    let _alone = host.records.admit_alone();
    let plan = plan(host, connection, vm, kept, basis)?;
    Failure::unless_clear(plan.prospect.findings.clone())?;
    if !plan.machine.decision.volumes.is_empty() {
        let text = "that point cannot be written to the VM's volumes; choose a later one, or use `lifeboat export`";
        return Err(Failure::Refused(text.into()));
    }
    promotion::begin(host, vm, Some(&layered), qemu)?;
    define(host, &plan, connection, Some(&layered)).map(|()| plan.prospect)
}

fn define(
    host: &Host,
    Plan { described, replica, machine, .. }: &Plan,
    connection: &Connect,
    layered: Option<&Layered>,
) -> Result<(), Failure> {
    let decision = &machine.decision;
    for directory in &decision.directories {
        staging::create_directory(directory, None, None).map_err(at(directory))?;
    }
    for pool in &described.manifest.pools {
        connection.lookup_storage_pool_by_name(&pool.name)?.refresh(0)?;
    }
    let mut text = machine.admitted()?.to_owned();
    let files = Files { described, replica, arrival: None };
    for item in described.manifest.items.iter().filter(|item| item.is_device()) {
        if let Some((target, held)) = item.target.as_ref().zip(files.held(item)) {
            text = rewrite::put_on_file(&text, target, &held.path)?;
        }
    }
    decision.inspector.admit(&text)?;
    if let Some(layered) = layered {
        text = layered::add_to(layered, text)?;
    }
    admission::confinement::admit_save(
        &decision.inspector,
        &described.manifest.name,
        &Default::default(),
    )?;
    homes::note_arrival(host, described.manifest.vm, decision.comes_home)?;
    if decision.comes_home {
        homes::prepare_ports(host, described.manifest.vm)?;
    }
    hold::at("define");
    let domain = host
        .activity
        .recovered
        .define(described.manifest.vm, || durable::define(connection, &text))?;
    if decision.comes_home {
        unmerged::note_named(host, described.manifest.vm, &domain)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_migration_brought_counts_as_its_copy() {
        for (copy, is_expected, is_accepted, expect) in [
            (Copy::Absent, false, false, None),
            (Copy::Absent, true, false, Some(Unfinished::Partial)),
            (Copy::Incoming, true, true, Some(Unfinished::Partial)),
            (Copy::Paused, true, true, Some(Unfinished::Complete)),
            (Copy::ShutOff, true, true, Some(Unfinished::Complete)),
            (Copy::ShutOff, true, false, None),
            (Copy::MovedAway, true, true, None),
            (Copy::Running, true, true, None),
        ] {
            assert_eq!(unfinished(copy, is_expected, is_accepted), expect, "{copy:?}");
        }
    }
}
