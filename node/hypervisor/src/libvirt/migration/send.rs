//! The source's side of a transfer. Never writes to a VM's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use tokio::sync::oneshot;
use virt::{connect::Connect, domain::Domain, sys};

use super::{Migrations, call::StoragePlan, planned_disks::PlannedDisks, power};
use crate::{
    MigrationOrder, VmId,
    files::{at, channel::FileChannel, sharing::Probes, store},
    libvirt::{
        activity::outgoing::{Sent, Transfer},
        api::{
            calls,
            domain::{definition_of, next_start},
            failure::Failure,
            link,
            snapshots::{self, Snapshot},
            sockets::LIBVIRT,
            xml::{self, Query},
        },
        disks::overlay,
        durable,
        host::{Host, describe, homes, residents::Freshness},
        needs::{self, Item, Kind, Local, Manifest, rewrite},
        records::departure::Departure,
        replicas::{
            handover, interim,
            mirror::{Guest, Mirror},
            sender::Sender,
            tracking, unmerged,
        },
        support::lock,
        transfer::{
            Acceptance, Finish, blocks,
            sender::{Disks, offer, serve},
        },
    },
    preflight::Disposition,
};

const EXPORTED: u32 = sys::VIR_DOMAIN_XML_MIGRATABLE | sys::VIR_DOMAIN_XML_SECURE;

/// Runs the exchange on a thread of its own. The plan says what is left for libvirt to do.
pub(crate) async fn run(
    migrations: &Arc<Migrations>,
    order: &MigrationOrder,
    socket: PathBuf,
    transfer: &Arc<Transfer>,
) -> Result<(Sent, StoragePlan), String> {
    let (migrations, order, transfer) =
        (Arc::clone(migrations), order.clone(), Arc::clone(transfer));
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        let (result, onward) = match exchange(&migrations, &order, &socket, &transfer) {
            Ok((sent, plan, channel, later)) => (Ok((sent, plan)), Some((channel, later))),
            Err(failure) => (Err(failure), None),
        };
        // Nobody waits if the driver was dropped.
        let _ = sender.send(transfer.check().map_err(Failure::from).and(result));
        let (host, vm, transfer) = (&*migrations.host, order.vm, &*transfer);
        match onward {
            Some((ref channel, Later::Points { ref overlays, takes_changes })) => {
                let socket = takes_changes.then_some(&*socket);
                interim::send(interim::Migration { host, vm, overlays, transfer, channel }, socket);
            }
            Some((channel, Later::Batches { mirror, has_company })) => {
                mirror.run(&channel, has_company)
            }
            Some((_, Later::Nothing)) | None => {}
        }
        transfer.disconnect();
    };
    thread::Builder::new()
        .name("send-files".into())
        .spawn(work)
        .map_err(|error| error.to_string())?;
    receiver.await.map_err(|error| error.to_string())?.map_err(|failure| failure.to_string())
}

/// What goes over the channel while libvirt migrates the guest.
enum Later<'a> {
    Nothing,
    Points { overlays: Vec<PathBuf>, takes_changes: bool },
    Batches { mirror: Box<Mirror<'a>>, has_company: bool },
}

fn exchange<'a>(
    migrations: &'a Migrations,
    order: &MigrationOrder,
    socket: &Path,
    transfer: &'a Transfer,
) -> Result<(Sent, StoragePlan, FileChannel, Later<'a>), Failure> {
    let (vm, connection) = (order.vm, link::open(&migrations.host.config.uri)?);
    let domain = find(&connection, vm)?;
    migrations.host.activity.resumable.set(vm, None)?;
    let boots = lock(&migrations.restarting).remove(&vm) && order.shut_off;
    // This copy is the VM until the handover. Storage that fails is one more reason to leave.
    if let Some(Err(failure)) = order.shut_off.then(|| durable::sync_vm(&domain)) {
        tracing::warn!(%vm, %failure, "cannot sync its files");
    }
    let _turn = handover::make_ready(&migrations.replication, vm, &domain, transfer)?;
    if let Err(failure) = power::wake(&domain) {
        tracing::warn!(%vm, %failure, "cannot wake the guest, so its disks are copied in full");
    }
    // The manifest's copy has files in place of volumes that leave their site.
    let first_definition = domain.xml_desc(0)?;
    let mut manifest = Manifest {
        copy_storage: order.copy_storage,
        ..describe::manifest(&migrations.host, &domain, vm)?
    };
    unmerged::refuse_reading(&migrations.host, &manifest)?;
    homes::record(&migrations.host, &domain, &mut manifest, Duration::ZERO)?;
    handover::avoid_replica_once(&migrations.replication, &mut manifest);
    if manifest.run.is_none() != order.shut_off {
        return Err(Failure::Changed("its state".into()));
    }
    let snapshots = snapshots::read(&domain)?;
    let memory_bytes = if order.shut_off { 0 } else { domain.info()?.max_mem * 1024 };
    // New probes: an older one might have reached another site by replication.
    let probes = describe::add_evidence(
        &migrations.host,
        &domain,
        &mut manifest,
        &Probes::default(),
        Freshness::Now,
    )?;
    let channel = transfer.connect(socket).map_err(at(socket))?;
    let Acceptance { assessment, rewrite, mirrors_holes, takes_changes, takes_batches, .. } =
        offer(&migrations.host, &channel, &mut manifest)?;
    drop(probes);
    migrations.host.estimates.learn(vm, std::slice::from_ref(&assessment));
    let mut sent = Sent {
        manifest,
        snapshots,
        assessment,
        rewrite,
        handover: None,
        synchronized: BTreeSet::new(),
    };

    let bytes = |mirrored| {
        sent.with(Disposition::Copy)
            .filter(|(item, _)| item.needs_mirror() == mirrored && !sent.has_replica(item))
            .map(|(_, local)| local.allocated)
            .sum::<u64>()
    };
    let replicated = sent.assessment.files.iter().filter(|file| file.replica);
    let lacking: u64 = replicated.map(|file| file.bytes).sum();
    transfer.expect(bytes(false) + lacking, bytes(true), memory_bytes);
    // Without the carrier, libvirt's connection cannot go through a gate.
    let libvirt = order.channels.iter().find(|it| it.name == LIBVIRT).filter(|_| {
        takes_batches && order.direct.is_none() && !order.shut_off && sent.manifest.is_on_files()
    });
    let Sent { manifest, assessment, handover, synchronized, .. } = &mut sent;
    let mut guest: Option<Guest> = None;
    let open = |guest: Option<Guest>| {
        transfer.depend_on_daemon();
        guest.map_or_else(|| Guest::open(&migrations.host, &domain, manifest), Ok)
    };
    let sender =
        Sender { host: &migrations.host, domain: &domain, manifest, channel: &channel, transfer };
    // Nothing pauses without a time.
    let _ = serve(&migrations.host, manifest, &channel, transfer, None, |wanted| match wanted {
        Disks::Round => {
            guest = libvirt.map(|_| open(guest.take())).transpose()?;
            *handover =
                Some(sender.hand_over(&migrations.replication, assessment, guest.as_mut())?);
            Ok(())
        }
        Disks::Blocks(index) => {
            match manifest
                .items
                .get(index)
                .filter(|it| it.changing && it.volume.is_some() && libvirt.is_some())
            {
                Some(item) => {
                    let opened = open(guest.take())?;
                    let guest = guest.insert(opened);
                    guest.add(item)?;
                    guest.with_disk(item, |it| {
                        blocks::compare(manifest, item, it, &channel, transfer)
                    })?;
                }
                None => {
                    blocks::send(&migrations.host, &domain, manifest, index, (&channel, transfer))?
                }
            }
            synchronized.insert(manifest.items[index].name.clone());
            Ok(())
        }
    })?;
    // Under `cache='unsafe'`, old data of a shared disk may still be only in this host's memory.
    let shared = sent.with(Disposition::Shared);
    let written = shared.filter(|(item, local)| item.writable && local.kind != Kind::Directory);
    durable::sync_files(written.map(|(_, local)| &local.resolved))?;
    sent.check_current(&migrations.host, &connection)?;

    let definition = domain
        .is_persistent()?
        .then(|| domain.xml_desc(EXPORTED | sys::VIR_DOMAIN_XML_INACTIVE))
        .transpose()?;
    let adapted = definition.as_deref().map(|it| sent.rewrite.apply_for_boot(it)).transpose()?;
    sent.record(&migrations.host, &domain, boots)?;
    let mirrored = Vec::from_iter(guest.iter().flat_map(Guest::names).cloned());
    channel.send(&Finish {
        mirrored: mirrored.clone(),
        definition: adapted.filter(|_| order.shut_off),
        snapshots: sent.travelling_snapshots()?,
        boots,
    })?;
    channel.receive::<()>()?;
    if order.shut_off {
        return Ok((sent, StoragePlan::default(), channel, Later::Nothing));
    }
    durable::detach_snapshots(&domain)?;
    let mut plan =
        sent.plan(&domain, definition.as_deref(), transfer.synchronous, mirrors_holes, &mirrored)?;
    let overlays = sent.overlays(&mirrored);
    plan.planned = Some(PlannedDisks { definition: first_definition, overlays });
    // libvirt mirrors no disk with a replica then, so none with a bitmap.
    let keeps_bitmaps = guest.is_some() && sent.handover.is_some();
    if !plan.mirrored.is_empty()
        && !keeps_bitmaps
        && let Err(failure) = tracking::before_mirror(&migrations.host, &domain, &sent.manifest)
    {
        tracing::warn!(%vm, %failure, "dirty bitmaps migrate with the disks, which may keep a large one from converging");
    }
    let later = match (guest.filter(|_| !mirrored.is_empty()).zip(libvirt), &sent.handover) {
        (Some((guest, libvirt)), _) => {
            guest.note(&migrations.host, &sent.manifest)?;
            let (link, longest) = (
                (&*migrations.host, transfer, &channel),
                Duration::from_millis(order.max_downtime_ms),
            );
            let mirror = Box::new(Mirror::catch_up(link, guest, &libvirt.path, longest)?);
            plan.gate = Some(mirror.socket().into());
            Later::Batches { mirror, has_company: !plan.mirrored.is_empty() }
        }
        (None, Some(handover)) => Later::Points { overlays: handover.overlays(), takes_changes },
        (None, None) => Later::Nothing,
    };
    Ok((sent, plan, channel, later))
}

impl Sent {
    fn with(&self, disposition: Disposition) -> impl Iterator<Item = (&Item, &Local)> {
        let decided = self.manifest.items.iter().zip(&self.assessment.files);
        decided
            .filter(move |(_, file)| file.disposition == disposition)
            .filter_map(|(item, _)| Some((item, item.local()?)))
    }

    fn duplicated(&self) -> impl Iterator<Item = (&Item, &Local)> {
        self.with(Disposition::Copy).chain(self.with(Disposition::Identical))
    }

    /// Whether the destination has all that lies below the item's temporary overlay.
    fn has_replica(&self, item: &Item) -> bool {
        self.synchronized.contains(&item.name)
            || self.assessment.files.iter().any(|file| file.replica && file.source == item.name)
    }

    /// The temporary overlays that the guest writes to, by their disks' targets.
    fn overlays(&self, in_batches: &[String]) -> BTreeMap<String, PathBuf> {
        let copied = self.with(Disposition::Copy).map(|(item, _)| item);
        copied
            .filter(|it| {
                it.needs_mirror() && self.has_replica(it) && !in_batches.contains(&it.name)
            })
            .filter_map(|it| Some((it.target.clone()?, overlay::path(it.path()))))
            .collect()
    }

    /// Fails if the VM, or a file that was copied as it lay, has changed since.
    pub(crate) fn check_current(&self, host: &Host, connection: &Connect) -> Result<(), Failure> {
        let (then, domain) = (&self.manifest, find(connection, self.manifest.vm)?);
        let mut now = describe::manifest(host, &domain, then.vm)?;
        if then.is_on_files() {
            now.put_on_files(&then.measures())?;
        }
        // An external snapshot may have left an earlier overlay within a chain.
        let is_new_overlay = |item: &Item| item.writable && item.name.ends_with(overlay::SUFFIX);
        let has_overlays =
            self.handover.is_some() || then.run.is_some() && !self.synchronized.is_empty();
        now.items.retain(|item| !has_overlays || !is_new_overlay(item));
        let storage = |manifest: &Manifest| {
            Vec::from_iter(manifest.items.iter().map(|item| {
                (
                    item.name.clone(),
                    item.target.clone(),
                    item.header().map(|header| header.snapshots),
                )
            }))
        };
        if now.run != then.run {
            return Err(Failure::Changed("its state".into()));
        }
        let edited = then.run.is_none() && now.persistent_xml != then.persistent_xml;
        if edited
            || storage(&now) != storage(then)
            || now.findings != then.findings
            || snapshots::read(&domain)? != self.snapshots
        {
            return Err(Failure::Changed("its definition".into()));
        }
        for (item, local) in self.duplicated().filter(|(item, _)| !item.changing) {
            let current =
                now.items.iter().find(|other| other.name == item.name).and_then(Item::local);
            if current.map(|current| current.stamp) != Some(local.stamp) {
                return Err(Failure::Changed(item.name.clone()));
            }
        }
        Ok(())
    }

    /// Writes what this host needs if it crashes now, and what an operator needs if the destination does.
    fn record(&self, host: &Host, domain: &Domain, boots: bool) -> Result<(), Failure> {
        let Manifest { vm, name, run, .. } = &self.manifest;
        let save = |name: String, text: &str| {
            store::write_private(&host.config.definitions.join(name), text.as_bytes())
        };
        if run.is_none() {
            save(format!("{vm}.xml"), &definition_of(domain)?)?;
        }
        for (index, snapshot) in self.snapshots.iter().enumerate() {
            save(format!("{vm}.snapshot-{index}.xml"), &snapshot.xml)?;
        }
        let own = self.duplicated().filter(|(item, _)| item.is_own() && item.is_plain_file());
        let departure = Departure {
            files: own.map(|(_, local)| local.resolved.clone()).collect(),
            detached_snapshots: if run.is_some() { self.snapshots.clone() } else { Vec::new() },
            undefined_snapshots: if boots { self.snapshots.clone() } else { Vec::new() },
            shares_save: self
                .with(Disposition::Shared)
                .any(|(item, _)| item.path() == needs::managed_save(name)),
            handover: self.handover.clone(),
            is_complete: false,
            is_on_files: self.manifest.is_on_files(),
        };
        Ok(host.records.departures.put(*vm, &departure)?)
    }

    fn travelling_snapshots(&self) -> Result<Vec<Snapshot>, Failure> {
        let loses_data = |item: &Item| {
            item.needs_mirror() && item.header().is_some_and(|header| header.snapshots > 0)
        };
        if self.manifest.is_on_files()
            || self.with(Disposition::Copy).any(|(item, _)| loses_data(item))
        {
            return Ok(Vec::new());
        }
        self.snapshots
            .iter()
            .map(|one| Ok(Snapshot { xml: self.rewrite.apply(&one.xml)?, current: one.current }))
            .collect()
    }

    /// A definition with the overlays that only the destination has, for the disks that come in batches onto a replica.
    fn with_overlays(
        &self,
        text: &str,
        live: &str,
        in_batches: &[String],
    ) -> Result<String, Failure> {
        let (document, mut text) = (xml::parse(live)?, text.to_owned());
        let items = self.manifest.items.iter().zip(&self.assessment.files);
        for (item, _) in items.filter(|(it, file)| file.replica && in_batches.contains(&it.name)) {
            let mut disks = document.root_element().all("devices/disk").into_iter();
            let disk = disks.find(|it| it.attribute_at("target", "dev") == item.target.as_deref());
            let disk = disk.ok_or_else(|| Failure::Changed(item.name.clone()))?;
            text = rewrite::add_top_image(&text, disk, &overlay::path(item.path()))?;
        }
        Ok(text)
    }

    fn plan(
        &self,
        domain: &Domain,
        definition: Option<&str>,
        synchronous: bool,
        mirrors_holes: bool,
        in_batches: &[String],
    ) -> Result<StoragePlan, Failure> {
        let mirrored = || {
            let copied = self.with(Disposition::Copy);
            copied.filter(|(item, _)| item.needs_mirror() && !in_batches.contains(&item.name))
        };
        let top_only = mirrored().any(|(item, _)| item.backing.is_some() || self.has_replica(item));
        let whole = || mirrored().filter(|(item, _)| !self.has_replica(item));
        let live = domain.xml_desc(EXPORTED)?;
        let mut adapted = self.rewrite.apply(&self.with_overlays(&live, &live, in_batches)?)?;
        // The guest ends here as soon as its mirrors are flushed, so that flush must reach the destination's disks.
        for target in mirrored().filter_map(|(item, _)| item.target.as_ref()) {
            adapted = rewrite::obey_flushes(&adapted, target)?;
        }
        for (item, local) in whole() {
            let Some(target) = &item.target else { continue };
            if mirrors_holes && local.is_sparse_raw() {
                adapted = rewrite::allow_holes(&adapted, target)?;
            }
            if top_only {
                adapted = rewrite::name_volume_by_path(
                    &adapted,
                    target,
                    &self.rewrite.mapping.path(item.path()),
                    local.kind,
                )?;
            }
        }
        // Both or neither: given only a live definition, some versions of libvirt make it the persistent one.
        let inactive = domain.xml_desc(EXPORTED | next_start(domain)?)?;
        let definition = definition.unwrap_or(&inactive);
        let persistent =
            self.rewrite.apply_for_boot(&self.with_overlays(definition, &live, in_batches)?)?;
        let differs = adapted != live || persistent != definition;
        let thin = whole().filter(|(_, local)| {
            mirrors_holes && (local.is_sparse_raw() || local.header.is_some())
        });
        Ok(StoragePlan {
            planned: None,
            thin: thin.filter_map(|(item, _)| item.target.clone()).collect(),
            mirrored: mirrored().filter_map(|(item, _)| item.target.clone()).collect(),
            top_only,
            synchronous,
            sharing_proven: self.with(Disposition::Shared).any(|(item, _)| item.changing),
            gate: None,
            live_xml: differs.then_some(adapted),
            persistent_xml: differs.then_some(persistent),
        })
    }
}

fn find(connection: &Connect, vm: VmId) -> Result<Domain, Failure> {
    calls::find(connection, vm)?.ok_or(Failure::Gone)
}
