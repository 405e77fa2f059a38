//! The keys that can be shared, and where each stands in a configuration file.

use std::{collections::BTreeMap, fmt, path::Path, str::FromStr};

use toml::{Table, Value};

const SECTIONS: [(&str, &str); 8] = [
    ("host", "runtime"),
    ("replication", "ceiling schedule boot_without_peers"),
    ("monitoring", "listen readiness_interval"),
    ("power", "ups min_supplies evacuate_after evacuate_from evacuate_to restart shutdown_wait"),
    ("protect", "to every keep_recent keep_hourly keep_daily keep_weekly keep_monthly"),
    ("storage", "survives evacuate"),
    ("manager", "kind"),
    ("failover", "arbiter lease paused"),
];
/// Their values are lists, written with commas.
const LISTS: [&str; 8] = [
    "survives",
    "evacuate",
    "schedule",
    "ups",
    "evacuate_from",
    "evacuate_to",
    "routed",
    "separate",
];

/// A key such as `link.a.b.ceiling`, `mapping.b.bridges.br0` or `site.a.power.ups`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setting {
    /// `None` for the whole cluster.
    pub site: Option<String>,
    /// The table's name, and the sites that tell a link or a mapping from the others.
    pub(super) table: Vec<String>,
    key: Vec<String>,
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut is_quoted = false;
        let parts = text.split(|c| {
            is_quoted ^= c == '"';
            c == '.' && !is_quoted
        });
        let parts = Vec::from_iter(parts.map(|it| it.trim_matches('"')));
        let (site, rest) = match &parts[..] {
            ["site", site, rest @ ..] => (Some((*site).to_owned()), rest),
            rest => (None, rest),
        };
        let refused = |why: &str| Err(format!("{text} cannot be shared: {why}"));
        let owned = |parts: &[&str]| Vec::from_iter(parts.iter().map(|it| (*it).to_owned()));
        let keys = SECTIONS.iter().find(|it| Some(&it.0) == rest.first()).map(|it| it.1);
        let (table, key) = match (rest, keys) {
            _ if parts.iter().any(|it| it.is_empty() || it.contains('"')) => {
                return refused("it is not a key");
            }
            (["link" | "mapping", ..], _) if site.is_some() => {
                return refused("links and mappings hold for the whole cluster; give no site");
            }
            (["failover", ..], _) if site.is_some() => {
                return refused("failover holds for the whole cluster; give no site");
            }
            (["failover", "vms", _], _) => (owned(&rest[..1]), owned(&rest[1..])),
            (["link", from, to, key @ ("ceiling" | "initial" | "reserve")], _) => {
                (owned(&["link", from, &sorted(to)]), owned(&[key]))
            }
            (["link", ..], _) => {
                return refused("write link.FROM.TO.ceiling, .initial or .reserve");
            }
            (["mapping", _, key @ ("routed" | "separate" | "machine")], _) => {
                (owned(&rest[..2]), owned(&[key]))
            }
            (
                ["mapping", _, key @ ("bridges" | "networks" | "directories" | "ports"), _, ..],
                _,
            ) => (owned(&rest[..2]), owned(&[key, &rest[3..].join(".")])),
            (["mapping", ..], _) => {
                return refused(
                    "write mapping.SITE.bridges.NAME, .networks.NAME, .directories.PATH, .ports.SUBNET, .routed, .separate or .machine",
                );
            }
            ([section, key], Some(keys)) if keys.split(' ').any(|it| it == *key) => {
                (owned(&[section]), owned(&[key]))
            }
            (["power", "switch_off"], _) => {
                return refused("only a host's own file can allow it to switch off");
            }
            (["hook" | "routes" | "confine", ..], _) => {
                return refused(&format!(
                    "for security, no other host may set a command to run or widen what this one accepts; edit [{}] in each host's own file",
                    rest[0]
                ));
            }
            (_, Some(keys)) => {
                return refused(&format!(
                    "the shared keys of {} are {}",
                    rest[0],
                    keys.replace(' ', ", ")
                ));
            }
            _ => {
                return refused(
                    "only link, mapping, replication, monitoring, power, protect, manager, failover, host.runtime, storage.survives and storage.evacuate can; all else stays in each host's file",
                );
            }
        };
        Ok(Self { site, table, key })
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let site = self.site.iter().flat_map(|site| ["site", site]);
        let parts = site.chain(self.table.iter().chain(&self.key).map(String::as_str));
        out.write_str(&Vec::from_iter(parts.map(quoted)).join("."))
    }
}

impl Setting {
    /// Whether its value is where VMs go, which cannot be the same for all sites.
    pub(super) fn is_destination(&self) -> bool {
        ["to", "evacuate_to"].contains(&self.key[0].as_str())
    }

    /// Adds it to a valid file, unless that has it. Returns whether it did.
    pub(super) fn add_to(&self, file: &mut Table, value: &str) -> bool {
        let list = |text: &str| match self.key[0].as_str() {
            "schedule" => Value::from(schedule_entries(text)),
            _ => Value::from(Vec::from_iter(text.split(',').map(str::trim))),
        };
        let (name, sites) = (&self.table[0], &self.table[1..]);
        let identity = match sites {
            [from, to] => vec![("from", from.as_str().into()), ("to", list(to))],
            [site] => vec![("site", site.as_str().into())],
            _ => Vec::new(),
        };
        let empty = if sites.is_empty() { Table::new().into() } else { Value::Array(Vec::new()) };
        let mut place = file.entry(name).or_insert(empty);
        if let Value::Array(all) = place {
            let index = all.iter().position(|it| sites_of(it) == sites).unwrap_or(all.len());
            all.extend((index == all.len()).then(|| BTreeMap::from_iter(identity).into()));
            place = &mut all[index];
        }
        for key in &self.key {
            let Value::Table(table) = place else { return false };
            place = table.entry(key).or_insert(Table::new().into());
        }
        let is_absent = place.is_table() || is_placeholder(&self.key[0], &plain(place));
        if is_absent {
            *place = if LISTS.contains(&self.key[0].as_str()) { list(value) } else { value.into() };
        }
        is_absent
    }
}

/// `lifeboat init` writes `runtime = "unknown"` into every file, which must not hide the shared value.
fn is_placeholder(key: &str, value: &str) -> bool {
    key == "runtime" && value.eq_ignore_ascii_case("unknown")
}

/// Splits at the commas between entries, and not at those between days.
fn schedule_entries(text: &str) -> Vec<String> {
    let mut entries = Vec::<String>::new();
    for part in text.split(',').map(str::trim) {
        match entries.last_mut().filter(|it| !it.contains(':')) {
            Some(days) => *days += &format!(",{part}"),
            None => entries.push(part.into()),
        }
    }
    entries
}

/// The values of a host's file that `lifeboat config show` lists.
pub fn set_in_file(text: &str) -> BTreeMap<String, String> {
    let mut all = flatten(text).unwrap_or_default();
    all.retain(|key, value| match key.parse::<Setting>() {
        Ok(setting) => !is_placeholder(&setting.key[0], value),
        Err(_) => key == "power.switch_off",
    });
    all
}

/// The values of a file that is to be shared.
pub fn read_file(path: &Path) -> Result<BTreeMap<String, String>, String> {
    let text = crate::file::read(path).map_err(|error| match error {
        crate::ConfigError::Missing(_) => format!("there is no file {}", path.display()),
        error => error.to_string(),
    })?;
    flatten(&text).map_err(|why| format!("{}: {why}", path.display()))
}

/// Every value of a TOML text, by its key as a [`Setting`] has it. `[[node]]` entries are given as one key.
pub fn flatten(text: &str) -> Result<BTreeMap<String, String>, String> {
    let file: Table = text.parse().map_err(|error| format!("{error}"))?;
    let (mut found, mut open) = (
        BTreeMap::new(),
        Vec::from_iter(file.into_iter().map(|(key, value)| (quoted(&key), value))),
    );
    while let Some((key, value)) = open.pop() {
        match value {
            Value::Table(table) => open.extend(
                table
                    .into_iter()
                    .map(|(inner, value)| (format!("{key}.{}", quoted(&inner)), value)),
            ),
            Value::Array(all) if ["link", "mapping"].contains(&key.as_str()) => {
                for mut one in all {
                    let sites =
                        Vec::from_iter(sites_of(&one).iter().map(|it| quoted(it))).join(".");
                    one.as_table_mut()
                        .into_iter()
                        .for_each(|it| it.retain(|key, _| !["from", "to", "site"].contains(&key)));
                    open.push((format!("{key}.{sites}"), one));
                }
            }
            _ if found.contains_key(&key) => return Err(format!("{key} is given twice")),
            value => _ = found.insert(key, plain(&value)),
        }
    }
    Ok(found)
}

fn sites_of(table: &Value) -> Vec<String> {
    ["from", "to", "site"]
        .into_iter()
        .filter_map(|key| table.get(key))
        .map(|it| sorted(&plain(it)))
        .collect()
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(all) => Vec::from_iter(all.iter().map(plain)).join(","),
        other => other.to_string(),
    }
}

fn sorted(list: &str) -> String {
    let mut all = Vec::from_iter(list.split(','));
    all.sort_unstable();
    all.join(",")
}

fn quoted(part: &str) -> String {
    if part.contains('.') { format!("\"{part}\"") } else { part.to_owned() }
}
