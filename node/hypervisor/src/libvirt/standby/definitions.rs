//! Describes this host's VMs so that another host can start them once this one is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use virt::domain::Domain;

use super::overlay;
use crate::{
    HypervisorError, RunState, VmId,
    files::status::Filesystem,
    libvirt::{
        Inner, autostart,
        calls::{self, Failure, QUICK},
        domain::{definition_of, id_of},
        domain_xml,
        list::refuse_if_it_hangs,
        metadata,
        needs::{self, Declared, Item, Kind, Manifest, Role},
    },
    standby::{Definition, Summary},
};

/// How soon a change is noticed that libvirt sends no event for, such as that of autostart.
const FRESH_FOR: Duration = Duration::from_secs(60);
/// How long one VM's storage may hold up the others.
const DESCRIBED_WITHIN: Duration = Duration::from_secs(2);

/// A VM as it would boot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Described {
    pub(super) summary: Summary,
    /// As of a shut-off VM. Its definition has its passwords.
    pub(super) manifest: Manifest,
    /// The items that are on network file systems.
    pub(super) networked: BTreeSet<String>,
}

impl Described {
    pub(super) fn text(&self) -> &str {
        self.manifest.persistent_xml.as_deref().unwrap_or_default()
    }

    fn into_definition(mut self) -> Result<Definition, Failure> {
        let text = self.manifest.persistent_xml.take().unwrap_or_default();
        let details = serde_json::to_value(&self).map_err(std::io::Error::from)?;
        Ok(Definition { summary: self.summary, text, details })
    }

    pub(super) fn from_definition(definition: Definition) -> Result<Self, Failure> {
        let mut described: Self = serde_json::from_value(definition.details).map_err(|error| {
            Failure::Refused(format!("its stored definition is unreadable: {error}"))
        })?;
        described.manifest.persistent_xml = Some(definition.text);
        Ok(described)
    }
}

pub(super) fn describe(
    inner: &Inner,
    domain: &Domain,
    manifest: Manifest,
) -> Result<Described, Failure> {
    let text = definition_of(domain)?;
    let text = if domain.autostart()? { autostart::marked(&text) } else { text };
    let is_networked = |item: &&Item| {
        item.local().is_some_and(|it| Filesystem::of(&it.resolved).is_ok_and(|it| it.networked))
    };
    let networked: BTreeSet<String> =
        manifest.items.iter().filter(is_networked).map(|item| item.name.clone()).collect();
    let may_be_shared = |item: &Item| match item.declared {
        Some(declared) => declared == Declared::Shared,
        None => {
            networked.contains(&item.name) || item.local().is_none_or(|it| it.kind != Kind::File)
        }
    };
    let policy =
        domain_xml::describe(&text).ok().and_then(|it| it.policy?.ok()).unwrap_or_default();
    let mut written = manifest.items.iter().filter(|item| item.writable && item.role == Role::Disk);
    let mut summary = Summary {
        vm: manifest.vm,
        name: manifest.name.clone(),
        memory_bytes: domain.info()?.max_mem * 1024,
        priority: policy.priority,
        is_active: manifest.run.is_some(),
        is_pinned: metadata::pin(domain)?.is_some(),
        may_be_shared: written.all(may_be_shared),
        digest: String::new(),
    };
    let files = manifest.items.iter().map(|it| (&it.name, it.local().map(|it| it.stamp.inode)));
    let lasting = format!(
        "{summary:?} {text} {networked:?} {:?} {:?}",
        Vec::from_iter(files),
        inner.settings.mappings
    );
    summary.digest = blake3::hash(lasting.as_bytes()).to_hex()[..32].to_owned();
    let mut manifest = Manifest {
        run: None,
        live_xml: None,
        persistent_xml: Some(text),
        findings: Vec::new(),
        protection: None,
        ..manifest
    };
    manifest.items.retain(|item| item.role != Role::SavedMemory);
    Ok(Described { summary, manifest, networked })
}

/// The definitions that were last read.
#[derive(Default)]
pub(in crate::libvirt) struct Definitions(Mutex<BTreeMap<VmId, Cached>>);

#[derive(Default)]
struct Cached {
    /// When it was last asked for, and the VM's state and priority then.
    asked: Option<(Instant, RunState, u8)>,
    definition: Option<Definition>,
}

impl Definitions {
    pub(in crate::libvirt) fn outdate(&self, vm: VmId) {
        self.table().entry(vm).and_modify(|cached| cached.asked = None);
    }

    /// Says so once for each change or interval.
    fn take_due(&self, vm: &crate::Vm) -> bool {
        let mut table = self.table();
        let asked = &mut table.entry(vm.id).or_default().asked;
        let is_due = asked.is_none_or(|(at, state, priority)| {
            at.elapsed() > FRESH_FOR || (state, priority) != (vm.state, vm.policy.priority)
        });
        if is_due {
            *asked = Some((Instant::now(), vm.state, vm.policy.priority));
        }
        is_due
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<VmId, Cached>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) async fn all(
    inner: &Arc<Inner>,
) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError> {
    let present = inner.call("list the VMs", QUICK, |connection| {
        Ok(connection.list_all_domains(0)?.iter().filter_map(id_of).collect::<BTreeSet<_>>())
    });
    let (present, cache) = (present.await?, &inner.standby.definitions);
    for vm in present.iter().copied().filter(|vm| !super::is_migrating(inner, *vm)) {
        if inner.listed.vm(vm).is_some_and(|known| cache.take_due(&known)) {
            let read =
                inner.on_storage_once(vm, "read a VM's definition", move |inner, connection| {
                    let read = calls::about(connection, vm, |domain| read(inner, domain, vm));
                    let mut table = inner.standby.definitions.table();
                    let cached = table.entry(vm).or_default();
                    match read {
                        Ok(Some(definition)) => cached.definition = Some(definition),
                        _ => cached.asked = None,
                    }
                    Ok(())
                });
            // The work goes on, and a later call has its result.
            let _ = tokio::time::timeout(DESCRIBED_WITHIN, read).await;
        }
    }
    let mut table = cache.table();
    table.retain(|vm, _| present.contains(vm));
    Ok(present
        .into_iter()
        .map(|vm| (vm, table.get(&vm).and_then(|it| it.definition.clone())))
        .collect())
}

fn read(inner: &Inner, domain: &Domain, vm: VmId) -> Result<Definition, Failure> {
    refuse_if_it_hangs(domain)?;
    if overlay::is_on(domain)? {
        return Err(super::busy());
    }
    describe(inner, domain, needs::describe::manifest(inner, domain, vm)?)?.into_definition()
}
