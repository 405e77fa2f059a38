//! Typed values from released types and formats that carry only a message.

use lifeboat_protocol::codes::split;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{EventInfo, problem::Problem};

/// Reads `text [code]`, the form of a problem in released formats and in the types of the protocol and the drivers.
#[expect(clippy::disallowed_methods, reason = "this is the one place")]
pub fn problem(message: &str) -> Problem {
    split(message)
        .map_or_else(|| Problem::other(message), |(text, name)| Problem::named(name, text))
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Problem {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from).map(|message| problem(&message))
    }
}

/// The VM's name, if the event says that it has arrived on this host. The released kinds of event do not tell.
pub fn arrival(event: &EventInfo) -> Option<&str> {
    event.text.strip_suffix(" has arrived").filter(|_| event.kind == "vm")
}

/// Whether a daemon of an earlier release has refused a request because it does not know the operation.
pub fn is_unknown_op(Problem { text: refusal, .. }: &Problem) -> bool {
    refusal.starts_with("invalid request: unknown variant")
        || refusal.starts_with("this request is not understood: unknown variant")
}

#[cfg(test)]
mod tests {
    use lifeboat_protocol::codes::Code;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_released_problem_is_read_and_written_unchanged() {
        for (message, code, name) in [
            ("full; free it [no-memory]", Code::NoMemory, Some("no-memory")),
            ("no br0; add it [from-a-driver]", Code::CommandFailed, Some("from-a-driver")),
            ("interrupted [command-failed]", Code::CommandFailed, Some("command-failed")),
            ("cannot reach [::1]", Code::CommandFailed, None),
        ] {
            let read: Problem = serde_json::from_value(json!(message)).unwrap();
            assert_eq!((read.code, read.code_name()), (code, name));
            assert_eq!(json!(read), json!(message));
        }
    }
}
