//! The UNIX sockets of a migration, and where security policies let QEMU use them.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use virt::domain::Domain;

use super::{failure::Failure, owner::Owner};
use crate::{
    Channel, VmId,
    files::{at, paths},
    preflight::FILES_CHANNEL,
};

pub(crate) const LIBVIRT: &str = "libvirt";
pub(crate) const MEMORY: &str = "memory";
/// QEMU's security profile allows sockets in its domain's directory here.
const DOMAIN_DIRECTORIES: &str = "/var/lib/libvirt/qemu";
/// The longest VM name that still fits into a socket address.
const LONGEST_NAME: usize = 48;

/// The sockets that the carrier listens on at the source.
pub(crate) fn at_source(directory: &Path, vm: VmId) -> Vec<Channel> {
    channels(directory.join(format!("{vm}-drv")), "out", directory, vm)
}

/// The sockets that the carrier connects to at the destination.
pub(crate) fn at_destination(libvirt: &Path, directory: &Path, vm: VmId) -> Vec<Channel> {
    channels(daemon_socket(libvirt), "in", directory, vm)
}

/// The path of the memory is equal on both hosts: libvirt has the destination's QEMU bind the path that the
/// source's connects to.
fn channels(libvirt: PathBuf, files: &str, directory: &Path, vm: VmId) -> Vec<Channel> {
    let ours = [(FILES_CHANNEL, files), (MEMORY, "q")];
    let ours = ours.map(|(name, suffix)| (name, directory.join(format!("{vm}-{suffix}"))));
    [(LIBVIRT, libvirt)]
        .into_iter()
        .chain(ours)
        .map(|(name, path)| Channel { name: name.into(), path })
        .collect()
}

/// A further socket of a migration, beside the carrier's for libvirt. `run_dir` leaves room for a name of four bytes.
pub(crate) fn beside(libvirt: &Path, vm: VmId, name: &str) -> PathBuf {
    libvirt.with_file_name(format!("{vm}-{name}"))
}

/// Where the carrier reads back the disk with this number, beside the destination's socket for `files`.
pub(crate) fn of_disk(files: &Path, number: usize) -> PathBuf {
    paths::sibling(files, "", &number.to_string())
}

/// Where a running guest's QEMU may listen. The path has part of the VM's name, and a socket's path is limited. So no name
/// in it may be longer than libvirt's own `monitor.sock`.
pub(crate) fn domain_directory(domain: &Domain) -> Result<PathBuf, Failure> {
    let id = domain.id().ok_or_else(|| Failure::Refused("the VM has been shut off".into()))?;
    let (prefix, name) = (format!("domain-{id}-"), domain.name()?);
    // libvirt shortens the VM's name. A power cut leaves directories of earlier boots, with the same numbers.
    let is_its = |path: &PathBuf| {
        let short = path.file_name().and_then(|file| file.to_str()?.strip_prefix(&prefix));
        short.is_some_and(|short| name.starts_with(short))
    };
    let top = Path::new(DOMAIN_DIRECTORIES);
    let entries = fs::read_dir(top).map_err(at(top))?.flatten().map(|entry| entry.path());
    entries.filter(is_its).max().ok_or_else(|| {
        Failure::Refused(format!("libvirt has no directory for the VM in {DOMAIN_DIRECTORIES}"))
    })
}

/// With modular daemons the traditional socket exists only if the optional virtproxyd runs. libvirt's own clients
/// prefer virtqemud's in the same way.
pub(crate) fn daemon_socket(configured: &Path) -> PathBuf {
    let modular = configured.with_file_name("virtqemud-sock");
    if configured.ends_with("libvirt-sock") && modular.exists() {
        modular
    } else {
        configured.into()
    }
}

/// The file that lets a VM's source reach libvirt.
pub(crate) fn permit(run_directory: &Path, vm: VmId) -> PathBuf {
    run_directory.join(format!("lifeboat-permits/{vm}.json"))
}

pub(crate) fn files(channels: &[Channel]) -> Option<PathBuf> {
    channels
        .iter()
        .find(|channel| channel.name == FILES_CHANNEL)
        .map(|channel| channel.path.clone())
}

/// The sockets that QEMU itself binds at the destination.
pub(crate) fn bound_by_qemu(channels: &[Channel]) -> impl Iterator<Item = &Path> {
    channels.iter().filter(|channel| channel.name == MEMORY).map(|channel| channel.path.as_path())
}

/// Moves QEMU's sockets into `directory`, which is below libvirt's own so that SELinux allows them.
///
/// libvirt's AppArmor helper lets each guest use files there that end in `.tunnelmigrate.dest.NAME`. A name that is
/// too long or would need escaping gets a path that the packaged AppArmor rule allows.
pub(crate) fn confine(channels: &mut [Channel], directory: &Path, vm: VmId, name: &str) {
    for channel in channels.iter_mut().filter(|it| it.name == MEMORY) {
        channel.path = directory.join(match fits_stock_apparmor(name) {
            true => {
                format!("{:.8}-q.tunnelmigrate.dest.{name}", blake3::hash(&vm.0).to_string())
            }
            false => format!("libvirt-{vm}.q"),
        });
    }
}

pub(crate) fn fits_stock_apparmor(name: &str) -> bool {
    name.len() <= LONGEST_NAME
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Creates a socket directory that QEMU can pass through.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    if !directory.is_dir() {
        fs::create_dir_all(directory)?;
        fs::set_permissions(directory, fs::Permissions::from_mode(0o711))?;
    }
    Ok(())
}

/// Lets QEMU create its sockets. The directory is root's and sticky, so QEMU cannot replace root's sockets.
pub(crate) fn prepare_for_qemu(channels: &[Channel], owner: Option<Owner>) -> io::Result<()> {
    let own_user = Some(rustix::process::geteuid().as_raw());
    if let Some(socket) = files(channels) {
        create_directory(paths::directory(&socket))?;
        chown(paths::directory(&socket), own_user, None)?;
    }
    for path in bound_by_qemu(channels) {
        let directory = paths::directory(path);
        create_directory(directory)?;
        if let Some(Owner { group, .. }) = owner {
            chown(directory, own_user, Some(group))?;
            fs::set_permissions(directory, fs::Permissions::from_mode(0o1731))?;
        }
        // QEMU could not bind over what an earlier attempt left.
        if path.symlink_metadata().is_ok_and(|left| left.file_type().is_socket()) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_gives_a_plain_path_that_fits_into_an_address() {
        let vm = VmId([1; 16]);
        for (name, stock) in
            [(&*"n".repeat(48), true), (&"n".repeat(49), false), ("a b?/..", false)]
        {
            let mut channels = at_source(Path::new("/run/lifeboat/moves"), vm);
            confine(&mut channels, Path::new("/run/libvirt/qemu/lifeboat"), vm, name);
            for path in bound_by_qemu(&channels).map(|path| path.to_str().unwrap()) {
                assert!(path.len() < 107 && !path.contains([' ', '?']), "{path}");
                assert_eq!(path.ends_with(&format!(".tunnelmigrate.dest.{name}")), stock);
            }
        }
    }

    #[test]
    fn the_modular_daemon_is_used_where_it_exists() {
        let run = tempfile::tempdir().unwrap();
        let (traditional, modular) =
            (run.path().join("libvirt-sock"), run.path().join("virtqemud-sock"));
        assert_eq!(daemon_socket(&traditional), traditional);
        fs::write(&modular, "").unwrap();
        assert_eq!(daemon_socket(&traditional), modular);
    }
}
