//! Lists the commands in the help by task.

use std::fmt::Write as _;

use clap::Command;

pub(crate) const GROUPS: [(&str, &[&str]); 6] = [
    ("In an emergency", &["status", "evacuate", "recover", "report", "adjust", "cancel"]),
    ("After an emergency", &["restore", "owners", "unfence", "resolve", "kept"]),
    ("Being prepared", &["doctor", "plan", "protect", "unprotect", "policy", "failover"]),
    ("Looking around", &["vms", "replicas", "points", "export", "events", "web"]),
    (
        "Setting up",
        &["init", "invite", "join", "arbiter", "remove", "config", "validate", "keygen", "cleanup"],
    ),
    ("Other commands", &["node", "carrier", "demo", "man", "completions"]),
];

/// What the short help lists.
const EVERYDAY: [(&str, &[&str]); 3] = [
    ("Setting up", &["init", "invite", "join", "config"]),
    ("Being prepared", &["doctor", "status", "protect", "policy", "web"]),
    ("In and after an emergency", &["evacuate", "recover", "restore"]),
];

pub(super) fn add_to(command: Command) -> Command {
    // Scripts read the lines from "Commands:" to the next empty one.
    let help = format!("  {:<13}Print this message or the help of a command\n", "help");
    with_list(command, &GROUPS, &help)
}

pub(super) fn shorten(command: Command) -> Command {
    let more =
        "\n`lifeboat --help` lists all commands, and `lifeboat COMMAND --help` explains one.\n";
    with_list(command, &EVERYDAY, more)
}

fn with_list(command: Command, groups: &[(&str, &[&str])], end: &str) -> Command {
    let (mut list, style) = (String::new(), *command.get_styles().get_header());
    for (title, names) in groups {
        let _ = writeln!(list, " {style}{title}{style:#}");
        for one in names.iter().filter_map(|it| command.find_subcommand(it)) {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {:<13}{about}", one.get_name());
        }
    }
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{style}Commands:{style:#}\n{list}{end}\n{style}Options:{style:#}\n{{options}}{{after-help}}"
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

    #[test]
    fn only_the_long_help_lists_all_commands() {
        let help = |line: &str| {
            let words = || line.split(' ').map(std::ffi::OsString::from);
            let shown = super::super::command_for(words()).try_get_matches_from(words());
            shown.expect_err("help is not a command").to_string()
        };
        let listed = |help: &str| {
            let lines = help.lines().skip_while(|it| *it != "Commands:");
            let lines = lines.take_while(|it| !it.is_empty());
            let names = lines.filter_map(|it| it.strip_prefix("  ")?.split(' ').next());
            Vec::from_iter(names).join(" ")
        };
        for short in ["lifeboat", "lifeboat -h"].map(help) {
            assert_eq!(
                listed(&short),
                "init invite join config doctor status protect policy web evacuate recover restore"
            );
            assert!(short.contains("`lifeboat --help` lists all commands"), "{short}");
        }
        let all = Vec::from_iter(GROUPS.iter().flat_map(|it| it.1).copied()).join(" ");
        for long in ["lifeboat --help", "lifeboat help"].map(help) {
            assert_eq!(listed(&long), format!("{all} help"));
        }
    }
}
