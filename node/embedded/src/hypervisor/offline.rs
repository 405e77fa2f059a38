//! Sends a shut-off VM, which is only its definition.

use std::{
    io::{self, Write},
    os::unix::net::UnixStream,
    path::Path,
    sync::Arc,
};

use super::{
    Uuid,
    host::Host,
    protocol::Definition,
    wire::{self, Header, Reply},
};
use crate::control::Refusal;

/// Returns once the transfer is accepted. Its outcome comes as an event.
pub(super) fn start(host: &Arc<Host>, vm: Uuid, path: &Path) -> Result<(), Refusal> {
    let failed = |reason: io::Error| {
        Refusal::refused(format!("cannot connect to {}: {reason}", path.display()))
    };
    let stream = UnixStream::connect(path).map_err(failed)?;
    let (definition, host) =
        (host.begin_offline(&vm, stream.try_clone().map_err(failed)?)?, Arc::clone(host));
    std::thread::spawn(move || {
        host.end_offline(&vm, send(stream, definition).err().map(|it| it.to_string()))
    });
    Ok(())
}

fn send(mut stream: UnixStream, definition: Definition) -> io::Result<()> {
    stream.write_all(wire::OFFLINE_MAGIC)?;
    wire::put_json(&mut stream, &Header { definition })?;
    match wire::get_json(&mut stream)? {
        Reply::Arrived => Ok(()),
        Reply::Failed(reason) => Err(io::Error::other(reason)),
    }
}
