//! Gives a VM that is recovered on shared storage the firmware variables and TPM state that its replica has.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use crate::{
    VmId,
    files::{at, if_present, paths},
    libvirt::{
        admission::replicas::LARGEST_STATE,
        api::{failure::Failure, xml},
        disks::staging,
        durable,
        host::Host,
        needs::{Item, Role, references},
    },
    replicas::DeviceState,
};

/// At the replica's host.
pub(super) fn read(host: &Host, vm: VmId, has_contents: bool) -> Result<Vec<DeviceState>, Failure> {
    host.records.check(vm)?;
    let point = host.records.replicas.get(vm).and_then(|it| it.point);
    let mut all = Vec::new();
    for held in point.into_iter().flat_map(|it| it.state) {
        let contents =
            has_contents.then(|| fs::read(&held.file)).transpose().map_err(at(&held.file))?;
        all.push(DeviceState::new(held.name, contents.as_deref()));
    }
    Ok(all)
}

/// A file that the recovering host lacks, and has been offered.
pub(super) struct Offered {
    item: Item,
    path: PathBuf,
    state: DeviceState,
}

impl Offered {
    /// `None` unless the `definition` has device state at this path, which is then as trustworthy as the definition.
    pub(super) fn find(
        offers: &[DeviceState],
        definition: &str,
        item: &Item,
        path: &Path,
    ) -> Option<Self> {
        let state = offers.iter().find(|it| it.name == item.name)?.clone();
        let named = references::of_domain(xml::parse(definition).ok()?.root_element(), &[]);
        let mut places = named
            .iter()
            .filter(|it| it.role == Role::DeviceState)
            .filter_map(|it| it.written_path());
        let is_named =
            places.any(|it| it == path || Some(it) == path.parent()) && path.file_name().is_some();
        is_named.then(|| Self { item: item.clone(), path: path.into(), state })
    }

    /// Durably. An older file that differs is kept. Can be repeated.
    pub(super) fn install(&self, qemu: Option<(u32, u32)>) -> io::Result<()> {
        let Self { item, path, state } = self;
        let (contents, local) =
            state.contents(LARGEST_STATE as usize).zip(item.local()).ok_or_else(|| {
                io::Error::other(format!("the replica's host has not sent {}", item.name))
            })?;
        let older = if_present(fs::read(path)).map_err(at(path))?;
        if older.as_ref() == Some(&contents) {
            return Ok(());
        }
        let partial = paths::partial(path);
        staging::create_directory(paths::directory(path), Some(&local.directory_access), qemu)?;
        durable::remove(&partial)?;
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)
            .map_err(at(&partial))?;
        file.write_all(&contents)?;
        local.access.apply(&file, qemu)?;
        file.sync_all()?;
        older.map(|_| paths::rename_new(path, &paths::dated(path, "kept"))).transpose()?;
        paths::rename_new(&partial, path)
    }
}
