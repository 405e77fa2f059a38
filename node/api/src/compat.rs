//! Typed values from released types and formats that carry only a message.

use lifeboat_protocol::codes::{Code, split};

use crate::{EventInfo, problem::Problem};

/// A code that this release does not know stays in the text.
pub fn problem(message: &str) -> Problem {
    match Code::of(message).zip(split(message)) {
        Some((code, (text, _))) => Problem::new(code, text),
        None => Problem::other(message),
    }
}

/// The code of a reason or problem in an answer of the control socket.
pub fn code(message: &str) -> Option<Code> {
    Code::of(message)
}

/// The VM's name, if the event says that it has arrived on this host. The released kinds of event do not tell.
pub fn arrival(event: &EventInfo) -> Option<&str> {
    event.text.strip_suffix(" has arrived").filter(|_| event.kind == "vm")
}

/// Whether a daemon of an earlier release has refused a request because it does not know the operation.
pub fn is_unknown_op(refusal: &str) -> bool {
    refusal.starts_with("invalid request: unknown variant")
        || refusal.starts_with("this request is not understood: unknown variant")
}
