//! Control requests that select VMs, restore an evacuation, or change one that is under way.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::restart::Consent;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::problem::Problem;

/// The keys that `plan`, `full_plan` and `evacuate` take beside their terms.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Choices {
    pub select: Select,
    /// For the VMs whose policy has none.
    pub restart: Option<Consent>,
}

/// Patterns for names and groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Select {
    pub vms: Vec<String>,
    pub groups: Vec<String>,
    pub exclude: Vec<String>,
}

/// These extend [`crate::Request`], which is public and exhaustive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub enum SteeringRequest {
    /// Answer: [`Restore`]. Without `id`, the newest evacuation that has moved a VM.
    Restore {
        id: Option<String>,
        #[serde(default)]
        dry_run: bool,
    },
    /// The same, and also returns the VMs that were recovered outside that evacuation, or without any.
    RestoreAll { id: Option<String>, dry_run: bool },
    /// Answer: [`WayBack`].
    WayBack { vms: Vec<Returning> },
    /// Answer: a [`super::MovedInfo`] for each VM of the evacuation that a reachable source has yet to undefine.
    StaleDefinitions { id: String },
    /// Answer: [`super::at_risk::AtRisk`].
    DisksAtRisk { id: String },
    /// Answer: a list of [`FailedRestart`].
    FailedRestarts { id: String },
    /// Answer: the names of the reachable hosts whose release does not know `storage.survives`.
    HostsWithoutSurvives {},
    /// Answer: [`Adjusted`]. Without `id`, all active evacuations.
    Adjust {
        id: Option<String>,
        /// Milliseconds from now.
        deadline_ms: Option<Setting>,
        ceiling_bytes_per_sec: Option<Setting>,
        /// The link for the ceiling; needed if the evacuation has several.
        link: Option<String>,
    },
    /// Changes nothing, and is refused if `declare_dead` would be even with `whole_site`. Answer: [`Declaring`].
    CheckDeclareDead { host: String },
    /// Answer: a [`super::MovedInfo`] for each VM of the evacuation after which a reachable host has yet to clean up.
    Unconcluded { id: String },
    /// Answer: [`Restore`], for every VM that is away from home.
    RestoreAway { dry_run: bool },
    /// Answer: [`Whereabouts`].
    Whereabouts {},
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Whereabouts {
    /// The VMs that are away from home.
    pub away: Vec<Returning>,
    /// The ids of those that are still where they were recovered.
    pub recovered: BTreeSet<String>,
    /// By VM id, the host on which it was resumed a moment ago. That host's list may be older.
    #[serde(default)]
    pub just_resumed: BTreeMap<String, String>,
    /// The ids of the evacuations that are restores.
    pub restores: BTreeSet<String>,
    /// The ids of the evacuations of which a restore has returned VMs.
    pub undone: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Declaring {
    pub needs_whole_site: bool,
}

/// The daemon's verdict on a restore that has nothing left to move.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Restored {
    /// The VMs that it has passed over.
    pub not_returned: Vec<Returning>,
    /// The names of the VMs that no host lists.
    pub missing: Vec<String>,
    /// The VMs that it has brought to another host (`from`) than their own (`to`).
    #[serde(default)]
    pub misplaced: Vec<Returning>,
    /// Null if it is complete.
    pub failure: Option<Problem>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    To(u64),
    Unset,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct WayBack {
    pub obstacles: Vec<String>,
    /// The names of the VMs that their policies restart.
    pub restarted: Vec<String>,
    /// One text for each volume that may have data which its VM lacks.
    #[serde(default)]
    pub overwritten: Vec<String>,
    /// The original hosts that have switched off. Their VMs wait for them, and were not checked.
    #[serde(default)]
    pub switched_off: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Restore {
    /// The evacuation that is undone; null if only recovered VMs return.
    pub of: Option<String>,
    /// The evacuations that are cancelled, so that their sources accept VMs again.
    pub cancels: Vec<String>,
    pub vms: Vec<Returning>,
    /// VMs that it moved and that no host lists.
    pub missing: Vec<String>,
    /// The evacuation that returns the VMs; `None` in a dry run, or if there are none.
    pub id: Option<String>,
    /// Further evacuations, for recovered VMs.
    #[serde(default)]
    pub more_ids: Vec<String>,
    /// Whether some of the VMs were recovered outside that evacuation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_others: bool,
    /// The VMs that are away from home, and that it does not return.
    #[serde(default)]
    pub staying: Vec<Returning>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Returning {
    pub id: String,
    pub name: String,
    pub from: String,
    /// Its original host.
    pub to: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Adjusted {
    pub evacuations: Vec<String>,
    /// The link whose ceiling has changed.
    pub link: Option<String>,
    /// Source hosts that get the change only when they reconnect.
    pub unreachable: Vec<String>,
}

impl Choices {
    /// A request with these keys. An older daemon refuses it, and so never ignores one.
    pub fn added_to(&self, request: &impl Serialize) -> Value {
        let mut request = serde_json::json!(request);
        if self.select != Select::default() {
            request["select"] = serde_json::json!(self.select);
        }
        if let Some(consent) = self.restart {
            request["restart"] = consent.name().into();
        }
        request
    }

    /// Removes them from a request that takes them.
    pub(crate) fn taken_from(request: &mut Value) -> Result<Self, serde_json::Error> {
        let takes_them = ["plan", "full_plan", "evacuate"].iter().any(|op| request["op"] == *op);
        let mut take = |key| request.as_object_mut().filter(|_| takes_them)?.remove_entry(key);
        serde_json::from_value([take("select"), take("restart")].into_iter().flatten().collect())
    }
}

/// A VM that was shut down for a restart, and booted at its source again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FailedRestart {
    pub id: String,
    pub name: String,
    pub reason: Problem,
}

impl FailedRestart {
    pub fn warning(&self) -> Problem {
        self.reason
            .about(format_args!("{} was shut down, and booted at its source again", self.name))
    }
}

impl Setting {
    pub fn value(self) -> Option<u64> {
        match self {
            Self::To(value) => Some(value),
            Self::Unset => None,
        }
    }
}

/// Adds `partial` to each evacuation in the JSON of a status or a report. `selections` has the partial ones.
pub fn mark_partial(mut answer: Value, selections: &BTreeMap<String, String>) -> Value {
    let mark = |one: &mut Value| {
        one["partial"] = one["id"].as_str().is_some_and(|id| selections.contains_key(id)).into();
    };
    answer.get_mut("evacuation").map(mark);
    let listed = answer.get_mut("evacuations").and_then(Value::as_array_mut);
    listed.into_iter().flatten().for_each(mark);
    answer
}
