//! `lifeboat vms`: the virtual machines of all hosts.

use std::collections::BTreeMap;

use comfy_table::Cell;

use super::args::VmsArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::names::{self, Among};
use super::output::{print, print_json, remark};
use crate::api::peer_data::FullStatus;
use crate::api::{HostInfo, Request, Status, VmInfo};
use crate::render::problems::with_codes;
use crate::render::table::{Mood, cell, table, text};
use crate::render::words::{self, about, short, size};

/// By the VMs' ids.
type ManagerNames = BTreeMap<String, String>;

/// Asks and prints.
pub(super) async fn run(daemon: &Daemon, mut args: VmsArgs) -> Result<(), Failure> {
    let FullStatus { mut status, peers } = daemon.ask(&Request::Status).await?;
    let known: Vec<&str> = status.hosts.iter().map(|host| host.name.as_str()).collect();
    refuse_unknown(&args.host, &known)?;
    // Those are known to be empty.
    status.hosts.retain(|host| !peers.outage.switched_off.contains(&host.name));
    names::select(daemon, &mut args.vm, Among::Listed).await?;
    let called = names::all(daemon).await.into_iter();
    let called: ManagerNames = called.filter_map(|it| Some((it.id, it.manager_name?))).collect();
    let mut vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
    refuse_untold(&args.vm, &vms, &not_known(&status, &[]))?;
    vms.retain(|vm| is_wanted(&args, vm));
    vms.sort_by(|one, other| (&one.host, &one.name).cmp(&(&other.host, &other.name)));
    let not_known = not_known(&status, &args.host);
    if args.client.json {
        not_known.iter().for_each(|why| remark(why));
        let mut listed = with_codes(&vms);
        for (vm, json) in vms.iter().zip(listed.as_array_mut().into_iter().flatten()) {
            if let Some(name) = called.get(&vm.id) {
                json["manager_name"] = name.as_str().into();
            }
        }
        return print_json(&listed);
    }
    let all = args.vm.is_empty() && args.host.is_empty() && args.state.is_empty();
    let listed = match (vms.as_slice(), all) {
        ([], true) if not_known.is_empty() => "There is no VM on any host.".to_owned(),
        ([], true) => "No VM is known.".to_owned(),
        ([], false) => "No VM matches; `lifeboat vms` lists all of them.".to_owned(),
        (vms, _) => render_with(vms, &called),
    };
    print(&[vec![listed], not_known].concat().join("\n"))
}

/// Of which of the hosts that were asked for it is not known what they run, and why.
fn not_known(status: &Status, asked: &[String]) -> Vec<String> {
    let hosts = |is_meant: &dyn Fn(&HostInfo) -> bool| -> Vec<&str> {
        let asked_for = |host: &&HostInfo| asked.is_empty() || asked.contains(&host.name);
        let meant = status.hosts.iter().filter(asked_for).filter(|host| is_meant(host));
        meant.map(|host| host.name.as_str()).collect()
    };
    let heard = |host: &HostInfo| matches!(host.state.as_str(), "alive" | "suspected");
    let down = hosts(&|host| heard(host) && !host.hypervisor_up);
    let told = |host: &HostInfo| host.vms_told || down.contains(&host.name.as_str());
    let untold = hosts(&|host| !told(host) && heard(host));
    let silent = hosts(&|host| !heard(host));
    let all = [
        about(&silent, words::hosts_unreachable),
        about(&down, words::hypervisors_down),
        about(&untold, words::inventory_pending),
    ];
    all.into_iter().flatten().map(String::from).collect()
}

/// Refuses names that no host has.
pub(super) fn refuse_unknown(asked: &[String], known: &[&str]) -> Result<(), Failure> {
    match asked.iter().find(|name| !known.contains(&name.as_str())) {
        None => Ok(()),
        Some(name) => Err(Failure::Usage(format!(
            "there is no host {name:?} in the cluster file; known: {}",
            known.join(", ")
        ))),
    }
}

/// Refuses VMs that no host has told of, all at once, and says which hosts may have them nevertheless.
fn refuse_untold(asked: &[String], vms: &[VmInfo], not_known: &[String]) -> Result<(), Failure> {
    let is_told = |name: &&String| vms.iter().any(|vm| is_called(vm, name));
    let untold: Vec<String> =
        asked.iter().filter(|name| !is_told(name)).map(|name| format!("{name:?}")).collect();
    if untold.is_empty() {
        return Ok(());
    }
    let mut why = format!(
        "no host has reported a VM {}; `lifeboat vms` lists all known VMs",
        untold.join(" or ")
    );
    for hosts in not_known {
        why.push('\n');
        why.push_str(hosts);
    }
    Err(Failure::Usage(why))
}

fn is_called(vm: &VmInfo, name: &str) -> bool {
    vm.name == name || vm.id.eq_ignore_ascii_case(name)
}

fn is_wanted(args: &VmsArgs, vm: &VmInfo) -> bool {
    (args.vm.is_empty() || args.vm.iter().any(|name| is_called(vm, name)))
        && (args.host.is_empty() || args.host.contains(&vm.host))
        && (args.state.is_empty() || args.state.contains(&vm.state))
}

/// Where the column of groups stands, if any VM belongs to one.
const GROUP_AT: usize = 5;

/// The VMs with what keeps them.
pub(super) fn render(vms: &[VmInfo]) -> String {
    render_with(vms, &ManagerNames::new())
}

fn render_with(vms: &[VmInfo], called: &ManagerNames) -> String {
    let with_names = vms.iter().any(|vm| called.contains_key(&vm.id));
    let with_groups = vms.iter().any(|vm| vm.group.is_some());
    let mut titles =
        vec!["vm", "host", "state", "guest", "?>priority", "?>memory", ">to send", "~problem"];
    if with_groups {
        titles.insert(GROUP_AT, "?group");
    }
    if with_names {
        titles.insert(1, "manager's name");
    }
    let mut made = table(&titles);
    for vm in vms {
        let mood = match vm.state.as_str() {
            "failed" | "unknown" => Mood::Bad,
            _ if !vm.reasons.is_empty() => Mood::Warning,
            _ => Mood::Plain,
        };
        let mut row = vec![
            Cell::new(short(&vm.name)),
            Cell::new(&vm.host),
            cell(words::state_label(&vm.state), mood),
            Cell::new(vm.run_state.replace('_', " ")),
            Cell::new(vm.priority),
            Cell::new(size(vm.memory_bytes)),
            Cell::new(size(vm.remaining_bytes)),
            Cell::new(why(vm)),
        ];
        if with_groups {
            row.insert(GROUP_AT, Cell::new(vm.group.as_deref().unwrap_or("-")));
        }
        if with_names {
            row.insert(
                1,
                Cell::new(
                    called.get(&vm.id).map_or("-".into(), |it| short(&crate::legible::name(it))),
                ),
            );
        }
        made.add_row(row);
    }
    text(made)
}

/// What keeps it, or why no more is known of it.
fn why(vm: &VmInfo) -> String {
    let reasons = vm.reasons.join("\n");
    if vm.run_state != "unknown" || vm.state == "unknown" {
        return reasons;
    }
    let host = &vm.host;
    match (vm.heard, reasons.is_empty()) {
        (true, _) => format!("last known state (the hypervisor of {host} does not answer)"),
        (false, true) => format!("last known state ({host} is unreachable)"),
        (false, false) => format!("last known state ({host} is unreachable): {reasons}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::samples::{gists, status, vm};
    use crate::args::ClientArgs;

    #[test]
    fn groups_are_shown_where_there_are_any() {
        let alone = vm("web", "a1", "queued");
        let grouped = VmInfo { group: Some("shop".to_owned()), ..vm("db", "a1", "queued") };
        assert!(!render(std::slice::from_ref(&alone)).contains("GROUP"));
        let text = render(&[alone, grouped]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].contains("PRIORITY  GROUP"), "{text}");
        assert!(lines[1].contains(" - ") && lines[2].contains(" shop "), "{text}");
    }

    #[test]
    fn all_reasons_are_shown() {
        let text = render(&[VmInfo {
            reasons: vec!["it has a PCI device".to_owned(), "b1: no room".to_owned()],
            ..vm("web", "a1", "queued")
        }]);
        assert!(text.contains("it has a PCI device\n"), "{text}");
        assert!(text.contains("b1: no room"), "{text}");
    }

    #[test]
    fn what_a_silent_host_said_last_is_called_that() {
        let blind = VmInfo { run_state: "unknown".to_owned(), ..vm("web", "a1", "moving") };
        let text = render(std::slice::from_ref(&blind));
        assert!(text.contains("last known state (the hypervisor of a1 does not answer)"), "{text}");
        let unheard = VmInfo { heard: false, ..blind };
        let text = render(std::slice::from_ref(&unheard));
        assert!(text.contains("last known state (a1 is unreachable)"), "{text}");
        let uncertain = VmInfo { state: "unknown".to_owned(), ..unheard };
        assert!(!render(&[uncertain]).contains("unreachable"), "its host may well be heard");
    }

    #[test]
    fn a_host_that_does_not_exist_is_refused() {
        let asked =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert!(refuse_unknown(&asked(&["a1", "b1"]), &["a1", "b1"]).is_ok());
        let refused = refuse_unknown(&asked(&["a1", "zz"]), &["a1", "b1"]);
        assert!(matches!(refused, Err(Failure::Usage(why)) if why.contains("\"zz\"")));
    }

    #[test]
    fn a_vm_that_nobody_told_of_is_refused() {
        let vms = [vm("web", "a1", "queued")];
        let asked = |names: &[&str]| -> Vec<String> {
            names.iter().map(|name| (*name).to_owned()).collect()
        };
        assert!(refuse_untold(&asked(&["web", &vms[0].id]), &vms, &[]).is_ok());
        let silent = ["Not heard: b1".to_owned()];
        let refused = refuse_untold(&asked(&["web", "wbe", "db"]), &vms, &silent);
        let Err(Failure::Usage(why)) = refused else { panic!("{refused:?}") };
        assert!(why.contains("no host has reported a VM \"wbe\" or \"db\";"), "{why}");
        assert!(why.ends_with("\nNot heard: b1"), "{why}");
    }

    #[test]
    fn hosts_that_may_run_more_are_named() {
        let mut status = status();
        assert!(not_known(&status, &[]).is_empty());
        status.hosts[0].hypervisor_up = false;
        status.hosts[0].vms_told = false;
        status.hosts[1].vms_told = false;
        let said = not_known(&status, &[]);
        assert_eq!(said.len(), 2, "{said:?}");
        assert_eq!(gists(&said.join("\n")), "a1 [hypervisor-down]\nb1 [vms-unknown]");
        status.hosts[1].state = "dead".to_owned();
        let said = not_known(&status, &["b1".to_owned()]);
        assert_eq!(gists(&said.join("\n")), "b1 [host-unreachable]");
    }

    #[test]
    fn filters_are_all_met() {
        let check = |hosts: &[&str], states: &[&str], expect: bool| {
            let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            let client = ClientArgs { socket: None, json: false };
            let args = VmsArgs { vm: Vec::new(), host: owned(hosts), state: owned(states), client };
            assert_eq!(is_wanted(&args, &vm("web", "a1", "queued")), expect, "{args:?}");
        };
        check(&[], &[], true);
        check(&["a1", "a2"], &[], true);
        check(&["a2"], &[], false);
        check(&["a1"], &["failed"], false);
        check(&["a1"], &["failed", "queued"], true);
    }
}
