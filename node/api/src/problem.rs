//! A message for an operator, with its problem code as a value.

use std::fmt::{self, Display};

use lifeboat_protocol::codes::Code;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub code: Code,
    /// Without the code.
    pub text: String,
}

impl Problem {
    pub fn new(code: Code, text: impl Display) -> Self {
        Self { code, text: text.to_string() }
    }

    /// A problem without a specific code. It is displayed without one, so that the command can add its own.
    pub fn other(text: impl Display) -> Self {
        Self::new(Code::CommandFailed, text)
    }
}

impl Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Code::CommandFailed => out.write_str(&self.text),
            code => out.write_str(&code.tag(&self.text)),
        }
    }
}
