//! Unattended failover: the shipped holder, arbiter and node, driven as the lease guard and the daemon drive them.
//!
//! Each host and each arbiter has its own clock, which begins anew with each boot and runs up to 2.5 % fast.
//! In a world without leases, the calls that the rest of the model makes here do nothing.

mod checks;
mod daemon;
mod faults;
mod guard;
mod lasting;
mod mail;
mod orders;
#[cfg(test)]
mod tests;
mod walk;

use std::time::Duration;

use lifeboat_protocol::{
    Instant, VmId,
    leases::{Grantor, OptIn, Settings},
};

pub use self::walk::{close_walk, walk};
use self::{
    checks::Watch,
    faults::Fault,
    guard::Guard,
    mail::{Letter, Referee},
};
use super::{
    super::{
        actions::Action,
        host::Name,
        vms::PerVm,
        world::{Event, Setup, TICK, World},
    },
    commands::Command,
};
use crate::random::mix;

/// What a clock shows when its host has booted.
const BOOTS_WITHIN: Duration = Duration::from_secs(2);

/// A bug that the checks must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Flaw {
    IgnoresMustStop,
    DeadWatchdog,
    HidesDataAge,
    FalseFenceAgent,
    /// The driver calls a VM armed, and then does not recover it.
    DeclaresNoIntent,
    /// Guards do not hear which VMs are unarmed.
    LosesReleases,
    /// The arbiter passes no messages on.
    LosesMessages,
    /// The arbiter does not store the end of a session.
    ForgetsHolds,
}

#[derive(Debug, Clone, Copy, Hash)]
struct Terms {
    lease: Duration,
    watchdog: Duration,
    choice: OptIn,
    has_fence_agents: bool,
    more_vms: &'static [Name],
    flaw: Option<Flaw>,
}

#[derive(Debug, Clone, Copy, Default, Hash)]
struct Clock {
    began_at: Instant,
    gains_permille: u32,
}

impl Clock {
    fn at(self, now: Instant) -> Instant {
        let passed = now.since(self.began_at);
        Instant(0) + BOOTS_WITHIN + passed + passed * self.gains_permille / 1000
    }
}

/// What each host has in addition.
#[derive(Debug, Clone, Default, Hash)]
struct Host {
    clock: Clock,
    guard: Guard,
    /// The settings that have reached it, with their number.
    settings: Option<(u64, Settings)>,
    grants: Grantor,
    /// The last lapse for which a daemon of this boot has given up its permit.
    lapse: PerVm<Option<Instant>>,
    is_hung: bool,
    /// What its daemon finds when the host continues.
    deferred: Vec<Event>,
    /// When it boots by itself, after a reset.
    boots_at: Option<Instant>,
    /// After a fence agent's confirmation.
    stays_off_until: Instant,
    watch: PerVm<Watch>,
}

impl Host {
    fn turn_to(&mut self, vm: VmId) {
        self.lapse.turn_to(vm);
        self.watch.turn_to(vm);
    }
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Leases {
    terms: Terms,
    /// The operator's last settings, with their number.
    settings: (u64, Settings),
    hosts: [Host; Name::ALL.len()],
    /// The last one is the present arbiter.
    referees: Vec<Referee>,
    /// Each with the time at which it ends.
    faults: Vec<(Fault, Instant)>,
    mail: Vec<Letter>,
    history: PerVm<checks::History>,
    longest_lease: Duration,
    random: u64,
}

impl Leases {
    pub(super) fn turn_to(&mut self, vm: VmId) {
        self.history.turn_to(vm);
        self.hosts.iter_mut().for_each(|it| it.turn_to(vm));
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = mix(self.random.wrapping_add(1));
        self.random % limit
    }

    fn new_clock(&mut self, now: Instant) -> Clock {
        Clock { began_at: now, gains_permille: [0, 0, 10, 25, 25][self.below(5) as usize] }
    }
}

impl World {
    /// The first VM runs on a1, and all are opted in.
    fn with_leases(setup: Setup, terms: Terms, seed: u64, is_traced: bool) -> Self {
        let options = super::Options { more_vms: terms.more_vms, ..Default::default() };
        let mut world = Self::strict_without_power(setup, options, is_traced);
        world.log(|_| format!("{terms:?}"));
        let vms = world.vms().iter().map(|vm| (*vm, terms.choice)).collect();
        world.rules().leases = Some(Box::new(Leases {
            terms,
            settings: (0, Settings { lease: terms.lease, arbiter: None, is_paused: false, vms }),
            hosts: Default::default(),
            referees: Vec::new(),
            faults: Vec::new(),
            mail: Vec::new(),
            history: PerVm::default(),
            longest_lease: terms.lease,
            random: seed,
        }));
        world.leases_mut().settings.1.arbiter = Some(world.add_arbiter());
        world.begin_running();
        world
    }

    fn any_leases(&self) -> Option<&Leases> {
        self.strict.as_ref()?.leases.as_deref()
    }

    fn has_leases(&self) -> bool {
        self.any_leases().is_some()
    }

    fn leases(&self) -> &Leases {
        self.any_leases().expect("the world has leases")
    }

    fn leases_mut(&mut self) -> &mut Leases {
        self.rules().leases.as_mut().expect("the world has leases")
    }

    fn at(&self, host: Name) -> &Host {
        &self.leases().hosts[host as usize]
    }

    fn at_mut(&mut self, host: Name) -> &mut Host {
        &mut self.leases_mut().hosts[host as usize]
    }

    fn has_flaw(&self, flaw: Flaw) -> bool {
        self.leases().terms.flaw == Some(flaw)
    }

    /// The time as a host sees it.
    pub(in super::super) fn clock(&self, host: Name) -> Instant {
        self.any_leases().map_or(self.now, |it| it.hosts[host as usize].clock.at(self.now))
    }

    /// Whether a task that runs once in so many ticks is due. The hosts take turns.
    fn is_turn(&self, host: Name, ticks: u64) -> bool {
        (self.now.0 / TICK.as_nanos() as u64 + self[host].boot).is_multiple_of(ticks)
    }

    pub(super) fn tick_leases(&mut self) {
        if !self.has_leases() {
            return;
        }
        self.follow_faults();
        self.for_each_vm(|world| world.names().for_each(|host| world.watch(host)));
        self.names().for_each(|host| self.run_watchdog(host));
        self.names().for_each(|host| self.run_guard(host));
        self.names().for_each(|host| _ = self.exchange_wishes(host));
        self.names().for_each(|host| self.inquire(host));
        self.deliver_mail();
        for host in self.names() {
            self.receive_settings(host);
            self.pursue_failover(host);
            let is_due = self.is_turn(host, 8) && !self.has_fault(Fault::NoRounds);
            self[host].vms.all_mut().for_each(|(_, it)| it.is_round_due |= is_due);
            if self.at(host).boots_at.is_some_and(|at| at <= self.now) && !self.is_takeover_open() {
                self.at_mut(host).boots_at = None;
                self.run_command(Command::Shared(Action::Boot(host)));
            }
        }
    }

    /// The host has lost all its files.
    pub(super) fn wipe_leases(&mut self, host: Name) {
        if self.has_leases() {
            let (vm, one) = (self.vm(), self.at_mut(host));
            *one = Host::default();
            one.turn_to(vm);
            self.leases_mut().mail.retain(|it| it.host != host);
            self.leases_mut().history.all_mut().for_each(|(_, it)| it.forget_host(host));
        }
    }
}
