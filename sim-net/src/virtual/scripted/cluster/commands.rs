//! Commands that an operator gives to a daemon.

use std::time::Duration;

use lifeboat_protocol::{EvacuationId, Input, SiteId, command::Command};
use lifeboat_units::Span;

use super::Cluster;
use crate::r#virtual::scenario::Evacuation;

fn between_sites(id: EvacuationId, from: &str, to: &str) -> Command {
    Command::Evacuate {
        id,
        from_sites: vec![SiteId::of(from)],
        from_hosts: Vec::new(),
        to: vec![SiteId::of(to)],
        deadline_ms: None,
    }
}

impl Cluster {
    /// The command that evacuates "here" to "there".
    pub(crate) fn evacuation(&self, id: EvacuationId) -> Command {
        between_sites(id, "here", "there")
    }

    /// Gives that command at a host.
    pub(crate) fn evacuate(&mut self, host: usize) -> EvacuationId {
        let id = EvacuationId(self.random.next());
        self.command(host, self.evacuation(id));
        id
    }

    /// Starts the opposite evacuation, with the id that follows `after`.
    pub(crate) fn evacuate_back(&mut self, host: usize, after: EvacuationId) -> EvacuationId {
        let id = EvacuationId(after.0 + 1);
        self.command(host, between_sites(id, "there", "here"));
        id
    }

    pub(crate) fn command(&mut self, host: usize, command: Command) {
        self.input(host, Input::Command(command.clone()));
        self.add_to_scenario(host, &command);
    }

    /// The checks read from the scenario which hosts are drained.
    fn add_to_scenario(&mut self, host: usize, command: &Command) {
        let now = self.now;
        let at = Span(Duration::from_nanos(now));
        match command {
            Command::Evacuate { id, from_sites, from_hosts, to, deadline_ms }
                if self.node(host).knows_of(*id) =>
            {
                let hosts = from_hosts.iter().map(|id| self.directory.name(*id));
                let evacuation = Evacuation {
                    from: self.site_names(from_sites).into_iter().chain(hosts).collect(),
                    to: self.site_names(to),
                    at,
                    initiator: self.hosts[host].name.clone(),
                    deadline: deadline_ms.map(|ms| Span(Duration::from_millis(ms))),
                    cancel: None,
                    abort: false,
                };
                self.scenario.evacuations.push(evacuation);
                self.evacuations.push(Some((*id, now)));
                self.forgotten.push(false);
            }
            Command::Cancel { id, abort } => {
                let mut ids = self.evacuations.iter().flatten();
                if let Some(number) = ids.position(|(other, _)| other == id) {
                    let evacuation = &mut self.scenario.evacuations[number];
                    (evacuation.cancel, evacuation.abort) = (Some(at), *abort);
                }
            }
            _ => {}
        }
    }

    fn site_names(&self, ids: &[SiteId]) -> Vec<String> {
        self.sites.iter().filter(|name| ids.contains(&SiteId::of(name))).cloned().collect()
    }
}
