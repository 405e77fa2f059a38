//! `lifeboat config`: the settings that are shared by the cluster or a site.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use serde_json::json;

use crate::api::{
    Request, Status,
    membership::MembershipRequest,
    replicas::{ReplicaRequest, Replicas},
    settings::{Origin, SettingInfo, Settings, State},
    steering::SteeringRequest,
};
use crate::config::shared::{Setting, Values, read_file};
use crate::render::table;
use crate::{
    args::ClientArgs,
    connect::Daemon,
    failure::Failure,
    output::{print, print_json, remark},
    problem,
    replicas::origins,
    units::parse_duration,
};

pub(super) const HELP: &str = "\
Examples:
  lifeboat config show
  lifeboat config set link.a.b.ceiling=400Mbit/s mapping.b.bridges.br0=br1
  lifeboat config set --site a power.ups=rack1@10.0.0.5 power.evacuate_after=2m power.evacuate_to=b
  lifeboat config set --site a storage.survives=pool:metro,server:nas.example.com
  lifeboat config set site.a.manager.kind=nova mapping.b.ports.192.0.2.0/24=br1
  lifeboat config unset site.a.protect.to
  lifeboat config apply shared.toml

The tables link, mapping, replication, monitoring, power, protect and manager can be shared, as can host.runtime, storage.survives, \
storage.evacuate and failover.lease. A host's file goes before its site's values, and those before the cluster's. Write a list with commas. \
For security, hook, routes, confine and power.switch_off stay in each host's file.

Exit status:
  0  the change is stored on this host; members that have yet to confirm it are named
  1  refused, or no daemon answers
  2  invalid arguments or settings; nothing was changed";

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// List the settings that are set, each with its origin.
    Show(ClientArgs),
    /// Change settings on all hosts, in one step.
    Set {
        /// For example replication.ceiling=50Mbit/s.
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = pair)]
        values: Vec<(String, String)>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Sign all members and settings that this host has, for hosts that ignore them. Check `show` and `status` first.
    Approve(ClientArgs),
    /// Remove shared settings.
    Unset {
        /// As `lifeboat config show` lists them.
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Set all values of a file. Other settings stay.
    Apply {
        /// Tables as in a host's file. Those of one site are named `site.NAME.power` and so on. `-` is standard input.
        file: PathBuf,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// Only for the hosts of this site. The same as `site.SITE.` before each key.
    #[arg(long)]
    site: Option<String>,
    /// Check the change and show its result, without making it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .map(|(key, value)| (key.trim().into(), value.trim().into()))
        .ok_or("write KEY=VALUE, without spaces")
}

impl ConfigCommand {
    pub(super) fn client(&self) -> &ClientArgs {
        match self {
            Self::Show(client) | Self::Approve(client) => client,
            Self::Set { change, .. } | Self::Unset { change, .. } | Self::Apply { change, .. } => {
                &change.client
            }
        }
    }

    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), Failure> {
        let (daemon, set) =
            (Daemon::find(self.client(), config)?, |(key, value)| (key, Some(value)));
        let is_file = matches!(self, Self::Apply { .. });
        let (values, args): (Values, _) = match self {
            Self::Show(client) => {
                let settings = daemon.ask(&MembershipRequest::Settings).await?;
                return if client.json { print_json(&settings) } else { show(&settings) };
            }
            Self::Approve(client) => {
                return submit(&daemon, MembershipRequest::Approve, client.json).await;
            }
            Self::Set { values, change } => (values.into_iter().map(set).collect(), change),
            Self::Unset { keys, change } => {
                (keys.into_iter().map(|key| (key, None)).collect(), change)
            }
            Self::Apply { file, change } => {
                let file = if file == Path::new("-") { "/dev/stdin".into() } else { file };
                let values = read_file(&file).map_err(Failure::Usage)?;
                if values.is_empty() {
                    remark(&format!("warning: {} has no settings", file.display()));
                }
                (values.into_iter().map(set).collect(), change)
            }
        };
        let prefix = args.site.map_or(String::new(), |site| {
            if site.contains('.') { format!("site.\"{site}\".") } else { format!("site.{site}.") }
        });
        // A file may mix a site's tables with those that hold for the whole cluster.
        let scoped = |key: String| match key.split('.').next() {
            Some("link" | "mapping") if is_file => key,
            _ => format!("{prefix}{key}"),
        };
        let values = values.into_iter().map(|(key, value)| (scoped(key), value)).collect();
        refuse_opt_ins(&values)?;
        refuse_if_unknown(&daemon, &values).await?;
        refuse_for_older_hosts(&daemon, &values).await?;
        let effects = effects_on_vms(&daemon, &values).await;
        let request = MembershipRequest::ChangeSettings { values, dry_run: args.dry_run };
        submit(&daemon, request, args.client.json).await?;
        crate::connect::optional("which VMs the change affects", effects)
            .iter()
            .for_each(|it| remark(it));
        Ok(())
    }
}

/// `failover enable` checks the watchdogs and says what opting in means.
fn refuse_opt_ins(values: &Values) -> Result<(), Failure> {
    match values
        .keys()
        .find(|key| key.replace(['"', '\''], "").starts_with(crate::config::failover::VMS))
    {
        Some(key) => Err(Failure::Usage(format!(
            "change {key} with `lifeboat failover enable` or `lifeboat failover disable`"
        ))),
        None => Ok(()),
    }
}

/// A host that does not know a shared setting fails `doctor` until it is upgraded.
async fn refuse_if_unknown(daemon: &Daemon, values: &Values) -> Result<(), Failure> {
    let is_new = |key: &str| {
        ["storage.survives", "storage.evacuate", "manager.kind"].iter().any(|it| key.ends_with(it))
            || key.starts_with("failover.")
            || key.split_once("mapping.").is_some_and(|it| it.1.split('.').nth(1) == Some("ports"))
    };
    let Some((key, _)) = values.iter().find(|(key, value)| value.is_some() && is_new(key)) else {
        return Ok(());
    };
    let older: Vec<String> = daemon.ask(&SteeringRequest::HostsWithoutSurvives {}).await?;
    refuse_unknown_on(&older, key)
}

/// The same for what release 0.3.0 does not know.
async fn refuse_for_older_hosts(daemon: &Daemon, values: &Values) -> Result<(), Failure> {
    if !values.iter().any(|(key, value)| key.ends_with("host.runtime") && value.is_some()) {
        return Ok(());
    }
    let all: Replicas = daemon.ask(&ReplicaRequest::Replicas { local: false }).await?;
    refuse_unknown_on(&all.older_hosts, "host.runtime")
}

/// Names the VMs that a change of `[protect]` does not reach, and those whose recovery points it deletes.
async fn effects_on_vms(daemon: &Daemon, values: &Values) -> Result<Vec<String>, Failure> {
    let changes = Vec::from_iter(values.iter().filter_map(|(key, value)| {
        let name = key.rsplit_once("protect.").map(|it| it.1).filter(|it| *it != "to")?;
        let number =
            |text: &str| text.parse().ok().or_else(|| Some(parse_duration(text).ok()?.as_secs()));
        Some((key.parse::<Setting>().ok()?.site, name, value.as_deref().and_then(number)))
    }));
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let all: Replicas = daemon.ask(&ReplicaRequest::Replicas { local: false }).await?;
    let hosts = daemon.ask::<Status>(&Request::Status).await?.hosts;
    let effects = changes.into_iter().flat_map(|(site, name, value)| {
        let is_there = |host: &String| {
            site.as_ref()
                .is_none_or(|site| hosts.iter().any(|it| it.name == *host && it.site == *site))
        };
        origins::effects(
            &Vec::from_iter(all.replicas.iter().filter(|it| is_there(&it.host))),
            name,
            value,
        )
    });
    Ok(effects.collect())
}

fn refuse_unknown_on(older: &[String], key: &str) -> Result<(), Failure> {
    if older.is_empty() {
        return Ok(());
    }
    Err(Failure::NotDone(problem!(
        VersionIncompatible,
        "the release on {} does not know {key}, so nothing was changed; upgrade first, or \
         set it in the files of the upgraded hosts",
        older.join(", ")
    )))
}

async fn submit(daemon: &Daemon, request: MembershipRequest, as_json: bool) -> Result<(), Failure> {
    let is_dry_run = matches!(request, MembershipRequest::ChangeSettings { dry_run: true, .. });
    let settings: Settings = daemon.ask(&request).await?;
    if let MembershipRequest::ChangeSettings { values, .. } = &request
        && values.iter().any(|(key, value)| key.ends_with("storage.survives") && value.is_some())
    {
        remark(
            "Storage that survives is not replicated. The next round of a protected VM deletes the replicas of its volumes on that storage.",
        );
    }
    let unconfirmed =
        if is_dry_run { Vec::new() } else { super::remove::unconfirmed(daemon).await? };
    if as_json {
        return print_json(
            &json!({ "settings": settings.settings, "lost": settings.lost, "unconfirmed": unconfirmed }),
        );
    }
    show(&settings)?;
    print(&match unconfirmed.join(", ") {
        _ if is_dry_run => "The change is valid. Nothing was changed.".into(),
        hosts if hosts.is_empty() => "All hosts have these settings.".into(),
        hosts => format!(
            "Not confirmed yet by {hosts}. A host that is down gets the change when it returns; one that is up may need an upgrade or an operator's key."
        ),
    })
}

fn show(Settings { settings, lost }: &Settings) -> Result<(), Failure> {
    let mut sheet = table::table(&["KEY", "VALUE", "ORIGIN", "SET BY", "ON THIS HOST"]);
    for SettingInfo { key, value, origin, state, author, problem, .. } in settings {
        let origin = match origin {
            Origin::File => "file",
            Origin::Site => "site",
            Origin::Cluster => "cluster",
        };
        let state = match state {
            State::InForce => "in force",
            State::Overridden => "overridden",
            State::OtherSite => "-",
            State::Invalid => "invalid",
        };
        sheet.add_row(table::row(
            [key, value, origin, author.as_deref().unwrap_or("-"), state].map(str::to_owned),
        ));
        problem
            .iter()
            .for_each(|why| remark(&format!("warning: {key} is not applied here: {why}")));
    }
    lost.iter().for_each(|it| remark(&format!("warning: {it}")));
    print(&if settings.is_empty() {
        "All settings have their defaults.".into()
    } else {
        table::text(sheet)
    })
}
