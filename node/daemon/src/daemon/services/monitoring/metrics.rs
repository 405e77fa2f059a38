//! The metrics. `docs/monitoring.md` lists them.
//!
//! Invariant: the number of series does not grow with the cluster. Only this host's replicas and recoveries have
//! series of their own.

use std::collections::BTreeMap;

use super::{
    super::{
        client::{Client, View, is_cancelled},
        context::Context,
    },
    exposition::Page,
    readiness::Readiness,
    replicas::Standby,
};
use crate::{
    api::{
        EvacuationInfo, HostInfo, LinkInfo, Report, Request, SenderInfo,
        savings::{FullReport, Saved},
    },
    drivers::{clock, host::ups::Ups},
    problem::Problem,
};

/// Only this many evacuations have series: the active ones first, then the newest.
const MAX_EVACUATIONS: usize = 8;

/// The daemon's answers behind one page.
pub(super) struct Snapshot {
    view: View,
    reports: Vec<FullReport>,
}

/// A gauge of each `T`: name, help and value.
type Column<'a, T> = (&'a str, &'a str, &'a dyn Fn(&T) -> Option<f64>);

impl Snapshot {
    pub(super) async fn take(daemon: &Client) -> anyhow::Result<Self> {
        let (view, mut reports) = (daemon.view().await?, Vec::new());
        let all = view.status.evacuations.iter().rev();
        let mut current: Vec<_> =
            all.filter(|one| !is_cancelled(one) && one.merged_into.is_none()).collect();
        current.sort_by_key(|one| one.state != "active");
        for one in current.into_iter().take(MAX_EVACUATIONS) {
            reports.push(daemon.ask(&Request::Report { id: Some(one.id.clone()) }).await?);
        }
        Ok(Self { view, reports })
    }

    /// What a migration needs on this host, and whether it works.
    pub(super) fn components(&self) -> [(&'static str, bool); 4] {
        let status = &self.view.status;
        let mut problems = self.view.daemon_problems.iter().filter_map(Problem::code_name);
        [
            ("hypervisor", status.hypervisor_down.is_none()),
            ("journal", status.journal_failed.is_none()),
            ("carrier", status.carrier_up),
            ("state", problems.all(|code| code != crate::drivers::writable::CODE)),
        ]
    }
}

pub(super) fn render(
    context: &Context,
    snapshot: &Snapshot,
    standby: &Standby,
    survival: Option<&crate::api::survival::Survival>,
) -> String {
    let mut page = Page::new();
    cluster(&mut page, snapshot);
    links(&mut page, &snapshot.view);
    evacuations(&mut page, snapshot);
    recoveries(&mut page, snapshot);
    standby.render(&mut page);
    if let Some(survival) = survival {
        super::survival::render(&mut page, survival);
    }
    if let Some(ups) = &*context.ups.borrow() {
        battery(&mut page, ups);
    }
    if let Some(found) = &*context.readiness.borrow() {
        readiness(&mut page, found);
    }
    let counters = &context.counters;
    page.counter("vm_arrivals", "VMs that arrived on this host", &counters.arrivals);
    page.counter("vm_recoveries", "VMs that this host recovered", &counters.recoveries);
    page.counter("vm_failures", "Failures of VMs on this host", &counters.vm_failures);
    page.counter("hook_runs", "Runs of the hook", &counters.hook_runs);
    page.counter("hook_failures", "Failed or dropped runs of the hook", &counters.hook_failures);
    page.finish()
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}

fn cluster(page: &mut Page, snapshot: &Snapshot) {
    let View { status, daemon_problems, outage, .. } = &snapshot.view;
    let version = [(env!("CARGO_PKG_VERSION"), 1.0)];
    page.gauges("build_info", "The daemon's version", "version", version);
    let components = snapshot.components().map(|(name, up)| (name, f64::from(up)));
    page.gauges("component_up", "Whether a part of this host works", "component", components);
    let hosts = ["alive", "suspected", "dead", "left", "unseen"]
        .map(|state| (state, status.hosts.iter().filter(|one| one.state == state).count() as f64));
    page.gauges("hosts", "Hosts of the cluster, as this one sees them", "state", hosts);
    let mut problems = BTreeMap::new();
    for code in daemon_problems.iter().filter_map(Problem::code_name) {
        *problems.entry(code).or_default() += 1.0;
    }
    page.gauges("daemon_problems", "Current problems of this host's services", "code", problems);
    let on_battery = outage.power.values().filter(|it| it.on_battery).count();
    page.gauge(
        "hosts_on_battery",
        "Reachable hosts of any site that are on battery",
        on_battery as f64,
    );
    page.gauge(
        "vms_stranded",
        "VMs that went down with a host and run nowhere",
        outage.stranded_vms.len() as f64,
    );
    page.gauge("vms_in_doubt", "VMs whose location is uncertain", status.uncertain.len() as f64);
    page.gauge("vms_duplicated", "VMs that run on two hosts", status.doubles.len() as f64);

    let Some(own) = status.hosts.iter().find(|host| host.name == status.node) else { return };
    page.gauge("host_queued_vms", "VMs that have to leave this host", f64::from(own.vms_left));
    page.gauge("host_blocked_vms", "VMs that cannot leave this host", f64::from(own.vms_stuck));
    page.gauge("host_memory_free_bytes", "Memory for arriving VMs", own.memory_free_bytes as f64);
    let runtime = own.runtime_left_ms.map(seconds);
    page.gauge("host_runtime_seconds", "How long this host can still run", runtime);
}

fn links(page: &mut Page, view: &View) {
    let own = |link: &LinkInfo, figure: fn(&SenderInfo) -> f64| {
        Some(link.senders.iter().find(|one| one.host == view.status.node).map_or(0.0, figure))
    };
    let columns: [Column<LinkInfo>; 6] = [
        ("link_capacity_bytes_per_second", "Estimated capacity", &|link| {
            Some(link.capacity_bytes_per_sec as f64)
        }),
        ("link_usable_bytes_per_second", "Capacity that the senders share", &|link| {
            Some(link.usable_bytes_per_sec as f64)
        }),
        ("link_throughput_bytes_per_second", "Rate that arrives from all senders", &|link| {
            Some(link.arrived_bytes_per_sec as f64)
        }),
        ("link_round_trip_seconds", "Round-trip time", &|link| {
            Some(link.round_trip_us as f64 / 1e6)
        }),
        ("link_share_ratio", "This host's share of the link", &|link| {
            own(link, |sender| f64::from(sender.tokens) / 1000.0)
        }),
        ("link_sent_bytes_per_second", "Rate at which this host sends", &|link| {
            own(link, |sender| sender.sent_bytes_per_sec as f64)
        }),
    ];
    for (name, help, value) in columns {
        let values = view.status.links.iter().filter_map(|it| Some((&*it.name, value(it)?)));
        page.gauges(name, help, "link", values);
    }
}

fn evacuations(page: &mut Page, Snapshot { view, reports }: &Snapshot) {
    let columns: [Column<Report>; 14] = [
        ("active", "1 while VMs have to move, 0 when done", &|it| {
            Some(f64::from(it.evacuation.state == "active"))
        }),
        ("partial", "Whether only selected VMs move", &|it| {
            Some(f64::from(view.partial.contains(&it.evacuation.id)))
        }),
        ("arrived_vms", "VMs that have arrived", &|it| Some(it.evacuation.vms_arrived as f64)),
        ("remaining_vms", "VMs that have not arrived", &|Report { evacuation: it, .. }| {
            Some([it.vms_left, it.vms_stuck, it.vms_not_heard].map(f64::from).iter().sum())
        }),
        ("migrating_vms", "VMs in migration", &|it| {
            let is_moving = |state| matches!(state, "moving" | "switching" | "committing");
            Some(it.waiting.iter().filter(|vm| vm.heard && is_moving(&*vm.state)).count() as f64)
        }),
        ("blocked_vms", "VMs that cannot leave", &|it| Some(it.evacuation.vms_stuck.into())),
        ("late_vms", "VMs expected to miss the deadline or the battery", &|it| {
            Some(it.late.len() as f64)
        }),
        ("remaining_bytes", "Data that has to move", &|it| Some(it.evacuation.bytes_left as f64)),
        ("sent_bytes", "Data sent for the VMs that have arrived", &|it| {
            Some(it.arrived.iter().filter_map(|vm| vm.bytes_sent).sum::<u64>() as f64)
        }),
        ("downtime_max_seconds", "Longest pause of a guest", &|it| {
            it.measures.as_ref()?.max_downtime_ms.map(seconds)
        }),
        ("downtime_mean_seconds", "Mean pause of a guest", &|it| {
            it.measures.as_ref()?.mean_downtime_ms.map(seconds)
        }),
        ("remaining_seconds", "Time to finish at the present rate", &|it| {
            it.evacuation.remaining_ms.map(seconds)
        }),
        ("deadline_seconds", "Time until the deadline or the first empty battery", &|it| {
            time_available(&it.evacuation, &view.status.hosts)
        }),
        ("slack_seconds", "Time available less time needed", &|it| {
            let available = time_available(&it.evacuation, &view.status.hosts)?;
            Some(available - seconds(it.evacuation.remaining_ms?))
        }),
    ];
    for (name, help, value) in columns {
        let all = reports.iter().map(|full| &full.report);
        let values = all.filter_map(|it| Some((&*it.evacuation.id, value(it)?)));
        page.gauges(&format!("evacuation_{name}"), help, "evacuation", values);
    }
    let savings: [Column<Saved>; 3] = [
        ("zero", "Zeros that were not sent", &|it| Some(it.zero_bytes as f64)),
        ("deduplicated", "Data that destinations had", &|it| Some(it.deduplicated_bytes as f64)),
        ("compressed", "Data that compression removed", &|it| Some(it.compressed_bytes as f64)),
    ];
    for (name, help, value) in savings {
        let values = reports.iter().filter_map(|FullReport { report, savings, .. }| {
            Some((&*report.evacuation.id, value(&savings.total?)?))
        });
        page.gauges(&format!("evacuation_saved_{name}_bytes"), help, "evacuation", values);
    }
}

fn recoveries(page: &mut Page, Snapshot { view, reports }: &Snapshot) {
    page.gauge("vms_in_conflict", "VMs that several hosts own", view.conflicts as f64);
    let last: BTreeMap<_, _> = view.recoveries.iter().map(|it| (&it.id, it)).collect();
    let own = last.values().filter(|it| it.to == view.status.node);
    let ages = own.map(|it| ([&*it.name, &*it.id], seconds(it.data_age_ms.unwrap_or(0))));
    let help = "Age of the data from which this host recovered a VM";
    page.gauges_by("recovery_data_age_seconds", help, ["vm", "uuid"], ages);
    let counts = reports.iter().map(|it| (&*it.report.evacuation.id, it.recovered.len() as f64));
    page.gauges("evacuation_recovered_vms", "VMs that had to be recovered", "evacuation", counts);
}

/// Seconds until the deadline, or until a host that still has VMs loses power. Negative after the deadline.
fn time_available(evacuation: &EvacuationInfo, hosts: &[HostInfo]) -> Option<f64> {
    let deadline = evacuation.deadline_ms.map(|at| seconds(at) - seconds(evacuation.age_ms));
    let loaded = hosts.iter().filter(|host| {
        (host.vms_left, host.vms_stuck) != (0, 0) && evacuation.sources.contains(&host.name)
    });
    let batteries = loaded.filter_map(|host| match evacuation.silent.contains(&host.name) {
        true => host.runtime_left_ms.map(|_| 0.0),
        false => host.runtime_left_ms.map(seconds),
    });
    batteries.chain(deadline).reduce(f64::min).filter(|_| evacuation.state == "active")
}

fn battery(page: &mut Page, ups: &Ups) {
    page.gauge("ups_up", "Whether the UPS can be read", f64::from(!ups.is_unavailable()));
    let flapping = f64::from(ups.is_flapping(clock::now()));
    page.gauge("ups_flapping", "Whether mains comes and goes", flapping);
    let on_battery = f64::from(ups.on_battery_for(clock::now()).is_some());
    page.gauge("ups_on_battery", "Whether the last reading was on battery", on_battery);
    let Some(reading) = ups.current() else { return };
    let runtime = reading.runtime.map(|time| time.as_secs_f64());
    page.gauge("ups_runtime_seconds", "The UPS's estimate of its runtime", runtime);
    page.gauge("ups_charge_ratio", "Battery charge", reading.charge);
}

fn readiness(page: &mut Page, found: &Readiness) {
    let help = "When readiness was last checked";
    page.gauge("readiness_timestamp_seconds", help, found.unix_seconds as f64);
    page.gauge("ready", "Whether this host could be evacuated", f64::from(found.ready));
    let count = found.vms_not_ready.map(|count| count as f64);
    page.gauge("vms_not_ready", "VMs of this host that could not be evacuated", count);
    let blockers = found.blockers.iter().map(|(code, count)| (code.as_str(), *count as f64));
    page.gauges("readiness_blockers", "Findings that block an evacuation", "code", blockers);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::super::client::tests::view, *};

    #[test]
    fn the_earliest_limit_of_a_host_with_vms_counts() {
        let mut status = view(&[json!({ "deadline_ms": 100_000, "age_ms": 30_000 })]).status;
        for host in &mut status.hosts {
            host.runtime_left_ms = Some(50_000);
        }
        let evacuation = &mut status.evacuations[0];
        assert_eq!(time_available(evacuation, &status.hosts), Some(70.0));
        status.hosts[0].vms_left = 1;
        assert_eq!(time_available(evacuation, &status.hosts), Some(50.0));
        evacuation.age_ms = 110_000;
        assert_eq!(time_available(evacuation, &status.hosts), Some(-10.0));
        evacuation.state = "done".into();
        assert_eq!(time_available(evacuation, &status.hosts), None);
    }
}
