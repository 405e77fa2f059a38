//! Asks the daemon for the permit of a VM that another host owns, for libvirt's hook.

use std::path::Path;

use crate::{
    api::owners::{OwnerRequest, Permit},
    cli::{args::ClientArgs, connect::Daemon},
    gate::Domain,
};

/// `None` if no daemon answers.
pub(super) async fn ask(
    domain: &Domain,
    definition: &str,
    incoming: bool,
    config: Option<&Path>,
) -> Option<Permit> {
    let daemon = Daemon::find(&ClientArgs { socket: None, json: false }, config).ok()?;
    let vm = domain.id?.to_string();
    let request = OwnerRequest::Permit { vm, incoming, definition: definition.to_owned() };
    daemon.call(&request, Permit::WITHIN).await.ok()
}
