//! Evacuations by hosts that are set up in another way than the usual one.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};

use super::stored::Stored;
use crate::cluster::Cluster;

const WITHIN: Duration = Duration::from_secs(150);
const MIB: u64 = 1 << 20;
const DISK_MIB: u64 = 64;
const MEMORY_MIB: u64 = 128;

/// One more guest has a disk on its host alone, which goes with it, within the same shares. So has a VM
/// that is shut off, whose copy is interrupted.
pub(super) fn disk_copied(cluster: &mut Cluster) -> anyhow::Result<()> {
    const GUEST: &str = "with-disk";
    let home = cluster.lab.hosts_of(&cluster.home)[0].clone();
    let (memory, disk) = (MEMORY_MIB.to_string(), DISK_MIB.to_string());
    let mut boot = vec!["vm", "boot", &home, GUEST, "--memory", &memory, "--disk", &disk];
    boot.extend(["--beat", "50", "--pass", "3000", "--verify", "local"]);
    cluster.lab.run(&boot)?;
    cluster.guests += 1;
    let stored = Stored::define(cluster, &home)?;
    let report = super::evacuate(cluster, WITHIN, true, |cluster, _| {
        let partial = stored.interrupt(cluster)?;
        stored.arrives(cluster, &partial)
    })?;
    stored.end(cluster)?;
    let arrived = report["arrived"].as_array().into_iter().flatten();
    let one = arrived.clone().find(|one| one["name"] == GUEST).context("it has arrived")?;
    let needed = one["bytes_needed"].as_u64();
    // Allocated bytes include the file system's own blocks.
    ensure!(
        needed.map(|bytes| bytes / MIB) == Some(MEMORY_MIB + DISK_MIB),
        "{needed:?} bytes were needed"
    );
    let image = |host: &str| {
        let file = cluster.lab.path(host, &format!("var/lib/libvirt/images/{GUEST}.img"));
        fs::read(&file).with_context(|| file.display().to_string())
    };
    let there = one["to"].as_str().unwrap_or_default();
    // The guest goes on writing the first MiB, and has verified it.
    let rest = usize::try_from(MIB)?..;
    ensure!(
        image(&home)?.get(rest.clone()) == image(there)?.get(rest),
        "its disk at {there} is another one"
    );
    println!("   its disk of {DISK_MIB} MiB went with it, and is the same");
    Ok(())
}
