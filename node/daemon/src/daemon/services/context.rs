//! What the services share: their settings, their findings, and the way to report to the operator.

use std::{collections::BTreeMap, future::pending, path::PathBuf, sync::Arc};

use lifeboat_hypervisor::{Hypervisor, preflight::Finding};
use lifeboat_protocol::output::{Notice, NoticeKind};
use tokio::sync::{mpsc, watch};

use super::{
    client::Client,
    monitoring::{Counters, readiness::Readiness},
    survival::Verdicts,
};
use crate::{
    config::{Config, services::ServiceSettings},
    drivers::host::ups::Ups,
    legible,
    problem::Problem,
};

/// There is at most one current problem of each topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Battery,
    Ups,
    Flapping,
    Rule,
    Refused,
    HookProgram,
    HookRun,
    HookQueue,
    Routes,
    Listener,
    Reload,
    Shared,
    Protect,
    DaemonCrash,
    GuardCrash,
    Rebuild,
    Contradiction,
    SwitchOff,
}

pub(super) struct Context {
    pub(super) host: String,
    pub(super) run_dir: PathBuf,
    pub(super) daemon: Client,
    pub(super) hypervisor: Option<Arc<dyn Hypervisor>>,
    pub(super) settings: watch::Receiver<ServiceSettings>,
    /// `None` if no UPS is configured.
    pub(super) ups: watch::Sender<Option<Ups>>,
    pub(super) readiness: watch::Sender<Option<Readiness>>,
    pub(super) counters: Counters,
    pub(super) verdicts: Verdicts,
    pub(super) findings: watch::Sender<Vec<Finding>>,
    problems: watch::Sender<BTreeMap<Topic, Problem>>,
    notices: mpsc::UnboundedSender<Notice>,
}

impl Context {
    pub(super) fn new(
        config: &Config,
        hypervisor: Option<Arc<dyn Hypervisor>>,
        settings: watch::Receiver<ServiceSettings>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Notice>) {
        let (notices, receiver) = mpsc::unbounded_channel();
        let context = Self {
            host: config.name.clone(),
            run_dir: config.run_dir.clone(),
            daemon: Client { socket: config.control_socket() },
            settings,
            hypervisor,
            ups: watch::Sender::default(),
            readiness: watch::Sender::default(),
            counters: Counters::default(),
            verdicts: Verdicts::default(),
            findings: watch::Sender::default(),
            problems: watch::Sender::default(),
            notices,
        };
        (Arc::new(context), receiver)
    }

    /// Runs a service while `part` of the settings is present, and starts it again whenever that part changes.
    /// `stopped` cleans up in between.
    pub(super) async fn while_configured<T: Clone + PartialEq, F: Future<Output = ()>>(
        &self,
        part: impl Fn(&ServiceSettings) -> Option<T>,
        service: impl Fn(T) -> F,
        stopped: impl Fn(),
    ) {
        let mut settings = self.settings.clone();
        loop {
            let current = part(&settings.borrow_and_update());
            let running = current.clone().map(&service);
            let running = async {
                match running {
                    Some(running) => running.await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = running => return,
                changed = settings.wait_for(|new| part(new) != current) => if changed.is_err() {
                    return;
                },
            }
            stopped();
        }
    }

    /// Adds an entry to the event log.
    pub(super) fn event(&self, kind: NoticeKind, text: impl Into<String>) {
        // The receiver goes only when the daemon stops.
        let _ = self.notices.send(Notice { kind, vm: None, evacuation: None, text: text.into() });
    }

    /// Sets a problem for `status`. Returns whether the topic had none.
    pub(super) fn show(&self, topic: Topic, problem: &Problem) -> bool {
        let mut is_new = false;
        self.problems.send_modify(|all| {
            is_new = all.insert(topic, problem.reworded(legible::text)).is_none()
        });
        self.update_findings();
        is_new
    }

    /// Sets a problem, and logs it as an event if the topic had none.
    pub(super) fn raise(&self, topic: Topic, problem: Problem) {
        if self.show(topic, &problem) {
            self.event(NoticeKind::Failed, problem);
        }
    }

    /// Returns whether there was a problem.
    pub(super) fn clear(&self, topic: Topic) -> bool {
        let had_one = self.problems.send_if_modified(|all| all.remove(&topic).is_some());
        self.update_findings();
        had_one
    }

    pub(super) fn has(&self, topic: Topic) -> bool {
        self.problems.borrow().contains_key(&topic)
    }

    /// What would fail in an unattended evacuation is a blocker.
    fn update_findings(&self) {
        let finding = |(topic, problem): (&Topic, &Problem)| {
            let (text, code) = (&problem.text, problem.code_name()?);
            let mut finding = Finding::warning(code, text, format!("do that on {}", self.host));
            finding.blocks = matches!(
                topic,
                Topic::Ups
                    | Topic::Rule
                    | Topic::HookProgram
                    | Topic::HookRun
                    | Topic::Routes
                    | Topic::Shared
            );
            Some(finding)
        };
        self.findings
            .send_modify(|all| *all = self.problems.borrow().iter().filter_map(finding).collect());
    }

    /// Clears a problem, and logs `text` if there was one.
    pub(super) fn resolve(&self, topic: Topic, text: String) {
        if self.clear(topic) {
            self.event(NoticeKind::Member, text);
        }
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        self.problems.borrow().values().cloned().collect()
    }
}
