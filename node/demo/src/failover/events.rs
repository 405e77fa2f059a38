//! Follows the event log of one daemon.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::sync::mpsc::UnboundedSender;

use crate::{
    api::{EventInfo, Request},
    control::{ControlClient, Reply},
};

/// Sends the host's events from now on, each with its name, until the daemon ends.
pub(super) fn follow(
    host: String,
    socket: PathBuf,
    sender: UnboundedSender<(String, String)>,
) -> impl Future<Output = anyhow::Result<()>> {
    let since = SystemTime::now();
    async move {
        let mut client = ControlClient::connect(&socket).await?;
        client.request(&Request::Events { follow: true }).await?;
        while let Reply::More(event) = client.next().await? {
            let EventInfo { unix_seconds, milliseconds, text, .. } = serde_json::from_value(event)?;
            let at = Duration::from_secs(unix_seconds) + Duration::from_millis(milliseconds.into());
            if UNIX_EPOCH + at >= since {
                sender.send((host.clone(), text))?;
            }
        }
        Ok(())
    }
}
