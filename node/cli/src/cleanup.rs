//! `lifeboat cleanup`: prepares this host for the removal of Lifeboat.

use std::{fmt::Write as _, path::Path};

use lifeboat_hypervisor::withdrawal::Withdrawal;
use tokio::net::UnixStream;

use super::{failure::Failure, output::print};
use crate::{config::Config, drivers::hypervisor::withdraw, legible, problem, render::words::size};

pub(super) const HELP: &str = "\
Examples:
  systemctl disable --now lifeboat && lifeboat carrier --stop && lifeboat cleanup

Removing the package runs this. It resumes and thaws guests that a round had stopped, ends backup jobs, merges \
overlays, removes dirty bitmaps, checkpoints and test copies, and turns autostart back on. A VM that another host may \
have is left as it is, without autostart. Replicas, recovery points, kept disks, state and keys stay, and are listed.

Exit status:
  0  all VMs are as they would be without Lifeboat
  1  something was not cleaned up, or the daemon is running
  2  invalid arguments or configuration
  3  nothing was cleaned up, because VMs of this host may still fail over unattended";

pub(super) async fn run(config: &Path) -> Result<(), Failure> {
    let config = Config::load(config)?;
    if UnixStream::connect(config.control_socket()).await.is_ok() {
        return Err(Failure::other(
            "the daemon is running, so nothing was cleaned up; run `systemctl stop lifeboat` first",
        ));
    }
    let unchanged =
        |why| Failure::Leased(problem!(ArbiterUnreachable, "nothing was cleaned up: {why}"));
    crate::guard::client::withdraw(&config).await.map_err(unchanged)?;
    let mut outcome = withdraw(&config).await?;
    if let Err(error) = lifeboat_store::reserve::delete(&config.state_dir) {
        outcome.failures.push(format!("the reserve in state_dir was not deleted: {error}"));
    }
    print(&legible::text(&kept(&config, &outcome)))?;
    if outcome.failures.is_empty() {
        return print("All VMs of this host are as they would be without Lifeboat.");
    }
    let failures = Vec::from_iter(outcome.failures.iter().map(|it| legible::name(it)));
    Err(Failure::other(format!("not everything was cleaned up:\n  {}", failures.join("\n  "))))
}

fn kept(config: &Config, outcome: &Withdrawal) -> String {
    let mut out = String::from("Lifeboat keeps this data. Delete what you no longer need:\n");
    let mut line = |path: &Path, what: &str| {
        let _ = writeln!(out, "  {}: {what}", path.display());
    };
    for (pattern, bytes) in &outcome.replicas {
        line(pattern, &format!("a replica or recovery points, {}", size(*bytes)));
    }
    for path in &outcome.base_images {
        line(path, "needed by a replica, and perhaps by VMs");
    }
    for (path, bytes) in &outcome.kept_disks {
        line(path, &format!("a kept disk or an unfinished copy, {}", size(*bytes)));
    }
    line(&config.state_dir, "state, and the definitions of other hosts' and of departed VMs");
    line(&config.file, "the configuration");
    line(&config.key_file, "this host's secret key");
    for (vm, host) in &outcome.replicas_elsewhere {
        let _ = writeln!(
            out,
            "The replica of {vm} stays on {host}, and is no longer updated. Nothing will keep {vm} \
             from starting here if it is recovered there."
        );
    }
    out.trim_end().to_owned()
}
