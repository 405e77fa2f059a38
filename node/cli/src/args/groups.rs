//! Lists the commands in `--help` by task.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &[&str]); 6] = [
    ("In an emergency", &["status", "evacuate", "recover", "report", "adjust", "cancel"]),
    ("After an emergency", &["restore", "owners", "unfence", "resolve"]),
    ("Being prepared", &["doctor", "plan", "protect", "unprotect", "policy", "failover"]),
    ("Looking around", &["vms", "replicas", "points", "export", "events", "web"]),
    (
        "Setting up",
        &["init", "invite", "join", "arbiter", "remove", "config", "validate", "keygen", "cleanup"],
    ),
    ("Other commands", &["node", "carrier", "demo", "man", "completions"]),
];

pub(super) fn add_to(command: Command) -> Command {
    let (mut list, style) = (String::new(), *command.get_styles().get_header());
    for (title, names) in GROUPS {
        let _ = writeln!(list, " {style}{title}{style:#}");
        for one in names.iter().filter_map(|it| command.find_subcommand(it)) {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {:<13}{about}", one.get_name());
        }
    }
    // Scripts read the lines from "Commands:" to the next empty one.
    let _ = writeln!(list, "  {:<13}Print this message or the help of a command", "help");
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{style}Commands:{style:#}\n{list}\n{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let command = super::super::command();
        let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
        let mut names = Vec::from_iter(shown.map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|it| it.1).copied());
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }
}
