//! The dashboard: served by `lifeboat web` and `demo --web`, and written to a file by `report --html`.
//!
//! It is a client of the daemon like any other command, so it stays up while the daemon restarts.
//!
//! Invariant: it sends the daemon no request that starts, changes or ends an evacuation.

mod history;
mod html;
mod outlook;
mod readiness;
mod replicas;
mod snapshot;

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Router,
    body::Bytes,
    extract::{Request as HttpRequest, State},
    http::{StatusCode, header, uri::Authority},
    middleware::{self, Next},
    response::{Html, IntoResponse, Response},
    routing::get,
};
use serde_json::json;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::Mutex,
    time::sleep,
};

use super::{
    args::WebArgs,
    connect::Daemon,
    failure::Failure,
    output::{print_json_line, remark},
};
use crate::api::Request;
use crate::render::problems::with_codes;
use history::History;
use readiness::Readiness;
use replicas::Standby;
use snapshot::Snapshot;

/// A snapshot is reused for four times as long as it took, within these limits. This bounds the daemon's load,
/// however many browsers poll.
const REUSE_MIN: Duration = Duration::from_millis(500);
const REUSE_MAX: Duration = Duration::from_secs(3);
/// The pause between two readings of the links.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// What all requests share.
#[derive(Debug)]
struct Shared {
    daemon: Daemon,
    started: Instant,
    history: Mutex<History>,
    readiness: Readiness,
    standby: Standby,
    /// The last `state.json`, and until when it is served.
    cached: Mutex<Option<(Instant, Bytes)>>,
}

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
        let shared = Arc::new(Shared {
            daemon,
            started: Instant::now(),
            history: Mutex::default(),
            readiness: Readiness::default(),
            standby: Standby::default(),
            cached: Mutex::default(),
        });
        let policy = format!("{}; connect-src 'self'; frame-ancestors 'none'", html::POLICY);
        let page = ([(header::CONTENT_SECURITY_POLICY, policy)], Html(html::document(None)));
        let router = Router::new()
            .route("/", get(page))
            .route("/state.json", get(state))
            .layer(middleware::from_fn(refuse_names))
            .with_state(Arc::clone(&shared));
        tokio::select! {
            served = axum::serve(self.listener, router) => served.map_err(Failure::Output),
            () = shared.record_links() => Ok(()),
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
    std::fs::write(file, html::document(Some(&state))).map_err(|error| {
        let file = file.display();
        Failure::other(format!("cannot write {file}: {error}; give --html a writable file"))
    })
}

impl Shared {
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Runs also while no browser is open, so that the chart is complete when one opens.
    async fn record_links(&self) {
        loop {
            // A failure leaves a gap in the chart. `state.json` reports the cause.
            if let Ok(status) = self.daemon.ask(&Request::Status).await {
                self.history.lock().await.record(self.now_ms(), &status);
            }
            sleep(SAMPLE_EVERY).await;
        }
    }

    async fn state(&self) -> Result<Bytes, Failure> {
        let mut cached = self.cached.lock().await;
        let began = Instant::now();
        if let Some((_, body)) = cached.as_ref().filter(|(until, _)| began < *until) {
            return Ok(body.clone());
        }
        let now_ms = self.now_ms();
        let snapshot = Snapshot::take(&self.daemon, None).await?;
        let mut state = with_codes(&snapshot);
        state["link_history"] = self.history.lock().await.json(now_ms);
        state["readiness"] = if snapshot.peacetime {
            self.readiness.poll(&self.daemon, &snapshot.problems)
        } else {
            self.readiness.forget();
            json!(null)
        };
        let latest = self.standby.poll(&self.daemon);
        let standby = latest.as_ref().map(|it| &it.overview);
        state["standby"] = json!(standby);
        state["survival"] = json!(latest.as_ref().and_then(|it| it.survival.as_ref()));
        let of_replicas = standby.map(|it| it.problems()).unwrap_or_default();
        state["problems"] = json!([snapshot.problems, of_replicas].concat());
        let body = Bytes::from(state.to_string());
        let until = Instant::now() + (began.elapsed() * 4).clamp(REUSE_MIN, REUSE_MAX);
        *cached = Some((until, body.clone()));
        Ok(body)
    }
}

async fn state(State(shared): State<Arc<Shared>>) -> Response {
    match shared.state().await {
        Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(failure) => {
            (StatusCode::SERVICE_UNAVAILABLE, failure.message().to_string()).into_response()
        }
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
