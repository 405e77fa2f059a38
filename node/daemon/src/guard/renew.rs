//! One request for a lease. Each has a connection of its own, so that a lost packet delays no other.

use lifeboat_protocol::leases::{Answer, List};
use tokio::io::{AsyncRead, AsyncWrite};

use super::files::Contact;
use crate::drivers::membership::{self, Connection, Endpoint, Reply, Request};

pub(crate) async fn connect(
    endpoint: &Endpoint,
    to: &Contact,
) -> Result<Connection<impl AsyncRead + AsyncWrite + Send + Unpin + use<>>, String> {
    Ok(membership::connect(endpoint, to.key, &to.addresses).await?.0)
}

pub(super) async fn ask(endpoint: &Endpoint, to: &Contact, list: List) -> Option<Answer> {
    let mut connection = connect(endpoint, to).await.ok()?;
    let reply = match connection.call(&Request::Lease(list.version)).await.ok()? {
        Reply::Lease(Answer::NeedsList) => connection.call(&Request::Promises(list)).await.ok()?,
        reply => reply,
    };
    if let Reply::Lease(answer) = reply { Some(answer) } else { None }
}
