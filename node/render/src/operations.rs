//! Tables of operations, and of the VMs of one.

use comfy_table::Cell;
use lifeboat_protocol::codes::Code;

use super::{
    table::{Mood, cell, row, table, text},
    words::{short, time},
};
use crate::{
    api::operations::{Kind, OperationInfo, State},
    legible,
};

fn state(one: &OperationInfo) -> (&'static str, Mood) {
    match one.state {
        _ if one.stalled.is_some() => ("stalled", Mood::Bad),
        _ if lacks_only_readiness(one) => ("recovered, not all ready", Mood::Warning),
        State::Failed => (one.state.name(), Mood::Bad),
        state => (state.name(), Mood::Plain),
    }
}

fn lacks_only_readiness(one: &OperationInfo) -> bool {
    one.state == State::Failed
        && one.failure.as_ref().is_some_and(|it| it.code == Code::ServiceNotReady)
}

/// Whether its results say all about its VMs. A test changes none, but a failed recovery may have stopped some.
pub fn is_complete(one: &OperationInfo) -> bool {
    one.state == State::Done
        || one.state == State::Failed && one.kind == Kind::Test
        || lacks_only_readiness(one)
}

pub fn operation_table<'a>(all: impl IntoIterator<Item = &'a OperationInfo>) -> String {
    let mut made = table(&["id", "host", "state", ">finished", ">age", "~command"]);
    for one in all {
        let (state, mood) = state(one);
        made.add_row(vec![
            Cell::new(legible::name(&one.id)),
            Cell::new(legible::name(&one.host)),
            cell(state, mood),
            Cell::new(format!("{} of {}", one.vms_finished, one.vms_total)),
            Cell::new(time(one.age_ms)),
            Cell::new(legible::name(&one.command)),
        ]);
    }
    text(made)
}

/// A heading, and each VM's step or final state.
pub fn operation(one: &OperationInfo) -> String {
    let mut made = table(&["vm", "~state"]);
    for vm in &one.progress {
        made.add_row(row([short(&legible::name(&vm.name)), legible::name(&vm.text)]));
    }
    format!("{}\n\n{}", heading(one), text(made))
}

pub fn heading(one: &OperationInfo) -> String {
    let OperationInfo { id, command, host, .. } = one;
    legible::name(&format!(
        "task {id} (`{command}`): {}, started on {host} {} ago",
        state(one).0,
        time(one.age_ms)
    ))
}
