//! Requests and responses between daemons, over a transport that may lose messages.
//!
//! Requests must be idempotent: one whose response was lost is served again. So a refusal is definite only if the
//! peer has acknowledged every other copy of the request as one that it did not serve.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use lifeboat_protocol::{codes::Code, time::milliseconds};
use serde_json::Value;
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    RequestError,
    frame::{Frame, WireError},
};
use crate::problem::Problem;

/// Interval between repeats of a request.
const RESEND: Duration = Duration::from_secs(1);
/// Requests in a row that a peer may ignore before it counts as silent.
const TRIES: u32 = 3;
/// How long calls to a silent peer fail at once, so that each VM does not wait for it in turn.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// Open calls per peer; well below the transport's limit, which handover messages share.
const CALLS_PER_PEER: usize = 16;
/// Rate of this host's requests. They are outside the link's shares and must not delay heartbeats.
const BYTES_PER_SEC: f64 = 128.0 * 1024.0;
/// Time left for a response to travel.
const RETURN_TRIP: Duration = Duration::from_millis(400);
/// Longest time that a peer's request is worked on.
const MAX_SERVICE: Duration = Duration::from_secs(120);

type Sender = dyn Fn(&str, Vec<u8>) + Send + Sync;

pub(super) struct Rpc {
    send: Box<Sender>,
    peers: Mutex<HashMap<String, Peer>>,
    /// Held for as long as a request takes at [`BYTES_PER_SEC`].
    pace: tokio::sync::Mutex<()>,
}

struct Peer {
    slots: Arc<Semaphore>,
    calls: HashMap<u64, Call>,
    serving: HashSet<u64>,
    frames_received: u64,
    silent_until: Option<Instant>,
}

struct Call {
    response: oneshot::Sender<Response>,
    /// Copies of the request that the peer answered with [`Frame::Working`].
    skipped: u32,
}

struct Response {
    body: Result<Value, String>,
    error: Option<WireError>,
    skipped: u32,
}

impl Response {
    /// `sent` counts the copies of the request.
    fn into_result(self, sent: u32) -> Result<Value, RequestError> {
        self.body.map_err(|sentence| {
            match self.error.map_or_else(|| RequestError::unknown(sentence), RequestError::from) {
                RequestError::Refused(problem) if sent > self.skipped.saturating_add(1) => {
                    RequestError::OutcomeUnknown(problem)
                }
                error => error,
            }
        })
    }
}

/// A request that awaits [`Rpc::respond`].
pub(super) struct Incoming {
    pub(super) id: u64,
    pub(super) deadline: Instant,
    pub(super) body: Value,
}

impl Rpc {
    pub(super) fn new(send: impl Fn(&str, Vec<u8>) + Send + Sync + 'static) -> Self {
        Self { send: Box::new(send), peers: Mutex::default(), pace: tokio::sync::Mutex::default() }
    }

    /// Asks a peer and waits for its response.
    pub(super) async fn call(
        &self,
        to: &str,
        body: Value,
        deadline: Instant,
    ) -> Result<Value, RequestError> {
        let response = timeout_at(deadline, self.repeat(to, body, deadline)).await;
        self.peer(to, |peer| peer.calls.retain(|_, call| !call.response.is_closed()));
        response.unwrap_or_else(|_| Err(silent(format!("{to} did not answer in time"))))
    }

    async fn repeat(
        &self,
        to: &str,
        body: Value,
        deadline: Instant,
    ) -> Result<Value, RequestError> {
        let _slot = self.peer(to, |peer| Arc::clone(&peer.slots)).acquire_owned().await;
        // Random, so that a response to an earlier process is not taken for this call's.
        let id = RandomState::new().hash_one(to);
        let (sender, mut response) = oneshot::channel();
        self.peer(to, |peer| peer.calls.insert(id, Call { response: sender, skipped: 0 }));
        let (mut sent, mut ignored) = (0, 0);
        while self.peer(to, |peer| peer.silent_until.is_none_or(|until| until <= Instant::now())) {
            let before = self.peer(to, |peer| peer.frames_received);
            self.send_request(to, id, body.clone(), deadline).await.map_err(|error| {
                let text = format!("cannot send the request to {to}: {error}");
                if sent == 0 { RequestError::failed(text) } else { RequestError::unknown(text) }
            })?;
            sent += 1;
            if let Ok(response) = timeout(RESEND, &mut response).await {
                return response.map_err(RequestError::unknown)?.into_result(sent);
            }
            self.peer(to, |peer| {
                ignored = if peer.frames_received == before { ignored + 1 } else { 0 };
                if ignored >= TRIES {
                    peer.silent_until = Some(Instant::now() + SILENT_FOR);
                }
            });
        }
        Err(silent(format!("{to} does not answer: it is unreachable or runs an older lifeboat")))
    }

    async fn send_request(
        &self,
        to: &str,
        id: u64,
        body: Value,
        deadline: Instant,
    ) -> std::io::Result<()> {
        let _turn = self.pace.lock().await;
        let within_ms = milliseconds(deadline - Instant::now());
        let bytes = Frame::Request { id, within_ms, body }.encode()?;
        let takes = Duration::from_secs_f64(bytes.len() as f64 / BYTES_PER_SEC);
        (self.send)(to, bytes);
        sleep(takes).await;
        Ok(())
    }

    /// Takes in a peer's message. Returns it if it is a request to serve.
    pub(super) fn receive(&self, from: &str, bytes: &[u8]) -> std::io::Result<Option<Incoming>> {
        let frame = Frame::decode(bytes)?;
        self.peer(from, |peer| {
            peer.frames_received += 1;
            peer.silent_until = None;
        });
        match frame {
            Frame::Request { id, within_ms, body } => {
                if self.peer(from, |peer| {
                    peer.serving.len() < CALLS_PER_PEER && peer.serving.insert(id)
                }) {
                    let within = Duration::from_millis(within_ms).min(MAX_SERVICE);
                    let deadline = Instant::now() + within.saturating_sub(RETURN_TRIP);
                    return Ok(Some(Incoming { id, deadline, body }));
                }
                (self.send)(from, Frame::Working { id }.encode()?);
            }
            Frame::Working { id } => self.peer(from, |peer| {
                if let Some(call) = peer.calls.get_mut(&id) {
                    call.skipped = call.skipped.saturating_add(1);
                }
            }),
            Frame::Response { id, body, error } => {
                if let Some(call) = self.peer(from, |peer| peer.calls.remove(&id)) {
                    // The caller may just have timed out.
                    let _ = call.response.send(Response { body, error, skipped: call.skipped });
                }
            }
        }
        Ok(None)
    }

    pub(super) fn respond(&self, to: &str, id: u64, body: Result<Value, RequestError>) {
        self.peer(to, |peer| peer.serving.remove(&id));
        let encode = |body| Frame::response(id, body).encode();
        let unsent = |why| RequestError::unknown(format!("the answer could not be sent: {why}"));
        if let Ok(bytes) = encode(body).or_else(|why| encode(Err(unsent(why)))) {
            (self.send)(to, bytes);
        }
    }

    fn peer<T>(&self, name: &str, with: impl FnOnce(&mut Peer) -> T) -> T {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        with(peers.entry(name.to_owned()).or_insert_with(|| Peer {
            slots: Arc::new(Semaphore::new(CALLS_PER_PEER)),
            calls: HashMap::new(),
            serving: HashSet::new(),
            frames_received: 0,
            silent_until: None,
        }))
    }
}

fn silent(text: String) -> RequestError {
    RequestError::OutcomeUnknown(Problem::new(Code::HostUnreachable, text))
}
