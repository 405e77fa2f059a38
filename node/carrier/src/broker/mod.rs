//! Lets the carrier run without root. A second process, the broker, keeps root and opens sockets and images for it.
//!
//! Invariant: the broker trusts nothing that the carrier says. It opens only what is in the directories of its
//! [`Limits`], to which the carrier cannot write, and never hands out a connection to libvirt itself.

mod message;
mod server;

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    process::Command,
    sync::OnceLock,
    thread,
};

use nix::unistd::{User, setgid, setgroups, setuid};

pub(crate) use self::message::Request;
pub use self::server::{Limits, serve};

/// The first of these users that exists runs the carrier.
const USERS: [&str; 2] = ["lifeboat-carrier", "nobody"];

/// A process has one user, and so one broker.
static BROKER: OnceLock<OwnedFd> = OnceLock::new();

/// Starts the broker, which must call [`serve`], and gives up root for good.
pub(crate) fn start(mut broker: Command) -> io::Result<()> {
    let user = USERS.iter().find_map(|name| User::from_name(name).ok()?);
    let user =
        user.ok_or_else(|| io::Error::other(format!("create the system user {}", USERS[0])))?;
    let (own, theirs) = message::pair()?;
    let mut child = broker.stdin(theirs).spawn()?;
    BROKER.get_or_init(|| own);
    thread::Builder::new().name("await-broker".into()).spawn(move || {
        tracing::error!(status = ?child.wait(), "the socket broker has exited; the daemon starts a new carrier");
        while crate::is_in_use() {
            thread::sleep(std::time::Duration::from_millis(100));
        }
        std::process::exit(1);
    })?;
    Ok(setgroups(&[]).and_then(|()| setgid(user.gid)).and_then(|()| setuid(user.uid))?)
}

/// Carries out a request through the broker, or in this process if there is none. It blocks.
pub(crate) fn call(request: &Request) -> io::Result<Option<OwnedFd>> {
    let Some(broker) = BROKER.get() else { return server::carry_out(request) };
    // Each request has its own way back, so that hung storage holds up no other.
    let (own, theirs) = message::pair()?;
    message::send(broker, request, Some(theirs.as_fd()))?;
    drop(theirs);
    let (result, descriptor): (Result<(), String>, _) = message::receive(&own)?;
    result.map(|()| descriptor).map_err(io::Error::other)
}

/// The same for a request that opens something.
pub(crate) fn open<T: From<OwnedFd>>(request: &Request) -> io::Result<T> {
    call(request)?.map(T::from).ok_or_else(|| io::Error::other("the broker sent no descriptor"))
}
