//! The destination's side of a transfer.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use virt::connect::Connect;

use super::{Request, batches::pass, blocks, offer, overwrite};
use crate::{
    VmId,
    files::{
        access, at,
        chain::Layer,
        channel::FileChannel,
        copy,
        cursor::Cursor,
        digests::Digest,
        export::Export,
        if_present,
        image::Qcow2,
        paths,
        provenance::Origin,
        status::{self, stamp_at, stamp_of},
    },
    libvirt::{
        admission::Decision,
        api::{failure::Failure, link, owner::Owner, sockets},
        disks::staging::{self, Staged},
        host::Host,
        needs::{
            Item, Kind, Local, Manifest,
            placement::{Action, Occupant, Placement},
        },
    },
};

pub(crate) struct Receiver<'a> {
    pub(crate) host: &'a Arc<Host>,
    pub(crate) channel: &'a FileChannel,
    pub(crate) connection: Connect,
    pub(crate) manifest: Manifest,
    pub(crate) decision: Decision,
    /// The user and group that QEMU runs as.
    pub(crate) qemu: Option<(u32, u32)>,
    /// As in the offer.
    pub(crate) is_resumable: bool,
    /// The socket that `channel` has come through. `None` in a round.
    pub(crate) socket: Option<PathBuf>,
}

/// A file that is ready to be renamed into place.
pub(crate) struct Ready<'a> {
    pub(crate) path: PathBuf,
    pub(crate) occupant: Option<&'a Occupant>,
    pub(crate) staged: Staged,
    pub(crate) origin: Option<Origin>,
    /// Whether it is another name of the VM's replica.
    pub(crate) is_link: bool,
}

impl<'a> Ready<'a> {
    pub(crate) fn new(to: &'a Placement, staged: Staged, origin: Option<Origin>) -> Self {
        Self {
            path: to.path.clone(),
            occupant: to.occupant.as_ref(),
            staged,
            origin,
            is_link: false,
        }
    }
}

impl<'a> Receiver<'a> {
    pub(crate) fn accept(
        host: &'a Arc<Host>,
        vm: VmId,
        channel: &'a FileChannel,
        qemu: Option<Owner>,
        is_round: bool,
    ) -> Result<Self, Failure> {
        let connection = link::open(&host.config.uri)?;
        let (manifest, decision, is_resumable) =
            offer::accept(host, &connection, vm, channel, is_round)?;
        let qemu = qemu.map(|owner| (owner.user, owner.group));
        Ok(Self { host, channel, connection, manifest, decision, qemu, is_resumable, socket: None })
    }

    /// Copies the files that no replica holds.
    pub(crate) fn obtain_files(&self) -> Result<Vec<Ready<'_>>, Failure> {
        let manifest = &self.manifest;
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
            if item.is_live_disk() {
                drop(device);
                blocks::receive_file(self.host, self.channel, index, &to.path)?;
            } else {
                self.fetch(&Request::Send(index), &device, local.size, None)?;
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
            let Some(Origin::CopyOf { digest, .. }) = self.host.records.provenance.get(&to.path)?
            else {
                return Err(io::Error::other("another file has appeared at this path"));
            };
            return self.channel.send(&Request::Verify(index, digest)).map(|()| None);
        }
        let origin = if item.is_live_disk() {
            let open = || self.open_copy(index, &staged.path);
            pass::receive(self.channel, (index, item), &staged, open)?;
            None
        } else if self.manifest.volume_of(item).is_some_and(|it| it.writable) {
            staged.file.set_len(local.size)?;
            blocks::receive_file(self.host, self.channel, index, &staged.path)?;
            None
        } else {
            let is_at_rest = local.kind == Kind::File && !item.changing && !local.has_writer;
            // The stamp of a VM's own file does not show every run of that VM.
            let stopped = self.manifest.stopped.filter(|_| item.writable);
            let digest = if self.is_resumable && is_at_rest && item.writable == stopped.is_some() {
                let source = match stopped {
                    Some(_) => serde_json::to_vec(&(&local.resolved, local.stamp, stopped))?,
                    None => serde_json::to_vec(&(&local.resolved, local.stamp))?,
                };
                let cursor = Cursor::open(&staged.file, local.size, &source)?;
                // Any other file is put in place only with the round's recovery point.
                let (first_chunk, may_pause) = (cursor.next_chunk(), is_common);
                let request = Request::Continue { index, first_chunk, may_pause };
                self.fetch(&request, &staged.file, local.size, Some(cursor))?
            } else {
                staged.file.set_len(local.size)?;
                self.fetch(&Request::Send(index), &staged.file, local.size, None)?
            };
            let names = |it: &Qcow2| {
                (it.backing_file.clone(), it.backing_format.clone(), it.data_file.clone())
            };
            if item.format == "qcow2"
                && Qcow2::read(&staged.file)?.as_ref().map(names) != item.header().map(names)
            {
                fs::remove_file(&staged.path)?;
                return Err(io::Error::other(
                    "its header names other files than the source has offered",
                ));
            }
            Some(Origin::CopyOf { source: local.stamp, digest })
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

    /// Opens the copy of the running guest's disk with this index, without its backing images.
    pub(crate) fn open_copy(&self, index: usize, file: &Path) -> io::Result<Export> {
        let format = if self.manifest.items[index].header().is_some() { "qcow2" } else { "raw" };
        self.serve(index, &Layer::new(file, format), true)
    }

    /// The carrier can read it too, for the guest's memory pages that are in its disks.
    pub(crate) fn serve(&self, index: usize, image: &Layer, is_alone: bool) -> io::Result<Export> {
        let files =
            self.socket.as_ref().ok_or_else(|| io::Error::other("a round has no batches"))?;
        Export::serve(&sockets::of_disk(files, index), image, is_alone)
    }

    /// Overwrites the volumes that the VM returns to.
    pub(crate) fn restore_volumes(&self) -> Result<(), Failure> {
        let Self { host, connection, manifest, channel, .. } = self;
        for (index, action) in self.decision.actions.iter().enumerate() {
            if let Action::Restore(volume) = action {
                let report = || channel.report_progress();
                overwrite::run(host, connection, manifest, volume, report, |disk| {
                    blocks::receive(channel, index, disk)
                })?;
            }
        }
        Ok(())
    }

    fn fetch(
        &self,
        request: &Request,
        file: &File,
        size: u64,
        cursor: Option<Cursor<'_>>,
    ) -> io::Result<Digest> {
        self.channel.send(request)?;
        let digest = copy::receive(self.channel, file, size, cursor)?;
        // The source confirms that the file did not change meanwhile.
        self.channel.receive::<()>().map(|()| digest)
    }

    pub(crate) fn rename_into_place(&self, ready: Ready<'_>) -> io::Result<()> {
        if let Some(origin) = ready.origin {
            self.host.records.provenance.set(&ready.path, stamp_at(&ready.staged.path)?, origin)?;
        }
        paths::rename_new(&ready.staged.path, &ready.path)
    }
}

pub(crate) fn check_unchanged(path: &Path, occupant: &Occupant) -> io::Result<()> {
    match if_present(access::open(path))? {
        Some(file) if stamp_of(&file.metadata()?) != occupant.stamp || status::has_user(&file) => {
            Err(at(path)(io::Error::other("it was changed or opened during the migration")))
        }
        _ => Ok(()),
    }
}
