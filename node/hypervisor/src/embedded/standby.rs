//! Recovery of embedded guests. They have no disks, so any host can boot one from its definition, as with a VM on
//! shared storage.
//!
//! It keeps no replicas.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::net::UnixStream,
};

use lifeboat_embedded::hypervisor::protocol::{self, Description, Request};

use super::{EmbeddedHypervisor, id, parse, pin, refused, stored};
use crate::{
    Copy, Hypervisor, HypervisorError, RunState, VmId,
    preflight::Finding,
    replicas::{
        Definition, LocalDisk, Prospect, Protected, Replica, Round, Standby, Summary, Terms,
    },
    restart::{PowerOrder, Restarts},
};

const RECOVER: &str = "recover a VM";
const CODE: &str = "recovery-failed";

impl EmbeddedHypervisor {
    /// What a recovery would define, and what stands in its way.
    async fn plan_recovery(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<(protocol::Definition, Prospect), HypervisorError> {
        let kept =
            kept.ok_or_else(|| refused(RECOVER, "no reachable host has its definition".into()))?;
        let definition = read(&kept)?;
        if id(&definition.uuid) != vm {
            return Err(refused(RECOVER, "the definition is of another VM".into()));
        }
        let here: Vec<Description> = self.ask(RECOVER, Request::List).await?;
        let prospect = Prospect {
            summary: kept.summary,
            data_age_ms: None,
            quiesced: false,
            findings: here.iter().filter_map(|it| clash(&it.definition, &definition)).collect(),
            migration: None,
            service: stored(definition.policy.clone()).service,
            point_ms: None,
            together: BTreeSet::new(),
            locks: Vec::new(),
        };
        Ok((definition, prospect))
    }
}

#[async_trait::async_trait]
impl Standby for EmbeddedHypervisor {
    fn protected(&self) -> Vec<Protected> {
        Vec::new()
    }

    async fn set_terms(&self, _: VmId, terms: Option<Terms>) -> Result<(), HypervisorError> {
        terms.map_or(Ok(()), |_| Err(no_replicas()))
    }

    async fn forget_obsolete(&self, _: VmId, _: String) -> Result<(), HypervisorError> {
        Ok(())
    }

    async fn maintain(&self) {}

    async fn replicate(&self, _: VmId, _: UnixStream, _: bool) -> Result<Round, HypervisorError> {
        Err(no_replicas())
    }

    async fn wind_down(&self) {}

    async fn receive(&self, _: VmId, _: UnixStream) -> Result<(), HypervisorError> {
        Err(no_replicas())
    }

    async fn replicas(&self) -> Result<Vec<Replica>, HypervisorError> {
        Ok(Vec::new())
    }

    async fn delete_replica(&self, _: VmId) -> Result<(), HypervisorError> {
        Ok(())
    }

    async fn definitions(&self) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError> {
        let list: Vec<Description> = self.ask("read its VMs' definitions", Request::List).await?;
        Ok(list.into_iter().filter_map(describe).map(|it| (it.summary.vm, Some(it))).collect())
    }

    async fn check_recovery(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        Ok(self.plan_recovery(vm, kept).await?.1)
    }

    async fn recover(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        let (definition, prospect) = self.plan_recovery(vm, kept).await?;
        if let Some(blocker) = prospect.findings.iter().find(|it| it.blocks) {
            return Err(refused(RECOVER, blocker.to_string()));
        }
        self.ask::<()>(RECOVER, Request::Define { definition }).await?;
        Ok(prospect)
    }

    async fn start(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.power(vm, PowerOrder::Start).await
    }

    async fn retire(&self, vm: VmId) -> Result<bool, HypervisorError> {
        if self.look(vm).await? == Copy::Absent {
            return Ok(false);
        }
        self.forget(vm).await.map(|()| true)
    }

    async fn shares_storage(&self, kept: Definition) -> Result<bool, HypervisorError> {
        Ok(read(&kept).is_ok() && !kept.summary.is_pinned)
    }

    async fn local_disks(
        &self,
        _: VmId,
        _: Option<String>,
    ) -> Result<Vec<LocalDisk>, HypervisorError> {
        Ok(Vec::new())
    }

    async fn stop(&self, vm: VmId) -> Result<(), HypervisorError> {
        match self.look(vm).await? {
            Copy::Absent | Copy::ShutOff | Copy::MovedAway => Ok(()),
            _ => self.power(vm, PowerOrder::PowerOff).await,
        }
    }
}

/// `None` for an incomplete arrival, and for what a migration has left behind.
fn describe(described: Description) -> Option<Definition> {
    let definition = described.definition.clone();
    let is_active = super::vm(described)?.state != RunState::ShutOff;
    let text = serde_json::to_string_pretty(&definition).expect("a definition is plain data");
    let mut digest = DefaultHasher::new();
    (&text, is_active).hash(&mut digest);
    let summary = Summary {
        vm: id(&definition.uuid),
        is_pinned: pin(&definition).is_some(),
        priority: parse(definition.policy).unwrap_or_default().priority,
        name: definition.name,
        memory_bytes: definition.memory,
        is_active,
        may_be_shared: true,
        digest: format!("{:016x}", digest.finish()),
        manager_name: None,
        site_of_volumes: None,
        site_of_replica: None,
        mirrors_volumes: false,
    };
    Some(Definition {
        summary,
        text,
        details: serde_json::Value::Null,
        predates_point: false,
        state_from: None,
        device_state: Vec::new(),
    })
}

fn read(kept: &Definition) -> Result<protocol::Definition, HypervisorError> {
    serde_json::from_str(&kept.text).map_err(|error| {
        let reason = format!(
            "its definition is not one of the embedded hypervisor ({error}); recover it on a host \
             with its own kind of hypervisor"
        );
        refused(RECOVER, reason)
    })
}

fn clash(here: &protocol::Definition, lost: &protocol::Definition) -> Option<Finding> {
    let (problem, fix) = if here.uuid == lost.uuid {
        ("the host has the VM, or part of its migration", "try again shortly")
    } else if here.name == lost.name {
        ("another VM on the host has the same name", "recover it on another host")
    } else {
        return None;
    };
    Some(Finding::blocker(CODE, problem, fix))
}

fn no_replicas() -> HypervisorError {
    let reason = "an embedded guest has no disks to replicate; `lifeboat recover` boots it without a replica";
    refused("replicate a VM", reason.into())
}
