//! The list of this host's VMs.
//!
//! Invariants:
//! - *One that hangs or is locked is named and holds up nobody*: each domain is asked within a deadline of its
//!   own, and only for what libvirt answers without its QEMU. While libvirt waits for a QEMU it
//!   answers even less of that domain; such a VM is listed as it was last known, with an obstacle.
//! - *No list is older than an event that came before it*: it waits for a locked domain of which libvirt has reported
//!   a change.
//! - *A connection that is lost is an error*, never a shorter list.

mod describe;
mod dirty_rates;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use tokio::time::timeout;
use virt::{connect::Connect, domain::Domain};

use self::{describe::Described, dirty_rates::DirtyRates};
use crate::{
    HypervisorError, RunState, Vm, VmId,
    libvirt::{
        activity::phase::Phase,
        api::{
            calls,
            domain::{DEFINITIONS, HANGS, HANGS_AFTER, id_of},
            events::Part,
        },
        hold,
        host::{Host, autostart, describe::manifest, homes, listed::Version, volumes},
        replicas::Replication,
    },
};

const MEASURED_WITHIN: Duration = Duration::from_millis(500);
/// How long a [`recent`] list waits for a locked domain. libvirt locks one while it starts its QEMU or runs a hook.
const LOCKED_AFTER: Duration = Duration::from_secs(1);
const LIST: &str = "list the VMs";
/// Stands for all VMs in a question.
const ALL: VmId = VmId([0; 16]);

type Versions = BTreeMap<VmId, Version>;

pub(crate) struct Inventory {
    host: Arc<Host>,
    replication: Arc<Replication>,
    dirty_rates: DirtyRates,
}

impl Inventory {
    pub(crate) fn new(host: Arc<Host>, replication: Arc<Replication>) -> Arc<Self> {
        Arc::new(Self { host, replication, dirty_rates: DirtyRates::default() })
    }

    fn keep(&self, versions: &Versions) {
        let present: BTreeSet<VmId> = versions.keys().copied().collect();
        self.host.listed.keep(versions);
        self.host.estimates.keep(&present);
        self.dirty_rates.keep(&present);
    }

    /// Whether only an event of libvirt can change what the VM is listed as.
    fn rests(&self, vm: &Vm) -> bool {
        vm.obstacles.is_empty()
            && self.host.activity.moves.part(vm.id) == Part::default()
            && self.host.activity.phase(vm.id) == Phase::Idle
            && self.host.activity.unresumed.waited(vm.id).is_none()
    }
}

/// All VMs of this host, as libvirt has them now.
pub(super) async fn vms(inventory: &Arc<Inventory>) -> Result<Vec<Vm>, HypervisorError> {
    let versions = list(&inventory.host).await?;
    inventory.keep(&versions);
    let mut vms = Vec::new();
    for id in versions.into_keys() {
        vms.extend(listed(inventory, id).await?);
    }
    Ok(vms)
}

/// The same, but a VM of which libvirt has reported nothing is described again only after `max_age`.
pub(super) async fn recent(
    inventory: &Arc<Inventory>,
    max_age: Duration,
) -> Result<Vec<Vm>, HypervisorError> {
    let Some(known) = inventory.host.listed.present() else { return vms(inventory).await };
    // libvirt lists no domain while one is locked. Its events have told of the others.
    let asking = Arc::clone(inventory);
    let versions = async move { list(&asking.host).await };
    let present = match unless_locked(inventory, ALL, LIST, versions).await.transpose()? {
        Some(versions) => {
            inventory.keep(&versions);
            versions.into_keys().collect()
        }
        None => known,
    };
    let mut vms = Vec::new();
    for id in present {
        vms.extend(recently_listed(inventory, id, max_age).await?);
    }
    Ok(vms)
}

async fn recently_listed(
    inventory: &Arc<Inventory>,
    id: VmId,
    max_age: Duration,
) -> Result<Option<Vm>, HypervisorError> {
    let known = &inventory.host.listed;
    if let Some((vm, definition)) = known.current(id, max_age).filter(|it| inventory.rests(&it.0)) {
        return Ok(Some(measured(inventory, vm, definition).await));
    }
    // An arriving VM is listed only once it is complete.
    let is_arriving = || inventory.host.activity.moves.part(id).incoming && known.vm(id).is_none();
    let may_stay = || known.is_unchanged(id) || is_arriving();
    if may_stay() {
        let asking = Arc::clone(inventory);
        let described = async move { listed(&asking, id).await };
        if let Some(described) = unless_locked(inventory, id, "describe a VM", described).await {
            return described;
        }
    }
    if !may_stay() {
        return listed(inventory, id).await;
    }
    Ok(known.while_locked(id).map(|(mut vm, locked_for)| {
        if locked_for >= HANGS_AFTER && vm.obstacles.is_empty() {
            vm.obstacles.push(HANGS.into());
        }
        vm
    }))
}

/// `None` if the answer is late, or an earlier one still is. The call then goes on, and takes one of libvirt's places
/// for this connection.
async fn unless_locked<T: Send + 'static>(
    inventory: &Arc<Inventory>,
    vm: VmId,
    what: &'static str,
    call: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let question = inventory.host.client.open_question(vm, what).ok()?;
    let task = inventory.host.client.runtime.spawn(async move { (call.await, question).0 });
    timeout(LOCKED_AFTER, task).await.ok()?.ok()
}

async fn list(host: &Host) -> Result<Versions, HypervisorError> {
    let directories = [PathBuf::from(DEFINITIONS), host.config.run_directory.clone()];
    let version = move |domain: &Domain| {
        let file = format!("{}.xml", domain.name().unwrap_or_default());
        let stored =
            directories.each_ref().map(|it| it.join(&file).metadata().ok()?.modified().ok());
        Some((id_of(domain)?, Version { run: domain.id(), stored }))
    };
    let list = move |connection: &Connect| {
        hold::at("inventory");
        Ok(connection.list_all_domains(0)?.iter().filter_map(version).collect())
    };
    host.client.call_behind_lock(LIST, list).await
}

async fn listed(inventory: &Arc<Inventory>, id: VmId) -> Result<Option<Vm>, HypervisorError> {
    let listed = &inventory.host.listed;
    let revision = listed.revision(id);
    let Some(Described { vm, problem, definition, marked }) = describe::vm(inventory, id).await?
    else {
        listed.note_listed(id, revision, None, None);
        return Ok(None);
    };
    let Some(definition) = definition else {
        listed.note_listed(id, revision, Some(vm.clone()), None);
        return Ok(Some(vm));
    };
    if let Some(problem) = problem {
        listed.complain(id, &vm.name, problem);
    }
    // What an earlier daemon switched off, or what arrived paused and runs by now.
    let is_due = marked && runs_here(inventory, &vm);
    if is_due {
        inventory.host.client.runtime.spawn(autostart::give_back(Arc::clone(&inventory.host), id));
    }
    let vm = measured(inventory, vm, definition).await;
    listed.know(vm.clone());
    listed.note_listed(id, revision, Some(vm.clone()), (!is_due).then_some(definition));
    Ok(Some(vm))
}

fn runs_here(inventory: &Inventory, vm: &Vm) -> bool {
    vm.state == RunState::Running && !inventory.host.activity.moves.part(vm.id).outgoing
}

/// Adds the figures that are measured in the background.
async fn measured(inventory: &Arc<Inventory>, vm: Vm, definition: blake3::Hash) -> Vm {
    if runs_here(inventory, &vm) {
        dirty_rates::keep_measuring(inventory, vm.id);
    }
    let local_disk = local_disk(inventory, &vm, definition).await;
    let rewrites = inventory.dirty_rates.of(vm.id).filter(|_| vm.state != RunState::ShutOff);
    let dirty_rate = rewrites.map(|known| known.bytes_per_sec);
    Vm { local_disk, dirty_rate, working_set: rewrites.and_then(|known| known.set), ..vm }
}

/// The bytes of files that will probably be copied. At least 1 while that is unknown, and for a shut-off VM, whose
/// files are checked in a transfer even if none is copied.
async fn local_disk(inventory: &Arc<Inventory>, vm: &Vm, definition: blake3::Hash) -> u64 {
    let id = vm.id;
    if inventory.host.activity.outgoing.get(id).is_none()
        && inventory.host.estimates.take_due(id, definition)
    {
        let measure = inventory.host.client.on_storage_once(
            inventory,
            id,
            "measure a VM's files",
            move |inventory, connection| {
                if let Some(domain) = calls::find(connection, id)? {
                    let host = &inventory.host;
                    let mut manifest = manifest(host, &domain, id)?;
                    if let Err(failure) = homes::keep(host, &domain, &mut manifest) {
                        tracing::warn!(vm = manifest.name, %failure, "cannot record its policy and its ties; retrying");
                    }
                    volumes::put_on_files(host, connection, &mut manifest, volumes::FOR_FORECASTS)?;
                    host.estimates.measure(&manifest);
                }
                Ok(())
            },
        );
        // Slow storage must not hold up the list. The work goes on, and a later list has its result.
        let _ = tokio::time::timeout(MEASURED_WITHIN, measure).await;
    }
    inventory.host.estimates.bytes(id).unwrap_or(1).max((vm.state == RunState::ShutOff).into())
}
