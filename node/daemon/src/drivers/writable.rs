//! Checks that this host can write what a migration must store, and keeps the reserve in `state_dir` complete.
//!
//! A probe is not synced: it is repeated every few seconds, and a lack of space shows without that.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_store::reserve;

use crate::config::{Config, HypervisorKind};

/// The code of all findings.
pub(crate) const CODE: &str = "state-unwritable";
/// Where libvirt's system daemon stores definitions, and where it creates that directory for the first.
const DEFINITIONS: [&str; 2] = ["/etc/libvirt/qemu", "/etc/libvirt"];
const PROBE_BYTES: usize = 64 << 10;

/// Blocks.
pub(crate) fn check(config: &Config) -> Vec<Finding> {
    let (host, state_dir) = (&config.name, &config.state_dir);
    // Simulated VMs need no reserve.
    let reserved = uri(config).map_or(Ok(()), |_| reserve::keep(state_dir));
    let mut findings = Vec::from_iter(probe(state_dir).and(reserved).err().map(|error| {
        let directory = state_dir.display();
        let problem = match reserve::is_full(&error) {
            true => format!(
                "the file system of {directory} on {host} is full or nearly so, and migrations depend on what is left of a small reserve"
            ),
            false => format!("{host} cannot write to {directory} ({error}), so no VM can leave or arrive"),
        };
        Finding::blocker(CODE, problem, remedy(&error))
    }));
    findings.extend(check_definitions(config));
    findings
}

/// Whether libvirt can define a VM here. Blocks.
pub(crate) fn check_definitions(config: &Config) -> Option<Finding> {
    uri(config)
        .filter(|it| it.starts_with("qemu:///system") || it.starts_with("qemu+unix:///system"))?;
    let directory = DEFINITIONS.into_iter().find(|it| Path::new(it).is_dir())?;
    // libvirt may have rights that this process lacks.
    let error =
        probe(directory.as_ref()).err().filter(|it| it.kind() != ErrorKind::PermissionDenied)?;
    let problem = format!(
        "libvirt on {} cannot write to {directory} ({error}), so it can neither define nor undefine a VM",
        config.name
    );
    Some(Finding::blocker(CODE, problem, remedy(&error)))
}

fn uri(config: &Config) -> Option<&str> {
    match &config.hypervisor.kind {
        HypervisorKind::Libvirt { uri } => Some(uri),
        HypervisorKind::Embedded { .. } => None,
    }
}

fn remedy(error: &io::Error) -> &'static str {
    match reserve::is_full(error) {
        true => "free at least 64 MiB there",
        false => "check its disk and permissions, and mount it for writing",
    }
}

/// Writes a file without a name where that is possible, so that the directory does not change.
fn probe(directory: &Path) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).mode(0o600);
    let mut file = match options.clone().custom_flags(libc::O_TMPFILE).open(directory) {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
            let path = directory.join(format!(".lifeboat-probe-{random:016x}"));
            let file = options.create_new(true).open(&path)?;
            fs::remove_file(path).map(|()| file)
        }
        opened => opened,
    }?;
    file.write_all(&[1; PROBE_BYTES])
}
