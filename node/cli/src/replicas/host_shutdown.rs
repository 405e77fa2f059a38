//! Tells the daemon that the host shuts down, before libvirt stops the guests.

use std::{path::Path, time::Duration};

use clap::Args;
use serde::de::IgnoredAny;

use crate::{api::owners::OwnerRequest, args::ClientArgs, connect::Daemon, failure::Failure};

/// The daemon answers within its `shutdown_wait`.
const AT_MOST: Duration = Duration::from_secs(25 * 3600);

/// Wait for the VMs that should leave before the host shuts down. systemd calls this.
#[derive(Debug, Args)]
#[command(hide = true)]
pub(crate) struct HostShutdownArgs {}

/// Does nothing if only its unit is stopped.
pub(super) async fn run(config: Option<&Path>) -> Result<(), Failure> {
    if lifeboat_daemon::drivers::systemd::is_stopping().await {
        let daemon = Daemon::find(&ClientArgs { socket: None, json: false }, config)?;
        daemon.call::<IgnoredAny>(&OwnerRequest::HostShutdown {}, AT_MOST).await?;
    }
    Ok(())
}
