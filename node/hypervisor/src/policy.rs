//! A VM's policy as its hypervisor stores it, and changes to it.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    Policy,
    guests::{self, Service},
    preflight::Finding,
    restart::Consent,
};

/// The attribute that pins a VM to its host. It is not a field of [`Policy`].
pub(crate) const MIGRATE: &str = "migrate";
/// The attribute that opts a VM out of deduplication. It is not a field of [`Policy`] either.
pub(crate) const DEDUPLICATE: &str = "deduplicate";
/// The attributes of [`Replication`], as JSON keys.
pub(crate) const QUIESCE: &str = "quiesce";
pub(crate) const TRACK_CHANGES: &str = "track_changes";
pub(crate) const RESTART: &str = "restart";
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
    /// Whether the VM's data may be looked up in a destination's page cache, and stored there. False if any attribute
    /// is invalid, since that may be a misspelt opt-out, and if an earlier release sent this.
    #[serde(default)]
    pub deduplicate: bool,
    /// How its replication rounds work.
    #[serde(default)]
    pub replication: Replication,
    /// When it may be restarted. `None` leaves that to the evacuation. An invalid value counts as `never`.
    #[serde(default)]
    pub restart: Option<Consent>,
    /// Its readiness check, boot order and addresses.
    #[serde(default)]
    pub service: Service,
    /// What is invalid, and what follows from that.
    pub problem: Option<String>,
}

/// The part of a policy that concerns replication rounds. An invalid value counts as `no`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replication {
    /// Whether a guest agent freezes the file systems. It does by default.
    pub quiesce: Option<bool>,
    /// Whether images get dirty bitmaps. By default they do where that cannot break a snapshot revert.
    pub track_changes: Option<bool>,
}

impl Replication {
    /// `attribute` gives a value by its JSON key. Also returns what is invalid.
    pub(crate) fn read(attribute: impl Fn(&str) -> Option<String>) -> (Self, Vec<String>) {
        let mut problems = Vec::new();
        let [quiesce, track_changes] = [QUIESCE, TRACK_CHANGES].map(|key| {
            let value = attribute(key)?;
            let is_on = matches!(&*value, "yes" | "true");
            if !is_on && !matches!(&*value, "no" | "false") {
                let name = key.replace('_', "-");
                problems.push(format!("{name}={value:?} is neither yes nor no, and counts as no"));
            }
            Some(is_on)
        });
        (Self { quiesce, track_changes }, problems)
    }
}

impl StoredPolicy {
    /// Adds the attributes for replication, restarts and the service. `attribute` gives a value by its JSON key.
    pub(crate) fn with_attributes(self, attribute: impl Fn(&str) -> Option<String>) -> Self {
        let restart = attribute(RESTART);
        let (replication, mut problems) = Replication::read(&attribute);
        let (service, of_service) = Service::read(attribute);
        problems.extend(of_service);
        if let Some(value) = &restart
            && let Err(expected) = value.parse::<Consent>()
        {
            problems.push(format!("restart={value:?} counts as never: {expected}"));
        }
        let problem =
            self.problem.into_iter().chain(problems).reduce(|one, other| format!("{one}; {other}"));
        Self { replication, service, restart: restart.as_deref().map(consent), problem, ..self }
    }

    pub(crate) fn new(
        policy: Result<Policy, String>,
        migrate: Option<&str>,
        deduplicate: Option<&str>,
    ) -> Self {
        let obstacle = migrate.and_then(obstacle);
        let pinned = obstacle.is_some();
        let invalid = obstacle.filter(|_| migrate != Some("never")).map(|one| one.problem);
        let deduplicate = match deduplicate {
            None | Some("yes" | "true") => Ok(true),
            Some("no" | "false") => Ok(false),
            Some(value) => Err(format!(
                "deduplicate={value:?} is neither yes nor no, so it is not deduplicated"
            )),
        };
        let problems =
            [invalid, deduplicate.clone().err(), policy.clone().err()].into_iter().flatten();
        let problem = problems.reduce(|one, other| format!("{one}; {other}"));
        let deduplicate = deduplicate == Ok(true) && problem.is_none();
        Self {
            policy: policy.unwrap_or_default(),
            pinned,
            deduplicate,
            replication: Replication::default(),
            restart: None,
            service: Service::default(),
            problem,
        }
    }
}

pub(crate) fn consent(restart: &str) -> Consent {
    restart.parse().unwrap_or(Consent::Never)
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
/// It is made from a JSON object whose keys are `migrate`, `deduplicate`, `restart` and the fields of [`Policy`], [`Replication`] and [`Service`]. Null removes an
/// attribute, so that its default applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub struct PolicyChange(Map<String, Value>);

impl PolicyChange {
    /// The attributes that change, with their new values.
    pub fn attributes(&self) -> &Map<String, Value> {
        &self.0
    }

    /// Whether it opts the VM out of deduplication.
    pub fn forbids_deduplication(&self) -> bool {
        self.0.get(DEDUPLICATE) == Some(&Value::Bool(false))
    }

    /// The same change for a release that does not know its newest attributes, if those are only reset along with others.
    pub fn for_earlier_release(&self) -> Option<Self> {
        let mut others = self.0.clone();
        let latest = [&[QUIESCE, TRACK_CHANGES, RESTART][..], &guests::KEYS].concat();
        let by_release: [&[&str]; 2] = [&latest, &[DEDUPLICATE]];
        let newest =
            by_release.into_iter().find(|keys| keys.iter().any(|key| others.contains_key(*key)))?;
        let are_reset = newest.iter().filter_map(|key| others.remove(*key)).all(|it| it.is_null());
        (are_reset && !others.is_empty()).then_some(Self(others))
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
                "auto_converge" | "post_copy" | "stop_and_copy" | DEDUPLICATE | QUIESCE
                | TRACK_CHANGES => (value.is_boolean(), "true or false".to_owned()),
                RESTART => (
                    value.as_str().is_some_and(|it| it.parse::<Consent>().is_ok()),
                    "never, if-late or always".to_owned(),
                ),
                MIGRATE => (*value == "never" || *value == "auto", "never or auto".to_owned()),
                key if guests::KEYS.contains(&key) => {
                    if !value.is_null() {
                        Service::default().set(
                            key,
                            &value.as_str().map_or_else(|| value.to_string(), String::from),
                        )?;
                    }
                    continue;
                }
                _ => return Err(format!("a policy has no attribute {name:?}")),
            };
            if !is_valid && !value.is_null() {
                let name = name.replace('_', "-");
                return Err(format!("{value} is not valid for {name}; expected {expected}"));
            }
            // Earlier releases take the whole policy for invalid if it has one of these attributes.
            if (name == MIGRATE && *value == "auto")
                || ([DEDUPLICATE, QUIESCE].contains(&&**name) && *value == true)
            {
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
            json!({ "restart": "yes" }),
            json!({ "deduplicate": "no" }),
            json!({ "accept_loss": null }),
        ] {
            assert!(change(wrong.clone()).is_err(), "{wrong}");
        }
        let valid = change(json!({ "priority": 0, "group": null, "migrate": "auto" })).unwrap();
        assert_eq!(json!(valid), json!({ "priority": 0, "group": null, "migrate": null }));
        for (given, stored) in [(true, Value::Null), (false, json!(false))] {
            let valid = change(json!({ "deduplicate": given })).unwrap();
            assert_eq!(valid.forbids_deduplication(), !given);
            assert_eq!(json!(valid), json!({ "deduplicate": stored }));
        }
    }

    #[test]
    fn only_a_valid_policy_allows_deduplication() {
        for (value, allowed, is_valid) in [
            (None, true, true),
            (Some("yes"), true, true),
            (Some("no"), false, true),
            (Some("false"), false, true),
            (Some("Yes"), false, false),
            (Some(""), false, false),
        ] {
            let stored = StoredPolicy::new(Ok(Policy::default()), None, value);
            assert_eq!((stored.deduplicate, stored.problem.is_none()), (allowed, is_valid));
            assert!(!StoredPolicy::new(Err("dedup".into()), None, value).deduplicate);
        }
    }

    #[test]
    fn earlier_releases_are_understood_and_can_still_be_reset() {
        let earlier = json!({ "policy": {}, "pinned": false, "problem": null });
        assert!(!serde_json::from_value::<StoredPolicy>(earlier).unwrap().deduplicate);
        for (change, expect) in [
            (json!({ "deduplicate": null, "group": null }), json!({ "group": null })),
            (json!({ "deduplicate": false, "group": null }), Value::Null),
            (json!({ "deduplicate": null }), Value::Null),
            (json!({ "group": null }), Value::Null),
        ] {
            let change: PolicyChange = serde_json::from_value(change).unwrap();
            assert_eq!(json!(change.for_earlier_release()), expect);
        }
    }

    #[test]
    fn only_auto_lets_a_vm_move_whatever_else_is_wrong() {
        for (migrate, code) in
            [("auto", ""), ("never", "vm-pinned"), ("Never", "vm-obstacle"), ("", "vm-obstacle")]
        {
            assert_eq!(obstacle(migrate).map(|one| one.code).unwrap_or_default(), code);
            let valid = StoredPolicy::new(Ok(Policy::default()), Some(migrate), None);
            assert_eq!(valid.problem.is_some(), code == "vm-obstacle");
            let invalid = StoredPolicy::new(Err("priority".into()), Some(migrate), None);
            assert_eq!([valid.pinned, invalid.pinned], [migrate != "auto"; 2]);
        }
    }
}
