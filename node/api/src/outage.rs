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
    /// Those of them that were empty, and have switched off to save a battery.
    pub switched_off: Vec<String>,
    /// The unreachable hosts that have yet to learn that this one is on again.
    pub return_awaits: Vec<String>,
}

/// An evacuation's sources at one time of an outage.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BatteryPoint {
    /// Since the evacuation's start.
    pub at_ms: u64,
    /// These two are of the battery that ends first.
    pub runtime_ms: u64,
    pub load_percent: Option<u16>,
    pub hosts_on: usize,
}

/// How many VMs are expected to migrate live before a shared battery ends.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SwitchOffGain {
    pub vms: usize,
    /// If no further host switches off.
    pub without: usize,
    /// With the hosts' present settings.
    pub as_configured: usize,
    /// If every host that has VMs may switch off.
    pub with_all: usize,
    /// Whether switch-offs of this outage have shown the gain.
    pub measured: bool,
}

impl SwitchOffGain {
    /// What the setting gains, or would gain on further hosts. `None` if it gains nothing.
    pub fn describe(&self) -> Option<String> {
        let Self { without, as_configured, with_all, measured, .. } = *self;
        let now = (as_configured > without).then(|| {
            format!("the hosts that switch off once empty save {} more", as_configured - without)
        });
        let more = (with_all > as_configured).then(|| {
            let others = if now.is_some() { "other hosts" } else { "hosts" };
            format!(
                "`switch_off = true` in [power] on the {others} that only run VMs would save {} more",
                with_all - as_configured
            )
        });
        let basis = if measured { "by the gain so far" } else { "by an estimate" };
        let parts = Vec::from_iter(now.into_iter().chain(more));
        (!parts.is_empty()).then(|| format!("{basis}, {}", parts.join(", and ")))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PowerInfo {
    pub on_battery: bool,
    pub ups_unavailable: bool,
    /// On mains: about how long the host would run on battery.
    pub battery_ms: Option<u64>,
    /// Whether its own file has `switch_off = true`.
    #[serde(default)]
    pub may_switch_off: bool,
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
        let is_in = |state: &str, host: &String| {
            status.evacuations.iter().any(|it| it.state == state && it.sources.contains(host))
        };
        let draining = || self.power.iter().filter(|it| it.1.on_battery).map(|it| it.0);
        let is_open =
            |host: &String| status.hosts.iter().any(|it| it.name == *host && it.takes_arrivals);
        let advice = if draining().any(|host| is_in("active", host)) {
            "follow their evacuation with `lifeboat report --follow`"
        } else if draining().all(|host| is_in("done", host) && !is_open(host)) {
            "their evacuation has finished, so restore power or shut them down"
        } else {
            "restore power, or run `lifeboat evacuate`"
        };
        let on_battery = others(|it| it.on_battery)
            .map(|hosts| problem!(OnBattery, "on battery: {hosts}; {advice}"));
        let unreadable = others(|it| it.ups_unavailable).map(|hosts| {
            problem!(UpsUnavailable, "a UPS cannot be read on {hosts}; run `lifeboat status` there")
        });
        let awaited = self.return_awaits.first().zip(some_of(self.return_awaits.iter()));
        let awaited = awaited.map(|(first, hosts)| {
            let me = &status.node;
            problem!(NotAccepting, "{me} has switched off before, and takes no VM until these hosts know that it is back: {hosts}; restore the link to them, or only if they are powered off, run `lifeboat cancel --declare-dead {first}` on {me}")
        });
        [stranded, on_battery, unreadable, awaited].into_iter().flatten().collect()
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
