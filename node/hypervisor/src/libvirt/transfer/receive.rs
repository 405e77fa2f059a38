//! The destination's side of a transfer.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use virt::{connect::Connect, sys};

use super::{
    Finish, Request,
    arrival::{self, Arrival, Placed},
    offer,
    staging::{self, Staged},
};
use crate::{
    VmId,
    files::{
        access, at,
        channel::FileChannel,
        copy,
        digests::Digest,
        if_present, image, paths,
        provenance::Origin,
        status::{self, Stamp},
    },
    libvirt::{
        DEFINE, Inner,
        admission::{self, Action, Decision, Occupant, Placement},
        calls::{self, Failure},
        domain_xml, link,
        needs::{self, Item, Local, Manifest, pools::Pool},
        owner::Owner,
        snapshots,
        standby::{overlay, update::Update},
    },
};

struct Receiver<'a> {
    inner: &'a Arc<Inner>,
    channel: &'a FileChannel,
    connection: Connect,
    manifest: Manifest,
    decision: Decision,
    /// The user and group that QEMU runs as.
    qemu: Option<(u32, u32)>,
}

/// A file that is ready to be renamed into place.
struct Ready<'a> {
    path: PathBuf,
    occupant: Option<&'a Occupant>,
    staged: Staged,
    origin: Option<Origin>,
    /// Whether it is another name of the VM's replica.
    is_link: bool,
}

impl<'a> Ready<'a> {
    fn new(to: &'a Placement, staged: Staged, origin: Option<Origin>) -> Self {
        Self {
            path: to.path.clone(),
            occupant: to.occupant.as_ref(),
            staged,
            origin,
            is_link: false,
        }
    }
}

pub(super) fn run(
    inner: &Arc<Inner>,
    vm: VmId,
    channel: &FileChannel,
    qemu: Option<Owner>,
) -> Result<(), Failure> {
    let receiver = Receiver::accept(inner, vm, channel, qemu, false)?;
    let (turns, waits) = (&inner.standby.turns, || channel.check_open().is_ok());
    let turn = turns.take_while(vm, "the VM is migrating", &Arc::default(), waits);
    let _turn = turn.ok_or_else(|| io::Error::other("the migration ended while it waited"))?;
    receiver.receive()
}

/// The same up to the update of the VM's replica. Nothing is reserved, and no file of the VM's own is put in place.
pub(in crate::libvirt) fn run_round(
    inner: &Arc<Inner>,
    vm: VmId,
    channel: &FileChannel,
    qemu: Option<Owner>,
) -> Result<(), Failure> {
    let mut receiver = Receiver::accept(inner, vm, channel, qemu, true)?;
    for (item, action) in receiver.manifest.items.iter().zip(&mut receiver.decision.actions) {
        if let Action::Copy(to) = action
            && let Some(occupant) = to.occupant.take_if(|_| !item.writable)
        {
            if !occupant.own {
                let path = to.path.display();
                return Err(Failure::Refused(format!(
                    "an incomplete copy is at {path}; move it away"
                )));
            }
            check_unchanged(&to.path, &occupant)?;
            fs::remove_file(&to.path).map_err(at(&to.path))?;
        }
    }
    receiver.obtain_all()?;
    // The source reads this before it closes the channel.
    channel.send(&Request::Done)?;
    channel.wait_for_close();
    Ok(())
}

impl<'a> Receiver<'a> {
    fn accept(
        inner: &'a Arc<Inner>,
        vm: VmId,
        channel: &'a FileChannel,
        qemu: Option<Owner>,
        is_round: bool,
    ) -> Result<Self, Failure> {
        let connection = link::open(&inner.config.uri)?;
        let (manifest, decision) = offer::accept(inner, &connection, vm, channel, is_round)?;
        let qemu = qemu.map(|owner| (owner.user, owner.group));
        Ok(Self { inner, channel, connection, manifest, decision, qemu })
    }

    fn receive(&self) -> Result<(), Failure> {
        let (mut ready, lineage) = self.obtain_all()?;
        let replicated = self.manifest.items.iter().zip(&self.decision.actions);
        for (item, to) in replicated.filter_map(|(item, action)| Some((item, action.placement()?)))
        {
            if to.occupant.as_ref().is_some_and(|occupant| !occupant.own) {
                overlay::keep_with_image(&to.path)?;
            }
            ready.extend(self.stage_replica(item, to).map_err(at(&to.path))?);
        }
        self.channel.send(&Request::Done)?;

        let finish: Finish = self.channel.receive()?;
        self.place(ready, &finish, lineage)?;
        for directory in &self.decision.directories {
            staging::create_directory(directory, None, None).map_err(at(directory))?;
        }
        self.refresh_pools()?;
        if let Some(definition) = &finish.definition {
            self.define(definition, &finish)?;
        }
        Ok(self.channel.send(&())?)
    }

    /// Copies files, and then updates the replica if one is used. Returns its new lineage too.
    fn obtain_all(&self) -> Result<(Vec<Ready<'_>>, Option<u64>), Failure> {
        let Self { inner, connection, channel, manifest, decision, qemu } = self;
        let update = Update { inner, connection, channel, manifest, decision, qemu: *qemu };
        let update = (manifest.is_round() || decision.assessment.uses_replica()).then_some(update);
        update.as_ref().map(Update::announce).transpose()?;
        let items = self.manifest.items.iter().zip(&self.decision.actions).enumerate();
        let mut copies: Vec<_> = items
            .filter_map(|(index, (item, action))| {
                Some((index, item, item.local()?, action.placement()?))
            })
            .collect();
        // Common base images first and in one order, so that arrivals cannot wait for each other in a circle.
        copies.sort_by_key(|(_, item, _, to)| (item.writable, &to.path, !item.changing));
        for (_, item, local, to) in &copies {
            if copies
                .iter()
                .any(|other| other.3.path == to.path && other.2.identity != local.identity)
            {
                return Err(Failure::Refused(format!(
                    "{} and another file are both mapped to {}; correct [[mapping]]",
                    item.name,
                    to.path.display()
                )));
            }
            if let Some(occupant) =
                to.occupant.as_ref().filter(|it| it.delete_first && !manifest.is_round())
            {
                check_unchanged(&to.path, occupant)?;
                if_present(fs::remove_file(&to.path)).map_err(at(&to.path))?;
            }
        }
        copies.retain(|(_, item, _, to)| {
            to.replica.is_none() && !(item.writable && manifest.is_round())
        });
        // Two names may lead to one file.
        copies.dedup_by_key(|(_, _, _, to)| &to.path);
        let mut ready = Vec::new();
        for (index, item, local, to) in copies {
            ready.extend(self.obtain(index, item, local, to).map_err(at(&to.path))?);
        }
        let Some(update) = update else { return Ok((ready, None)) };
        channel.send(&Request::Replicate)?;
        Ok((ready, Some(update.receive()?)))
    }

    /// A disk's replica under the disk's name, and for a running guest an empty overlay for QEMU to mirror into.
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

    /// `None` if nothing is left to do for the item.
    fn obtain<'p>(
        &self,
        index: usize,
        item: &Item,
        local: &Local,
        to: &'p Placement,
    ) -> io::Result<Option<Ready<'p>>> {
        if to.filesystem.is_none() {
            // `O_EXCL` fails for a device that is mounted or that holds other volumes.
            let device =
                File::options().read(true).write(true).custom_flags(libc::O_EXCL).open(&to.path)?;
            if !item.needs_mirror() {
                self.fetch(index, &device, local.size)?;
            }
            return Ok(None);
        }
        staging::create_directory(
            paths::directory(&to.path),
            Some(&local.directory_access),
            self.qemu,
        )?;
        let staged = Staged::open(&to.path, self.channel)?;
        let is_common = !item.writable && to.occupant.is_none();
        if is_common && to.path.try_exists()? {
            fs::remove_file(&staged.path)?;
            let Some(Origin::CopyOf { digest, .. }) = self.inner.provenance.get(&to.path)? else {
                return Err(io::Error::other("another file has appeared at this path"));
            };
            return self.channel.send(&Request::Verify(index, digest)).map(|()| None);
        }
        let origin = if item.needs_mirror() {
            staged.make_empty(item, local.size)?;
            None
        } else {
            staged.file.set_len(local.size)?;
            Some(Origin::CopyOf {
                source: local.stamp,
                digest: self.fetch(index, &staged.file, local.size)?,
            })
        };
        if let Some(backing) =
            self.manifest.items.iter().find(|other| Some(&other.name) == item.backing.as_ref())
        {
            staged.link_backing(item, backing, &self.decision.rewrite.mapping)?;
        }
        local.access.apply(&staged.file, self.qemu)?;
        staged.file.sync_all()?;
        let ready = Ready::new(to, staged, origin);
        // Other VMs may use it at once, so it stays even if this migration fails.
        if is_common { self.rename_into_place(ready).map(|()| None) } else { Ok(Some(ready)) }
    }

    fn fetch(&self, index: usize, file: &File, size: u64) -> io::Result<Digest> {
        self.channel.send(&Request::Send(index))?;
        let digest = copy::receive(self.channel, file, size)?;
        // The source confirms that the file did not change meanwhile.
        self.channel.receive::<()>().map(|()| digest)
    }

    fn rename_into_place(&self, ready: Ready<'_>) -> io::Result<()> {
        if let Some(origin) = ready.origin {
            self.inner.provenance.set(&ready.path, Stamp::read(&ready.staged.path)?, origin)?;
        }
        paths::rename_new(&ready.staged.path, &ready.path)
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
        let mut record = Arrival::new(&self.manifest, &self.decision.actions);
        if finish.definition.is_none() {
            record.snapshots.clone_from(&finish.snapshots);
        }
        if let Some(inherited) = &mut record.inherited {
            inherited.lineage = lineage;
        }
        // The copy may have taken hours.
        let uses =
            admission::uses(self.inner, &self.connection, vm, &Pool::all(&self.connection)?)?;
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
            let aside = occupant.map(|_| arrival::dated(path, "kept"));
            asides.extend(aside.clone().map(|aside| (path.clone(), aside)));
            let earlier_copy =
                occupant.filter(|occupant| occupant.own).map(|occupant| occupant.stamp);
            record.note_placed(
                path,
                Placed {
                    stamp: Stamp::read(&staged.path)?,
                    origin: origin.clone(),
                    aside,
                    earlier_copy,
                    is_link: *is_link,
                },
            );
        }
        self.inner.incoming.records.put(vm, &record)?;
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

    fn define(&self, definition: &str, finish: &Finish) -> Result<(), Failure> {
        let (vm, connection) = (self.manifest.vm, &self.connection);
        if domain_xml::describe(definition).map_err(Failure::Refused)?.id != Some(vm)
            || calls::find(connection, vm)?.is_some()
        {
            return Err(Failure::Refused("the definition would replace that of another VM".into()));
        }
        if self.manifest.live_xml.is_some() {
            let save = needs::managed_save(&self.manifest.name);
            let saved = connection.save_image_xml_desc(
                &save.to_string_lossy(),
                sys::VIR_DOMAIN_SAVE_IMAGE_XML_SECURE,
            )?;
            let adapted = self.decision.rewrite.apply(&saved)?;
            if adapted != saved {
                connection.save_image_define_xml(&save.to_string_lossy(), &adapted, 0)?;
            }
        }
        // The VM is reported neither as absent nor as complete until this is done.
        let _order = self
            .inner
            .open_question(vm, DEFINE)
            .map_err(|error| Failure::Refused(error.to_string()))?;
        self.channel.check_open()?;
        Ok(snapshots::attach(&connection.define_domain_xml(definition)?, &finish.snapshots)?)
    }
}

fn check_unchanged(path: &Path, occupant: &Occupant) -> io::Result<()> {
    match if_present(access::open(path))? {
        Some(file) if Stamp::of(&file.metadata()?) != occupant.stamp || status::has_user(&file) => {
            Err(at(path)(io::Error::other("it was changed or opened during the migration")))
        }
        _ => Ok(()),
    }
}
