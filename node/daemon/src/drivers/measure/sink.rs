//! The destination of a measurement: accepts one move and discards its data.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use lifeboat_carrier::AcceptMove;
use lifeboat_protocol::codes::Code;
use tokio::{io::BufReader, net::UnixListener, sync::oneshot, task::JoinHandle, time::timeout};

use super::{LONGEST, carrier_failed, channel, source::BLOCK_BYTES};
use crate::{
    config::Config,
    drivers::{carrier::CarrierLink, requests::RequestError},
};

/// Ends when the source closes the move, when it is dropped, or after [`LONGEST`].
pub(super) struct Sink {
    id: String,
    source: String,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Sink {
    pub(super) async fn open(
        config: &Config,
        carrier: CarrierLink,
        source: &str,
        id: String,
    ) -> Result<Self, RequestError> {
        let host = &config.name;
        let peer = config
            .node(source)
            .ok_or_else(|| RequestError::failed(format!("{host} does not list {source}")))?;
        let channel = channel(config, "link-in.sock");
        let path = channel.path.clone();
        let listener = listen(&path).map_err(|error| {
            let path = path.display();
            RequestError::refused(
                Code::LinkUnmeasured,
                format!("{host} cannot listen on {path} ({error}); check its run_dir"),
            )
        })?;
        let order = AcceptMove {
            move_id: id.clone(),
            from_peer: peer.peer.to_string(),
            channels: vec![channel],
        };
        let accepted = async { carrier.client()?.accept_move(order).await }.await;
        let ((stop, stopped), move_id) = (oneshot::channel(), id.clone());
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = timeout(LONGEST, discard(listener)) => {}
                _ = stopped => {}
            }
            // The next measurement replaces a socket that is left, and a carrier ends an unused move.
            let _ = fs::remove_file(path);
            let _ = async { carrier.client()?.close_move(&move_id).await }.await;
        });
        let sink = Self { id, source: source.to_owned(), stop, task };
        if let Err(error) = accepted {
            sink.close().await;
            return Err(carrier_failed(config, error));
        }
        Ok(sink)
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn source(&self) -> &str {
        &self.source
    }

    pub(super) fn is_open(&self) -> bool {
        !self.task.is_finished()
    }

    /// Returns once the socket's path is free.
    pub(super) async fn close(self) {
        drop(self.stop);
        // The task has no result.
        let _ = self.task.await;
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    // A killed daemon leaves its socket behind. If it cannot be removed, binding says why.
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn discard(listener: UnixListener) -> io::Result<u64> {
    let (stream, _) = listener.accept().await?;
    let mut stream = BufReader::with_capacity(BLOCK_BYTES, stream);
    tokio::io::copy_buf(&mut stream, &mut tokio::io::sink()).await
}
