//! The result of `lifeboat doctor`: each problem of a host, a VM or a link, with its fix.

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::codes::Code;
use serde::{Deserialize, Serialize};

use super::checks::{CheckedPlan, LinkMeasurement};
use crate::{HostInfo, LinkInfo, PlanInfo, PlannedVmInfo, problem::Problem};

#[derive(Debug, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Whether everything was checked and nothing blocks.
    pub ready: bool,
    pub hosts: Vec<HostHealth>,
    pub vms: Vec<VmHealth>,
    /// The links from the sources to the destinations. They do not count for `ready`.
    #[serde(default)]
    pub links: Vec<LinkHealth>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LinkHealth {
    pub name: String,
    pub capacity_bytes_per_sec: u64,
    /// Whether nobody has measured the capacity or configured a ceiling.
    pub capacity_assumed: bool,
    /// Of this run of `doctor --measure`.
    pub measurement: Option<LinkMeasurement>,
    pub findings: Vec<Finding>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct HostHealth {
    pub name: String,
    pub ready: bool,
    pub findings: Vec<Finding>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct VmHealth {
    pub id: String,
    pub name: String,
    pub from: String,
    pub to: Option<String>,
    pub ready: bool,
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    pub fn new(hosts: Vec<HostHealth>, vms: Vec<VmHealth>) -> Self {
        Self {
            ready: hosts.iter().all(|host| host.ready) && vms.iter().all(|vm| vm.ready),
            hosts,
            vms,
            links: Vec::new(),
        }
    }
}

impl HostHealth {
    pub fn new(name: String, findings: Vec<Finding>) -> Self {
        Self { name, ready: passes(&findings), findings }
    }

    /// Combines a host's own findings with what its heartbeats say.
    pub fn of(host: HostInfo, own: Result<Vec<Finding>, String>, plan: &PlanInfo) -> Self {
        let name = host.name;
        let answered = own.is_ok();
        let mut findings = own.unwrap_or_else(|why| {
            let fix = format!("run `systemctl status lifeboat` and `lifeboat doctor` on {name}");
            vec![Finding::blocker(Code::HostUnchecked.name(), why, fix)]
        });
        let heard = matches!(host.state.as_str(), "alive" | "suspected");
        if heard && !host.hypervisor_up {
            let fix = format!("start it; `lifeboat status` on {name} shows the error");
            findings.push(Finding::blocker(
                Code::HypervisorDown.name(),
                "the hypervisor does not answer",
                fix,
            ));
        }
        if let Some(part) = host.lacks.filter(|_| heard) {
            findings.push(Finding::blocker(
                &format!("{part}-failed"),
                format!("the {part} does not work"),
                format!("correct the error that `lifeboat status` shows on {name}"),
            ));
        }
        let unknown = [&plan.silent, &plan.untold, &plan.not_told_yet];
        if answered && unknown.iter().any(|hosts| hosts.contains(&name)) {
            let fix = format!("run `lifeboat doctor --from {name}` on {name}");
            findings.push(Finding::blocker(
                Code::VmsUnknown.name(),
                "its VMs are not known here",
                fix,
            ));
        }
        Self::new(name, findings)
    }
}

impl LinkHealth {
    /// `from_site` is the name of the site that sends.
    pub fn of(link: LinkInfo, from_site: &str) -> Self {
        let fix = format!("run `lifeboat doctor --measure` on a host of site {from_site}");
        let problem = "its capacity is not measured, so the times of a plan may be far off";
        let finding = Finding::warning(Code::LinkUnmeasured.name(), problem, fix);
        Self {
            findings: link.capacity_assumed.then_some(finding).into_iter().collect(),
            name: link.name,
            capacity_bytes_per_sec: link.capacity_bytes_per_sec,
            capacity_assumed: link.capacity_assumed,
            measurement: None,
        }
    }

    /// Takes the outcome of a measurement in place of the earlier findings.
    pub fn measured(&mut self, outcome: Result<LinkMeasurement, Problem>) {
        let finding = |why: &Problem| {
            let (problem, fix) = why.text.rsplit_once("; ").unwrap_or((&why.text, "measure again"));
            Finding::blocker(why.code_name().unwrap_or(Code::LinkUnmeasured.name()), problem, fix)
        };
        match outcome {
            Ok(result) => {
                (self.capacity_bytes_per_sec, self.capacity_assumed) =
                    (result.bytes_per_sec, false);
                let not_stored = result.not_stored.iter().map(|(host, why)| {
                    let mut finding = finding(why);
                    finding.problem =
                        format!("{host} has not stored the result: {}", finding.problem);
                    finding
                });
                self.findings = not_stored.collect();
                self.measurement = Some(result);
            }
            Err(why) => {
                let mut finding = finding(&why);
                finding.problem = format!("not measured: {}", finding.problem);
                self.findings = vec![finding];
            }
        }
    }

    pub fn passes(&self) -> bool {
        passes(&self.findings)
    }
}

impl VmHealth {
    /// `obstacles`: those of the VM's reasons that no destination can remove.
    pub fn of(vm: &PlannedVmInfo, obstacles: &[String], plan: &CheckedPlan) -> Self {
        let mut by_finding: Vec<(&Finding, Vec<&str>)> = Vec::new();
        for (host, check) in plan.of(vm) {
            for finding in &check.findings {
                match by_finding.iter_mut().find(|(known, _)| *known == finding) {
                    Some((_, hosts)) => hosts.push(host),
                    None => by_finding.push((finding, vec![host])),
                }
            }
        }
        let is_new = |reason: &&String| {
            !by_finding.iter().any(|(known, _)| reason.ends_with(&known.to_string()))
        };
        let mut findings: Vec<Finding> =
            vm.reasons.iter().filter(is_new).map(|reason| from_reason(reason, obstacles)).collect();
        for (finding, hosts) in by_finding {
            let mut finding = finding.clone();
            finding.problem = format!("{}: {}", hosts.join(", "), finding.problem);
            // A host that cannot take the VM is only a warning while another one can.
            finding.blocks &= vm.to.is_none();
            findings.push(finding);
        }
        if let Some(why) = plan.chosen(vm).and_then(|(_, check)| check.unchecked.as_ref()) {
            let fix = "correct any problem of the hosts, then run `lifeboat doctor` again";
            findings.push(Finding::blocker(Code::VmUnchecked.name(), why, fix));
        }
        let PlannedVmInfo { id, name, from, to, .. } = vm.clone();
        Self { id, name, from, to, ready: passes(&findings), findings }
    }
}

/// The protocol gives reasons as text. Some have the form of a printed finding, `problem; fix [code]`.
fn from_reason(reason: &String, obstacles: &[String]) -> Finding {
    let read = crate::compat::problem(reason);
    if let Some(code) = read.code_name()
        && let Some((problem, fix)) = read.text.rsplit_once("; ")
    {
        return Finding::blocker(code, problem, fix);
    }
    let (code, fix) = if obstacles.contains(reason) {
        (Code::VmObstacle.name(), "remove this obstacle from the VM, or move the VM by hand")
    } else {
        (Code::NotPlaced.name(), "correct this on the host named, or choose another site with --to")
    };
    Finding::blocker(code, reason, fix)
}

fn passes(findings: &[Finding]) -> bool {
    !findings.iter().any(|finding| finding.blocks)
}
