//! The destination's side of a migration's transfer.

use std::{collections::BTreeMap, io, sync::Arc};

use virt::sys;

use super::trial;
use crate::{
    Channel, VmId,
    files::{
        at,
        chain::Layer,
        channel::FileChannel,
        export::{Export, Mode},
        image, paths,
        status::stamp_at,
    },
    libvirt::{
        activity::phase::Work,
        admission::{self, confinement},
        api::{calls, client::DEFINE, domain_xml, failure::Failure, owner::Owner, sockets},
        confine::{Inspector, permit::Permit},
        disks::{
            overlay,
            staging::{self, Staged},
            volume::Opener,
        },
        durable,
        host::{Host, homes, residents::Freshness},
        needs::{
            self, Item,
            placement::{Action, Placement},
            pools::Pool,
            rewrite::Rewrite,
        },
        records::arrival::{Arrival, Placed},
        replicas::{interim, update},
        transfer::{
            Finish, Request, batches, overwrite,
            receiver::{Ready, Receiver, check_unchanged},
        },
    },
};

pub(super) fn run(
    host: &Arc<Host>,
    vm: VmId,
    channel: &FileChannel,
    channels: &[Channel],
    qemu: Option<Owner>,
) -> Result<(), Failure> {
    let waits = |_| channel.check_open().is_ok();
    let turn = host.activity.begin_while(vm, Work::Migration, &Arc::default(), waits)?;
    update::settle_replacements(host, vm)?;
    let accepted = Receiver::accept(host, vm, channel, qemu, false)?;
    let receiver = Receiver { socket: sockets::files(channels), ..accepted };
    let copies = receiver.receive(channels)?;
    drop(turn);
    if copies.is_empty() {
        return Ok(());
    }
    let has_replica = |index: &usize| {
        receiver.decision.actions[*index].placement().is_some_and(|to| to.replica.is_some())
    };
    let replicated = Vec::from_iter(copies.keys().copied().filter(has_replica));
    let mut points = interim::Points::new(host, &receiver.manifest, &replicated);
    Ok(batches::receiver::receive(channel, copies, &mut points)?)
}

impl Receiver<'_> {
    /// Gives the disks whose later writes come in batches, by the index of their item.
    fn receive(&self, channels: &[Channel]) -> Result<BTreeMap<usize, Export>, Failure> {
        let (mut ready, lineage) = update::obtain_all(self)?;
        let replicated = self.manifest.items.iter().zip(&self.decision.actions);
        for (item, to) in replicated.filter_map(|(item, action)| Some((item, action.placement()?)))
        {
            if to.occupant.as_ref().is_some_and(|occupant| !occupant.own) {
                // A file that this migration replaces must stay as it was checked.
                let overlays = admission::list_overlays(&to.path).map_err(at(&to.path))?;
                let others = overlays.into_iter().filter(|file| {
                    let mut placed = self.decision.actions.iter().filter_map(|it| it.placement());
                    item.writable && placed.all(|it| it.path != *file)
                });
                overlay::keep_with_image(&to.path, others)?;
            }
            ready.extend(self.stage_replica(item, to).map_err(at(&to.path))?);
        }
        self.channel.send(&Request::Done)?;

        let finish: Finish = self.channel.receive()?;
        self.place(ready, &finish, lineage)?;
        for directory in &self.decision.directories {
            staging::create_directory(directory, None, None).map_err(at(directory))?;
        }
        // An administrator may have copied them here a moment ago.
        durable::sync_files(self.decision.actions.iter().filter_map(|action| match action {
            Action::Identical(path) => Some(path),
            _ => None,
        }))?;
        self.refresh_pools()?;
        let inspector =
            confinement::inspector(self.host, &self.connection, &self.manifest, Freshness::Now)?;
        finish.snapshots.iter().try_for_each(|it| inspector.admit(&it.xml))?;
        if self.decision.comes_home {
            homes::prepare_ports(self.host, self.manifest.vm)?;
        }
        match &finish.definition {
            Some(text) => {
                self.define(&inspector, &self.decision.rewrite.change_machine(text)?, &finish)?
            }
            None => self.prepare_for_guest().and_then(|()| self.permit(inspector, channels))?,
        }
        let copies = self.open_live_disks()?;
        self.channel.send(&())?;
        Ok(copies)
    }

    /// Opens the images that the arriving guest will write to, unless they are shared.
    fn open_live_disks(&self) -> Result<BTreeMap<usize, Export>, Failure> {
        let mut copies = BTreeMap::new();
        let decided = self.manifest.items.iter().zip(&self.decision.actions).enumerate();
        for (index, (_, action)) in decided.filter(|(_, (item, _))| item.is_live_disk()) {
            let copy = match action {
                Action::Copy(to) if to.replica.is_some() => {
                    self.serve(index, &Layer::qcow2(&overlay::path(&to.path)), false)?
                }
                Action::Copy(to) => self.open_copy(index, &to.path)?,
                Action::Restore(volume) => Opener::new(&self.connection, volume)?
                    .open(&self.host.nbd_sockets(), Mode::Write)?,
                _ => continue,
            };
            copies.insert(index, copy);
        }
        Ok(copies)
    }

    /// Has what swtpm writes during the migration reach the disk at once.
    fn prepare_for_guest(&self) -> Result<(), Failure> {
        let Some(live) = &self.manifest.live_xml else { return Ok(()) };
        self.host.tpm_writes.make_synchronous(&self.decision.rewrite.apply(live)?)
    }

    /// Lets the source's libvirt migrate the guest.
    fn permit(&self, inspector: Inspector, channels: &[Channel]) -> Result<(), Failure> {
        confinement::admit_save(&inspector, &self.manifest.name, &Rewrite::default())?;
        let retains = self.host.settings().confinement.min_retention.is_some();
        let placed = self.decision.actions.iter().filter_map(|action| action.placement());
        let retained =
            placed.filter(|to| retains && to.replica.is_some()).map(|to| to.path.clone());
        Ok(Permit::new(inspector, channels, retained.collect())
            .issue(&self.host.config.run_directory)?)
    }

    /// A disk's replica under the disk's name, and for a running guest an empty overlay for its batches.
    fn stage_replica<'p>(&self, item: &Item, to: &'p Placement) -> io::Result<Vec<Ready<'p>>> {
        let Some((replica, local)) = to.replica.as_ref().zip(item.local()) else {
            return Ok(Vec::new());
        };
        let mut staged = Staged::open(&to.path, self.channel)?;
        staged.replace_by_link(replica)?;
        let mut ready = vec![Ready { is_link: true, ..Ready::new(to, staged, None) }];
        if item.changing {
            let (path, size) = (overlay::path(&to.path), item.virtual_size().unwrap_or(0));
            overlay::set_aside(&path)?;
            let staged = Staged::open(&path, self.channel)?;
            image::create_overlay(&staged.path, size, &to.path, &item.format, false)?;
            ready.push(Ready { path, occupant: None, staged, origin: None, is_link: false });
        }
        for Ready { staged, .. } in &ready {
            local.access.apply(&staged.file, self.qemu)?;
            staged.file.sync_all()?;
        }
        Ok(ready)
    }

    fn place(
        &self,
        ready: Vec<Ready<'_>>,
        finish: &Finish,
        lineage: Option<u64>,
    ) -> Result<(), Failure> {
        if ready.is_empty() && finish.snapshots.is_empty() {
            return Ok(());
        }
        let vm = self.manifest.vm;
        let mut record =
            Arrival::new(&self.manifest, &self.decision.actions, self.decision.comes_home);
        if finish.definition.is_none() {
            record.snapshots.clone_from(&finish.snapshots);
        }
        if let Some(inherited) = &mut record.inherited {
            inherited.lineage = lineage;
        }
        // The copy may have taken hours.
        let uses = admission::uses(self.host, &self.connection, vm, Freshness::Now)?;
        let mut asides = Vec::new();
        for Ready { path, occupant, staged, origin, is_link } in &ready {
            if let Some(user) = uses.iter().find(|user| user.path == *path) {
                return Err(Failure::Refused(format!(
                    "VM {} has begun to use {}",
                    user.vm_name,
                    path.display()
                )));
            }
            let occupant = occupant.filter(|_| path.exists());
            occupant.map(|occupant| check_unchanged(path, occupant)).transpose()?;
            let aside = occupant.map(|_| paths::dated(path, "kept"));
            asides.extend(aside.clone().map(|aside| (path.clone(), aside)));
            let earlier_copy =
                occupant.filter(|occupant| occupant.own).map(|occupant| occupant.stamp);
            record.note_placed(
                path,
                Placed {
                    stamp: stamp_at(&staged.path)?,
                    origin: origin.clone(),
                    aside,
                    earlier_copy,
                    is_link: *is_link,
                },
            );
        }
        self.host.records.arrivals.put(vm, &record)?;
        asides.iter().try_for_each(|(path, aside)| paths::rename_new(path, aside))?;
        Ok(ready.into_iter().try_for_each(|ready| {
            self.rename_into_place(Ready { origin: Some(record.pending()), ..ready })
        })?)
    }

    /// libvirt knows a new volume only after a refresh.
    fn refresh_pools(&self) -> Result<(), Failure> {
        for pool in Pool::all(&self.connection)?.into_iter().filter(|pool| pool.active) {
            let mut copies = self.decision.actions.iter().filter_map(|action| action.placement());
            let has_copy = copies.any(|to| to.path.parent() == pool.directory.as_deref());
            let is_named = self.manifest.pools.iter().any(|named| named.name == pool.name);
            if is_named || has_copy {
                let refreshed = self.connection.lookup_storage_pool_by_name(&pool.name)?.refresh(0);
                refreshed.or_else(|error| if is_named { Err(error) } else { Ok(()) })?;
            }
        }
        Ok(())
    }

    fn define(
        &self,
        inspector: &Inspector,
        definition: &str,
        finish: &Finish,
    ) -> Result<(), Failure> {
        let (vm, connection) = (self.manifest.vm, &self.connection);
        if domain_xml::describe(definition).map_err(Failure::Refused)?.id != Some(vm)
            || calls::find(connection, vm)?.is_some()
        {
            return Err(Failure::Refused("the definition would replace that of another VM".into()));
        }
        inspector.admit(definition)?;
        if self.manifest.live_xml.is_some() {
            confinement::admit_save(inspector, &self.manifest.name, &self.decision.rewrite)?;
            let save = needs::managed_save(&self.manifest.name);
            let saved = connection.save_image_xml_desc(
                &save.to_string_lossy(),
                sys::VIR_DOMAIN_SAVE_IMAGE_XML_SECURE,
            )?;
            let adapted = self.decision.rewrite.apply(&saved)?;
            if adapted != saved {
                connection.save_image_define_xml(&save.to_string_lossy(), &adapted, 0)?;
                durable::sync(&save)?;
            }
        }
        confinement::admit_save(inspector, &self.manifest.name, &Rewrite::default())?;
        overwrite::finish(self.host, vm)?;
        let _turn = finish.boots.then(|| trial::prove(self, definition)).transpose()?;
        // The VM is reported neither as absent nor as complete until this is done.
        let _order = self
            .host
            .client
            .open_question(vm, DEFINE)
            .map_err(|error| Failure::Refused(error.to_string()))?;
        self.channel.check_open()?;
        if finish.boots {
            self.host.waiting_boots.add(vm);
        }
        durable::attach_snapshots(&durable::define(connection, definition)?, &finish.snapshots)
    }
}
