//! `lifeboat web`: the state of the cluster as a page for a browser, to look at and no more.
//!
//! A process apart from the daemon: whatever is asked here, the daemon is asked like by any other command, and the
//! page can be on while daemons die and come back.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Json, Router,
    extract::{Request as HttpRequest, State},
    http::{StatusCode, header, uri::Authority},
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::get,
};
use serde::Serialize;
use serde_json::json;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::Mutex,
};

use super::{
    args::WebArgs,
    connect::Daemon,
    failure::Failure,
    output::{print_json_line, remark},
    status::problems,
};
use crate::api::{Report, Request, VmInfo, peer_data::FullStatus};
use crate::render::problems::with_codes;

const PAGE: &str = include_str!("page.html");
/// Nothing from elsewhere, and nobody else's frame around it.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                      connect-src 'self'; frame-ancestors 'none'";

/// How long a picture is shown to all who ask.
const SHOWN_FOR: Duration = Duration::from_millis(500);

/// What all browsers look through. The daemon is asked one thing at a time, however many look: it has a place for
/// those who give orders.
#[derive(Debug, Clone)]
struct Window {
    daemon: Daemon,
    last: Arc<Mutex<Option<(Instant, Picture)>>>,
}

/// What the page shows.
#[derive(Debug, Serialize)]
struct Picture {
    /// What is wrong, as `lifeboat status` says it.
    problems: Vec<String>,
    status: FullStatus,
    vms: Vec<VmInfo>,
    /// As `lifeboat report` shows it, if there was any evacuation.
    report: Option<Report>,
}

/// Serves the page until it is told to end.
pub(super) async fn run(daemon: Daemon, args: &WebArgs) -> Result<(), Failure> {
    let cannot = |error| {
        let listen = args.listen;
        Failure::NotDone(format!("cannot listen on {listen}: {error}; choose another --listen"))
    };
    let listener = TcpListener::bind(args.listen).await.map_err(cannot)?;
    let address = format!("http://{}/", listener.local_addr().map_err(cannot)?);
    if args.client.json {
        print_json_line(&json!({ "address": address }))?;
    } else {
        remark(&format!("The page is at {address} until this command ends (Ctrl-C)."));
    }
    let mut terminated = signal(SignalKind::terminate()).map_err(Failure::Output)?;
    let ended = async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminated.recv() => {}
        }
    };
    // What is being answered is of no use to anybody any more.
    tokio::select! {
        served = axum::serve(listener, router(daemon)) => served.map_err(Failure::Output),
        () = ended => Ok(()),
    }
}

fn router(daemon: Daemon) -> Router {
    Router::new()
        .route("/", get(async || ([(header::CONTENT_SECURITY_POLICY, POLICY)], Html(PAGE))))
        .route("/state.json", get(state))
        .layer(middleware::from_fn(refuse_names))
        .with_state(Window { daemon, last: Arc::default() })
}

async fn state(State(window): State<Window>) -> Response {
    let mut last = window.last.lock().await;
    if let Some((at, picture)) = &*last
        && at.elapsed() < SHOWN_FOR
    {
        return Json(with_codes(picture)).into_response();
    }
    match picture(&window.daemon).await {
        Ok(picture) => Json(with_codes(&last.insert((Instant::now(), picture)).1)).into_response(),
        Err(failure) => (StatusCode::SERVICE_UNAVAILABLE, failure.message()).into_response(),
    }
}

async fn picture(daemon: &Daemon) -> Result<Picture, Failure> {
    let full: FullStatus = daemon.ask(&Request::Status).await?;
    let vms = daemon.ask(&Request::Vms).await?;
    let report = match full.status.evacuations.is_empty() {
        true => None,
        false => Some(daemon.ask(&Request::Report { id: None }).await?),
    };
    Ok(Picture { problems: problems(&full.status, &full.peers), status: full, vms, report })
}

/// Lets in only who asks for an address or `localhost`: a page from elsewhere, whose name was made to mean this
/// host, must not read what is here.
async fn refuse_names(request: HttpRequest, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    if host.is_some_and(is_address) {
        return next.run(request).await;
    }
    let why = "open this page by IP address or as localhost\n";
    (StatusCode::FORBIDDEN, why).into_response()
}

fn is_address(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_matches(['[', ']']);
    name == "localhost" || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_are_let_in() {
        for good in
            ["127.0.0.1:7421", "127.0.0.1", "[::1]:7421", "[::1]", "localhost:80", "localhost"]
        {
            assert!(is_address(good), "{good}");
        }
        for bad in [
            "example.org",
            "example.org:7421",
            "localhost.example.org",
            "",
            "127.0.0.1.example.org:1",
        ] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
