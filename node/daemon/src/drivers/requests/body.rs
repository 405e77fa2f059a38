//! The JSON bodies of requests and responses. A request is an externally tagged enum.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::RequestError;
use crate::api::variants::has_variant;

/// The name of a request's variant.
pub(crate) fn name(body: &Value) -> Option<&str> {
    match body {
        Value::Object(map) if map.len() == 1 => map.keys().next().map(String::as_str),
        other => other.as_str(),
    }
}

/// Decodes a request that was sent to `host`.
pub(crate) fn decode<R: DeserializeOwned>(host: &str, body: &Value) -> Result<R, RequestError> {
    if name(body).is_some_and(|name| !has_variant::<R>(name)) {
        return Err(RequestError::no_such_request(host));
    }
    R::deserialize(body).map_err(|error| RequestError::malformed(host, error))
}

/// Encodes the result of a request that has been carried out.
pub(crate) fn response(result: impl Serialize) -> Result<Value, RequestError> {
    serde_json::to_value(result).map_err(RequestError::unknown)
}
