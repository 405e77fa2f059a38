//! What replication, recovery and the kept definitions have in common: this host's drivers, and the requests that hosts
//! send each other.

pub(crate) mod files;
mod local;
mod request;
pub(crate) mod snapshot;

use std::time::Duration;

use futures::future::BoxFuture;
use lifeboat_hypervisor::HypervisorError;
use lifeboat_protocol::codes::Code;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

pub(crate) use self::{
    local::Local,
    request::{MeetingStep, PointRequest, Report, Request, Status},
};
use super::requests::{Client, RequestError};
use crate::problem::Problem;

/// The name that wraps a [`Request`].
pub(crate) const SERVICE: &str = "standby";
/// Interval of the driver's upkeep.
pub(crate) const UPKEEP: Duration = Duration::from_secs(3);
/// How long a host may take for a request that does not wait for storage.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How long it may take for one that does.
pub(crate) const WORK_WITHIN: Duration = Duration::from_secs(90);

/// A request as it is sent and signed.
pub(crate) fn wrapped(request: Request) -> Value {
    json!({ SERVICE: request })
}

/// Asks a host, which may be this one.
///
/// The future is boxed because serving a request may ask in turn.
pub(crate) fn ask<'a, T: DeserializeOwned + 'a>(
    client: &'a Client,
    host: &'a str,
    request: Request,
    within: Duration,
) -> BoxFuture<'a, Result<T, RequestError>> {
    let answer = client.call(host, wrapped(request), Instant::now() + within);
    Box::pin(async { answer.await.map_err(RequestError::with_default_advice) })
}

/// The refusal of a host whose hypervisor keeps no replicas.
pub(crate) fn unsupported() -> RequestError {
    let text = "replicas and recovery need the libvirt hypervisor";
    RequestError::Unsupported(Problem::new(Code::RequestRefused, text))
}

/// Without the words that blame the hypervisor for the driver's own refusals.
pub(crate) fn reason(error: HypervisorError) -> String {
    match error {
        HypervisorError::Refused { reason, .. } => reason,
        other => other.to_string(),
    }
}
