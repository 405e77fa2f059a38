//! A VM's policy as its hypervisor stores it, and changes to it.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Policy, preflight::Finding};

/// The attribute that pins a VM to its host. It is not a field of [`Policy`].
pub(crate) const MIGRATE: &str = "migrate";
/// The longest downtime that QEMU accepts.
const MAX_DOWNTIME_MS: u64 = 2_000_000;
/// Longest name of a group, in characters.
const MAX_GROUP: usize = 128;

/// The policy that is in effect for a VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredPolicy {
    /// The defaults if any of these attributes is invalid.
    pub policy: Policy,
    /// Whether the `migrate` attribute keeps the VM on its host. An invalid value does.
    pub pinned: bool,
    /// What is invalid, and what follows from that.
    pub problem: Option<String>,
}

impl StoredPolicy {
    pub(crate) fn new(policy: Result<Policy, String>, migrate: Option<&str>) -> Self {
        let obstacle = migrate.and_then(obstacle);
        let pinned = obstacle.is_some();
        let invalid = obstacle.filter(|_| migrate != Some("never")).map(|one| one.problem);
        let problems = invalid.into_iter().chain(policy.clone().err());
        let problem = problems.reduce(|one, other| format!("{one}; {other}"));
        Self { policy: policy.unwrap_or_default(), pinned, problem }
    }
}

/// Why a VM with this value of `migrate` stays.
///
/// An invalid value may be a misspelt `never`, so the VM stays. It may also be a misspelt `auto`, so it is reported as
/// a fault and not as intended.
pub(crate) fn obstacle(migrate: &str) -> Option<Finding> {
    match migrate {
        "auto" => None,
        "never" => Some(Finding::blocker(
            "vm-pinned",
            "its policy says that it never migrates",
            "to let it move, run `lifeboat policy VM --migrate auto`",
        )),
        _ => Some(Finding::blocker(
            "vm-obstacle",
            format!("migrate={migrate:?} in its policy is neither never nor auto, so it stays"),
            "correct it with `lifeboat policy VM --migrate never|auto`",
        )),
    }
}

/// Valid new values for some attributes of a policy.
///
/// It is made from a JSON object whose keys are `migrate` and the fields of [`Policy`]. Null removes an attribute, so
/// that its default applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub struct PolicyChange(Map<String, Value>);

impl PolicyChange {
    /// The attributes that change, with their new values.
    pub fn attributes(&self) -> &Map<String, Value> {
        &self.0
    }
}

impl TryFrom<Map<String, Value>> for PolicyChange {
    type Error = String;

    fn try_from(mut attributes: Map<String, Value>) -> Result<Self, String> {
        for (name, value) in &mut attributes {
            let (is_valid, expected) = match name.as_str() {
                "priority" => (value.as_u64().is_some_and(|n| n <= 100), "0 to 100".to_owned()),
                "group" => (
                    value.as_str().is_some_and(is_group),
                    format!("1 to {MAX_GROUP} printable characters"),
                ),
                "max_downtime_ms" | "max_downtime_escalated_ms" => (
                    value.as_u64().is_some_and(|ms| (1..=MAX_DOWNTIME_MS).contains(&ms)),
                    format!("1 ms to {} s", MAX_DOWNTIME_MS / 1000),
                ),
                "auto_converge" | "post_copy" | "stop_and_copy" => {
                    (value.is_boolean(), "true or false".to_owned())
                }
                MIGRATE => (*value == "never" || *value == "auto", "never or auto".to_owned()),
                _ => return Err(format!("a policy has no attribute {name:?}")),
            };
            if !is_valid && !value.is_null() {
                let name = name.replace('_', "-");
                return Err(format!("{value} is not a valid {name}; expected {expected}"));
            }
            // Earlier releases take the whole policy for invalid if it has this attribute.
            if name == MIGRATE && *value == "auto" {
                *value = Value::Null;
            }
        }
        Ok(Self(attributes))
    }
}

fn is_group(name: &str) -> bool {
    // XML cannot hold the last two.
    let is_unprintable = |sign: char| sign.is_control() || matches!(sign, '\u{fffe}' | '\u{ffff}');
    !name.trim().is_empty() && name.chars().count() <= MAX_GROUP && !name.contains(is_unprintable)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_valid_changes_can_be_made() {
        let change = serde_json::from_value::<PolicyChange>;
        for wrong in [
            json!({ "priority": 101 }),
            json!({ "priority": "9" }),
            json!({ "group": " " }),
            json!({ "group": "a\nb" }),
            json!({ "group": "g".repeat(129) }),
            json!({ "max_downtime_ms": 0 }),
            json!({ "max_downtime_escalated_ms": 2_000_001 }),
            json!({ "post_copy": "yes" }),
            json!({ "migrate": "no" }),
            json!({ "accept_loss": null }),
        ] {
            assert!(change(wrong.clone()).is_err(), "{wrong}");
        }
        let valid = change(json!({ "priority": 0, "group": null, "migrate": "auto" })).unwrap();
        assert_eq!(json!(valid), json!({ "priority": 0, "group": null, "migrate": null }));
    }

    #[test]
    fn only_auto_lets_a_vm_move_whatever_else_is_wrong() {
        for (migrate, code) in
            [("auto", ""), ("never", "vm-pinned"), ("Never", "vm-obstacle"), ("", "vm-obstacle")]
        {
            assert_eq!(obstacle(migrate).map(|one| one.code).unwrap_or_default(), code);
            let valid = StoredPolicy::new(Ok(Policy::default()), Some(migrate));
            assert_eq!(valid.problem.is_some(), code == "vm-obstacle");
            let invalid = StoredPolicy::new(Err("priority".into()), Some(migrate));
            assert_eq!([valid.pinned, invalid.pinned], [migrate != "auto"; 2]);
        }
    }
}
