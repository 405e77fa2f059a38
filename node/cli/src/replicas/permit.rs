//! Asks the daemon for the permit of a VM that another host owns, for libvirt's hook.

use std::{path::Path, time::Duration};

use serde::de::IgnoredAny;
use tokio::time::sleep;

use crate::{
    api::owners::{OwnerRequest, Permit},
    args::ClientArgs,
    connect::Daemon,
    gate::Domain,
};

/// A comparison of large disks may take hours.
const AT_MOST: Duration = Duration::from_secs(7 * 24 * 3600);

/// Waits for as long as the daemon responds. `None` if it does not.
pub(super) async fn ask(
    domain: &Domain,
    definition: &str,
    incoming: bool,
    config: Option<&Path>,
) -> Option<Permit> {
    let daemon = Daemon::find(&ClientArgs { socket: None, json: false }, config).ok()?;
    let vm = domain.id?.to_string();
    let request = OwnerRequest::Permit { vm, incoming, definition: definition.to_owned() };
    let silence = async {
        loop {
            sleep(Permit::WITHIN / 2).await;
            if daemon
                .call::<IgnoredAny>(&OwnerRequest::Owners {}, Permit::WITHIN / 2)
                .await
                .is_err()
            {
                return None;
            }
        }
    };
    tokio::select! {
        answer = daemon.call(&request, AT_MOST) => answer.ok(),
        nothing = silence => nothing,
    }
}
