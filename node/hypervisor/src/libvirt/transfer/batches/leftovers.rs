//! Undoes what the copy of a running guest's disks has set up in its QEMU.
//!
//! Invariant: the NBD server's socket exists whenever limits or exports may have to be undone.

use std::{
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use virt::domain::Domain;

use crate::{
    VmId,
    files::removal,
    libvirt::{
        api::{
            failure::Failure,
            monitor::{self, execute, items},
            sockets,
        },
        disks::{memory_bitmaps, throttle::Throttles},
        host::Host,
    },
};

/// Begins the names of the bitmaps and exports.
pub(super) const PREFIX: &str = "lifeboat-batch";
/// Followed by a token, this names a bitmap that a later attempt may continue with.
pub(super) const RESUMABLE: &str = "lifeboat-batch-since-";
/// Open while the disks are being copied, and while the leftovers are removed.
pub(super) const QUESTION: &str = "copy a migrating guest's disks";
const ENDS_WITHIN: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

pub(super) fn socket(domain: &Domain) -> Result<PathBuf, Failure> {
    Ok(sockets::domain_directory(domain)?.join("lb-live.sock"))
}

/// Whether the guest's writes may be held back or slowed now.
pub(crate) fn is_copying(host: &Host, vm: VmId) -> bool {
    host.client.open_question(vm, QUESTION).is_err()
}

/// For a VM whose migration has ended. The caller has its turn.
pub(crate) fn clean_up(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let Some(socket) = socket(domain).ok().filter(|it| it.exists()) else { return Ok(()) };
    let asked = Instant::now();
    loop {
        match host.client.open_question(vm, QUESTION) {
            Ok(_question) => return remove(domain, &socket),
            Err(_) if asked.elapsed() < ENDS_WITHIN => thread::sleep(POLL),
            Err(_) => return Err(Failure::Busy("being captured")),
        }
    }
}

/// Leaves only the bitmaps that a later attempt may continue with. They end with the guest's QEMU.
pub(super) fn remove(domain: &Domain, socket: &Path) -> Result<(), Failure> {
    Throttles::of(domain)?.restore(domain)?;
    memory_bitmaps::stop_server(domain, socket)?;
    memory_bitmaps::remove_exports(domain, |id| id.starts_with(PREFIX))?;
    for node in items(&monitor::nodes(domain)?) {
        if !bitmaps(node).any(|it| it.starts_with(RESUMABLE)) {
            remove_bitmaps(domain, node)?;
        }
    }
    Ok(removal::remove_all([socket])?)
}

/// The names of the batches' bitmaps on a node, as `query-named-block-nodes` describes that.
pub(super) fn bitmaps(node: &Value) -> impl Iterator<Item = &str> {
    let names = items(&node["dirty-bitmaps"]).filter_map(|it| it["name"].as_str());
    names.filter(|it| it.starts_with(PREFIX))
}

pub(super) fn remove_bitmaps(domain: &Domain, node: &Value) -> Result<(), Failure> {
    bitmaps(node).try_for_each(|name| {
        let bitmap = json!({ "node": node["node-name"], "name": name });
        execute(domain, "block-dirty-bitmap-remove", bitmap).map(drop)
    })
}
