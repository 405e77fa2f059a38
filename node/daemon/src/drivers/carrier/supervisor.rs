//! The daemon's side of the carrier: finds the one that runs, starts one if none does, reads what it
//! measures, and ends one that hangs.
//!
//! The carrier is started apart from this process and outlives it; a restarted daemon adopts it
//! with all its moves.

use std::{
    path::PathBuf,
    pin::pin,
    process::Stdio,
    sync::{
        Arc, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use lifeboat_carrier::{Client, ClientError, CloseReason, Event, MoveState, Status, Usage};
use lifeboat_protocol::{Input, MoveId};
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    time::{Instant, sleep_until},
};
use tracing::{info, warn};

use super::{
    hung::{Patience, Unanswered, answered},
    log::CarrierLog,
    process,
};
use crate::lifeline;

/// How often the carrier's counters are read. The rates that the protocol learns from are means
/// over this.
const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// The same while nothing moves. It shows that the carrier is alive.
const IDLE_SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// Pause before a carrier that could not be reached is tried again; doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// Longest pause before that.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a carrier that was started may take before its socket answers. No guest waits for it yet.
const START_WITHIN: Duration = Duration::from_secs(60);

/// What the carrier tells the daemon.
#[derive(Debug)]
pub(crate) enum CarrierNews {
    /// It answers (again).
    Up,
    /// It does not answer any more.
    Down(Loss),
    /// It could not be started, and why; told once until it could.
    NotStarted(String),
    /// Its counters, four times a second while anything moves.
    Status(Box<Status>, Usage),
    /// The same, asked for at the end of a migration.
    LastCount(MoveId, Box<Status>, Usage),
    /// An input that has waited for those.
    Deferred(Box<Input>),
    /// A move ended at its own will.
    Closed {
        /// Which.
        id: String,
        /// Why.
        reason: String,
    },
    /// A node without an accepted move dialled in.
    Stranger {
        /// Its key.
        peer: String,
        /// Its address.
        address: String,
    },
}

/// How a carrier was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// It has ended, and every move that it had with it.
    Died,
    /// It hung, and this daemon has ended it.
    Ended,
    /// It hangs, and cannot be ended. Its moves go on if it speaks again.
    Silent,
}

impl Loss {
    /// What happened, and what becomes of its moves.
    pub(super) fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Died => (
                "the local carrier died",
                "the local carrier died, and its migrations restart with a new one",
            ),
            Self::Ended => (
                "the local carrier hung and was killed",
                "the local carrier hung and was killed, and its migrations restart with a \
                 new one",
            ),
            Self::Silent => (
                "the local carrier does not answer",
                "the local carrier hangs and cannot be killed, so its migrations wait \
                 until it recovers or exits",
            ),
        }
    }
}

/// A handle to whichever carrier runs now.
#[derive(Clone, Default)]
pub(crate) struct CarrierLink {
    client: Arc<RwLock<Option<Arc<Client>>>>,
    is_last: Arc<AtomicBool>,
}

impl CarrierLink {
    /// The connection, if there is one.
    pub(crate) fn client(&self) -> Result<Arc<Client>, ClientError> {
        let client = self.client.read().expect("nothing panics under this lock");
        client.clone().ok_or(ClientError::Disconnected)
    }

    /// Starts no other carrier from now on: one that was told to end together with the daemon must not be
    /// started again.
    pub(super) fn start_no_other(&self) {
        self.is_last.store(true, Relaxed);
    }

    fn set(&self, client: Option<Arc<Client>>) {
        *self.client.write().expect("nothing panics under this lock") = client;
    }
}

/// How to reach or start the carrier of this host.
pub(super) struct Supervisor {
    pub(super) config_file: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) log: PathBuf,
    pub(super) upstream: std::net::SocketAddr,
    pub(super) link: CarrierLink,
    pub(super) news: UnboundedSender<CarrierNews>,
    pub(super) patience: Patience,
    /// Whether this host has a migration, which the carrier may not know of yet.
    pub(super) is_busy: watch::Receiver<bool>,
}

impl Supervisor {
    /// Keeps a carrier running and connected, for ever.
    pub(super) async fn run(self) {
        let mut pause = RETRY_MIN;
        let mut told = false;
        loop {
            match Client::connect(&self.socket).await {
                Ok(client) => {
                    (pause, told) = (RETRY_MIN, false);
                    let client = Arc::new(client);
                    let loss = match self.attend(&client).await {
                        Unanswered::Hangs => end(&client).await,
                        Unanswered::Failed(reason) => {
                            warn!(%reason, "lost the carrier; reconnecting or restarting it");
                            Loss::Died
                        }
                    };
                    self.link.set(None);
                    // The daemon may have stopped listening: then this task ends with it.
                    let _ = self.news.send(CarrierNews::Down(loss));
                }
                Err(_) if self.link.is_last.load(Relaxed) => std::future::pending().await,
                Err(_) => match self.start().await {
                    Ok(()) => continue,
                    Err(reason) if !told => {
                        told = true;
                        let _ = self.news.send(CarrierNews::NotStarted(reason));
                    }
                    Err(_) => {}
                },
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    async fn start(&self) -> Result<(), String> {
        let log = CarrierLog::begin(&self.log)
            .map_err(|error| format!("cannot write {}: {error}", self.log.display()))?;
        let started = log.stderr().and_then(|stderr| {
            let mut command = own_program();
            command.arg("carrier").arg("--config").arg(&self.config_file);
            // A group of its own: what stops the daemon does not stop the carrier.
            command.process_group(0).stdin(lifeline::passed_on()).stdout(Stdio::null());
            command.stderr(stderr);
            command.spawn()
        });
        let mut child = started.map_err(|error| error.to_string())?;
        info!(pid = child.id(), "started the carrier");
        let deadline = Instant::now() + START_WITHIN;
        while Client::connect(&self.socket).await.is_err() {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(format!("{status}; {}", log.said()));
            }
            if Instant::now() >= deadline {
                // Left running, it would compete with the next one for the socket and the port.
                let _ = child.start_kill();
                return Err(format!(
                    "no answer within {} s; {}",
                    START_WITHIN.as_secs(),
                    log.said()
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tokio::spawn(async move {
            if let Ok(status) = child.wait().await {
                info!(%status, "the carrier exited");
            }
        });
        Ok(())
    }

    async fn attend(&self, client: &Arc<Client>) -> Unanswered {
        let prepare = || async {
            client.set_upstream(Some(self.upstream)).await?;
            client.subscribe().await
        };
        let has_event = AtomicBool::new(false);
        let mut events = match answered(&self.patience, client.process(), &has_event, prepare).await
        {
            Ok(events) => events,
            Err(reason) => return reason,
        };
        self.link.set(Some(client.clone()));
        let _ = self.news.send(CarrierNews::Up);
        let (mut is_busy, mut due, mut is_idle) = (self.is_busy.clone(), Instant::now(), false);
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Some(event) => self.tell(event),
                    None => return Unanswered::Failed(ClientError::Disconnected),
                },
                Ok(()) = is_busy.changed() => {}
                () = sleep_until(due) => {
                    let asked = Instant::now();
                    let ask = || client.status_and_usage();
                    let sample = answered(&self.patience, client.process(), &has_event, ask);
                    let mut sample = pin!(sample);
                    // They may be newer than the sample, so they follow it.
                    let mut later = Vec::new();
                    let sample = loop {
                        tokio::select! {
                            sample = &mut sample => break sample,
                            Some(event) = events.next() => {
                                has_event.store(true, Relaxed);
                                later.push(event);
                            }
                        }
                    };
                    let (status, usage) = match sample {
                        Ok(sample) => sample,
                        Err(reason) => return reason,
                    };
                    is_idle = status.moves.is_empty() && !*is_busy.borrow();
                    due = asked + if is_idle { IDLE_SAMPLE_EVERY } else { SAMPLE_EVERY };
                    let _ = self.news.send(CarrierNews::Status(Box::new(status), usage));
                    later.into_iter().for_each(|event| self.tell(event));
                    continue;
                }
            }
            // The next rate must not be a mean over the idle time.
            if std::mem::take(&mut is_idle) {
                due = Instant::now();
            }
        }
    }

    fn tell(&self, event: Event) {
        let news = match event {
            Event::MoveClosed { reason: CloseReason::Requested, .. } => return,
            Event::MoveClosed { move_id, reason } => {
                CarrierNews::Closed { id: move_id, reason: explained(reason).to_owned() }
            }
            Event::Stranger { peer_id, address } => {
                CarrierNews::Stranger { peer: peer_id, address: address.to_string() }
            }
            Event::MoveState { .. } | Event::Drained { .. } | Event::Missed { .. } => return,
        };
        let _ = self.news.send(news);
    }
}

/// A command that runs this program, even after an upgrade has replaced its file.
pub(crate) fn own_program() -> tokio::process::Command {
    // The real path is preferred because the process is named after it.
    if let Ok(path) = std::env::current_exe()
        && path.exists()
    {
        return tokio::process::Command::new(path);
    }
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0(std::env::args_os().next().unwrap_or_default());
    command
}

/// Ends a carrier that hangs, and waits until it has ended: the hypervisors' sockets close with it, and
/// their guests run on here.
async fn end(client: &Client) -> Loss {
    warn!(pid = client.process(), "the carrier does not answer; killing it");
    if let Err(reason) = process::kill(client.process()) {
        warn!(reason, "cannot kill the carrier");
        return Loss::Silent;
    }
    match client.status().await {
        Err(ClientError::Late) => {
            warn!(pid = client.process(), "the carrier was killed but has not exited");
            Loss::Silent
        }
        // Its end of the connection went with it.
        _ => Loss::Ended,
    }
}

/// Whether the carrier still works for a move.
pub(super) fn is_open(state: MoveState) -> bool {
    !matches!(state, MoveState::Closed { .. })
}

fn explained(reason: CloseReason) -> &'static str {
    match reason {
        CloseReason::Requested => "closed locally",
        CloseReason::RequestedByPeer => "closed by the peer",
        CloseReason::SilentWhilePaused => "the peer timed out during the switchover",
        CloseReason::SilentAtStart => "the peer timed out at the start of the transfer",
        CloseReason::SilentUnattended => "the peer timed out while the local daemon was down",
        CloseReason::NoShareWhilePaused => "no bandwidth was granted during a possible switchover",
        CloseReason::SilentTooLong => "the peer timed out",
        CloseReason::PeerGone => "the peer carrier went away",
        CloseReason::PeerLostState => "the peer carrier restarted and lost the migration",
        CloseReason::Refused => "the peer carrier did not expect the migration",
        CloseReason::Idle => "the connection was never used",
        CloseReason::Protocol => "the peer carrier violated the protocol",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_of_a_carrier_that_may_speak_again_moves_are_said_to_go_on() {
        for loss in [Loss::Died, Loss::Ended, Loss::Silent] {
            let (_, text) = loss.words();
            assert_eq!(text.contains("until it recovers"), loss == Loss::Silent, "{text}");
        }
    }
}
