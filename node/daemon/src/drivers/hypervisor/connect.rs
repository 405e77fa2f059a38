//! Chooses the hypervisor that the configuration names.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use lifeboat_hypervisor::{
    Hypervisor,
    embedded::EmbeddedHypervisor,
    optional::{self, Driver},
    withdrawal::Withdrawal,
};

use crate::config::{Config, HypervisorKind};

pub fn connect(config: &Config) -> anyhow::Result<Arc<dyn Hypervisor>> {
    match &config.hypervisor.kind {
        HypervisorKind::Embedded { socket } if config.is_recoverable()? => {
            Ok(EmbeddedHypervisor::connect_recoverable(socket.clone()))
        }
        HypervisorKind::Embedded { socket } => Ok(EmbeddedHypervisor::connect(socket.clone())),
        HypervisorKind::Libvirt { uri } => Ok(libvirt_driver(config, uri)?),
    }
}

/// Leaves this host's VMs as they would be without Lifeboat. No daemon may run meanwhile.
pub async fn withdraw(config: &Config) -> anyhow::Result<Withdrawal> {
    const POLL: Duration = Duration::from_millis(50);
    const CONNECTS_WITHIN: Duration = Duration::from_secs(15);

    let HypervisorKind::Libvirt { uri } = &config.hypervisor.kind else {
        return Ok(Withdrawal::default());
    };
    // Its records are needed even if the disk is full.
    let _ = lifeboat_store::reserve::keep(&config.state_dir);
    let driver = libvirt_driver(config, uri)?;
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

fn libvirt_driver(config: &Config, uri: &str) -> anyhow::Result<Arc<dyn Driver>> {
    let settings = config.driver_settings()?;
    let libvirt = optional::libvirt(uri).with_context(|| {
        format!(
            "{} asks for the libvirt hypervisor, but this lifeboat was built without it: build it with \
             `cargo build --release --features libvirt`, or set kind = \"embedded\" to try things out",
            config.file.display()
        )
    })?;
    Ok(libvirt.start_driver(&config.state_dir, config.hypervisor.copy_storage, settings))
}
