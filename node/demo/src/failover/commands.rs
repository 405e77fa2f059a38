//! The `lifeboat` commands with which an operator sets failover up.

use std::{
    ffi::OsStr,
    fs::File,
    path::Path,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context, ensure};
use serde::Deserialize;
use tokio::{process::Command, time::timeout};

use crate::cluster::{Cluster, free_port};

const ENDS_WITHIN: Duration = Duration::from_secs(30);

/// One VM in the output of `lifeboat failover --json`.
#[derive(Debug, Deserialize)]
pub(super) struct VmState {
    pub(super) name: String,
    pub(super) state: String,
    problem: Option<String>,
}

impl VmState {
    pub(super) fn describe(&self) -> String {
        let Self { state, problem, .. } = self;
        problem.as_ref().map_or_else(|| state.clone(), |problem| format!("{state}: {problem}"))
    }
}

/// Runs `lifeboat WORDS --socket ...` for a host, and returns its output.
pub(super) async fn on_host(cluster: &Cluster, host: &str, words: &str) -> anyhow::Result<String> {
    let socket = cluster.host(host)?.socket();
    let arguments = words.split(' ').chain(["--socket"]).map(OsStr::new);
    let output = run(cluster.program(), arguments.chain([socket.as_os_str()])).await;
    output.with_context(|| format!("`lifeboat {words}` failed on {host}"))
}

pub(super) async fn states(cluster: &Cluster, host: &str) -> anyhow::Result<Vec<VmState>> {
    #[derive(Deserialize)]
    struct Listing {
        vms: Vec<VmState>,
    }
    let listing =
        serde_json::from_str::<Listing>(&on_host(cluster, host, "failover --json").await?);
    Ok(listing.context("cannot read the output of `lifeboat failover --json`")?.vms)
}

/// The arbiter's process, which ends with this value.
#[derive(Debug)]
pub(crate) struct Arbiter(Child);

impl Arbiter {
    /// Joins the cluster by an invitation of `host`, and starts.
    pub(super) async fn start(
        cluster: &Cluster,
        host: &str,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let (token, address) = (on_host(cluster, host, "invite").await?, free_port()?.to_string());
        let words = ["arbiter", "join", token.trim(), "--address", &address, "--dir"];
        let arguments = words.into_iter().map(OsStr::new).chain([directory.as_os_str()]);
        run(cluster.program(), arguments).await.context("`lifeboat arbiter join` failed")?;
        let log = File::create(directory.with_extension("log"))?;
        cluster.spawn(&["arbiter", "run", "--dir"], directory, log).map(Self)
    }
}

impl Drop for Arbiter {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn run<'a>(
    program: &Path,
    arguments: impl Iterator<Item = &'a OsStr>,
) -> anyhow::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(ENDS_WITHIN, command.output())
        .await
        .with_context(|| format!("it did not end within {} s", ENDS_WITHIN.as_secs()))??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
