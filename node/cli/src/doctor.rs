//! `lifeboat doctor`: whether hosts and VMs are ready for an evacuation, and what the links carry.

mod brief;
mod failover;
mod ownership;
mod replicas;
mod survival;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::{codes::Code, shell};
use tokio::net::UnixStream;

use super::args::DoctorArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{is_verbose, print, print_json, remark};
use super::replicas::{
    gate,
    overview::{Overview, PATIENT},
};
use super::status::differences;
use crate::api::Terms;
use crate::api::diagnosis::{Diagnosis, HostHealth, LinkHealth};
use crate::api::peer_data::DifferenceInfo;
use crate::config::{Config, DEFAULT_PATH, HypervisorKind};
use crate::control::ClientError;
use crate::gate::HOOK;
use crate::identity::NodeIdentity;
use crate::render::{problems::with_keys, words::rate};
use crate::{
    api::checks::{CheckRequest, MeasureLink},
    drivers::preflight::ports,
    problem,
};

/// Where `qemu:///system` is served, by the modular and the monolithic daemon.
const LIBVIRT_SOCKETS: [&str; 2] = ["/run/libvirt/virtqemud-sock", "/run/libvirt/libvirt-sock"];
/// This host, if its configuration cannot be read.
const UNNAMED: &str = "this host";

pub(super) async fn run(args: DoctorArgs, config: Option<&Path>) -> Result<(), Failure> {
    let request = CheckRequest::Doctor(Terms {
        from: args.from.clone(),
        to: args.to.clone(),
        deadline_ms: None,
    });
    let daemon = Daemon::find(&args.client, config)?;
    let answer = async {
        let all = differences::settled(&daemon).await?;
        let mut diagnosis = with_differences(daemon.check(&request).await?, &all);
        if args.measure {
            measure(&daemon, &mut diagnosis.links, &args.to).await?;
            let measured = with_differences(daemon.check(&request).await?, &all);
            diagnosis = Diagnosis { links: diagnosis.links, ..measured };
        }
        Ok(diagnosis)
    };
    let (answer, overview) = match args.measure {
        // Its times depend on the measurement.
        true => (answer.await, Overview::take(&daemon, PATIENT).await),
        false => tokio::join!(answer, Overview::take(&daemon, PATIENT)),
    };
    let mut diagnosis = match answer {
        Err(Failure::Client(ClientError::NotRunning(socket))) => {
            // The default configuration says nothing about a daemon at another socket.
            let default = args.client.socket.is_none().then_some(Path::new(DEFAULT_PATH));
            Diagnosis::new(vec![without_daemon(&socket, config.or(default)).await], Vec::new())
        }
        Err(Failure::Refused(why)) => {
            return Err(Failure::other(format!(
                "{why}; if lifeboat was upgraded, restart the daemon"
            )));
        }
        answer => answer?,
    };
    let ((present, survival), failover) =
        tokio::join!(survival::take(&daemon), failover::take(&daemon));
    if let Some(gate) = gate::of_client(&args.client, config) {
        let hook = (!is_embedded(config)).then_some(Path::new(HOOK));
        warn_of_own_host(&mut diagnosis, config, replicas::of_gate(&gate, hook, &overview));
    }
    match args.client.json {
        true => {
            let mut value = with_keys(serde_json::json!(diagnosis), &replicas::json(&overview));
            value["survival"] = serde_json::json!(survival.as_ref().ok());
            value["failover"] = serde_json::json!(failover.as_ref().ok());
            value["present"] = serde_json::json!(present);
            print_json(&value)
        }
        false => {
            let verdict = survival.as_ref().ok().and_then(Option::as_ref);
            let text = match &present {
                Some(now) if !is_verbose() => {
                    let brief = brief::render(now, &diagnosis, &overview, verdict, args.measure);
                    format!("{brief}\n{}", survival::missing(&survival).unwrap_or_default())
                }
                _ => {
                    let summary = present.iter().map(|it| format!("{}\n\n", it.summary));
                    String::from_iter(summary)
                        + &render(&diagnosis, &overview)
                        + "\n"
                        + &survival::section(&survival)
                }
            };
            print((text + &failover::section(&failover)).trim_end())
        }
    }?;
    if !diagnosis.ready {
        let mut causes = present.iter().flat_map(|it| &it.causes);
        let is_outage =
            causes.any(|it| matches!(it.problem.code, Code::HostUnreachable | Code::VmsStranded));
        let what = if is_outage { "hosts are unreachable" } else { "not ready to evacuate" };
        return Err(Failure::NotDone(problem!(
            NotReady,
            "{what}; solve the problems above, and run `lifeboat doctor` again"
        )));
    }
    survival::check(&survival, &args.from)?;
    failover::check(&failover)?;
    if args.measure && diagnosis.links.is_empty() {
        return Err(Failure::NotDone(problem!(
            LinkUnmeasured,
            "the daemon reports no link to measure; if lifeboat was upgraded, restart the daemon"
        )));
    }
    match diagnosis.links.iter().all(LinkHealth::passes) {
        true => Ok(()),
        false => Err(Failure::NotDone(problem!(
            LinkUnmeasured,
            "not every link was measured and stored; apply the fixes and run `lifeboat doctor \
             --measure` again"
        ))),
    }
}

/// Measures one link after the other, since they may share this site's uplink.
async fn measure(daemon: &Daemon, links: &mut [LinkHealth], to: &[String]) -> Result<(), Failure> {
    for link in links {
        remark(&format!(
            "Measuring link {}. This fills it for a few seconds and slows other traffic.",
            link.name
        ));
        let request = MeasureLink { link: link.name.clone(), to: to.to_vec() };
        link.measured(match daemon.check(&CheckRequest::MeasureLink(request)).await {
            Err(Failure::Refused(why)) => Err(why),
            answer => Ok(answer?),
        });
    }
    Ok(())
}

/// Marks the hosts that differ as not ready, whether or not they take part.
fn with_differences(diagnosis: Diagnosis, all: &[DifferenceInfo]) -> Diagnosis {
    let Diagnosis { mut hosts, vms, links, .. } = diagnosis;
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
    Diagnosis { links, ..Diagnosis::new(hosts, vms) }
}

fn warn_of_own_host(diagnosis: &mut Diagnosis, config: Option<&Path>, warnings: Vec<Finding>) {
    if warnings.is_empty() {
        return;
    }
    let config = Config::load(config.unwrap_or(Path::new(DEFAULT_PATH)));
    let name = config.map_or(UNNAMED.to_owned(), |config| config.name);
    match diagnosis.hosts.iter_mut().find(|host| host.name == name) {
        Some(host) => {
            host.findings.retain(|it| !warnings.contains(it));
            *host = HostHealth::new(name, [&host.findings[..], &warnings].concat());
        }
        None => diagnosis.hosts.push(HostHealth::new(name, warnings)),
    }
    diagnosis.ready &= diagnosis.hosts.iter().all(|host| host.ready);
}

fn is_embedded(config: Option<&Path>) -> bool {
    Config::load(config.unwrap_or(Path::new(DEFAULT_PATH)))
        .is_ok_and(|it| matches!(it.hypervisor.kind, HypervisorKind::Embedded { .. }))
}

/// Looks for what could keep the daemon from starting or working.
async fn without_daemon(socket: &Path, config: Option<&Path>) -> HostHealth {
    let mut name = UNNAMED.to_owned();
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
        HypervisorKind::Libvirt { .. } if !lifeboat_hypervisor::optional::HAS_LIBVIRT => {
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
            let fix = format!("try `virsh -c {} version`", shell::word(uri));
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

fn render(diagnosis: &Diagnosis, overview: &Overview) -> String {
    let Diagnosis { hosts, vms, links, .. } = diagnosis;
    let mut out = String::from("HOSTS\n");
    for host in hosts {
        entry(&mut out, &host.name, readiness(host.ready), &host.findings);
    }
    if !vms.is_empty() {
        out.push_str("\nVMS\n");
    }
    for vm in vms {
        let to = vm.to.as_ref().map(|to| format!(", to {to}")).unwrap_or_default();
        entry(
            &mut out,
            &format!("{} on {}{to}", vm.name, vm.from),
            readiness(vm.ready),
            &vm.findings,
        );
    }
    if !links.is_empty() {
        out.push_str("\nLINKS\n");
    }
    for link in links {
        entry(&mut out, &link.name, &capacity(link), &link.findings);
    }
    out.push_str(&replicas::section(overview));
    out.push_str(&ownership::Ownership::of(&overview.owners).section());
    format!("{out}\n{}", readiness_line(diagnosis))
}

fn readiness_line(Diagnosis { hosts, vms, .. }: &Diagnosis) -> String {
    let ready_hosts = hosts.iter().filter(|host| host.ready).count();
    let of_hosts = format!("Hosts ready to evacuate: {ready_hosts} of {}.", hosts.len());
    match vms.iter().filter(|vm| vm.ready).count() {
        _ if vms.is_empty() => of_hosts,
        ready => format!("{of_hosts} VMs ready: {ready} of {}.", vms.len()),
    }
}

fn readiness(ready: bool) -> &'static str {
    if ready { "ready" } else { "NOT READY" }
}

fn capacity(link: &LinkHealth) -> String {
    let rate = rate(link.capacity_bytes_per_sec);
    match &link.measurement {
        Some(one) => format!(
            "{rate}{}, round trip {:.1} ms, measured from {} to {}",
            if one.at_ceiling { " (its ceiling)" } else { "" },
            one.round_trip_us as f64 / 1000.0,
            one.from,
            one.to
        ),
        None if link.capacity_assumed => format!("{rate} assumed"),
        None => rate,
    }
}

fn entry(out: &mut String, title: &str, state: &str, findings: &[Finding]) {
    let _ = writeln!(out, "{title}: {state}");
    for Finding { code, blocks, problem, fix, .. } in findings {
        let level = if *blocks { "problem" } else { "warning" };
        let _ = writeln!(
            out,
            "  {level}: {} [{code}]\n      fix: {fix}",
            problem.replace('\n', "\n           ")
        );
    }
}
