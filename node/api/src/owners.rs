//! Control requests about which host owns each VM.

use std::time::Duration;

use lifeboat_protocol::ownership::OwnerView;
pub use lifeboat_protocol::ownership::{Cause, Fence};
use serde::{Deserialize, Serialize};

use crate::problem::Problem;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum OwnerRequest {
    /// Answer: [`Owners`], without asking another host.
    Owners {},
    /// Makes the asked host the owner. Answer: [`Unfenced`].
    Unfence {
        vms: Vec<String>,
        #[serde(default)]
        not_held: bool,
    },
    /// Ends a conflict in favour of the host `keep`. Answer: [`Resolved`].
    Resolve { vm: String, keep: String },
    /// Changes nothing, but needs the access that `unfence` does. With `all`, for every held VM. Answer: [`Unfencing`].
    CheckUnfence { vms: Vec<String>, all: bool },
    /// Changes nothing, and is refused if `resolve` would be. Answer: [`Resolving`].
    CheckResolve { vm: String, keep: String },
    /// From libvirt's hook, which starts the VM or lets it migrate in. `vm` is its UUID. Answer: [`Permit`].
    Permit { vm: String, incoming: bool, definition: String },
    /// Answer: a [`VmName`] for each VM that a reachable host knows of.
    Names {},
    /// From systemd, which is about to stop the guests. Answer: [`Prepared`].
    HostShutdown {},
}

/// The guests may be stopped now.
#[derive(Debug, Serialize, Deserialize)]
pub struct Prepared {}

/// What libvirt and its manager call a VM.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VmName {
    pub id: String,
    pub name: String,
    pub manager_name: Option<String>,
}

impl OwnerRequest {
    /// How long the daemon may take to change an owner.
    pub const WITHIN: Duration = Duration::from_secs(120);
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Permit {
    Granted,
    /// The VM's [`Fence`] says why not.
    Fenced,
    Refused(String),
}

impl Permit {
    pub const WITHIN: Duration = Duration::from_secs(60);
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Owners {
    pub vms: Vec<OwnerInfo>,
    /// The VMs that must not start on the asked host.
    pub fenced: Vec<Fenced>,
    /// The members whose release keeps no ownership records.
    pub older_hosts: Vec<String>,
    /// Whether the asked host keeps permits. Releases before 0.4.0 do not say.
    #[serde(default)]
    pub has_permits: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Fenced {
    pub name: String,
    pub fence: Fence,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OwnerInfo {
    pub id: String,
    pub name: String,
    /// Rises with each change of owner.
    pub epoch: u64,
    pub owners: Vec<Owner>,
    /// Whether an operator has to choose among the owners.
    pub conflict: bool,
    /// The hosts with a copy that has yet to be undefined.
    pub displaced: Vec<String>,
    /// The hosts that could recover it.
    pub standbys: Vec<String>,
    /// The hosts that must answer before its owner starts it after a boot.
    pub awaited: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Owner {
    pub host: String,
    pub cause: Cause,
}

impl OwnerInfo {
    /// The names of its owners.
    pub fn hosts(&self) -> Vec<String> {
        self.owners.iter().map(|owner| owner.host.clone()).collect()
    }
}

impl From<OwnerView> for OwnerInfo {
    fn from(view: OwnerView) -> Self {
        Self {
            id: view.vm.to_string(),
            name: view.name,
            epoch: view.epoch,
            owners: view.owners.into_iter().map(|(host, cause)| Owner { host, cause }).collect(),
            conflict: view.is_in_conflict,
            displaced: view.displaced,
            standbys: view.standbys,
            awaited: view.awaited,
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Unfenced {
    pub released: Vec<String>,
    /// Why others were not released.
    pub failures: Vec<Problem>,
}

/// What `unfence` would do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Unfencing {
    pub vms: Vec<Release>,
    /// All unreachable members.
    pub silent: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Release {
    pub name: String,
    /// Why it cannot be released, whatever the operator confirms.
    pub refusal: Option<Problem>,
    /// A host that could start it after a boot without asking, so that it needs `not_held`.
    pub not_held_by: Option<String>,
    /// A host that has had it since it last ran here.
    pub newer_on: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Resolving {
    /// The unreachable hosts that have an instance to give up.
    pub silent: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Resolved {
    pub name: String,
    pub kept_on: String,
    /// The hosts that have powered off and undefined their instance.
    pub retired_on: Vec<String>,
    /// The hosts that have yet to.
    pub pending_on: Vec<String>,
}
