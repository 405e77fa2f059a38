//! Which of a VM's disks may fail with its site, and are not copied to another.
//!
//! Only the source knows what its operator has declared, and only the destination what it would not copy.
//!
//! Invariant: shared storage survives its site only by declaration. A policy's `storage='shared'` says that both hosts
//! reach a disk, not where it is.

use std::{fs, path::Path};

use serde::{Deserialize, Serialize};

use super::{Backend, Declared, Item, Manifest, Role, pools::Pool};
use crate::preflight::{Assessment, DiskAtRisk, Disposition, Finding, Settings, Surviving};

/// What a source says about the storage of one VM. An earlier release says nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Exposure {
    pub(crate) host: String,
    site: String,
    /// The names of the items that are declared to survive the site.
    surviving: Vec<String>,
}

impl Exposure {
    /// Source. `pools` are all of this host's.
    pub(crate) fn of(settings: &Settings, manifest: &Manifest, pools: &[Pool]) -> Self {
        let survives = |item: &&Item| settings.survives.iter().any(|it| covers(it, item, pools));
        Self {
            host: settings.host.clone(),
            site: settings.site.clone(),
            surviving: manifest.items.iter().filter(survives).map(|it| it.name.clone()).collect(),
        }
    }

    /// Destination: adds the disks at risk, and their warnings, to its decision.
    pub(crate) fn add_to(&self, assessment: &mut Assessment, manifest: &Manifest, own_site: &str) {
        if self.site == own_site {
            return;
        }
        for (item, file) in manifest.items.iter().zip(&assessment.files) {
            // A kernel or firmware image is the host's software rather than the VM's data.
            let is_data = item.target.is_some() || item.role != Role::Media;
            if file.disposition != Disposition::Shared || !is_data {
                continue;
            }
            let disk = DiskAtRisk {
                target: item.target.clone(),
                source: item.name.clone(),
                site: self.site.clone(),
            };
            if item.declared == Some(Declared::Copy) {
                assessment.findings.push(Finding::warning(
                    "copy-ignored",
                    format!(
                        "{disk} has storage='copy' in the VM's policy, but is not copied, because both hosts reach it"
                    ),
                    "add its storage to storage.evacuate, or remove that <disk> from the policy",
                ));
            }
            if !self.surviving.contains(&item.name) {
                assessment.findings.push(disk.warning());
                assessment.disks_at_risk.push(disk);
            }
        }
    }
}

pub(crate) fn covers(declared: &Surviving, item: &Item, pools: &[Pool]) -> bool {
    match (declared, &item.backend) {
        (Surviving::All, _) => true,
        (Surviving::Directory(directory), _) => is_in(directory, item),
        (Surviving::Pool(name), _) => {
            let pool = pools.iter().find(|pool| pool.name == *name);
            let remote = pool.and_then(|pool| Some(&pool.remote.as_ref()?.0));
            item.name.strip_prefix("volume ").is_some_and(|it| it.ends_with(&format!(" of pool {name}")))
                || rbd_pool(item) == Some(remote.unwrap_or(name))
                // The targets of iSCSI and SCSI pools are directories that they all have in common.
                || pool
                    .filter(|pool| !["iscsi", "scsi", "mpath", "disk"].contains(&pool.kind.as_str()))
                    .and_then(|pool| pool.directory.as_deref())
                    .is_some_and(|directory| is_in(directory, item))
        }
        (Surviving::Server(name), Backend::Network { servers, .. }) => {
            servers.iter().any(|(host, _)| host.eq_ignore_ascii_case(name))
        }
        (Surviving::Server(name), Backend::Local(local)) => {
            let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
            server_of(&mounts, &local.resolved).is_some_and(|it| it.eq_ignore_ascii_case(name))
        }
        (Surviving::Server(_), Backend::Opaque) => false,
    }
}

/// A link that leads out of the directory does not count, except a device's.
fn is_in(directory: &Path, item: &Item) -> bool {
    let is_named = item.path().starts_with(directory);
    match item.local().filter(|_| !item.is_device()) {
        // Only a directory that the VM uses is resolved, since another one's server may hang.
        Some(local) => {
            local.resolved.starts_with(directory)
                || is_named
                    && directory.canonicalize().is_ok_and(|it| local.resolved.starts_with(it))
        }
        None => is_named,
    }
}

fn rbd_pool(item: &Item) -> Option<&str> {
    item.name.strip_prefix("rbd://")?.split('/').nth(1)
}

/// The NFS or SMB server of a file, from the text of `/proc/self/mounts`.
fn server_of<'a>(mounts: &'a str, file: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.next()?, fields.next()?.replace("\\040", " ")))
    });
    let (source, _) =
        mounts.filter(|(_, at)| file.starts_with(at)).max_by_key(|(_, at)| at.len())?;
    let server = match source.strip_prefix("//") {
        Some(share) => share.split('/').next()?,
        None => source.split_once(":/")?.0,
    };
    Some(server.trim_matches(['[', ']']))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::libvirt::needs::{references, survey::Survey};

    fn item(disk: &str, pools: &[Pool]) -> Item {
        let text = format!("<domain><devices>{disk}<target dev='vda'/></disk></devices></domain>");
        let (document, mut survey) =
            (roxmltree::Document::parse(&text).unwrap(), Survey::default());
        survey.add(references::of_domain(document.root_element(), pools), false);
        survey.items.remove(0)
    }

    #[test]
    fn a_declaration_covers_only_what_it_names() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        let metro = top.join("metro");
        fs::create_dir(&metro).unwrap();
        for file in [metro.join("in"), top.join("out")] {
            fs::write(file, "").unwrap();
        }
        symlink("../out", metro.join("link")).unwrap();
        let pool = |name: &str, kind: &str, directory, remote| Pool {
            name: name.into(),
            kind: kind.into(),
            active: true,
            directory,
            remote,
        };
        let pools = [
            pool("files", "netfs", Some(metro.clone()), None),
            pool("ceph", "rbd", None, Some(("vms".into(), vec![("mon1".into(), 6789)]))),
        ];
        let file = |name| format!("<disk type='file'><source file='{}/{name}'/>", metro.display());
        let rbd = |name| {
            format!(
                "<disk type='network'><source protocol='rbd' name='{name}'><host name='mon1'/></source>"
            )
        };
        let volume = "<disk type='volume'><source pool='ceph' volume='db'/>".to_owned();
        let items = [file("in"), file("link"), rbd("vms/db"), rbd("tmp/db"), volume]
            .map(|it| item(&it, &pools));
        for (declared, expected) in [
            (Surviving::All, [1, 1, 1, 1, 1]),
            (Surviving::Directory(metro.clone()), [1, 0, 0, 0, 0]),
            (Surviving::Pool("files".into()), [1, 0, 0, 0, 0]),
            (Surviving::Pool("ceph".into()), [0, 0, 1, 0, 1]),
            (Surviving::Pool("tmp".into()), [0, 0, 0, 1, 0]),
            (Surviving::Server("mon1".into()), [0, 0, 1, 1, 1]),
            (Surviving::Server("mon".into()), [0, 0, 0, 0, 0]),
        ] {
            let found = items.each_ref().map(|it| u8::from(covers(&declared, it, &pools)));
            assert_eq!(found, expected, "{declared:?}");
        }
    }

    #[test]
    fn a_files_server_is_that_of_its_innermost_mount() {
        let mounts = "/dev/sda1 / ext4 rw 0 0\nnas:/vms /mnt/a\\040b nfs4 rw 0 0\n\
                      tmpfs /mnt/a\\040b/tmp tmpfs rw 0 0\n//smb/vms /smb cifs rw 0 0\n\
                      [fd00::1]:/x /six nfs rw 0 0";
        let found = ["/mnt/a b/db", "/mnt/a b/tmp/db", "/smb/db", "/six/db", "/mnt/a"]
            .map(|file| server_of(mounts, file.as_ref()));
        assert_eq!(found, [Some("nas"), None, Some("smb"), Some("fd00::1"), None]);
    }
}
