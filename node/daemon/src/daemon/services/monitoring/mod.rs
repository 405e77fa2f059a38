//! The HTTP endpoint with `/metrics` and `/health`.

mod exposition;
mod listener;
mod metrics;
pub(super) mod readiness;
mod replicas;
mod survival;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::State,
    http::{StatusCode, header},
    middleware::map_response,
    response::{IntoResponse, Response},
    routing::get,
};

use prometheus_client::metrics::counter::Counter;
use serde_json::json;
use tokio::{
    net::TcpListener,
    sync::Mutex,
    time::{Instant, sleep},
};

use super::context::{Context, Topic};
use crate::api::survival::Survival;
use listener::Bounded;
use metrics::Snapshot;
use replicas::Standby;

use crate::problem;

const BIND_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// A snapshot is reused for this long, so that clients cannot load the event loop.
const REUSED_FOR: Duration = Duration::from_millis(500);

/// Counted since the daemon started.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) arrivals: Counter,
    pub(super) recoveries: Counter,
    pub(super) vm_failures: Counter,
    pub(super) hook_runs: Counter,
    pub(super) hook_failures: Counter,
}

struct Endpoint {
    context: Arc<Context>,
    snapshot: Reused<Snapshot>,
    standby: Reused<Standby>,
    survival: Reused<Option<Survival>>,
}

/// The last answer, with the time until which it is reused.
struct Reused<T>(Mutex<Option<(Instant, Arc<T>)>>);

pub(super) async fn serve(context: Arc<Context>) {
    let stopped = || {
        context.clear(Topic::Listener);
    };
    let service = |address| listen(&context, address);
    context.while_configured(|settings| settings.listen, service, stopped).await;
}

async fn listen(context: &Arc<Context>, address: SocketAddr) {
    let endpoint = Endpoint {
        context: Arc::clone(context),
        snapshot: Reused(Mutex::default()),
        standby: Reused(Mutex::default()),
        survival: Reused(Mutex::default()),
    };
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/health", get(health))
        .fallback(async || (StatusCode::NOT_FOUND, "not found; try /metrics or /health\n"))
        .layer(map_response(async |response: Response| ([(header::CONNECTION, "close")], response)))
        .with_state(Arc::new(endpoint));
    loop {
        let served = async {
            let listener = TcpListener::bind(address).await?;
            context.resolve(Topic::Listener, format!("serving metrics on {address}"));
            axum::serve(Bounded::new(listener), router.clone()).await
        };
        if let Err(error) = served.await {
            let text = problem!(
                MonitoringFailed,
                "{} cannot serve metrics on {address} and keeps trying: {error}; free the port, \
                 or change listen in [monitoring]",
                context.host
            );
            context.raise(Topic::Listener, text);
        }
        sleep(BIND_AGAIN_AFTER).await;
    }
}

impl<T> Reused<T> {
    async fn get(&self, take: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<Arc<T>> {
        let mut last = self.0.lock().await;
        let began = Instant::now();
        if let Some((_, answer)) = last.as_ref().filter(|(until, _)| began < *until) {
            return Ok(Arc::clone(answer));
        }
        let answer = Arc::new(take.await?);
        // In a large cluster, snapshots take at most a tenth of the time.
        let until = began + REUSED_FOR.max(began.elapsed() * 10);
        *last = Some((until, Arc::clone(&answer)));
        Ok(answer)
    }
}

impl Endpoint {
    async fn snapshot(&self) -> anyhow::Result<Arc<Snapshot>> {
        self.snapshot.get(Snapshot::take(&self.context.daemon)).await
    }
}

async fn metrics(State(endpoint): State<Arc<Endpoint>>) -> Response {
    let standby = endpoint.standby.get(async { Ok(Standby::take(&endpoint.context.daemon).await) });
    let survival = endpoint.survival.get(async { Ok(survival::take(&endpoint.context).await) });
    match tokio::try_join!(endpoint.snapshot(), standby, survival) {
        Ok((snapshot, standby, survival)) => {
            let text =
                metrics::render(&endpoint.context, &snapshot, &standby, (*survival).as_ref());
            ([(header::CONTENT_TYPE, exposition::CONTENT_TYPE)], text).into_response()
        }
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

/// Healthy means that this host could migrate a VM now.
async fn health(State(endpoint): State<Arc<Endpoint>>) -> Response {
    let failing: Vec<&str> = match endpoint.snapshot().await {
        Ok(snapshot) => {
            snapshot.components().into_iter().filter(|(_, up)| !up).map(|(name, _)| name).collect()
        }
        Err(_) => vec!["daemon"],
    };
    let healthy = failing.is_empty();
    let code = if healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(json!({ "healthy": healthy, "failing": failing }))).into_response()
}
