//! The list of this host's VMs.
//!
//! Invariants:
//! - *One that hangs is named and holds up nobody*: each domain is asked within a deadline of its
//!   own, and only for what libvirt answers without its QEMU. While libvirt waits for a QEMU it
//!   answers even less of that domain; such a VM is listed as it was last known, with an obstacle.
//! - *A connection that is lost is an error*, never a shorter list.

mod dirty_rates;

use std::{
    collections::BTreeSet,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain, sys};

use self::dirty_rates::DirtyRates;
use crate::{
    Copy, HypervisorError, Policy, RunState, Vm, VmId,
    libvirt::{
        api::{
            calls::{self, QUICK},
            domain::{self, HANGS, HANGS_AFTER, copy_in, hangs, id_of, may_throttle},
            domain_xml,
            failure::Failure,
            raw::{self, Busy},
            state, xml,
        },
        compat::porter,
        disks::overlay,
        host::{
            Host, autostart, describe, homes, metadata,
            obstacles::{self, Versions},
            volumes,
        },
        needs::{manager, ties::Mark},
        replicas::{Replication, pause},
    },
    restart::Consent,
};

/// How often a busy domain is asked of which nothing is known yet.
const BUSY_POLL: Duration = Duration::from_millis(50);
const MEASURED_WITHIN: Duration = Duration::from_millis(500);

pub(crate) struct Inventory {
    host: Arc<Host>,
    replication: Arc<Replication>,
    dirty_rates: DirtyRates,
}

impl Inventory {
    pub(crate) fn new(host: Arc<Host>, replication: Arc<Replication>) -> Arc<Self> {
        Arc::new(Self { host, replication, dirty_rates: DirtyRates::default() })
    }
}

/// What a domain is found to be.
enum Found {
    /// What remains of one that moved away, one that still arrives, or one that vanished.
    NoVmOfThisHost,
    Vm(Box<Described>),
    /// libvirt is busy with its QEMU.
    Busy(Busy),
}

struct Described {
    vm: Vm,
    /// What is wrong with its policy.
    problem: Option<String>,
    /// The hash of its definition.
    definition: blake3::Hash,
    /// Whether it bears the mark of `autostart`.
    marked: bool,
}

/// All VMs of this host.
pub(super) async fn vms(inventory: &Arc<Inventory>) -> Result<Vec<Vm>, HypervisorError> {
    let domains = inventory.host.client.call_behind_lock("list the VMs", |connection| {
        let domains = connection.list_all_domains(0)?;
        Ok(domains.into_iter().filter_map(|one| Some((id_of(&one)?, one))).collect::<Vec<_>>())
    });
    let domains = domains.await?;
    let present: BTreeSet<VmId> = domains.iter().map(|(id, _)| *id).collect();
    inventory.host.listed.keep(&present);
    inventory.host.estimates.keep(&present);
    inventory.dirty_rates.keep(&present);
    let mut vms = Vec::new();
    for (id, domain) in domains {
        vms.extend(listed(inventory, id, domain).await?);
    }
    Ok(vms)
}

async fn listed(
    inventory: &Arc<Inventory>,
    id: VmId,
    domain: Domain,
) -> Result<Option<Vm>, HypervisorError> {
    let known = inventory.host.listed.vm(id);
    let patience = if known.is_none() { HANGS_AFTER } else { Duration::ZERO };
    let (asking, asked) = (Arc::clone(inventory), domain.clone());
    let find = move |_: &Connect| {
        let started = Instant::now();
        loop {
            match find(&asking, id, &asked)? {
                Found::Busy(busy) if !hangs(busy) && started.elapsed() < patience => {
                    thread::sleep(BUSY_POLL);
                }
                found => return Ok(found),
            }
        }
    };
    let hung = match inventory.host.client.call("describe a VM", QUICK, find).await {
        Ok(Found::NoVmOfThisHost) => return Ok(None),
        Ok(Found::Vm(described)) => {
            let Described { vm, problem, definition, marked } = *described;
            if let Some(problem) = problem {
                inventory.host.listed.complain(id, &vm.name, problem);
            }
            if vm.state == RunState::Running && !inventory.host.activity.moves.part(id).outgoing {
                // What an earlier daemon switched off, or what arrived paused and runs by now.
                if marked {
                    inventory
                        .host
                        .client
                        .runtime
                        .spawn(autostart::give_back(Arc::clone(&inventory.host), id));
                }
                dirty_rates::keep_measuring(inventory, id);
            }
            let local_disk = local_disk(inventory, &vm, definition).await;
            let rewrites = inventory.dirty_rates.of(id).filter(|_| vm.state != RunState::ShutOff);
            let dirty_rate = rewrites.map(|known| known.bytes_per_sec);
            let working_set = rewrites.and_then(|known| known.set);
            let vm = Vm { local_disk, dirty_rate, working_set, ..vm };
            inventory.host.listed.know(vm.clone());
            return Ok(Some(vm));
        }
        Ok(Found::Busy(busy)) => hangs(busy),
        Err(HypervisorError::Timeout { .. }) => true,
        Err(error) => return Err(error),
    };
    let asking = Arc::clone(inventory);
    let describe = move |_: &Connect| {
        let Some(now) = bare(&asking, id, &domain)? else { return Ok(None) };
        // A VM that was only locked answers again by now.
        let hung = hung && (known.is_none() || raw::busy(&domain)?.is_some());
        let mut vm = match known {
            Some(known) => Vm { state: now.state, ..known },
            None => {
                asking.host.listed.set_consent(id, Some(Consent::Never));
                let obstacles = metadata::pin(&domain)?.iter().map(ToString::to_string).collect();
                Vm { obstacles, ..now }
            }
        };
        vm.obstacles.extend(hung.then(|| HANGS.into()));
        Ok(Some(vm))
    };
    match inventory.host.client.call_behind_lock("describe a VM", describe).await {
        // libvirt locks an arriving domain while it starts its QEMU. That is no sign of a hung hypervisor.
        Err(HypervisorError::Timeout { .. })
            if inventory.host.listed.vm(id).is_none()
                && inventory.host.activity.moves.part(id).incoming =>
        {
            Ok(None)
        }
        described => described,
    }
}

/// A domain as lifeboat knows it.
fn find(inventory: &Arc<Inventory>, id: VmId, domain: &Domain) -> Result<Found, Failure> {
    let found = || {
        let has_porter = domain::is_porter(domain)?;
        if has_porter {
            inventory.host.client.runtime.spawn(porter::dismiss(Arc::clone(&inventory.host), id));
        }
        let Some(vm) = bare(inventory, id, domain)? else { return Ok(Found::NoVmOfThisHost) };
        if let Some(busy) = raw::busy(domain)? {
            return Ok(Found::Busy(busy));
        }
        let shut_off = vm.state == RunState::ShutOff;
        let xml = domain.xml_desc(if shut_off { sys::VIR_DOMAIN_XML_INACTIVE } else { 0 })?;
        let description = domain_xml::describe(&xml).unwrap_or_else(|problem| {
            domain_xml::Description { policy: Some(Err(problem)), ..Default::default() }
        });
        if vm.state != RunState::Paused {
            inventory.host.activity.unresumed.clear(id);
        }
        let (connection, unresumed) =
            (domain.connect()?, inventory.host.activity.unresumed.waited(id).is_some());
        // An unknown version counts as old.
        let versions = || Versions {
            libvirt: connection.lib_version().unwrap_or(0),
            qemu: connection.hyp_version().unwrap_or(0),
        };
        let document = xml::parse(&xml);
        inventory.host.listed.set_consent(
            id,
            document.as_ref().ok().and_then(|it| obstacles::consent(it.root_element())),
        );
        let after = document.as_ref().map(|it| obstacles::after(it.root_element()));
        inventory.host.listed.set_after(id, after.unwrap_or_default());
        let root = document.as_ref().map(|it| it.root_element()).ok();
        inventory.host.listed.set_manager_name(id, root.and_then(manager::name));
        let at_home = root.filter(|it| Mark::of(*it).is_none());
        inventory.host.listed.set_manager(id, at_home.and_then(manager::of));
        let obstacles = match document {
            Ok(document) => obstacles::find(document.root_element(), vm.state, unresumed, versions)
                .iter()
                .map(ToString::to_string)
                .chain(overlay::obstacle(domain, &xml)?.map(|it| it + " [vm-obstacle]"))
                .collect(),
            Err(failure) => vec![format!("its definition cannot be read: {failure}")],
        };
        let (policy, problem) = match description.policy {
            None => (Policy::default(), None),
            Some(Ok(policy)) => (policy, None),
            Some(Err(problem)) => (Policy::default(), Some(problem)),
        };
        // Where a migration ends, libvirt describes its VM only afterwards: it may be gone.
        if bare(inventory, id, domain)?.is_none() {
            return Ok(Found::NoVmOfThisHost);
        }
        let policy = Policy { auto_converge: policy.auto_converge && may_throttle(&xml), ..policy };
        let vm = Vm { policy, obstacles, ..vm };
        Ok(Found::Vm(Box::new(Described {
            vm,
            problem,
            definition: blake3::hash(xml.as_bytes()),
            marked: autostart::is_marked(&xml),
        })))
    };
    match found() {
        Err(Failure::Libvirt(error)) if calls::is_absent(&error) => Ok(Found::NoVmOfThisHost),
        found => found,
    }
}

/// What libvirt tells of a VM of this host at any time; `None` if it is none.
fn bare(inventory: &Inventory, id: VmId, domain: &Domain) -> Result<Option<Vm>, Failure> {
    let part = inventory.host.activity.moves.part(id);
    let has_porter = domain::is_porter(domain)?;
    let asked = Instant::now();
    let (state, reason) = raw::state(domain)?;
    // Of a post-copy that libvirt calls failed only the one who moves it knows what it is.
    let is_left = state::is_half(state, reason) && !inventory.host.activity.moves.is_under_way(id);
    let copy = copy_in(domain, part, has_porter, (state, reason))?;
    // A defined VM stays listed while it starts, or its owner would take it for deleted.
    let starts = (state, reason) == (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_STARTING_UP)
        || state == sys::VIR_DOMAIN_SHUTOFF && copy == Some(Copy::Incoming);
    let boots = starts && !has_porter && !part.incoming && domain.is_persistent()?;
    if is_left || !boots && matches!(copy, Some(Copy::Incoming | Copy::MovedAway)) {
        return Ok(None);
    }
    // Whether it has moved away libvirt says when it has cleared up.
    if part.exited && state::side_matters(state, reason) {
        return Ok(None);
    }
    let before = inventory.host.listed.vm(id).map(|it| it.state);
    let state = match state::run_state_of(state, reason, before) {
        _ if has_porter || boots => RunState::ShutOff,
        RunState::Paused if pause::explains_state(&inventory.replication, id, asked) => {
            RunState::Running
        }
        state => state,
    };
    let info = domain.info()?;
    Ok(Some(Vm {
        id,
        name: domain.name()?,
        state,
        memory: info.max_mem * 1024,
        processors: info.nr_virt_cpu,
        // Not known yet, which must not pass for nothing.
        local_disk: 1,
        dirty_rate: None,
        working_set: None,
        policy: Policy::default(),
        obstacles: Vec::new(),
    }))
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
                    let mut manifest = describe::manifest(host, &domain, id)?;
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
