//! Chooses the hypervisor that the configuration names.

use std::sync::Arc;

use lifeboat_hypervisor::{
    Hypervisor, embedded::EmbeddedHypervisor, preflight::Settings, withdrawal::Withdrawal,
};

use crate::config::{Config, HypervisorKind};

pub fn connect(config: &Config) -> anyhow::Result<Arc<dyn Hypervisor>> {
    match &config.hypervisor.kind {
        HypervisorKind::Embedded { socket } if config.is_recoverable()? => {
            Ok(EmbeddedHypervisor::connect_recoverable(socket.clone()))
        }
        HypervisorKind::Embedded { socket } => Ok(EmbeddedHypervisor::connect(socket.clone())),
        HypervisorKind::Libvirt { uri } => libvirt(config, uri, config.driver_settings()?),
    }
}

/// Leaves this host's VMs as they would be without Lifeboat. No daemon may run meanwhile.
#[cfg(feature = "libvirt")]
pub async fn withdraw(config: &Config) -> anyhow::Result<Withdrawal> {
    use std::time::Duration;

    const POLL: Duration = Duration::from_millis(50);
    const CONNECTS_WITHIN: Duration = Duration::from_secs(15);

    let HypervisorKind::Libvirt { uri } = &config.hypervisor.kind else {
        return Ok(Withdrawal::default());
    };
    // Its records are needed even if the disk is full.
    let _ = lifeboat_store::reserve::keep(&config.state_dir);
    let driver = driver(config, uri, config.driver_settings()?);
    let connected = async {
        while driver.capacity().await.is_err() {
            tokio::time::sleep(POLL).await;
        }
    };
    // Without libvirt, the outcome says why.
    let _ = tokio::time::timeout(CONNECTS_WITHIN, connected).await;
    let gate = crate::gate::Gate::new(&config.state_dir, &config.run_dir);
    let work = move || driver.withdraw(&|vm, name| gate.holds(super::convert::vm_id(vm), name));
    Ok(tokio::task::spawn_blocking(work).await?)
}

#[cfg(not(feature = "libvirt"))]
pub async fn withdraw(config: &Config) -> anyhow::Result<Withdrawal> {
    connect(config).map(|_| Withdrawal::default())
}

#[cfg(feature = "libvirt")]
fn libvirt(config: &Config, uri: &str, settings: Settings) -> anyhow::Result<Arc<dyn Hypervisor>> {
    Ok(driver(config, uri, settings))
}

#[cfg(feature = "libvirt")]
fn driver(
    config: &Config,
    uri: &str,
    settings: Settings,
) -> Arc<lifeboat_hypervisor::libvirt::LibvirtHypervisor> {
    use lifeboat_hypervisor::libvirt::{LibvirtConfig, LibvirtHypervisor, Storage};
    let storage = if config.hypervisor.copy_storage { Storage::Local } else { Storage::Shared };
    let definitions = config.state_dir.join("definitions");
    let config = LibvirtConfig { storage, definitions, ..LibvirtConfig::at(uri) };
    LibvirtHypervisor::connect_with(config, settings)
}

#[cfg(not(feature = "libvirt"))]
fn libvirt(config: &Config, _uri: &str, _: Settings) -> anyhow::Result<Arc<dyn Hypervisor>> {
    anyhow::bail!(
        "{} asks for the libvirt hypervisor, but this lifeboat was built without it: build it with \
         `cargo build --release --features libvirt`, or set kind = \"embedded\" to try things out",
        config.file.display()
    )
}
