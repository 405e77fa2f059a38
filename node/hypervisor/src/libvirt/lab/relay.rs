//! A carrier's stand-in: joins sockets of two hosts, at a set rate, and can fall silent or be cut.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::{OwnedRwLockWriteGuard, RwLock},
    task::JoinSet,
    time::sleep,
};

use crate::Channel;

const CHUNK: usize = 64 * 1024;
/// Far less than a guest's memory, and far more than libvirt's own connection carries.
const STALLS_AFTER: usize = 16 << 20;

/// Joins channels until it is dropped; then all its connections are closed.
pub(super) struct Relay {
    tasks: JoinSet<io::Result<()>>,
    /// One of each channel, read by whoever passes its bytes on.
    lines: BTreeMap<String, Line>,
    stall: Option<OwnedRwLockWriteGuard<()>>,
}

type Line = Arc<RwLock<()>>;

/// How the bytes of one channel pass.
#[derive(Clone)]
struct Flow {
    bytes_per_second: usize,
    line: Line,
    /// Read before each byte after the first [`STALLS_AFTER`].
    rest: Line,
}

impl Relay {
    /// Listens on each channel of `source`, for its namesake among `destination`.
    pub(super) fn start(
        source: &[Channel],
        destination: &[Channel],
        bytes_per_second: usize,
    ) -> io::Result<Self> {
        let mut relay = Self::stalling(source, destination, bytes_per_second)?;
        relay.go_on();
        Ok(relay)
    }

    /// The same, but no connection passes more than [`STALLS_AFTER`] bytes until [`Self::go_on`], so no migration ends.
    pub(super) fn stalling(
        source: &[Channel],
        destination: &[Channel],
        bytes_per_second: usize,
    ) -> io::Result<Self> {
        let (mut tasks, mut lines, rest) = (JoinSet::new(), BTreeMap::new(), Line::default());
        let stall = Arc::clone(&rest).try_write_owned().ok();
        for channel in source {
            let far = destination
                .iter()
                .find(|far| far.name == channel.name)
                .ok_or_else(|| io::Error::other("the destination lacks a channel"))?;
            let listener = listen(&channel.path)?;
            let line = Line::default();
            lines.insert(channel.name.clone(), Arc::clone(&line));
            let flow = Flow { bytes_per_second, line, rest: Arc::clone(&rest) };
            tasks.spawn(serve(listener, far.path.clone(), flow));
        }
        Ok(Self { tasks, lines, stall })
    }

    pub(super) fn go_on(&mut self) {
        self.stall = None;
    }

    /// Listens on each channel, takes connections, and never says anything.
    pub(super) fn silent(source: &[Channel]) -> io::Result<Self> {
        let mut tasks = JoinSet::new();
        for channel in source {
            let listener = listen(&channel.path)?;
            tasks.spawn(async move {
                let mut connections = Vec::new();
                loop {
                    connections.push(listener.accept().await?);
                }
            });
        }
        Ok(Self { tasks, lines: BTreeMap::new(), stall: None })
    }

    /// Passes nothing of a channel on until what it returns is dropped.
    pub(super) async fn outage(&self, channel: &str) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.lines[channel]).write_owned().await
    }

    /// Closes everything at once, as a carrier does that gives up.
    pub(super) fn cut(self) {
        drop(self.tasks);
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    UnixListener::bind(path)
}

async fn serve(listener: UnixListener, far: PathBuf, flow: Flow) -> io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        let (near, _) = listener.accept().await?;
        connections.spawn(join(near, far.clone(), flow.clone()));
    }
}

async fn join(near: UnixStream, far: PathBuf, flow: Flow) -> io::Result<()> {
    let far = UnixStream::connect(far).await?;
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    tokio::try_join!(pump(near_read, far_write, &flow), pump(far_read, near_write, &flow))?;
    Ok(())
}

async fn pump(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    flow: &Flow,
) -> io::Result<()> {
    let (mut buffer, mut passed) = (vec![0; CHUNK], 0);
    loop {
        let size = from.read(&mut buffer).await?;
        passed += size;
        if passed > STALLS_AFTER {
            drop(flow.rest.read().await);
        }
        let passing = flow.line.read().await;
        if size == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..size]).await?;
        drop(passing);
        sleep(Duration::from_secs_f64(size as f64 / flow.bytes_per_second as f64)).await;
    }
}
