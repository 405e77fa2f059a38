//! The checks behind one `plan` or `doctor` request.
//!
//! A survey is prepared from the protocol's state, runs outside the daemon's loop, and is then combined with the
//! state of that later moment.

mod escapes;

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, future::join_all, stream};
use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::{
    Node, NodeId, SiteId, VmId,
    codes::Code,
    membership::Liveness,
    message::VmState,
    plan::{Outlook, Plan, Terms},
    preflight::Verdicts,
    restart::Consent,
    selection::Selection,
    view::NodeView,
};
use tokio::time::Instant;

use super::{
    infos::{host_info, link_info, plan_info},
    outage,
    steering::{select, way_back},
};
use crate::{
    api::{
        checks::CheckedPlan,
        diagnosis::{Diagnosis, HostHealth, LinkHealth, VmHealth},
    },
    drivers::{
        clock,
        hypervisor::convert,
        preflight::{Answers, check_host, check_vm, verdicts},
        requests::Client,
        segments,
    },
};

/// Most destinations that one source contacts.
const MAX_DESTINATIONS: usize = 32;

/// Probes at a time. Each host serves 16 requests of a peer at once.
const PROBES: usize = 8;

pub(super) struct Survey {
    terms: Terms,
    selection: Selection,
    consent: Option<Consent>,
    /// `None` if the hypervisor has no checks.
    vms: Option<Vec<VmCheck>>,
    hosts: Vec<HostCheck>,
}

struct VmCheck {
    vm: VmId,
    source: String,
    to: Vec<String>,
    answers: Answers,
}

struct HostCheck {
    view: NodeView,
    peers: Vec<String>,
    findings: Result<Vec<Finding>, String>,
}

impl Survey {
    /// A survey of the VMs that the terms would move.
    pub(super) fn new(
        node: &Node,
        terms: Terms,
        selection: Selection,
        consent: Option<Consent>,
        has_preflight: bool,
    ) -> Self {
        let vms = has_preflight.then(|| vm_checks(node, &terms, &selection));
        Self { vms, terms, selection, consent, hosts: Vec::new() }
    }

    /// Adds the source and destination hosts themselves.
    pub(super) fn with_hosts(mut self, node: &Node) -> Self {
        let mut views = node.nodes_view(clock::now());
        views.sort_by(|one, other| (&one.site, &one.name).cmp(&(&other.site, &other.name)));
        let is_off = |view: &NodeView| node.is_absent(clock::now(), view.id);
        let on = Vec::from_iter(views.iter().filter(|it| !is_off(it)).cloned());
        for view in &views {
            let site = SiteId::of(&view.site);
            let peers = if self.terms.from_sites.contains(&site)
                || self.terms.from_hosts.contains(&view.id)
            {
                destinations(&on, &self.terms, &view.name)
            } else if self.terms.to.contains(&site) {
                Vec::new()
            } else {
                continue;
            };
            let findings = match is_off(view) {
                true => Ok(vec![outage::switched_off()]),
                false => Err(format!("{} is unreachable", view.name)),
            };
            self.hosts.push(HostCheck { view: view.clone(), peers, findings });
        }
        self
    }

    pub(super) async fn run(&mut self, client: &Client, deadline: Instant) {
        let mut hosts = Vec::new();
        for one in self.hosts.iter_mut().filter(|one| is_heard(&one.view)) {
            hosts.push(async move {
                let found = check_host(client, &one.view.name, one.peers.clone(), deadline).await;
                one.findings = found.map_err(|error| error.problem().text.clone());
            });
        }
        let mut vms = Vec::new();
        for one in self.vms.iter_mut().flatten().filter(|one| !one.to.is_empty()) {
            let vm = convert::hypervisor_id(one.vm);
            vms.push(async move {
                one.answers = check_vm(client, &one.source, vm, &one.to, deadline).await
            });
        }
        tokio::join!(join_all(hosts), join_all(vms));
    }

    /// Probes each guest network once for each pair of hosts. It takes a second, so an evacuation does without it.
    pub(super) async fn probe_networks(&mut self, client: &Client, deadline: Instant) {
        let mut users = BTreeMap::<_, Vec<usize>>::new();
        for (index, one) in self.vms.iter().flatten().enumerate() {
            for (to, found) in
                one.answers.iter().filter_map(|(to, it)| Some((to, it.as_ref().ok()?)))
            {
                for segment in
                    found.segments.iter().filter(|_| found.passes() || found.allows_restart)
                {
                    users
                        .entry((segment.clone(), to.clone(), one.source.clone()))
                        .or_default()
                        .push(index);
                }
            }
        }
        let probes =
            Vec::from_iter(users.into_iter().map(|((segment, to, from), vms)| async move {
                Some((segments::check(client, &from, &to, &segment, deadline).await?, to, vms))
            }));
        let warnings: Vec<_> = stream::iter(probes).buffered(PROBES).collect().await;
        for (warning, to, vms) in warnings.into_iter().flatten() {
            for index in vms {
                let answer = self.vms.as_mut().and_then(|all| all[index].answers.get_mut(&to));
                answer.into_iter().flatten().for_each(|it| it.findings.push(warning.clone()));
            }
        }
    }

    /// Adds what would keep the VMs from returning, or from a destination that enforced its allow-list.
    pub(super) async fn check_way_back(&mut self, client: &Client, deadline: Instant) {
        for found in
            self.vms.iter_mut().flatten().flat_map(|one| one.answers.values_mut().flatten())
        {
            found.findings.append(&mut found.way_back);
            found.findings.append(&mut found.unconfined);
        }
        let (sources, destinations): (Vec<_>, Vec<_>) = self
            .hosts
            .iter_mut()
            .filter(|it| it.findings.is_ok() && is_heard(&it.view))
            .partition(|it| !it.peers.is_empty());
        let sources =
            &Vec::from_iter(sources.iter().take(MAX_DESTINATIONS).map(|it| it.view.name.clone()));
        let mut checks = Vec::new();
        for HostCheck { view, findings, .. } in destinations {
            checks.push(async move {
                let closed =
                    way_back::closed_ports(client, &view.name, sources.clone(), deadline).await;
                findings.iter_mut().for_each(|all| all.extend(closed.clone()));
            });
        }
        join_all(checks).await;
    }

    pub(super) fn into_plan(self, node: &Node) -> CheckedPlan {
        let pinned = select::pinned(node, &self.terms).into_iter().map(|vm| vm.name).collect();
        let Outlook { plan, restarted, would_save, switch_off, .. } =
            self.outlook(node, &self.terms, self.consent);
        let restarted = restarted.iter().map(VmId::to_string).collect();
        CheckedPlan {
            pinned,
            restarted,
            restart_would_save: would_save,
            switch_off: switch_off.map(outage::switch_off_gain),
            ..with_checks(node, plan, self.vms)
        }
    }

    pub(super) fn into_diagnosis(mut self, node: &Node) -> Diagnosis {
        self.check_power(node);
        let (plan, links) = (self.outlook(node, &self.terms, None).plan, self.links(node));
        let obstacles: Vec<Vec<String>> =
            plan.vms.iter().map(|one| one.vm.obstacles.clone()).collect();
        let checked = with_checks(node, plan, self.vms);
        let hosts = self.hosts.into_iter().map(|HostCheck { view, mut findings, .. }| {
            if let (Ok(findings), []) = (&mut findings, &self.terms.to[..]) {
                let fix = "add the [[node]] entries of another site to the configuration";
                findings.push(Finding::blocker(
                    Code::NoDestination.name(),
                    "there is no site to evacuate to",
                    fix,
                ));
            }
            HostHealth::of(host_info(view), findings, &checked.plan)
        });
        let vms = checked
            .plan
            .vms
            .iter()
            .zip(&obstacles)
            .map(|(vm, obstacles)| VmHealth::of(vm, obstacles, &checked));
        Diagnosis { links, ..Diagnosis::new(hosts.collect(), vms.collect()) }
    }

    /// The links that the terms would use, by name.
    fn links(&self, node: &Node) -> Vec<LinkHealth> {
        let (directory, terms) = (node.directory(), &self.terms);
        let is_source = |site: SiteId| {
            terms.from_sites.contains(&site)
                || terms.from_hosts.iter().any(|host| directory.site_of(*host) == Some(site))
        };
        let mut views = node.links_view(clock::now());
        views.sort_by(|one, other| one.name.cmp(&other.name));
        let used = views.into_iter().filter_map(|view| {
            let link = directory.link(view.id)?;
            let is_used = is_source(link.from) && link.to.iter().any(|to| terms.to.contains(to));
            let from = directory.site_name(link.from);
            is_used.then(|| LinkHealth::of(link_info(view), &from))
        });
        used.collect()
    }

    /// Plans for an outage that begins now, with the shortest battery of the sources. Also gives that and its host.
    fn outlook_on_battery(&self, node: &Node) -> Option<(Outlook, u64, NodeId)> {
        let sources = self
            .hosts
            .iter()
            .filter(|it| !it.peers.is_empty() && it.findings.is_ok() && is_heard(&it.view));
        let (ms, host) = sources
            .filter_map(|it| Some((outage::battery_ms(node, &it.view)?, it.view.id)))
            .min()?;
        let consent = Some(node.power_of(host).consent).filter(|it| *it != Consent::Never);
        let terms = Terms { deadline_ms: Some(ms.max(1)), ..self.terms.clone() };
        Some((self.outlook(node, &terms, consent), ms, host))
    }

    fn check_power(&mut self, node: &Node) {
        let short = self.outlook_on_battery(node).and_then(|(outlook, ms, host)| {
            // That outlook takes the runtime for a deadline, which no switch-off moves.
            let gain =
                outlook.switch_off.and_then(|_| self.outlook(node, &self.terms, None).switch_off);
            Some((host, outage::check_battery(ms, &outlook, gain)?))
        });
        for HostCheck { view, findings, .. } in
            self.hosts.iter_mut().filter(|it| is_heard(&it.view))
        {
            let own = short.iter().filter(|(host, _)| *host == view.id).map(|(_, it)| it.clone());
            if let Ok(findings) = findings {
                findings.extend(
                    own.chain(outage::check_ups(node, view))
                        .chain(outage::check_runtime(node, view)),
                );
            }
        }
    }

    fn outlook(&self, node: &Node, terms: &Terms, consent: Option<Consent>) -> Outlook {
        let moving = under_way(node);
        let all = self.vms.iter().flatten().filter(|one| !moving.contains(&one.vm));
        let all =
            all.flat_map(|one| verdicts(&one.answers).map(|(to, verdict)| ((one.vm, to), verdict)));
        node.outlook(clock::now(), terms, &self.selection, &all.collect(), consent)
    }
}

fn vm_checks(node: &Node, terms: &Terms, selection: &Selection) -> Vec<VmCheck> {
    let (now, moving) = (clock::now(), under_way(node));
    let mut open = node.nodes_view(now);
    open.retain(|view| is_heard(view) && view.host.is_some_and(|host| host.takes_arrivals));
    let plan = node.plan_selected(now, terms, selection, &Verdicts::default());
    let waiting = plan.vms.into_iter().filter(|one| !moving.contains(&one.vm.id));
    let checks = waiting.map(|one| {
        let to = destinations(&open, terms, &one.from);
        VmCheck { vm: one.vm.id, source: one.from, to, answers: Answers::new() }
    });
    checks.collect()
}

fn with_checks(node: &Node, plan: Plan, checks: Option<Vec<VmCheck>>) -> CheckedPlan {
    let Some(checks) = checks else {
        return CheckedPlan { plan: plan_info(plan), ..CheckedPlan::default() };
    };
    let mut found: BTreeMap<VmId, Answers> =
        checks.into_iter().map(|one| (one.vm, one.answers)).collect();
    let moving = under_way(node);
    // A VM that appeared during the survey has no answers, and so shows as unchecked.
    let waiting = plan.vms.iter().map(|one| one.vm.id).filter(|vm| !moving.contains(vm));
    let answers =
        waiting.map(|vm| (vm.to_string(), found.remove(&vm).unwrap_or_default())).collect();
    CheckedPlan::new(plan_info(plan), answers)
}

/// VMs that a destination already has a part of. A check would find them in their own way.
fn under_way(node: &Node) -> BTreeSet<VmId> {
    let all = node.vms_view(clock::now()).into_iter().map(|view| view.vm);
    let moving = all.filter(|one| match one.state {
        VmState::Moving | VmState::Switching | VmState::Committing => true,
        VmState::Reserved => one.vm.is_only_definition(),
        _ => false,
    });
    moving.map(|one| one.vm.id).collect()
}

fn destinations(views: &[NodeView], terms: &Terms, from: &str) -> Vec<String> {
    let named =
        views.iter().filter(|view| terms.to.contains(&SiteId::of(&view.site)) && view.name != from);
    named.take(MAX_DESTINATIONS).map(|view| view.name.clone()).collect()
}

fn is_heard(view: &NodeView) -> bool {
    matches!(view.liveness, Liveness::Alive | Liveness::Suspected)
}
