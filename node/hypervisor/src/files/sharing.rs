//! Evidence that two hosts reach the same storage. An equal path is never evidence.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Metadata},
    io::{self, Read},
    net::{SocketAddr, TcpStream, ToSocketAddrs},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use super::{access::or_as_owner, if_present};

const PROBE_PREFIX: &str = ".lifeboat-probe-";
/// Older probe files were left by a daemon that was stopped. Far more than clocks differ or a check takes.
const ABANDONED_AFTER: Duration = Duration::from_secs(48 * 3600);
/// Checks that overlap without end must not keep one probe until it counts as abandoned.
const REUSED_FOR: Duration = Duration::from_secs(3600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An empty file with a random name, removed on drop. A host that sees it shares its directory.
#[derive(Debug)]
pub(crate) struct Probe {
    directory: PathBuf,
    nonce: u64,
}

impl Probe {
    fn write(directory: &Path) -> io::Result<Self> {
        let mut random = [0; 8];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        let nonce = u64::from_le_bytes(random);
        or_as_owner(directory, || File::create_new(probe_path(directory, nonce)))?;
        remove_abandoned_probes(directory);
        Ok(Self { directory: directory.to_owned(), nonce })
    }

    /// `None` if its file is gone.
    fn age(&self) -> Option<Duration> {
        let path = probe_path(&self.directory, self.nonce);
        let written = or_as_owner(&self.directory, || path.metadata()).ok()?.modified().ok()?;
        Some(written.elapsed().unwrap_or_default())
    }

    pub(crate) fn nonce(&self) -> u64 {
        self.nonce
    }

    pub(crate) fn is_visible(directory: &Path, nonce: u64) -> io::Result<bool> {
        let path = probe_path(directory, nonce);
        Ok(if_present(or_as_owner(directory, || path.symlink_metadata()))?.is_some())
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // If this fails, a later probe removes it.
        let _ = or_as_owner(&self.directory, || {
            fs::remove_file(probe_path(&self.directory, self.nonce))
        });
    }
}

fn probe_path(directory: &Path, nonce: u64) -> PathBuf {
    directory.join(format!("{PROBE_PREFIX}{nonce:016x}"))
}

fn remove_abandoned_probes(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(PROBE_PREFIX)
            && age() > Some(ABANDONED_AFTER)
        {
            // Another host may have removed it first.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Whether a file that this process creates at `path` would be its own. With NFS root squashing it is not.
pub(crate) fn can_own_file_at(path: &Path) -> bool {
    let probe = path
        .ancestors()
        .find(|above| above.is_dir())
        .and_then(|directory| Probe::write(directory).ok());
    let created = probe.and_then(|probe| probe_path(&probe.directory, probe.nonce).metadata().ok());
    created.is_some_and(|file| file.uid() == rustix::process::geteuid().as_raw())
}

/// Hands out one probe for each directory at a time.
#[derive(Default)]
pub(crate) struct Probes(Mutex<BTreeMap<PathBuf, Weak<Probe>>>);

impl Probes {
    /// `None` if the directory cannot be written.
    pub(crate) fn get(&self, directory: &Path) -> Option<Arc<Probe>> {
        let table = || self.0.lock().expect("nothing panics under this lock");
        let present = table().get(directory).and_then(Weak::upgrade);
        present.filter(|it| it.age().is_some_and(|age| age < REUSED_FOR)).or_else(|| {
            let probe = Arc::new(Probe::write(directory).ok()?);
            table().retain(|_, probe| probe.strong_count() > 0);
            table().insert(directory.to_owned(), Arc::downgrade(&probe));
            Some(probe)
        })
    }
}

/// A name that nothing else has on any host: a device's worldwide id, or else a number of the running kernel.
pub(crate) fn identity(metadata: &Metadata) -> io::Result<String> {
    let kernel = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let kernel = kernel.trim();
    if !metadata.file_type().is_block_device() {
        return Ok(format!("{kernel} file {}:{}", metadata.dev(), metadata.ino()));
    }
    let number = format!("{}:{}", libc::major(metadata.rdev()), libc::minor(metadata.rdev()));
    let worldwide = worldwide_id(&Path::new("/sys/dev/block").join(&number));
    Ok(worldwide.unwrap_or_else(|| format!("{kernel} device {number}")))
}

/// Whether an [`identity`] holds beyond this boot.
pub(crate) fn is_worldwide(identity: &str) -> bool {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .is_ok_and(|it| !identity.starts_with(it.trim()))
}

/// `device` is its directory in sysfs. An LVM UUID alone proves nothing: cloned hosts have the same ones.
fn worldwide_id(device: &Path) -> Option<String> {
    let read = |name: &str| Some(fs::read_to_string(device.join(name)).ok()?.trim().to_owned());
    if let Some(start) = read("start") {
        return Some(format!("{} at {start}", worldwide_id(&device.join(".."))?));
    }
    if let Some(uuid) = read("dm/uuid").filter(|uuid| !uuid.is_empty()) {
        let below = fs::read_dir(device.join("slaves")).ok()?;
        let below: BTreeSet<String> =
            below.map(|entry| worldwide_id(&entry.ok()?.path())).collect::<Option<_>>()?;
        return (!below.is_empty())
            .then(|| format!("{uuid} on {}", Vec::from_iter(below).join("+")));
    }
    // Other kinds are made of a model name and a serial number, which virtual disks have in common.
    let is_unique = |id: &String| ["naa.", "eui.", "uuid."].iter().any(|kind| id.starts_with(kind));
    read("wwid").or_else(|| read("device/wwid")).filter(is_unique)
}

/// The addresses of a network disk's servers, without those that mean something different on every host.
pub(crate) fn addresses(servers: &[(String, u16)]) -> BTreeSet<SocketAddr> {
    let resolved = servers.iter().flat_map(ToSocketAddrs::to_socket_addrs).flatten();
    resolved
        .filter(|address| !address.ip().is_loopback() && !address.ip().is_unspecified())
        .collect()
}

pub(crate) fn is_reachable(addresses: &BTreeSet<SocketAddr>) -> bool {
    addresses.iter().any(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_is_visible_in_its_directory_while_it_is_held() {
        let (here, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let probe = Probes::default().get(here.path()).unwrap();
        assert!(Probe::is_visible(here.path(), probe.nonce()).unwrap());
        assert!(!Probe::is_visible(other.path(), probe.nonce()).unwrap());
        drop(probe);
        assert_eq!(fs::read_dir(here.path()).unwrap().count(), 0);
    }

    #[test]
    fn an_old_or_deleted_probe_is_not_handed_out_again() {
        let (here, probes) = (tempfile::tempdir().unwrap(), Probes::default());
        let get = || probes.get(here.path()).unwrap();
        let first = get();
        assert_eq!(get().nonce(), first.nonce());
        let file = File::open(probe_path(here.path(), first.nonce())).unwrap();
        file.set_modified(std::time::SystemTime::now() - 2 * REUSED_FOR).unwrap();
        let second = get();
        assert_ne!(second.nonce(), first.nonce());
        fs::remove_file(probe_path(here.path(), second.nonce())).unwrap();
        assert_ne!(get().nonce(), second.nonce());
    }

    #[test]
    fn a_logical_volume_is_identified_only_on_identified_disks() {
        let sysfs = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = sysfs.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("dm/uuid", "LVM-abc\n");
        write("slaves/sda/device/wwid", "t10.ATA QEMU HARDDISK QM00001\n");
        assert_eq!(worldwide_id(sysfs.path()), None);
        write("slaves/sda/device/wwid", "naa.600a\n");
        assert_eq!(worldwide_id(sysfs.path()).unwrap(), "LVM-abc on naa.600a");
    }

    #[test]
    fn a_loopback_server_identifies_nothing() {
        assert!(addresses(&[("127.0.0.1".into(), 10809), ("::1".into(), 10809)]).is_empty());
    }
}
