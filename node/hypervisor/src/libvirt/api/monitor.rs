//! Works on images through QEMU's monitor, where libvirt has no call, or has lost track of an overlay in a crash.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use virt::domain::Domain;

use super::callbacks::NextEvent;
use super::failure::Failure;

const JOB: &str = "lifeboat-merge";
const POLL: Duration = Duration::from_millis(50);
/// How long a block job may get no closer to its end.
const STALLS_AFTER: Duration = Duration::from_secs(300);

/// Has QEMU close an overlay, if it has it open. False if the guest or a job uses it.
pub(crate) fn close(domain: &Domain, overlay: &Path) -> Result<bool, Failure> {
    for name in nodes_of(&nodes(domain)?, overlay) {
        match execute(domain, "blockdev-del", json!({ "node-name": name })) {
            Ok(_) => {}
            Err(Failure::Monitor { .. }) => return Ok(false),
            Err(failure) => return Err(failure),
        }
    }
    Ok(true)
}

/// Starts to merge `overlay` into `image`.
pub(crate) fn commit(domain: &Domain, overlay: &Path, image: &Path) -> Result<(), Failure> {
    let nodes = nodes(domain)?;
    let node = |file: &Path| {
        let missing = || Failure::Refused(format!("QEMU has not opened {}", file.display()));
        nodes_of(&nodes, file).first().copied().ok_or_else(missing)
    };
    let commit = json!({ "job-id": JOB, "device": node(overlay)?, "base-node": node(image)? });
    execute(domain, "block-commit", commit).map(drop)
}

/// Ends that job. Unless it fails, the guest then writes to the image.
pub(crate) fn complete(domain: &Domain) -> Result<(), Failure> {
    execute(domain, "job-complete", json!({ "id": JOB }))?;
    await_ready(|| Ok(Some(is_ready(domain)?.is_none())), || Ok(None))
}

/// Whether any of the guest's images has a dirty bitmap of this name.
pub(crate) fn has_bitmap(domain: &Domain, name: &str) -> Result<bool, Failure> {
    let nodes = nodes(domain)?;
    Ok(items(&nodes).flat_map(|it| items(&it["dirty-bitmaps"])).any(|it| it["name"] == name))
}

/// Waits for a block job, which goes on if this gives up. `is_ready` gives `None` once the job is gone.
pub(crate) fn await_ready(
    is_ready: impl Fn() -> Result<Option<bool>, Failure>,
    bytes_left: impl Fn() -> Result<Option<u64>, Failure>,
) -> Result<(), Failure> {
    let mut progress = Progress { at: Instant::now(), least_bytes: u64::MAX };
    // libvirt reports only its own jobs. Most of the others end within a few milliseconds.
    let (mut event, mut pause) = (NextEvent::new(), POLL / 16);
    loop {
        match is_ready()? {
            Some(true) => return Ok(()),
            Some(false) if progress.goes_on(Instant::now(), bytes_left()?) => {
                event.wait(pause);
                pause = POLL.min(pause * 2);
            }
            Some(false) => return Err(Failure::Refused("its block job makes no progress".into())),
            None => return Err(Failure::Refused("its block job ended early".into())),
        }
    }
}

/// When a block job was closest to its end.
struct Progress {
    at: Instant,
    least_bytes: u64,
}

impl Progress {
    fn goes_on(&mut self, now: Instant, bytes_left: Option<u64>) -> bool {
        // QEMU gives no bytes while it still maps the image.
        if let Some(least_bytes) = bytes_left.filter(|it| (1..self.least_bytes).contains(it)) {
            *self = Self { at: now, least_bytes };
        }
        now - self.at < STALLS_AFTER
    }
}

/// Puts the guest on an overlay of `image`, under the node names that libvirt derives from the source's `index`.
pub(crate) fn attach(
    domain: &Domain,
    overlay: &Path,
    image: &Path,
    index: &str,
) -> Result<(), Failure> {
    let (nodes, storage, format) =
        (nodes(domain)?, format!("libvirt-{index}-storage"), format!("libvirt-{index}-format"));
    execute(
        domain,
        "blockdev-add",
        json!({ "driver": "file", "filename": overlay, "node-name": storage }),
    )?;
    execute(
        domain,
        "blockdev-add",
        json!({ "driver": "qcow2", "file": storage, "backing": null, "node-name": format }),
    )?;
    execute(
        domain,
        "blockdev-snapshot",
        json!({ "node": nodes_of(&nodes, image).first(), "overlay": format }),
    )
    .map(drop)
}

/// Whether that job can be completed. `None` without a job.
pub(crate) fn is_ready(domain: &Domain) -> Result<Option<bool>, Failure> {
    Ok(job(domain)?.map(|job| job["status"] == "ready"))
}

pub(crate) fn bytes_left(domain: &Domain) -> Result<Option<u64>, Failure> {
    let left =
        |job: Value| job["total-progress"].as_u64()?.checked_sub(job["current-progress"].as_u64()?);
    Ok(job(domain)?.and_then(left))
}

fn job(domain: &Domain) -> Result<Option<Value>, Failure> {
    Ok(items(&execute(domain, "query-jobs", json!({}))?).find(|job| job["id"] == JOB).cloned())
}

pub(crate) fn nodes(domain: &Domain) -> Result<Value, Failure> {
    execute(domain, "query-named-block-nodes", json!({ "flat": true }))
}

/// The names of an image's nodes: its format's, and then its file's.
pub(crate) fn nodes_of<'a>(nodes: &'a Value, image: &Path) -> Vec<&'a Value> {
    let is_of_image = |node: &&Value| {
        let name = node["file"].as_str().unwrap_or_default();
        // A node whose backing image is not the one in its header is named by its options.
        let options = name.strip_prefix("json:").and_then(|it| serde_json::from_str(it).ok());
        let options: Value = options.unwrap_or_default();
        Path::new(options["file"]["filename"].as_str().unwrap_or(name)) == image
    };
    let mut found: Vec<&Value> = items(nodes).filter(is_of_image).collect();
    found.sort_by_key(|node| node["drv"] == "file" || node["drv"] == "host_device");
    found.into_iter().map(|node| &node["node-name"]).collect()
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn execute(domain: &Domain, command: &str, arguments: Value) -> Result<Value, Failure> {
    let request = json!({ "execute": command, "arguments": arguments });
    let text = domain.qemu_monitor_command(&request.to_string(), 0)?;
    let mut reply: Value = serde_json::from_str(&text).unwrap_or_default();
    reply.get_mut("return").map(Value::take).ok_or_else(|| {
        let reason = reply["error"]["desc"].as_str().unwrap_or(&text);
        Failure::Monitor { command: command.into(), reason: reason.into() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_job_is_awaited_for_as_long_as_it_gets_closer() {
        let began = Instant::now();
        let mut progress = Progress { at: began, least_bytes: u64::MAX };
        let steps = [(1, 0), (200, 90), (400, 80), (600, 70), (800, 75), (901, 70)];
        let goes_on = |(s, left)| progress.goes_on(began + Duration::from_secs(s), Some(left));
        assert_eq!(steps.map(goes_on), [true, true, true, true, true, false]);
    }
}
