//! The driver's [`Guests`] calls.

use std::{sync::Arc, time::Duration};

use crate::{
    HypervisorError, VmId,
    guests::{Attachment, Check, Guests, Interface},
    libvirt::{
        LibvirtHypervisor,
        api::{
            calls::{self, QUICK},
            domain::refuse_if_it_hangs,
            failure::Failure,
        },
        host::guests,
        needs::networks,
    },
};

impl LibvirtHypervisor {
    async fn examine(
        &self,
        vm: VmId,
        patience: Duration,
    ) -> Result<(String, (Vec<Interface>, bool)), HypervisorError> {
        // A thread of its own, so that waiting for agents takes no place in the pools that migrations need.
        let (host, what) = (Arc::clone(&self.host), "find a guest's addresses");
        let domain = self
            .host
            .client
            .ask(vm, what, QUICK, |domain| refuse_if_it_hangs(domain).map(|()| domain.clone()))
            .await?;
        let work = tokio::task::spawn_blocking(move || {
            Ok::<_, Failure>((domain.name()?, guests::interfaces(&host, vm, &domain, patience)?))
        });
        match tokio::time::timeout(QUICK + patience, work).await {
            Ok(Ok(found)) => found.map_err(|failure| calls::refused(what, failure.to_string())),
            _ => Err(calls::refused(what, "libvirt does not answer")),
        }
    }
}

#[async_trait::async_trait]
impl Guests for LibvirtHypervisor {
    async fn interfaces(
        &self,
        vm: VmId,
        patience: Duration,
    ) -> Result<(String, Vec<Interface>), HypervisorError> {
        self.examine(vm, patience).await.map(|(name, (interfaces, _))| (name, interfaces))
    }

    async fn check(&self, vm: VmId, check: Check) -> Result<(), String> {
        let (_, (interfaces, has_answered)) =
            self.examine(vm, guests::ANSWERS_WITHIN).await.map_err(|error| error.to_string())?;
        let judge = move || {
            guests::judge(check, (&interfaces, has_answered), |_, address, port| {
                guests::connect(address, port)
            })
        };
        tokio::task::spawn_blocking(judge).await.map_err(|error| error.to_string())?
    }

    async fn resolve(
        &self,
        attachment: Attachment,
    ) -> Result<(String, Option<u16>), HypervisorError> {
        self.host
            .client
            .call("look up a network", QUICK, |connection| {
                networks::resolve(connection, attachment)
            })
            .await
    }
}
