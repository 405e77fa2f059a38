//! Answers the commands about hosts, VMs and evacuations.

use std::time::Duration;

use lifeboat_protocol::{
    EvacuationId, Input, Node, NodeId, SiteId,
    command::Command,
    evacuation::{Evacuations, State},
    message::{Stage, VmState},
    plan,
    restart::Consent,
    view::{EvacuationView, VmView},
};
use tracing::trace;

use super::{
    agreement,
    checks::{Checks, Purpose},
    ids,
    infos::{conflict, host_info, link_info, milliseconds, recovered, state_name, vm_info},
    outage,
    reply::{Reply, later, now},
    report::Reporter,
    steering::select,
    survey::Survey,
};
use crate::{
    api::compat,
    api::{
        Cancelled, Declared, DoubleInfo, HostInfo, LONGEST_DEADLINE, Request, Started, Status,
        Terms,
        answer::{Answer, Refusal},
        checks::CheckRequest,
        peer_data::{FullStatus, PeerData},
        steering::{Choices, Declaring},
    },
    config::Config,
    drivers::{
        carrier::Carrier, clock, hypervisor::HypervisorDriver, journal::JournalWriter,
        transport::Transport,
    },
    problem,
    problem::Problem,
};

/// How long the journal may take to make a person's word durable.
const DURABLE_WITHIN: Duration = Duration::from_secs(10);

/// What one request may use. It can give the protocol a command and start checks; the drivers are read-only.
pub(super) struct Handler<'a> {
    pub(super) node: &'a mut Node,
    pub(super) checks: &'a mut Checks,
    pub(super) config: &'a Config,
    pub(super) transport: &'a Transport,
    pub(super) journal: &'a JournalWriter,
    pub(super) hypervisor: &'a HypervisorDriver,
    pub(super) carrier: &'a Carrier,
    pub(super) problems: Vec<Problem>,
    pub(super) rejected_keys: Vec<Problem>,
    /// The names and sites of removed hosts.
    pub(super) former: Vec<(String, String)>,
}

impl Handler<'_> {
    pub(super) fn answer(&mut self, request: Request, choices: Choices) -> Reply {
        match request {
            Request::Status => {
                let full = FullStatus { status: self.status(), peers: self.peer_data() };
                now(Answer::Status(Box::new(full)))
            }
            Request::Vms => {
                now(Vec::from_iter(self.node.vms_view(clock::now()).into_iter().map(vm_info)))
            }
            Request::Plan(terms) => self.survey(terms, choices, Purpose::QuickPlan),
            Request::Evacuate(terms) => now(self.evacuate(&terms, choices)?),
            Request::Cancel { id, abort } => now(self.cancel(id.as_deref(), abort)?),
            Request::DeclareDead { host, whole_site } => {
                self.declare_dead(self.host(&host)?, whole_site)
            }
            Request::Events { .. } => unreachable!("events are a stream, not an answer"),
            Request::Report { id } => {
                let refusal = if id.is_some() { Refusal::wrong } else { Refusal::not_now };
                let mut full = self.reporter().report(id.as_deref()).map_err(refusal)?;
                full.is_restore = self.restore_id(&full.report.evacuation.id).is_some();
                let one = &full.report.evacuation;
                full.is_undone =
                    one.state == "cancelled" && self.whereabouts().undone.contains(&one.id);
                full.restore = self.restored(&full.report.evacuation.id);
                now(Answer::Report(Box::new(full), select::descriptions(self.node)))
            }
        }
    }

    /// `cancelled` ends a measurement.
    pub(super) fn check(
        &mut self,
        request: CheckRequest,
        choices: Choices,
        cancelled: impl Future<Output = ()> + Send + 'static,
    ) -> Reply {
        match request {
            CheckRequest::FullPlan(terms) => self.survey(terms, choices, Purpose::FullPlan),
            CheckRequest::Doctor(terms) => self.survey(terms, choices, Purpose::Doctor),
            CheckRequest::Escapes(terms) => self.survey(terms, choices, Purpose::Escapes),
            CheckRequest::MeasureLink(it) => self.checks.measure_link(self.node, &it, cancelled),
        }
    }

    fn evacuate(&mut self, terms: &Terms, choices: Choices) -> Result<Started, Refusal> {
        self.check_consent(choices.restart)?;
        let terms = self.terms_to_begin(terms)?;
        let selection = select::check(self.node, &terms, choices.select)?;
        let id = self.new_id();
        if let Some(consent) = choices.restart {
            self.node.give_consent(clock::now(), id, consent);
        }
        self.node.evacuate(clock::now(), id, terms, selection);
        let view = self.node.evacuations_view(clock::now()).into_iter().find(|it| it.id == id);
        let merged_into = view.and_then(|it| it.merged_into).map(|id| id.to_string());
        Ok(Started { id: id.to_string(), merged_into })
    }

    fn check_consent(&self, restart: Option<Consent>) -> Result<(), Refusal> {
        if restart.is_none_or(|it| it == Consent::Never) || self.node.can_restart() {
            return Ok(());
        }
        Err(Refusal::NotNow(problem!(
            VersionIncompatible,
            "a host runs a release without restart migration; upgrade it, or leave out --restart"
        )))
    }

    /// The evacuation whose id begins like this.
    pub(super) fn evacuation(&self, id: &str) -> Result<EvacuationId, Refusal> {
        let views = self.node.evacuations_view(clock::now());
        ids::resolve(id, views.iter().map(|view| view.id)).map_err(Refusal::wrong)
    }

    pub(super) fn command(&mut self, command: Command) {
        let input = Input::Command(command);
        trace!(?input, "protocol input");
        self.node.handle(clock::now(), input);
    }

    pub(super) fn reporter(&self) -> Reporter<'_> {
        Reporter::new(self.node, self.config, &self.former)
    }

    /// Answers once the hosts concerned have been asked.
    fn survey(&mut self, terms: Terms, choices: Choices, purpose: Purpose) -> Reply {
        self.check_consent(choices.restart)?;
        let doctor = matches!(purpose, Purpose::Doctor | Purpose::Escapes);
        let terms = if doctor { self.doctor_terms(terms) } else { self.terms(&terms) };
        let terms = terms?;
        let selection = select::check(self.node, &terms, choices.select)?;
        let has_preflight = self.hypervisor.has_preflight();
        let survey = Survey::new(self.node, terms, selection, choices.restart, has_preflight);
        let survey = if doctor { survey.with_hosts(self.node) } else { survey };
        self.checks.start_survey(survey, purpose)
    }

    /// Fills in the defaults: from this site, to all others.
    fn doctor_terms(&self, mut terms: Terms) -> Result<plan::Terms, Refusal> {
        let (own, sites) = (&self.config.own_node().site, self.config.sites());
        if terms.from.is_empty() {
            if terms.to.is_empty() && sites.len() == 1 {
                // The lack of a second site is a finding, not a usage error.
                return Ok(plan::Terms {
                    from_sites: vec![SiteId::of(own)],
                    ..plan::Terms::default()
                });
            }
            terms.from.push(own.clone());
        }
        if terms.to.is_empty() {
            let is_source = |site: &str| {
                terms
                    .from
                    .iter()
                    .any(|name| self.config.node(name).map_or(name, |node| &node.site) == site)
            };
            terms.to =
                sites.into_iter().filter(|site| !is_source(site)).map(str::to_owned).collect();
        }
        self.terms(&terms)
    }

    fn status(&self) -> Status {
        let now = clock::now();
        let vms = self.node.vms_view(now);
        let of_vms = |which: &dyn Fn(&VmView) -> bool| {
            vms.iter().filter(|one| one.heard && which(one)).cloned().map(vm_info).collect()
        };
        let mut hosts: Vec<HostInfo> =
            self.node.nodes_view(now).into_iter().map(host_info).collect();
        hosts.sort_by(|one, other| (&one.site, &one.name).cmp(&(&other.site, &other.name)));
        Status {
            node: self.config.name.clone(),
            site: self.config.own_node().site.clone(),
            hypervisor_down: self.node.hypervisor_down().map(str::to_owned),
            journal_failed: self.journal.state().borrow().failed.clone(),
            carrier_up: self.carrier.is_up(),
            carrier_differs: self.carrier.differences().map(str::to_owned),
            carrier_failed: self.carrier.failure().map(str::to_owned),
            uncertain: of_vms(&|one| one.vm.state == VmState::Unknown),
            endless: of_vms(&|one| one.endless),
            doubles: self
                .node
                .doubles_view(now)
                .into_iter()
                .map(|(name, hosts)| DoubleInfo { name, hosts })
                .collect(),
            hosts,
            links: self.node.links_view(now).into_iter().map(link_info).collect(),
            evacuations: self
                .node
                .evacuations_view(now)
                .into_iter()
                .map(|view| self.reporter().evacuation_info(view))
                .collect(),
        }
    }

    fn peer_data(&self) -> PeerData {
        let now = clock::now();
        let ages = self.node.directory().nodes().filter_map(|(id, entry)| {
            Some((entry.name.clone(), milliseconds(self.node.data_age(now, id)?)))
        });
        let evacuations = self.node.evacuation_records().map(|record| record.id);
        PeerData {
            data_age_ms: ages.collect(),
            recoveries: self.node.recoveries().map(recovered).collect(),
            vms_recovered: evacuations
                .map(|id| (id.to_string(), self.node.recovered_in(id).len()))
                .collect(),
            conflicts: self.node.owners_view().into_iter().filter_map(conflict).collect(),
            outage: outage::describe(self.node),
            selections: select::descriptions(self.node),
            daemon_problems: self.problems.iter().cloned().chain(self.failed_restores()).collect(),
            incompatible_wire_versions: super::incompatible::hosts(self.node, self.transport),
            differences: agreement::differences(self.node),
            refused_keys: self.rejected_keys.clone(),
        }
    }

    /// Checks the names and the sense of an evacuation's terms: all that is wrong with them.
    fn terms(&self, terms: &Terms) -> Result<plan::Terms, Refusal> {
        let mut wrong = Vec::new();
        let mut checked = plan::Terms { deadline_ms: terms.deadline_ms, ..plan::Terms::default() };
        for name in &terms.from {
            if self.config.sites().contains(&name.as_str()) {
                checked.from_sites.push(SiteId::of(name));
            } else if self.config.node(name).is_some() {
                checked.from_hosts.push(NodeId::of(name));
            } else {
                wrong.push(self.unknown("site or host", name));
            }
        }
        for name in &terms.to {
            if self.config.sites().contains(&name.as_str()) {
                checked.to.push(SiteId::of(name));
            } else if self.config.node(name).is_some() {
                wrong.push(format!(
                    "--to {name} is a host: name a site, and VMs are spread over its hosts"
                ));
            } else {
                wrong.push(self.unknown("site", name));
            }
        }
        for ids in [&mut checked.from_sites, &mut checked.to] {
            ids.sort_unstable();
            ids.dedup();
        }
        checked.from_hosts.sort_unstable();
        checked.from_hosts.dedup();
        let longest = u64::try_from(LONGEST_DEADLINE.as_millis()).unwrap_or(u64::MAX);
        if let Some(ms) = terms.deadline_ms.filter(|ms| *ms > longest) {
            wrong.push(format!("a deadline of {ms} ms is more than a year; leave it out for none"));
        }
        if wrong.is_empty() {
            wrong = Evacuations::refusals(
                self.node.directory(),
                &checked.from_sites,
                &checked.from_hosts,
                &checked.to,
                checked.deadline_ms,
            );
        }
        if wrong.is_empty() {
            Ok(checked)
        } else {
            Err(Refusal::Wrong(compat::problem(&wrong.join("\n"))))
        }
    }

    /// The same of one that is to begin: nothing arrives where another one empties all that it is to fill.
    fn terms_to_begin(&self, terms: &Terms) -> Result<plan::Terms, Refusal> {
        let checked = self.terms(terms)?;
        match self.node.evacuation_emptying(&checked.to) {
            None => Ok(checked),
            Some(id) => Err(Refusal::Wrong(problem!(
                HostDrained,
                "evacuation {id} drains {}, so no VM can migrate there; to reopen it, run \
                 `lifeboat cancel {id}`",
                terms.to.join(", ")
            ))),
        }
    }

    fn unknown(&self, what: &str, name: &str) -> String {
        let mut known: Vec<&str> = Vec::new();
        if what.contains("site") {
            known.extend(self.config.sites());
        }
        if what.contains("host") {
            known.extend(self.config.nodes.iter().map(|node| node.name.as_str()));
        }
        format!("there is no {what} {name:?} in the cluster file; known: {}", known.join(", "))
    }

    /// An id that is higher than those of all earlier evacuations, whatever the clocks of the hosts show:
    /// seconds since 1970, then chance.
    pub(super) fn new_id(&self) -> EvacuationId {
        use std::hash::{BuildHasher, RandomState};
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let seconds = now.unwrap_or_default().as_secs();
        let chance = RandomState::new().hash_one(seconds) & 0xffff_ffff;
        let known = self.node.evacuations_view(clock::now()).into_iter().map(|view| view.id.0);
        let newest = known.max().unwrap_or(0);
        EvacuationId((seconds << 32 | chance).max(newest.saturating_add(1)))
    }

    fn host(&self, name: &str) -> Result<NodeId, Refusal> {
        match self.config.node(name) {
            Some(node) => Ok(NodeId::of(&node.name)),
            None => Err(Refusal::wrong(self.unknown("host", name))),
        }
    }

    fn may_declare(&self, node: NodeId, whole_site: bool) -> Result<(), Refusal> {
        let refusal = self.node.declaration_refused(clock::now(), node, whole_site);
        let refusal = refusal
            .or_else(|| self.node.resume_refused(node, |vm| self.hypervisor.shares_disks(vm)));
        refusal.map_or(Ok(()), |why| Err(Refusal::NotNow(compat::problem(&why))))
    }

    pub(super) fn check_declare_dead(&self, host: &str) -> Result<Declaring, Refusal> {
        let node = self.host(host)?;
        self.may_declare(node, true)?;
        Ok(Declaring { needs_whole_site: self.may_declare(node, false).is_err() })
    }

    /// Answers only once it is durable: until then nobody may start anything cold.
    fn declare_dead(&mut self, node: NodeId, whole_site: bool) -> Reply {
        self.may_declare(node, whole_site)?;
        let freed = self.node.held_by(node);
        self.command(Command::DeclareDead { node, whole_site });
        let not_given = self.node.not_given_to(node);
        let (written, mut journal) = (self.node.written(), self.journal.state());
        later(async move {
            let durable = journal.wait_for(|state| state.durable >= written);
            match tokio::time::timeout(DURABLE_WITHIN, durable).await {
                Ok(Ok(_)) => Ok(Declared { not_given, freed }),
                _ => Err(Refusal::NotNow(problem!(
                    JournalFailed,
                    "the journal could not be written, so a restart may lose this \
                     declaration; do not boot any VM, and run `lifeboat status`"
                ))),
            }
        })
    }

    fn cancel(&mut self, id: Option<&str>, abort: bool) -> Result<Vec<Cancelled>, Refusal> {
        let known = self.node.evacuations_view(clock::now());
        let id = id.map(|id| self.evacuation(id)).transpose()?;
        let drains = |view: &&EvacuationView| is_done(view) && self.node.goes_on(view.id);
        let done: Vec<String> =
            known.iter().filter(drains).map(|view| view.id.to_string()).collect();
        let meant: Vec<EvacuationView> = known
            .into_iter()
            .filter(|view| match id {
                Some(id) => view.id == id,
                None => match view.state {
                    // One that is done has ended well: that is not taken back by the way.
                    State::Active => !view.done,
                    // Aborting what was merely cancelled is a step further.
                    State::Cancelled => abort && self.has_moves(view),
                    State::Aborted => false,
                },
            })
            .collect();
        if meant.is_empty() {
            return Err(Refusal::not_now(nothing_is_active(&done)));
        }
        for view in &meant {
            let command = Command::Cancel { id: view.id, abort };
            self.command(command);
        }
        let now = self.node.evacuations_view(clock::now());
        let ended: Vec<EvacuationId> = meant.iter().map(|view| view.id).collect();
        let after = |before: EvacuationView| {
            let goes_on = self.reporter().goes_on(&now, &ended, &before);
            let state = now
                .iter()
                .find(|view| view.id == before.id)
                .map_or(before.state, |view| view.state);
            Cancelled {
                id: before.id.to_string(),
                // A partial evacuation that has ended by itself stays done.
                state: state_name(state, true).to_owned(),
                was_so: before.state == state,
                was_done: is_done(&before),
                goes_on,
            }
        };
        Ok(meant.into_iter().map(after).collect())
    }

    /// Whether it still moves a VM.
    pub(super) fn has_moves(&self, view: &EvacuationView) -> bool {
        let nodes = self.node.nodes_view(clock::now());
        let mut heads = nodes.iter().flat_map(|node| &node.queue.head);
        heads.any(|one| one.evacuation == view.id && one.stage != Stage::Queued)
    }
}

fn is_done(view: &EvacuationView) -> bool {
    view.state == State::Active && view.done
}

fn nothing_is_active(done: &[String]) -> String {
    let reason = "no evacuation is active".to_owned();
    let Some(one) = done.first() else { return reason };
    format!(
        "{reason}. Finished evacuations that still drain their hosts: {}; to reopen the \
         hosts, run `lifeboat cancel {one}`",
        done.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_done_is_named_where_nothing_is_active() {
        assert_eq!(nothing_is_active(&[]), "no evacuation is active");
        let said = nothing_is_active(&["7".to_owned(), "8".to_owned()]);
        assert!(said.contains("7, 8; to reopen the hosts, run `lifeboat cancel 7`"), "{said}");
    }
}
