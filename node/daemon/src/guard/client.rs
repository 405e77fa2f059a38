//! What the daemon and the libvirt hook ask the lease guard: one line of JSON each way.
//!
//! A guard may be of an earlier release than its clients, so these types only gain optional fields.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::Path,
    process::Stdio,
    time::Duration,
};

use lifeboat_protocol::{
    NodeId, VmId,
    leases::{Report, Wishes},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
    time::{Instant, sleep, timeout},
};

use super::files::{Contact, Files};
use crate::{
    config::{Config, failover::Watchdog},
    drivers::carrier::own_program,
    lifeline,
};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const START_WITHIN: Duration = Duration::from_secs(3);
const WITHDRAWN_WITHIN: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Answer: [`Status`].
    Orders(Box<Orders>),
    /// Answer: whether the guest may start.
    Start(VmId),
    /// A start has ended, with or without a guest.
    Stopped(VmId),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Orders {
    pub(crate) wishes: Wishes,
    pub(crate) contacts: BTreeMap<NodeId, Contact>,
    pub(crate) watchdog: Watchdog,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) report: Report,
    /// Why the host can make no promise.
    pub(crate) obstacle: Option<String>,
    /// The VMs that it has stopped since its last status.
    pub(crate) stopped: BTreeSet<VmId>,
}

async fn ask<T: DeserializeOwned>(files: &Files, request: &Request) -> io::Result<T> {
    let exchange = async {
        let (mut line, request) = (String::new(), serde_json::to_string(request)? + "\n");
        let mut stream = BufReader::new(UnixStream::connect(files.socket()).await?);
        stream.write_all(request.as_bytes()).await?;
        stream.read_line(&mut line).await?;
        Ok(serde_json::from_str(&line)?)
    };
    timeout(ANSWER_WITHIN, exchange).await?
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Starts a guard if none runs. An error says why there is no answer.
pub(crate) async fn order(config: &Config, orders: Orders) -> Result<Status, String> {
    let files = Files::new(&config.state_dir, &config.run_dir);
    let (request, log) = (Request::Orders(orders.into()), files.log());
    let failed =
        |error| format!("the lease guard does not answer ({error}); see {}", log.display());
    match ask(&files, &request).await {
        Err(error) if is_absent(&error) => {}
        answer => return answer.map_err(failed),
    }
    let mut command = own_program();
    command.arg("lease-guard").arg("--config").arg(&config.file).env_remove("NOTIFY_SOCKET");
    command.stderr(File::options().create(true).append(true).open(&log).map_err(failed)?);
    let mut child =
        command.stdin(lifeline::passed_on()).stdout(Stdio::null()).spawn().map_err(failed)?;
    let deadline = Instant::now() + START_WITHIN;
    let status = loop {
        match ask(&files, &request).await {
            Err(error) if is_absent(&error) && Instant::now() < deadline => sleep(POLL).await,
            answer => break answer.map_err(failed)?,
        }
    };
    tokio::spawn(async move {
        if let Ok(exit) = child.wait().await
            && !exit.success()
        {
            tracing::warn!("the lease guard has failed ({exit}); see {}", log.display());
        }
    });
    Ok(status)
}

/// Why a guest of the VM must not start now, if that is for lack of a lease.
pub async fn refusal([state_dir, run_dir]: [&Path; 2], vm: VmId) -> Option<String> {
    let files = Files::new(state_dir, run_dir);
    match (ask(&files, &Request::Start(vm)).await, files.holder()) {
        (Ok(true), _) => None,
        (Ok(false), _) => Some(
            "it fails over unattended, and this host has no lease for it or no watchdog; see `lifeboat failover`".into(),
        ),
        (Err(_), Ok(holder)) => holder.is_watched(vm).then(|| {
            "it fails over unattended, and the lease guard does not answer; start the lifeboat daemon".into()
        }),
        (Err(_), Err(error)) => Some(format!("it may need a lease, and lifeboat cannot read {error}")),
    }
}

/// Tells the guard that a start will bring no process any more.
pub async fn note_stop([state_dir, run_dir]: [&Path; 2], vm: VmId) {
    // Otherwise it waits for that process for two minutes.
    let _ = ask::<bool>(&Files::new(state_dir, run_dir), &Request::Stopped(vm)).await;
}

/// Ends all promises of this host, and with them the guard. No daemon may run meanwhile.
pub async fn withdraw(config: &Config) -> Result<(), String> {
    let files = Files::new(&config.state_dir, &config.run_dir);
    let holder = files.holder().map_err(|error| format!("cannot read {error}"))?;
    if holder.standing().next().is_none() && !files.socket().exists() {
        return Ok(());
    }
    let (mut wishes, deadline) = (Wishes::default(), Instant::now() + WITHDRAWN_WITHIN);
    wishes.lease = holder.timing().lease;
    let watchdog = config.failover().unwrap_or_default().watchdog;
    let orders = Orders { wishes, contacts: BTreeMap::new(), watchdog };
    while !order(config, orders.clone()).await?.report.promises.is_empty() {
        if Instant::now() >= deadline {
            return Err("neither the arbiter nor the recovering hosts answer, so VMs may still fail over unattended; \
                 start the daemon again, and restore a link or run `lifeboat unfence` for them"
                .into());
        }
        sleep(4 * POLL).await;
    }
    Ok(())
}
