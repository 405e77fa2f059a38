//! The handle through which a daemon asks any host, itself included.

use std::sync::{Arc, PoisonError, RwLock};

use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    RequestError,
    rpc::{Incoming, Rpc},
    signed::Signed,
};
use crate::config::Config;

/// Serves the requests that are sent to this host.
pub(crate) trait Handler: Send + Sync + 'static {
    fn serve<'a>(
        &'a self,
        client: &'a Client,
        from: &'a str,
        body: Value,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Value, RequestError>>;
}

pub(crate) struct Client {
    config: RwLock<Arc<Config>>,
    handler: Box<dyn Handler>,
    rpc: Rpc,
}

impl Client {
    pub(crate) fn new(
        config: Arc<Config>,
        handler: impl Handler,
        send: impl Fn(&str, Vec<u8>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (config, handler) = (RwLock::new(config), Box::new(handler));
        Arc::new(Self { config, handler, rpc: Rpc::new(send) })
    }

    /// Later requests use the hosts and addresses of `config`.
    pub(crate) fn reconfigure(&self, config: Arc<Config>) {
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = config;
    }

    pub(crate) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends an idempotent request, and waits for its response. A request to this host is not cut off at the
    /// deadline, because that would interrupt its work.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        host: &str,
        request: impl Serialize,
        deadline: Instant,
    ) -> Result<T, RequestError> {
        let body = serde_json::to_value(request).map_err(RequestError::failed)?;
        let signed = Signed::wrap(&body, &self.config().name, host);
        let response = self.deliver(host, signed.unwrap_or(body), deadline).await;
        let unreadable = |error| {
            RequestError::unknown(format!(
                "cannot read the answer of {host} ({error}); run the same lifeboat version on both hosts"
            ))
        };
        response
            .and_then(|body| serde_json::from_value(body).map_err(unreadable))
            .map_err(RequestError::legible)
    }

    async fn deliver(
        &self,
        host: &str,
        body: Value,
        deadline: Instant,
    ) -> Result<Value, RequestError> {
        match host == self.config().name {
            true => self.handler.serve(self, host, body, deadline).await,
            false => self.rpc.call(host, body, deadline).await,
        }
    }

    /// Takes in a peer's message. Requests are served in the background.
    pub(crate) fn receive(self: &Arc<Self>, from: &str, bytes: &[u8]) -> std::io::Result<()> {
        if let Some(Incoming { id, deadline, body }) = self.rpc.receive(from, bytes)? {
            let (this, from) = (Arc::clone(self), from.to_owned());
            tokio::spawn(async move {
                let response = this.handler.serve(&this, &from, body, deadline).await;
                this.rpc.respond(&from, id, response);
            });
        }
        Ok(())
    }
}
