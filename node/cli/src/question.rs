//! The one question of a takeover: which hosts are silent, and what must be true of which host.

use super::{
    failure::Failure,
    output::{not_confirmed, prompt},
};
use crate::legible;

#[derive(Debug, Default)]
pub(super) struct Question {
    /// The hosts that do not answer.
    pub(super) silent: Vec<String>,
    /// What the command does, and what is at stake.
    pub(super) facts: Vec<String>,
    /// What the operator confirms.
    pub(super) claims: Vec<String>,
}

/// Names in a sentence.
pub(super) fn list<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(names.into_iter().map(|it| it.as_ref().to_owned())).join(", ")
}

impl Question {
    fn text(&self, request: &str) -> String {
        let silent =
            (!self.silent.is_empty()).then(|| format!("No answer from: {}.", list(&self.silent)));
        let heading = (!self.claims.is_empty()).then(|| "You confirm that:".to_owned());
        let claims = self.claims.iter().map(|claim| format!("  - {claim}"));
        let lines = silent.into_iter().chain(self.facts.clone()).chain(heading).chain(claims);
        lines
            .chain([request.to_owned()])
            .map(|line| format!("\n{}", legible::name(&line)))
            .collect()
    }

    /// Fails unless the answer to `request` is yes. Needs a terminal.
    pub(super) fn ask(&self, request: &str) -> Result<(), Failure> {
        let answer = prompt(&self.text(&format!("{request} [y/N]")))?;
        matches!(&*answer, "y" | "yes").then_some(()).ok_or_else(not_confirmed)
    }

    /// Fails unless the operator types `word`. Needs a terminal.
    pub(super) fn ask_for(&self, word: &str) -> Result<(), Failure> {
        let answer = prompt(&self.text(&format!("Type `{word}` to confirm:")))?;
        (answer == word).then_some(()).ok_or_else(not_confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_add_a_line_to_the_question() {
        let question = Question {
            silent: vec!["a1".into(), "c1".into()],
            facts: Vec::new(),
            claims: vec!["db\n  - nothing\u{1b}[2J".into()],
        };
        let expect =
            "\nNo answer from: a1, c1.\nYou confirm that:\n  - db\\n  - nothing\\u{1b}[2J\nGo on?";
        assert_eq!(question.text("Go on?"), expect);
    }
}
