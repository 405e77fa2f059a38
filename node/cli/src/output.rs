//! Printing: what was asked for goes to stdout, what is said about it to stderr.

use std::io::{self, BufRead, IsTerminal, Write};
use std::time::SystemTime;

use serde::Serialize;

use super::failure::Failure;
use crate::problem;
use crate::render::words::moment;

tokio::task_local! {
    static VERBOSE: bool;
}

/// Runs a command with or without `--verbose`.
pub(super) async fn with_verbosity<T>(is_verbose: bool, command: impl Future<Output = T>) -> T {
    VERBOSE.scope(is_verbose, command).await
}

/// Whether the operator has asked for the machinery too, such as shares and scores.
pub(super) fn is_verbose() -> bool {
    VERBOSE.try_with(|it| *it).unwrap_or(false)
}

/// Prints text and a line break.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(Failure::Output)
}

/// Says something about what is done, unless nobody listens any more.
pub(super) fn remark(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Prints the one value of an answer.
pub(super) fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(&serde_json::to_string_pretty(value).map_err(|error| Failure::Output(error.into()))?)
}

/// Prints one value of a stream, on a line of its own. An object without a `time` gets the current one.
pub(super) fn print_json_line(value: &impl Serialize) -> Result<(), Failure> {
    let mut value = serde_json::to_value(value).map_err(|error| Failure::Output(error.into()))?;
    if let Some(fields) = value.as_object_mut() {
        fields.entry("time").or_insert_with(|| moment(SystemTime::now()).into());
    }
    print(&value.to_string())
}

/// Whether somebody can be asked.
pub(super) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Whether lines on stdout can be drawn anew.
pub(super) fn can_redraw() -> bool {
    io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Asks a question; only yes is yes.
pub(super) fn ask(question: &str) -> Result<bool, Failure> {
    Ok(matches!(prompt(&format!("{question} [y/N]"))?.as_str(), "y" | "yes"))
}

/// Fails unless the answer is yes. For commands that have `--yes`.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    can_ask().then_some(()).ok_or_else(no_terminal)?;
    ask(question)?.then_some(()).ok_or_else(not_confirmed)
}

/// For commands that have `--yes`.
pub(super) fn no_terminal() -> Failure {
    Failure::Usage("no terminal to confirm on, so nothing was changed; add --yes".to_owned())
}

pub(super) fn not_confirmed() -> Failure {
    Failure::NotDone(problem!(NotConfirmed, "not confirmed; nothing was changed"))
}

/// Reads an answer, trimmed and in lower case.
pub(super) fn prompt(text: &str) -> Result<String, Failure> {
    let mut err = io::stderr().lock();
    write!(err, "{text} ").and_then(|()| err.flush()).map_err(Failure::Output)?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).map_err(|error| {
        Failure::other(format!("the answer cannot be read ({error}); nothing was done"))
    })?;
    Ok(answer.trim().to_lowercase())
}
