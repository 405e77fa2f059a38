//! What can be written on the command line, checked as far as that needs no daemon.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};

use crate::api::{LONGEST_DEADLINE, Terms};
use crate::config::DEFAULT_PORT;
use crate::demo::DemoOptions;
use crate::units::parse_duration;

const ABOUT: &str = "\
Evacuates the virtual machines of a failing site to a safe one.

A daemon (`lifeboat node`) runs on every host. The hosts share the bandwidth between the sites and \
live-migrate the VMs in priority order. There is no controller: any command works on any host, and an \
evacuation survives the loss of any host.

Check readiness with `lifeboat doctor`, preview with `lifeboat plan`, start with `lifeboat evacuate` and \
review with `lifeboat report`. Each problem ends with a [code] that troubleshooting.md explains.";

const EXIT_STATUS: &str = "\
Exit status:
  0  done
  1  not all done, or refused by the daemon, or no daemon answers
  2  invalid arguments, a site or host that does not exist, or an invalid configuration; nothing was done

Files:
  /etc/lifeboat/lifeboat.toml  the configuration of this host
  /run/lifeboat/lifeboat.sock  the daemon's control socket";

const INIT_EXAMPLES: &str = "\
Examples:
  lifeboat init a1 --site a --address 10.1.0.11
  lifeboat init b1 --site b --address 10.2.0.11:7420 --libvirt-uri qemu:///system
  lifeboat init t1 --site a --address 127.0.0.1:7501 --dir /tmp/t1 --run-dir /tmp/t1/run \\
      --state-dir /tmp/t1/state --hypervisor embedded

Every host needs the [[node]] entries of all the others: this command prints the entry of this \
host, ready to be pasted into their configurations.

The embedded hypervisor needs nothing installed: `lifeboat embedded-hypervisor --help` shows how it \
is run, and docs/getting-started.md, \"Trying it without libvirt\", a whole example.

Exit status:
  0  both files are written
  1  a file already exists or cannot be written; nothing is overwritten
  2  the options give an invalid configuration; nothing was written";

const NODE_HELP: &str = "\
Examples:
  lifeboat node
  lifeboat node --config /tmp/t1/lifeboat.toml
  LIFEBOAT_LOG=debug lifeboat node
  lifeboat node --json 2>&1 | jq -r 'select(.level == \"ERROR\") | .message'
  systemctl enable --now lifeboat

Runs in the foreground and starts the carrier, a separate process that proxies all traffic between \
hosts. A restarted daemon adopts the running carrier and the migrations in progress.

Signals:
  SIGTERM, SIGINT  notify the other hosts and exit. The carrier keeps running. Outgoing migrations wait for the next daemon \
while their VMs keep running. To stop the carrier: `lifeboat carrier --stop`.
  SIGKILL          safe: the state is in the journal.

Environment:
  LIFEBOAT_LOG     log level, overriding `level` in the configuration: error, warn, info, \
debug, trace, or a filter such as debug,libp2p=info
  LIFEBOAT_CONFIG  as --config
  NO_COLOR         no colours in the log

Exit status:
  0  stopped on request
  1  it cannot start: key, journal, sockets or hypervisor; the message says what to do
  2  invalid arguments or configuration; nothing was started";

const CARRIER_HELP: &str = "\
The daemon starts the carrier, which outlives it so that migrations survive a daemon restart. To stop \
the carrier, for example to free its port or to upgrade it:

  systemctl stop lifeboat
  lifeboat carrier --stop
  systemctl start lifeboat

This aborts migrations in progress. Their VMs stay at the source and migrate later.

Exit status:
  0  stopped on request; with --stop: no carrier is running
  1  it cannot start, or does not stop; with --stop: the daemon still runs
  2  invalid arguments or configuration";

const EMBEDDED_HYPERVISOR_HELP: &str = "\
Example of FILE, and of the file that its `vms` names:
  { \"control\": \"/tmp/t1/run/hypervisor.sock\", \"memory\": 1073741824, \"processors\": 4,
    \"vms\": \"/tmp/t1/vms.json\" }
  [ { \"uuid\": \"00000000-0000-0000-0000-000000000001\", \"name\": \"web\", \"memory\": 67108864,
      \"dirty_rate\": 1000000, \"policy\": { \"priority\": 90 } } ]

Its guests hold real memory and write to it. They end with this process.";

const STATUS_EXAMPLES: &str = "\
Examples:
  lifeboat status
  lifeboat status --all
  watch -n 2 lifeboat status
  lifeboat status --json | jq '.hosts[] | select(.state != \"alive\")'

Problems come first. This is the local host's view; other hosts may differ. AGE is the age of each host's data. \
A `cordoned` host accepts no VMs. Narrow terminals omit some columns. --json has everything; \
there `unreachable` is `dead` and `stopped` is `left`.

Exit status:
  0  success
  1  no daemon answers
  2  invalid arguments or configuration";

const VMS_EXAMPLES: &str = "\
Examples:
  lifeboat vms
  lifeboat vms web db
  lifeboat vms --host a1,a2 --state failed,unknown
  lifeboat vms --json | jq -r '.[] | select(.reasons != []) | .name'

Hosts whose VMs are unknown are listed below the table.

Exit status:
  0  success
  1  no daemon answers
  2  invalid arguments, a host or VM that does not exist, or an invalid configuration";

const PLAN_EXAMPLES: &str = "\
Examples:
  lifeboat plan --from a --to b
  lifeboat plan --from a1,a2 --to b c --deadline 20m

Nothing is started. A blocked VM is listed with all known reasons. With libvirt, each destination checks \
each VM: CPU, firmware, networks, names, files and disk space. Checks not finished within 45 s are \
listed, as are hosts whose VMs are unknown; --json has the decision about each file.

Exit status:
  0  a plan was printed, even if VMs are blocked
  1  no daemon answers
  2  invalid arguments (such as an unknown site) or configuration";

const EVACUATE_EXAMPLES: &str = "\
Examples:
  lifeboat evacuate --from a --to b --deadline 20m
  lifeboat evacuate --from a1,a2 --to b --yes --detach
  lifeboat evacuate --from a --to b --yes --json >evacuation.jsonl

Prints the plan and asks for confirmation. --yes skips the prompt and is required without a terminal. \
The evacuation continues if this command exits or the local daemon dies. Follow it from any host with \
`lifeboat report --follow`; stop it with `lifeboat cancel`.

Exit status:
  0  every VM arrived or is reported as stopped or removed; or --detach or Ctrl-C was used
  1  VMs are blocked, no source host is reachable, the evacuation was cancelled or declined,
     or an arrived VM is not confirmed running
  2  invalid arguments (such as an unknown site) or configuration, or no terminal and no --yes;
     nothing was started";

const CANCEL_EXAMPLES: &str = "\
Examples:
  lifeboat cancel
  lifeboat cancel 68f3a2c100000007 --abort
  lifeboat cancel --declare-dead a3

No new migration starts. Those in progress finish, unless --abort rolls them back; a VM that is already \
switching over still arrives. Without an ID, all active evacuations are cancelled, and --abort also \
covers cancelled ones that still have migrations in progress.

Use --declare-dead only when a host became unreachable during a switchover. The VM is then in doubt and \
shown as `unknown`; `lifeboat status` says where to run the command.
  SOURCE dead: run it on the destination, which resumes its copy. If the source is in fact alive, the VM \
runs twice and may corrupt its disks.
  DESTINATION dead: run it on the source. The destination's copy is then never resumed, even if that \
host returns, so you can boot the VM from its disks on another host.
If the whole site is unreachable, the link is probably down; --whole-site overrides this check.

Exit status:
  0  done
  1  refused by the daemon, or no daemon answers, or not confirmed
  2  invalid arguments, a host or an evacuation that does not exist, an invalid configuration, or no terminal
     to confirm at and no --yes";

const EVENTS_EXAMPLES: &str = "\
Examples:
  lifeboat events
  lifeboat events --follow --kind failed,alarm
  lifeboat events --json | jq -r .text

Each daemon keeps its last 2000 events until it restarts. A VM's events are on its source and \
destination hosts.

Exit status:
  0  all events are printed
  1  no daemon answers, or it stopped during --follow
  2  invalid arguments or configuration";

const REPORT_EXAMPLES: &str = "\
Examples:
  lifeboat report
  lifeboat report --follow
  lifeboat report 68f3a2c100000007 --json

Exit status:
  0  success; with --follow: every VM has arrived, or Ctrl-C was pressed
  1  none was started yet, or no daemon answers; with --follow: not all have arrived
  2  invalid arguments, an evacuation that does not exist, or an invalid configuration";

const WEB_EXAMPLES: &str = "\
Examples:
  lifeboat web
  ssh -t -L 7421:127.0.0.1:7421 a1 lifeboat web
  curl -s http://127.0.0.1:7421/state.json | jq .problems

The page is read-only and shows the local daemon's view, also as JSON at /state.json. It reconnects when \
the daemon restarts.

Exit status:
  0  stopped on request
  1  cannot listen on the address
  2  invalid arguments or configuration";

const DEMO_EXAMPLES: &str = "\
Examples:
  lifeboat demo
  lifeboat demo --hosts 2 --vms 4 --wan 200Mbit/s --kill none
  lifeboat demo --kill b2@10s --svg demo.svg --json demo.json
  lifeboat demo --keep /tmp/demo     and meanwhile, to ask one of its hosts:
  lifeboat status --config /tmp/demo/a1/lifeboat.toml

Needs no installation, configuration or root. Each host is a few local processes, with an embedded \
hypervisor whose guests write to real memory; the link is emulated. Guest memory is random, so \
compression does not affect the results. By default it takes about a minute and at most 4 GiB of memory. \
Progress lines lag by up to 250 ms; the final table has exact times.

Exit status:
  0  every VM arrived once, intact
  1  some did not, the demo failed, Ctrl-C was pressed, or the output was closed
  2  invalid arguments, or a file or directory that cannot be written; nothing was started";

const DOCTOR_EXAMPLES: &str = "\
Examples:
  lifeboat doctor
  lifeboat doctor --from a1 --to b
  lifeboat doctor --json | jq '.vms[] | select(.ready | not)'

Each source and destination host checks its hypervisor set-up, and each source connects to the port of \
each destination. Every VM is checked as in `lifeboat plan`. Nothing is moved. If the daemon is \
down, this host's configuration, key, hypervisor socket and the peers' ports are still checked.

Exit status:
  0  everything is ready; there may be warnings
  1  a host has a problem, a VM could not be evacuated, or something could not be checked
  2  invalid arguments, a site or host that does not exist, or an invalid file given with --config";

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(lifeboat completions bash)
  lifeboat completions fish >~/.config/fish/completions/lifeboat.fish";

/// The whole command line.
#[derive(Debug, Parser)]
#[command(
    name = "lifeboat",
    version,
    about = "Evacuates the virtual machines of a failing site to a safe one.",
    long_about = ABOUT,
    after_long_help = EXIT_STATUS,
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
    #[command(after_long_help = INIT_EXAMPLES)]
    Init(InitArgs),
    /// Run the daemon of this host.
    #[command(after_long_help = NODE_HELP)]
    Node {
        /// Log JSON lines to standard error, overriding the configuration. The carrier still uses
        /// `[log] target`.
        #[arg(long)]
        json: bool,
    },
    /// Show problems, hosts, links and evacuations.
    #[command(after_long_help = STATUS_EXAMPLES)]
    Status(StatusArgs),
    /// List the virtual machines of all hosts.
    #[command(after_long_help = VMS_EXAMPLES)]
    Vms(VmsArgs),
    /// Show what an evacuation would do, without starting it.
    #[command(after_long_help = PLAN_EXAMPLES)]
    Plan(PlanArgs),
    /// Start an evacuation and follow its progress.
    #[command(after_long_help = EVACUATE_EXAMPLES)]
    Evacuate(EvacuateArgs),
    /// Cancel evacuations, or declare a host dead.
    #[command(after_long_help = CANCEL_EXAMPLES)]
    Cancel(CancelArgs),
    /// Print this host's event log.
    #[command(after_long_help = EVENTS_EXAMPLES)]
    Events(EventsArgs),
    /// Show an evacuation's results and timings.
    #[command(after_long_help = REPORT_EXAMPLES)]
    Report(ReportArgs),
    /// Serve a read-only status page.
    #[command(after_long_help = WEB_EXAMPLES)]
    Web(WebArgs),
    /// Run a local demo: two sites, an evacuation and a daemon crash.
    #[command(after_long_help = DEMO_EXAMPLES)]
    Demo(DemoOptions),
    /// Run or stop the carrier, the migration proxy that the daemon starts.
    #[command(after_long_help = CARRIER_HELP)]
    Carrier {
        /// Stop the running carrier and abort its migrations; stop the daemon first.
        #[arg(long)]
        stop: bool,
    },
    /// Run the embedded hypervisor, for trying things out without libvirt.
    #[command(hide = true, after_long_help = EMBEDDED_HYPERVISOR_HELP)]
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
    /// Check that hosts and virtual machines are ready to be evacuated, and say what to fix.
    #[command(after_long_help = DOCTOR_EXAMPLES)]
    Doctor(DoctorArgs),
    /// Print a shell completion script.
    #[command(after_long_help = COMPLETIONS_EXAMPLES)]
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
    /// Include ended evacuations older than an hour, as --json always does.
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
    /// Listen address [default: all addresses, the port of --address].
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
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7421")]
    pub listen: SocketAddr,
    /// The daemon.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `lifeboat vms`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct VmsArgs {
    /// Only these VMs, by name or UUID; an unknown VM is an error.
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
    /// Destination sites; VMs are spread over their hosts.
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
    /// Evacuation id from `lifeboat status` [default: all active evacuations].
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
    /// Evacuation id from `lifeboat status` [default: the latest].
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
    let mut command = Tool::augment_subcommands(Cli::command());
    let config = command.get_arguments().find(|one| one.get_id() == "config");
    let hidden = config.expect("it is defined").clone().hide(true);
    for name in WITHOUT_CONFIG {
        // One that a command has of its own takes the place of the one that all have.
        command = command.mut_subcommand(name, |one| one.arg(hidden.clone()));
    }
    command
}

/// Commands that read no configuration.
const WITHOUT_CONFIG: [&str; 5] =
    ["demo", "man", "completions", "embedded-hypervisor", "wan-emulator"];

fn name(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("a name is missing; separate several with a comma or a space".to_owned()),
        name => Ok(name.to_owned()),
    }
}

fn deadline(text: &str) -> Result<Duration, String> {
    if text.trim_start().starts_with('-') {
        return Err(format!("{text} is in the past; a deadline counts from now, such as 20m"));
    }
    let deadline = parse_duration(text).map_err(|error| error.to_string())?;
    match deadline.as_millis() {
        0 => Err(format!("{text} from now is past already; leave --deadline out for none")),
        _ if deadline > LONGEST_DEADLINE => {
            Err(format!("{text} is more than a year; leave --deadline out for none"))
        }
        _ => Ok(deadline),
    }
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let with_port = text.parse::<SocketAddr>();
    let bracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    let alone = || match bracketed {
        Some(inner) => inner.parse::<Ipv6Addr>().map(IpAddr::V6),
        None => text.parse::<IpAddr>(),
    };
    with_port.or_else(|_| alone().map(|ip| (ip, DEFAULT_PORT).into())).map_err(|_| {
        "it must be an IP address, with or without a port, such as 10.1.0.11:7420 or [fd00::1]:7420"
            .to_owned()
    })
}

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
        check("plan --to b", "--from");
        check("plan --from a", "--to");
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
        check("init a1 --site a --address here", "IP address");
        check("init a1 --address 10.0.0.1", "--site");
        check("sink", "sink");
    }

    #[test]
    fn a_port_need_not_be_written() {
        let check = |text: &str, expect: &str| {
            assert_eq!(address(text).map(|address| address.to_string()), Ok(expect.to_owned()));
        };
        check("10.0.0.1", "10.0.0.1:7420");
        check("10.0.0.1:99", "10.0.0.1:99");
        check("fd00::1", "[fd00::1]:7420");
        check("[fd00::1]", "[fd00::1]:7420");
        check("[fd00::1]:99", "[fd00::1]:99");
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
