//! Chooses the hypervisor that the configuration names.

use std::sync::Arc;

use lifeboat_hypervisor::{Hypervisor, preflight::Settings};

use crate::config::{Config, HypervisorKind};

pub(crate) fn connect(config: &Config) -> anyhow::Result<Arc<dyn Hypervisor>> {
    match &config.hypervisor.kind {
        HypervisorKind::Embedded { socket } => {
            Ok(lifeboat_hypervisor::embedded::EmbeddedHypervisor::connect(socket.clone()))
        }
        HypervisorKind::Libvirt { uri } => libvirt(config, uri, config.driver_settings()?),
    }
}

#[cfg(feature = "libvirt")]
fn libvirt(config: &Config, uri: &str, settings: Settings) -> anyhow::Result<Arc<dyn Hypervisor>> {
    use lifeboat_hypervisor::libvirt::{LibvirtConfig, LibvirtHypervisor, Storage};
    let storage = if config.hypervisor.copy_storage { Storage::Local } else { Storage::Shared };
    let definitions = config.state_dir.join("definitions");
    let config = LibvirtConfig { storage, definitions, ..LibvirtConfig::at(uri) };
    Ok(LibvirtHypervisor::connect_with(config, settings))
}

#[cfg(not(feature = "libvirt"))]
fn libvirt(config: &Config, _uri: &str, _: Settings) -> anyhow::Result<Arc<dyn Hypervisor>> {
    anyhow::bail!(
        "{} asks for the libvirt hypervisor, but this lifeboat was built without it: build it with \
         `cargo build --release --features libvirt`, or set kind = \"embedded\" to try things out",
        config.file.display()
    )
}
