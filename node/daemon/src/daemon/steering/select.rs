//! Checks and describes the selections of partial evacuations.

use std::collections::BTreeMap;

use lifeboat_protocol::{
    Node, NodeId,
    plan::Terms,
    selection::{Patterns, Selection},
    vm::Vm,
};

use crate::{api::answer::Refusal, api::steering::Select, drivers::clock, problem::Problem};

/// The selection, or all that is wrong with it. A pattern that matches nothing is most likely misspelt.
pub(in crate::daemon) fn check(
    node: &Node,
    terms: &Terms,
    select: Select,
) -> Result<Selection, Refusal> {
    let selection = Selection::matching(select.vms, select.groups, select.exclude);
    let Selection::Matching(patterns) = &selection else { return Ok(selection) };
    if !selection.fits() {
        return Err(Refusal::wrong(format!(
            "the patterns are longer than {} bytes together; use wildcards or groups",
            Selection::LONGEST
        )));
    }
    let all = node.plan(clock::now(), terms);
    if ![&all.silent, &all.not_told_yet, &all.hypervisor_down].iter().all(|hosts| hosts.is_empty())
    {
        // The VM may be on one of these hosts.
        return Ok(selection);
    }
    let pinned = pinned(node, terms);
    let vms = || all.vms.iter().map(|one| &one.vm).chain(&pinned);
    let unmatched = |flag: &str, patterns: &[String], matches: fn(&str, &Vm) -> bool| {
        let unmatched = patterns.iter().filter(|one| !vms().any(|vm| matches(one, vm)));
        let text =
            |one| format!("{flag} {one:?} matches no VM of the source hosts; see `lifeboat vms`");
        unmatched.map(text).map(Problem::other).collect::<Vec<_>>()
    };
    let mut wrong = [
        unmatched("--vm", &patterns.vms, Patterns::names),
        unmatched("--group", &patterns.groups, Patterns::names_group),
        unmatched("--exclude", &patterns.exclude, Patterns::names),
    ]
    .concat();
    let is_asked_for =
        |vm: &&Vm| patterns.vms.iter().any(|one| *one == vm.name || *one == vm.id.to_string());
    wrong.extend(pinned.iter().filter(is_asked_for).map(|vm| {
        crate::problem!(
            VmPinned,
            "the policy of {:?} says that it never migrates; change that with `lifeboat policy \
             --migrate auto`",
            vm.name
        )
    }));
    Problem::join(&wrong, "\n").map(Refusal::Wrong).map_or(Ok(selection), Err)
}

/// The VMs of the source hosts that never migrate.
pub(in crate::daemon) fn pinned(node: &Node, terms: &Terms) -> Vec<Vm> {
    let is_source = |host: NodeId| {
        let site = node.directory().site_of(host);
        terms.from_hosts.contains(&host) || site.is_some_and(|it| terms.from_sites.contains(&it))
    };
    let views = node.vms_view(clock::now()).into_iter();
    let stay = views.filter(|one| one.vm.vm.is_pinned() && is_source(NodeId::of(&one.host)));
    stay.map(|one| one.vm.vm).collect()
}

/// What each partial evacuation moves, by its id.
pub(in crate::daemon) fn descriptions(node: &Node) -> BTreeMap<String, String> {
    let describe = |selection: &Selection| match selection {
        Selection::Matching(patterns) => {
            let lists = [
                ("--vm", &patterns.vms),
                ("--group", &patterns.groups),
                ("--exclude", &patterns.exclude),
            ];
            let given = lists.into_iter().filter(|(_, list)| !list.is_empty());
            let given = given.map(|(flag, list)| format!("{flag} {}", list.join(",")));
            Some(given.collect::<Vec<_>>().join(" "))
        }
        Selection::Returning(_) => Some("restore of VMs that were away".into()),
        Selection::MovedBy(movers) => movers.last().map(|id| format!("restore of {id}")),
        _ => None,
    };
    let all = node.evacuation_records().map(|record| record.id);
    all.filter_map(|id| Some((id.to_string(), describe(node.selection(id))?))).collect()
}
