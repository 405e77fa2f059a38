//! A shut-off VM with a disk on its host alone, which leaves among guests that run.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

use anyhow::{Context, ensure};

use crate::{PATIENCE, cluster::Cluster, verdict, wait::until};

const NAME: &str = "stored";
/// How much of its disk has arrived when the copy is interrupted.
const INTERRUPT_AT_BYTES: u64 = 8 << 20;
const UNRELATED: &[u8] = b"an unrelated file";

/// The VM as it was before it left.
pub(super) struct Stored {
    home: String,
    /// The host that cannot take it, so that the second attempt goes where the first did.
    blocked: String,
    definition: String,
    disk: Vec<u8>,
}

impl Stored {
    /// Defines it at a host; it leaves early.
    pub(super) fn define(cluster: &mut Cluster, home: &str) -> anyhow::Result<Self> {
        let blocked = cluster.lab.hosts_of(&cluster.away())[1].clone();
        fs::create_dir_all(cluster.lab.path(&blocked, "var/lib/libvirt/images"))?;
        fs::write(image(cluster, &blocked), UNRELATED)?;
        let options = ["--disk", "48", "--priority", "90", "--beat", "50", "--pass", "3000"];
        cluster
            .lab
            .run(&[&["vm", "define", home, NAME][..], &options, &["--verify", "local"]].concat())?;
        cluster.guests += 1;
        let definition = cluster.virsh(home, &["dumpxml", NAME])?;
        Ok(Self { home: home.to_owned(), blocked, definition, disk: disk(cluster, home)? })
    }

    /// Kills the destination's carrier while the disk is copied. Returns the partial file.
    pub(super) fn interrupt(&self, cluster: &Cluster) -> anyhow::Result<File> {
        let away = cluster.lab.hosts_of(&cluster.away());
        let partial = |host: &String| {
            let path = image(cluster, host).with_file_name(format!(".{NAME}.img.lifeboat-part"));
            let file = File::open(path).ok()?;
            let bytes = file.metadata().ok()?.blocks() * 512;
            (bytes >= INTERRUPT_AT_BYTES).then(|| (host.clone(), file))
        };
        let (there, file) = until("a part of its disk has arrived", PATIENCE, || {
            Ok(away.iter().find_map(partial))
        })?;
        cluster.kill_carrier(&there)?;
        ensure!(!image(cluster, &there).exists(), "the copy was interrupted too late");
        let state = cluster.virsh(&self.home, &["domstate", NAME])?;
        ensure!(state.trim() == "shut off", "{NAME} is {state} while it is copied");
        println!("   {there}'s carrier was killed while the disk of {NAME} was on its way");
        Ok(file)
    }

    /// Waits until it is at the other site alone, as it was; then starts it there, a guest like all others.
    pub(super) fn arrives(&self, cluster: &Cluster, partial: &File) -> anyhow::Result<()> {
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
            let expected = (host == self.home || host == there).then_some(&self.disk[..]);
            let expected = if host == self.blocked { Some(UNRELATED) } else { expected };
            ensure!(disk(cluster, host).ok().as_deref() == expected, "another disk is at {host}");
            let log = cluster.lab.path(host, &format!("var/log/libvirt/qemu/{NAME}.log"));
            ensure!(!log.exists(), "a QEMU was started for it at {host}");
        }
        let resumed = fs::metadata(image(cluster, &there))?.ino() == partial.metadata()?.ino();
        ensure!(resumed, "the copy to {there} did not continue in the partial file");
        println!("   {NAME} is shut off at {there} with the same disk; its copy resumed");
        cluster.lab.run(&["vm", "start", &there, NAME]).map(drop)
    }

    /// Removes it, once the evacuation is over.
    pub(super) fn end(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        super::end_one(cluster, NAME)
    }
}

fn image(cluster: &Cluster, host: &str) -> PathBuf {
    cluster.lab.path(host, &format!("var/lib/libvirt/images/{NAME}.img"))
}

fn disk(cluster: &Cluster, host: &str) -> anyhow::Result<Vec<u8>> {
    let file = image(cluster, host);
    fs::read(&file).with_context(|| file.display().to_string())
}
