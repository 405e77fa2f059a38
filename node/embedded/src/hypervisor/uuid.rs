//! A VM's UUID in its canonical form.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// A UUID, written as 36 lower-case characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Uuid(::uuid::Uuid);

impl FromStr for Uuid {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Like libvirt, accept hyphens anywhere.
        ::uuid::Uuid::try_parse(&text.replace('-', ""))
            .map(Self)
            .map_err(|_| format!("{text:?} is not a UUID: expected 32 hexadecimal digits"))
    }
}

impl TryFrom<String> for Uuid {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Uuid> for String {
    fn from(uuid: Uuid) -> Self {
        uuid.to_string()
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
