//! The dashboard: served by `lifeboat web` and `demo --web`, and written to a file by `report --html`.
//!
//! It is a client of the daemon like any other command, so it stays up while the daemon restarts.
//!
//! Invariant: it sends the daemon only requests that the read-only socket accepts.

mod ages;
mod details;
mod history;
mod html;
mod present;
mod readiness;
mod replicas;
mod snapshot;
mod state;

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};

use axum::{
    Router,
    body::Bytes,
    extract::{Path as UrlPath, RawQuery, Request as HttpRequest, State},
    http::{StatusCode, header, uri::Authority},
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::get,
};
use serde_json::json;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

use super::{
    args::WebArgs,
    connect::Daemon,
    failure::Failure,
    output::{print_json_line, remark},
};
use crate::{problem::Problem, render::problems::with_codes};
use details::Part;
use snapshot::Snapshot;
use state::Shared;

/// JSON, or why there is none now.
type Answer = Result<Bytes, Problem>;

/// A bound port.
pub(super) struct Server {
    listener: TcpListener,
    pub(super) url: String,
}

impl Server {
    /// `flag`: the option that chooses the address.
    pub(super) async fn bind(address: SocketAddr, flag: &str) -> Result<Self, Failure> {
        let cannot = |error| {
            Failure::other(format!("cannot listen on {address}: {error}; choose another {flag}"))
        };
        let listener = TcpListener::bind(address).await.map_err(cannot)?;
        Ok(Self { url: format!("http://{}/", listener.local_addr().map_err(cannot)?), listener })
    }

    /// Serves the daemon's view until the future is dropped.
    pub(super) async fn serve(self, daemon: Daemon) -> Result<(), Failure> {
        let shared = Arc::new(Shared::new(daemon));
        let policy = format!("{}; connect-src 'self'; frame-ancestors 'none'", html::POLICY);
        let page = ([(header::CONTENT_SECURITY_POLICY, policy)], Html(html::dashboard()));
        let router = Router::new()
            .route("/", get(page))
            .route("/state.json", get(state))
            .route("/vms/{id}/history.json", get(|shared, id| vm(shared, id, Part::History)))
            .route("/vms/{id}/screen.json", get(|shared, id| vm(shared, id, Part::Screen)))
            .layer(middleware::from_fn(refuse_names))
            .with_state(Arc::clone(&shared));
        tokio::select! {
            served = axum::serve(self.listener, router) => served.map_err(Failure::Output),
            () = shared.record_links() => Ok(()),
            () = shared.record_ages() => Ok(()),
        }
    }
}

/// Serves the page until Ctrl-C or SIGTERM.
pub(super) async fn run(daemon: Daemon, args: &WebArgs) -> Result<(), Failure> {
    let server = Server::bind(args.listen, "--listen").await?;
    let mut terminated = signal(SignalKind::terminate()).map_err(Failure::Output)?;
    if args.client.json {
        print_json_line(&json!({ "address": server.url }))?;
    } else {
        remark(&format!("The page is at {} until this command ends (Ctrl-C).", server.url));
    }
    tokio::select! {
        served = server.serve(daemon) => served,
        _ = tokio::signal::ctrl_c() => Ok(()),
        _ = terminated.recv() => Ok(()),
    }
}

/// Writes the page of one evacuation, with its data, to a file.
pub(super) async fn write_report(daemon: &Daemon, id: &str, file: &Path) -> Result<(), Failure> {
    let state = with_codes(&Snapshot::take(daemon, Some(id)).await?);
    std::fs::write(file, html::report(&state)).map_err(|error| {
        let file = file.display();
        Failure::other(format!("cannot write {file}: {error}; give --html a writable file"))
    })
}

async fn state(State(shared): State<Arc<Shared>>, RawQuery(query): RawQuery) -> Response {
    let is_for_page = query.is_some_and(|it| it.split('&').any(|pair| pair == "view=present"));
    respond(if is_for_page { shared.for_page().await } else { shared.in_full().await })
}

async fn vm(
    State(shared): State<Arc<Shared>>,
    UrlPath(id): UrlPath<String>,
    part: Part,
) -> Response {
    match shared.of_vm(&id, part).await {
        Some(answer) => respond(answer),
        None => (StatusCode::NOT_FOUND, "no VM has this UUID\n").into_response(),
    }
}

fn respond(answer: Answer) -> Response {
    match answer {
        Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why.to_string()).into_response(),
    }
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
