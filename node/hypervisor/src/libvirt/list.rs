//! The list of this host's VMs.
//!
//! Invariants:
//! - *One that hangs is named and holds up nobody*: each domain is asked within a deadline of its
//!   own, and only for what libvirt answers without its QEMU. While libvirt waits for a QEMU it
//!   answers even less of that domain; such a VM is listed as it was last known, with an obstacle.
//! - *A connection that is lost is an error*, never a shorter list.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain, sys};

use super::{
    Inner, autostart,
    calls::{self, Failure, QUICK},
    compat::porter,
    dirty_rates,
    domain::{copy_here, id_of},
    domain_xml, metadata,
    needs::describe,
    obstacles::{self, Versions},
    raw::{self, Busy},
    standby::{overlay, pause},
    state,
};
use crate::{Copy, HypervisorError, Policy, RunState, Vm, VmId};

/// How long libvirt may wait for a QEMU until it counts as one that hangs.
const HANGS_AFTER: Duration = Duration::from_secs(3);
/// How often a busy domain is asked of which nothing is known yet.
const BUSY_POLL: Duration = Duration::from_millis(50);
const MEASURED_WITHIN: Duration = Duration::from_millis(500);
/// Why such a VM stays.
const HANGS: &str =
    "its QEMU does not answer libvirt; check its storage and its process [vm-obstacle]";

/// What earlier lists told.
#[derive(Default)]
pub(super) struct Listed(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    vms: BTreeMap<VmId, Vm>,
    /// Complaints about policies that were made already.
    complaints: BTreeSet<(VmId, String)>,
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
pub(super) async fn vms(inner: &Arc<Inner>) -> Result<Vec<Vm>, HypervisorError> {
    let domains = inner.call("list the VMs", QUICK, |connection| {
        let domains = connection.list_all_domains(0)?;
        Ok(domains.into_iter().filter_map(|one| Some((id_of(&one)?, one))).collect::<Vec<_>>())
    });
    let domains = domains.await?;
    let present: BTreeSet<VmId> = domains.iter().map(|(id, _)| *id).collect();
    inner.listed.keep(&present);
    inner.estimates.keep(&present);
    inner.dirty_rates.keep(&present);
    let mut vms = Vec::new();
    for (id, domain) in domains {
        vms.extend(listed(inner, id, domain).await?);
    }
    Ok(vms)
}

async fn listed(
    inner: &Arc<Inner>,
    id: VmId,
    domain: Domain,
) -> Result<Option<Vm>, HypervisorError> {
    let known = inner.listed.vm(id);
    let patience = if known.is_none() { HANGS_AFTER } else { Duration::ZERO };
    let (asking, asked) = (Arc::clone(inner), domain.clone());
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
    let hung = match inner.call("describe a VM", QUICK, find).await {
        Ok(Found::NoVmOfThisHost) => return Ok(None),
        Ok(Found::Vm(described)) => {
            let Described { vm, problem, definition, marked } = *described;
            if let Some(problem) = problem {
                inner.listed.complain(id, &vm.name, problem);
            }
            if vm.state == RunState::Running && !inner.moves.part(id).outgoing {
                // What an earlier daemon switched off, or what arrived paused and runs by now.
                if marked {
                    inner.runtime.spawn(autostart::give_back(Arc::clone(inner), id));
                }
                dirty_rates::keep_measuring(inner, id);
            }
            let local_disk = local_disk(inner, &vm, definition).await;
            let rewrites = inner.dirty_rates.of(id).filter(|_| vm.state != RunState::ShutOff);
            let dirty_rate = rewrites.map(|known| known.bytes_per_sec);
            let working_set = rewrites.and_then(|known| known.set);
            let vm = Vm { local_disk, dirty_rate, working_set, ..vm };
            inner.listed.know(vm.clone());
            return Ok(Some(vm));
        }
        Ok(Found::Busy(busy)) => hangs(busy),
        Err(HypervisorError::Timeout { .. }) => true,
        Err(error) => return Err(error),
    };
    let asking = Arc::clone(inner);
    let describe = move |_: &Connect| {
        let Some(now) = bare(&asking, id, &domain)? else { return Ok(None) };
        Ok(Some(match known {
            Some(known) => Vm { state: now.state, ..known },
            None => {
                let obstacles = metadata::pin(&domain)?.iter().map(ToString::to_string).collect();
                Vm { obstacles, ..now }
            }
        }))
    };
    Ok(inner.call("describe a VM", QUICK, describe).await?.map(|mut vm| {
        if hung {
            vm.obstacles.push(HANGS.into());
        }
        vm
    }))
}

/// A domain as lifeboat knows it.
fn find(inner: &Arc<Inner>, id: VmId, domain: &Domain) -> Result<Found, Failure> {
    let found = || {
        let has_porter = porter::is_one(domain)?;
        if has_porter {
            inner.runtime.spawn(porter::dismiss(Arc::clone(inner), id));
        }
        let Some(vm) = bare(inner, id, domain)? else { return Ok(Found::NoVmOfThisHost) };
        if let Some(busy) = raw::busy(domain)? {
            return Ok(Found::Busy(busy));
        }
        let shut_off = vm.state == RunState::ShutOff;
        let xml = domain.xml_desc(if shut_off { sys::VIR_DOMAIN_XML_INACTIVE } else { 0 })?;
        let description = domain_xml::describe(&xml).unwrap_or_else(|problem| {
            domain_xml::Description { policy: Some(Err(problem)), ..Default::default() }
        });
        if vm.state != RunState::Paused {
            inner.unresumed.clear(id);
        }
        let (connection, unresumed) = (domain.connect()?, inner.unresumed.waited(id).is_some());
        // An unknown version counts as old.
        let versions = || Versions {
            libvirt: connection.lib_version().unwrap_or(0),
            qemu: connection.hyp_version().unwrap_or(0),
        };
        let obstacles = match super::xml::parse(&xml) {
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
        if bare(inner, id, domain)?.is_none() {
            return Ok(Found::NoVmOfThisHost);
        }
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

/// Whether a domain's QEMU hangs.
fn hangs(busy: Busy) -> bool {
    matches!(busy, Busy::Occupied(time) if time >= HANGS_AFTER)
}

/// Refuses what would wait with libvirt for a QEMU that hangs.
pub(super) fn refuse_if_it_hangs(domain: &Domain) -> Result<(), Failure> {
    match raw::busy(domain)? {
        Some(busy) if hangs(busy) => Err(Failure::Refused(HANGS.into())),
        _ => Ok(()),
    }
}

/// What libvirt tells of a VM of this host at any time; `None` if it is none.
fn bare(inner: &Inner, id: VmId, domain: &Domain) -> Result<Option<Vm>, Failure> {
    let part = inner.moves.part(id);
    let has_porter = porter::is_one(domain)?;
    let asked = Instant::now();
    let (state, reason) = raw::state(domain)?;
    // Of a post-copy that libvirt calls failed only the one who moves it knows what it is.
    let is_left = state::is_half(state, reason) && !inner.moves.is_under_way(id);
    let copy = copy_here(domain, part)?;
    // A defined VM stays listed while it starts, or its owner would take it for deleted.
    let starts = (state, reason) == (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_STARTING_UP)
        || state == sys::VIR_DOMAIN_SHUTOFF && copy == Copy::Incoming;
    let boots = starts && !has_porter && !part.incoming && domain.is_persistent()?;
    if is_left || !boots && matches!(copy, Copy::Incoming | Copy::MovedAway) {
        return Ok(None);
    }
    // Whether it has moved away libvirt says when it has cleared up.
    if part.exited && state::side_matters(state, reason) {
        return Ok(None);
    }
    let state = match state::run_state_of(state, reason) {
        _ if has_porter || boots => RunState::ShutOff,
        RunState::Paused if pause::explains_state(inner, id, asked) => RunState::Running,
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
async fn local_disk(inner: &Arc<Inner>, vm: &Vm, definition: blake3::Hash) -> u64 {
    let id = vm.id;
    if inner.outgoing.get(id).is_none() && inner.estimates.take_due(id, definition) {
        let measure =
            inner.on_storage_once(id, "measure a VM's files", move |inner, connection| {
                if let Some(domain) = calls::find(connection, id)? {
                    inner.estimates.measure(&describe::manifest(inner, &domain, id)?);
                }
                Ok(())
            });
        // Slow storage must not hold up the list. The work goes on, and a later list has its result.
        let _ = tokio::time::timeout(MEASURED_WITHIN, measure).await;
    }
    inner.estimates.bytes(id).unwrap_or(1).max((vm.state == RunState::ShutOff).into())
}

impl Listed {
    pub(super) fn vm(&self, vm: VmId) -> Option<Vm> {
        self.tables().vms.get(&vm).cloned()
    }

    fn know(&self, vm: Vm) {
        self.tables().vms.insert(vm.id, vm);
    }

    /// Forgets what was known of VMs that are not here any more.
    fn keep(&self, present: &BTreeSet<VmId>) {
        let mut tables = self.tables();
        tables.vms.retain(|vm, _| present.contains(vm));
    }

    /// Logs what is wrong with a policy, once.
    fn complain(&self, vm: VmId, name: &str, problem: String) {
        if self.tables().complaints.insert((vm, problem.clone())) {
            tracing::warn!(
                "the policy in the metadata of VM {name} ({vm}) is not valid: {problem}; \
                 the default applies until you correct it with `lifeboat policy` or `virsh metadata` \
                 [policy-invalid]"
            );
        }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().expect("nothing panics while it holds this")
    }
}
