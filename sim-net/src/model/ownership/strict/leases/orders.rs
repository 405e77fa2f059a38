//! Faults and commands in a world with leases, and its healing.

use std::time::Duration;

use lifeboat_protocol::{
    failover::{Shutdown, Stage},
    leases::{OptIn, Settings},
};

use super::{
    super::{
        super::{
            actions::{Action, require},
            checks::Rule,
            host::Name,
            world::{TICK, World},
        },
        commands::Command,
    },
    Fault,
    faults::Place,
};

/// A change of the settings, which begins at one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    OptIn { uses_leases: bool, reports_only: bool },
    OptOut,
    Pause,
    Resume,
    Lease(Duration),
    ReplaceArbiter { keeps_old: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// As in a world without leases.
    Plain(Command),
    Begin(Fault, Duration),
    EndFaults,
    LoseSite(Place),
    BootSite(Place),
    WipeArbiter,
    /// The host tells those that it reaches, and loses power. It stays off until it is booted.
    ShutDown {
        host: Name,
        is_reboot: bool,
    },
    Set(Name, Change),
    Heal,
}

impl World {
    /// Returns false if the order is impossible or refused.
    pub(super) fn run_order(&mut self, order: Order) -> bool {
        if !matches!(order, Order::Plain(_)) {
            self.log(|_| format!("{order:?}"));
        }
        self.attempt_order(order).inspect(|()| self.note_action()).is_some()
    }

    fn attempt_order(&mut self, order: Order) -> Option<()> {
        match order {
            Order::Plain(command) => {
                require(self.is_possible(command) && self.run_command(command))?
            }
            Order::Begin(fault, duration) => {
                let is_moot = matches!(
                    fault,
                    Fault::Hang(it) | Fault::GuardStall(it) | Fault::GuardCrash(it) if !self[it].has_power
                );
                require(!is_moot && !self.has_fault(fault))?;
                self.begin_fault(fault, duration);
            }
            Order::EndFaults => {
                require(!self.leases().faults.is_empty())?;
                let now = self.now;
                self.leases_mut().faults.iter_mut().for_each(|(_, end)| *end = now);
            }
            Order::LoseSite(place) => self.at_site(place, Action::PowerCut)?,
            Order::BootSite(place) => self.at_site(place, Action::Boot)?,
            Order::WipeArbiter => {
                self.restart_arbiters(true);
                self.forget_takeovers();
            }
            Order::ShutDown { host, is_reboot } => self.shut_down(host, is_reboot)?,
            Order::Set(host, change) => self.change_settings(host, change)?,
            Order::Heal => self.heal_leases(),
        }
        Some(())
    }

    fn forget_takeovers(&mut self) {
        self.leases_mut().history.all_mut().for_each(|(_, it)| it.takeover = None);
    }

    /// A host that hangs takes no command.
    fn is_possible(&self, command: Command) -> bool {
        match command {
            Command::Reinstall(host) => !self.is_kept_off(host),
            Command::Shared(Action::PowerCut(_) | Action::Boot(_)) => true,
            Command::Shared(Action::RestartDaemon(host))
            | Command::StopDaemon(host)
            | Command::Start(host)
            | Command::Stop { host, .. }
            | Command::Recover(host)
            | Command::RecoverAll(host)
            | Command::Unfence(host)
            | Command::DeclareDead(host) => !self.is_hung(host),
            _ => !self.names().any(|it| self.is_hung(it) && self[it].runs()),
        }
    }

    fn shut_down(&mut self, host: Name, is_reboot: bool) -> Option<()> {
        require(!self.is_hung(host))?;
        let incarnation = self[host].daemon.as_ref()?.incarnation();
        for other in Vec::from_iter(self.others(host).filter(|it| self.talks_to(host, *it))) {
            let mut stopped = Vec::new();
            self.for_each_vm(|it| {
                let has_replica = it[other].replica.as_ref().is_some_and(|(from, _)| *from == host);
                let loss = it.now.since(it.at(other).watch.replica_at);
                stopped.extend((has_replica && it[host].runs()).then_some((it.vm(), loss)));
            });
            let shutdown = Shutdown::new(incarnation, is_reboot, stopped);
            self.call(other, |node| node.note_shutdown(host.id(), shutdown));
        }
        require(self.run_command(Command::Shared(Action::PowerCut(host))))
    }

    fn at_site(&mut self, place: Place, action: fn(Name) -> Action) -> Option<()> {
        let hosts = self.names().filter(|it| Place::of(*it) == place);
        require(hosts.filter(|it| self.run_command(Command::Shared(action(*it)))).count() > 0)
    }

    fn change_settings(&mut self, host: Name, change: Change) -> Option<()> {
        require(self[host].daemon.is_some() && !self.is_hung(host))?;
        let (number, mut settings) = self.leases().settings.clone();
        let choice = self.leases().terms.choice;
        match change {
            Change::OptIn { uses_leases, reports_only } => {
                settings.vms.insert(self.vm(), OptIn { uses_leases, reports_only, ..choice });
            }
            Change::OptOut => _ = settings.vms.remove(&self.vm()),
            Change::Pause => settings.is_paused = true,
            Change::Resume => settings.is_paused = false,
            Change::Lease(lease) => {
                let longest = &mut self.leases_mut().longest_lease;
                (settings.lease, *longest) = (lease, lease.max(*longest));
            }
            Change::ReplaceArbiter { keeps_old } => {
                let referees = self.leases_mut().referees.iter_mut();
                referees.filter(|_| !keeps_old).for_each(|it| it.arbiter = None);
                self.forget_takeovers();
                settings.arbiter = Some(self.add_arbiter());
            }
        }
        require(settings != self.leases().settings.1)?;
        self.publish_settings(host, (number + 1, settings));
        Some(())
    }

    fn publish_settings(&mut self, host: Name, settings: (u64, Settings)) {
        self.at_mut(host).settings = Some(settings.clone());
        self.leases_mut().settings = settings;
        self.apply_settings(host);
    }

    fn heal_leases(&mut self) {
        self.run_order(Order::EndFaults);
        self.pass(TICK);
        // The only host that had the last settings may have been reinstalled.
        self.publish_settings(Name::A1, self.leases().settings.clone());
        // The operator acts only on what remains once the hosts are back and have their leases.
        self.start_hosts(|_| true);
        self.pass_until(Duration::from_secs(30), Self::is_healthy);
        self.follow_runbook();
        self.for_each_vm(Self::check_arming);
    }

    fn check_arming(&mut self) {
        if self.audit.broken().is_none() && !self.running().is_empty() && !self.await_arming() {
            let stages = Vec::from_iter(self.names().map(|it| self.stage(it)));
            self.fail(Rule::RunsAgain, format!("its failover is not armed: {stages:?}"));
        }
    }

    /// Boots hosts and starts their daemons. A fence agent or a takeover can keep a host off for a while.
    pub(super) fn start_hosts(&mut self, is_wanted: impl Fn(Name) -> bool) {
        let hosts = Vec::from_iter(self.names().filter(|it| is_wanted(*it)));
        for _ in 0..30 {
            for &host in &hosts {
                if self[host].member.is_daemon_stopped {
                    self.run_command(Command::StartDaemon(host));
                }
                if !self[host].has_power {
                    self.run_command(Command::Shared(Action::Boot(host)));
                }
            }
            self.pass(Duration::from_secs(1));
            if hosts.iter().all(|it| self[*it].has_power) {
                break;
            }
        }
    }

    /// Returns whether the VM is armed, as far as the settings ask for that.
    pub(super) fn await_arming(&mut self) -> bool {
        let (_, settings) = &self.leases().settings;
        let is_wanted = !settings.is_paused && settings.vms.contains_key(&self.vm());
        // Only site a has two hosts, so only its hosts can be fenced.
        let can_fence = |world: &Self, owner: Name| {
            world.leases().terms.has_fence_agents
                && world.others(owner).any(|it| it.site() == owner.site())
        };
        let uses_leases = settings.vms.get(&self.vm()).is_some_and(|it| it.uses_leases);
        let is_armed = |world: &Self| {
            world.running().into_iter().all(|owner| {
                let standbys = world.standbys_of(owner);
                standbys.is_empty()
                    || !uses_leases && !can_fence(world, owner)
                    || world.names().any(|it| world.stage(it) == Some(Stage::Watching(None)))
            })
        };
        (0..60).any(|_| {
            let is_done = !is_wanted || is_armed(self);
            self.pass(Duration::from_secs(u64::from(!is_done)));
            is_done
        })
    }
}
