//! Adds the shared settings to a host's file, and checks a change before it is made.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use toml::Table;

use super::{Log, Setting, Values};
use crate::{Source, members::Stored, source::hosts};

pub struct Merged {
    pub source: Source,
    /// The keys whose values are in force on this host.
    pub applied: BTreeSet<String>,
    /// Those that would make its configuration invalid, each with the reason.
    pub skipped: BTreeMap<String, String>,
}

/// Oldest first, by table.
type Tables<'a> = BTreeMap<Vec<String>, Vec<(Setting, &'a str)>>;

impl Source {
    /// Changes that were valid apart, or on another host, may not be valid here. Their table then goes without its newest
    /// values, so that a later change never turns off what worked.
    pub fn with_shared(&self, stored: &Stored, log: &Log) -> Merged {
        let (tables, skipped) = tables(log, &self.own().site);
        let mut merged = Merged { source: self.clone(), applied: BTreeSet::new(), skipped };
        for mut values in tables.into_values() {
            while let Some((newest, _)) = values.last() {
                let mut file: Table = merged.source.text.parse().unwrap_or_default();
                let added = add(&mut file, &values);
                match self.check_table(&file, stored) {
                    Ok(source) => {
                        merged.source = source;
                        merged.applied.extend(added);
                        break;
                    }
                    Err(why) => merged.skipped.insert(newest.to_string(), why),
                };
                values.pop();
            }
        }
        merged
    }

    /// Checks the log that results from changing `values`, for this host and for a host of each site without settings of its own.
    pub fn check_change(&self, stored: &Stored, log: &Log, values: &Values) -> Result<(), String> {
        let sites =
            BTreeSet::from_iter(self.roster(stored).members().iter().map(|it| it.site.clone()));
        let mut changed = BTreeSet::new();
        for (key, value) in values {
            let setting: Setting = key.parse()?;
            changed.insert(setting.table.clone());
            match (&setting.site, value) {
                (Some(site), Some(_)) if !sites.contains(site) => {
                    return Err(format!("{key}: no host is in a site {site}"));
                }
                (None, Some(_)) if setting.is_destination() => {
                    return Err(format!("{key} differs by site; give --site"));
                }
                (Some(site), Some(to))
                    if setting.is_destination() && to.split(',').any(|it| it.trim() == site) =>
                {
                    return Err(format!("{key}: name another site than {site} itself"));
                }
                (_, Some(address))
                    if setting.table == ["monitoring"]
                        && address
                            .parse()
                            .is_ok_and(|it: SocketAddr| it.port() == self.config.listen.port()) =>
                {
                    return Err(format!(
                        "{key}: hosts reach each other on that port; choose another, such as 7422"
                    ));
                }
                _ => {}
            }
        }
        let own: Table = self.text.parse().unwrap_or_default();
        for site in &sites {
            let mut bare = own.clone();
            bare.retain(|key, _| ["name", "node"].contains(&key));
            let tables = tables(log, site)
                .0
                .into_iter()
                .filter(|(table, _)| changed.iter().any(|it| it[0] == table[0]));
            add(&mut bare, &Vec::from_iter(tables.flat_map(|(_, values)| values)));
            // These are often each host's own.
            add(
                &mut bare,
                &[("power.ups".parse()?, "a,b,c,d"), ("monitoring.listen".parse()?, "127.0.0.1:1")],
            );
            self.check_table(&bare, stored).map_err(|why| format!("at site {site}: {why}"))?;
        }
        let skipped = self.with_shared(stored, log).skipped.into_iter();
        let concerned = skipped
            .filter(|(key, _)| key.parse().is_ok_and(|it: Setting| changed.contains(&it.table)));
        // A value that was skipped later also misses those skipped before it.
        concerned
            .min_by_key(|(_, why)| why.len())
            .map_or(Ok(()), |(_, why)| Err(format!("on this host: {why}")))
    }

    fn check_table(&self, file: &Table, stored: &Stored) -> Result<Self, String> {
        let checked = Self::check(&self.config.file, &file.to_string(), |_, _| hosts(stored));
        checked
            .map_err(|problems| Vec::from_iter(problems.into_iter().map(|it| it.what)).join("; "))
    }
}

/// The values for a site, and the keys that this release does not know.
fn tables<'a>(log: &'a Log, site: &str) -> (Tables<'a>, BTreeMap<String, String>) {
    let (mut tables, mut unknown) = (Tables::new(), BTreeMap::new());
    let latest = log
        .latest()
        .into_iter()
        .filter_map(|(key, all)| Some((all.first()?.unix_ms, key, all[0].value?)));
    for (_, key, value) in BTreeSet::from_iter(latest) {
        match key.parse::<Setting>() {
            Ok(setting) if setting.site.as_ref().is_some_and(|it| it != site) => {}
            Ok(setting) => tables.entry(setting.table.clone()).or_default().push((setting, value)),
            Err(why) => _ = unknown.insert(key.to_owned(), why),
        }
    }
    (tables, unknown)
}

/// A site's value goes before the cluster's. Returns the keys that were added.
fn add(file: &mut Table, values: &[(Setting, &str)]) -> Vec<String> {
    let (of_site, of_cluster): (Vec<_>, Vec<_>) =
        values.iter().partition(|(it, _)| it.site.is_some());
    of_site
        .into_iter()
        .chain(of_cluster)
        .filter(|(it, value)| it.add_to(file, value))
        .map(|(it, _)| it.to_string())
        .collect()
}
