//! Routes each [request](crate::drivers::requests) to the service that it is for.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use lifeboat_protocol::{Node, VmId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::standby::{
    Components,
    authority::{self, Need},
};
use crate::{
    api::variants::has_variant,
    drivers::{
        decider::Decider,
        hypervisor::convert,
        measure::{self, Measurer},
        policies::{self, Policies},
        preflight::Checker,
        requests::{Client, Handler, RequestError, body, signed},
        segments, standby,
    },
};

pub(crate) struct Dispatcher {
    pub(crate) checker: Checker,
    pub(crate) policies: Policies,
    pub(crate) measurer: Arc<Measurer>,
    /// `None` if the hypervisor keeps no replicas.
    pub(crate) standby: Option<Components>,
    pub(crate) oversight: Oversight,
    pub(crate) decider: Decider,
}

/// The name of the request that reports a command.
pub(crate) const COMMAND: &str = "command";
/// The name of the request for the migrated VMs that a host has yet to undefine.
pub(crate) const STALE_DEFINITIONS: &str = "stale_definitions";
/// The name of the request for [`Unconcluded`].
pub(crate) const UNCONCLUDED: &str = "unconcluded";

/// A host's VMs, as far as the end of their migrations depends on it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unconcluded {
    /// Those with a migration, in or out, that the protocol or the driver has yet to end.
    pub(crate) migrating: BTreeSet<VmId>,
    /// Those that it lists.
    pub(crate) present: BTreeSet<VmId>,
}

pub(crate) struct Oversight {
    pub(crate) trust: tokio::sync::watch::Receiver<crate::config::access::Trust>,
    /// The commands that other hosts report, each with that host's name.
    pub(crate) commands: tokio::sync::mpsc::Sender<(String, Value)>,
}

impl Dispatcher {
    async fn unconcluded(&self) -> Unconcluded {
        let read = |node: &Node, now| {
            let me = node.directory().name(node.id());
            let own = node.vms_view(now).into_iter().filter(|it| it.host == me);
            let departures = node.departures().all().map(|it| it.id.vm);
            Unconcluded {
                migrating: departures.chain(node.arrivals().all().map(|it| it.id.vm)).collect(),
                present: own.map(|it| it.vm.vm.id).collect(),
            }
        };
        let mut answer = self.decider.read(read).await;
        let of_driver = self.policies.hypervisor.preflight().map(|it| it.unconcluded());
        answer.migrating.extend(of_driver.into_iter().flatten().map(convert::vm_id));
        answer
    }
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
            let trust = self.oversight.trust.borrow().clone();
            let (request, is_signed) = match body::name(&request) {
                Some(name @ signed::NAME) => {
                    let opened = serde_json::from_value(request[name].clone())
                        .and_then(|it: signed::Signed| it.open(from, me, &trust.operator_keys));
                    opened.map_err(|error| RequestError::malformed(me, error))?
                }
                _ => (request, false),
            };
            let check = |need| {
                authority::check(
                    if is_signed { Need::Nothing } else { need },
                    from,
                    &trust,
                    &config,
                    self.standby.as_ref(),
                )
            };
            match body::name(&request) {
                Some(name @ COMMAND) => self
                    .oversight
                    .commands
                    .try_send((from.to_owned(), request[name].clone()))
                    .map(|()| Value::Null)
                    .map_err(RequestError::failed),
                Some(STALE_DEFINITIONS) => {
                    Ok(self.decider.read(|node, _| json!(node.stale_definitions())).await)
                }
                Some(UNCONCLUDED) => Ok(json!(self.unconcluded().await)),
                Some(name @ measure::SERVICE) => {
                    self.measurer.serve(&config, from, body::decode(me, &request[name])?).await
                }
                Some(name @ standby::SERVICE) => {
                    let components = self.standby.as_ref().ok_or_else(standby::unsupported)?;
                    let request = body::decode(me, &request[name])?;
                    check(Need::from(&request)).await?;
                    components.serve(client, from, request).await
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
                Some(name) if has_variant::<policies::Request>(name) => {
                    let request = body::decode(me, &request)?;
                    if let policies::Request::ChangePolicy { vm, .. } = request {
                        check(Need::Part(vm)).await?;
                    }
                    self.policies.serve(request).await
                }
                _ => self.checker.serve(client, body::decode(me, &request)?, deadline).await,
            }
        })
    }
}
