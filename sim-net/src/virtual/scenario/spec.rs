//! The whole content of a scenario file.
//!
//! Callers build [`Scenario`] and its parts with struct literals, so these cannot gain fields. New keys go here.

use lifeboat_units::Rate;
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, Deserializer};

use super::{Battery, Operator, Protection, Restart, Scenario, Trigger};
use crate::r#virtual::{clock, nanoseconds};

/// A [`Scenario`] and the keys that it has no fields for.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Spec {
    /// Hosts, links, VMs, evacuations and faults.
    #[serde(flatten)]
    pub scenario: Scenario,
    /// Names of the VMs whose policy allows post-copy. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub post_copy: Vec<String>,
    /// Names of the VMs that have nothing to send for 40 % of their first pass. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bursty: Vec<String>,
    /// Faults that wait for a moment of a migration.
    #[serde(rename = "trigger", skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<Trigger>,
    /// Who declares hosts dead. Default: nobody.
    #[serde(skip_serializing_if = "Operator::is_absent")]
    pub operator: Operator,
    /// Protected VMs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub protect: Vec<Protection>,
    /// The limit of all replication on a link. Default: half of its estimated capacity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_ceiling: Option<Rate>,
    /// VMs that may be restarted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restart: Vec<Restart>,
    /// UPSes that several hosts share.
    #[serde(rename = "battery", skip_serializing_if = "Vec::is_empty")]
    pub batteries: Vec<Battery>,
    /// Whether the daemons keep permits. Default: they keep no ownership records.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub permits: bool,
    /// What was left out of the inventory, for the user.
    #[serde(skip)]
    pub notes: Vec<String>,
}

/// The top-level keys that [`Scenario`] would refuse.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Extra {
    post_copy: Vec<String>,
    bursty: Vec<String>,
    trigger: Vec<Trigger>,
    operator: Operator,
    protect: Vec<Protection>,
    replication_ceiling: Option<Rate>,
    restart: Vec<Restart>,
    battery: Vec<Battery>,
    permits: bool,
}

const EXTRA_KEYS: [&str; 9] = [
    "post_copy",
    "bursty",
    "trigger",
    "operator",
    "protect",
    "replication_ceiling",
    "restart",
    "battery",
    "permits",
];

impl From<Scenario> for Spec {
    fn from(scenario: Scenario) -> Self {
        Self { scenario, ..Self::default() }
    }
}

impl Spec {
    /// The same scenario with daemons that keep permits, as hosts with libvirt do.
    #[must_use]
    pub fn with_permits(self) -> Self {
        Self { permits: true, ..self }
    }

    /// The same scenario, in which no host may switch off.
    pub(crate) fn without_switching_off(mut self) -> Self {
        self.batteries.iter_mut().for_each(|it| it.switch_off.clear());
        self
    }

    /// Decodes a file without checking it. `#[serde(flatten)]` would lose error positions and accept unknown keys.
    pub(super) fn decode(text: &str) -> Result<Self, toml::de::Error> {
        let mut table = DeTable::parse(text)?;
        let extra = Extra::deserialize(Deserializer::from(table.clone()))?;
        for key in EXTRA_KEYS {
            table.get_mut().remove(key);
        }
        let scenario = Scenario::deserialize(Deserializer::from(table))?;
        Ok(Self {
            scenario,
            post_copy: extra.post_copy,
            bursty: extra.bursty,
            permits: extra.permits,
            triggers: extra.trigger,
            operator: extra.operator,
            protect: extra.protect,
            replication_ceiling: extra.replication_ceiling,
            restart: extra.restart,
            batteries: extra.battery,
            notes: Vec::new(),
        })
    }

    /// The first key that is invalid, and why.
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        for name in &self.post_copy {
            let why = match self.scenario.vms.iter().find(|vm| vm.name == *name) {
                None => "there is no such VM",
                Some(vm) if vm.disk.0 > 0 => "post-copy cannot copy its disk",
                Some(_) => continue,
            };
            return Err(("post_copy", format!("post_copy names \"{name}\", but {why}")));
        }
        let is_known = |name: &String| self.scenario.vms.iter().any(|vm| vm.name == *name);
        if let Some(name) = self.bursty.iter().find(|name| !is_known(name)) {
            return Err(("bursty", format!("bursty names \"{name}\", but there is no such VM")));
        }
        for (index, one) in self.protect.iter().enumerate() {
            let is_repeated = self.protect[..index].iter().any(|other| other.vm == one.vm);
            let repeated = is_repeated.then(|| "it is protected already".to_owned());
            if let Some(why) = one.problem(&self.scenario).or(repeated) {
                return Err(("protect", format!("protect names \"{}\", but {why}", one.vm)));
            }
        }
        let mut named = self.restart.iter().flat_map(|it| it.after.iter().chain([&it.vm]));
        if let Some(vm) = named.find(|name| self.scenario.vms.iter().all(|vm| vm.name != **name)) {
            return Err(("restart", format!("restart names \"{vm}\", but there is no such VM")));
        }
        for (index, one) in self.batteries.iter().enumerate() {
            if let Some(why) = one.problem(&self.scenario, &self.batteries[..index]) {
                return Err(("battery", why));
            }
        }
        if self.replication_ceiling.is_some_and(|rate| rate.bytes_per_sec() == 0) {
            return Err(("replication_ceiling", "replication_ceiling must be above zero".into()));
        }
        let mut spans = self.triggers.iter().flat_map(|one| [one.after, one.lasting]);
        if spans.any(|span| nanoseconds(span) > clock::LONGEST) {
            return Err(("trigger", "after and lasting of a trigger are a day at most".into()));
        }
        let mut spans =
            [self.operator.declares_dead_after, self.operator.errs_every].into_iter().flatten();
        if spans.any(|span| nanoseconds(span) > clock::LONGEST) {
            return Err(("operator", "the operator's times are a day at most".into()));
        }
        Ok(())
    }
}
