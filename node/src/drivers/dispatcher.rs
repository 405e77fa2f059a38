//! Routes each [request](super::requests) to the service that it is for.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    measure::{self, Measurer},
    policies::{self, Policies},
    preflight::Checker,
    replicas,
    requests::{Client, Handler, RequestError, body},
    segments,
};

pub(crate) struct Dispatcher {
    pub(crate) checker: Checker,
    pub(crate) policies: Policies,
    pub(crate) measurer: Arc<Measurer>,
    /// `None` if the hypervisor keeps no replicas.
    pub(crate) standby: Option<Arc<replicas::Service>>,
}

impl Handler for Dispatcher {
    fn serve<'a>(
        &'a self,
        client: &'a Client,
        from: &'a str,
        request: Value,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Value, RequestError>> {
        Box::pin(async move {
            let config = client.config();
            let me = &config.name;
            match body::name(&request) {
                Some(name @ measure::SERVICE) => {
                    self.measurer.serve(&config, from, body::decode(me, &request[name])?).await
                }
                Some(name @ replicas::SERVICE) => {
                    let service = self.standby.as_ref().ok_or_else(replicas::unsupported)?;
                    service.serve(client, from, body::decode(me, &request[name])?).await
                }
                Some(name @ segments::SERVICE) => {
                    segments::serve(
                        &*self.policies.hypervisor,
                        client,
                        body::decode(me, &request[name])?,
                        deadline,
                    )
                    .await
                }
                // The requests of these two services are not wrapped in a service name.
                Some(name) if body::has_variant::<policies::Request>(name) => {
                    self.policies.serve(body::decode(me, &request)?).await
                }
                _ => self.checker.serve(client, body::decode(me, &request)?, deadline).await,
            }
        })
    }
}
