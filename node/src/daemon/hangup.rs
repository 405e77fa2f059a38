//! SIGHUP checks the configuration file and leaves the daemon running.

use std::{io, path::PathBuf};

use lifeboat_protocol::codes::Code;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
};
use tracing::{error, info};

use crate::config::Config;

/// Handles the signal for as long as the runtime lives.
pub(super) fn watch(file: PathBuf) -> io::Result<()> {
    let mut hangups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            let file = file.clone();
            spawn_blocking(move || match Config::load(&file) {
                Ok(_) => info!(
                    "SIGHUP: {} is valid; restart the daemon to apply changes",
                    file.display()
                ),
                Err(why) => error!(code = Code::ConfigInvalid.name(), "SIGHUP: {why}"),
            });
        }
    });
    Ok(())
}
