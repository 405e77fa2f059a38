//! Throw-away copies of recovery points, for `recover --test`.
//!
//! A copy is a transient domain with a UUID that no inventory lists. `definition` gives it only devices that reach
//! nothing outside it, and `network` isolates its interfaces before its first instruction.

pub(super) mod console;
mod definition;
mod network;

use std::{fs, io};

use virt::{connect::Connect, domain::Domain, sys};

use self::definition::Blueprint;
use crate::{
    VmId,
    files::{at, if_present, image, paths},
    guests::Interface,
    guests::{Check, Service},
    libvirt::{
        admission::boot::{self, Circumstances},
        api::{
            calls,
            domain::{id_of_copy, written},
            failure::Failure,
            link,
        },
        disks::staging,
        durable,
        host::{Host, guests},
        needs::{self, Manifest, networks, policy, rewrite},
        records::{history::Selected, test_copy::TestCopy},
        support::now_ms,
    },
    points::{TestPlan, TestState},
    replicas::Definition,
};

/// The definition that a real recovery would boot, with the latest policy.
fn adapted(
    host: &Host,
    connection: &Connect,
    selected: &Selected,
    kept: Option<Definition>,
) -> Result<String, Failure> {
    let described = &selected.point.described;
    let latest = kept.as_ref().map_or(described.text(), |it| &it.text);
    let persistent_xml = Some(rewrite::copy_policy(described.text(), latest)?);
    let manifest = Manifest { persistent_xml, ..described.manifest.clone() };
    let circumstances = Circumstances { boots: true, goes_back: true };
    Ok(boot::recovered(host, connection, &manifest, circumstances)?.admitted()?.to_owned())
}

/// A guest whose agent froze it for the point must bring that agent up again.
fn service(text: &str, selected: &Selected) -> Service {
    let mut service = policy::service(text);
    service.ready = service.ready.or(selected.point.quiesced.then_some(Check::Agent));
    service
}

pub(super) fn plan(
    host: &Host,
    connection: &Connect,
    selected: &Selected,
    kept: Option<Definition>,
) -> Result<TestPlan, Failure> {
    let text = adapted(host, connection, selected, kept)?;
    let Blueprint { name, mut warnings, .. } = Blueprint::new(&text, selected)?;
    let point = &selected.point;
    warnings.extend(point.described.warnings().iter().map(ToString::to_string));
    Ok(TestPlan {
        copy: name,
        data_age_ms: point.age_ms(now_ms()),
        memory_bytes: point.described.summary.memory_bytes,
        service: service(&text, selected),
        warnings,
        blockers: Vec::new(),
    })
}

/// Whether the run has its copy already. Fails if another has one.
pub(super) fn exists(host: &Host, vm: VmId, run: u64) -> Result<bool, Failure> {
    match host.records.copies.get(vm) {
        Some(copy) if copy.run != run => Err(Failure::Refused(
            "it has a test copy already; wait for a test that is still active, or remove a kept copy with `lifeboat recover --test --clean`".into(),
        )),
        copy => Ok(copy.is_some()),
    }
}

/// The caller has the VM's turn. After an error nothing is left.
pub(super) fn start(
    host: &Host,
    connection: &Connect,
    selected: &Selected,
    kept: Option<Definition>,
    (run, keep): (u64, bool),
    qemu: Option<(u32, u32)>,
) -> Result<(), Failure> {
    let (text, described) = (adapted(host, connection, selected, kept)?, &selected.point.described);
    let (vm, blueprint) = (described.manifest.vm, Blueprint::new(&text, selected)?);
    let known = |it: Interface| Interface {
        reported: described.addresses.get(&it.mac).cloned().unwrap_or_default(),
        ..it
    };
    let copy = TestCopy {
        run,
        keep,
        memory_bytes: described.summary.memory_bytes,
        check: service(&text, selected).ready,
        disks: blueprint.disks.iter().map(|it| it.target.clone()).collect(),
        interfaces: blueprint
            .ports
            .iter()
            .map(|(namespace, _)| namespace.clone())
            .zip(networks::interfaces(&text)?.into_iter().map(known))
            .collect(),
        files: blueprint
            .disks
            .iter()
            .map(|it| &it.file)
            .chain(blueprint.state.iter().map(|(_, file)| file))
            .cloned()
            .collect(),
    };
    let _alone = host.activity.tests.change_alone();
    if exists(host, vm, run)? {
        return Ok(());
    }
    host.activity.tests.renew(run);
    host.records.copies.put(vm, &copy)?;
    let started = create_files(&blueprint, selected, qemu).map_err(Failure::from).and_then(|()| {
        let domain = connection.create_domain_xml(&blueprint.xml, sys::VIR_DOMAIN_START_PAUSED)?;
        for (namespace, tap) in &blueprint.ports {
            network::attach(namespace, tap, &neighbours(host, namespace))?;
        }
        Ok(domain.resume().map(drop)?)
    });
    started.or_else(|failure| remove(host, connection, vm).and(Err(failure)))
}

fn create_files(
    blueprint: &Blueprint<'_>,
    selected: &Selected,
    qemu: Option<(u32, u32)>,
) -> io::Result<()> {
    fs::create_dir_all(definition::LOGS).map_err(at(definition::LOGS.as_ref()))?;
    for disk in &blueprint.disks {
        image::create_overlay(
            &disk.file,
            disk.size,
            &disk.chain[0].file,
            &disk.chain[0].format,
            false,
        )?;
        // libvirt may be set up to change no owner.
        for file in disk.chain.iter().map(|it| &it.file).chain([&disk.file]) {
            std::os::unix::fs::chown(file, qemu.map(|it| it.0), qemu.map(|it| it.1))
                .map_err(at(file))?;
        }
    }
    for (held, file) in &blueprint.state {
        let local = selected
            .point
            .item(held)?
            .local()
            .ok_or_else(|| io::Error::other("a held file is not local"))?;
        staging::create_directory(paths::directory(file), Some(&local.directory_access), qemu)?;
        fs::copy(&held.file, file).map_err(at(file))?;
        local.access.apply(&fs::File::open(file)?, qemu)?;
    }
    Ok(())
}

/// The interfaces of all copies in a namespace.
fn neighbours(host: &Host, namespace: &str) -> Vec<Interface> {
    let copies = host.records.copies.vms().into_iter().filter_map(|vm| host.records.copies.get(vm));
    copies
        .flat_map(|it| it.interfaces)
        .filter(|(of, _)| of == namespace)
        .map(|(_, it)| it)
        .collect()
}

fn running(connection: &Connect, vm: VmId) -> Result<Option<Domain>, Failure> {
    Ok(calls::find(connection, id_of_copy(vm))?.filter(|it| it.id().is_some()))
}

pub(super) fn check(host: &Host, connection: &Connect, vm: VmId) -> Result<TestState, Failure> {
    let gone = || {
        let why = "the copy has stopped, or has given way to an evacuation, a recovery, a changed disk or a full file system";
        Failure::Refused(why.into())
    };
    let explain = |failure| match failure {
        Failure::Libvirt(error) if calls::is_absent(&error) => gone(),
        failure => failure,
    };
    let running = running(connection, vm).map_err(explain)?;
    let (copy, domain) = host.records.copies.get(vm).zip(running).ok_or_else(gone)?;
    let (mut interfaces, has_answered) =
        guests::interfaces(host, id_of_copy(vm), &domain, guests::ANSWERS_WITHIN)
            .map_err(explain)?;
    interfaces.truncate(copy.interfaces.len());
    for (now, (_, then)) in interfaces.iter_mut().zip(&copy.interfaces) {
        now.declared.clone_from(&then.declared);
        now.reported.extend(&then.reported);
    }
    let connect = |index: usize, address, port| {
        let namespace = &copy.interfaces[index].0;
        network::connect(namespace, address, port, &neighbours(host, namespace))
    };
    let passed = match copy.check {
        Some(check) => {
            guests::judge(check, (&interfaces, has_answered), connect).map(|()| check.to_string())
        }
        None if has_answered => Ok("agent".into()),
        None if copy.disks.iter().any(|target| written(&domain, target) > 0) => {
            return Ok(TestState::Unverified);
        }
        None => Err("it has not written to a disk, and no guest agent answers".into()),
    };
    if passed.is_ok() {
        host.records.histories.note_test(vm)?;
    }
    Ok(passed.map_or_else(TestState::NotYet, TestState::Passed))
}

/// Removes a VM's copy, if it has one.
pub(super) fn end(host: &Host, vm: VmId) -> Result<(), Failure> {
    if !host.records.copies.contains(vm) {
        return Ok(());
    }
    let _alone = host.activity.tests.change_alone();
    remove(host, &link::open(&host.config.uri)?, vm)
}

pub(super) fn end_all(host: &Host) -> Result<(), Failure> {
    host.records.copies.vms().into_iter().try_for_each(|vm| end(host, vm))
}

/// Removes the copies that have stopped, and those whose run has.
pub(super) fn end_abandoned(host: &Host, connection: &Connect) -> Result<(), Failure> {
    for vm in host.records.copies.vms() {
        let _alone = host.activity.tests.change_alone();
        let is_wanted = host
            .records
            .copies
            .get(vm)
            .is_some_and(|it| it.keep || host.activity.tests.holds(it.run));
        if !is_wanted || running(connection, vm)?.is_none() {
            remove(host, connection, vm)?;
        }
    }
    Ok(())
}

fn remove(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    let Some(copy) = host.records.copies.get(vm) else { return Ok(()) };
    running(connection, vm)?.map(|domain| domain.destroy()).transpose()?;
    // An administrator may have made it persistent.
    if let Some(domain) = calls::find(connection, id_of_copy(vm))? {
        durable::undefine(
            &domain,
            sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE | sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA,
        )?;
    }
    copy.files.iter().try_for_each(|file| durable::remove(file))?;
    durable::remove(&definition::variables_of(id_of_copy(vm)))?;
    let tpm = needs::tpm_directory(id_of_copy(vm));
    if_present(fs::remove_dir_all(&tpm))?;
    durable::sync(paths::directory(&tpm))?;
    for (namespace, _) in &copy.interfaces {
        if neighbours(host, namespace).len()
            == copy.interfaces.iter().filter(|(of, _)| of == namespace).count()
        {
            network::remove(namespace)?;
        }
    }
    Ok(host.records.copies.remove(vm)?)
}
