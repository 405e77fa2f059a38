//! The broker's end.

use std::{
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use tracing::warn;

use super::message::{self, Request};
use crate::{endpoint, membership, socket::remove_socket};

/// What a carrier may have opened.
#[derive(Debug)]
pub struct Limits {
    members: PathBuf,
    sockets: Vec<PathBuf>,
    images: PathBuf,
}

impl Limits {
    /// `sockets` are the directories of the migrations' sockets. `images` has a link to each image that may be read.
    pub fn new(control_socket: &Path, sockets: Vec<PathBuf>, images: PathBuf) -> Self {
        Self { members: membership::socket(control_socket), sockets, images }
    }

    fn check(&self, request: &Request) -> io::Result<()> {
        let is_in = |path: &Path, directory: &Path| {
            path.file_name().is_some() && path.parent() == Some(directory)
        };
        let is_socket = |path: &Path| self.sockets.iter().any(|directory| is_in(path, directory));
        let is_allowed = match request {
            Request::Listen(channel) | Request::Connect { channel, .. } => is_socket(&channel.path),
            Request::Remove(path) | Request::CheckUser(path, _) => is_socket(path),
            Request::Members(path) => *path == self.members,
            Request::Read(image) => is_in(image.path(), &self.images),
        };
        if is_allowed {
            Ok(())
        } else {
            Err(io::Error::other("the carrier may not open this path"))
        }
    }
}

/// Serves the carrier on standard input until that exits. `libvirt` serves a connection of the migration with this id.
pub fn serve(
    limits: Limits,
    libvirt: impl Fn(&str, &UnixStream) -> io::Result<()> + Send + Sync + 'static,
) {
    let shared = Arc::new((limits, libvirt));
    while let Ok((request, reply)) = message::receive::<Request>(io::stdin()) {
        let (Some(reply), shared) = (reply, Arc::clone(&shared)) else { continue };
        let work = move || {
            if let Err(error) = answer(&shared.0, &shared.1, &request, &reply) {
                warn!(?request, %error, "a local connection has failed");
            }
        };
        if let Err(error) = thread::Builder::new().spawn(work) {
            warn!(%error, "cannot serve the carrier");
        }
    }
}

fn answer(
    limits: &Limits,
    libvirt: impl Fn(&str, &UnixStream) -> io::Result<()>,
    request: &Request,
    reply: &OwnedFd,
) -> io::Result<()> {
    let respond = |result: io::Result<Option<OwnedFd>>| match result {
        Ok(opened) => message::send(reply, &Ok::<(), String>(()), opened.as_ref().map(AsFd::as_fd)),
        Err(error) => message::send(reply, &Err::<(), String>(error.to_string()), None),
    };
    match request {
        Request::Connect { move_id, channel } if channel.name == "libvirt" => {
            let (own, theirs) = UnixStream::pair()?;
            respond(Ok(Some(theirs.into())))?;
            let _in_use = crate::in_use::Use::begin();
            libvirt(move_id, &own)
        }
        // The channel's name must not decide whether a link is followed.
        Request::Connect { channel, .. } => respond(
            limits
                .check(request)
                .and_then(|()| endpoint::connect_exactly(&channel.path))
                .map(|it| Some(it.into())),
        ),
        _ => respond(limits.check(request).and_then(|()| carry_out(request))),
    }
}

pub(super) fn carry_out(request: &Request) -> io::Result<Option<OwnedFd>> {
    Ok(Some(match request {
        Request::Remove(path) => return remove_socket(path).map(|()| None),
        Request::CheckUser(path, user) => return endpoint::check_user(*user, path).map(|()| None),
        Request::Listen(channel) => endpoint::bind(channel)?.into(),
        Request::Connect { channel, .. } => endpoint::dial(channel)?.into(),
        Request::Members(path) => endpoint::connect_at_once(path)?.into(),
        Request::Read(image) => image.open()?,
    }))
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::{fs::symlink, net::UnixListener},
    };

    use super::*;
    use crate::{Channel, Image};

    #[test]
    fn only_what_the_daemon_has_placed_is_opened() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        ["moves", "images"].iter().for_each(|name| fs::create_dir(at(name)).unwrap());
        let _listeners = ["moves/own", "other"].map(|name| UnixListener::bind(at(name)).unwrap());
        fs::write(at("disk"), "").unwrap();
        symlink(at("disk"), at("images/disk")).unwrap();
        symlink(at("other"), at("moves/link")).unwrap();
        let limits = Limits::new(&at("carrier.sock"), vec![at("moves")], at("images"));
        let connect = |path| Request::Connect {
            move_id: String::new(),
            channel: Channel { name: "files".into(), path: at(path) },
        };
        let read = |path| Request::Read(Image::new(at(path), false));
        for (request, is_allowed) in [
            (connect("moves/own"), true),
            (read("images/disk"), true),
            (connect("other"), false),
            (connect("moves/link"), false),
            (connect("moves/../other"), false),
            (read("disk"), false),
            (read("images/../disk"), false),
            (Request::Members(at("other")), false),
            (Request::Remove(at("other")), false),
        ] {
            let (own, theirs) = message::pair().unwrap();
            answer(&limits, |_, _| unreachable!(), &request, &theirs).unwrap();
            let (result, opened): (Result<(), String>, _) = message::receive(own).unwrap();
            assert_eq!((result.is_ok(), opened.is_some()), (is_allowed, is_allowed), "{request:?}");
        }
    }
}
