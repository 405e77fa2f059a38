//! The state of unattended failover, as `failover`, `status` and `doctor` print it.

use comfy_table::Cell;

use super::{
    replicas::span,
    table::{Mood, cell, table, text},
    words::short,
};
use crate::{
    api::failover::{Failovers, State},
    legible,
};

const VMS_SHOWN: usize = 10;

/// Only `in_full` lists every VM and host, and says so if there is no VM.
pub fn section(state: &Failovers, in_full: bool) -> String {
    if state.vms.is_empty() && !in_full {
        return String::new();
    }
    let arbiter =
        state.arbiter.as_ref().map(|it| format!("Arbiter: {it}. Lease: {} s.", state.lease_s));
    let mut lines = vec![arbiter.unwrap_or("There is no arbiter.".into())];
    lines.extend(
        state.paused.then(|| "Failover is paused; `lifeboat failover resume` ends that.".into()),
    );
    let mut vms = Vec::from_iter(&state.vms);
    vms.sort_by_key(|it| !it.state.needs_attention());
    let more = vms.split_off(if in_full { vms.len() } else { vms.len().min(VMS_SHOWN) }).len();
    let mut sheet = table(&["VM", "HOST", "STATE", "TO", "MAX DATA LOSS", "COVERS"]);
    for vm in &vms {
        let mood = match vm.state {
            State::Blocked => Mood::Bad,
            State::Unarmed | State::Recovering | State::Paused => Mood::Warning,
            State::Armed | State::Reporting => Mood::Plain,
        };
        let host = |it: &Option<String>| Cell::new(it.as_deref().map_or("-".into(), short));
        let site = |host: &Option<String>| {
            state.hosts.iter().find(|it| Some(&it.name) == host.as_ref()).map(|it| &it.site)
        };
        let stays_in_site = vm.to.is_some() && site(&vm.to) == site(&vm.host);
        let covers = if vm.fence_only || stays_in_site { "host" } else { "host, site" };
        let limit = Cell::new(span(vm.max_data_loss_s));
        let name = Cell::new(short(&vm.name));
        sheet.add_row(vec![
            name,
            host(&vm.host),
            cell(vm.state.name(), mood),
            host(&vm.to),
            limit,
            Cell::new(covers),
        ]);
    }
    lines.push(if vms.is_empty() { "No VM has opted in.".into() } else { text(sheet) });
    lines.extend((more > 0).then(|| format!("`lifeboat failover` lists {more} more.")));
    lines.extend(
        vms.iter()
            .filter_map(|it| Some(it.problem.as_ref()?.about(&it.name).legible().to_string())),
    );
    if in_full {
        lines.extend(hosts(state));
    }
    format!("\nFAILOVER\n{}\n", lines.join("\n"))
}

fn hosts(state: &Failovers) -> Vec<String> {
    let mut sheet = table(&["HOST", "WATCHDOG", "VMS UNDER A LEASE", "CAN FENCE"]);
    for host in &state.hosts {
        let fences = if host.fences.is_empty() { "-".into() } else { host.fences.join(", ") };
        let cells = [
            &host.name,
            host.watchdog.as_deref().unwrap_or("-"),
            &host.leased_vms.len().to_string(),
            &fences,
        ];
        sheet.add_row(Vec::from_iter(cells.map(|it| Cell::new(legible::name(it)))));
    }
    let problems =
        state.hosts.iter().flat_map(|it| &it.problems).map(|it| it.legible().to_string());
    let silent = (!state.unreachable.is_empty())
        .then(|| format!("No answer from {}.", state.unreachable.join(", ")));
    [format!("\n{}", text(sheet))].into_iter().chain(problems).chain(silent).collect()
}
