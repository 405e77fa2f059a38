//! `lifeboat policy`: shows and changes VMs' policies.

use std::{collections::BTreeMap, path::Path, time::Duration};

use clap::{Args, ValueEnum, builder::BoolishValueParser, value_parser};
use lifeboat_protocol::restart::Consent;
use serde_json::{Map, Value};

use super::{
    args::{ClientArgs, values::consent},
    connect::Daemon,
    failure::Failure,
    names::{self, Among},
    output::{print, print_json, remark},
};
use crate::{
    api::{
        Request, VmInfo,
        policy::{PolicyAnswer, PolicyInfo, PolicyRequest, WITHIN},
    },
    problem::Problem,
    render::{
        table::{row, table, text},
        words::short,
    },
    units::{format_duration, parse_duration},
};

const EXAMPLES: &str = "\
Examples:
  lifeboat policy                                      # list all policies
  lifeboat policy web db --priority 90 --group shop
  lifeboat policy web db --restart if-late
  lifeboat policy web --ready tcp:443 --after db
  lifeboat policy ups-monitor --migrate never
  lifeboat policy web --reset group";

/// Show or change the policies of virtual machines, on any host.
#[derive(Debug, Args)]
#[command(after_long_help = EXAMPLES)]
pub(super) struct PolicyArgs {
    /// Names, UUIDs or patterns such as 'web*' [default: show all].
    #[arg(value_name = "VM")]
    vms: Vec<String>,
    /// From 0 to 100; 100 leaves first.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(..=100))]
    #[arg(allow_negative_numbers = true)]
    priority: Option<u8>,
    /// Members of a group leave consecutively, for the same site.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Whether evacuations move it.
    #[arg(long, value_name = "WHEN", value_parser = ["auto", "never"], ignore_case = true)]
    migrate: Option<String>,
    /// Whether an evacuation may shut it down and boot it at the destination.
    #[arg(long, value_name = "WHEN", value_parser = consent(), ignore_case = true)]
    restart: Option<Consent>,
    /// Target pause at switchover, such as 500ms.
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    max_downtime: Option<u64>,
    /// Pause allowed if the migration does not converge, such as 5s.
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    max_downtime_escalated: Option<u64>,
    /// Whether the guest may be throttled.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    auto_converge: Option<bool>,
    /// Whether the guest may run at the destination while its memory follows. It is lost if either host dies then.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    post_copy: Option<bool>,
    /// Whether the guest may be paused for the whole copy.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    stop_and_copy: Option<bool>,
    /// Whether pages that the destination already has from any VM are left out, and its own are cached there.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    deduplicate: Option<bool>,
    /// Whether a guest agent may freeze the file systems for a recovery point.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    quiesce: Option<bool>,
    /// Whether rounds use dirty bitmaps. By default they do once libvirt has loaded Lifeboat's hook.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    track_changes: Option<bool>,
    /// How to tell that its service answers after a boot.
    #[arg(long, value_name = "agent|tcp:PORT")]
    ready: Option<String>,
    /// How long that may take, and how long a restart waits for other VMs [default: 3m].
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    ready_timeout: Option<u64>,
    /// The VMs that must be ready before it boots; separate several with commas.
    #[arg(long, value_name = "VM", value_delimiter = ',')]
    after: Vec<String>,
    /// Its IP addresses, for checks and routes. Without a MAC, each is that of its first interface.
    #[arg(long, value_name = "IP[/PREFIX][@MAC]", value_delimiter = ',')]
    address: Vec<String>,
    /// Return attributes to their defaults; separate several with commas.
    #[arg(long, value_name = "ATTRIBUTE", value_delimiter = ',')]
    reset: Vec<Reset>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Reset {
    Priority,
    Group,
    Migrate,
    Restart,
    #[value(alias = "max-downtime-ms")]
    MaxDowntime,
    #[value(alias = "max-downtime-escalated-ms")]
    MaxDowntimeEscalated,
    AutoConverge,
    PostCopy,
    StopAndCopy,
    Deduplicate,
    Quiesce,
    TrackChanges,
    Ready,
    ReadyTimeout,
    After,
    Address,
    All,
}

fn milliseconds(text: &str) -> Result<u64, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

impl PolicyArgs {
    /// The attributes to change. With `--reset all`, the other flags give the new policy.
    fn change(&self) -> Result<Map<String, Value>, Failure> {
        let migrate = self.migrate.as_deref().map(str::to_lowercase);
        let list = |words: &[String]| (!words.is_empty()).then(|| words.join(",")).into();
        let attributes: [(Reset, &str, Value); 16] = [
            (Reset::Priority, "priority", self.priority.into()),
            (Reset::Group, "group", self.group.clone().into()),
            (Reset::Migrate, "migrate", migrate.into()),
            (Reset::Restart, "restart", self.restart.map(Consent::name).into()),
            (Reset::MaxDowntime, "max_downtime_ms", self.max_downtime.into()),
            (
                Reset::MaxDowntimeEscalated,
                "max_downtime_escalated_ms",
                self.max_downtime_escalated.into(),
            ),
            (Reset::AutoConverge, "auto_converge", self.auto_converge.into()),
            (Reset::PostCopy, "post_copy", self.post_copy.into()),
            (Reset::StopAndCopy, "stop_and_copy", self.stop_and_copy.into()),
            (Reset::Deduplicate, "deduplicate", self.deduplicate.into()),
            (Reset::Quiesce, "quiesce", self.quiesce.into()),
            (Reset::TrackChanges, "track_changes", self.track_changes.into()),
            (Reset::Ready, "ready", self.ready.clone().into()),
            (Reset::ReadyTimeout, "ready_timeout_ms", self.ready_timeout.into()),
            (Reset::After, "after", list(&self.after)),
            (Reset::Address, "addresses", list(&self.address)),
        ];
        let mut change = Map::new();
        for (attribute, key, value) in attributes {
            let is_reset = self.reset.contains(&attribute);
            if is_reset && !value.is_null() {
                let flag = attribute.to_possible_value().unwrap_or_default().get_name().to_owned();
                return Err(Failure::Usage(format!("give --{flag} or --reset {flag}, not both")));
            }
            if is_reset || self.reset.contains(&Reset::All) || !value.is_null() {
                change.insert(key.to_owned(), value);
            }
        }
        Ok(change)
    }
}

pub(super) async fn run(mut args: PolicyArgs, config: Option<&Path>) -> Result<(), Failure> {
    // Wrong flags are reported without a daemon too.
    args.change()?;
    let daemon = Daemon::find(&args.client, config)?;
    names::select(&daemon, &mut args.vms, Among::Listed).await?;
    names::select(&daemon, &mut args.after, Among::Listed).await?;
    let request = PolicyRequest { change: args.change()?, vms: args.vms };
    let PolicyAnswer { policies, mut failures } =
        match daemon.call(&request, WITHIN + Duration::from_secs(15)).await {
            Err(Failure::Refused(why)) if why.code_name().is_none() => {
                let advice = "if lifeboat was upgraded, restart the daemon";
                return Err(Failure::other(format!("{why}; {advice}")));
            }
            answer => answer?,
        };
    if args.client.json {
        print_json(&policies)?;
    } else if !policies.is_empty() {
        print(&render(&policies))?;
    } else if failures.is_empty() {
        print("There is no VM on any host.")?;
    }
    if let Some(group) = &args.group {
        warn_of_similar_group(&daemon, group).await;
    }
    // `migrate` is the only attribute that takes effect in an invalid policy.
    if request.change.keys().any(|key| key != "migrate") {
        failures.extend(policies.iter().filter_map(
            |PolicyInfo { name, host, problem, .. }| {
                Some(Problem::other(format!(
                    "{name} on {host}: the change is stored, but the policy is invalid: {}; set or \
                 reset that attribute, or remove an unknown one with `virsh metadata --edit`",
                    problem.as_ref()?
                )))
            },
        ));
    }
    Problem::join(&failures, "\n").map(Failure::NotDone).map_or(Ok(()), Err)
}

async fn warn_of_similar_group(daemon: &Daemon, group: &str) {
    let vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await.unwrap_or_default();
    let mut groups = vms.into_iter().filter_map(|vm| vm.group);
    if let Some(other) = groups.find(|it| it != group && it.to_lowercase() == group.to_lowercase())
    {
        remark(&format!(
            "The groups {group:?} and {other:?} differ only in case, and are separate groups."
        ));
    }
}

fn render(policies: &[PolicyInfo]) -> String {
    let mut made = table(&[
        "vm",
        "host",
        "migrate",
        ">priority",
        "group",
        ">downtime",
        ">escalated",
        "deduplicate",
        "~allows",
    ]);
    let time = |milliseconds| format_duration(Duration::from_millis(milliseconds));
    for one in policies {
        let restart = one.restart.map(|it| format!("restart {it}"));
        let remedies = [
            one.auto_converge.then_some("auto-converge"),
            one.post_copy.then_some("post-copy"),
            one.stop_and_copy.then_some("stop-and-copy"),
            restart.as_deref(),
        ];
        let remedies: Vec<&str> = remedies.into_iter().flatten().collect();
        made.add_row(row([
            short(&one.name),
            one.host.clone(),
            one.migrate.clone(),
            one.priority.to_string(),
            one.group.as_deref().map_or("-".to_owned(), short),
            time(one.max_downtime_ms),
            time(one.max_downtime_escalated_ms),
            if one.deduplicate { "yes" } else { "no" }.to_owned(),
            if remedies.is_empty() { "-".to_owned() } else { remedies.join(", ") },
        ]));
    }
    let problems = policies.iter().filter_map(|PolicyInfo { name, host, problem, .. }| {
        Some(format!("The policy of {name} on {host} is invalid: {}", problem.as_ref()?))
    });
    let rounds = policies.iter().flat_map(|one| {
        let set = [("quiesce", one.quiesce), ("track-changes", one.track_changes)];
        set.into_iter().filter_map(move |(name, value)| {
            Some((&*one.name, format!("rounds with {name} {}", if value? { "yes" } else { "no" })))
        })
    });
    let services = policies.iter().filter_map(|one| {
        let list = |label: &str, words: &[String]| {
            (!words.is_empty()).then(|| format!("{label} {}", words.join(", ")))
        };
        let timeout = one.ready_timeout_ms.map(|ms| format!("timeout {}", time(ms)));
        let parts = [
            list("ready by", one.ready.as_slice()),
            timeout,
            list("boots after", &one.after),
            list("at", &one.addresses),
        ];
        parts
            .into_iter()
            .flatten()
            .reduce(|all, part| all + "; " + &part)
            .map(|all| (&*one.name, all))
    });
    [text(made)]
        .into_iter()
        .chain(merged(services))
        .chain(merged(rounds))
        .chain(problems)
        .collect::<Vec<_>>()
        .join("\n")
}

/// One line for the VMs that share a text.
fn merged<'a>(all: impl Iterator<Item = (&'a str, String)>) -> impl Iterator<Item = String> {
    let mut alike = BTreeMap::<String, Vec<&str>>::new();
    all.for_each(|(name, text)| alike.entry(text).or_default().push(name));
    let mut lines = Vec::from_iter(alike);
    lines.sort_by_key(|(_, names)| names[0]);
    lines.into_iter().map(|(text, names)| format!("{}: {text}.", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vms_with_the_same_settings_share_a_line() {
        let all = [("app", "timeout 5s"), ("db", "ready by tcp:7"), ("web", "timeout 5s")];
        assert_eq!(
            Vec::from_iter(merged(all.into_iter().map(|(name, text)| (name, text.to_owned())))),
            ["app, web: timeout 5s.", "db: ready by tcp:7."]
        );
    }
}
