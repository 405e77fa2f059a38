//! The interval and the retention of VMs in words, each value with where it comes from.

use std::collections::BTreeMap;

use lifeboat_protocol::shell;

use crate::{
    api::replicas::{Origin, ProtectKey, ReplicaInfo},
    render::{replicas::span, words::size},
};

/// Empty if the VM's host has not said.
fn origin(one: &ReplicaInfo, key: ProtectKey) -> String {
    let Some(it) = one.origins.get(&key) else { return String::new() };
    let origin = match it.origin {
        Origin::Vm => "given for the VM",
        Origin::File => "host's file",
        Origin::Site => "site setting",
        Origin::Cluster => "cluster setting",
        Origin::Default => "default",
    };
    match &it.brought_from {
        Some(host) => format!(" ({origin}, brought from {host})"),
        None => format!(" ({origin})"),
    }
}

/// Such as `every 5m (default). Earlier points kept: 24 hourly (site setting).`
pub(super) fn terms(one: &ReplicaInfo) -> String {
    // A zero that somebody has set hides the site's value, so it is shown too.
    let is_set = |key| one.origins.get(key).is_some_and(|it| it.origin != Origin::Default);
    let counts = ProtectKey::ALL.iter().filter_map(|(key, name)| {
        let (kind, count) = (name.strip_prefix("keep_")?, one.value(*key));
        (count > 0 || is_set(key)).then(|| format!("{count} {kind}{}", origin(one, *key)))
    });
    let counts = counts.reduce(|all, one| all + ", " + &one);
    let space = one.keep.space_bytes.map(|bytes| format!(", within {}", size(bytes)));
    format!(
        "every {}{}{}. Earlier points kept: {}{}.",
        span(one.every_s),
        origin(one, ProtectKey::Every),
        if one.together { ", together with its group" } else { "" },
        counts.as_deref().unwrap_or("none"),
        space.unwrap_or_default()
    )
}

/// One line for all VMs that have the same terms. A detached replica has none.
pub(super) fn section(all: &[ReplicaInfo]) -> Option<String> {
    let mut groups = BTreeMap::<String, Vec<&str>>::new();
    for one in all.iter().filter(|it| !it.keep.is_empty()) {
        groups.entry(terms(one)).or_default().push(&one.name);
    }
    let lines = groups.iter().map(|(terms, names)| format!("{}: {terms}", names.join(", ")));
    lines.reduce(|all, one| all + "\n" + &one)
}

/// What an operator must know who changes a key of `[protect]` for these VMs. `value` is `None` if it is removed.
pub(crate) fn effects(all: &[&ReplicaInfo], name: &str, value: Option<u64>) -> Vec<String> {
    let Some((key, _)) = ProtectKey::ALL.into_iter().find(|it| it.1 == name) else {
        return Vec::new();
    };
    let those = |is_meant: &dyn Fn(&ReplicaInfo, Origin, bool) -> bool| {
        let meant = all.iter().filter(|one| {
            one.origins
                .get(&key)
                .is_some_and(|it| is_meant(one, it.origin, it.brought_from.is_some()))
        });
        Vec::from_iter(meant.map(|it| it.name.as_str()))
    };
    let is_weaker = |one: &ReplicaInfo| match key {
        ProtectKey::Every => value.is_none_or(|it| it > one.every_s),
        _ => value.unwrap_or(0) < one.value(key),
    };
    let own = those(&|one, origin, is_brought| {
        value.is_some() && (origin == Origin::Vm || is_brought && is_weaker(one))
    });
    let in_file = those(&|_, origin, is_brought| origin == Origin::File && !is_brought);
    let lowered = those(&|one, origin, is_brought| {
        let is_shared = matches!(origin, Origin::Site | Origin::Cluster) && !is_brought;
        key != ProtectKey::Every && is_shared && is_weaker(one)
    });
    let mut effects = Vec::new();
    if !own.is_empty() {
        let dashes = if own.iter().any(|it| it.starts_with('-')) { "-- " } else { "" };
        effects.push(format!(
            "protect.{name} does not apply to these VMs, which have a value of their own: {}. To make them follow it, \
             run `lifeboat protect --{} site {dashes}{}`.",
            own.join(", "),
            name.replace('_', "-"),
            Vec::from_iter(own.iter().map(|it| shell::word(it))).join(" ")
        ));
    }
    if !in_file.is_empty() {
        let vms = in_file.join(", ");
        effects.push(format!(
            "protect.{name} does not apply to these VMs, whose host's file sets it: {vms}."
        ));
    }
    if !lowered.is_empty() {
        let vms = lowered.join(", ");
        effects.push(format!(
            "warning: a lower protect.{name} can delete earlier recovery points of {vms}"
        ));
    }
    effects
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::replicas::{Keep, ValueOrigin};

    fn vm(name: &str, hourly: u8, origin: Origin, brought_from: Option<&str>) -> ReplicaInfo {
        let origin = ValueOrigin { origin, brought_from: brought_from.map(Into::into) };
        ReplicaInfo {
            name: name.into(),
            every_s: 30,
            keep: Keep { hourly: Some(hourly), ..Keep::default() },
            origins: [(ProtectKey::KeepHourly, origin)].into(),
            ..ReplicaInfo::default()
        }
    }

    #[test]
    fn vms_with_the_same_terms_share_a_line() {
        let site = |name| vm(name, 24, Origin::Site, None);
        assert_eq!(
            section(&[site("db"), vm("log", 0, Origin::Vm, None), site("web")]).unwrap(),
            "log: every 30s. Earlier points kept: 0 hourly (given for the VM).\n\
             db, web: every 30s. Earlier points kept: 24 hourly (site setting)."
        );
    }

    #[test]
    fn a_change_names_the_vms_that_it_misses_and_those_that_lose_points() {
        let all = [
            &vm("db copy", 2, Origin::Vm, None),
            &vm("guest", 24, Origin::Site, Some("b1")),
            &vm("web", 24, Origin::Site, None),
        ];
        let [missed, lowered] = &effects(&all, "keep_hourly", Some(6))[..] else { panic!() };
        assert!(
            missed.ends_with("`lifeboat protect --keep-hourly site 'db copy' guest`."),
            "{missed}"
        );
        assert!(lowered.ends_with("points of web"), "{lowered}");
        assert!(effects(&all[1..], "keep_hourly", Some(48)).is_empty());
    }
}
