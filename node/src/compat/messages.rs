//! Typed values from released types and formats that carry only a message.

use lifeboat_protocol::codes::{Code, split};

use crate::problem::Problem;

/// A code that this release does not know stays in the text.
pub(crate) fn problem(message: &str) -> Problem {
    match Code::of(message).zip(split(message)) {
        Some((code, (text, _))) => Problem::new(code, text),
        None => Problem::other(message),
    }
}
