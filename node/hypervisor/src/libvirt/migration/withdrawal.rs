//! Leaves this host's VMs as they would be without Lifeboat. No daemon may run meanwhile.
//!
//! Invariants:
//! - No VM that may live on another host is started, resumed, given autostart or written to.
//! - No data is deleted, except test copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use virt::domain::Domain;

use super::{Migrations, conclude};
use crate::{
    Copy, VmId,
    files::{paths, status::allocated_at},
    libvirt::{
        api::{
            domain::{self, copy_here, definition_of, id_of},
            failure::Failure,
            link, switchover, xml,
        },
        drill, durable,
        host::{Host, autostart},
        needs::{self, pools::Pool, references, variables::VARSTORE_DIRECTORY},
        records::{arrival::Absence, replica},
        replicas::{media, withdrawal},
    },
    withdrawal::Withdrawal,
};

/// The parts of file names that mark data which is kept, other than replicas.
const KEPT_MARKS: [&str; 6] = [
    ".lifeboat-kept-",
    replica::EARLIER_BLOCKS,
    ".lifeboat-base-",
    ".lifeboat-incomplete-",
    ".lifeboat-moved",
    ".lifeboat-part",
];

/// `is_held`: whether libvirt's hook would refuse to start a VM. Blocks.
pub(crate) fn run(
    migrations: &Arc<Migrations>,
    is_held: &dyn Fn(VmId, &str) -> bool,
) -> Withdrawal {
    let (host, mut outcome) = (&migrations.host, Withdrawal::default());
    let mut directories = BTreeSet::from_iter(host.settings().directories.iter().cloned());
    let mut each_vm = || -> Result<(), Failure> {
        let connection = link::open(&host.config.uri)?;
        if let Err(failure) = drill::end_all(host) {
            outcome.failures.push(format!("a test copy was not removed: {failure}"));
        }
        let pools = Pool::all(&connection)?;
        let of_pools = pools.iter().filter(|it| it.active && it.holds_files());
        directories.extend(of_pools.filter_map(|it| it.directory.clone()));
        for domain in connection.list_all_domains(0)? {
            let (Some(vm), name) = (id_of(&domain), domain.name()?) else { continue };
            let failures = leave(migrations, vm, &domain, is_held(vm, &name));
            let failures = failures.unwrap_or_else(|failure| vec![failure]);
            outcome.failures.extend(failures.iter().map(|failure| format!("{name}: {failure}")));
            // They only add to the list of kept files.
            directories.extend(disk_directories(&domain, &pools).unwrap_or_default());
        }
        Ok(durable::sync_definitions()?)
    };
    if let Err(failure) = each_vm() {
        outcome.failures.push(format!("the VMs were not cleaned up: {failure}"));
    }
    outcome
        .failures
        .extend(host.records.refresh(|vm| vm.to_string()).into_iter().map(|it| it.problem));
    let protected = host.records.protections.vms().into_iter();
    outcome.replicas_elsewhere = protected
        .filter_map(|vm| host.records.protections.get(vm))
        .filter_map(|it| Some((it.name, it.terms?.host)))
        .collect();
    list_files(host, directories, &mut outcome);
    outcome
}

/// Returns the steps that have failed.
fn leave(
    migrations: &Arc<Migrations>,
    vm: VmId,
    domain: &Domain,
    is_held: bool,
) -> Result<Vec<Failure>, Failure> {
    let (host, replication) = (&migrations.host, &migrations.replication);
    let is_unconcluded = host.activity.is_migrating(vm)
        || host.records.arrivals.check(vm).and(host.records.departures.check(vm)).is_err();
    let mut failures = withdrawal::release_guest(replication, vm, domain);
    let lives_here = match copy_here(domain, host.activity.moves.part(vm))? {
        Copy::Running => domain::job_side(domain)?.is_none(),
        Copy::Paused => !is_unconcluded,
        Copy::ShutOff => !is_unconcluded && !is_held,
        _ => false,
    };
    if !lives_here {
        // Nothing will hold it at the next boot.
        autostart::take(domain)?;
        failures.push(Failure::Refused(
            "another host may have it, so it was left as it is, without autostart. Start or resume it only if it runs nowhere else, and then run `lifeboat cleanup` again; otherwise remove it here"
                .into(),
        ));
        return Ok(failures);
    }
    if is_unconcluded {
        let concluded = conclude::conclude(Arc::clone(migrations), vm, Absence::Unexplained);
        let concluded = host.client.runtime.block_on(concluded);
        failures.extend(concluded.err().map(|error| Failure::Refused(error.to_string())));
    }
    failures.extend(withdrawal::restore_disks(replication, vm, domain));
    if domain.is_active()? && switchover::bandwidth(domain)?.is_some() {
        failures.extend(switchover::forget(domain).err().map(Failure::from));
    }
    failures.extend(autostart::restore(domain).err());
    Ok(failures)
}

fn disk_directories(domain: &Domain, pools: &[Pool]) -> Result<Vec<PathBuf>, Failure> {
    let text = definition_of(domain)?;
    let named = references::of_domain(xml::parse(&text)?.root_element(), pools);
    let files = named.iter().filter_map(|it| it.written_path()?.canonicalize().ok());
    Ok(files.filter(|it| it.is_file()).map(|it| paths::directory(&it).to_owned()).collect())
}

fn list_files(host: &Host, mut directories: BTreeSet<PathBuf>, outcome: &mut Withdrawal) {
    let replicas = host.records.replicas.vms().into_iter();
    for replica in replicas.filter_map(|vm| host.records.replicas.get(vm)) {
        directories.extend(replica.owned.iter().map(|it| paths::directory(it).to_owned()));
        outcome.base_images.extend(replica.needs.into_iter().filter(|it| it.exists()));
    }
    directories.extend([needs::NVRAM_DIRECTORY, VARSTORE_DIRECTORY].map(PathBuf::from));
    directories.insert(paths::directory(&needs::managed_save("any")).to_owned());
    let directories =
        BTreeSet::from_iter(directories.iter().filter_map(|it| it.canonicalize().ok()));
    for entry in directories.iter().flat_map(fs::read_dir).flatten().flatten() {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if KEPT_MARKS.iter().any(|mark| name.contains(mark)) {
            add(&mut outcome.kept_disks, path.clone(), &path);
        } else if media::is_earlier_version(&path) {
            add(&mut outcome.replicas, path.clone(), &path);
        } else if let Some((disk, _)) = name.split_once(replica::MARK) {
            let pattern = path.with_file_name(format!("{disk}{}*", replica::MARK));
            add(&mut outcome.replicas, pattern, &path);
        }
    }
}

fn add(sizes: &mut BTreeMap<PathBuf, u64>, key: PathBuf, file: &Path) {
    *sizes.entry(key).or_default() += allocated_at(file);
}
