//! The page of commands, made from the same definitions as `--help`.

use clap::{Arg, Command};

use super::{table_head, table_row};
use crate::args::GROUPS;

/// Options that most commands have. They are explained once.
const COMMON: [&str; 4] = ["config", "socket", "operator-key", "help"];

pub(super) fn page(mut root: Command) -> String {
    root.build();
    let mut page = String::from(
        "# Commands\n\n`lifeboat COMMAND --help` and `man lifeboat-COMMAND` show the same text.\n",
    );
    page += &table_head(&["Purpose", "Commands"]);
    for (title, names) in GROUPS {
        let links = Vec::from_iter(names.iter().map(|it| format!("[`{it}`](#lifeboat-{it})")));
        page += &table_row(&[title, &links.join(", ")]);
    }
    page += "\nThese options mean the same for each command that takes them:\n";
    let with_all = root.find_subcommand("recover").expect("it is defined");
    page += &options(with_all.get_arguments().filter(|it| is_common(it)));
    page += &details(&root);
    for name in GROUPS.iter().flat_map(|it| it.1) {
        let command = root.find_subcommand(name).expect("the groups list only commands");
        page += &section(command, "lifeboat", "##");
    }
    page
}

fn section(command: &Command, parent: &str, heading: &str) -> String {
    let name = format!("{parent} {}", command.get_name());
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string);
    let usage = command.clone().render_usage().to_string();
    let usage = Vec::from_iter(usage.trim_start_matches("Usage:").lines().map(str::trim));
    let mut text = format!(
        "\n{heading} {name}\n\n{}\n\n```text\n{}\n```\n",
        sentence(&about.unwrap_or_default()),
        usage.join("\n")
    );
    let shown = || command.get_arguments().filter(|it| !it.is_hide_set());
    text += &options(shown().filter(|it| !is_common(it)));
    let common = shown().filter(|it| is_common(it)).filter_map(Arg::get_long);
    let common = Vec::from_iter(common.filter(|it| *it != "help").map(|it| format!("`--{it}`")));
    if !common.is_empty() {
        text += &format!("\nIt also takes {}.\n", common.join(", "));
    }
    text += &details(command);
    for inner in command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
    {
        text += &section(inner, &name, "###");
    }
    text
}

fn is_common(option: &Arg) -> bool {
    option.get_long().is_some_and(|it| COMMON.contains(&it))
}

fn options<'a>(all: impl Iterator<Item = &'a Arg>) -> String {
    let rows = String::from_iter(all.map(|option| {
        let short = option.get_short().map(|it| format!("-{it}, ")).unwrap_or_default();
        table_row(&[&format!("`{short}{option}`"), &meaning(option)])
    }));
    if rows.is_empty() { rows } else { table_head(&["Option", "Meaning"]) + &rows }
}

fn meaning(option: &Arg) -> String {
    let help = option.get_help().map(ToString::to_string).unwrap_or_default();
    let mut parts = vec![sentence(&help.replace('\n', " "))];
    if option.get_action().takes_values() {
        let values = option.get_possible_values();
        let values = values.iter().filter(|it| !it.is_hide_set());
        let values = Vec::from_iter(values.map(|it| format!("`{}`", it.get_name())));
        if !values.is_empty() {
            parts.push(format!("The values are {}.", values.join(", ")));
        }
        let default = option.get_default_values().first();
        parts.extend(default.map(|it| format!("The default is `{}`.", it.display())));
    }
    parts.extend(option.get_env().map(|it| format!("`{}` sets it too.", it.display())));
    parts.join(" ")
}

/// clap removes the full stop from a text of one paragraph.
fn sentence(text: &str) -> String {
    format!("{}.", prose(text.trim_end_matches('.')))
}

/// Keeps Markdown from taking `<` and `*` outside of code as markup.
fn prose(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _ => part.to_owned(),
    });
    Vec::from_iter(parts).join("`")
}

/// The examples, the explanation and the exit status. A paragraph with indented lines keeps its layout.
fn details(command: &Command) -> String {
    let text = command.get_after_long_help().or(command.get_after_help());
    let text = text.map(ToString::to_string).unwrap_or_default();
    String::from_iter(text.split("\n\n").filter(|it| !it.is_empty()).map(|paragraph| {
        match paragraph.lines().any(|it| it.starts_with(' ')) {
            true => format!("\n```text\n{paragraph}\n```\n"),
            false => format!("\n{}\n", prose(paragraph)),
        }
    }))
}
