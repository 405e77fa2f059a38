//! The long help texts, which also make up the manual pages.

pub(super) const ABOUT: &str = "\
Evacuates the virtual machines of a failing site to a safe one.

A daemon (`lifeboat node`) runs on every host. The hosts keep replicas of the VMs at another site, \
live-migrate the VMs there while there is time, and recover them there if there is not. There is no controller: any command works on any host, and an \
evacuation survives the loss of any host.

See the VMs with `lifeboat status`, and find what to fix with `lifeboat doctor`. Each problem ends with a \
[code] that reference/codes.md in the manual explains.";

pub(super) const EXIT_STATUS: &str = "\
Exit status:
  0  done
  1  not all done, or refused by the daemon, or no daemon answers
  2  invalid arguments, a site or host that does not exist, or an invalid configuration; nothing was done

Files:
  /etc/lifeboat/lifeboat.toml  the configuration of this host
  /run/lifeboat/lifeboat.sock  the daemon's control socket";

pub(super) const INIT_EXAMPLES: &str = "\
Examples:
  lifeboat init a1 --site a --address 10.1.0.11
  lifeboat init b1 --site b --address 10.2.0.11:7420 --libvirt-uri qemu:///system
  lifeboat init t1 --site a --address 127.0.0.1:7501 --dir /tmp/t1 --run-dir /tmp/t1/run \\
      --state-dir /tmp/t1/state --hypervisor embedded

Run it on the first host, and add the others with `lifeboat invite` and `lifeboat join`. For static \
member lists, run it on every host and add the [[node]] entry that it prints to all other files.

The embedded hypervisor needs nothing installed: `lifeboat embedded-hypervisor --help` shows how it \
is run.

Exit status:
  0  both files are written
  1  a file already exists or cannot be written; nothing is overwritten
  2  the options give an invalid configuration; nothing was written";

pub(super) const NODE_HELP: &str = "\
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
  SIGHUP           reload the configuration file. The log names the changes that need a restart.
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

pub(super) const CARRIER_HELP: &str = "\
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

pub(super) const EMBEDDED_HYPERVISOR_HELP: &str = "\
Example of FILE, and of the file that its `vms` names:
  { \"control\": \"/tmp/t1/run/hypervisor.sock\", \"memory\": 1073741824, \"processors\": 4,
    \"vms\": \"/tmp/t1/vms.json\" }
  [ { \"uuid\": \"00000000-0000-0000-0000-000000000001\", \"name\": \"web\", \"memory\": 67108864,
      \"dirty_rate\": 1000000, \"policy\": { \"priority\": 90 } } ]

Its guests hold real memory and write to it. They end with this process.";

pub(super) const STATUS_EXAMPLES: &str = "\
Examples:
  lifeboat status
  lifeboat status --all
  watch -n 2 lifeboat status
  lifeboat status --json | jq '.hosts[] | select(.state != \"alive\")'

Problems come first. This is the local host's view; other hosts may differ. AGE is the age of each host's data. \
A `drained` host accepts no VMs. Narrow terminals omit some columns. --json has everything; \
there `unreachable` is `dead` and `stopped` is `left`.

Exit status:
  0  success
  1  no daemon answers
  2  invalid arguments or configuration";

pub(super) const VMS_EXAMPLES: &str = "\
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

pub(super) const PLAN_EXAMPLES: &str = "\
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

pub(super) const EVACUATE_EXAMPLES: &str = "\
Examples:
  lifeboat evacuate --from a --to b --deadline 20m
  lifeboat evacuate --from a1,a2 --to b --yes --detach
  lifeboat evacuate 'web*' --to b --exclude web3
  lifeboat evacuate --from a1 --to a
  lifeboat evacuate --from a --to b --yes --json >evacuation.jsonl

Prints the plan and asks for confirmation. --yes skips the prompt and is required without a terminal. \
The evacuation continues if this command exits or the local daemon dies. Follow it from any host with \
`lifeboat report --follow`; stop it with `lifeboat cancel`.

Exit status:
  0  every VM arrived or is reported as stopped or removed; or --detach or Ctrl-C was used
  1  VMs are blocked, no source host is reachable, the evacuation was cancelled or declined,
     a VM had to be recovered, or an arrived VM is not confirmed running or is still defined at its source
  2  invalid arguments (such as an unknown site) or configuration, or no terminal and no --yes;
     nothing was started";

pub(super) const CANCEL_EXAMPLES: &str = "\
Examples:
  lifeboat cancel
  lifeboat cancel 68f3a2c100000007 --abort
  lifeboat cancel op-5c1e09b7
  lifeboat cancel --declare-dead a3

No new migration starts. Those in progress finish, unless --abort rolls them back; a VM that is already \
switching over still arrives. Without an ID, all active evacuations are cancelled, and --abort also \
covers cancelled ones that still have migrations in progress.

A recovery, a replacement or a test is cancelled only by its ID, on the host that started it. \
It ends after the step in progress. The command waits for that, and shows the state in which each VM is left.

Use --declare-dead only when a host became unreachable during a switchover. The VM is then in doubt and \
shown as `unknown`; `lifeboat status` says where to run the command.
  SOURCE dead: run it on the destination, which resumes its copy. If the source is in fact alive, the VM \
runs twice and may corrupt its disks. A copy with shared disks is not resumed: destroy it first.
  DESTINATION dead: run it on the source. The destination's copy is then never resumed, even if that \
host returns, so you can boot the VM from its disks on another host.
If the whole site is unreachable, the link is probably down. The question says so; with --yes, add --whole-site.

Exit status:
  0  done
  1  refused by the daemon, or no daemon answers, or not confirmed
  2  invalid arguments, a host or task that does not exist, an invalid configuration, or no
     terminal to confirm at and no --yes";

pub(super) const EVENTS_EXAMPLES: &str = "\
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

pub(super) const REPORT_EXAMPLES: &str = "\
Examples:
  lifeboat report
  lifeboat report --verbose
  lifeboat report --follow
  lifeboat report 68f3a2c100000007 --json
  lifeboat report --html evacuation.html
  lifeboat report --follow op-5c1e09b7

Exit status:
  0  success; with --follow: every VM has arrived, or Ctrl-C was pressed
  1  none was started yet, no daemon answers, or FILE cannot be written; with --follow: as for evacuate,
     restore or recover
  2  invalid arguments, a task that does not exist, or an invalid configuration";

pub(super) const WEB_EXAMPLES: &str = "\
Examples:
  lifeboat web
  systemctl enable --now lifeboat-web
  ssh -t -L 7421:127.0.0.1:7421 a1 lifeboat web
  curl -s http://127.0.0.1:7421/state.json | jq .present.causes

The page is read-only and shows the local daemon's view, also as JSON at /state.json. It reconnects when \
the daemon restarts.

Exit status:
  0  stopped on request
  1  cannot listen on the address
  2  invalid arguments or configuration";

pub(super) const DEMO_EXAMPLES: &str = "\
Examples:
  lifeboat demo
  lifeboat demo --web
  lifeboat demo --failover
  lifeboat demo --hosts 2 --vms 4 --wan 200Mbit/s --kill none
  lifeboat demo --kill b2@10s --svg demo.svg --json demo.json
  lifeboat demo --keep /tmp/demo     and meanwhile, to ask one of its hosts:
  lifeboat status --config /tmp/demo/a1/lifeboat.toml

Needs no installation, configuration or root. Each host is a few local processes, with an embedded \
hypervisor whose guests write to real memory; the link is emulated. Guest memory is random, so \
compression does not affect the results. By default it takes about a minute and at most 4 GiB of memory. \
Progress lines lag by up to 250 ms; the final table has exact times.

Exit status:
  0  every VM arrived once, intact; with --failover, every VM runs exactly once
  1  some did not, the demo failed, Ctrl-C was pressed before its end, or the output was closed
  2  invalid arguments, or a file or directory that cannot be written; nothing was started";

pub(super) const DOCTOR_EXAMPLES: &str = "\
Examples:
  lifeboat doctor
  lifeboat doctor --from a1 --to b
  lifeboat doctor --measure --to b
  lifeboat doctor --json | jq '.vms[] | select(.ready | not)'

Each source and destination host checks its hypervisor set-up, and each source connects to the port of \
each destination. Every VM is checked as in `lifeboat plan`. Nothing is moved. If the daemon is \
down, this host's configuration, key, hypervisor socket and the peers' ports are still checked.

SURVIVAL says for the VMs of all sites what would happen if the power failed now, and if the site were lost now. \
Overdue replicas, unprotected VMs and held VMs are warnings.

With --measure, this host sends random data over each link, up to the link's ceiling. That slows other \
traffic meanwhile. All hosts remember the result, and plans and evacuations start from it. A measurement \
is refused during an evacuation, and stops when one begins.

Exit status:
  0  everything is ready; there may be warnings
  1  a host has a problem, a VM could not be evacuated, something could not be checked or measured,
     or a protected VM could not be recovered or has failed its last test
  2  invalid arguments, a site or host that does not exist, or an invalid file given with --config";

pub(super) const VALIDATE_EXAMPLES: &str = "\
Examples:
  lifeboat validate
  lifeboat validate --config new.toml

Exit status: 0 if the file is valid, 2 if not.";

pub(super) const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(lifeboat completions bash)
  lifeboat completions fish >~/.config/fish/completions/lifeboat.fish";
