//! `lifeboat recover`: cold-starts the VMs of lost hosts.
//!
//! Invariant: only VMs that were shown as planned are recovered, and only after the operator's confirmation.

mod outcome;

use std::{collections::BTreeMap, path::PathBuf};

use clap::Args;
use lifeboat_protocol::codes::Code;

use super::{drill, operation, points::parse_at, request};
use crate::{
    api::{
        Request, Status,
        operations::Launch,
        points::Test,
        replicas::{Needs, Recover, Recoveries, RecoveryInfo, RecoveryOutcome, ReplicaRequest},
    },
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    legible,
    output::{can_ask, is_verbose, no_terminal, print, print_json, remark},
    problem,
    question::{Question, list},
    render::{problems::with_codes, words::vms},
};

const HELP: &str = "\
Examples:
  lifeboat recover --from a --dry-run
  lifeboat recover --from a
  lifeboat recover --from a1,a2 --to b2 web db --source-is-off
  lifeboat recover --from a --without c
  lifeboat recover --test --html drill.html
  lifeboat recover db --replace --at 2h
  lifeboat recover --resume op-5c1e09b7

Boots the VMs by priority and boot order, from shared storage or from their replicas. Writes after a replica's recovery \
point are lost; DATA AGE shows its age. A VM that a reachable host has is never recovered. \
--from also takes removed and reinstalled hosts. Repeat the command to boot a recovered VM whose boot failed.

An unreachable host may still run its VMs, and a VM that runs twice can corrupt its data. So power the lost hosts \
off first, and keep them off until the task has ended. On a terminal, the command lists all that you must \
confirm, and asks once. Otherwise, confirm with --source-is-off, and if need be with the next two flags.

Every other member must be reachable, because it could recover the same VMs. Name one that is not with --without, \
after making sure that the VMs do not run there, and that nobody recovers or unfences them there.

A VM is blocked if its lost host would start it after a boot without asking a reachable host. Make sure that it \
cannot, and add --not-held.

--replace recovers VMs whose hosts are reachable. It powers them off and undefines them there, and keeps their disks.

--test boots throw-away copies on isolated networks, runs their checks, and removes them. It changes no VM, \
so it needs no confirmation. A copy passes by its readiness check (`lifeboat policy --ready`) or its guest agent. \
One that has neither is `unverified` once it has booted, which does not change the exit status.

The daemon stores each of these as a task, and continues it after a restart or a power cut. Ctrl-C does not stop \
it. `lifeboat status` shows its ID, `lifeboat report --follow ID` follows it, and `lifeboat cancel ID` ends it.

Exit status:
  0  no VM is blocked or has failed; with --detach, none is blocked
  1  a VM is blocked, has failed or did not pass its check, no VM of these hosts is known, not confirmed, or no daemon answers;
     the task was cancelled; or it continues, but is stalled or Ctrl-C was pressed
  2  invalid arguments or configuration, or no terminal and no --source-is-off; nothing was changed";

/// Start the VMs of lost hosts from replicas or shared storage, or test that.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct RecoverArgs {
    /// Only these VMs, by name, UUID or a pattern such as 'web*' [default: all that the lost hosts had].
    #[arg(value_name = "VM", value_parser = name)]
    pub(super) vms: Vec<String>,
    /// The lost site or host. May be repeated.
    #[arg(long, required_unless_present_any = ["test", "replace", "resume"], value_name = "SITE|HOST", value_delimiter = ',', value_parser = name)]
    pub(super) from: Vec<String>,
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
    /// Only show what would be done. Hosts that still run are assumed to be lost.
    #[arg(long)]
    dry_run: bool,
    /// Use each VM's newest recovery point that is no later than this UTC time or age, such as 90m.
    #[arg(long, value_name = "TIME", value_parser = At::parse)]
    at: Option<At>,
    /// Power off and undefine the named VMs on their reachable hosts first. Their disks are kept.
    #[arg(long, requires = "vms", conflicts_with_all = ["from", "source_is_off"])]
    replace: bool,
    /// With --replace: do not ask.
    #[arg(long, short)]
    yes: bool,
    /// Only boot and check copies [default: of all protected VMs].
    #[arg(long, conflicts_with_all = ["replace", "source_is_off", "without", "not_held", "dry_run"])]
    pub(super) test: bool,
    /// With --test: leave the copies running.
    #[arg(long)]
    keep: bool,
    /// With --test: only remove the copies that were kept.
    #[arg(long, conflicts_with_all = ["keep", "html", "at", "from", "to"])]
    clean: bool,
    /// With --test: also write the report as a page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Start and do not follow.
    #[arg(long, conflicts_with_all = ["dry_run", "clean", "html"])]
    detach: bool,
    /// Follow this task again, and give it the operator's key if it waits for that.
    #[arg(long, value_name = "ID", value_parser = name, conflicts_with_all = [
        "vms", "from", "to", "source_is_off", "without", "not_held", "dry_run", "at", "replace", "yes", "test", "keep",
        "clean", "html", "detach",
    ])]
    resume: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// The value of `--at`.
#[derive(Debug, Clone)]
struct At {
    text: String,
    unix_ms: u64,
}

impl At {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { text: text.trim().to_owned(), unix_ms: parse_at(text)? })
    }
}

pub(super) async fn run(daemon: &Daemon, args: &RecoverArgs) -> Result<(), Failure> {
    match args {
        RecoverArgs { resume: Some(id), .. } => {
            operation::to_the_end(daemon, id, None, args.client.json).await
        }
        RecoverArgs { yes: true, replace: false, .. } => Err(Failure::Usage(
            "--yes goes with --replace, so leave it out; --source-is-off confirms the loss of a host".into(),
        )),
        RecoverArgs { test: true, clean: true, vms, .. } => {
            drill::clean(daemon, vms.clone(), args.client.json).await
        }
        RecoverArgs { test: true, vms, from, to, at, keep, .. } => {
            let test = Test {
                vms: vms.clone(),
                from: from.clone(),
                to: to.clone(),
                at_ms: at.as_ref().map(|it| it.unix_ms),
                keep: *keep,
                launch: Some(args.launch()),
            };
            drill::run(daemon, test, args.html.as_deref(), args.detach, args.client.json).await
        }
        RecoverArgs { keep: false, clean: false, html: None, .. } => recover(daemon, args).await,
        _ => Err(Failure::Usage(
            "--keep, --clean and --html need --test; nothing was changed".into(),
        )),
    }
}

async fn recover(daemon: &Daemon, args: &RecoverArgs) -> Result<(), Failure> {
    let (json, is_confirmed) = (args.client.json, args.source_is_off || args.yes);
    let asks = !args.dry_run && !is_confirmed && can_ask();
    let mut all = match ask(daemon, Recover { for_question: asks, ..args.request() }).await {
        Err(alive) if args.dry_run && alive.code() == Code::HostAlive => {
            let forecast =
                request(daemon, &ReplicaRequest::RecoveryForecast(args.request())).await?;
            remark(
                "Not all of these hosts are off. This is what a recovery would do if they were lost now.",
            );
            forecast
        }
        all => all?,
    };
    if let Some(id) = &all.operation {
        remark(&legible::name(&format!("This command is under way already, as task {id}.")));
        return args.follow(daemon, id, &all).await;
    }
    let needs = all.needs.take().unwrap_or_default();
    let (planned, left_out): (Vec<_>, Vec<_>) =
        all.vms.iter().cloned().partition(|vm| vm.outcome == RecoveryOutcome::Planned);
    // A request without VMs would stand for all of them.
    let acts = !args.dry_run && !planned.is_empty();
    match json {
        false if !all.vms.is_empty() => print(&render(&all))?,
        true if acts && asks => remark(&render(&all)),
        _ => {}
    }
    let confirmed = if acts && !is_confirmed { confirm(&all, &needs, args) } else { Ok(()) };
    if acts && confirmed.is_ok() {
        let mut request = args.request();
        (request.vms, request.source_is_off) =
            (planned.iter().map(|vm| vm.id.clone()).collect(), true);
        request.without.extend(needs.without);
        request.not_held_vms = needs.not_held.into_keys().collect();
        request.launch = Some(Launch { left_out, ..args.launch() });
        remark(&format!("\nRecovering {}.", vms(planned.len())));
        let answer = ask(daemon, request).await?;
        if let Some(id) = &answer.operation {
            remark(&legible::name(&format!("This is task {id}.")));
            all.operation = Some(id.clone());
            for now in &answer.vms {
                all.vms.iter_mut().filter(|vm| vm.id == now.id).for_each(|vm| vm.clone_from(now));
            }
            return args.follow(daemon, id, &all).await;
        }
        // No VM can be recovered any more, or an earlier daemon has answered with the results.
        merge(&mut all, &answer);
        if !json {
            show(&all, args.replace, daemon).await?;
        }
    }
    if json {
        print_json(&with_codes(&all))?;
    }
    confirmed.and_then(|()| verdict(&all, &args.from))
}

async fn ask(daemon: &Daemon, recover: Recover) -> Result<Recoveries, Failure> {
    match recover.at_ms.is_some() || recover.replace {
        true => request(daemon, &ReplicaRequest::RecoverPoint(recover)).await,
        false => request(daemon, &ReplicaRequest::Recover(recover)).await,
    }
}

impl RecoverArgs {
    /// The request for the plan.
    fn request(&self) -> Recover {
        Recover {
            from: self.from.clone(),
            to: self.to.clone(),
            vms: self.vms.clone(),
            without: self.without.clone(),
            not_held: self.not_held,
            at_ms: self.at.as_ref().map(|it| it.unix_ms),
            replace: self.replace,
            launch: (!self.dry_run).then(|| self.launch()),
            ..Recover::default()
        }
    }

    /// Its command has every argument that changes what is done.
    fn launch(&self) -> Launch {
        let mut words = [vec!["recover".to_owned()], self.vms.clone()].concat();
        let flags = [
            ("test", self.test),
            ("keep", self.keep),
            ("replace", self.replace),
            ("not-held", self.not_held),
        ];
        words.extend(
            flags.iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| format!("--{flag}")),
        );
        let at = Vec::from_iter(self.at.iter().map(|it| it.text.clone()));
        let lists =
            [("from", &self.from), ("to", &self.to), ("without", &self.without), ("at", &at)];
        let given = lists.iter().filter(|(_, values)| !values.is_empty());
        words.extend(given.map(|(flag, values)| format!("--{flag} {}", values.join(","))));
        Launch { command: words.join(" "), left_out: Vec::new() }
    }

    async fn follow(&self, daemon: &Daemon, id: &str, plan: &Recoveries) -> Result<(), Failure> {
        if !self.detach {
            return operation::to_the_end(daemon, id, None, self.client.json).await;
        }
        operation::detach(id, plan, self.client.json)?;
        if plan.vms.is_empty() { Ok(()) } else { verdict(plan, &self.from) }
    }
}

fn confirm(plan: &Recoveries, needs: &Needs, args: &RecoverArgs) -> Result<(), Failure> {
    let hosts = legible::name(&plan.lost_hosts.join(", "));
    match (can_ask(), args.replace) {
        (true, true) => question(plan, needs, args).ask("Replace them?"),
        (true, false) => question(plan, needs, args).ask_for("off"),
        (false, true) => Err(no_terminal()),
        (false, false) => Err(Failure::Usage(format!(
            "no terminal to confirm on, so nothing was changed; make sure that these hosts are \
             powered off and stay off: {hosts}; then add --source-is-off"
        ))),
    }
}

fn question(plan: &Recoveries, needs: &Needs, args: &RecoverArgs) -> Question {
    let (hosts, mut claims) = (list(&plan.lost_hosts), Vec::new());
    let fact = if args.replace {
        format!(
            "This powers off and undefines the VMs on {hosts}. Their later writes stay only on the disks that are kept there."
        )
    } else {
        claims.push(format!(
            "These hosts are powered off, and stay off until the task has ended: {hosts}"
        ));
        "An unreachable host may still run its VMs. They would then run twice, and can corrupt their data.".to_owned()
    };
    let without = list(args.without.iter().chain(&needs.without));
    if !without.is_empty() {
        claims.push(format!(
            "The VMs do not run, and will not be recovered or unfenced, on: {without}"
        ));
    }
    if args.not_held {
        claims.push(
            "Nothing will start them on the lost hosts, which may not hold the VMs after a boot"
                .to_owned(),
        );
    }
    let mut not_held = BTreeMap::<&String, Vec<&String>>::new();
    for vm in &plan.vms {
        needs.not_held.get(&vm.id).inspect(|host| not_held.entry(host).or_default().push(&vm.name));
    }
    claims.extend(not_held.into_iter().map(|(host, vms)| {
        format!(
            "Nothing will start these VMs on {host}, which would not hold them after a boot: {}",
            list(vms)
        )
    }));
    Question { silent: needs.silent.iter().cloned().collect(), facts: vec![fact], claims }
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

/// For a plan, and for the results of an earlier daemon. A daemon judges its operations itself.
fn verdict(all: &Recoveries, from: &[String]) -> Result<(), Failure> {
    all.failure(from).map(Failure::NotDone).map_or(Ok(()), Err)
}

fn render(all: &Recoveries) -> String {
    outcome::render(all, is_verbose())
}

/// Prints the results of a recovery that has ended.
pub(super) async fn show(all: &Recoveries, replaces: bool, daemon: &Daemon) -> Result<(), Failure> {
    // Without them, the sentences name hosts instead of sites.
    let hosts = daemon.ask::<Status>(&Request::Status).await.map(|it| it.hosts).unwrap_or_default();
    print(&format!("\n{}\n\n{}", render(all), outcome::closing(all, replaces, &hosts)))
}
