//! `lifeboat doctor`: whether hosts and VMs are ready for an evacuation.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::{codes::Code, problem};
use tokio::net::UnixStream;

use super::args::DoctorArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{print, print_json};
use super::status::differences;
use crate::api::Terms;
use crate::api::diagnosis::{Diagnosis, HostHealth};
use crate::api::peer_data::DifferenceInfo;
use crate::config::{Config, DEFAULT_PATH, HypervisorKind};
use crate::control::ClientError;
use crate::identity::NodeIdentity;
use crate::{api::checks::CheckRequest, drivers::preflight::ports};

/// Where `qemu:///system` is served, by the modular and the monolithic daemon.
const LIBVIRT_SOCKETS: [&str; 2] = ["/run/libvirt/virtqemud-sock", "/run/libvirt/libvirt-sock"];

pub(super) async fn run(args: DoctorArgs, config: Option<&Path>) -> Result<(), Failure> {
    let request = CheckRequest::Doctor(Terms { from: args.from, to: args.to, deadline_ms: None });
    let daemon = Daemon::find(&args.client, config)?;
    let answer = async {
        let all = differences::settled(&daemon).await?;
        Ok(with_differences(daemon.check(&request).await?, &all))
    };
    let diagnosis = match answer.await {
        Err(Failure::Client(ClientError::NotRunning(socket))) => {
            // The default configuration says nothing about a daemon at another socket.
            let default = args.client.socket.is_none().then_some(Path::new(DEFAULT_PATH));
            Diagnosis::new(vec![without_daemon(&socket, config.or(default)).await], Vec::new())
        }
        Err(Failure::Client(ClientError::Refused(why))) => {
            return Err(Failure::NotDone(format!(
                "{why}; if lifeboat was upgraded, restart the daemon"
            )));
        }
        answer => answer?,
    };
    if args.client.json { print_json(&diagnosis) } else { print(&render(&diagnosis)) }?;
    match diagnosis.ready {
        true => Ok(()),
        false => Err(Failure::NotDone(problem!(
            NotReady,
            "not ready to evacuate; apply the fixes and run `lifeboat doctor` again"
        ))),
    }
}

/// Marks the hosts that differ as not ready, whether or not they take part.
fn with_differences(diagnosis: Diagnosis, all: &[DifferenceInfo]) -> Diagnosis {
    let Diagnosis { mut hosts, vms, .. } = diagnosis;
    for (one, name) in all.iter().flat_map(|one| one.hosts.iter().map(move |name| (one, name))) {
        let finding = Finding::blocker(
            Code::ConfigDiffers.name(),
            differences::describe(one),
            differences::FIX,
        );
        match hosts.iter_mut().find(|host| host.name == *name) {
            Some(host) => {
                host.findings.push(finding);
                host.ready = false;
            }
            None => hosts.push(HostHealth::new(name.clone(), vec![finding])),
        }
    }
    Diagnosis::new(hosts, vms)
}

/// Looks for what could keep the daemon from starting or working.
async fn without_daemon(socket: &Path, config: Option<&Path>) -> HostHealth {
    let mut name = "this host".to_owned();
    let mut findings = vec![Finding::blocker(
        Code::DaemonDown.name(),
        format!(
            "no daemon answers at {}, so VMs and other hosts were not checked",
            socket.display()
        ),
        "run `systemctl start lifeboat`; if that fails, see `journalctl -u lifeboat`",
    )];
    match config.map(Config::load) {
        None => {}
        Some(Err(error)) => {
            let fix = "correct the file, or create it with `lifeboat init`";
            findings.push(Finding::blocker(Code::ConfigInvalid.name(), error.to_string(), fix));
        }
        Some(Ok(config)) => {
            if let Err(error) = check_key(&config) {
                let fix = "make key_file name this host's key, readable by its owner only";
                findings.push(Finding::blocker(Code::KeyInvalid.name(), error.to_string(), fix));
            }
            findings.extend(check_hypervisor(&config.hypervisor.kind).await);
            findings.extend(ports::check(config.other_nodes()).await);
            name = config.name;
        }
    }
    HostHealth::new(name, findings)
}

fn check_key(config: &Config) -> anyhow::Result<()> {
    Ok(config.verify_identity(NodeIdentity::load(&config.key_file)?.peer_id())?)
}

async fn check_hypervisor(kind: &HypervisorKind) -> Option<Finding> {
    let (sockets, fix) = match kind {
        HypervisorKind::Embedded { socket } => {
            (vec![socket.clone()], "start `lifeboat embedded-hypervisor`")
        }
        HypervisorKind::Libvirt { .. } if !cfg!(feature = "libvirt") => {
            let fix = "install the package, or build with `--features libvirt`";
            return Some(Finding::blocker(
                Code::LibvirtUnsupported.name(),
                "this lifeboat was built without libvirt",
                fix,
            ));
        }
        HypervisorKind::Libvirt { uri } if uri == "qemu:///system" => {
            (LIBVIRT_SOCKETS.map(PathBuf::from).into(), "start libvirtd or virtqemud")
        }
        HypervisorKind::Libvirt { uri } => {
            let fix = format!("try `virsh -c '{uri}' version`");
            return Some(Finding::warning(
                Code::HostUnchecked.name(),
                "libvirt was not checked",
                fix,
            ));
        }
    };
    let mut errors = Vec::new();
    for socket in sockets {
        let error = UnixStream::connect(&socket).await.err()?;
        errors.push(format!("{}: {error}", socket.display()));
    }
    let problem = format!("cannot connect to the hypervisor at {}", errors.join(", or "));
    Some(Finding::blocker(Code::HypervisorDown.name(), problem, fix))
}

fn render(diagnosis: &Diagnosis) -> String {
    let Diagnosis { hosts, vms, .. } = diagnosis;
    let mut out = String::from("HOSTS\n");
    for host in hosts {
        entry(&mut out, &host.name, host.ready, &host.findings);
    }
    if !vms.is_empty() {
        out.push_str("\nVMS\n");
    }
    for vm in vms {
        let to = vm.to.as_ref().map(|to| format!(", to {to}")).unwrap_or_default();
        entry(&mut out, &format!("{} on {}{to}", vm.name, vm.from), vm.ready, &vm.findings);
    }
    let ready_hosts = hosts.iter().filter(|host| host.ready).count();
    let ready_vms = vms.iter().filter(|vm| vm.ready).count();
    format!(
        "{out}\nHosts ready: {ready_hosts} of {}. VMs ready: {ready_vms} of {}.",
        hosts.len(),
        vms.len()
    )
}

fn entry(out: &mut String, title: &str, ready: bool, findings: &[Finding]) {
    let _ = writeln!(out, "{title}: {}", if ready { "ready" } else { "NOT READY" });
    for Finding { code, blocks, problem, fix, .. } in findings {
        let level = if *blocks { "problem" } else { "warning" };
        let _ = writeln!(
            out,
            "  {level}: {} [{code}]\n      fix: {fix}",
            problem.replace('\n', "\n           ")
        );
    }
}
