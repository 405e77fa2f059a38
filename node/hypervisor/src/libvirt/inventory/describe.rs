//! Asks libvirt about one VM for the list.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain, sys};

use super::Inventory;
use crate::{
    Copy, HypervisorError, Policy, RunState, Vm, VmId,
    libvirt::{
        api::{
            calls::{self, QUICK},
            domain::{self, HANGS, HANGS_AFTER, copy_in, hangs, may_throttle},
            domain_xml,
            failure::Failure,
            raw::{self, Busy},
            state, xml,
        },
        compat::porter,
        disks::overlay,
        host::{
            autostart, metadata,
            obstacles::{self, Versions},
        },
        needs::{manager, ties::Mark},
        replicas::pause,
    },
    restart::Consent,
};

/// How often a busy domain is asked of which nothing is known yet.
const BUSY_POLL: Duration = Duration::from_millis(50);

/// What a domain is found to be.
enum Found {
    /// What remains of one that moved away, one that still arrives, or one that vanished.
    NoVmOfThisHost,
    Vm(Box<Described>),
    /// libvirt is busy with its QEMU.
    Busy(Busy),
}

pub(super) struct Described {
    pub(super) vm: Vm,
    /// What is wrong with its policy.
    pub(super) problem: Option<String>,
    /// The hash of its definition. `None` if libvirt is busy with it, so that only its state is current.
    pub(super) definition: Option<blake3::Hash>,
    /// Whether it bears the mark of `autostart`.
    pub(super) marked: bool,
}

/// `None` if it is no VM of this host.
pub(super) async fn vm(
    inventory: &Arc<Inventory>,
    id: VmId,
) -> Result<Option<Described>, HypervisorError> {
    let known = inventory.host.listed.vm(id);
    let patience = if known.is_none() { HANGS_AFTER } else { Duration::ZERO };
    let asking = Arc::clone(inventory);
    let find = move |domain: &Domain| {
        let started = Instant::now();
        loop {
            match find(&asking, id, domain)? {
                Found::Busy(busy) if !hangs(busy) && started.elapsed() < patience => {
                    thread::sleep(BUSY_POLL);
                }
                found => return Ok(found),
            }
        }
    };
    let hung = match inventory.host.client.call_about(id, "describe a VM", QUICK, find).await {
        Ok(None | Some(Found::NoVmOfThisHost)) => return Ok(None),
        Ok(Some(Found::Vm(described))) => return Ok(Some(*described)),
        Ok(Some(Found::Busy(busy))) => hangs(busy),
        Err(HypervisorError::Timeout { .. }) => true,
        Err(error) => return Err(error),
    };
    let asking = Arc::clone(inventory);
    let describe = move |domain: &Domain| {
        let Some(now) = bare(&asking, id, domain)? else { return Ok(None) };
        // A VM that was only locked answers again by now.
        let hung = hung && (known.is_none() || raw::busy(domain)?.is_some());
        let mut vm = match known {
            Some(known) => Vm { state: now.state, ..known },
            None => {
                asking.host.listed.set_consent(id, Some(Consent::Never));
                let obstacles = metadata::pin(domain)?.iter().map(ToString::to_string).collect();
                Vm { obstacles, ..now }
            }
        };
        vm.obstacles.extend(hung.then(|| HANGS.into()));
        Ok(Some(Described { vm, problem: None, definition: None, marked: false }))
    };
    let describe =
        move |connection: &Connect| Ok(calls::about(connection, id, describe)?.flatten());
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
        let unresumed = &inventory.host.activity.unresumed;
        if vm.state != RunState::Paused {
            unresumed.clear(id);
        } else if unresumed.waited(id).is_none() && was_restored_paused(inventory, id, domain)? {
            unresumed.mark(id);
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
        let policy = match inventory.host.memory_faults.is_likely(id, &xml, || versions().qemu) {
            true => Policy { stop_and_copy: true, post_copy: false, ..policy },
            false => policy,
        };
        let vm = Vm { policy, obstacles, ..vm };
        Ok(Found::Vm(Box::new(Described {
            vm,
            problem,
            definition: Some(blake3::hash(xml.as_bytes())),
            marked: autostart::is_marked(&xml),
        })))
    };
    match found() {
        Err(Failure::Libvirt(error)) if calls::is_absent(&error) => Ok(Found::NoVmOfThisHost),
        found => found,
    }
}

/// A managed save, or a migration that is not ours, can bring a paused guest too.
fn was_restored_paused(inventory: &Inventory, id: VmId, domain: &Domain) -> Result<bool, Failure> {
    Ok(!inventory.host.activity.is_migrating(id)
        && raw::state(domain)? == (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_MIGRATION))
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
    let is_received = !boots && copy == Some(Copy::Incoming) && state != sys::VIR_DOMAIN_SHUTOFF;
    let received = is_received.then(|| domain.info()).transpose()?;
    inventory.host.listed.set_incoming(id, received.map(|it| it.max_mem * 1024));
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
