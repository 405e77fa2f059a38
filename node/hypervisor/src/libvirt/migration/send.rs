//! The source's side of a transfer. Never writes to a VM's files.

use std::{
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
    files::{at, channel::FileChannel, nbd::Context, sharing::Probes, store},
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
        replicas::{handover, sender::Sender, unmerged},
        support::lock,
        transfer::{
            Acceptance, Finish,
            batches::{Batches, Guest, pass},
            blocks,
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
            Ok((sent, plan, channel, batches)) => (Ok((sent, plan)), Some((channel, batches))),
            Err(failure) => (Err(failure), None),
        };
        // Nobody waits if the driver was dropped.
        let _ = sender.send(transfer.check().map_err(Failure::from).and(result));
        if let Some((channel, Some(batches))) = onward {
            batches.run(&channel);
        }
        transfer.disconnect();
    };
    thread::Builder::new()
        .name("send-files".into())
        .spawn(work)
        .map_err(|error| error.to_string())?;
    receiver.await.map_err(|error| error.to_string())?.map_err(|failure| failure.to_string())
}

/// Also gives the batches that go over the channel while libvirt migrates the guest.
fn exchange<'a>(
    migrations: &'a Migrations,
    order: &MigrationOrder,
    socket: &Path,
    transfer: &'a Transfer,
) -> Result<(Sent, StoragePlan, FileChannel, Option<Batches<'a>>), Failure> {
    let (vm, connection) = (order.vm, link::open(&migrations.host.config.uri)?);
    let domain = find(&connection, vm)?;
    let boots = lock(&migrations.restarting).remove(&vm) && order.shut_off;
    // This copy is the VM until the handover. Storage that fails is one more reason to leave.
    if let Some(Err(failure)) = order.shut_off.then(|| durable::sync_vm(&domain)) {
        tracing::warn!(%vm, %failure, "cannot sync its files");
    }
    let _turn = handover::make_ready(&migrations.replication, vm, &domain, transfer)?;
    if let Err(failure) = power::wake(&domain) {
        tracing::warn!(%vm, %failure, "cannot wake the guest");
    }
    // The manifest's copy has files in place of volumes that leave their site.
    let first_definition = domain.xml_desc(0)?;
    let mut manifest = Manifest {
        copy_storage: order.copy_storage,
        ..describe::manifest_to_copy(&migrations.host, &domain, vm)?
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
    let Acceptance { assessment, rewrite, .. } = offer(&migrations.host, &channel, &mut manifest)?;
    drop(probes);
    migrations.host.estimates.learn(vm, std::slice::from_ref(&assessment));
    let mut sent = Sent { manifest, snapshots, assessment, rewrite, handover: None };

    transfer.expect(sent.bytes_to_copy(), memory_bytes);
    let guest = sent.serve(migrations, &domain, &channel, transfer)?;
    // Under `cache='unsafe'`, old data of a shared disk may still be only in this host's memory.
    let shared = sent.with(Disposition::Shared);
    let written = shared.filter(|(item, local)| item.writable && local.kind != Kind::Directory);
    durable::sync_files(written.map(|(_, local)| &local.resolved))?;
    sent.check_current(&migrations.host, &connection)?;

    let source_xml = definition_of(&domain)?;
    let definition = domain
        .is_persistent()?
        .then(|| domain.xml_desc(EXPORTED | sys::VIR_DOMAIN_XML_INACTIVE))
        .transpose()?;
    let adapted = definition.as_deref().map(|it| sent.rewrite.apply_for_boot(it)).transpose()?;
    sent.record(&migrations.host, &domain, boots)?;
    channel.send(&Finish {
        definition: adapted.filter(|_| order.shut_off),
        snapshots: sent.travelling_snapshots()?,
        boots,
    })?;
    channel.receive::<()>()?;
    if order.shut_off {
        return Ok((sent, StoragePlan::default(), channel, None));
    }
    durable::detach_snapshots(&domain)?;
    let mut plan = sent.plan(&domain, definition.as_deref())?;
    plan.planned = Some(PlannedDisks { definition: first_definition });
    plan.pauses =
        migrations.host.memory_faults.is_present(&migrations.host, &domain, &sent.manifest)?;
    if plan.pauses {
        if order.post_copy {
            return Err(Failure::Refused(
                "its QEMU is too old for a post-copy of an emulated guest".into(),
            ));
        }
        migrations.host.activity.moves.halts(vm);
    }
    plan.source_xml = definition.and(plan.persistent_xml.as_ref()).map(|_| source_xml);
    let Some(guest) = guest else { return Ok((sent, plan, channel, None)) };
    guest.note(&migrations.host, &sent.manifest)?;
    let libvirt = order.channels.iter().find(|it| it.name == LIBVIRT);
    let libvirt = libvirt.ok_or_else(|| Failure::Refused("libvirt has no channel".into()))?;
    let batches = Batches::catch_up(
        (&*migrations.host, transfer, &channel),
        guest,
        &libvirt.path,
        Duration::from_millis(order.max_downtime_ms),
        sent.handover.as_ref().map(|it| Duration::from_secs(it.terms.every_s)),
    )?;
    plan.gate = Some(batches.socket().into());
    Ok((sent, plan, channel, Some(batches)))
}

impl Sent {
    fn bytes_to_copy(&self) -> u64 {
        let decided = self.manifest.items.iter().zip(&self.assessment.files);
        let copied = decided.filter(|(_, file)| file.disposition == Disposition::Copy);
        let bytes = copied.map(|(item, file)| match file.replica {
            true => file.bytes,
            false => item.local().map_or(0, |it| it.allocated),
        });
        bytes.sum()
    }

    /// Sends the files and disks that the destination asks for. Gives the guest if it has disks that batches must follow.
    fn serve(
        &mut self,
        migrations: &Migrations,
        domain: &Domain,
        channel: &FileChannel,
        transfer: &Transfer,
    ) -> Result<Option<Guest>, Failure> {
        let (Self { manifest, assessment, handover, .. }, host) = (self, &*migrations.host);
        let is_copied = |index: &usize| {
            manifest.items[*index].is_live_disk()
                && assessment.files[*index].disposition == Disposition::Copy
        };
        let live = Vec::from_iter((0..manifest.items.len()).filter(is_copied));
        let mut guest = None;
        if !live.is_empty() {
            transfer.depend_on_daemon();
            guest = Some(Guest::open(host, domain, manifest)?);
        }
        let sender = Sender { host, domain, manifest, channel, transfer };
        // Nothing pauses without a time.
        let _ =
            serve(host, manifest, channel, transfer, None, |wanted| match (wanted, &mut guest) {
                (Disks::Round, guest) => {
                    let track = |index| {
                        guest.iter_mut().try_for_each(|it| it.track(index, &manifest.items[index]))
                    };
                    *handover =
                        Some(sender.hand_over(&migrations.replication, assessment, track)?);
                    Ok(())
                }
                (Disks::Pass(index, token), Some(guest)) if live.contains(&index) => {
                    pass::send(guest, manifest, (index, token.as_deref()), (channel, transfer))
                }
                (Disks::Blocks(index), Some(guest)) if live.contains(&index) => {
                    guest.track(index, &manifest.items[index])?;
                    let mut disk = guest.open_disk(index, Context::Zeros, true)?;
                    blocks::compare(manifest, &manifest.items[index], &mut disk, channel, transfer)
                }
                (Disks::Blocks(index), _) => {
                    blocks::send(host, domain, manifest, index, (channel, transfer))
                }
                (Disks::Pass(..), _) => {
                    Err(Failure::Refused("the destination asked for an unknown disk".into()))
                }
            })?;
        match guest.iter().flat_map(Guest::indices).eq(live) {
            true => Ok(guest),
            false => Err(Failure::Refused("the destination has not asked for every disk".into())),
        }
    }

    fn with(&self, disposition: Disposition) -> impl Iterator<Item = (&Item, &Local)> {
        let decided = self.manifest.items.iter().zip(&self.assessment.files);
        decided
            .filter(move |(_, file)| file.disposition == disposition)
            .filter_map(|(item, _)| Some((item, item.local()?)))
    }

    fn duplicated(&self) -> impl Iterator<Item = (&Item, &Local)> {
        self.with(Disposition::Copy).chain(self.with(Disposition::Identical))
    }

    /// Fails if the VM, or a file that was copied as it lay, has changed since.
    pub(crate) fn check_current(&self, host: &Host, connection: &Connect) -> Result<(), Failure> {
        let (then, domain) = (&self.manifest, find(connection, self.manifest.vm)?);
        let mut now = describe::manifest(host, &domain, then.vm)?;
        if then.is_on_files() {
            now.put_on_files(&then.measures())?;
        }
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
            item.is_live_disk() && item.header().is_some_and(|header| header.snapshots > 0)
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

    /// A definition with the overlays that the disks get on their replicas.
    fn with_overlays(&self, text: &str, live: &str) -> Result<String, Failure> {
        let (document, mut text) = (xml::parse(live)?, text.to_owned());
        let items = self.manifest.items.iter().zip(&self.assessment.files);
        for (item, _) in items.filter(|(it, file)| file.replica && it.is_live_disk()) {
            let mut disks = document.root_element().all("devices/disk").into_iter();
            let disk = disks.find(|it| it.attribute_at("target", "dev") == item.target.as_deref());
            let disk = disk.ok_or_else(|| Failure::Changed(item.name.clone()))?;
            text = rewrite::add_top_image(&text, disk, &overlay::path(item.path()))?;
        }
        Ok(text)
    }

    fn plan(&self, domain: &Domain, definition: Option<&str>) -> Result<StoragePlan, Failure> {
        let live = domain.xml_desc(EXPORTED)?;
        let adapted = self.rewrite.apply(&self.with_overlays(&live, &live)?)?;
        // Both or neither: given only a live definition, some versions of libvirt make it the persistent one.
        let inactive = domain.xml_desc(EXPORTED | next_start(domain)?)?;
        let definition = definition.unwrap_or(&inactive);
        let persistent = self.rewrite.apply_for_boot(&self.with_overlays(definition, &live)?)?;
        let differs = adapted != live || persistent != definition;
        Ok(StoragePlan {
            sharing_proven: self.with(Disposition::Shared).any(|(item, _)| item.changing),
            live_xml: differs.then_some(adapted),
            persistent_xml: differs.then_some(persistent),
            ..StoragePlan::default()
        })
    }
}

fn find(connection: &Connect, vm: VmId) -> Result<Domain, Failure> {
    calls::find(connection, vm)?.ok_or(Failure::Gone)
}
