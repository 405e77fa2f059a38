//! Describes this host's VMs so that another host can start them once this one is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain};

use super::{Replication, overlaid};
use crate::{
    HypervisorError, RunState, VmId,
    files::status::Filesystem,
    libvirt::{
        activity::phase::{Phase, Work},
        api::{
            calls,
            domain::{migratable_definition, refuse_if_it_hangs},
            domain_xml,
            failure::Failure,
            xml,
        },
        disks::overlay,
        host::{Host, autostart, describe, homes, metadata, templates::Cloning},
        needs::{Declared, Item, Kind, Manifest, Role, manager},
        records::replica::Described,
    },
    replicas::{Definition, Summary},
};

/// How soon a change is noticed that libvirt sends no event for, such as that of autostart.
const FRESH_FOR: Duration = Duration::from_secs(60);
/// How long one VM's storage may hold up the others.
const DESCRIBED_WITHIN: Duration = Duration::from_secs(2);
/// Less than the host that asks for one definition waits.
const CURRENT_WITHIN: Duration = Duration::from_secs(8);

pub(super) fn describe(
    host: &Host,
    domain: &Domain,
    manifest: Manifest,
) -> Result<Described, Failure> {
    let text =
        manifest.on_files(&overlaid::as_merged(&manifest, migratable_definition(domain)?)?)?;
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
    let mut written = manifest.items.iter().filter(|item| item.is_own() && item.role == Role::Disk);
    let mut summary = Summary {
        vm: manifest.vm,
        name: manifest.name.clone(),
        memory_bytes: domain.info()?.max_mem * 1024,
        priority: policy.priority,
        is_active: manifest.run.is_some() || host.listed.is_interrupted(manifest.vm),
        is_pinned: metadata::pin(domain)?.is_some(),
        may_be_shared: written.all(may_be_shared),
        digest: String::new(),
        manager_name: manager::name(xml::parse(&text)?.root_element()).map(Into::into),
        site_of_volumes: manifest.site_of_volumes().map(Into::into),
        mirrors_volumes: manifest.site_of_volumes().is_some(),
        site_of_replica: manifest
            .site_of_volumes()
            .and_then(|_| Some(host.records.protections.get(manifest.vm)?.terms?.site)),
    };
    let files = manifest.items.iter().map(|it| (&it.name, it.local().map(|it| it.stamp.inode)));
    let lasting = format!(
        "{summary:?} {text} {networked:?} {:?} {:?} {}{}",
        Vec::from_iter(files),
        host.settings().mappings,
        serde_json::json!(manifest.ties),
        String::from_iter(manifest.templates())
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
    Ok(Described {
        summary,
        manifest,
        networked,
        addresses: BTreeMap::new(),
        is_outdated: false,
        blank: BTreeSet::new(),
    })
}

/// The definitions that were last read.
#[derive(Default)]
pub(crate) struct Definitions(Mutex<BTreeMap<VmId, Cached>>);

#[derive(Default)]
struct Cached {
    /// When it was last asked for, and the VM's state and priority then.
    asked: Option<(Instant, RunState, u8)>,
    definition: Option<Definition>,
    cloning: Cloning,
}

impl Definitions {
    pub(crate) fn outdate(&self, vm: VmId) {
        self.table().entry(vm).and_modify(|cached| cached.asked = None);
    }

    /// Whether the VM was last read with a template disk that is not among those `known`.
    pub(super) fn has_other_template(&self, vm: VmId, known: &BTreeSet<String>) -> bool {
        self.table().get(&vm).is_some_and(|it| !it.cloning.templates.is_subset(known))
    }

    /// Says so once for each change or interval.
    fn take_due(&self, host: &Host, vm: &crate::Vm) -> bool {
        let mut table = self.table();
        let Cached { asked, cloning, .. } = table.entry(vm.id).or_default();
        if host.templates.has_new(vm.id, cloning) {
            (*asked, *cloning) = Default::default();
        }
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
    replication: &Arc<Replication>,
) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError> {
    let present = replication.host.listed.present();
    let present =
        present.ok_or_else(|| calls::refused("describe the VMs", "they are not listed yet"))?;
    let cache = &replication.definitions;
    for vm in present.iter().copied().filter(|vm| !replication.host.activity.is_migrating(*vm)) {
        if replication
            .host
            .listed
            .vm(vm)
            .is_some_and(|known| cache.take_due(&replication.host, &known))
        {
            let read = replication.host.client.on_storage_once(
                replication,
                vm,
                "read a VM's definition",
                move |replication, connection| {
                    let read =
                        calls::about(connection, vm, |domain| read(&replication.host, domain, vm));
                    let mut table = replication.definitions.table();
                    let cached = table.entry(vm).or_default();
                    match read {
                        Ok(Some((definition, cloning))) => (cached.definition, cached.cloning) = (Some(definition), cloning),
                        Ok(None) => cached.asked = None,
                        Err(failure) => {
                            cached.asked = None;
                            crate::retries::failed(format!("read the definition of VM {vm}, which other hosts keep for its recovery"), failure);
                        }
                    }
                    Ok(())
                },
            );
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

/// Reads it anew, since [`all`] may not show a change that was just made. Falls back on the last one that was read.
pub(crate) async fn current(replication: &Arc<Replication>, vm: VmId) -> Option<Definition> {
    let work = move |host: &Arc<Host>, connection: &Connect| {
        calls::about(connection, vm, |domain| read(host, domain, vm))
    };
    let host = &replication.host;
    let read = async {
        host.listed.vm(vm).filter(|_| !host.activity.is_migrating(vm))?;
        host.client.on_storage_once(host, vm, "describe a VM", work).await.ok()?
    };
    let read = tokio::time::timeout(CURRENT_WITHIN, read).await.ok().flatten();
    read.map(|(definition, _)| definition)
        .or_else(|| replication.definitions.table().get(&vm)?.definition.clone())
}

fn read(host: &Host, domain: &Domain, vm: VmId) -> Result<(Definition, Cloning), Failure> {
    refuse_if_it_hangs(domain)?;
    if overlay::is_on(domain)? {
        return Err(Phase::Working(Work::CleanUp).into());
    }
    let mut manifest = describe::manifest(host, domain, vm)?;
    homes::record(host, domain, &mut manifest, homes::IN_PEACE)?;
    let cloning = Cloning::of(&manifest);
    Ok((describe(host, domain, manifest)?.into_definition()?, cloning))
}
