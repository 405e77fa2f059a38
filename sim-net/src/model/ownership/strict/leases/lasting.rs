//! What must hold while faults last. These checks need time without further orders, so they use a copy of the world.

use std::time::Duration;

use lifeboat_protocol::{
    failover::{Obstacle, Stage},
    ownership::Fence,
};

use super::{
    super::{
        super::{
            actions::Action,
            checks::{Mark, Rule},
            host::Name,
            world::World,
        },
        commands::Command,
    },
    Fault,
    faults::Place,
    orders::Order,
};
use crate::random::SplitMix;

const FOR_EVER: Duration = Duration::from_secs(3600);
/// The model's leases are short, so the time until a loss is detected counts towards the limit on data loss.
const DETECTED_WITHIN: Duration = Duration::from_secs(15);
/// In leases: until all hosts have noticed the faults, and until they have done what those call for.
const NOTICED_AFTER: u32 = 3;
const SETTLED_AFTER: u32 = 8;

/// The only thing that stays broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Left {
    Link(Place, Place),
    Arbiter,
    Host(Name),
}

impl World {
    /// Lets the present faults last, or only one.
    pub(super) fn examine_at_random(&mut self, random: &mut SplitMix) {
        let host = *random.pick(&Name::ALL[..self.setup.hosts]);
        let others = Place::ALL.into_iter().filter(|it| *it != Place::of(host));
        let link = Left::Link(Place::of(host), *random.pick(&Vec::from_iter(others)));
        let left =
            [None, None, Some(link), Some(link), Some(Left::Arbiter), Some(Left::Host(host))];
        self.examine(*random.pick(&left), random.permille(500));
    }

    /// `loses_site`: whether an armed VM then loses its site, and not only its host.
    pub(super) fn examine(&mut self, left: Option<Left>, loses_site: bool) {
        self.in_copy(|world| {
            world.log(|_| format!("what is left is {left:?}"));
            world.keep_faults(left);
            world.pass(world.longest_lease() * NOTICED_AFTER);
            left.into_iter().for_each(|left| world.check_runs(left));
            world.check_not_stuck();
            if let [owner] = world.running()[..] {
                world.check_lease(owner);
                world.check_armed(owner, loses_site);
            }
        });
    }

    fn keep_faults(&mut self, left: Option<Left>) {
        use Fault::{AgentsFail, ArbiterDown, Cut, Isolated, NoRounds, OneWay, Unplugged};
        let now = self.now;
        for (fault, end) in &mut self.leases_mut().faults {
            // No connection outlasts the loss of one direction.
            if let OneWay(one, other) = *fault {
                *fault = Cut(one, other);
            }
            let lasts = match (left, *fault) {
                (None, Cut(..) | Isolated(_) | Unplugged(_)) => true,
                (None, ArbiterDown | NoRounds | AgentsFail) => true,
                (Some(left), fault) => left == Left::Arbiter && fault == ArbiterDown,
                (None, _) => false,
            };
            *end = if lasts { now + FOR_EVER } else { now };
        }
        match left {
            None => return,
            Some(Left::Link(one, other)) => self.begin_fault(Cut(one, other), FOR_EVER),
            Some(Left::Arbiter) => self.begin_fault(ArbiterDown, FOR_EVER),
            Some(Left::Host(host)) => self.switch_off(host),
        }
        self.start_hosts(|host| left != Some(Left::Host(host)));
    }

    /// The host stays off, also if its watchdog has reset it.
    pub(in super::super) fn switch_off(&mut self, host: Name) {
        self.run_command(Command::Shared(Action::PowerCut(host)));
        if self.has_leases() {
            self.at_mut(host).boots_at = None;
        }
    }

    /// Whether the VM runs soon, without an operator.
    fn comes_to_run(&mut self) -> bool {
        self.pass_until(self.longest_lease() * SETTLED_AFTER, |it| !it.running().is_empty());
        !self.running().is_empty()
    }

    /// With one fault left, the VM runs if it would with none.
    fn check_runs(&mut self, left: Left) {
        let is_opted_in = self.names().all(|it| self.is_opted_in(it));
        if !is_opted_in || self.comes_to_run() || self.audit.broken().is_some() {
            return;
        }
        let is_cut = |one: Name, other: Name| match left {
            Left::Link(..) => !self.reaches(one, other),
            Left::Host(host) => host == other,
            Left::Arbiter => false,
        };
        let needs_all = |host: Name| {
            self.knows_lost_seat(host) || self[host].view().is_some_and(|it| it.owners.is_empty())
        };
        let is_in_doubt = |host: Name| match left {
            _ if self.migration_peer(host).is_some_and(|peer| is_cut(host, peer)) => true,
            // After a reinstallation or an interrupted takeover, all hosts must agree.
            _ if needs_all(host) && self.others(host).any(|it| is_cut(host, it)) => true,
            // Only failover takes the VM from that host, and that host may have taken it while another was off.
            Left::Host(off) => {
                self[host].owners().contains(&off)
                    || self.strict.as_ref().is_some_and(|it| it.spec.last == Some(off))
                    || matches!(
                        &self[host].gate.published,
                        Some(Some(Fence::Held(_) | Fence::HandedOver(_)))
                    ) && !self.could_resume(host)
            }
            Left::Link(..) | Left::Arbiter => false,
        };
        // A promise can name an arbiter that was replaced and is gone, which is a second fault.
        let needs_lease = |it: Name| self[it].owners() == [it] || self.migration_peer(it).is_some();
        if self.names().any(|it| is_in_doubt(it) || !self.can_withdraw(it) && needs_lease(it)) {
            return;
        }
        let mut healed = self.clone();
        healed.run_order(Order::EndFaults);
        healed.start_hosts(|_| true);
        if healed.comes_to_run() {
            self.fail(Rule::RunsWithOneFault, format!("{left:?}"));
        }
    }

    /// Whether a host has kept its permit through a lapse, and its arbiter has not been replaced unknown to it.
    fn could_resume(&self, host: Name) -> bool {
        let arbiter = self.at(host).settings.as_ref().and_then(|(_, it)| it.arbiter);
        self[host].asks(|node| node.is_suspended(self.vm()))
            && arbiter.is_none_or(|it| self.reaches_arbiter(host, it))
    }

    /// The hosts that could recover the VM from `owner`.
    fn able(&self, owner: Name) -> impl Iterator<Item = Name> {
        self.others(owner).filter(move |it| {
            self.is_opted_in(*it)
                && self.watched_by(*it) == Some(owner)
                && self.stage(*it) == Some(Stage::Watching(None))
        })
    }

    /// Whether `lifeboat failover` says so on some host. It shows the worst state that the hosts report.
    fn is_armed(&self, owner: Name) -> bool {
        let objects = |host: Name| {
            !matches!(
                self.stage(host),
                None | Some(Stage::Watching(None | Some(Obstacle::Elsewhere(_))))
            )
        };
        self.able(owner)
            .any(|able| !self.others(able).any(|it| self.talks_to(able, it) && objects(it)))
    }

    /// Whether a host reaches a grantor of each of its promises.
    fn can_withdraw(&self, host: Name) -> bool {
        let holder = self.at(host).guard.read_files();
        self.promises(&holder).all(|it| {
            self.reaches_arbiter(host, it.arbiter) || self.talks_to(host, Name::of(it.taker))
        })
    }

    /// A VM that stays unarmed depends on no lease.
    fn check_lease(&mut self, owner: Name) {
        let is_needless = |world: &Self| {
            let is_bound = world.promises(&world.at(owner).guard.read_files()).next().is_some();
            is_bound
                && world.can_withdraw(owner)
                && world.running() == [owner]
                && world.able(owner).next().is_none()
        };
        if !is_needless(self) {
            return;
        }
        self.pass_until(self.longest_lease() * SETTLED_AFTER, |it| !is_needless(it));
        if is_needless(self) {
            let stages = Vec::from_iter(self.names().map(|it| self.stage(it)));
            self.fail(Rule::NoNeedlessLease, format!("on {owner:?}: {stages:?}"));
        } else if self.able(owner).next().is_none() {
            self.audit.mark(Mark::Released);
        }
    }

    /// A VM that is armed, and stays so for a moment, is recovered if its host is lost now.
    fn check_armed(&mut self, owner: Name, loses_site: bool) {
        let is_tight = self.leases().terms.choice.max_data_loss < DETECTED_WITHIN;
        if is_tight || !self.is_armed(owner) || self.running() != [owner] {
            return;
        }
        let mut later = self.clone();
        later.pass(DETECTED_WITHIN);
        if !later.is_armed(owner) {
            return;
        }
        let site = Place::of(owner);
        let is_covered = |host: Name| {
            let settings = self.at(host).settings.as_ref().map(|(_, it)| it);
            settings.and_then(|it| it.vms.get(&self.vm())).is_some_and(|it| it.uses_leases)
                && (Place::of(host) != site || self.stage(host) != Some(Stage::Watching(None)))
        };
        self.run_order(match loses_site && self.names().all(is_covered) {
            true => Order::LoseSite(site),
            false => Order::Plain(Command::Shared(Action::PowerCut(owner))),
        });
        if self.comes_to_run() {
            self.audit.mark(Mark::ArmedAndRecovered);
        } else {
            let stages = Vec::from_iter(self.names().map(|it| self.stage(it)));
            self.fail(Rule::ArmedIsRecovered, format!("from {owner:?}: {stages:?}"));
        }
    }
}
