//! What can be written on the command line, checked as far as that needs no daemon.

mod groups;
mod help;
pub(super) mod select;
pub(super) mod values;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgMatches, Args, CommandFactory, Parser, Subcommand, ValueEnum, value_parser};

use crate::api::Terms;
pub(super) use groups::GROUPS;
use lifeboat_demo::DemoOptions;
use values::{address, deadline, name};

/// The whole command line.
#[derive(Debug, Parser)]
#[command(
    name = "lifeboat",
    version,
    about = "Evacuates the virtual machines of a failing site to a safe one.",
    long_about = help::ABOUT,
    after_long_help = help::EXIT_STATUS,
)]
pub struct Cli {
    /// The configuration of this host [default: /etc/lifeboat/lifeboat.toml].
    #[arg(long, global = true, value_name = "FILE", env = "LIFEBOAT_CONFIG")]
    pub config: Option<PathBuf>,
    /// What is to be done.
    #[command(subcommand)]
    pub command: Command,
}

/// What is to be done.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create this host's configuration and key.
    #[command(after_long_help = help::INIT_EXAMPLES)]
    Init(InitArgs),
    /// Run the daemon of this host.
    #[command(after_long_help = help::NODE_HELP)]
    Node {
        /// Log JSON lines to standard error, overriding the configuration. The carrier still uses
        /// `[log] target`.
        #[arg(long)]
        json: bool,
    },
    /// Show problems, hosts, links, evacuations and recoveries.
    #[command(after_long_help = help::STATUS_EXAMPLES)]
    Status(StatusArgs),
    /// List the virtual machines of all hosts.
    #[command(after_long_help = help::VMS_EXAMPLES)]
    Vms(VmsArgs),
    /// Show what an evacuation would do, without starting it.
    #[command(after_long_help = help::PLAN_EXAMPLES)]
    Plan(PlanArgs),
    /// Start an evacuation and follow its progress.
    #[command(after_long_help = help::EVACUATE_EXAMPLES)]
    Evacuate(EvacuateArgs),
    /// Cancel evacuations or a recovery, or declare a host dead.
    #[command(after_long_help = help::CANCEL_EXAMPLES)]
    Cancel(CancelArgs),
    /// Print this host's event log.
    #[command(after_long_help = help::EVENTS_EXAMPLES)]
    Events(EventsArgs),
    /// Show the results of an evacuation, a restore, a recovery or a test.
    #[command(after_long_help = help::REPORT_EXAMPLES)]
    Report(ReportArgs),
    /// Serve a read-only dashboard.
    #[command(after_long_help = help::WEB_EXAMPLES)]
    Web(WebArgs),
    /// Run a local demo: two sites, an evacuation and a daemon crash.
    #[command(after_long_help = help::DEMO_EXAMPLES)]
    Demo(DemoOptions),
    /// Run or stop the carrier, the migration proxy that the daemon starts.
    #[command(after_long_help = help::CARRIER_HELP)]
    Carrier {
        /// Stop the running carrier and abort its migrations; stop the daemon first.
        #[arg(long)]
        stop: bool,
    },
    /// Run the embedded hypervisor, for trying things out without libvirt.
    #[command(hide = true, after_long_help = help::EMBEDDED_HYPERVISOR_HELP)]
    EmbeddedHypervisor {
        /// A JSON file: control socket, memory, processors, and the file of its machines.
        file: PathBuf,
    },
    /// Run the WAN emulator of the demo and the tests.
    #[command(hide = true)]
    WanEmulator {
        /// A JSON file: control socket, links and routes, as `lifeboat demo --keep` leaves one.
        file: PathBuf,
    },
    /// Write the manual pages, one per command.
    Man {
        /// Output directory, which must exist.
        directory: PathBuf,
    },
}

// Subcommands outside `Command`, which is public and exhaustive and so takes no new variant. A doc comment here
// would replace the program's description in --help.
#[derive(Debug, Subcommand)]
pub(super) enum Tool {
    #[command(flatten)]
    Membership(super::membership::MembershipCommand),
    Restore(super::restore::RestoreArgs),
    Adjust(super::adjust::AdjustArgs),
    Policy(super::policy::PolicyArgs),
    #[command(flatten)]
    Standby(super::replicas::StandbyCommand),
    /// Check that the virtual machines could be evacuated and recovered, and say what to fix.
    #[command(after_long_help = help::DOCTOR_EXAMPLES)]
    Doctor(DoctorArgs),
    /// Check the configuration file. Needs no daemon.
    #[command(after_long_help = help::VALIDATE_EXAMPLES)]
    Validate,
    /// Leave this host's VMs as they would be without Lifeboat, before removing it.
    #[command(after_long_help = super::cleanup::HELP)]
    Cleanup,
    /// Make an operator's key, and print its public key.
    #[command(after_long_help = super::operator::HELP)]
    Keygen {
        /// The file for the secret key.
        file: PathBuf,
    },
    /// Opens local sockets for the carrier, which starts it.
    #[command(hide = true)]
    SocketBroker {
        uri: String,
        socket: PathBuf,
        moves: PathBuf,
        images: PathBuf,
    },
    Failover(super::failover::FailoverArgs),
    /// Set up or run the arbiter for unattended failover, at a third place.
    #[command(subcommand, after_long_help = super::failover::arbiter::HELP)]
    Arbiter(super::failover::arbiter::ArbiterCommand),
    /// Stops the guests whose lease has ended. The daemon starts it.
    #[command(hide = true)]
    LeaseGuard,
    /// Write the reference pages of the manual.
    #[command(hide = true)]
    Reference {
        /// Output directory, which must exist.
        directory: PathBuf,
    },
    /// Print a shell completion script.
    #[command(after_long_help = help::COMPLETIONS_EXAMPLES)]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// How to reach the daemon and how to print its answers.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ClientArgs {
    /// The daemon's control socket [default: lifeboat.sock in the configured run_dir].
    #[arg(long, value_name = "PATH", env = "LIFEBOAT_SOCKET")]
    pub socket: Option<PathBuf>,
    /// Print JSON: one value, or one per line for streams.
    #[arg(long)]
    pub json: bool,
}

/// `lifeboat status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StatusArgs {
    /// Include ended tasks older than an hour, as --json always does.
    #[arg(long)]
    pub all: bool,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `lifeboat init`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct InitArgs {
    /// The name of this host.
    pub name: String,
    /// The site of this host.
    #[arg(long)]
    pub site: String,
    /// The address that other hosts connect to. The default port is 7420.
    #[arg(long, value_name = "IP:PORT", value_parser = address)]
    pub address: SocketAddr,
    /// Output directory [default: the directory of the configuration, /etc/lifeboat].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Listen address [default: all addresses at the port of --address; --address itself if that is loopback].
    #[arg(long, value_name = "IP:PORT", value_parser = address)]
    pub listen: Option<SocketAddr>,
    /// Directory for persistent state [default: /var/lib/lifeboat].
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Directory for sockets [default: /run/lifeboat].
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// The hypervisor driver.
    #[arg(long, value_enum, default_value_t = HypervisorName::Libvirt)]
    pub hypervisor: HypervisorName,
    /// The libvirt connection URI [default: qemu:///system].
    #[arg(long, value_name = "URI")]
    pub libvirt_uri: Option<String>,
    /// The socket of the embedded hypervisor [default: hypervisor.sock in --run-dir].
    #[arg(long, value_name = "PATH")]
    pub hypervisor_socket: Option<PathBuf>,
    /// Print JSON: both paths, the peer id and the entry for the other hosts.
    #[arg(long)]
    pub json: bool,
}

/// The hypervisors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HypervisorName {
    /// libvirt with QEMU.
    Libvirt,
    /// An emulated hypervisor for trials.
    Embedded,
}

/// `lifeboat web`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct WebArgs {
    /// Listen address. The page has no authentication.
    #[arg(long, value_name = "IP:PORT", default_value = WEB_ADDRESS)]
    pub listen: SocketAddr,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `lifeboat vms`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct VmsArgs {
    /// Only these VMs, by name, UUID or a pattern such as 'web*'; an unknown VM is an error.
    #[arg(value_name = "VM")]
    pub vm: Vec<String>,
    /// Only those on these hosts.
    #[arg(long, value_delimiter = ',', num_args = 1.., value_parser = name)]
    pub host: Vec<String>,
    /// Only VMs in these states; `resting` is shown as "not migrating".
    #[arg(long, value_delimiter = ',', num_args = 1.., value_parser = VM_STATES)]
    pub state: Vec<String>,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The states that the daemon tells.
const VM_STATES: [&str; 9] = [
    "resting",
    "queued",
    "reserved",
    "moving",
    "switching",
    "committing",
    "failed",
    "unknown",
    "arriving",
];

/// The terms of an evacuation.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct TermsArgs {
    /// Sites and hosts to drain.
    #[arg(
        long, required = true, value_name = "SITE|HOST", value_delimiter = ',', num_args = 1..,
        value_parser = name,
    )]
    pub from: Vec<String>,
    /// Destination sites; VMs are spread over their hosts. A host's own site drains it for maintenance.
    #[arg(
        long, required = true, value_name = "SITE", value_delimiter = ',', num_args = 1..,
        value_parser = name,
    )]
    pub to: Vec<String>,
    /// Time from now by which all VMs should have moved, such as 20m or 1h30m. VMs that can meet it
    /// go first; the others are reported at once.
    #[arg(
        long, value_name = "DURATION", value_parser = deadline, allow_hyphen_values = true,
    )]
    pub deadline: Option<Duration>,
}

impl TermsArgs {
    /// As the daemon is asked.
    pub fn terms(&self) -> Terms {
        let milliseconds =
            |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Terms {
            from: self.from.clone(),
            to: self.to.clone(),
            deadline_ms: self.deadline.map(milliseconds),
        }
    }
}

/// `lifeboat plan`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PlanArgs {
    /// The terms.
    #[command(flatten)]
    pub terms: TermsArgs,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `lifeboat doctor`.
#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    /// Sites and hosts whose machines are checked [default: this host's site].
    #[arg(long, value_name = "SITE|HOST", value_delimiter = ',', num_args = 1.., value_parser = name)]
    pub(super) from: Vec<String>,
    /// Sites that the machines would go to [default: all other sites].
    #[arg(long, value_name = "SITE", value_delimiter = ',', num_args = 1.., value_parser = name)]
    pub(super) to: Vec<String>,
    /// Also measure the links from this host's site. Fills each link for about 5 seconds.
    #[arg(long, conflicts_with = "from")]
    pub(super) measure: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// `lifeboat evacuate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EvacuateArgs {
    /// The terms.
    #[command(flatten)]
    pub terms: TermsArgs,
    /// Start without asking.
    #[arg(long, short)]
    pub yes: bool,
    /// Start and do not follow.
    #[arg(long)]
    pub detach: bool,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `lifeboat cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CancelArgs {
    /// A task's ID from `lifeboat status` [default: all active evacuations].
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Also abort migrations in progress; those VMs stay at the source.
    #[arg(long)]
    pub abort: bool,
    /// Confirm that this host is powered off (manual fencing). Read --help first.
    #[arg(long, value_name = "HOST", conflicts_with_all = ["id", "abort"])]
    pub declare_dead: Option<String>,
    /// Allow --declare-dead when the host's whole site is unreachable, which is usually a link failure.
    #[arg(long, requires = "declare_dead")]
    pub whole_site: bool,
    /// Do not ask before declaring a host dead.
    #[arg(long, short, requires = "declare_dead")]
    pub yes: bool,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `lifeboat events`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EventsArgs {
    /// Keep printing new events until Ctrl-C.
    #[arg(long, short)]
    pub follow: bool,
    /// Only these kinds.
    #[arg(long, value_delimiter = ',', num_args = 1.., value_parser = EVENT_KINDS)]
    pub kind: Vec<String>,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The kinds of events that the daemon tells.
const EVENT_KINDS: [&str; 8] =
    ["rejected", "member", "evacuation", "vm", "failed", "unknown", "link", "alarm"];

/// `lifeboat report`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReportArgs {
    /// A task's ID from `lifeboat status` [default: the newest task; with --json, --html or
    /// --follow, the newest evacuation].
    pub id: Option<String>,
    /// Follow it to its end, as `lifeboat evacuate` does.
    #[arg(long, short)]
    pub follow: bool,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The command line, with `--config` hidden from commands for which it has no meaning.
pub fn command() -> clap::Command {
    let mut command = groups::add_to(Tool::augment_subcommands(Cli::command()));
    let config = command.get_arguments().find(|one| one.get_id() == "config");
    let hidden = config.expect("it is defined").clone().hide(true);
    for name in ["plan", "evacuate"] {
        command = command.mut_subcommand(name, select::add_flags);
    }
    command = super::operator::add_flag(command)
        .mut_subcommand("init", |it| super::init::add_trust(super::init::accept_names(it)));
    let verbose = Arg::new("verbose").long("verbose").short('v').action(clap::ArgAction::SetTrue);
    let verbose =
        verbose.help("Also show details, such as every step, statistics, shares and scores");
    for name in WITH_VERBOSE {
        command = command.mut_subcommand(name, |one| one.arg(verbose.clone()));
    }
    for name in WITHOUT_CONFIG {
        // One that a command has of its own takes the place of the one that all have.
        command = command.mut_subcommand(name, |one| one.arg(hidden.clone()));
    }
    // `ReportArgs` and `DemoOptions` are public and exhaustive, so they take no new fields.
    let html =
        Arg::new("html").long("html").value_name("FILE").value_parser(value_parser!(PathBuf));
    let html = html.help("Write the report to this file, as a self-contained HTML page");
    let web = Arg::new("web").long("web").value_name("IP:PORT").num_args(0..=1);
    let web = web.default_missing_value(WEB_ADDRESS).value_parser(value_parser!(SocketAddr));
    let web = web.help(format!(
        "Serve the dashboard, and keep it up afterwards until Ctrl-C [default address: {WEB_ADDRESS}]"
    ));
    let battery =
        Arg::new("battery").long("battery").value_name("TIME").value_parser(values::deadline);
    let battery = battery.conflicts_with_all(["kill", "json", "svg"]).help(
        "Site a loses power after this time, such as 30s. Guests that would be late are restarted",
    );
    command.mut_subcommand("report", |one| one.arg(html)).mut_subcommand("demo", |one| {
        add_demo_switch_off(add_demo_failover(one.args([web, battery])))
    })
}

/// The command line for these arguments. Its help lists all commands only if they ask for the long help.
pub(super) fn command_for(mut arguments: impl Iterator<Item = OsString>) -> clap::Command {
    // clap has one template for both kinds of help.
    match arguments.any(|it| it == "--help" || it == "help") {
        true => command(),
        false => groups::shorten(command()),
    }
}

fn add_demo_switch_off(demo: clap::Command) -> clap::Command {
    let flag = Arg::new("switch-off").long("switch-off").action(clap::ArgAction::SetTrue);
    let flag = flag.conflicts_with_all(["failover", "kill", "json", "svg"]).help(
        "Show how empty hosts switch off, so that a short battery lasts. --battery sets its \
         runtime with all hosts on. The link's default becomes 120Mbit/s",
    );
    demo.arg(flag).mut_arg("wan", |wan| wan.default_value_if("switch-off", "true", "120Mbit/s"))
}

/// `--switch-off` in the matches of `demo`.
pub(super) fn shows_switch_off(matches: &ArgMatches) -> bool {
    matches.get_flag("switch-off")
}

fn add_demo_failover(demo: clap::Command) -> clap::Command {
    let failover = Arg::new("failover").long("failover").action(clap::ArgAction::SetTrue);
    let failover = failover.conflicts_with_all(["battery", "kill", "json", "svg"]).help(
        "Show unattended failover instead: a cut link moves nothing, then site a loses power and \
         site b boots its VMs. The defaults become 2 hosts and 4 small VMs",
    );
    demo.arg(failover)
        .mut_arg("hosts", |hosts| hosts.default_value_if("failover", "true", "2"))
        .mut_arg("vms", |vms| vms.default_value_if("failover", "true", "4"))
}

/// `--failover` in the matches of `demo`.
pub(super) fn shows_failover(matches: &ArgMatches) -> bool {
    matches.get_flag("failover")
}

/// `--html` in the matches of `report`.
pub(super) fn html_file(matches: &ArgMatches) -> Option<&PathBuf> {
    matches.get_one("html")
}

/// `--battery` in the matches of `demo`.
pub(super) fn battery(matches: &ArgMatches) -> Option<Duration> {
    matches.get_one("battery").copied()
}

/// `--web` in the matches of `demo`.
pub(super) fn web_address(matches: &ArgMatches) -> Option<SocketAddr> {
    matches.get_one("web").copied()
}

const WEB_ADDRESS: &str = "127.0.0.1:7421";

const WITH_VERBOSE: [&str; 7] =
    ["status", "doctor", "evacuate", "restore", "recover", "report", "demo"];

/// `--verbose` in the matches of the whole command line.
pub(super) fn is_verbose(given: &ArgMatches) -> bool {
    let command = given.subcommand().filter(|(name, _)| WITH_VERBOSE.contains(name));
    command.is_some_and(|(_, matches)| matches.get_flag("verbose"))
}

/// Commands that read no configuration.
const WITHOUT_CONFIG: [&str; 6] =
    ["demo", "man", "reference", "completions", "embedded-hypervisor", "wan-emulator"];

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<Command, clap::Error> {
        let words = std::iter::once("lifeboat").chain(line.split_whitespace());
        let matches = command().try_get_matches_from(words)?;
        Cli::from_arg_matches(&matches).map(|cli| cli.command)
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
        command().debug_assert();
    }

    #[test]
    fn several_sites_by_comma_or_space() {
        let check = |line: &str, from: &[&str], to: &[&str]| match parse(line) {
            Ok(Command::Plan(args)) => {
                assert_eq!((args.terms.from, args.terms.to), (owned(from), owned(to)), "{line}");
            }
            other => panic!("{line}: {other:?}"),
        };
        check("plan --from a --to b", &["a"], &["b"]);
        check("plan web --to b", &[], &["b"]);
        check("plan --from a", &["a"], &[]);
        check("plan --from a1,a2 --to b", &["a1", "a2"], &["b"]);
        check("plan --from a1 a2 --to b c", &["a1", "a2"], &["b", "c"]);
        check("plan --from a1 --from a2,a3 --to=b", &["a1", "a2", "a3"], &["b"]);
    }

    #[test]
    fn deadlines() {
        let check = |text: &str, expect: u64| match parse(&format!(
            "evacuate --from a --to b --deadline {text}"
        )) {
            Ok(Command::Evacuate(args)) => {
                assert_eq!(args.terms.terms().deadline_ms, Some(expect), "{text}");
            }
            other => panic!("{text}: {other:?}"),
        };
        check("20m", 1_200_000);
        check("1h30m", 5_400_000);
        check("500ms", 500);
    }

    #[test]
    fn what_is_refused_says_why() {
        let check = |line: &str, expect: &str| {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
            assert!(error.to_string().contains(expect), "{line}: {error}");
        };
        check("plan --from a, --to b", "a name is missing");
        check("evacuate --from a --to b --deadline 20", "no unit");
        check("evacuate --from a --to b --deadline 0s", "past already");
        check("evacuate --from a --to b --deadline -5m", "in the past");
        check("evacuate --from a --to b --deadline 99999999999999d", "more than a year");
        check("evacuate --from a --to b --deadline soon", "not a number");
        check("evacuate --from a --to b --deadline 5parsecs", "not a unit");
        check("cancel 12 --declare-dead a1", "cannot be used with");
        check("cancel --abort --declare-dead a1", "cannot be used with");
        check("cancel --yes", "--declare-dead");
        check("vms --state lost", "resting");
        check("events --kind noise", "alarm");
        check("init a1 --site a --address 10.0.0.256", "IP address or a DNS name");
        check("init a1 --address 10.0.0.1", "--site");
        check("sink", "sink");
    }

    #[test]
    fn the_configuration_can_be_named_anywhere() {
        for line in ["--config /c node", "node --config /c", "carrier --config /c"] {
            let words = std::iter::once("lifeboat").chain(line.split_whitespace());
            let cli = Cli::try_parse_from(words).expect(line);
            assert_eq!(cli.config, Some(PathBuf::from("/c")), "{line}");
        }
    }

    #[test]
    fn a_configuration_is_offered_only_where_it_is_read() {
        for one in Cli::command().get_subcommands() {
            let name = one.get_name();
            let help = parse(&format!("{name} --help")).expect_err("help is not a command");
            let offered = help.to_string().contains("--config <FILE>");
            assert_eq!(offered, !WITHOUT_CONFIG.contains(&name), "{name}: {help}");
        }
    }

    #[test]
    fn every_command_has_help() {
        let mut names = Vec::new();
        for command in Cli::command().get_subcommands() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            // What only other processes call needs no examples.
            let is_for_people =
                !command.is_hide_set() && !["carrier", "man"].contains(&command.get_name());
            names.push((command.get_name().to_owned(), is_for_people));
        }
        for (name, is_for_people) in names {
            let error = parse(&format!("{name} --help")).expect_err("help is not a command");
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{name}");
            let help = error.to_string();
            let is_full = ["Examples:", "Exit status:"].iter().all(|part| help.contains(part));
            assert!(is_full || !is_for_people, "{name}: {help}");
        }
    }

    fn owned(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }
}
