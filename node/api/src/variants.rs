//! Asks an enum's `Deserialize` which names it has, so that nobody keeps a list of them.

use serde::de::{
    self, DeserializeOwned,
    value::{MapDeserializer, StrDeserializer},
};

/// Whether the enum `R` has a variant of this name.
pub fn has_variant<R: DeserializeOwned>(name: &str) -> bool {
    !matches!(R::deserialize(StrDeserializer::new(name)), Err(Probe::UnknownVariant))
}

/// The same for an enum that names its variants in the key `op`.
pub(crate) fn has_op<R: DeserializeOwned>(op: &str) -> bool {
    let request = MapDeserializer::new([("op", op)].into_iter());
    !matches!(R::deserialize(request), Err(Probe::UnknownVariant))
}

/// Keeps the distinction that `serde_json`'s error makes only in its text.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
enum Probe {
    UnknownVariant,
    Other,
}

impl de::Error for Probe {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Self::Other
    }

    fn unknown_variant(_: &str, _: &'static [&'static str]) -> Self {
        Self::UnknownVariant
    }
}
