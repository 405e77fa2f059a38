//! Requests and responses between daemons, over a transport that may lose messages.
//!
//! Requests must be idempotent: one whose response was lost is served again.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use lifeboat_protocol::time::milliseconds;
use serde_json::Value;
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::frame::Frame;
use crate::legible;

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
    calls: HashMap<u64, oneshot::Sender<Result<Value, String>>>,
    serving: HashSet<u64>,
    frames_received: u64,
    silent_until: Option<Instant>,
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
    ) -> Result<Value, String> {
        self.exchange(to, body, deadline).await?
    }

    /// As [`Self::call`]. The outer error means that no response came, so the peer may have acted or not.
    pub(super) async fn exchange(
        &self,
        to: &str,
        body: Value,
        deadline: Instant,
    ) -> Result<Result<Value, String>, String> {
        let response = timeout_at(deadline, self.repeat(to, body, deadline)).await;
        self.peer(to, |peer| peer.calls.retain(|_, call| !call.is_closed()));
        response.unwrap_or_else(|_| Err(format!("{to} did not answer in time")))
    }

    async fn repeat(
        &self,
        to: &str,
        body: Value,
        deadline: Instant,
    ) -> Result<Result<Value, String>, String> {
        let _slot = self.peer(to, |peer| Arc::clone(&peer.slots)).acquire_owned().await;
        // Random, so that a response to an earlier process is not taken for this call's.
        let id = RandomState::new().hash_one(to);
        let (sender, mut response) = oneshot::channel();
        self.peer(to, |peer| peer.calls.insert(id, sender));
        let mut ignored = 0;
        while self.peer(to, |peer| peer.silent_until.is_none_or(|until| until <= Instant::now())) {
            let before = self.peer(to, |peer| peer.frames_received);
            self.send_request(to, id, body.clone(), deadline).await?;
            if let Ok(response) = timeout(RESEND, &mut response).await {
                return response.map_err(|error| error.to_string());
            }
            self.peer(to, |peer| {
                ignored = if peer.frames_received == before { ignored + 1 } else { 0 };
                if ignored >= TRIES {
                    peer.silent_until = Some(Instant::now() + SILENT_FOR);
                }
            });
        }
        Err(format!("{to} does not answer checks: it is unreachable or runs an older lifeboat"))
    }

    async fn send_request(
        &self,
        to: &str,
        id: u64,
        body: Value,
        deadline: Instant,
    ) -> Result<(), String> {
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
                (self.send)(from, Frame::Working { id }.encode().map_err(std::io::Error::other)?);
            }
            Frame::Working { .. } => {}
            Frame::Response { id, body } => {
                if let Some(call) = self.peer(from, |peer| peer.calls.remove(&id)) {
                    // The caller may just have timed out.
                    let _ = call.send(body.map_err(|why| legible::name(&why)));
                }
            }
        }
        Ok(None)
    }

    pub(super) fn respond(&self, to: &str, id: u64, body: Result<Value, String>) {
        self.peer(to, |peer| peer.serving.remove(&id));
        let encode = |body| Frame::Response { id, body }.encode();
        if let Ok(bytes) = encode(body).or_else(|why| encode(Err(why))) {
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
