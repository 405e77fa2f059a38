//! Errors of peer requests for hosts of release `deba3da`, which send and match only sentences.

use lifeboat_protocol::codes::Code;
use serde_json::Value;

use crate::{
    drivers::requests::{RequestError, body},
    problem::Problem,
};

/// Begins the response to a request that was not decoded. The reason follows in parentheses.
const NOT_DECODED: &str = "the hosts' lifeboat versions disagree about checks";
const NO_REPLICAS: &str = "replicas and recovery need the libvirt hypervisor [request-refused]";
/// Parts of the errors after which a request may have taken effect.
const INDEFINITE: [&str; 4] = [
    "the outcome is unknown",
    "hypervisor cannot be reached",
    "too large for a message",
    "the daemon is stopping",
];

/// The sentence from which such a host draws the right conclusion.
pub(crate) fn sentence(error: &RequestError) -> String {
    let Problem { code, text, .. } = error.problem();
    match error {
        // After any other code it withdraws the claim of a recovery.
        RequestError::OutcomeUnknown(_) => Code::HostUnreachable.tag(text),
        _ if *code == Code::VersionIncompatible => format!("{NOT_DECODED} ({text})"),
        _ => error.to_string(),
    }
}

/// What `host` means by this response to `request`.
pub(crate) fn error(host: &str, request: &Value, sentence: &str) -> RequestError {
    if let Some(reason) = sentence.strip_prefix(NOT_DECODED) {
        let reason = reason.trim_matches([' ', '(', ')']);
        let outer = body::name(request);
        let service = outer.filter(|name| ["link", "standby"].contains(name));
        let mut names = outer.into_iter().chain(service.and_then(|it| body::name(&request[it])));
        // An unknown variant in one of its fields does not make the request unknown.
        return match names.any(|name| reason.starts_with(&format!("unknown variant `{name}`"))) {
            true => RequestError::no_such_request(host),
            false => RequestError::malformed(host, reason),
        };
    }
    let problem = crate::api::compat::problem(sentence);
    if sentence == NO_REPLICAS || sentence == format!("the hypervisor of {host} has no checks") {
        RequestError::Unsupported(problem)
    } else if INDEFINITE.iter().any(|part| sentence.contains(part)) {
        RequestError::OutcomeUnknown(problem)
    } else {
        RequestError::Refused(problem)
    }
}
