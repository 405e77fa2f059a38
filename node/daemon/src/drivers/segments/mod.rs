//! Finds out whether a guest network is one Ethernet segment on two hosts. The destination listens, and has the source
//! broadcast a few frames.

mod frames;

use std::time::Duration;

use lifeboat_hypervisor::{Hypervisor, guests::Attachment, preflight::Finding};
use lifeboat_protocol::codes::Code;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::frames::Port;
use super::requests::{Client, RequestError, body::response};
use crate::legible;

/// The name that wraps a [`Request`].
pub(crate) const SERVICE: &str = "segment";
const ETHERNET_MTU: usize = 1500;
const TRIES: usize = 4;
const ARRIVES_WITHIN: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// To a destination. Response: [`Outcome`].
    Listen { source: String, theirs: Attachment, own: Attachment },
    /// To a source. Response: its MTU, and whether its bridge filters that VLAN.
    Send { own: Attachment, nonce: u64 },
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Outcome {
    source_mtu: usize,
    destination_mtu: usize,
    /// The longest payload that has arrived.
    heard: Option<usize>,
    may_be_filtered: bool,
}

fn wrapped(request: &Request) -> Value {
    serde_json::json!({ SERVICE: request })
}

pub(crate) async fn serve(
    hypervisor: &dyn Hypervisor,
    client: &Client,
    request: Request,
    deadline: Instant,
) -> Result<Value, RequestError> {
    let (Request::Listen { own, .. } | Request::Send { own, .. }) = &request;
    let guests = hypervisor
        .guests()
        .ok_or_else(|| RequestError::failed("the hypervisor has no networks"))?;
    let (device, vlan) = guests.resolve(own.clone()).await?;
    let failed = |error: std::io::Error| {
        RequestError::failed(format!("{device} on {}: {error}", client.config().name))
    };
    let port = Port::open(&device, vlan).map_err(failed)?;
    let (source, own) = match request {
        Request::Send { nonce, .. } => {
            return response(port.send(nonce).map(|()| (port.mtu, port.filters)).map_err(failed)?);
        }
        Request::Listen { source, theirs, .. } => (source, theirs),
    };
    let nonce = getrandom::u64().map_err(RequestError::failed)?;
    let (request, mut outcome) = (wrapped(&Request::Send { own, nonce }), Outcome::default());
    for _ in 0..TRIES {
        let (source_mtu, filters) = client.call(&source, &request, deadline).await?;
        sleep(ARRIVES_WITHIN).await;
        let heard = outcome.heard.max(port.longest(nonce).map_err(failed)?);
        outcome = Outcome {
            source_mtu,
            destination_mtu: port.mtu,
            heard,
            may_be_filtered: filters || port.filters,
        };
        if heard == Some(source_mtu) {
            break;
        }
    }
    response(outcome)
}

/// A warning, unless the two attachments are one segment that carries full frames.
pub(crate) async fn check(
    client: &Client,
    source: &str,
    destination: &str,
    (theirs, own): &(Attachment, Attachment),
    deadline: Instant,
) -> Option<Finding> {
    let request = wrapped(&Request::Listen {
        source: source.into(),
        theirs: theirs.clone(),
        own: own.clone(),
    });
    let outcome = client.call(destination, request, deadline).await;
    judge(
        &legible::name(&format!("{theirs} on {source} and {own} at the destination")),
        theirs.mtu.unwrap_or(ETHERNET_MTU),
        outcome,
    )
}

fn judge(both: &str, guest_mtu: usize, outcome: Result<Outcome, RequestError>) -> Option<Finding> {
    let (code, problem, fix) = match outcome {
        Err(why) => (
            Code::NetworkUnverified,
            format!("were not probed ({})", why.problem().text),
            "correct that, or declare the network in [[mapping]]",
        ),
        Ok(Outcome { heard: None, may_be_filtered: true, .. }) => (
            Code::NetworkUnverified,
            "passed no probe, which VLAN filtering may have dropped".into(),
            "run `bridge vlan add dev BRIDGE vid TAG self` on both hosts",
        ),
        Ok(Outcome { heard: None, .. }) => (
            Code::NetworkSeparate,
            "are separate networks, so its clients will not reach it there".into(),
            "join them, or list the network as `routed` or `separate` in [[mapping]] (see networks.md)",
        ),
        Ok(Outcome { source_mtu, destination_mtu, .. }) if destination_mtu < source_mtu => (
            Code::NetworkMtu,
            format!("have the MTUs {source_mtu} and {destination_mtu}"),
            "give both, and the guests, the same MTU",
        ),
        Ok(Outcome { source_mtu, heard, .. }) if heard < Some(source_mtu) => (
            Code::NetworkMtu,
            format!("are one segment, which loses frames of {source_mtu} bytes"),
            "raise the MTU between the sites, or lower that of the bridges and the guests",
        ),
        // A tunnel lowers the MTU of the bridge that it joins.
        Ok(Outcome { source_mtu, .. }) if source_mtu < guest_mtu => (
            Code::NetworkMtu,
            format!("carry frames of {source_mtu} bytes, and the guest may send {guest_mtu}"),
            "raise the MTU of each port, or set <mtu size> on the guest's interface",
        ),
        Ok(_) => return None,
    };
    Some(Finding::warning(code.name(), format!("{both} {problem}"), fix))
}
