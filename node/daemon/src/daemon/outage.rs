//! Describes the cluster's batteries and stranded VMs, for `status` and `doctor`.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::{
    EvacuationId, Node, NodeId, SiteId, VmId,
    battery::{Gain, Point},
    codes::Code,
    evacuation::State,
    membership::Liveness,
    message::VmState,
    plan::Outlook,
    time::milliseconds,
    view::NodeView,
    vm::RunState,
};

use crate::{
    api::outage::{BatteryPoint, Outage, PowerInfo, Stranded, SwitchOffGain},
    drivers::clock,
    units::format_duration,
};

pub(super) fn describe(node: &Node) -> Outage {
    let (reachable, mut lost): (Vec<NodeView>, _) = node
        .nodes_view(clock::now())
        .into_iter()
        .partition(|host| matches!(host.liveness, Liveness::Alive | Liveness::Suspected));
    let power = reachable.into_iter().filter_map(|host| {
        let power = Some(node.power_of(host.id)).filter(|it| it.has_ups)?;
        let (on_battery, ups_unavailable, battery_ms) =
            (power.on_battery, power.is_unavailable, power.battery_ms);
        let may_switch_off = node.may_switch_off(host.id);
        Some((host.name, PowerInfo { on_battery, ups_unavailable, battery_ms, may_switch_off }))
    });
    let shutdowns = node.shutdowns();
    let is_off = |host: &&NodeView| shutdowns.get(&host.id).is_some_and(|it| !it.is_reboot);
    let powered_off = lost.iter().filter(is_off).map(|host| host.name.clone()).collect();
    let names = |is: &dyn Fn(NodeId) -> bool| {
        Vec::from_iter(lost.iter().filter(|host| is(host.id)).map(|host| host.name.clone()))
    };
    let relying = node.relying_hosts();
    let switched_off = names(&|host| node.is_absent(clock::now(), host));
    let return_awaits = names(&|host| relying.contains(&host));
    // The VMs of a daemon that has stopped in good order run on.
    lost.retain(|host| {
        host.liveness == Liveness::Dead
            || node.power_of(host.id).on_battery
            || is_evacuated(node, host)
    });
    Outage {
        power: power.collect(),
        powered_off,
        switched_off,
        return_awaits,
        stranded_vms: if lost.is_empty() { Vec::new() } else { stranded(node, &lost) },
    }
}

fn is_evacuated(node: &Node, host: &NodeView) -> bool {
    let mut active =
        node.evacuation_records().filter(|it| it.state == State::Active && node.goes_on(it.id));
    active.any(|it| {
        it.from_hosts.contains(&host.id) || it.from_sites.contains(&SiteId::of(&host.site))
    })
}

fn stranded(node: &Node, lost: &[NodeView]) -> Vec<Stranded> {
    let is_lost = |host: &String| lost.iter().any(|it| it.name == *host);
    let (mut found, mut fine) = (BTreeMap::<VmId, _>::new(), BTreeSet::new());
    for view in node.vms_view(clock::now()) {
        let (is_arriving, vm) = (view.vm.state == VmState::Arriving, view.vm.vm);
        let runs =
            vm.state == RunState::Running || node.is_restarting(NodeId::of(&view.host), vm.id);
        match is_lost(&view.host) {
            true if runs && !vm.is_pinned() => _ = found.insert(vm.id, (vm.name, view.host)),
            true => _ = fine.insert(vm.id),
            false => fine.extend((view.heard && runs && !is_arriving).then_some(vm.id)),
        }
    }
    // Unlike inventories, these records outlast a restart of this daemon.
    for view in node.owners_view() {
        match (&view.owners[..], view.awaits_boot_from) {
            ([(owner, _)], _) if is_lost(owner) => {
                _ = found.entry(view.vm).or_insert((view.name, owner.clone()))
            }
            (_, Some(from)) if is_lost(&from) => _ = found.insert(view.vm, (view.name, from)),
            ([_], _) => _ = fine.insert(view.vm),
            _ => {}
        }
    }
    found.retain(|vm, _| !fine.contains(vm));
    found
        .into_iter()
        .map(|(vm, (name, host))| Stranded { id: vm.to_string(), name, host })
        .collect()
}

pub(super) fn battery_history(node: &Node, id: EvacuationId) -> Vec<BatteryPoint> {
    let point = |it: &Point| BatteryPoint {
        at_ms: milliseconds(it.at),
        runtime_ms: milliseconds(it.runtime),
        load_percent: it.load_permille.map(|it| it / 10),
        hosts_on: it.hosts_on,
    };
    node.battery_history(id).iter().map(point).collect()
}

pub(super) fn switch_off_gain(gain: Gain) -> SwitchOffGain {
    let Gain { vms, without, as_configured, with_all, is_measured: measured, .. } = gain;
    SwitchOffGain { vms, without, as_configured, with_all, measured }
}

/// How long a host runs on if mains fails now, or has failed.
pub(super) fn battery_ms(node: &Node, host: &NodeView) -> Option<u64> {
    node.power_of(host.id).battery_ms.or(host.host?.runtime_left_ms)
}

/// A warning if a source's battery is too short. `outlook` is that of an evacuation within `battery_ms`.
pub(super) fn check_battery(
    battery_ms: u64,
    outlook: &Outlook,
    gain: Option<Gain>,
) -> Option<Finding> {
    let is_late =
        |it: &&lifeboat_protocol::plan::PlannedVm| it.to.is_some() && it.finish_ms > battery_ms;
    let (late, restarted) =
        (outlook.plan.vms.iter().filter(is_late).count(), outlook.restarted.len());
    let time = |ms: u64| format_duration(std::time::Duration::from_secs(ms.div_ceil(1000)));
    let problem = format!(
        "its battery lasts {}, and the evacuation takes {}: of {} VMs, {late} would be late and {restarted} restarted",
        time(battery_ms),
        time(outlook.plan.total_ms),
        outlook.plan.vms.len()
    );
    let fix = match outlook.would_save {
        0 => "protect the VMs and allow restarts, or add bandwidth or batteries".to_owned(),
        more => format!("`lifeboat policy VM --restart if-late` would save {more} more"),
    };
    let fix = match gain.and_then(|it| switch_off_gain(it).describe()) {
        Some(gain) => format!("{gain}; otherwise {fix}"),
        None => fix,
    };
    (late > 0).then(|| Finding::warning(Code::BatteryShort.name(), problem, fix))
}

/// The only finding of a host that has switched itself off.
pub(super) fn switched_off() -> Finding {
    let problem = "it was empty, and has switched off to save the battery";
    Finding::warning(Code::HostSwitchedOff.name(), problem, "switch it on once mains power is back")
}

/// A warning for a host without a UPS at a site that has one, as after a reinstallation.
pub(super) fn check_ups(node: &Node, host: &NodeView) -> Option<Finding> {
    let mut site = node.directory().nodes().filter(|(_, it)| it.site == SiteId::of(&host.site));
    let (_, other) = site
        .find(|(id, _)| node.power_of(*id).has_ups)
        .filter(|_| node.can_restart() && !node.power_of(host.id).has_ups)?;
    let problem = format!("it reads no UPS, although {} at its site does", other.name);
    Some(Finding::warning(
        Code::UpsUnavailable.name(),
        problem,
        "add [power] to its configuration, and reload",
    ))
}

/// A warning for a UPS that does not say how long it lasts.
pub(super) fn check_runtime(node: &Node, host: &NodeView) -> Option<Finding> {
    let power = node.power_of(host.id);
    (power.has_ups
        && !power.is_unavailable
        && !power.on_battery
        && battery_ms(node, host).is_none())
    .then(|| {
        Finding::warning(
            Code::RuntimeUnknown.name(),
            "its UPS reports no runtime, so that is known only once its charge has begun to fall",
            "time a discharge, and set runtime in [host]",
        )
    })
}
