//! The shared settings as operators give and see them.

use lifeboat_protocol::output::NoticeKind;

use super::ledger::Ledger;
use crate::{
    api::settings::{Origin, SettingInfo, Settings, State},
    config::shared::{Body, Log, Setting, Values, set_in_file},
    legible, problem,
};

/// The log must fit into one message for ever.
const LONGEST_BYTES: usize = 4096;
const MOST_KEYS: usize = 1000;

/// Spells each key in one way.
pub(super) fn normalized(values: Values, log: &Log) -> Result<Values, String> {
    if values.len() > MOST_KEYS
        || values
            .iter()
            .any(|(key, it)| key.len() + it.as_ref().map_or(0, String::len) > LONGEST_BYTES)
    {
        return Err(format!("a change has at most {MOST_KEYS} settings of {LONGEST_BYTES} bytes"));
    }
    let normal = |(key, value): (String, Option<String>)| match key.parse::<Setting>()?.to_string()
    {
        key if value.is_none() && !log.latest().contains_key(&*key) => {
            Err(format!("{key} is not a shared setting; see `lifeboat config show`"))
        }
        key => Ok((key, value)),
    };
    values.into_iter().map(normal).collect()
}

pub(super) fn view(ledger: &Ledger, log: &Log) -> Settings {
    let (local, mut settings) = (ledger.local(), Vec::new());
    let merged = local.with_shared(ledger.stored(), log);
    for (key, value) in set_in_file(&local.text) {
        settings.push(SettingInfo {
            key,
            value,
            origin: Origin::File,
            state: State::InForce,
            author: None,
            unix_seconds: None,
            problem: None,
        });
    }
    for (key, version) in
        log.latest().into_iter().filter_map(|(key, all)| Some((key, *all.first()?)))
    {
        let (Some(value), site) = (version.value, key.parse().ok().and_then(|it: Setting| it.site))
        else {
            continue;
        };
        let problem = merged.skipped.get(key).map(|why| legible::name(why));
        let state = match &site {
            _ if merged.applied.contains(key) => State::InForce,
            _ if problem.is_some() => State::Invalid,
            Some(site) if *site != local.own().site => State::OtherSite,
            _ => State::Overridden,
        };
        let [key, value, author] = [key, value, version.author].map(legible::name);
        let origin = if site.is_some() { Origin::Site } else { Origin::Cluster };
        settings.push(SettingInfo {
            key,
            value,
            origin,
            state,
            author: Some(author),
            unix_seconds: Some(version.unix_ms / 1000),
            problem,
        });
    }
    settings.sort_by(|one, other| one.key.cmp(&other.key));
    Settings { settings, lost: log.losses().iter().map(|it| legible::name(it)).collect() }
}

pub(super) fn events<'a>(
    before: &'a Log,
    after: &'a Log,
) -> impl Iterator<Item = (NoticeKind, String)> {
    let changes = after.beyond(before).filter_map(|(_, entry)| {
        let Body::Set { author, values, .. } = &entry.body else { return None };
        let shown = values.iter().map(|(key, it)| {
            it.as_ref().map_or(format!("unset {key}"), |it| format!("set {key} to {it:?}"))
        });
        Some((NoticeKind::Member, format!("{author} {}", Vec::from_iter(shown).join(", "))))
    });
    let known = before.losses();
    let lost = after.losses().into_iter().filter(move |it| !known.contains(it));
    changes.chain(lost.map(|it| (NoticeKind::Failed, problem!(ConfigDiffers, "{it}").into())))
}
