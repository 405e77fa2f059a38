//! Calls to libvirt: on the pool, within a deadline, with lifeboat's errors.

use std::time::Duration;

use virt::{
    connect::Connect,
    domain::Domain,
    error::{Error, ErrorDomain, ErrorNumber},
};

use super::{
    failure::Failure,
    link::{self, Link},
    pool::Pool,
};
use crate::{HypervisorError, VmId};

/// For what libvirt answers from its own memory.
pub(crate) const QUICK: Duration = Duration::from_secs(5);
/// For what needs the guest's QEMU to act: destroying one that does not react takes 15 s alone.
pub(crate) const SLOW: Duration = Duration::from_secs(30);

/// Asks libvirt for something.
pub(crate) async fn call<T: Send + 'static>(
    link: &Link,
    pool: &Pool,
    what: &str,
    deadline: Duration,
    ask: impl FnOnce(&Connect) -> Result<T, Failure> + Send + 'static,
) -> Result<T, HypervisorError> {
    let overdue = || HypervisorError::Timeout { what: what.into(), seconds: deadline.as_secs() };
    let connection = tokio::time::timeout(deadline, link.connection())
        .await
        .map_err(|_| overdue())?
        .map_err(unreachable)?;
    let answer =
        pool.run(deadline, move || asked(&connection, ask)).await.map_err(|_| overdue())?;
    answer.map_err(|failure| told(what, failure))
}

/// As [`call_about`], over a connection of its own.
///
/// For what needs the VM's QEMU to answer. libvirtd takes only a few requests of one client at a
/// time, and does not even answer its keepalive meanwhile: a few that hang would take everything
/// else with them that goes over the same connection.
pub(crate) async fn call_apart<T: Send + 'static>(
    link: &Link,
    pool: &Pool,
    vm: VmId,
    what: &str,
    deadline: Duration,
    ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
) -> Result<Option<T>, HypervisorError> {
    call_alone(link, pool, what, deadline, move |connection| about(connection, vm, ask)).await
}

/// As [`call`], over a connection of its own.
pub(crate) async fn call_alone<T: Send + 'static>(
    link: &Link,
    pool: &Pool,
    what: &str,
    deadline: Duration,
    ask: impl FnOnce(&Connect) -> Result<T, Failure> + Send + 'static,
) -> Result<T, HypervisorError> {
    let overdue = || HypervisorError::Timeout { what: what.into(), seconds: deadline.as_secs() };
    // Where it is known to be away, nobody waits for another one.
    let up = tokio::time::timeout(deadline, link.connection()).await.map_err(|_| overdue())?;
    up.map_err(unreachable)?;
    let uri = link.uri().to_owned();
    let answer = pool.run(deadline, move || {
        let connection = link::open(&uri).map_err(|error| (error.into(), false))?;
        asked(&connection, ask)
    });
    answer.await.map_err(|_| overdue())?.map_err(|failure| told(what, failure))
}

/// The answer, or the failure and whether the connection is still alive.
fn asked<T>(
    connection: &Connect,
    ask: impl FnOnce(&Connect) -> Result<T, Failure>,
) -> Result<T, (Failure, bool)> {
    ask(connection).map_err(|failure| (failure, connection.is_alive().unwrap_or(false)))
}

fn told(what: &str, (failure, alive): (Failure, bool)) -> HypervisorError {
    match failure {
        Failure::Libvirt(error) if !alive => unreachable(error.message().to_owned()),
        failure => refused(what, failure.to_string()),
    }
}

/// Asks libvirt for something about one VM, which may be absent: then the answer is `None`.
pub(crate) async fn call_about<T: Send + 'static>(
    link: &Link,
    pool: &Pool,
    vm: VmId,
    what: &str,
    deadline: Duration,
    ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
) -> Result<Option<T>, HypervisorError> {
    call(link, pool, what, deadline, move |connection| about(connection, vm, ask)).await
}

pub(crate) fn about<T>(
    connection: &Connect,
    vm: VmId,
    ask: impl FnOnce(&Domain) -> Result<T, Failure>,
) -> Result<Option<T>, Failure> {
    let Some(domain) = find(connection, vm)? else { return Ok(None) };
    match ask(&domain) {
        Err(Failure::Libvirt(error)) if is_absent(&error) => Ok(None),
        Err(Failure::Libvirt(error)) if is_wrong_state(&error) && is_vanishing(&domain) => Ok(None),
        answer => answer.map(Some),
    }
}

/// libvirt still finds a transient domain for a moment after its guest has stopped, but has no definition of it.
fn is_vanishing(domain: &Domain) -> bool {
    let remains = || Ok(domain.is_active()? || domain.is_persistent()?);
    remains().map_or_else(|error| is_absent(&error), |remains| !remains)
}

/// The domain of this UUID, if the host has it.
pub(crate) fn find(connection: &Connect, vm: VmId) -> Result<Option<Domain>, Error> {
    match connection.lookup_domain_by_uuid_string(&vm.to_string()) {
        Ok(domain) => Ok(Some(domain)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn is_absent(error: &Error) -> bool {
    error.code() == ErrorNumber::NoDomain.into()
}

/// Whether libvirt says that what was asked does not fit the domain's present state.
pub(crate) fn is_wrong_state(error: &Error) -> bool {
    error.code() == ErrorNumber::OperationInvalid.into()
}

/// Whether QEMU or the guest agent has answered a command with an error, so that the command has had no effect.
pub(crate) fn is_declined(error: &Error) -> bool {
    // Before 11.2, libvirt has no code of its own for the agent's errors.
    error.code() == ErrorNumber::AgentCommandFailed.into()
        || error.code() == ErrorNumber::InternalError.into()
            && error.domain() == ErrorDomain::Qemu.into()
}

pub(crate) fn refused(what: &str, reason: impl Into<String>) -> HypervisorError {
    HypervisorError::Refused { what: what.into(), reason: reason.into() }
}

fn unreachable(reason: String) -> HypervisorError {
    HypervisorError::Unreachable { kind: KIND, reason }
}

pub(crate) const KIND: &str = "libvirt";
