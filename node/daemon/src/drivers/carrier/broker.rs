//! The root process beside a carrier. It opens the carrier's local sockets, and filters what peers ask of libvirt.

use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context;
use lifeboat_carrier::broker::{Limits, serve};
use lifeboat_hypervisor::optional;

use crate::config::{Config, HypervisorKind};

/// `None` if the carrier has nothing to give up, or nothing to protect.
pub fn command(config: &Config) -> Option<Command> {
    let HypervisorKind::Libvirt { uri } = &config.hypervisor.kind else { return None };
    let mut command = Command::new("/proc/self/exe");
    command.arg0("lifeboat").arg("socket-broker").arg(uri).args([
        config.carrier_socket(),
        config.moves_dir(),
        images(config),
    ]);
    (optional::HAS_LIBVIRT && rustix::process::geteuid().is_root()).then_some(command)
}

/// The directory with a link to each image that the carrier may read.
pub(crate) fn images(config: &Config) -> PathBuf {
    config.run_dir.join("images")
}

/// Returns when the carrier has exited.
pub fn run(uri: &str, socket: &Path, moves: PathBuf, images: PathBuf) -> anyhow::Result<()> {
    /// A migration's id begins with its VM's UUID.
    const UUID_BYTES: usize = 36;

    let libvirt = optional::libvirt(uri).context("this lifeboat was built without libvirt")?;
    let limits = Limits::new(socket, vec![moves, libvirt.run_directory().join("lifeboat")], images);
    serve(limits, move |id, source| {
        let vm = id
            .get(..UUID_BYTES)
            .and_then(|it| it.parse().ok())
            .ok_or(std::io::ErrorKind::InvalidInput)?;
        libvirt.filter_migration(vm, source)
    });
    Ok(())
}
