//! Faults that last for a while, and what they do to the network.

use std::{mem, time::Duration};

use super::super::super::{
    host::Name,
    world::{Event, TICK, World},
};

/// A site, or where the arbiters are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Place {
    A,
    B,
    C,
    Arbiter,
}

impl Place {
    pub(super) const ALL: [Self; 4] = [Self::A, Self::B, Self::C, Self::Arbiter];

    pub(super) fn of(host: Name) -> Self {
        [Self::A, Self::B, Self::C, Self::A][host as usize]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    Cut(Place, Place),
    /// Nothing gets from the first to the second.
    OneWay(Place, Place),
    Isolated(Place),
    /// It is isolated and connected in turns of so many ticks.
    Flapping(Place, u64),
    /// The host reaches nothing, not even its own site.
    Unplugged(Name),
    /// Only its guest and its watchdog continue.
    Hang(Name),
    /// The guard stalls just before it feeds the watchdog.
    GuardStall(Name),
    GuardCrash(Name),
    Unkillable(Name),
    LateSettings(Name),
    /// The arbiters restart when it ends.
    ArbiterDown,
    /// Lease messages are lost, delayed and repeated.
    LateMail,
    NoRounds,
    AgentsFail,
}

/// A host, or `None` for an arbiter.
pub(super) type End = Option<Name>;

impl World {
    pub(super) fn begin_fault(&mut self, fault: Fault, duration: Duration) {
        let end = self.now + duration;
        self.leases_mut().faults.push((fault, end));
        self.cut_links();
    }

    pub(super) fn has_fault(&self, fault: Fault) -> bool {
        self.leases().faults.iter().any(|(it, _)| *it == fault)
    }

    pub(in super::super::super) fn is_hung(&self, host: Name) -> bool {
        self.any_leases().is_some_and(|it| it.hosts[host as usize].is_hung)
    }

    pub(in super::super::super) fn defer(&mut self, host: Name, event: Event) {
        if !self.at(host).deferred.contains(&event) {
            self.at_mut(host).deferred.push(event);
        }
    }

    pub(super) fn is_cut(&self, from: End, to: End) -> bool {
        let [one, other] = [from, to].map(|it| it.map_or(Place::Arbiter, Place::of));
        let crosses = |place: Place| (one == place) != (other == place);
        let ticks = self.now.0 / TICK.as_nanos() as u64;
        let cuts = |fault: Fault| match fault {
            Fault::Cut(a, b) => (a, b) == (one, other) || (b, a) == (one, other),
            Fault::OneWay(a, b) => (a, b) == (one, other),
            Fault::Isolated(place) => crosses(place),
            Fault::Flapping(place, turn) => crosses(place) && (ticks / turn).is_multiple_of(2),
            Fault::Unplugged(host) => [from, to].contains(&Some(host)),
            _ => false,
        };
        from.into_iter().chain(to).any(|it| self.is_hung(it))
            || self.leases().faults.iter().any(|(it, _)| cuts(*it))
    }

    pub(super) fn cut_links(&mut self) {
        for from in self.names() {
            for to in self.others(from) {
                self.network.cuts[from as usize][to as usize] = self.is_cut(Some(from), Some(to));
            }
        }
    }

    pub(super) fn follow_faults(&mut self) {
        let now = self.now;
        let ended = Vec::from_iter(self.leases_mut().faults.extract_if(.., |it| it.1 <= now));
        for (fault, _) in ended {
            self.log(|_| format!("end of {fault:?}"));
            if fault == Fault::ArbiterDown {
                self.restart_arbiters(false);
            }
        }
        for host in self.names() {
            let is_hung = self.has_fault(Fault::Hang(host));
            if mem::replace(&mut self.at_mut(host).is_hung, is_hung) && !is_hung {
                let deferred = mem::take(&mut self.at_mut(host).deferred);
                deferred.into_iter().for_each(|event| self.post(host, event));
            }
        }
        self.cut_links();
    }

    /// Ends the faults that a power cut cures.
    pub(super) fn end_faults_of(&mut self, host: Name) {
        let cured = [Fault::Hang, Fault::GuardStall, Fault::GuardCrash, Fault::Unkillable];
        self.leases_mut().faults.retain(|(it, _)| cured.iter().all(|fault| fault(host) != *it));
        self.at_mut(host).is_hung = false;
    }
}
