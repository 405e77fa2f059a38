//! A shut-off VM with a disk on its host alone, which leaves among guests that run.

use std::fs;

use anyhow::{Context, ensure};

use crate::{PATIENCE, cluster::Cluster, verdict, wait::until};

const NAME: &str = "stored";

/// The VM as it was before it left.
pub(super) struct Stored {
    home: String,
    definition: String,
    disk: Vec<u8>,
}

impl Stored {
    /// Defines it at a host; it leaves first.
    pub(super) fn define(cluster: &mut Cluster, home: &str) -> anyhow::Result<Self> {
        let options = ["--disk", "48", "--priority", "90", "--beat", "50", "--pass", "3000"];
        cluster.lab.run(&[&["vm", "define", home, NAME][..], &options].concat())?;
        cluster.guests += 1;
        let definition = cluster.virsh(home, &["dumpxml", NAME])?;
        Ok(Self { home: home.to_owned(), definition, disk: disk(cluster, home)? })
    }

    /// Ends the QEMU at its destination while its disk is copied.
    pub(super) fn break_off(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let away = cluster.lab.hosts_of(&cluster.away());
        let has_a_part = |host: &&String| {
            disk(cluster, host).is_ok_and(|disk| disk.starts_with(&self.disk[..512]))
        };
        let there =
            until("a part of its disk has arrived", PATIENCE, || Ok(away.iter().find(has_a_part)))?;
        cluster.virsh(there, &["destroy", NAME])?;
        println!("   the QEMU at {there} was ended while the disk of {NAME} was on its way");
        Ok(())
    }

    /// Waits until it is at the other site alone, as it was; then starts it there, a guest like all others.
    pub(super) fn arrives(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let there = until("it is shut off at its destination alone", PATIENCE, || {
            let copies = verdict::everywhere(cluster)?.remove(NAME).unwrap_or_default();
            match copies.as_slice() {
                [(host, state)] if *host != self.home && state == "shut off" => {
                    Ok(Some(host.clone()))
                }
                _ => anyhow::bail!("{NAME} is here: {copies:?}"),
            }
        })?;
        ensure!(cluster.virsh(&there, &["dumpxml", NAME])? == self.definition, "it is another VM");
        for host in cluster.lab.hosts() {
            let expected = (host == self.home || host == there).then_some(&self.disk);
            ensure!(disk(cluster, host).ok().as_ref() == expected, "another disk is at {host}");
            let console = cluster.lab.path(host, &format!("var/log/libvirt/console/{NAME}.log"));
            ensure!(!console.exists(), "its guest was started at {host}");
        }
        let log = cluster.lab.path(&self.home, &format!("var/log/libvirt/qemu/{NAME}.log"));
        let attempts = fs::read_to_string(log)?.matches(": starting up").count();
        ensure!(attempts > 1, "no attempt failed: the first was broken off too late");
        println!("   {NAME} is shut off at {there} after {attempts} attempts, with the same disk");
        cluster.lab.run(&["vm", "start", &there, NAME]).map(drop)
    }

    /// Removes it, once the evacuation is over.
    pub(super) fn end(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        super::end_one(cluster, NAME)
    }
}

fn disk(cluster: &Cluster, host: &str) -> anyhow::Result<Vec<u8>> {
    let file = cluster.lab.path(host, &format!("var/lib/libvirt/images/{NAME}.img"));
    fs::read(&file).with_context(|| file.display().to_string())
}
