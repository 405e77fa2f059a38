//! `lifeboat protect`: keeps standby replicas of VMs at another site.

use clap::{Args, builder::BoolishValueParser};
use lifeboat_protocol::{codes::Code, shell};

use super::{ChosenArgs, fail_with, origins, request, wait};
use crate::{
    api::{
        at_risk::AtRiskInfo,
        replicas::{Changed, Keep, Protect, ProtectKey, ReplicaInfo},
    },
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    legible,
    output::{print, print_json, remark},
    problem::Problem,
    render::{
        replicas::{title, warnings},
        words::{size, time},
    },
    units::{ByteSize, parse_duration},
};

const HELP: &str = "\
Examples:
  lifeboat protect web db --wait
  lifeboat protect 'web*' --to b
  lifeboat protect --group shop --to b2 --every 1m
  lifeboat protect --from a --to b
  lifeboat protect db --verify
  lifeboat protect db --pause
  lifeboat protect db --keep-recent 6 --keep-hourly 24 --keep-daily 7
  lifeboat protect db --every site --keep-hourly site

The first round copies the VM's disks to a host that could run it; later rounds send what has changed. \
An evacuation then sends only the last changes, and `lifeboat recover` can start the VM if its host is lost. \
A VM has no recovery point until its first round completes. Disks on shared storage are not replicated; a warning \
names them, unless the setting storage.survives declares that they outlast their site.

An interval or a count that you do not give follows the setting `protect.every` or `protect.keep_...` of the VM's site; \
see `lifeboat config`. One that you give stays with the VM, until you give `site` in its place. A move to another host \
never lengthens the interval or lowers a count that a setting has given.

For a VM that is protected already, this changes the given settings and starts a round. \
Replication continues if this command is interrupted.

Exit status:
  0  every VM is protected; with --wait its round is complete; with --verify its replica matched
  1  a VM was not protected, its round failed, its replica differed, or no daemon answers
  2  invalid arguments or configuration; nothing was changed";

/// A year.
const LONGEST_INTERVAL_S: u64 = 365 * 86_400;

/// Keep standby replicas of VMs at another site.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct ProtectArgs {
    #[command(flatten)]
    pub(super) chosen: ChosenArgs,
    /// Where the replicas are kept [default: as before, the site's protect.to, or the only other site].
    #[arg(long, value_name = "SITE|HOST", value_parser = name)]
    to: Option<String>,
    /// The interval between recovery points, at least 1s [default: as before, the site's, or 5m].
    #[arg(long, value_name = "DURATION|site", value_parser = interval, allow_hyphen_values = true)]
    every: Option<Choice<u64>>,
    /// Keep so many recovery points before the latest [default: as before, the site's, or 0].
    #[arg(long, value_name = "N|site", value_parser = count)]
    keep_recent: Option<Choice<u8>>,
    /// Also keep the first point of each of so many hours.
    #[arg(long, value_name = "N|site", value_parser = count)]
    keep_hourly: Option<Choice<u8>>,
    /// Also keep the first point of each of so many days.
    #[arg(long, value_name = "N|site", value_parser = count)]
    keep_daily: Option<Choice<u8>>,
    /// Also keep the first point of each of so many weeks.
    #[arg(long, value_name = "N|site", value_parser = count)]
    keep_weekly: Option<Choice<u8>>,
    /// Also keep the first point of each of so many months.
    #[arg(long, value_name = "N|site", value_parser = count)]
    keep_monthly: Option<Choice<u8>>,
    /// The most space for each VM's earlier points, such as 50GiB, or `unlimited`.
    #[arg(long, value_name = "SIZE", value_parser = space_bytes)]
    keep_space: Option<u64>,
    /// Take the points of these VMs at one instant, which pauses them briefly.
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, default_missing_value = "yes")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    together: Option<bool>,
    /// Start from copies of the disks that you have put at their paths on the replica's host. They become the replica.
    #[arg(long)]
    seed: bool,
    /// Leave out these disks, such as vdb,vdc, or `none`. A recovery puts blank ones in their place [default: as before].
    #[arg(long, value_name = "TARGETS", value_delimiter = ',', value_parser = name)]
    exclude_disks: Option<Vec<String>>,
    /// Stop replicating until --resume. The replica and its recovery points stay.
    #[arg(long, conflicts_with_all = ["resume", "wait", "verify", "exclude_disks"])]
    pause: bool,
    /// Continue after --pause.
    #[arg(long)]
    resume: bool,
    /// Wait until each VM has a new recovery point.
    #[arg(long)]
    wait: bool,
    /// Compare each replica with its disks in full, and repair it. Implies --wait.
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

fn space_bytes(text: &str) -> Result<u64, String> {
    match text.parse() {
        _ if text == "unlimited" => Ok(0),
        Ok(ByteSize(bytes)) if bytes >= 1 << 20 => Ok(bytes),
        _ => Err("it must be a size of at least 1MiB, or `unlimited`".into()),
    }
}

/// The value of a flag that can also be `site`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice<T> {
    Value(T),
    Site,
}

impl<T> Choice<T> {
    fn parse(text: &str, value: impl Fn(&str) -> Result<T, String>) -> Result<Self, String> {
        match text.eq_ignore_ascii_case("site") {
            true => Ok(Self::Site),
            false => value(text).map(Self::Value).map_err(|why| format!("{why}; or give `site`")),
        }
    }

    fn value(self) -> Option<T> {
        match self {
            Self::Value(value) => Some(value),
            Self::Site => None,
        }
    }
}

fn count(text: &str) -> Result<Choice<u8>, String> {
    Choice::parse(text, |text| text.parse().map_err(|_| "it must be a number from 0 to 150".into()))
}

fn interval(text: &str) -> Result<Choice<u64>, String> {
    Choice::parse(text, interval_s)
}

impl ProtectArgs {
    /// The values that are to follow the site again.
    fn follow(&self) -> Vec<ProtectKey> {
        let counts = [
            self.keep_recent,
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
        ];
        let follows = [self.every == Some(Choice::Site)]
            .into_iter()
            .chain(counts.map(|it| it == Some(Choice::Site)));
        ProtectKey::ALL
            .into_iter()
            .zip(follows)
            .filter_map(|((key, _), follows)| follows.then_some(key))
            .collect()
    }
}

fn interval_s(text: &str) -> Result<u64, String> {
    let interval = parse_duration(text).map_err(|error| error.to_string())?;
    match (interval.as_secs(), interval.subsec_nanos()) {
        (seconds @ 1..=LONGEST_INTERVAL_S, 0) => Ok(seconds),
        _ => Err("it must be whole seconds, from 1s to a year".to_owned()),
    }
}

pub(super) async fn run(daemon: &Daemon, args: &ProtectArgs) -> Result<(), Failure> {
    let (chosen, to) = (args.chosen.chosen(), args.to.clone());
    let keep = Keep {
        recent: args.keep_recent.and_then(Choice::value),
        hourly: args.keep_hourly.and_then(Choice::value),
        daily: args.keep_daily.and_then(Choice::value),
        space_bytes: args.keep_space,
        weekly: args.keep_weekly.and_then(Choice::value),
        monthly: args.keep_monthly.and_then(Choice::value),
    };
    let protect = Protect {
        chosen,
        to,
        every_s: args.every.and_then(Choice::value),
        follow: args.follow(),
        // These flags are about a replica that exists.
        default_to: args.to.is_none() && !(args.pause || args.resume || args.verify),
        verify: args.verify,
        keep,
        together: args.together,
        paused: (args.pause || args.resume).then_some(args.pause),
        seed: args.seed,
        excluded_disks: args
            .exclude_disks
            .clone()
            .map(|it| if it == ["none"] { Vec::new() } else { it }),
    };
    let protect = protect.into_request();
    let mut changed: Changed = request(daemon, &protect).await?;
    // First rounds differ too much in length to wait for each other.
    if args.wait
        && args.together == Some(true)
        && changed.replicas.iter().any(|it| it.age_s.is_none())
    {
        wait::for_rounds(daemon, changed.replicas).await;
        changed = request(daemon, &protect).await?;
    }
    if changed.replicas.is_empty() && changed.failures.is_empty() {
        changed
            .failures
            .push(Problem::other("no VM matches, so none was protected; see `lifeboat vms`"));
    }
    let say = |text: &str| if args.client.json { Ok(()) } else { print(&legible::name(text)) };
    settings(&changed.replicas).iter().try_for_each(|line| say(line))?;
    changed.warnings.iter().for_each(|text| remark(&format!("warning: {text}")));
    if args.wait || args.verify {
        let (all, mut of_contents) = (std::mem::take(&mut changed.replicas), Vec::new());
        let mut complete = 0;
        for (one, round) in wait::for_rounds(daemon, all).await {
            let lacks = lacking(&one, &changed.disks_at_risk);
            complete += usize::from(round.is_ok() && lacks.is_empty());
            let outcome = |()| match args.verify {
                true => verdict(&one, &lacks),
                false => Ok(completed(&one, &lacks)),
            };
            match round.map(outcome) {
                Ok(Ok(text)) => say(&text)?,
                Ok(Err(problem)) => of_contents.push(problem),
                Err(problem) => changed.failures.push(problem),
            }
            warnings(&one).for_each(|text| remark(&text));
            changed.replicas.push(one);
        }
        let closing = wait::closing(complete, changed.replicas.len()).filter(|_| !args.verify);
        closing.map_or(Ok(()), |text| say(&text))?;
        // The last problem gives the command its code.
        of_contents.sort_by_key(|problem| problem.code == Code::ReplicaDamaged);
        changed.failures.extend(of_contents);
    } else if changed.replicas.iter().any(|one| one.age_s.is_none()) {
        say(
            "There is no recovery point until the first round completes; see `lifeboat replicas`.",
        )?;
    }
    if args.client.json {
        print_json(&changed)?;
    }
    fail_with(&changed.failures, Code::ProtectFailed)
}

/// A line for the VMs that have the same hosts and the same settings.
fn settings(all: &[ReplicaInfo]) -> Vec<String> {
    let mut alike: Vec<(_, Vec<&str>)> = Vec::new();
    for one in all {
        let key =
            (&one.host, &one.replica_host, one.paused, origins::terms(one), &one.excluded_disks);
        match alike.iter_mut().find(|it| it.0 == key) {
            Some(known) => known.1.push(&one.name),
            None => alike.push((key, vec![&one.name])),
        }
    }
    let mut lines = Vec::new();
    for ((host, to, is_paused, terms, excluded), names) in alike {
        let (listed, verb) =
            (names.join(", "), if names.len() == 1 { "replicates" } else { "replicate" });
        if is_paused {
            let dashes = if names.iter().any(|it| it.starts_with('-')) { "-- " } else { "" };
            let words = Vec::from_iter(names.iter().map(|it| shell::word(it))).join(" ");
            lines.push(format!(
                "Replication of {listed} to {to} is paused. To continue: lifeboat protect --resume {dashes}{words}"
            ));
            continue;
        }
        lines.push(format!("{listed} on {host} {verb} to {to} {terms}"));
        lines.extend(
            (!excluded.is_empty()).then(|| format!("Not replicated: {}.", excluded.join(", "))),
        );
    }
    lines
}

/// Empty, or a clause that names the disks that the replica does not hold.
fn lacking(one: &ReplicaInfo, at_risk: &[AtRiskInfo]) -> String {
    let own = at_risk.iter().filter(|it| it.id == one.id).map(|it| it.disk.to_string());
    own.reduce(|all, one| all + ", " + &one)
        .map(|all| format!("it does not hold {all}"))
        .unwrap_or_default()
}

fn completed(one: &ReplicaInfo, lacks: &str) -> String {
    if !lacks.is_empty() {
        return format!("{} has only a partial recovery point: {lacks}.", one.name);
    }
    let figures = one
        .last_round
        .map(|round| format!(": {} sent in {}", size(round.sent_bytes), time(round.duration_ms)));
    format!("{} has a new recovery point{}.", one.name, figures.unwrap_or_default())
}

fn verdict(one: &ReplicaInfo, lacks: &str) -> Result<String, Problem> {
    let replica = title(one);
    match one.last_round.and_then(|round| round.repaired_bytes) {
        Some(0) if !lacks.is_empty() => Ok(format!("The {replica} is undamaged, but {lacks}.")),
        Some(0) => Ok(format!("The {replica} matched its disks.")),
        Some(bytes) => Err(Problem::new(
            Code::ReplicaDamaged,
            format!(
                "the {replica} differed in {}, and has been repaired; find out what wrote to it",
                size(bytes)
            ),
        )),
        None => Err(Problem::new(
            Code::ReplicationFailed,
            format!(
                "the {replica} has a new recovery point, but no result of a comparison; run \
             `lifeboat protect --verify` again"
            ),
        )),
    }
}
