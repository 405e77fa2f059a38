//! Merges an overlay that QEMU has open and libvirt does not know of, through QEMU's monitor.
//!
//! A crash of libvirtd during a snapshot leaves that state. Afterwards QEMU's disk is again what libvirt has on record.

use std::{path::Path, thread, time::Duration};

use serde_json::{Value, json};
use virt::domain::Domain;

use crate::libvirt::calls::Failure;

const JOB: &str = "lifeboat-merge";
const POLL: Duration = Duration::from_millis(20);

/// Moves the guest from `overlay` to `image` if it is on the former, and closes the overlay. Can be repeated.
pub(super) fn merge_and_close(
    domain: &Domain,
    overlay: &Path,
    image: &Path,
) -> Result<(), Failure> {
    finish_job(domain)?;
    let nodes = execute(domain, "query-named-block-nodes", json!({ "flat": true }))?;
    for name in nodes_of(&nodes, overlay) {
        let close = || execute(domain, "blockdev-del", json!({ "node-name": name }));
        // QEMU refuses that while the guest uses the node.
        if close().is_err() {
            let Some(base) = nodes_of(&nodes, image).first().copied() else {
                return Err(Failure::Refused(format!("QEMU has not opened {}", image.display())));
            };
            let commit = json!({ "job-id": JOB, "device": name, "base-node": base });
            execute(domain, "block-commit", commit)?;
            finish_job(domain)?;
            close()?;
        }
    }
    Ok(())
}

/// The names of an image's nodes: its format's, and then its file's.
fn nodes_of<'a>(nodes: &'a Value, image: &Path) -> Vec<&'a Value> {
    let is_of_image = |node: &&Value| {
        let name = node["file"].as_str().unwrap_or_default();
        // A node whose backing image is not the one in its header is named by its options.
        let options = name.strip_prefix("json:").and_then(|it| serde_json::from_str(it).ok());
        let options: Value = options.unwrap_or_default();
        Path::new(options["file"]["filename"].as_str().unwrap_or(name)) == image
    };
    let mut found: Vec<&Value> = items(nodes).filter(is_of_image).collect();
    found.sort_by_key(|node| node["drv"] == "file");
    found.into_iter().map(|node| &node["node-name"]).collect()
}

fn finish_job(domain: &Domain) -> Result<(), Failure> {
    loop {
        let jobs = execute(domain, "query-jobs", json!({}))?;
        match items(&jobs).find(|job| job["id"] == JOB) {
            None => return Ok(()),
            Some(job) if job["status"] == "ready" => {
                execute(domain, "job-complete", json!({ "id": JOB }))?;
            }
            Some(_) => {}
        }
        thread::sleep(POLL);
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn execute(domain: &Domain, command: &str, arguments: Value) -> Result<Value, Failure> {
    let request = json!({ "execute": command, "arguments": arguments });
    let text = domain.qemu_monitor_command(&request.to_string(), 0)?;
    let mut reply: Value = serde_json::from_str(&text).unwrap_or_default();
    reply.get_mut("return").map(Value::take).ok_or_else(|| {
        let reason = reply["error"]["desc"].as_str().unwrap_or(&text);
        Failure::Refused(format!("QEMU refused {command}: {reason}"))
    })
}
