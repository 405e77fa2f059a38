//! Framing on the `files` channel: a 4-byte length, then JSON that holds a message or the peer's error.
//!
//! An empty frame says that the peer's work on its answer has progressed.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::{Errno, retry_on_intr},
    net::{RecvFlags, SendFlags, recv, send},
};
use serde::{Serialize, de::DeserializeOwned};

/// Room for a definition with hundreds of snapshots.
const LONGEST_MESSAGE: u32 = 16 << 20;

/// How long a peer may take to notice an error.
const DRAIN_SILENCE: Duration = Duration::from_secs(5);

pub(crate) struct FileChannel {
    stream: UnixStream,
    closed: AtomicBool,
    peer_failed: AtomicBool,
    pipelines: AtomicBool,
    /// The bytes of the empty frames that have arrived.
    progress_bytes: Arc<AtomicU64>,
    /// What has arrived while this end was sending.
    inbox: Mutex<VecDeque<u8>>,
    /// The data that may still arrive, and the reason to give beyond it.
    limit: Mutex<Option<(u64, String)>>,
}

impl FileChannel {
    pub(crate) fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            closed: AtomicBool::default(),
            peer_failed: AtomicBool::default(),
            pipelines: AtomicBool::default(),
            progress_bytes: Arc::default(),
            inbox: Mutex::default(),
            limit: Mutex::default(),
        }
    }

    /// Adds the bytes of the peer's [reports](Self::report_progress) to a counter.
    pub(crate) fn counting_progress(self, progress_bytes: Arc<AtomicU64>) -> Self {
        Self { progress_bytes, ..self }
    }

    /// Only while the peer waits for a message, and only if it knows empty frames.
    pub(crate) fn report_progress(&self) {
        // The next message reports a lost connection.
        let _ = (&self.stream).write_all(&[0; 4]);
    }

    /// Whether the peer takes further requests before its answers have been read.
    pub(crate) fn pipelines(&self) -> bool {
        self.pipelines.load(Relaxed)
    }

    pub(crate) fn set_pipelines(&self, pipelines: bool) {
        self.pipelines.store(pipelines, Relaxed);
    }

    fn inbox(&self) -> MutexGuard<'_, VecDeque<u8>> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the connection ended without a reason from the peer.
    pub(crate) fn is_lost(&self) -> bool {
        self.closed.load(Relaxed) && !self.peer_failed.load(Relaxed)
    }

    /// Whether no error so far came from the connection or the peer.
    pub(crate) fn is_intact(&self) -> bool {
        !self.closed.load(Relaxed) && !self.peer_failed.load(Relaxed)
    }

    pub(crate) fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send_frame(&Ok(message))
    }

    /// Tells the peer why this end stops.
    pub(crate) fn fail(&self, reason: &str) {
        // The connection may be what failed.
        let _ = self.send_frame::<()>(&Err(reason));
    }

    /// As [`Self::fail`], and waits until the peer has closed the channel, so that the reason reaches it.
    pub(crate) fn fail_and_drain(&self, reason: &str) {
        self.fail(reason);
        self.wait_for_close();
    }

    /// Discards what the peer still sends.
    pub(crate) fn wait_for_close(&self) {
        // It ends with an error or with silence.
        let _ = self.stream.set_read_timeout(Some(DRAIN_SILENCE));
        let _ = io::copy(&mut &self.stream, &mut io::sink());
    }

    fn send_frame<T: Serialize>(&self, frame: &Result<T, &str>) -> io::Result<()> {
        let body = serde_json::to_vec(frame)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.send_bytes(&[&length.to_be_bytes()[..], &body].concat())
    }

    pub(crate) fn send_bytes(&self, bytes: &[u8]) -> io::Result<()> {
        let written = if self.pipelines() {
            self.write_and_listen(bytes)
        } else {
            (&self.stream).write_all(bytes)
        };
        written.map_err(|_| self.closing_reason())
    }

    /// The peer may be writing too, and read nothing until it has finished.
    fn write_and_listen(&self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            match send(&self.stream, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Err(Errno::AGAIN) => {}
                written => bytes = &bytes[written?..],
            }
            if bytes.is_empty() {
                return Ok(());
            }
            retry_on_intr(|| {
                poll(&mut [PollFd::new(&self.stream, PollFlags::IN | PollFlags::OUT)], None)
            })?;
            let mut buffer = [0; 4096];
            match recv(&self.stream, &mut buffer, RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) => {}
                Ok((length @ 1.., _)) if self.inbox().len() < LONGEST_MESSAGE as usize => {
                    self.inbox().extend(&buffer[..length])
                }
                _ => return Err(closed()),
            }
        }
    }

    pub(crate) fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        let mut length = [0; 4];
        self.read(&mut length)?;
        while length == [0; 4] {
            self.progress_bytes.fetch_add(4, Relaxed);
            self.read(&mut length)?;
        }
        let length = u32::from_be_bytes(length);
        if length > LONGEST_MESSAGE {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the other host's message is too long",
            ));
        }
        let mut body = vec![0; length as usize];
        self.read(&mut body)?;
        serde_json::from_slice::<Result<T, String>>(&body)?.map_err(|reason| {
            self.peer_failed.store(true, Relaxed);
            io::Error::other(reason)
        })
    }

    /// Limits what [`Self::receive_bytes`] takes from now on.
    pub(crate) fn limit(&self, bytes: u64, reason: String) {
        *self.limit.lock().unwrap_or_else(PoisonError::into_inner) = Some((bytes, reason));
    }

    pub(crate) fn receive_bytes(&self, bytes: &mut [u8]) -> io::Result<()> {
        if let Some((left, reason)) =
            &mut *self.limit.lock().unwrap_or_else(PoisonError::into_inner)
        {
            *left = left
                .checked_sub(bytes.len() as u64)
                .ok_or_else(|| io::Error::other(reason.clone()))?;
        }
        self.read(bytes)
    }

    fn read(&self, bytes: &mut [u8]) -> io::Result<()> {
        (&mut *self.inbox()).chain(&self.stream).read_exact(bytes).map_err(|_| {
            self.closed.store(true, Relaxed);
            closed()
        })
    }

    /// Fails if the peer has closed the channel or spoken out of turn, which it does only to report an error.
    pub(crate) fn check_open(&self) -> io::Result<()> {
        match recv(&self.stream, &mut [0u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
            Err(Errno::AGAIN) if self.inbox().is_empty() => Ok(()),
            _ => Err(self.closing_reason()),
        }
    }

    fn closing_reason(&self) -> io::Error {
        self.receive::<serde::de::IgnoredAny>().err().unwrap_or_else(closed)
    }
}

impl lifeboat_replica::blocks::Channel for FileChannel {
    fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send(message)
    }

    fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        self.receive()
    }

    fn send_bytes(&self, bytes: &[u8]) -> io::Result<()> {
        self.send_bytes(bytes)
    }

    fn receive_bytes(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.receive_bytes(bytes)
    }

    fn pipelines(&self) -> bool {
        self.pipelines()
    }

    fn check_open(&self) -> io::Result<()> {
        self.check_open()
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the connection to the other host was closed")
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_sender_that_pipelines_takes_answers_while_it_writes() {
        let (near, far) = UnixStream::pair().unwrap();
        let (near, far, mut bytes) =
            (FileChannel::new(near), FileChannel::new(far), vec![1; 4 << 20]);
        near.set_pipelines(true);
        let answering = thread::spawn(move || {
            let mut bytes = vec![2; 4 << 20];
            far.send_bytes(&bytes).and_then(|()| far.receive_bytes(&mut bytes)).map(|()| bytes)
        });
        near.send_bytes(&bytes).and_then(|()| near.receive_bytes(&mut bytes)).unwrap();
        assert!(
            bytes == vec![2; 4 << 20] && answering.join().unwrap().unwrap() == vec![1; 4 << 20]
        );
    }
}
