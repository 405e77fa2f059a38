//! Turns a scenario's triggers into faults when their moment comes.

use std::time::Duration;

use lifeboat_units::Span;

use super::{
    World,
    event::{Event, Story},
    nanoseconds,
    scenario::{End, Fault, FaultKind, Mishap, Moment, Trigger},
};

/// A scenario's triggers.
#[derive(Debug)]
pub(crate) struct Triggers {
    all: Vec<Trigger>,
    /// Numbers of those whose moment has not come yet.
    armed: Vec<usize>,
}

impl Triggers {
    pub(crate) fn new(all: Vec<Trigger>) -> Self {
        Self { armed: (0..all.len()).collect(), all }
    }
}

impl World {
    /// A migration between two hosts has reached a moment.
    pub(crate) fn reached(&mut self, moment: Moment, from: usize, to: usize) {
        let Triggers { all, armed } = &mut self.triggers;
        for number in armed.extract_if(.., |number| all[*number].on == moment) {
            let trigger = all[number];
            let (host, other) = if trigger.end == End::Source { (from, to) } else { (to, from) };
            let story = Story::Triggered { number, host, other };
            self.events.push(self.now + nanoseconds(trigger.after), Event::Story(story));
        }
    }

    /// Starts a trigger's fault and schedules its repair. Liveness checks pause until then.
    pub(crate) fn triggered(&mut self, number: usize, host: usize, other: usize) {
        let trigger = self.triggers.all[number];
        let (host, lasting) = (self.hosts[host].name.clone(), trigger.lasting);
        let start = FaultKind::Start { host: host.clone() };
        let (fault, repair) = match trigger.kind {
            Mishap::PowerOff => (FaultKind::PowerOff { host }, None),
            Mishap::KillCarrier => (FaultKind::KillCarrier { host }, None),
            Mishap::Crash => (FaultKind::Crash { host }, Some(start)),
            Mishap::LoseJournal => (FaultKind::LoseJournal { host }, Some(start)),
            Mishap::HypervisorDown => (FaultKind::HypervisorDown { host, lasting }, None),
            Mishap::Cut => {
                let to = vec![self.sites[self.hosts[other].site].clone()];
                (FaultKind::Cut { from: vec![host], to, one_way: false }, Some(FaultKind::Heal {}))
            }
        };
        let over = self.now + nanoseconds(lasting);
        let was_calm = self.calm_or_faultless();
        let number = self.add_fault(self.now, fault);
        self.fault(number);
        if let Some(repair) = repair {
            let number = self.add_fault(over, repair);
            self.events.push(over, Event::Story(Story::Fault(number)));
        }
        if was_calm {
            (self.calm_since, self.open_from) = (None, u64::MAX);
            self.events.push(over + 1, Event::Story(Story::Calm));
        }
    }

    /// Appends a fault to the scenario and returns its number.
    pub(super) fn add_fault(&mut self, at: u64, kind: FaultKind) -> usize {
        self.scenario.faults.push(Fault { at: Span(Duration::from_nanos(at)), kind });
        self.scenario.faults.len() - 1
    }
}
