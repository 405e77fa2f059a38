//! Examines the storage that definitions name, and follows backing chains to their ends. Writes nothing.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use rustix::fs::MetadataExt;

use super::{
    Backend, Item, Kind, Local, Role,
    references::{Address, Layer, Reference},
};
use crate::files::{
    access::{self, Access},
    image::Qcow2,
    paths, sharing,
    status::{self, stamp_of},
};

/// libvirt's own limit.
const LONGEST_CHAIN: usize = 200;

#[derive(Default)]
pub(crate) struct Survey {
    /// Each one once, however many definitions name it.
    pub(crate) items: Vec<Item>,
    /// The names of the items that could not be examined, and why.
    pub(crate) errors: Vec<(String, io::Error)>,
}

impl Survey {
    /// `running`: whether the references are those of a running guest. Add those first.
    pub(crate) fn add(&mut self, references: Vec<Reference>, running: bool) {
        for reference in references {
            match state_files(&reference) {
                Some(files) => self.add(files, running),
                None => self.add_chain(&reference, running),
            }
        }
    }

    fn add_chain(&mut self, reference: &Reference, running: bool) {
        let mut layers = reference.layers.iter().cloned();
        let mut next = layers.next();
        for depth in 0.. {
            let Some(layer) = next else { return };
            let (name, writable) = (name_of(&layer.address), reference.writable && depth == 0);
            let backend = match backend(&layer, writable && running) {
                _ if depth == LONGEST_CHAIN => {
                    return self
                        .errors
                        .push((name, io::Error::other("the backing chain has no end")));
                }
                Ok(backend) => backend,
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound
                        && reference.optional
                        && depth == 0 =>
                {
                    return;
                }
                // Another definition names a deleted image that the guest's QEMU still has open.
                Err(_)
                    if self.items.iter().any(|it| {
                        it.name == name && it.role == Role::Media && it.local().is_some()
                    }) =>
                {
                    return;
                }
                Err(error) => {
                    self.errors.push((name.clone(), error));
                    Backend::Opaque
                }
            };
            let header = match &backend {
                Backend::Local(local) => local.header.clone(),
                _ => None,
            };
            let in_header =
                header.as_ref().and_then(|header| backing_layer(header, Path::new(&name)));
            next = layers.next().or(in_header.clone().filter(|_| !reference.terminated));
            let backing = next.as_ref().map(|layer| name_of(&layer.address));
            if let Some(data) = header.as_ref().and_then(|header| header.data_file.as_ref()) {
                let data = Reference::file(
                    Role::Disk,
                    paths::directory(Path::new(&name)).join(data),
                    writable,
                );
                self.add_chain(&Reference { target: reference.target.clone(), ..data }, running);
            }
            self.insert(Item {
                overlay: None,
                volume: None,
                rest: None,
                is_template: false,
                name,
                role: reference.role,
                target: reference.target.clone(),
                format: layer
                    .format
                    .unwrap_or_else(|| if header.is_some() { "qcow2" } else { "raw" }.into()),
                writable,
                shareable: reference.shareable,
                changing: writable && running,
                encrypted: reference.encrypted || header.is_some_and(|header| header.encrypted),
                backing_in_header: in_header
                    .is_some_and(|layer| Some(name_of(&layer.address)) == backing),
                backing,
                declared: None,
                backend,
            });
        }
    }

    /// Compares the drives so far with the files that the guest's QEMU has open, and returns those whose path leads to
    /// another file by now. A CD-ROM image is read from QEMU's descriptor instead: `virt-install --cloud-init` deletes its
    /// image as soon as the guest has started.
    pub(crate) fn compare_with_process(&mut self, process: &Path) -> Vec<String> {
        let id = |path: &Path| {
            path.metadata().ok().map(|it| match it.file_type().is_block_device() {
                true => (it.rdev(), None),
                false => (it.dev(), Some(it.ino())),
            })
        };
        let descriptors = Vec::from_iter(
            fs::read_dir(process.join("fd")).into_iter().flatten().flatten().map(|it| it.path()),
        );
        let open: BTreeSet<_> = descriptors.iter().filter_map(|link| id(link)).collect();
        let mut replaced = Vec::new();
        for item in self
            .items
            .iter_mut()
            .filter(|it| matches!(it.role, Role::Disk | Role::Media) && it.target.is_some())
        {
            if open.is_empty() || id(item.path()).is_some_and(|it| open.contains(&it)) {
                continue;
            }
            let deleted =
                paths::resolve(item.path()).ok().map(|it| paths::sibling(&it, "", " (deleted)"));
            let link = descriptors
                .iter()
                .find(|link| link.read_link().is_ok_and(|it| Some(it) == deleted));
            let link = link.filter(|_| item.role == Role::Media && item.format == "raw");
            if let Some(local) =
                link.and_then(|link| examine_at(item.path(), link.clone(), false).ok())
            {
                item.backend = Backend::Local(Box::new(local));
                self.errors.retain(|(name, _)| *name != item.name);
            } else if item.local().is_some_and(|local| local.kind != Kind::Directory) {
                replaced.push(item.name.clone());
            }
        }
        replaced
    }

    fn insert(&mut self, item: Item) {
        match self.items.iter_mut().find(|known| known.name == item.name) {
            None => self.items.push(item),
            Some(known) if item.changing && !known.changing => *known = item,
            Some(known) => known.writable |= item.writable,
        }
    }
}

/// The files in a directory of device state. Hidden ones are locks, or Lifeboat's own.
fn state_files(reference: &Reference) -> Option<Vec<Reference>> {
    let (Role::DeviceState, Address::Path(path)) =
        (reference.role, &reference.layers.first()?.address)
    else {
        return None;
    };
    let names = fs::read_dir(path).ok()?.map(|entry| entry.ok()?.file_name().into_string().ok());
    let names: BTreeSet<String> = names.collect::<Option<_>>()?;
    let state = names.iter().filter(|name| !name.starts_with('.') && !name.contains(".lifeboat-"));
    Some(
        state
            .map(|name| Reference::file(Role::DeviceState, path.join(name), reference.writable))
            .collect(),
    )
}

pub(crate) fn name_of(address: &Address) -> String {
    match address {
        Address::Path(path) => paths::normalize(path).to_string_lossy().into_owned(),
        Address::Network { name, .. } | Address::Opaque(name) => name.clone(),
    }
}

fn backing_layer(header: &Qcow2, path: &Path) -> Option<Layer> {
    let url = Address::Opaque(header.backing_file.clone()?);
    Some(Layer {
        address: header.backing_path(path).map_or(url, Address::Path),
        format: header.backing_format.clone(),
    })
}

fn backend(layer: &Layer, is_live: bool) -> io::Result<Backend> {
    match &layer.address {
        Address::Path(path) => {
            // A raw disk is never parsed: its guest could write a header that names any file of the host.
            let may_be_qcow2 = layer.format.as_deref().is_none_or(|format| format == "qcow2");
            let mut local = examine(path, may_be_qcow2)?;
            if let Some(header) = local.header.as_ref().filter(|_| is_live) {
                // A live copy has them uncompressed. The tables of an image in use may be unreadable for a moment.
                local.allocated += header.compressed_bytes(&access::open(path)?).unwrap_or(0);
            }
            Ok(Backend::Local(Box::new(local)))
        }
        Address::Network { servers, .. } => {
            Ok(Backend::Network { servers: servers.clone(), addresses: BTreeSet::new() })
        }
        Address::Opaque(_) => Ok(Backend::Opaque),
    }
}

pub(crate) fn examine(path: &Path, may_be_qcow2: bool) -> io::Result<Local> {
    examine_at(path, fs::canonicalize(path)?, may_be_qcow2)
}

fn examine_at(path: &Path, resolved: PathBuf, may_be_qcow2: bool) -> io::Result<Local> {
    // Before it is opened, which has side effects for some character devices.
    let kind = match fs::metadata(&resolved)?.file_type() {
        kind if kind.is_file() => Kind::File,
        kind if kind.is_block_device() => Kind::Device,
        kind if kind.is_dir() => Kind::Directory,
        _ => return Err(io::Error::other("not a file, directory or block device")),
    };
    let file = access::open(&resolved)?;
    let metadata = file.metadata()?;
    let size = if kind == Kind::Directory { 0 } else { status::length(&file)? };
    Ok(Local {
        kind,
        identity: sharing::identity(&metadata)?,
        stamp: stamp_of(&metadata),
        size,
        allocated: if kind == Kind::File { status::allocated(&metadata) } else { size },
        has_writer: status::has_writer(&file),
        access: Access::of(&metadata),
        directory_access: Access::of(&fs::metadata(paths::directory(path))?),
        header: if may_be_qcow2 && size > 0 { Qcow2::read(&file)? } else { None },
        other_writer: None,
        written_by: None,
        probe: None,
        digest: None,
        resolved,
    })
}
