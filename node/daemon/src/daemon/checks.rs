//! Runs destination checks, policy requests and link measurements beside the daemon's loop, and brings their results
//! back into it.

mod links;
mod policy;

use std::{sync::Arc, time::Duration};

use lifeboat_hypervisor::{Hypervisor, VmId, preflight::Finding};
use lifeboat_protocol::Node;
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, unbounded_channel},
        watch,
    },
    task::JoinSet,
    time::Instant,
};
use tracing::debug;

pub(super) use self::links::store::check as check_links;
use self::{links::Links, policy::PolicyJob};
use super::{
    dispatcher::{Dispatcher, Oversight},
    reply::{Promise, Reply, later, promised},
    standby::Components,
    survey::Survey,
};
use crate::{
    api::{
        answer::{Answer, Refusal},
        checks::{CheckRequest, MeasureLink},
        policy::PolicyRequest,
    },
    config::Config,
    drivers::{
        background::joined,
        carrier::CarrierLink,
        clock,
        decider::Decider,
        hypervisor::convert,
        measure,
        policies::{Attempt, Inquiry, Policies},
        preflight::{Answers, Checker, Schedule, check_vm, verdicts},
        requests::Client,
        transport::Transport,
    },
};

/// How long the plan before an unattended evacuation waits for checks.
const QUICK: Duration = Duration::from_secs(4);
/// How long a check during an evacuation may take.
const BACKGROUND: Duration = Duration::from_secs(20);

/// What a client wants from a survey.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    QuickPlan,
    FullPlan,
    Doctor,
    Escapes,
}

pub(super) enum Finished {
    Vm(VmId, Answers),
    Survey(Survey, Purpose, Promise),
    Inquiry(Inquiry),
    Link(Option<measure::Inquiry>),
}

pub(super) struct Checks {
    client: Arc<Client>,
    schedule: Schedule,
    results: UnboundedReceiver<(VmId, Answers)>,
    inquiries: UnboundedReceiver<Inquiry>,
    surveys: JoinSet<Finished>,
    links: Links,
}

impl Checks {
    /// Also gives `node` the links' stored capacities.
    pub(super) fn new(
        config: Arc<Config>,
        hypervisor: Arc<dyn Hypervisor>,
        transport: Transport,
        carrier: CarrierLink,
        (standby, decider): (Option<Components>, Decider),
        (findings, oversight): (Vec<watch::Receiver<Vec<Finding>>>, Oversight),
        node: &mut Node,
    ) -> Self {
        let (sender, results) = unbounded_channel();
        let (inquire, inquiries) = unbounded_channel();
        let links = Links::start(&config, carrier, node);
        let dispatcher = Dispatcher {
            checker: Checker::new(&config.name, Arc::clone(&hypervisor), sender)
                .reporting(findings),
            policies: Policies { hypervisor, inquiries: inquire },
            measurer: links.measurer(),
            standby,
            oversight,
            decider,
        };
        let client = Client::new(config, dispatcher, move |to, bytes| transport.send(to, bytes));
        Self {
            client,
            schedule: Schedule::default(),
            results,
            inquiries,
            surveys: JoinSet::new(),
            links,
        }
    }

    /// What reaches the other hosts.
    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client)
    }

    /// Applies a changed configuration.
    pub(super) fn reconfigure(&mut self, config: &Arc<Config>) {
        self.client.reconfigure(Arc::clone(config));
    }

    /// Answers a `policy` request once the VMs' hosts have.
    pub(super) fn answer_policy(&self, node: &Node, request: PolicyRequest) -> Reply {
        let (job, client) = (PolicyJob::new(node, request).map_err(Refusal::wrong)?, self.client());
        later(async move {
            job.check_order(&client).await.map_err(Refusal::wrong)?;
            Ok(job.run(&client).await)
        })
    }

    /// Answers once the link is measured.
    pub(super) fn measure_link(
        &self,
        node: &Node,
        request: &MeasureLink,
        cancelled: impl Future<Output = ()> + Send + 'static,
    ) -> Reply {
        self.links.measure(node, self.client(), request, cancelled)
    }

    /// Stores the links' capacities, for a daemon that stops.
    pub(super) async fn flush(&mut self, node: &Node) {
        self.links.flush(node).await;
    }

    pub(super) fn receive(&self, from: &str, bytes: &[u8]) -> std::io::Result<()> {
        self.client.receive(from, bytes)
    }

    /// Starts the checks that an evacuation of this host needs now.
    pub(super) fn start_due(&mut self, node: &Node) {
        for (vm, to) in node.checks_due(clock::now()) {
            let now = Instant::now();
            if self.schedule.start(now, vm) {
                let (client, me) = (Arc::clone(&self.client), node.directory().name(node.id()));
                let to: Vec<String> = to.into_iter().map(|to| node.directory().name(to)).collect();
                let vm = convert::hypervisor_id(vm);
                tokio::spawn(
                    async move { check_vm(&client, &me, vm, &to, now + BACKGROUND).await },
                );
            }
        }
    }

    pub(super) fn start_survey(&mut self, mut survey: Survey, purpose: Purpose) -> Reply {
        let within = if purpose == Purpose::QuickPlan { QUICK } else { CheckRequest::WITHIN };
        let client = Arc::clone(&self.client);
        let run = async move {
            let deadline = Instant::now() + within;
            survey.run(&client, deadline).await;
            if purpose == Purpose::Doctor {
                survey.check_way_back(&client, deadline).await;
            }
            if matches!(purpose, Purpose::FullPlan | Purpose::Doctor) {
                survey.probe_networks(&client, deadline).await;
            }
            survey
        };
        promised(|promise| {
            self.surveys.spawn(async move { Finished::Survey(run.await, purpose, promise) });
        })
    }

    /// The next result, for [`Self::apply`]. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Finished> {
        tokio::select! {
            // The protocol gets its verdicts before the client gets the plan and starts to evacuate.
            biased;
            result = self.results.recv() => result.map(|(vm, answers)| Finished::Vm(vm, answers)),
            Some(inquiry) = self.inquiries.recv() => Some(Finished::Inquiry(inquiry)),
            Some(survey) = self.surveys.join_next() => joined(survey),
            inquiry = self.links.next() => Some(Finished::Link(inquiry)),
        }
    }

    /// Returns whether further checks may be due.
    pub(super) fn apply(&mut self, node: &mut Node, finished: Finished) -> bool {
        let is_checked = matches!(finished, Finished::Vm(..));
        match finished {
            Finished::Vm(vm, answers) => {
                debug!(%vm, ?answers, "destinations checked");
                let vm = convert::vm_id(vm);
                self.schedule.finish(Instant::now(), vm, answers.values().all(Result::is_ok));
                node.checked(clock::now(), vm, verdicts(&answers));
            }
            Finished::Inquiry((vm, answer)) => {
                let departure = node.departures().get(convert::vm_id(vm));
                // Nobody listens once the daemon is stopping.
                let _ = answer.send(departure.and_then(Attempt::of));
            }
            Finished::Link(inquiry) => self.links.apply(node, &self.client, inquiry),
            Finished::Survey(survey, purpose, promise) => {
                let answer: Answer = match purpose {
                    Purpose::Doctor => survey.into_diagnosis(node).into(),
                    Purpose::Escapes => survey.into_escapes(node).into(),
                    Purpose::QuickPlan | Purpose::FullPlan => survey.into_plan(node).into(),
                };
                // A client that has gone needs no answer.
                let _ = promise.send(Ok(answer));
            }
        }
        is_checked
    }
}
