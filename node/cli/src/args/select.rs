//! The flags of `plan` and `evacuate` that select VMs and allow restarts. The public argument types cannot gain fields.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::values::{consent, name};
use crate::api::steering::{Choices, Select};

const FLAGS: [(&str, &str); 3] = [
    ("vm", "Only these VMs, by name or UUID. A selection drains no host"),
    ("group", "Only the VMs of these groups, in addition to --vm"),
    ("exclude", "Leave these VMs where they are, by name or UUID"),
];

pub(super) fn add_flags(command: Command) -> Command {
    let restart = Arg::new("restart")
        .long("restart")
        .value_name("WHEN")
        .value_parser(consent())
        .ignore_case(true);
    let restart = restart
        .help("Shut VMs down and boot them at the destination, unless their policy decides that");
    command.arg(restart).args(FLAGS.map(|(flag, help)| {
        let arg = Arg::new(flag).long(flag).value_name("GLOB").help(help).value_parser(name);
        arg.action(ArgAction::Append).value_delimiter(',').num_args(1..)
    }))
}

/// The choices in the matches of a command that has these flags.
pub(crate) fn choices(given: &ArgMatches) -> Choices {
    let [vms, groups, exclude] =
        FLAGS.map(|(flag, _)| given.get_many(flag).into_iter().flatten().cloned().collect());
    Choices { select: Select { vms, groups, exclude }, restart: given.get_one("restart").copied() }
}
