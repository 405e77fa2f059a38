//! The JSON bodies of requests and responses. A request is an externally tagged enum.

use serde::{
    Serialize,
    de::{self, DeserializeOwned, value::StrDeserializer},
};
use serde_json::Value;

use super::RequestError;

/// The name of a request's variant.
pub(crate) fn name(body: &Value) -> Option<&str> {
    match body {
        Value::Object(map) if map.len() == 1 => map.keys().next().map(String::as_str),
        other => other.as_str(),
    }
}

/// Whether the enum `R` has a variant of this name.
pub(crate) fn has_variant<R: DeserializeOwned>(name: &str) -> bool {
    !matches!(R::deserialize(StrDeserializer::new(name)), Err(Probe::UnknownVariant))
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

/// Keeps the distinction that `serde_json`'s error makes only in its text.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
enum Probe {
    UnknownVariant,
    Other,
}

impl de::Error for Probe {
    fn custom<T>(_: T) -> Self {
        Self::Other
    }

    fn unknown_variant(_: &str, _: &'static [&'static str]) -> Self {
        Self::UnknownVariant
    }
}
