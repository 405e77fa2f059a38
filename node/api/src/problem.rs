//! A message for an operator, with its problem code as a value.
//!
//! Released formats carry a problem as one string, `text [code]`. Only [`crate::compat`] reads that form.

use std::{
    cmp::Ordering,
    fmt::{self, Display},
};

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::codes::Code;

use crate::legible;

/// Formats a [`Problem`] with a [`Code`], given by its variant.
#[macro_export]
macro_rules! problem {
    ($code:ident, $($message:tt)+) => {
        $crate::problem::Problem::new(
            ::lifeboat_protocol::codes::Code::$code,
            ::core::format_args!($($message)+),
        )
    };
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// [`Code::CommandFailed`] if it has none from this release's catalogue.
    pub code: Code,
    /// Without the code.
    pub text: String,
    /// The name of a code that only a driver or a newer release knows.
    other_code: Option<String>,
}

impl Problem {
    pub fn new(code: Code, text: impl Display) -> Self {
        Self { code, text: text.to_string(), other_code: None }
    }

    /// A problem without a code. It is displayed without one, so that the command can add its own.
    pub fn other(text: impl Display) -> Self {
        Self::new(Code::CommandFailed, text)
    }

    /// A problem whose code may be outside the catalogue.
    pub fn named(name: &str, text: impl Display) -> Self {
        match Code::ALL.iter().find(|it| it.name() == name && **it != Code::CommandFailed) {
            Some(code) => Self::new(*code, text),
            None => Self { other_code: Some(name.to_owned()), ..Self::other(text) },
        }
    }

    /// The name of its code, if it has one.
    pub fn code_name(&self) -> Option<&str> {
        let known = (self.code != Code::CommandFailed).then(|| self.code.name());
        known.or(self.other_code.as_deref())
    }

    /// Gives it this code unless it has one.
    pub fn or(self, code: Code) -> Self {
        if self.code_name().is_some() { self } else { Self::named(code.name(), self.text) }
    }

    /// The same code with another text.
    pub fn reworded(&self, change: impl FnOnce(&str) -> String) -> Self {
        Self { code: self.code, text: change(&self.text), other_code: self.other_code.clone() }
    }

    /// The same as `subject: text`.
    pub fn about(&self, subject: impl Display) -> Self {
        self.reworded(|text| format!("{subject}: {text}"))
    }

    /// See [`legible::name`].
    pub fn legible(&self) -> Self {
        self.reworded(legible::name)
    }

    /// One message with the code of the last problem, or `None` if there are none.
    pub fn join(all: &[Self], separator: &str) -> Option<Self> {
        let (last, earlier) = all.split_last()?;
        let earlier: String = earlier.iter().map(|it| format!("{it}{separator}")).collect();
        Some(last.reworded(|text| earlier + text))
    }
}

impl Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code_name() {
            Some(name) => write!(out, "{} [{name}]", self.text),
            None => out.write_str(&self.text),
        }
    }
}

impl Ord for Problem {
    fn cmp(&self, other: &Self) -> Ordering {
        (&self.text, self.code_name()).cmp(&(&other.text, other.code_name()))
    }
}

impl PartialOrd for Problem {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl std::error::Error for Problem {}

impl From<&Finding> for Problem {
    fn from(Finding { code, problem, fix, .. }: &Finding) -> Self {
        Self::named(code, format_args!("{problem}; {fix}"))
    }
}

impl From<Problem> for String {
    fn from(problem: Problem) -> Self {
        problem.to_string()
    }
}
