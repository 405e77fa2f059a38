//! Stands between a source host and this host's libvirt, and passes only the calls of one accepted migration.

use std::{
    io::{self, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    sync::Mutex,
    thread,
};

use super::{
    permit::Permit,
    rpc::{self, Call},
};
use crate::{
    VmId,
    libvirt::{
        api::{failure::Failure, sockets},
        config::LibvirtConfig,
        support::lock,
    },
};

/// Serves a source's connection to libvirt until either end closes it. A refused call gets an error and ends it.
///
/// # Errors
///
/// If libvirt cannot be reached, or a call was refused.
pub fn filter_migration(config: &LibvirtConfig, vm: VmId, source: &UnixStream) -> io::Result<()> {
    let permit = match Permit::read(&config.run_directory, vm) {
        Ok(permit) => permit,
        Err(why) => return deny(source, &rpc::read(source)?, &why),
    };
    let libvirt = UnixStream::connect(sockets::daemon_socket(&config.socket))?;
    let writer = Mutex::new(source);
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || {
            while rpc::read(&libvirt).and_then(|reply| lock(&writer).write_all(&reply)).is_ok() {}
            source.shutdown(Shutdown::Both)
        })?;
        // Tells libvirt's hook that the guest which arrives now is not an administrator's.
        let mut _mark = None;
        let result = std::iter::from_fn(|| rpc::read(source).ok()).try_for_each(|message| {
            if matches!(rpc::decode(&message), Ok(Call::Prepare(_))) {
                _mark = Some(Permit::mark_in_use(&config.run_directory, vm)?);
            }
            match check(&permit, &message) {
                Ok(()) => (&libvirt).write_all(&message),
                Err(why) => deny(&lock(&writer), &message, &why),
            }
        });
        result.and(libvirt.shutdown(Shutdown::Both))
    })
}

fn deny(mut source: &UnixStream, message: &[u8], why: &Failure) -> io::Result<()> {
    let why = format!("refused by the destination: {why}");
    source.write_all(&rpc::denial(message, &why))?;
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

pub(crate) fn check(permit: &Permit, message: &[u8]) -> Result<(), Failure> {
    match rpc::decode(message)? {
        Call::Housekeeping | Call::Open { uri: "qemu:///system" } => Ok(()),
        // Another URI could have libvirt connect onwards, or run a program.
        Call::Open { uri } => {
            Err(Failure::Refused(format!("the URI {uri:?} is not qemu:///system")))
        }
        Call::Prepare(call) => permit.check_prepare(&call),
        Call::Finish(call) => permit.check_finish(&call),
    }
}
