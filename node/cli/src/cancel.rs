//! `lifeboat cancel`: ending evacuations, and the operator's word that a host is dead.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::time::sleep;

use super::args::CancelArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{can_ask, print, print_json, remark};
use super::question::{Question, list};
use super::replicas::operation;
use super::vms;
use crate::api::compat::is_unknown_op;
use crate::api::steering::{Declaring, SteeringRequest};
use crate::api::{Cancelled, Declared, EvacuationInfo, Request, Status, VmInfo};
use crate::render::words;

/// How long VMs may take to run once their source is declared dead.
const RUNS_WITHIN: Duration = Duration::from_secs(5);
/// Between two looks at them.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Does what was asked.
pub(super) async fn run(daemon: &Daemon, args: &CancelArgs) -> Result<(), Failure> {
    match (&args.declare_dead, &args.id) {
        (Some(host), _) => declare_dead(daemon, args, host).await,
        (None, Some(id)) if operation::is_id(id) => operation::cancel(daemon, id, args).await,
        (None, _) => cancel(daemon, args).await,
    }
}

async fn cancel(daemon: &Daemon, args: &CancelArgs) -> Result<(), Failure> {
    let request = Request::Cancel { id: args.id.clone(), abort: args.abort };
    let cancelled: Vec<Cancelled> = daemon.ask(&request).await?;
    if args.client.json {
        return print_json(&cancelled);
    }
    cancelled.iter().try_for_each(|one| print(&what_it_is_now(one)))?;
    // What was asked for is done, whatever becomes of this.
    let status = daemon.ask::<Status>(&Request::Status).await;
    let unheard = crate::connect::optional(
        "which hosts have not heard of this",
        status.map(|status| unheard(&cancelled, &status)),
    );
    if !unheard.is_empty() {
        remark(&words::learn_later(&unheard));
    }
    Ok(())
}

/// Hosts whose VMs go on to leave until they hear of it.
fn unheard(cancelled: &[Cancelled], status: &Status) -> Vec<String> {
    let is_one = |one: &&EvacuationInfo| cancelled.iter().any(|ended| ended.id == one.id);
    let silent = status.evacuations.iter().filter(is_one).flat_map(|one| &one.silent);
    let silent: BTreeSet<&String> = silent.collect();
    silent.into_iter().cloned().collect()
}

fn what_it_is_now(one: &Cancelled) -> String {
    let Cancelled { id, state, was_so, was_done, goes_on } = one;
    let now = match (was_so, was_done) {
        (true, _) => format!("evacuation {id} was already {state}"),
        (false, true) => format!("evacuation {id}, which was done, is {state}"),
        (false, false) => format!("evacuation {id} is {state}"),
    };
    let then = match state.as_str() {
        _ if !goes_on.is_empty() => {
            let others = goes_on.join(", ");
            return format!(
                "{now}, but its hosts are still drained by {others}; `lifeboat cancel` \
                 cancels all active evacuations"
            );
        }
        _ if *was_done => "its hosts accept VMs again, unless another evacuation drains them",
        "aborted" => {
            "no new migration starts, and those in progress are rolled back unless they \
             have switched over"
        }
        _ => {
            "no new migration starts, restarts are undone, and other migrations in progress will finish"
        }
    };
    format!("{now}: {then}")
}

/// What came of a person's word, for a program.
#[derive(Debug, Serialize)]
struct Given {
    #[serde(flatten)]
    declared: Declared,
    /// VMs of which it was not certain where they run, and is now.
    certain: Vec<String>,
    /// Those that wait for the word of a third host.
    waits: Vec<String>,
}

impl Given {
    fn of(declared: Declared, mut waited: Vec<String>, waits: Vec<String>) -> Self {
        waited.retain(|name| !waits.contains(name));
        Self { declared, certain: waited, waits }
    }
}

async fn declare_dead(daemon: &Daemon, args: &CancelArgs, host: &str) -> Result<(), Failure> {
    let status: Status = daemon.ask(&Request::Status).await?;
    let known: Vec<&str> = status.hosts.iter().map(|host| host.name.as_str()).collect();
    vms::refuse_unknown(&[host.to_owned()], &known)?;
    let vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
    let mut whole_site = args.whole_site;
    if !args.yes {
        if !can_ask() {
            return Err(Failure::Usage(
                "no terminal to confirm on; if you know that the host is powered off, add \
                 --yes"
                    .to_owned(),
            ));
        }
        let checked: Declaring =
            match daemon.ask(&SteeringRequest::CheckDeclareDead { host: host.to_owned() }).await {
                Err(Failure::Refused(why)) if is_unknown_op(&why) => Declaring::default(),
                checked => checked?,
            };
        whole_site |= checked.needs_whole_site;
        question(&status, &vms, host, checked.needs_whole_site)
            .ask(&format!("Do you KNOW that {host} is powered off?"))?;
    }
    let request = Request::DeclareDead { host: host.to_owned(), whole_site };
    let declared: Declared = daemon.ask(&request).await?;
    let here = &status.node;
    let mut waited = waiting_on(here, &vms);
    waited.retain(|name| !declared.not_given.contains(name));
    if args.client.json {
        let waits = until_they_run(daemon, here, &waited).await?;
        return print_json(&Given::of(declared, waited, waits));
    }
    let Declared { not_given, freed } = declared;
    let said = [what_is_not_given(host, here, &not_given), what_is_free(host, here, &freed)];
    for text in said.iter().flatten() {
        print(text)?;
    }
    if waited.is_empty() && said.iter().any(Option::is_some) {
        return Ok(());
    }
    let left = until_they_run(daemon, here, &waited).await?;
    print(&what_came_of_it(host, here, &waited, &left, &vms))
}

/// `is_site_silent`: no host of its site answers.
fn question(status: &Status, vms: &[VmInfo], host: &str, is_site_silent: bool) -> Question {
    let silent = status.hosts.iter().filter(|it| !["alive", "suspected"].contains(&&*it.state));
    let site = list(status.hosts.iter().filter(|it| it.name == host).map(|it| &it.site));
    let cut = is_site_silent.then(|| {
        format!("All of site {site} is silent. The link is the likely cause, and its hosts may still run their VMs.")
    });
    let risk = format!(
        "If {host} or another host runs one of them, it will run twice and may corrupt its disks."
    );
    Question {
        silent: silent.map(|it| it.name.clone()).collect(),
        facts: cut.into_iter().chain([what_waits(&status.node, vms), risk]).collect(),
        claims: vec![format!("{host} is powered off, and not only cut off")],
    }
}

/// What can be done with VMs that had left for a host which is dead.
fn what_is_not_given(dead: &str, here: &str, names: &[String]) -> Option<String> {
    let text = format!(
        "{here} declared {dead} dead and withdrew the handover of: {}. They may run there \
         while {dead} has power. Once it is certainly off, boot them from their disks on \
         another host. If {dead} returns, `virsh destroy` the copies there",
        names.join(", ")
    );
    (!names.is_empty()).then_some(text)
}

/// What becomes of VMs that did not move because a host which is dead had said that it runs them, too.
fn what_is_free(dead: &str, here: &str, names: &[String]) -> Option<String> {
    let text = format!(
        "{here} declared {dead} dead; no longer blocked by an instance there: {}",
        names.join(", ")
    );
    (!names.is_empty()).then_some(text)
}

/// The names of the VMs that wait on a host for the word of another.
fn waiting_on(here: &str, vms: &[VmInfo]) -> Vec<String> {
    let waiting = vms.iter().filter(|vm| vm.state == "unknown" && vm.host == here);
    waiting.map(|vm| vm.name.clone()).collect()
}

/// Those of `waited` that still wait after a while: they wait for the word of a third host.
async fn until_they_run(
    daemon: &Daemon,
    here: &str,
    waited: &[String],
) -> Result<Vec<String>, Failure> {
    let deadline = Instant::now() + RUNS_WITHIN;
    let mut left = waited.to_vec();
    while !left.is_empty() && Instant::now() < deadline {
        sleep(LOOK_EVERY).await;
        let now = waiting_on(here, &daemon.ask::<Vec<VmInfo>>(&Request::Vms).await?);
        left.retain(|name| now.contains(name));
    }
    Ok(left)
}

fn what_came_of_it(
    dead: &str,
    here: &str,
    waited: &[String],
    left: &[String],
    vms: &[VmInfo],
) -> String {
    let run: Vec<&str> =
        waited.iter().filter(|name| !left.contains(name)).map(String::as_str).collect();
    let mut text = format!("{here} declared {dead} dead: ");
    text += &match run.as_slice() {
        [] if waited.is_empty() => {
            format!(
                "no VM here was awaiting its confirmation{}",
                waits_elsewhere(&[dead, here], vms)
            )
        }
        [] => "no waiting VM was resumed".to_owned(),
        run => format!("resolved {}; see `lifeboat vms --host {here}`", run.join(", ")),
    };
    if !left.is_empty() {
        text += &format!("; still waiting here: {}", left.join(", "));
    }
    text
}

/// Where else it is not certain of a VM where it runs: there the word may be meant to be given.
fn waits_elsewhere(but: &[&str], vms: &[VmInfo]) -> String {
    let unknown = vms.iter().filter(|vm| vm.state == "unknown" && !but.contains(&vm.host.as_str()));
    let mut hosts: Vec<&str> = unknown.map(|vm| vm.host.as_str()).collect();
    hosts.sort_unstable();
    hosts.dedup();
    match hosts.as_slice() {
        [] => String::new(),
        hosts => format!("; VMs are in doubt on: {}. Run this command there.", hosts.join(", ")),
    }
}

/// The VMs that the word is about: only a host where copies wait can act on it.
fn what_waits(here: &str, vms: &[VmInfo]) -> String {
    let unknown = || vms.iter().filter(|vm| vm.state == "unknown");
    let on_here: Vec<&str> =
        unknown().filter(|vm| vm.host == here).map(|vm| vm.name.as_str()).collect();
    let mut elsewhere: Vec<&str> =
        unknown().filter(|vm| vm.host != here).map(|vm| vm.host.as_str()).collect();
    elsewhere.sort_unstable();
    elsewhere.dedup();
    match (on_here.as_slice(), elsewhere.as_slice()) {
        ([], []) => "No VM is awaiting handover confirmation.".to_owned(),
        ([], elsewhere) => format!(
            "No VM is waiting on {here}; VMs are in doubt on: {}. Run this command there.",
            elsewhere.join(", ")
        ),
        (on_here, _) => {
            format!("These VMs on {here} may be running elsewhere: {}.", on_here.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::samples::vm;

    fn cancelled(state: &str, was_so: bool) -> Cancelled {
        let (was_done, goes_on) = (false, Vec::new());
        Cancelled { id: "7".to_owned(), state: state.to_owned(), was_so, was_done, goes_on }
    }

    #[test]
    fn it_is_said_that_another_one_goes_on() {
        let goes_on = vec!["5".to_owned()];
        let text = what_it_is_now(&Cancelled { goes_on, ..cancelled("cancelled", false) });
        assert!(text.contains("is cancelled, but its hosts are still drained"), "{text}");
        assert!(text.contains("drained by 5;") && !text.contains("no new migration"), "{text}");
    }

    #[test]
    fn a_program_is_told_what_runs_by_a_persons_word() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let declared = Declared { not_given: names(&["mail"]), freed: Vec::new() };
        let given = Given::of(declared, names(&["web", "db"]), names(&["db"]));
        let told = serde_json::to_value(given).unwrap();
        let expected = serde_json::json!({
            "not_given": ["mail"], "freed": [], "certain": ["web"], "waits": ["db"],
        });
        assert_eq!(told, expected);
    }

    #[test]
    fn it_is_said_who_does_not_know_yet() {
        let one = crate::api::samples::evacuation();
        let ended = [Cancelled { id: one.id.clone(), ..cancelled("cancelled", false) }];
        let of = |silent: &[&str]| {
            let silent = silent.iter().map(|host| (*host).to_owned()).collect();
            let evacuations = vec![EvacuationInfo { silent, ..one.clone() }];
            unheard(&ended, &Status { evacuations, ..crate::api::samples::status() })
        };
        assert_eq!((of(&[]), of(&["a2"])), (Vec::new(), vec!["a2".to_owned()]));
    }

    #[test]
    fn what_was_done_only_takes_arrivals_again() {
        let text = what_it_is_now(&Cancelled { was_done: true, ..cancelled("cancelled", false) });
        let expect = "evacuation 7, which was done, is cancelled: its hosts accept VMs again, \
             unless another evacuation drains them";
        assert_eq!(text, expect);
    }

    #[test]
    fn the_answer_is_what_it_is_now() {
        let check = |state: &str, was_so, expect: &str| {
            let one = cancelled(state, was_so);
            let text = what_it_is_now(&one);
            assert!(text.starts_with(expect), "{text}");
            assert_eq!(text.ends_with("will finish"), state == "cancelled", "{text}");
        };
        check("cancelled", false, "evacuation 7 is cancelled: ");
        check("aborted", false, "evacuation 7 is aborted: ");
        check("aborted", true, "evacuation 7 was already aborted: ");
    }

    #[test]
    fn what_came_of_the_word_is_what_was_seen() {
        let check = |waited: &[&str], left: &[&str], expect: &str| {
            let elsewhere = [vm("web", "b2", "unknown"), vm("old", "a3", "unknown")];
            let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            let (waited, left): (Vec<String>, Vec<String>) = (owned(waited), owned(left));
            let text = what_came_of_it("a3", "b1", &waited, &left, &elsewhere);
            assert_eq!(text, format!("b1 declared a3 dead: {expect}"));
        };
        check(
            &[],
            &[],
            "no VM here was awaiting its confirmation; VMs are in doubt on: b2. Run this \
             command there.",
        );
        let text = what_came_of_it("a3", "b1", &[], &[], &[]);
        assert_eq!(text, "b1 declared a3 dead: no VM here was awaiting its confirmation");
        check(&["web"], &["web"], "no waiting VM was resumed; still waiting here: web");
        check(
            &["web", "db"],
            &["db"],
            "resolved web; see `lifeboat vms --host b1`; still waiting here: db",
        );
        let vms = [vm("web", "b1", "unknown"), vm("db", "b2", "unknown"), vm("x", "b1", "moving")];
        assert_eq!(waiting_on("b1", &vms), ["web"]);
    }

    #[test]
    fn what_left_for_a_dead_host_can_be_started_cold() {
        let text = what_is_not_given("b1", "a1", &["web".to_owned()]).expect("one");
        assert!(text.contains("handover of: web. They may run there while b1 has power"), "{text}");
        let text = what_is_free("b1", "a1", &["web".to_owned()]).expect("one");
        assert!(text.ends_with("no longer blocked by an instance there: web"), "{text}");
        assert_eq!(
            (what_is_not_given("b1", "a1", &[]), what_is_free("b1", "a1", &[])),
            (None, None)
        );
    }

    #[test]
    fn the_word_is_given_where_a_copy_waits() {
        let check = |vms: &[VmInfo], expect: &str| {
            let text = what_waits("b1", vms);
            assert!(text.contains(expect), "{text}");
        };
        check(&[vm("web", "b1", "moving")], "No VM is awaiting handover");
        check(&[vm("web", "b1", "unknown"), vm("db", "b2", "unknown")], "elsewhere: web.");
        check(
            &[vm("web", "b2", "unknown"), vm("db", "b2", "unknown")],
            "in doubt on: b2. Run this",
        );
    }
}
