//! Everything that a carrier knows, and what the daemon's orders do to it.
//!
//! Locks are taken in the order of the fields, and no move or link ever calls back.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use libp2p_identity::PeerId;
use thiserror::Error;
use tokio::{
    net::UnixListener,
    sync::broadcast,
    time::{Instant, sleep},
};

use crate::{
    Patience,
    clock::now_ns,
    compression::Workers,
    control::{
        AcceptMove, Channel, CloseReason, Event, LinkStatus, OpenMove, PeerStatus, Report, SetMove,
        SetShare, Status, Usage,
    },
    disk_pages::{Image, Indexes},
    endpoint,
    moves::{Move, Plan, Side, Surroundings},
    pace::{Link, Share},
    tls::Identity,
    wire::{MAX_CHANNEL_NAME, MAX_STREAMS},
};

const MAX_MOVE_ID: usize = 128;
const MAX_CHANNELS: usize = 16;
const MAX_MOVES: usize = 1024;
/// Every status lists them.
const MAX_CLOSED: usize = 32;
const EVENTS_KEPT: usize = 1024;
/// How long a closed move stays in the status: 10 min.
const KEEP_CLOSED_NS: u64 = 600_000_000_000;
/// How long the cache stays after the last incoming move is forgotten.
const CACHE_EXPIRES: Duration = Duration::from_secs(300);
/// The indexes of copied disks get this fraction of the cache's size, on top of it.
const COPIED_DISKS_DIVISOR: u64 = 8;

/// Why an order was not carried out; nothing has changed then.
#[derive(Debug, Error)]
pub(crate) enum OrderError {
    #[error("migration {0} already exists; each attempt needs its own id")]
    MoveExists(String),
    #[error("migration {0} is not open; request the status to list them")]
    NoSuchMove(String),
    #[error("the limit of {MAX_MOVES} migrations is reached; close some first")]
    TooManyMoves,
    #[error("a migration id has 1 to {MAX_MOVE_ID} bytes")]
    MoveId,
    #[error("{0} is not a peer id")]
    PeerId(String),
    #[error("a migration needs the address of the peer carrier")]
    NoAddress,
    #[error("a migration has 1 to {MAX_STREAMS} streams")]
    Streams,
    #[error("only the source decides on the number of streams")]
    NotSource,
    #[error(
        "a migration has 1 to {MAX_CHANNELS} channels with unique names of 1 to \
         {MAX_CHANNEL_NAME} bytes"
    )]
    Channels,
    #[error("cannot listen on {path}: {error}", path = path.display())]
    Listen { path: PathBuf, error: io::Error },
    #[error("cannot make a certificate: {0}")]
    Certificate(anyhow::Error),
}

/// The state of the carrier.
pub(crate) struct Carrier {
    identity: Identity,
    moves: Mutex<BTreeMap<String, Arc<Move>>>,
    links: Mutex<BTreeMap<String, Arc<Link>>>,
    received: Mutex<BTreeMap<PeerId, Arc<AtomicU64>>>,
    upstream: Mutex<Option<SocketAddr>>,
    around: Surroundings,
    indexes: Indexes,
    settings: BTreeMap<String, String>,
}

/// A control connection, for as long as it is open.
pub(crate) struct Attended(Arc<AtomicUsize>);

impl Drop for Attended {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Carrier {
    pub(crate) fn new(
        identity: Identity,
        upstream: Option<SocketAddr>,
        patience: Patience,
        settings: BTreeMap<String, String>,
    ) -> Arc<Self> {
        let around = Surroundings {
            patience,
            events: broadcast::Sender::new(EVENTS_KEPT),
            attended: Arc::default(),
            asked_ns: Arc::default(),
            startup: Arc::default(),
            cache: Arc::default(),
            offers: Arc::default(),
            copied_disks: Arc::default(),
            workers: Workers::default(),
        };
        Arc::new(Self {
            identity,
            moves: Mutex::default(),
            links: Mutex::default(),
            received: Mutex::default(),
            upstream: Mutex::new(upstream),
            around,
            indexes: Indexes::default(),
            settings,
        })
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn upstream(&self) -> Option<SocketAddr> {
        *lock(&self.upstream)
    }

    pub(crate) fn set_upstream(&self, address: Option<SocketAddr>) {
        *lock(&self.upstream) = address;
    }

    /// Notes a control connection.
    pub(crate) fn attend(&self) -> Attended {
        self.around.attended.fetch_add(1, Relaxed);
        Attended(self.around.attended.clone())
    }

    /// Notes that a daemon has asked for something: what waited for one goes on.
    pub(crate) fn asked(&self) {
        self.around.asked_ns.store(now_ns(), Relaxed);
        lock(&self.links).values().for_each(|link| link.wake());
    }

    pub(crate) fn events(&self) -> broadcast::Receiver<Event> {
        self.around.events.subscribe()
    }

    pub(crate) fn tell(&self, event: Event) {
        // Nobody has to listen.
        let _ = self.around.events.send(event);
    }

    /// A move, closed ones included.
    pub(crate) fn find(&self, move_id: &str) -> Option<Arc<Move>> {
        lock(&self.moves).get(move_id).cloned()
    }

    /// Whether there is, or just was, an accepted move from `peer`.
    pub(crate) fn expects(&self, peer: &PeerId) -> bool {
        lock(&self.moves).values().any(|mv| mv.comes_from(peer))
    }

    pub(crate) fn open_move(&self, request: OpenMove) -> Result<(), OrderError> {
        let OpenMove { move_id, link, peer_id, addresses, streams, channels, weight, compress } =
            request;
        check_channels(&channels)?;
        check_streams(streams)?;
        if addresses.is_empty() {
            return Err(OrderError::NoAddress);
        }
        let peer = parse_peer(&peer_id)?;
        let connector = self.identity.connector(peer).map_err(OrderError::Certificate)?;
        let mut moves = self.moves_with_room(&move_id)?;
        let sockets = channels.iter().map(|channel| channel.path.clone()).collect();
        let listeners = listen_all(channels)?;
        let side =
            Side::Source { link_name: link.clone(), addresses, connector, compress, sockets };
        let plan = Plan { id: move_id.clone(), peer, link: self.link(&link), weight, side };
        let mv = Move::open(plan, self.around.clone(), streams, listeners);
        moves.insert(move_id, mv);
        Ok(())
    }

    pub(crate) fn accept_move(&self, request: AcceptMove) -> Result<(), OrderError> {
        let AcceptMove { move_id, from_peer, channels } = request;
        check_channels(&channels)?;
        let peer = parse_peer(&from_peer)?;
        let mut moves = self.moves_with_room(&move_id)?;
        let channels =
            channels.into_iter().map(|channel| (channel.name.clone(), channel)).collect();
        let received = lock(&self.received).entry(peer).or_default().clone();
        let side = Side::Destination { channels, received };
        let link = Link::new(Share::EXEMPT);
        let plan = Plan { id: move_id.clone(), peer, link, weight: 1, side };
        moves.insert(move_id, Move::accept(plan, self.around.clone()));
        Ok(())
    }

    pub(crate) fn set_move(&self, request: &SetMove) -> Result<(), OrderError> {
        let open = self.find(&request.move_id).filter(|mv| mv.ended().is_none());
        let mv = open.ok_or_else(|| OrderError::NoSuchMove(request.move_id.clone()))?;
        if let Some(streams) = request.streams {
            check_streams(streams)?;
            if !mv.is_source() {
                return Err(OrderError::NotSource);
            }
            mv.set_streams(streams);
        }
        if let Some(weight) = request.weight {
            mv.set_weight(weight);
        }
        if let Some(guest) = request.guest {
            mv.set_guest(guest);
        }
        Ok(())
    }

    pub(crate) fn close_move(&self, move_id: &str) -> Result<(), OrderError> {
        let found = self.find(move_id);
        let mv = found.ok_or_else(|| OrderError::NoSuchMove(move_id.to_owned()))?;
        mv.end(CloseReason::Requested, true);
        Ok(())
    }

    pub(crate) fn set_share(&self, request: SetShare) {
        let SetShare { link, rate_bytes_per_sec, valid_until_ns } = request;
        self.link(&link).set_share(Share { rate_bytes_per_sec, valid_until_ns });
    }

    pub(crate) fn deduplicate(&self, move_id: &str) -> Result<(), OrderError> {
        let mv = self.find(move_id).ok_or_else(|| OrderError::NoSuchMove(move_id.to_owned()))?;
        mv.allow_deduplication();
        Ok(())
    }

    pub(crate) fn index_images(&self, images: Vec<Image>, limit_bytes: u64) {
        self.indexes.keep(images, limit_bytes);
    }

    pub(crate) fn supply_pages(&self, move_id: &str, images: Vec<Image>) -> Result<(), OrderError> {
        let open = self.find(move_id).filter(|mv| mv.ended().is_none());
        let mv = open.ok_or_else(|| OrderError::NoSuchMove(move_id.to_owned()))?;
        let (supply, mv) = (mv.supply.clone(), Arc::downgrade(&mv));
        self.indexes
            .supply(supply, images, move || mv.upgrade().is_some_and(|it| it.ended().is_none()));
        Ok(())
    }

    pub(crate) fn set_cache_limit(&self, bytes: u64) {
        let cache = self.around.cache.clone();
        cache.set_limit(bytes);
        self.around.copied_disks.set_limit(bytes / COPIED_DISKS_DIVISOR);
        tokio::task::spawn_blocking(move || cache.shrink_to(cache.limit_bytes()));
    }

    /// Frees unused buffers. Also empties the cache whenever no migration has come in for a while, in case no daemon does.
    pub(crate) async fn free_unused_memory(&self) {
        let mut last_incoming = Instant::now();
        loop {
            sleep(CACHE_EXPIRES / 10).await;
            crate::buffer::free_unused();
            // Closed moves count while they are remembered, so that a short one is not missed.
            if self.remembered_moves().values().any(|mv| !mv.is_source()) {
                last_incoming = Instant::now();
            } else if last_incoming.elapsed() >= CACHE_EXPIRES {
                let cache = self.around.cache.clone();
                tokio::task::spawn_blocking(move || cache.shrink_to(0));
            }
        }
    }

    pub(crate) fn report(&self) -> Report {
        let status = self.status();
        let savings = |(id, mv): (&String, &Arc<Move>)| Some((id.clone(), mv.savings()?));
        let usage = Usage {
            cache_bytes: self.around.cache.held_bytes(),
            cache_limit_bytes: self.around.cache.limit_bytes(),
            savings: lock(&self.moves).iter().filter_map(savings).collect(),
        };
        Report { status, usage }
    }

    fn status(&self) -> Status {
        let link_status = |(name, link): (&String, &Arc<Link>)| {
            let Share { rate_bytes_per_sec, valid_until_ns } = link.share();
            LinkStatus {
                link: name.clone(),
                rate_bytes_per_sec,
                valid_until_ns,
                wire_sent_bytes: link.wire_sent(),
                limited_by: link.limited_by(),
            }
        };
        let links = lock(&self.links).iter().map(link_status).collect();
        let peer_status = |(peer, bytes): (&PeerId, &Arc<AtomicU64>)| PeerStatus {
            from_peer: peer.to_string(),
            wire_received_bytes: bytes.load(Relaxed),
        };
        let received = lock(&self.received).iter().map(peer_status).collect();
        let moves = self.remembered_moves().values().map(|mv| mv.status()).collect();
        let peer_id = self.identity.peer_id().to_string();
        let settings = self.settings.clone();
        Status { peer_id, at_ns: now_ns(), settings, moves, links, received }
    }

    /// The link of this name; a new one has no share yet.
    fn link(&self, name: &str) -> Arc<Link> {
        let mut links = lock(&self.links);
        let link = links.entry(name.to_owned()).or_insert_with(|| {
            let link = Link::new(Share::NONE);
            tokio::spawn(link.clone().pace());
            link
        });
        link.clone()
    }

    /// The moves, without those that closed too long ago.
    fn remembered_moves(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Move>>> {
        let forget_before_ns = now_ns().saturating_sub(KEEP_CLOSED_NS);
        let mut moves = lock(&self.moves);
        let mut ends_ns = Vec::from_iter(moves.values().filter_map(|mv| Some(mv.ended()?.1)));
        ends_ns.sort_unstable();
        let forget_before_ns =
            forget_before_ns.max(ends_ns.into_iter().nth_back(MAX_CLOSED).unwrap_or(0));
        moves.retain(|_, mv| mv.ended().is_none_or(|(_, at_ns)| at_ns > forget_before_ns));
        moves
    }

    /// The moves, if a new one of this id may join them.
    fn moves_with_room(
        &self,
        move_id: &str,
    ) -> Result<MutexGuard<'_, BTreeMap<String, Arc<Move>>>, OrderError> {
        if move_id.is_empty() || move_id.len() > MAX_MOVE_ID {
            return Err(OrderError::MoveId);
        }
        let moves = self.remembered_moves();
        if moves.contains_key(move_id) {
            return Err(OrderError::MoveExists(move_id.to_owned()));
        }
        if moves.values().filter(|mv| mv.ended().is_none()).count() >= MAX_MOVES {
            return Err(OrderError::TooManyMoves);
        }
        Ok(moves)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

fn parse_peer(text: &str) -> Result<PeerId, OrderError> {
    text.parse().map_err(|_| OrderError::PeerId(text.to_owned()))
}

fn check_streams(streams: u16) -> Result<(), OrderError> {
    if (1..=MAX_STREAMS).contains(&streams) { Ok(()) } else { Err(OrderError::Streams) }
}

fn check_channels(channels: &[Channel]) -> Result<(), OrderError> {
    let names: BTreeSet<&str> = channels.iter().map(|channel| channel.name.as_str()).collect();
    let named = names.iter().all(|name| (1..=MAX_CHANNEL_NAME).contains(&name.len()));
    let count = (1..=MAX_CHANNELS).contains(&channels.len()) && names.len() == channels.len();
    if named && count { Ok(()) } else { Err(OrderError::Channels) }
}

/// Listens on the sockets of all channels, or of none.
fn listen_all(channels: Vec<Channel>) -> Result<Vec<(Channel, UnixListener)>, OrderError> {
    let mut listeners = Vec::new();
    let mut made: Vec<PathBuf> = Vec::new();
    for channel in channels {
        let path = channel.path.clone();
        match endpoint::listen(&channel) {
            Ok(listener) => {
                listeners.push((channel, listener));
                made.push(path);
            }
            Err(error) => {
                for path in made {
                    // What cannot be removed is replaced by the next move that wants the path.
                    let _ = endpoint::remove(&path);
                }
                return Err(OrderError::Listen { path, error });
            }
        }
    }
    Ok(listeners)
}
