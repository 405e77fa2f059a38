//! Typed values from released types and formats that carry only a message.

use lifeboat_protocol::codes::{Code, split};

use crate::{api::EventInfo, problem::Problem};

/// A code that this release does not know stays in the text.
pub(crate) fn problem(message: &str) -> Problem {
    match Code::of(message).zip(split(message)) {
        Some((code, (text, _))) => Problem::new(code, text),
        None => Problem::other(message),
    }
}

/// The code of a reason or problem in an answer of the control socket.
pub(crate) fn code(message: &str) -> Option<Code> {
    Code::of(message)
}

/// The VM's name, if the event says that it has arrived on this host. The released kinds of event do not tell.
pub(crate) fn arrival(event: &EventInfo) -> Option<&str> {
    event.text.strip_suffix(" has arrived").filter(|_| event.kind == "vm")
}

/// Whether a daemon of an earlier release has refused a request because it does not know the operation.
pub(crate) fn is_unknown_op(refusal: &str) -> bool {
    refusal.starts_with("invalid request: unknown variant")
        || refusal.starts_with("this request is not understood: unknown variant")
}
