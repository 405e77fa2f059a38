//! Checks this host's libvirt set-up for `lifeboat doctor`.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
};

use virt::connect::Connect;

use crate::{
    files::status::Filesystem,
    libvirt::{
        api::{
            failure::Failure,
            sockets,
            xml::{self, Query},
        },
        disks::overlay,
        host::{Host, free_pages, programs},
        needs::pools::Pool,
    },
    preflight::Finding,
};

const OLDEST_LIBVIRT: u32 = 8_000_000;
/// The link outage that a migration should survive, in seconds.
const WANTED_KEEPALIVE: i64 = 120;

pub(crate) fn run(host: &Host, connection: &Connect) -> Result<Vec<Finding>, Failure> {
    let (config, mut findings) = (&host.config, Vec::new());
    let socket = sockets::daemon_socket(&config.socket);
    if let Err(error) = UnixStream::connect(&socket) {
        let problem =
            format!("incoming migrations cannot reach libvirt at {}: {error}", socket.display());
        findings.push(Finding::blocker("libvirt-socket", problem, "start virtqemud.socket or libvirtd.socket, or set uri = \"qemu:///system?socket=PATH\""));
    }
    let version = connection.lib_version()?;
    if version < OLDEST_LIBVIRT {
        let problem =
            format!("libvirt {}.{} is too old", version / 1_000_000, version / 1000 % 1000);
        findings.push(Finding::blocker("libvirt-version", problem, "upgrade to 8.0 or later"));
    }
    findings.extend(programs::missing());
    findings.extend(programs::lacking_backups(connection, None));
    let read =
        |name: &str| fs::read_to_string(Path::new("/etc/libvirt").join(name)).unwrap_or_default();
    for file in [
        "qemu.conf",
        if socket.ends_with("virtqemud-sock") { "virtqemud.conf" } else { "libvirtd.conf" },
    ] {
        if let Some(seconds) =
            keepalive_seconds(&read(file)).filter(|seconds| *seconds < WANTED_KEEPALIVE)
        {
            findings.push(Finding::warning(
                "keepalive-short",
                format!("a link outage of more than {seconds} s restarts running migrations"),
                format!("to survive longer ones, set keepalive_interval = 30 and keepalive_count = 10 in /etc/libvirt/{file} and restart libvirt"),
            ));
        }
    }
    let changes_owners = setting(&read("qemu.conf"), "dynamic_ownership") != Some(0);
    let pools = Pool::all(connection)?.into_iter().filter(|pool| pool.active && pool.holds_files());
    let directories = BTreeSet::from_iter(pools.filter_map(|pool| pool.directory));
    let linked = BTreeSet::from_iter(directories.iter().flat_map(|it| linked_directories(it)));
    for directory in directories.union(&linked) {
        findings.extend(pool_findings(host, directory, changes_owners));
    }
    findings.extend(security_driver(connection)?);
    findings.extend(free_pages::check(connection)?);
    Ok(findings)
}

/// The other directories into which a directory's symbolic links lead. A linked disk is kept beside its target.
fn linked_directories(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let (own, entries) = (directory.canonicalize().ok(), fs::read_dir(directory));
    let targets = entries.into_iter().flatten().flatten().filter_map(|entry| {
        let target = entry.path().with_file_name(fs::read_link(entry.path()).ok()?);
        target.parent()?.canonicalize().ok()
    });
    targets.filter(move |it| Some(it) != own.as_ref())
}

fn pool_findings(host: &Host, directory: &Path, changes_owners: bool) -> Vec<Finding> {
    // An external snapshot can make an overlay the backing image of a replica.
    let is_unused = |file: &Path| {
        let replicas = &host.records.replicas;
        let needs = |vm| replicas.get(vm).is_some_and(|it| it.needs.contains(file));
        !overlay::is_open(file).unwrap_or(true) && !replicas.vms().into_iter().any(needs)
    };
    let is_kept = |file: &Path| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name.contains(".lifeboat-kept-") || name.contains(".lifeboat-base-")
    };
    let backing = |file: &Path| {
        let open = file.is_file().then(|| crate::files::access::open(file))?.ok()?;
        crate::files::image::Qcow2::read(&open)
            .ok()??
            .backing_path(file)
            .filter(|_| is_unused(file))
    };
    let mut findings = Vec::new();
    if changes_owners && Filesystem::of(directory).is_ok_and(|filesystem| filesystem.networked) {
        findings.push(Finding::warning(
            "dynamic-ownership",
            format!("after a failed handover libvirt briefly gives shared images in {} to root, which can cause I/O errors", directory.display()),
            "set dynamic_ownership = 0 in /etc/libvirt/qemu.conf, or relabel='no' on those disks",
        ));
    }
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let has = |mark| name.to_string_lossy().contains(mark);
        if has(crate::libvirt::records::replica::KEPT_BLOCKS) {
            findings.push(Finding::warning(
                "leftover-file",
                format!(
                    "{} has the blocks in which a replica differed from its VM's disk; either may have been damaged",
                    entry.path().display()
                ),
                "check the guest's data and the storage of both hosts, and only then delete it",
            ));
        } else if has(crate::libvirt::records::replica::EARLIER_BLOCKS) {
            findings.push(Finding::warning(
                "leftover-file",
                format!(
                    "{} has blocks from before a migration, which were overwritten before the VM's new disk could be verified",
                    entry.path().display()
                ),
                "delete it once the guest's data has proved sound",
            ));
        } else if is_kept(&entry.path()) || backing(&entry.path()).is_some_and(|it| is_kept(&it)) {
            findings.push(Finding::warning(
                "leftover-file",
                format!(
                    "{} is an earlier disk of a VM, and may have writes that no other copy has",
                    entry.path().display()
                ),
                "copy out what you need, and only then delete it; `lifeboat kept` lists and removes kept disks",
            ));
        } else if name.to_string_lossy().ends_with(overlay::SUFFIX) && is_unused(&entry.path()) {
            findings.push(Finding::warning(
                "leftover-file",
                format!("{} has the last writes to the image below it, and no guest runs on it", entry.path().display()),
                "never delete it alone; it is merged if a VM of this host has it, and otherwise part of a kept disk",
            ));
        } else if (has(".lifeboat-part") || has(".lifeboat-incomplete-"))
            && is_unused(&entry.path())
        {
            let problem = format!("{} is an unfinished copy", entry.path().display());
            findings.push(Finding::warning(
                "leftover-file",
                problem,
                "delete it if it stays unchanged while no evacuation or recovery is running, and its data is not needed",
            ));
        }
    }
    findings
}

fn security_driver(connection: &Connect) -> Result<Option<Finding>, Failure> {
    if has_security_model(connection, "selinux")? {
        return Ok(Some(Finding::warning(
            "selinux-untested",
            "SELinux is tested only with Debian's policy and the package's module",
            "evacuate a test VM, and check ausearch -m avc",
        )));
    }
    Ok(lacks_apparmor_rule(connection)?
        .then(|| Finding::warning("apparmor-rule-missing", LACKS_RULE, INSTALL_RULE)))
}

const LACKS_RULE: &str = "AppArmor admits only VMs whose names have at most 48 ASCII letters, digits, dots, dashes and underscores";
const INSTALL_RULE: &str = "install the lifeboat package, which adds a rule for other names";

/// Whether AppArmor would deny the migration sockets of a guest with this name.
pub(crate) fn check_name(connection: &Connect, name: &str) -> Result<Option<Finding>, Failure> {
    let denied = !sockets::fits_stock_apparmor(name) && lacks_apparmor_rule(connection)?;
    Ok(denied.then(|| Finding::blocker("apparmor-rule-missing", LACKS_RULE, INSTALL_RULE)))
}

fn lacks_apparmor_rule(connection: &Connect) -> Result<bool, Failure> {
    let drop_ins =
        fs::read_dir("/etc/apparmor.d/abstractions/libvirt-qemu.d").into_iter().flatten().flatten();
    let mut files = drop_ins
        .map(|entry| entry.path())
        .chain(["/etc/apparmor.d/local/abstractions/libvirt-qemu".into()]);
    let has_rule = files.any(|file| {
        fs::read_to_string(file).is_ok_and(|rules| rules.contains("libvirt/qemu/lifeboat/"))
    });
    Ok(!has_rule && has_security_model(connection, "apparmor")?)
}

fn has_security_model(connection: &Connect, name: &str) -> Result<bool, Failure> {
    let capabilities = connection.capabilities()?;
    Ok(xml::parse(&capabilities)?
        .root_element()
        .all("host/secmodel/model")
        .iter()
        .any(|model| model.text() == Some(name)))
}

/// `None` if keepalive is off.
fn keepalive_seconds(file: &str) -> Option<i64> {
    let [interval, count] =
        ["keepalive_interval", "keepalive_count"].map(|key| setting(file, key).unwrap_or(5));
    (interval > 0).then(|| interval.saturating_mul(count.saturating_add(1)))
}

fn setting(file: &str, key: &str) -> Option<i64> {
    let mut pairs = file.lines().filter_map(|line| line.split('#').next()?.split_once('='));
    pairs.find(|(name, _)| name.trim() == key)?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_other_directories_even_if_their_targets_are_gone() {
        let top = tempfile::tempdir().unwrap();
        let pool = top.path().canonicalize().unwrap();
        fs::create_dir(pool.join("real")).unwrap();
        std::os::unix::fs::symlink("real/gone.qcow2", pool.join("linked")).unwrap();
        std::os::unix::fs::symlink("beside.qcow2", pool.join("other")).unwrap();
        assert_eq!(Vec::from_iter(linked_directories(&pool)), [pool.join("real")]);
    }

    #[test]
    fn keepalive_is_read_with_libvirts_defaults() {
        assert_eq!(
            keepalive_seconds("#keepalive_interval = 60\nadmin_keepalive_count = 9"),
            Some(30)
        );
        assert_eq!(
            keepalive_seconds("keepalive_interval=30 # long\n keepalive_count = 10"),
            Some(330)
        );
        assert_eq!(keepalive_seconds("keepalive_interval = -1"), None);
    }
}
