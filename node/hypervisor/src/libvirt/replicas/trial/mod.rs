//! Has this host's libvirt prove that it can start a VM that it may have to recover.
//!
//! A trial starts the VM's virtual hardware paused, with little memory and empty disks. [`Trials`] bounds their cost.
//!
//! Invariants:
//! - A trial opens no file of a replica or of another VM, and has no network.
//! - Only a definition that the allow-list has admitted is tried.
//!
//! [`Trials`]: crate::libvirt::host::trials::Trials

mod definition;
mod run;

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Component, Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use virt::connect::Connect;

use self::{definition::Blueprint, run::Trial};
use crate::{
    VmId,
    files::{at, status::stamp_at},
    libvirt::{
        admission::boot::{self, Circumstances, Recovered},
        api::{failure::Failure, xml},
        host::{
            Host,
            trials::{self, Key, Outcome, Patience, Work},
        },
        needs::{self, Manifest, machine, platform::Part, variables},
        records::replica::{Held, Point},
    },
    preflight::Finding,
};

/// How long one upkeep may prepare trials, and how many it may leave waiting.
const PREPARES_FOR: Duration = Duration::from_millis(500);
const QUEUES: usize = 2;
/// swtpm's state has some KiB.
const LARGEST_TPM_STATE: u64 = 1 << 20;

/// What a recovery should know about a VM's trial. `state` is that of its recovery point.
pub(super) fn check(
    host: &Arc<Host>,
    connection: &Connect,
    (manifest, state): (&Manifest, &[Held]),
    machine: &Recovered,
) -> Option<Finding> {
    let outcome = prepare(host, connection, manifest, state, machine)
        .map(|trial| ask(host, trial, Patience::Brief))
        .unwrap_or_else(|failure| Some(Outcome::Inconclusive(failure.to_string())));
    let untried = |why: &str, fix| {
        let problem =
            format!("{} has not tried whether it can start it{why}", host.settings().host);
        Some(Finding::warning("boot-untried", problem, fix))
    };
    match outcome {
        Some(Outcome::Inconclusive(why)) => {
            untried(&format!(": {why}"), "correct that, or run `lifeboat recover --test`")
        }
        // A hook of the site may refuse only trials, so a recovery goes ahead.
        Some(Outcome::StartsNothing(why)) => {
            let problem =
                format!("libvirt on {} cannot start even an empty VM: {why}", host.settings().host);
            Some(Finding::warning(
                trials::CODE,
                problem,
                "repair libvirt or QEMU there, or let its hooks admit lifeboat-trial",
            ))
        }
        Some(outcome) => refusal(host, outcome),
        None => untried(" yet", "it will do so shortly"),
    }
}

/// The trial of a recovery point.
pub(super) struct Review {
    vm: VmId,
    basis: u64,
    key: Option<Key>,
    pub(super) refusal: Option<Finding>,
}

impl Review {
    pub(super) fn of(
        host: &Arc<Host>,
        connection: &Connect,
        point: &Point,
        patience: Patience,
    ) -> Result<Self, Failure> {
        let (manifest, basis) = (&point.described.manifest, basis(host, connection)?);
        let circumstances = Circumstances { boots: false, goes_back: false };
        let trial = boot::recovered(host, connection, manifest, circumstances)
            .and_then(|it| prepare(host, connection, manifest, &point.state, &it))
            .inspect_err(
                |failure| tracing::debug!(vm = manifest.name, %failure, "cannot try its start"),
            )
            .ok();
        let key = trial.as_ref().map(|it| it.0);
        let refusal = trial.and_then(|it| refusal(host, ask(host, it, patience)?));
        Ok(Self { vm: manifest.vm, basis: of_point(basis, point), key, refusal })
    }

    /// Call it if the point is the replica's latest, or about to be.
    pub(super) fn adopt(self, host: &Host) {
        host.trials.note_replica(self.vm, self.basis, self.key);
    }
}

/// The refusal in the trial that was last [adopted](Review::adopt).
pub(super) fn of_replica(host: &Host, vm: VmId) -> Option<Finding> {
    refusal(host, host.trials.of_replica(vm)?)
}

/// Reviews a few of the replicas whose definition, or whose host's libvirt, QEMU or mappings, have changed.
pub(super) fn maintain(host: &Arc<Host>, connection: &Connect) -> Result<(), Failure> {
    let (vms, began) = (host.records.replicas.vms(), Instant::now());
    host.trials.retain_replicas(&vms);
    if vms.is_empty() || !host.activity.arriving().is_empty() {
        return Ok(());
    }
    let basis = basis(host, connection)?;
    for vm in vms {
        if host.trials.queued() >= QUEUES || began.elapsed() > PREPARES_FOR {
            break;
        }
        let point = host.records.replicas.get(vm).and_then(|it| it.point);
        let is_due = |it: &Point| host.trials.is_review_due(vm, of_point(basis, it));
        if let Some(point) = point.filter(|it| is_due(it) && host.listed.vm(vm).is_none()) {
            Review::of(host, connection, &point, Patience::None)?.adopt(host);
        }
    }
    Ok(())
}

fn refusal(host: &Host, outcome: Outcome) -> Option<Finding> {
    outcome.refusal(&host.settings().host)
}

/// Changes with this host's libvirt, QEMU and settings.
fn basis(host: &Host, connection: &Connect) -> Result<u64, Failure> {
    let (mut hasher, offered) = (DefaultHasher::new(), host.emulators.get(connection)?);
    format!("{:?} {:?}", offered.stamps, host.settings()).hash(&mut hasher);
    host.client.connections().hash(&mut hasher);
    Ok(hasher.finish())
}

fn of_point(basis: u64, point: &Point) -> u64 {
    let mut hasher = DefaultHasher::new();
    (basis, point.described.text(), point.state.len()).hash(&mut hasher);
    hasher.finish()
}

fn ask(host: &Arc<Host>, trial: (Key, Work), patience: Patience) -> Option<Outcome> {
    let own = Arc::clone(host);
    let start = || thread::Builder::new().name("trial".into()).spawn(move || own.trials.work());
    host.trials.ask(trial, patience, || start().is_ok())
}

fn prepare(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    state: &[Held],
    machine: &Recovered,
) -> Result<(Key, Work), Failure> {
    let (document, original) = (xml::parse(machine.admitted()?)?, manifest.definitions().last());
    let file = variables::file(xml::parse(original.unwrap_or_default())?.root_element());
    let item = manifest.items.iter().find(|it| Some(it.path()) == file.as_deref());
    let domain = document.root_element();
    let trial = Trial {
        uri: host.config.uri.clone(),
        blueprint: Blueprint::new(domain, item.and_then(|it| it.virtual_size())),
        control: Blueprint::control(domain),
        tpm: tpm_state(manifest.vm, state)?,
    };
    let files = [Part::Emulator, Part::Loader].map(|it| stamp_at(it.of(domain)?.as_ref()).ok());
    let key = format!(
        "{} {:?} {:?} {files:?} {} {:?}",
        trial.blueprint.xml,
        trial.blueprint.files,
        (!trial.tpm.is_empty()).then_some(manifest.vm),
        connection.lib_version()?,
        machine::capabilities(connection, domain).ok(),
    );
    Ok((blake3::hash(key.as_bytes()).into(), Box::new(move || trial.run())))
}

fn tpm_state(vm: VmId, state: &[Held]) -> Result<Vec<(PathBuf, Vec<u8>)>, Failure> {
    let (directory, mut all) = (needs::tpm_directory(vm), Vec::new());
    for held in state.iter().filter(|it| it.stamp.is_some_and(|it| it.size <= LARGEST_TPM_STATE)) {
        if let Ok(inside) = Path::new(&held.name).strip_prefix(&directory)
            && inside.components().all(|it| matches!(it, Component::Normal(_)))
        {
            all.push((inside.to_owned(), fs::read(&held.file).map_err(at(&held.file))?));
        }
    }
    Ok(all)
}
