//! `lifeboat recover`: cold-starts the VMs of lost hosts.
//!
//! Invariant: only VMs that were shown as planned are recovered, and only after the operator's confirmation.

use std::path::PathBuf;

use clap::Args;
use comfy_table::Cell;
use lifeboat_protocol::problem;

use super::{drill, points::parse_at, request};
use crate::{
    api::points::Test,
    api::replicas::{Recover, Recoveries, RecoveryInfo, RecoveryOutcome, ReplicaRequest},
    cli::{
        args::{ClientArgs, values::name},
        connect::Daemon,
        failure::Failure,
        output::{self, can_ask, print, print_json, prompt, remark},
    },
    legible,
    render::{
        problems::with_codes,
        replicas::{service_table, span},
        table::{Mood, cell, table, text},
        words::{short, vms},
    },
};

const HELP: &str = "\
Examples:
  lifeboat recover --from a --dry-run
  lifeboat recover --from a
  lifeboat recover --from a1,a2 --to b2 web db --source-is-off
  lifeboat recover --from a --without c
  lifeboat recover --test --html drill.html
  lifeboat recover db --replace --at 2h

Boots the VMs by priority and boot order, from shared storage or from their replicas. Writes after a replica's recovery \
point are lost; DATA AGE shows its age. A VM that a reachable host has is never recovered. \
--from also takes removed and reinstalled hosts. Repeat the command to boot a recovered VM whose boot failed.

An unreachable host may still run its VMs, and a VM that runs twice can corrupt its data. So power the lost hosts \
off first, and keep them off until this command ends. Confirm that by typing `off`, or with --source-is-off.

Every other member must be reachable, because it could recover the same VMs. Name one that is not with --without, \
after making sure that the VMs do not run there, and that nobody recovers or unfences them there.

A VM is blocked if its lost host would start it after a boot without asking a reachable host. Make sure that it \
cannot, and add --not-held.

--replace recovers VMs whose hosts are reachable. It powers them off and undefines them there, and keeps their disks.

--test boots throw-away copies on isolated networks, runs their checks, and removes them. It changes no VM, \
so it needs no confirmation.

Exit status:
  0  no VM is blocked or has failed
  1  a VM is blocked, has failed or did not pass its check, no VM of these hosts is known, not confirmed, or no daemon answers
  2  invalid arguments or configuration, or no terminal and no --source-is-off; nothing was changed";

/// Start the VMs of lost hosts from replicas or shared storage, or test that.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(in crate::cli) struct RecoverArgs {
    /// Only these VMs, by name or UUID [default: all that the lost hosts had].
    #[arg(value_name = "VM", value_parser = name)]
    vms: Vec<String>,
    /// The lost site or host. May be repeated.
    #[arg(long, required_unless_present_any = ["test", "replace"], value_name = "SITE|HOST", value_delimiter = ',', value_parser = name)]
    from: Vec<String>,
    /// A site or host that may start VMs. May be repeated [default: all reachable hosts].
    #[arg(long, value_name = "SITE|HOST", value_delimiter = ',', value_parser = name)]
    to: Vec<String>,
    /// Confirm that the lost hosts are powered off and stay off. Read --help first.
    #[arg(long)]
    source_is_off: bool,
    /// Go on without this unreachable site or host. May be repeated. Read --help first.
    #[arg(long, value_name = "SITE|HOST", value_delimiter = ',', value_parser = name)]
    without: Vec<String>,
    /// Also recover VMs that their lost host would not hold after a boot. Read --help first.
    #[arg(long)]
    not_held: bool,
    /// Only show what would be done.
    #[arg(long)]
    dry_run: bool,
    /// Use each VM's newest recovery point that is no later than this UTC time or age, such as 90m.
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    at: Option<u64>,
    /// Power off and undefine the named VMs on their reachable hosts first. Their disks are kept.
    #[arg(long, requires = "vms", conflicts_with_all = ["from", "source_is_off"])]
    replace: bool,
    /// With --replace: do not ask.
    #[arg(long, short)]
    yes: bool,
    /// Only boot and check copies [default: of all protected VMs].
    #[arg(long, conflicts_with_all = ["replace", "source_is_off", "without", "not_held", "dry_run"])]
    test: bool,
    /// With --test: leave the copies running.
    #[arg(long)]
    keep: bool,
    /// With --test: only remove the copies that were kept.
    #[arg(long, conflicts_with_all = ["keep", "html", "at", "from", "to"])]
    clean: bool,
    /// With --test: also write the report as a page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(daemon: &Daemon, args: &RecoverArgs) -> Result<(), Failure> {
    match args {
        RecoverArgs { yes: true, replace: false, .. } => Err(Failure::Usage(
            "--yes goes with --replace; confirm the loss of a host with --source-is-off".into(),
        )),
        RecoverArgs { test: true, clean: true, vms, .. } => {
            drill::clean(daemon, vms.clone(), args.client.json).await
        }
        RecoverArgs { test: true, vms, from, to, at, keep, .. } => {
            let test = Test {
                vms: vms.clone(),
                from: from.clone(),
                to: to.clone(),
                at_ms: *at,
                keep: *keep,
            };
            drill::run(daemon, test, args.html.as_deref(), args.client.json).await
        }
        RecoverArgs { keep: false, clean: false, html: None, .. } => recover(daemon, args).await,
        _ => Err(Failure::Usage(
            "--keep, --clean and --html need --test; nothing was changed".into(),
        )),
    }
}

async fn recover(daemon: &Daemon, args: &RecoverArgs) -> Result<(), Failure> {
    let mut all: Recoveries = request(daemon, &args.request(args.vms.clone(), false)).await?;
    let planned: Vec<String> =
        with(&all, RecoveryOutcome::Planned).map(|vm| vm.id.clone()).collect();
    // A request without VMs would stand for all of them.
    let acts = !args.dry_run && !planned.is_empty();
    match args.client.json {
        false if !all.vms.is_empty() => print(&render(&all))?,
        true if acts && !args.source_is_off && can_ask() => remark(&render(&all)),
        _ => {}
    }
    let confirmed =
        if acts && !args.source_is_off { confirm(&all.lost_hosts, args) } else { Ok(()) };
    if acts && confirmed.is_ok() {
        remark(&format!("\nRecovering {}.", vms(planned.len())));
        merge(&mut all, &request(daemon, &args.request(planned, true)).await?);
        if !args.client.json {
            print(&format!("\n{}", render(&all)))?;
        }
    }
    if args.client.json {
        print_json(&with_codes(&all))?;
    }
    confirmed.and_then(|()| verdict(&all, &args.from))
}

impl RecoverArgs {
    fn request(&self, vms: Vec<String>, source_is_off: bool) -> ReplicaRequest {
        let (from, to) = (self.from.clone(), self.to.clone());
        let (without, not_held) = (self.without.clone(), self.not_held);
        let request = if self.at.is_some() || self.replace {
            ReplicaRequest::RecoverPoint
        } else {
            ReplicaRequest::Recover
        };
        request(Recover {
            from,
            to,
            vms,
            source_is_off,
            without,
            not_held,
            at_ms: self.at,
            replace: self.replace,
        })
    }
}

fn with(all: &Recoveries, outcome: RecoveryOutcome) -> impl Iterator<Item = &RecoveryInfo> {
    all.vms.iter().filter(move |vm| vm.outcome == outcome)
}

fn confirm(lost_hosts: &[String], args: &RecoverArgs) -> Result<(), Failure> {
    let hosts = legible::name(&lost_hosts.join(", "));
    if args.replace {
        let question = format!(
            "\nThis powers off and undefines the VMs on {hosts}. Their later writes stay only on the disks that are kept there. Replace them?"
        );
        return if args.yes { Ok(()) } else { output::confirm(&question) };
    }
    if !can_ask() {
        return Err(Failure::Usage(format!(
            "no terminal to confirm on, so nothing was changed; make sure that these hosts are \
             powered off and stay off: {hosts}; then add --source-is-off"
        )));
    }
    let mut more = String::new();
    if !args.without.is_empty() {
        let without = legible::name(&args.without.join(", "));
        more = format!("The VMs must not run, be recovered or be unfenced on: {without}\n");
    }
    if args.not_held {
        more.push_str("The lost hosts may not hold the VMs after a boot. You must keep them from starting there.\n");
    }
    let answer = prompt(&format!(
        "\nAn unreachable host may still run its VMs. They would then run twice, and can corrupt \
         their data.\nThese hosts must be powered off and stay off: {hosts}\n{more}Type `off` to confirm:"
    ))?;
    match answer.as_str() {
        "off" => Ok(()),
        _ => Err(Failure::NotDone(problem!(NotConfirmed, "not confirmed; nothing was changed"))),
    }
}

/// Replaces each planned VM by its result.
fn merge(plan: &mut Recoveries, results: &Recoveries) {
    let is_planned = |vm: &RecoveryInfo| vm.outcome == RecoveryOutcome::Planned;
    for vm in plan.vms.iter_mut().filter(|vm| is_planned(vm)) {
        match results.vms.iter().find(|result| result.id == vm.id && !is_planned(result)) {
            Some(result) => vm.clone_from(result),
            None => {
                vm.outcome = RecoveryOutcome::Failed;
                vm.reasons.push(problem!(
                    RecoveryFailed,
                    "the daemon reported no result; look for it in `lifeboat vms`"
                ));
            }
        }
    }
}

fn verdict(all: &Recoveries, from: &[String]) -> Result<(), Failure> {
    let left =
        with(all, RecoveryOutcome::Blocked).chain(with(all, RecoveryOutcome::Failed)).count();
    match (all.vms.len(), left) {
        (0, _) => Err(Failure::NotDone(problem!(
            RecoveryFailed,
            "no reachable host knows a VM of {}, so nothing can be recovered; check the name, and \
             that `lifeboat status` shows the other site's hosts as alive",
            legible::name(&from.join(", "))
        ))),
        (_, 0) if all.vms.iter().flat_map(|vm| &vm.service).any(|it| it.failure.is_some()) => {
            Err(Failure::NotDone(problem!(
                ServiceNotReady,
                "the VMs are recovered, but not every service has answered; check their consoles and networks"
            )))
        }
        (_, 0) => Ok(()),
        (total, _) => Err(Failure::NotDone(problem!(
            RecoveryFailed,
            "{left} of {} blocked or failed; fix the causes shown, and repeat `lifeboat recover`",
            vms(total)
        ))),
    }
}

fn render(all: &Recoveries) -> String {
    let mut made = table(&["vm", "from", "to", "?>priority", ">data age", "state"]);
    let mut notes = String::new();
    for vm in &all.vms {
        let (name, (state, mood)) = (legible::name(&vm.name), state(vm));
        let age = match (vm.data_age_s, vm.outcome) {
            (Some(age), _) => span(age),
            (None, RecoveryOutcome::Planned | RecoveryOutcome::Recovered) => {
                "shared storage".into()
            }
            (None, _) => "-".to_owned(),
        };
        made.add_row(vec![
            Cell::new(short(&name)),
            Cell::new(legible::name(&vm.from)),
            Cell::new(legible::name(vm.to.as_deref().unwrap_or("-"))),
            Cell::new(vm.priority),
            Cell::new(age),
            cell(state, mood),
        ]);
        for (label, texts) in [(state, &vm.reasons), ("warning", &vm.warnings)] {
            notes.extend(
                texts.iter().map(|text| format!("\n{label}: {name}: {}", legible::name(text))),
            );
        }
    }
    let gap = if notes.is_empty() { "" } else { "\n" };
    format!(
        "{}{gap}{notes}{}",
        text(made),
        service_table(all.vms.iter().flat_map(|vm| &vm.service))
    )
}

fn state(vm: &RecoveryInfo) -> (&'static str, Mood) {
    match (vm.outcome, vm.starts) {
        (RecoveryOutcome::Planned, true) => ("planned", Mood::Plain),
        (RecoveryOutcome::Planned, false) => ("planned, stays shut off", Mood::Plain),
        (RecoveryOutcome::Recovered, true) => ("recovered", Mood::Plain),
        (RecoveryOutcome::Recovered, false) => ("recovered, shut off", Mood::Plain),
        (RecoveryOutcome::Elsewhere, _) => ("elsewhere", Mood::Plain),
        (RecoveryOutcome::Blocked, _) => ("blocked", Mood::Bad),
        (RecoveryOutcome::Failed, _) => ("failed", Mood::Bad),
    }
}
