//! Which of a VM's interval and retention counts the operator has given, and how the others follow `[protect]`.
//!
//! Invariant: a move never weakens a VM's protection. Only the host whose settings gave a value lowers it again, so an
//! evacuation to a site with less retention, or with none, deletes no recovery point.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::replicas::Terms;

/// The interval between recovery points where nothing sets one.
pub const DEFAULT_EVERY_S: u64 = 300;

/// A value of [`Terms`] that `[protect]` can set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Key {
    /// The interval, in seconds.
    Every,
    /// The count of recent points.
    KeepRecent,
    /// The count of hourly points.
    KeepHourly,
    /// The count of daily points.
    KeepDaily,
    /// The count of weekly points.
    KeepWeekly,
    /// The count of monthly points.
    KeepMonthly,
}

impl Key {
    /// The interval, and then the counts from the shortest period to the longest.
    pub const ALL: [Self; 6] = [
        Self::Every,
        Self::KeepRecent,
        Self::KeepHourly,
        Self::KeepDaily,
        Self::KeepWeekly,
        Self::KeepMonthly,
    ];

    fn default_value(self) -> u64 {
        if self == Self::Every { DEFAULT_EVERY_S } else { 0 }
    }

    fn is_weaker(self, new: u64, old: u64) -> bool {
        if self == Self::Every { new > old } else { new < old }
    }
}

/// Where a value comes from. A setting comes with the host on which it was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Source {
    /// The operator has given it for this VM.
    Vm,
    /// That host's configuration file.
    File(String),
    /// The shared setting of that host's site.
    Site(String),
    /// The shared setting of the cluster.
    Cluster(String),
    /// Nothing sets it.
    Default,
}

impl Source {
    /// The host on which the setting was read.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::File(host) | Self::Site(host) | Self::Cluster(host) => Some(host),
            Self::Vm | Self::Default => None,
        }
    }
}

/// `[protect]` as it is in force on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    /// That host.
    pub host: String,
    /// The site that keeps the replicas of its new VMs.
    pub to: Option<String>,
    /// The values that are set.
    pub values: BTreeMap<Key, (u64, Source)>,
    /// Whether the host has left out a shared setting of the table as invalid. It then lowers nothing.
    pub is_incomplete: bool,
    /// Whether the host knows of no change to any shared setting. It has lost those that a VM has followed, then.
    #[serde(default)]
    pub lacks_shared: bool,
}

impl Terms {
    /// The present value.
    pub fn value(&self, key: Key) -> u64 {
        let mut copy = self.retention;
        count(&mut copy, key).map_or(self.every_s, |count| (*count).into())
    }

    /// Release 0.3.0 has stored no sources. Whatever differs from the default there counts as given.
    pub fn source(&self, key: Key) -> Source {
        match self.sources.get(&key) {
            Some(source) => source.clone(),
            None if self.value(key) == key.default_value() => Source::Default,
            None => Source::Vm,
        }
    }

    /// Sets a value. [`Source::Default`] makes it follow the next [`Rule`], even to a weaker value.
    pub fn set(&mut self, key: Key, value: u64, source: Source) {
        // A power cut can end a group's round for only some of its members.
        let least = u64::from(key == Key::KeepRecent && !self.together.is_empty());
        match count(&mut self.retention, key) {
            Some(count) => *count = value.max(least).try_into().unwrap_or(u8::MAX),
            None => self.every_s = value,
        }
        self.sources.insert(key, source);
    }

    /// Takes from the rule of the VM's host each value that the operator has not given.
    pub fn follow(&mut self, rule: &Rule) {
        let of_rule = |key: Key| {
            rule.values.get(&key).cloned().unwrap_or((key.default_value(), Source::Default))
        };
        // Under release 0.3.0, a VM followed `protect.to` for as long as it had all of that rule's values.
        let has_followed = self.sources.is_empty()
            && rule.to.is_some()
            && Key::ALL.iter().all(|key| self.value(*key) == of_rule(*key).0);
        for key in Key::ALL {
            let (old, new) = (self.value(key), of_rule(key));
            let source = if has_followed { new.1.clone() } else { self.source(key) };
            let is_lost =
                rule.lacks_shared && matches!(source, Source::Site(_) | Source::Cluster(_));
            let may_weaken =
                source.host().is_none_or(|it| it == rule.host && !rule.is_incomplete && !is_lost);
            let stays = source == Source::Vm || key.is_weaker(new.0, old) && !may_weaken;
            let (value, source) = if stays { (old, source) } else { new };
            self.set(key, value, source);
        }
    }
}

fn count(retention: &mut crate::points::Retention, key: Key) -> Option<&mut u8> {
    match key {
        Key::Every => None,
        Key::KeepRecent => Some(&mut retention.recent),
        Key::KeepHourly => Some(&mut retention.hourly),
        Key::KeepDaily => Some(&mut retention.daily),
        Key::KeepWeekly => Some(&mut retention.weekly),
        Key::KeepMonthly => Some(&mut retention.monthly),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_str, json, to_value};

    use super::{Key::*, *};
    use crate::VmId;

    fn rule(host: &str, values: &[(Key, u64)]) -> Rule {
        let values = values.iter().map(|(key, value)| (*key, (*value, Source::Site(host.into()))));
        Rule { host: host.into(), values: values.collect(), ..Rule::default() }
    }

    fn fresh() -> Terms {
        Terms::new("B".into(), "b1".into(), DEFAULT_EVERY_S)
    }

    /// The interval and the hourly count after the VM has followed a rule.
    fn after(terms: &mut Terms, host: &str, values: &[(Key, u64)]) -> (u64, u8) {
        terms.follow(&rule(host, values));
        (terms.every_s, terms.retention.hourly)
    }

    #[test]
    fn a_given_value_stays_even_if_it_equals_the_default_or_the_sites() {
        let mut terms = fresh();
        terms.set(Every, DEFAULT_EVERY_S, Source::Vm);
        assert_eq!(after(&mut terms, "a1", &[(Every, 60), (KeepHourly, 24)]), (300, 24));
        assert_eq!(after(&mut terms, "a1", &[(KeepHourly, 6)]), (300, 6));
        terms.set(KeepHourly, 6, Source::Vm);
        assert_eq!(after(&mut terms, "a1", &[(KeepHourly, 12)]), (300, 6));
        terms.set(KeepHourly, 6, Source::Default);
        assert_eq!(after(&mut terms, "a1", &[]), (300, 0));
    }

    #[test]
    fn a_move_never_weakens_the_protection() {
        let mut terms = fresh();
        after(&mut terms, "a1", &[(Every, 60), (KeepHourly, 24)]);
        assert_eq!(after(&mut terms, "b1", &[]), (60, 24));
        assert_eq!(after(&mut terms, "b1", &[(Every, 3600), (KeepHourly, 6)]), (60, 24));
        assert_eq!(terms.source(KeepHourly), Source::Site("a1".into()));
        assert_eq!(after(&mut terms, "a1", &[(KeepHourly, 12)]), (300, 12));
        // A host with the same value takes it over, and may lower it from then on.
        assert_eq!(after(&mut terms, "a2", &[(KeepHourly, 12)]), (300, 12));
        assert_eq!(after(&mut terms, "a2", &[(KeepHourly, 3)]), (300, 3));
        terms.follow(&Rule { is_incomplete: true, ..rule("a2", &[]) });
        terms.follow(&Rule { lacks_shared: true, ..rule("a2", &[]) });
        assert_eq!(terms.retention.hourly, 3);
    }

    #[test]
    fn the_point_that_a_group_needs_does_not_count_as_given() {
        let mut terms = fresh();
        terms.together = [VmId([1; 16]), VmId([2; 16])].into();
        terms.follow(&rule("a1", &[]));
        assert_eq!((terms.retention.recent, terms.source(KeepRecent)), (1, Source::Default));
        terms.follow(&rule("a1", &[(KeepRecent, 4)]));
        assert_eq!(terms.retention.recent, 4);
    }

    #[test]
    fn a_vm_that_followed_its_site_before_the_upgrade_still_does() {
        let mut terms = fresh();
        terms.retention.hourly = 24;
        terms.follow(&Rule { to: Some("B".into()), ..rule("a1", &[(KeepHourly, 24)]) });
        assert_eq!(after(&mut terms, "a1", &[(KeepHourly, 48)]), (300, 48));
    }

    #[test]
    fn terms_without_sources_keep_their_points_and_those_with_them_open_whole() {
        let stored = r#"{"site":"B","host":"b1","every_s":300,"retention":{"recent":0,"hourly":24,"daily":0,"space_bytes":null}}"#;
        let mut terms: Terms = from_str(stored).unwrap();
        assert_eq!(after(&mut terms, "a1", &[(Every, 60), (KeepHourly, 6)]), (60, 24));
        let sources = json!({
            "every": {"site": "a1"}, "keep_recent": {"file": "a1"}, "keep_hourly": "vm",
            "keep_daily": {"cluster": "a2"}, "keep_weekly": "default", "keep_monthly": "default",
        });
        terms.set(KeepRecent, 1, Source::File("a1".into()));
        terms.set(KeepDaily, 1, Source::Cluster("a2".into()));
        assert_eq!(to_value(&terms).unwrap()["sources"], sources);
        assert_eq!(from_str::<Terms>(&to_value(&terms).unwrap().to_string()).unwrap(), terms);
    }
}
