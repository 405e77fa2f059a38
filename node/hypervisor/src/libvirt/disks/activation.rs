//! Has QEMU take over the images of a guest that arrived paused. It does so by itself only when the guest resumes.

use serde_json::json;
use virt::domain::Domain;

use super::memory_bitmaps::{self, BITMAP_SOCKET};
use crate::libvirt::api::{
    failure::Failure,
    monitor::{execute, items},
    sockets,
};

/// Backup and commit jobs are possible afterwards. No other host may use the images. Can be repeated.
///
/// Adding an export activates its node. QEMU has a command for that only from 10.0 on.
pub(crate) fn activate(domain: &Domain) -> Result<(), Failure> {
    let socket = sockets::domain_directory(domain)?.join(BITMAP_SOCKET);
    let devices = execute(domain, "query-block", json!({}))?;
    memory_bitmaps::stop_server(domain, &socket)?;
    memory_bitmaps::start_server(domain, &socket)?;
    let nodes = items(&devices).filter_map(|it| it["inserted"].get("node-name"));
    let exported = nodes.enumerate().try_for_each(|(index, node)| {
        let id = format!("lifeboat-activation-{index}");
        let export = json!({ "type": "nbd", "id": id, "name": id, "node-name": node });
        execute(domain, "block-export-add", export).map(drop)
    });
    memory_bitmaps::stop_server(domain, &socket).and(exported)
}
