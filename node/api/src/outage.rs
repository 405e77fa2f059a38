//! What every host knows of the others' power, and of the VMs that went down with a host.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Status;
use crate::{problem, problem::Problem};

const NAMES_SHOWN: usize = 8;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    /// By name, for the reachable hosts that have a UPS.
    pub power: BTreeMap<String, PowerInfo>,
    pub stranded_vms: Vec<Stranded>,
    /// The hosts that have announced an orderly power-off, and have not returned.
    pub powered_off: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PowerInfo {
    pub on_battery: bool,
    pub ups_unavailable: bool,
    /// On mains: about how long the host would run on battery.
    pub battery_ms: Option<u64>,
}

/// A VM that runs on no reachable host. Its own has fallen silent, or has left on battery or in an evacuation.
#[derive(Debug, Serialize, Deserialize)]
pub struct Stranded {
    pub id: String,
    pub name: String,
    pub host: String,
}

impl Outage {
    /// A host reports its own UPS in more detail.
    pub fn problems(&self, status: &Status) -> Vec<Problem> {
        let others = |is: fn(&PowerInfo) -> bool| {
            some_of(
                self.power
                    .iter()
                    .filter(|(host, it)| **host != status.node && is(it))
                    .map(|(host, _)| host),
            )
        };
        let lost = BTreeSet::from_iter(self.stranded_vms.iter().map(|vm| &*vm.host));
        let stranded = some_of(self.stranded_vms.iter().map(|vm| &vm.name)).map(|vms| {
            let lost = Vec::from_iter(lost).join(",");
            problem!(VmsStranded, "left behind on unreachable hosts, and running nowhere else: {vms}; make sure that those hosts are off, then run `lifeboat recover --from {lost}`, which boots those with a replica or shared storage")
        });
        let on_battery = others(|it| it.on_battery)
            .map(|hosts| problem!(OnBattery, "on battery: {hosts}; follow their evacuation, or start one with `lifeboat evacuate`"));
        let unreadable = others(|it| it.ups_unavailable).map(|hosts| {
            problem!(UpsUnavailable, "a UPS cannot be read on {hosts}; run `lifeboat status` there")
        });
        [stranded, on_battery, unreadable].into_iter().flatten().collect()
    }
}

/// The first names, and how many follow. `None` without any.
fn some_of<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<String> {
    let shown = names.by_ref().take(NAMES_SHOWN).cloned().reduce(|all, one| all + ", " + &one)?;
    Some(match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    })
}
