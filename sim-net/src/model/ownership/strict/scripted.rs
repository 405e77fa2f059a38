//! Runs the actions of a [script](super::super::scripts) in the strict world.

use super::{
    super::{
        actions::Action,
        world::{Setup, World},
    },
    Options,
    commands::Command,
};

impl World {
    /// As in the scripts' own world, the operator gives each command whether its confirmation is true or not.
    pub(in super::super) fn strict_for_script(setup: Setup) -> Self {
        let world =
            Self::strict_world(setup, Options { is_careless: true, ..Options::default() }, false);
        assert!(world.names().all(|host| world[host].asks(|node| node.has_permits())));
        world
    }

    /// Returns false if the action is impossible or refused.
    pub(in super::super) fn apply_strictly(&mut self, action: Action) -> bool {
        let command = match action {
            Action::Recover(host) | Action::RecoverWithout(host) => Command::Recover(host),
            Action::Unfence(host) => Command::Unfence(host),
            Action::Resolve(host) => Command::Resolve(host),
            Action::Remove(host) => Command::Remove(host),
            Action::Reinstall(host) => Command::Reinstall(host),
            Action::Start(host) => Command::Start(host),
            Action::DefineAndStart(host) => Command::Redefine(host),
            Action::VirshMigrate { to, undefines } => {
                Command::VirshMigrate { to, undefines, ticks: 0 }
            }
            Action::Heal => {
                self.names().for_each(|host| self[host].is_damaged = false);
                Command::Heal
            }
            fault => Command::Shared(fault),
        };
        self.run_command(command)
    }
}
