//! A client whose peer is scripted, and writes frames as plain JSON.

use std::{path::Path, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use lifeboat_hypervisor::{HypervisorError, VmId};
use lifeboat_protocol::codes::Code;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::mpsc::unbounded_channel, time::Instant};

use super::{
    Client, Handler,
    RequestError::{self, OutcomeUnknown, Refused, Unsupported},
    body,
    frame::Frame,
};
use crate::{config::Config, drivers::policies};

pub(crate) fn config_of(name: &str, hosts: &[&str]) -> Config {
    let mut text = format!("name = '{name}'\n");
    for (host, port) in hosts.iter().zip(1..) {
        let (site, peer) = (&host[..1], libp2p::PeerId::random());
        text += &format!(
            "[[node]]\nname = '{host}'\nsite = '{site}'\npeer = '{peer}'\naddress = '127.0.0.1:{port}'\n"
        );
    }
    Config::parse(Path::new("lifeboat.toml"), &text).unwrap()
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Echo(Result<u8, u8>),
}

struct Echo;

impl Handler for Echo {
    fn serve<'a>(
        &'a self,
        _: &'a Client,
        _: &'a str,
        request: Value,
        _: Instant,
    ) -> BoxFuture<'a, Result<Value, RequestError>> {
        Box::pin(async move {
            let Request::Echo(value) = body::decode("a1", &request)?;
            body::response(value)
        })
    }
}

/// The client of a1. `peer` gets each request's number and id, and returns the frame that answers it.
fn client(peer: impl Fn(u32, u64) -> Option<Value> + Send + 'static) -> Arc<Client> {
    let (network, mut messages) = unbounded_channel();
    let send = move |_: &str, bytes: Vec<u8>| network.send(bytes).unwrap();
    let client = Client::new(Arc::new(config_of("a1", &["a1", "b1"])), Echo, send);
    let receiver = Arc::clone(&client);
    tokio::spawn(async move {
        for number in 0.. {
            let frame = Frame::decode(&messages.recv().await.unwrap()).unwrap();
            if let Frame::Request { id, .. } = frame
                && let Some(answer) = peer(number, id)
            {
                let packed = zstd::bulk::compress(answer.to_string().as_bytes(), 0).unwrap();
                receiver.receive("b1", &[&[0xf1], &packed[..]].concat()).unwrap();
            }
        }
    });
    client
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

async fn error_from(peer: impl Fn(u32, u64) -> Option<Value> + Send + 'static) -> RequestError {
    let request = json!({"standby": {"claims": {"settled": []}}});
    client(peer).call::<Vec<u8>>("b1", request, deadline()).await.unwrap_err()
}

fn response(id: u64, error: RequestError) -> Option<Value> {
    Some(json!(Frame::response(id, Err(error))))
}

fn timeout() -> HypervisorError {
    HypervisorError::Timeout { what: "define it".into(), seconds: 9 }
}

#[tokio::test]
async fn an_error_keeps_its_type_whatever_its_text_says() {
    for error in [
        RequestError::refused(Code::NoSpace, "the outcome is unknown"),
        RequestError::failed("unknown variant `claims`"),
        RequestError::failed("no VM x [host-unreachable]"),
        RequestError::no_such_request("b1"),
        timeout().into(),
    ] {
        let sent = error.clone();
        let peer = move |_, id| response(id, sent.clone());
        assert_eq!(error_from(peer).await, error);
    }
}

#[tokio::test]
async fn only_an_unknown_request_name_is_unsupported() {
    let client = client(|_, _| None);
    let call = |request| client.call::<Value>("a1", request, deadline());
    assert_eq!(call(json!({"echo": {"Ok": 1}})).await, Ok(json!({"Ok": 1})));
    for request in [json!("new"), json!({"new": 1})] {
        assert!(matches!(call(request).await, Err(Unsupported(_))));
    }
    for request in [json!("echo"), json!({"echo": {"New": 1}}), json!({}), json!(7)] {
        assert!(matches!(call(request).await, Err(Refused(_))));
    }
}

#[tokio::test]
async fn an_answer_that_is_not_understood_leaves_the_outcome_unknown() {
    let wrong_type = |_, id| Some(json!({"response": {"id": id, "body": {"Ok": "text"}}}));
    assert!(matches!(error_from(wrong_type).await, OutcomeUnknown(_)));
    let untyped = |_, id| Some(json!({"response": {"id": id, "body": {"Err": "it exists"}}}));
    assert_eq!(error_from(untyped).await, RequestError::unknown("it exists"));
    let newer = |_, id| {
        let error = json!({"kind": "postponed", "code": "new-code", "text": "later"});
        Some(json!({"response": {"id": id, "body": {"Err": ""}, "error": error}}))
    };
    assert_eq!(error_from(newer).await, RequestError::unknown("later [new-code]"));
}

#[tokio::test]
async fn a_refusal_is_definite_only_if_no_other_copy_can_have_been_served() {
    let lost = |number, id| response(id, RequestError::failed("it exists")).filter(|_| number > 0);
    assert_eq!(error_from(lost).await, RequestError::unknown("it exists"));
    let busy = move |number, id| lost(number, id).or(Some(json!({"working": {"id": id}})));
    assert_eq!(error_from(busy).await, RequestError::failed("it exists"));
}

#[tokio::test]
async fn a_policy_change_names_an_older_or_silent_host() {
    for (answers, says) in [(true, "[version-incompatible]"), (false, "stored [host-unreachable]")]
    {
        let client = client(move |_, id| {
            response(id, RequestError::no_such_request("b1")).filter(|_| answers)
        });
        let change = serde_json::from_str(r#"{"priority": 9}"#).unwrap();
        let stored = policies::change(&client, "b1", VmId([1; 16]), change, deadline()).await;
        let error = stored.unwrap_err();
        assert_eq!(matches!(error, OutcomeUnknown(_)), !answers);
        assert!(
            error.to_string().starts_with("b1") && error.to_string().ends_with(says),
            "{error}"
        );
    }
}
