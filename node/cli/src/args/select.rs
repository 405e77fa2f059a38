//! The flags of `plan` and `evacuate` that select VMs and allow restarts. The public argument types cannot gain fields.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::values::{consent, name};
use crate::api::steering::{Choices, Select};

const FLAGS: [(&str, &str); 3] = [
    ("vm", "The same as giving the VMs as arguments"),
    ("group", "Only the VMs of these groups, in addition to those that are named"),
    ("exclude", "Leave these VMs where they are, by name, UUID or pattern"),
];

const VMS: &str = "vms";

pub(super) fn add_flags(command: Command) -> Command {
    let vms = Arg::new(VMS).value_name("VM").value_parser(name).action(ArgAction::Append);
    let vms = vms.help(
        "Only these VMs, by name, UUID or a pattern such as 'web*'. A selection drains no host",
    );
    let from = |arg: Arg| {
        arg.required(false)
            .help("Sites and hosts to drain [default: the hosts of the selected VMs]")
    };
    let to = |arg: Arg| {
        arg.required(false).help(
            "Destination sites; VMs are spread over their hosts. A host's own site drains it for maintenance \
             [default: the only other site]",
        )
    };
    let command = command.arg(vms).mut_arg("from", from).mut_arg("to", to);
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
    let words =
        |id: &str| Vec::from_iter(given.get_many::<String>(id).into_iter().flatten().cloned());
    let [vms, groups, exclude] = FLAGS.map(|(flag, _)| words(flag));
    let vms = [words(VMS), vms].concat();
    Choices { select: Select { vms, groups, exclude }, restart: given.get_one("restart").copied() }
}
