//! From a file to a scenario in which every name means something.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
};

use lifeboat_protocol::{Config, arrivals::with_overhead, config::LARGEST_MESH};

use super::{Scenario, Spec, inventory::Inventory, spans};
use crate::r#virtual::{clock, nanoseconds, rivals};

/// Why a scenario cannot be run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScenarioError {
    /// The file, if it came from one.
    pub path: Option<PathBuf>,
    /// Where, counted from 1; 0 if it is no line's fault.
    pub line: usize,
    /// What is wrong, and what is accepted.
    pub what: String,
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(path) = &self.path {
            write!(out, "{}: ", path.display())?;
        }
        if self.line > 0 {
            write!(out, "line {}: ", self.line)?;
        }
        out.write_str(&self.what)
    }
}

impl std::error::Error for ScenarioError {}

/// Reads a scenario's file and the inventory that it names. Keys that only [`Spec`] has are refused.
///
/// # Errors
/// What is wrong, with file and line.
pub fn read(path: &Path) -> Result<Scenario, ScenarioError> {
    read_with(path, decode_scenario).map(|spec| spec.scenario)
}

/// Reads a scenario's file with all its keys, and the inventory that it names.
///
/// # Errors
/// What is wrong, with file and line.
pub fn read_spec(path: &Path) -> Result<Spec, ScenarioError> {
    read_with(path, Spec::decode)
}

type Decode = fn(&str) -> Result<Spec, toml::de::Error>;

fn decode_scenario(text: &str) -> Result<Spec, toml::de::Error> {
    toml::from_str::<Scenario>(text).map(Spec::from)
}

fn read_text(path: &Path) -> std::io::Result<String> {
    use std::io::{Error, Read};
    const LARGEST_MIB: u64 = 16;
    let mut bytes = Vec::new();
    let length =
        std::fs::File::open(path)?.take((LARGEST_MIB << 20) + 1).read_to_end(&mut bytes)?;
    if length as u64 > LARGEST_MIB << 20 {
        return Err(Error::other(format!("it is larger than {LARGEST_MIB} MiB")));
    }
    String::from_utf8(bytes).map_err(|_| Error::other("it is not UTF-8 text; save it as UTF-8"))
}

fn read_with(path: &Path, decode: Decode) -> Result<Spec, ScenarioError> {
    let open = |path: &Path| {
        read_text(path).map_err(|error| ScenarioError {
            path: Some(path.into()),
            line: 0,
            what: format!("it cannot be read: {error}"),
        })
    };
    let text = open(path)?;
    let with_path = |error: ScenarioError| ScenarioError { path: Some(path.into()), ..error };
    let mut spec = deserialize(&text, decode).map_err(with_path)?;
    let scenario = &mut spec.scenario;
    let own = scenario.vms.len();
    if let Some(name) = scenario.inventory.take() {
        let beside = path.parent().unwrap_or(Path::new(".")).join(name);
        let in_it = |(line, what)| ScenarioError { path: Some(beside.clone()), line, what };
        let listed = Inventory::read(&open(&beside)?).map_err(in_it)?;
        if listed.vms.is_empty() {
            return Err(in_it((0, "it lists no VM; add a heading and one row per VM".into())));
        }
        spec.notes =
            listed.notes.iter().map(|note| format!("{}: {note}", beside.display())).collect();
        let (lines, vms): (Vec<usize>, Vec<super::Vm>) = listed.vms.into_iter().unzip();
        scenario.vms.extend(vms);
        if let Err((index, _, what)) = check_vms(scenario)
            && index >= own
        {
            return Err(in_it((lines[index - own], what)));
        }
    }
    check_spec(&text, &spec).map_err(with_path)?;
    Ok(spec)
}

/// Reads a scenario that names no inventory. Keys that only [`Spec`] has are refused.
///
/// # Errors
/// What is wrong, with its line.
pub fn parse(text: &str) -> Result<Scenario, ScenarioError> {
    parse_with(text, decode_scenario).map(|spec| spec.scenario)
}

/// Reads a scenario with all its keys that names no inventory.
///
/// # Errors
/// What is wrong, with its line.
pub fn parse_spec(text: &str) -> Result<Spec, ScenarioError> {
    parse_with(text, Spec::decode)
}

fn parse_with(text: &str, decode: Decode) -> Result<Spec, ScenarioError> {
    let spec = deserialize(text, decode)?;
    if spec.scenario.inventory.is_some() {
        return Err(at(0, "an inventory can only be named in a file".into()));
    }
    check_spec(text, &spec)?;
    Ok(spec)
}

fn check_spec(text: &str, spec: &Spec) -> Result<(), ScenarioError> {
    check(text, &spec.scenario)?;
    spec.check().map_err(|(key, what)| at(line_of_key(text, key), what))
}

/// The first line that starts with a key, or heads its table; 0 if none does.
fn line_of_key(text: &str, key: &str) -> usize {
    let starts = |line: &str| line.trim().trim_start_matches('[').starts_with(key);
    let line = text.lines().zip(1..).find(|(line, _)| starts(line));
    line.map_or(0, |(_, line)| line)
}

fn deserialize(text: &str, decode: Decode) -> Result<Spec, ScenarioError> {
    decode(text).map_err(|error| {
        let before = error.span().map_or("", |span| &text[..span.start.min(text.len())]);
        at(1 + before.matches('\n').count(), error.message().to_owned())
    })
}

fn at(line: usize, what: String) -> ScenarioError {
    ScenarioError { path: None, line, what }
}

/// The line of the heading of the `index`th `[[name]]`, or of `[name]`.
fn heading(text: &str, name: &str, index: usize) -> usize {
    let headings = [format!("[[{name}]]"), format!("[{name}]")];
    let is_one = |line: &str| headings.iter().any(|heading| line.trim().starts_with(heading));
    let mut lines = text.lines().zip(1..).filter(|(line, _)| is_one(line));
    lines.nth(index).map_or(0, |(_, line)| line)
}

/// The line of a key of the `index`th table of this name, or of the table's heading if it does not say the key.
fn line_of(text: &str, name: &str, index: usize, key: &str) -> usize {
    let first = heading(text, name, index);
    let sub_table = format!("[[{name}.");
    let is_key = |line: &str| {
        let rest = line.strip_prefix(&sub_table).unwrap_or(line).strip_prefix(key);
        rest.is_some_and(|rest| rest.starts_with([' ', '=', ']']))
    };
    let lines = text.lines().map(str::trim).zip(1..).skip(first);
    let mut own =
        lines.take_while(|(line, _)| !line.starts_with('[') || line.starts_with(&sub_table));
    own.find(|(line, _)| is_key(line)).map_or(first, |(_, line)| line)
}

/// Of all VMs: which one is wrong, in which key, and what is wrong with it.
fn check_vms(scenario: &Scenario) -> Result<(), (usize, &'static str, String)> {
    let hosts: BTreeSet<&str> = scenario.hosts.iter().map(|host| host.name.as_str()).collect();
    let mut names = BTreeSet::new();
    for (index, vm) in scenario.vms.iter().enumerate() {
        if !hosts.contains(vm.host.as_str()) {
            let known = hosts.into_iter().collect::<Vec<_>>().join(", ");
            let what = format!("the VM \"{}\" is on \"{}\"; hosts are {known}", vm.name, vm.host);
            return Err((index, "host", what));
        }
        if !names.insert(vm.name.as_str()) {
            return Err((index, "name", format!("the VM \"{}\" is listed twice", vm.name)));
        }
        if vm.memory.0 == 0 {
            let what = format!("the VM \"{}\": memory must be greater than zero", vm.name);
            return Err((index, "memory", what));
        }
        if vm.priority > 100 {
            let what = format!("the VM \"{}\": priority is from 0 to 100", vm.name);
            return Err((index, "priority", what));
        }
    }
    Ok(())
}

/// Every name means something, and every number makes sense.
fn check(text: &str, scenario: &Scenario) -> Result<(), ScenarioError> {
    let hosts: BTreeSet<&str> = scenario.hosts.iter().map(|host| host.name.as_str()).collect();
    let sites: BTreeSet<&str> = scenario.hosts.iter().map(|host| host.site.as_str()).collect();
    let listed = |names: &BTreeSet<&str>| names.iter().copied().collect::<Vec<_>>().join(", ");
    let refuse = |name: &str, index: usize, key: &str, what: String| {
        Err(at(line_of(text, name, index, key), what))
    };
    if hosts.len() < scenario.hosts.len() {
        let twice = |index: &usize| {
            let name = &scenario.hosts[*index].name;
            scenario.hosts[..*index].iter().any(|host| host.name == *name)
        };
        let index = (0..scenario.hosts.len()).find(twice).unwrap_or(0);
        let name = &scenario.hosts[index].name;
        return refuse("host", index, "name", format!("the host \"{name}\" is listed twice"));
    }
    let network = &scenario.network;
    let shares = [
        ("loss_permille", network.loss_permille),
        ("duplicate_permille", network.duplicate_permille),
    ];
    if let Some((key, _)) = shares.into_iter().find(|(_, share)| *share > 1000) {
        return refuse("network", 0, key, format!("{key} is 1000 at most"));
    }
    if hosts.is_empty() {
        return Err(at(0, "there is no [[host]]: a scenario needs at least one".into()));
    }
    let of_key = |key: &str| line_of_key(text, key);
    if nanoseconds(scenario.limit) > clock::LONGEST {
        return Err(at(of_key("limit"), "limit is a day at most".into()));
    }
    if let Some(calm) = scenario.calm {
        let last = scenario.faults.iter().map(|fault| fault.at).max().unwrap_or_default();
        if nanoseconds(calm) > clock::LONGEST {
            return Err(at(of_key("calm"), "calm is a day at most".into()));
        }
        if calm < last {
            let what = format!("calm comes before the last fault, which is at {last}");
            return Err(at(of_key("calm"), what));
        }
    }
    if scenario.mesh.is_some_and(|mesh| mesh > LARGEST_MESH) {
        return Err(at(of_key("mesh"), format!("mesh is {LARGEST_MESH} hosts at most")));
    }
    if let Some(Err(why)) = scenario.policy.as_deref().map(rivals::rule) {
        return Err(at(of_key("policy"), why));
    }
    for ((table, index, key), span) in spans::all(scenario) {
        if nanoseconds(span) > clock::LONGEST {
            // Of "at of a change" the table has the change.
            let of_table = key.rsplit(' ').next().unwrap_or(key);
            return refuse(table, index, of_table, format!("{key} is a day at most"));
        }
    }
    for (index, host) in scenario.hosts.iter().enumerate() {
        if host.clock_ppm.abs() > 100_000 {
            return refuse(
                "host",
                index,
                "clock_ppm",
                "clock_ppm is from -100000 to 100000".into(),
            );
        }
        if host.nic.bytes_per_sec() == 0 {
            return refuse("host", index, "nic", "nic must be greater than zero".into());
        }
        if sites.contains(host.name.as_str()) {
            return refuse("host", index, "name", format!("\"{}\" is a site, too", host.name));
        }
        let on_it = scenario.vms.iter().filter(|vm| vm.host == host.name);
        let needed = on_it.map(|vm| with_overhead(vm.memory.0)).fold(0, u64::saturating_add);
        if host.memory.0 < needed {
            let mib = |bytes: u64| bytes.div_ceil(1 << 20);
            let (there, needed) = (mib(host.memory.0), mib(needed));
            let what = format!("it has {there} MiB, and its VMs need {needed} MiB");
            return refuse("host", index, "memory", what);
        }
        let lease = host.lease.map(|lease| Config { lease: lease.0, ..Config::default() });
        if let Some(Err(why)) = lease.map(|config| config.check()) {
            return refuse("host", index, "lease", format!("invalid lease: {why}"));
        }
    }
    for (index, link) in scenario.links.iter().enumerate() {
        let to = link.to.iter().map(|site| ("to", site));
        for (key, site) in to.chain([("from", &link.from)]) {
            if !sites.contains(site.as_str()) {
                let known = listed(&sites);
                let what = format!("no host is in the site \"{site}\"; there are {known}");
                return refuse("link", index, key, what);
            }
        }
        if link.to.contains(&link.from) {
            let what = format!("it leads from \"{0}\" to \"{0}\"", link.from);
            return refuse("link", index, "to", what);
        }
        let same = |other: &&super::Link| {
            other.from == link.from && other.to.iter().any(|site| link.to.contains(site))
        };
        if scenario.links[..index].iter().find(same).is_some() {
            let what = format!("another link leads from \"{}\" to the same site", link.from);
            return refuse("link", index, "to", what);
        }
        let amounts = [
            ("capacity", Some(link.capacity.bytes_per_sec())),
            ("window", Some(link.window.0)),
            ("streams", Some(u64::from(link.streams))),
            ("initial", link.initial.map(|rate| rate.bytes_per_sec())),
            ("ceiling", link.ceiling.map(|rate| rate.bytes_per_sec())),
            ("stream_ceiling", link.stream_ceiling.map(|rate| rate.bytes_per_sec())),
        ];
        if let Some((key, _)) = amounts.into_iter().find(|(_, amount)| *amount == Some(0)) {
            return refuse("link", index, key, format!("{key} must be greater than zero"));
        }
        if link.reserve_permille > 900 {
            let what = "reserve_permille is 900 at most";
            return refuse("link", index, "reserve_permille", what.into());
        }
        let changes = link.changes.iter().map(|change| ("change", change.loss_ppm));
        let mut losses = changes.chain([("loss_ppm", Some(link.loss_ppm))]);
        if let Some((key, _)) = losses.find(|(_, ppm)| ppm.is_some_and(|ppm| ppm > 1_000_000)) {
            return refuse("link", index, key, "loss_ppm is 1000000 at most".into());
        }
    }
    if let Err((index, key, what)) = check_vms(scenario) {
        return refuse("vm", index, key, what);
    }
    for (index, evacuation) in scenario.evacuations.iter().enumerate() {
        let is_host = |name: &&String| hosts.contains(name.as_str());
        let is_site = |name: &&String| sites.contains(name.as_str());
        let from = evacuation.from.iter().find(|name| !is_host(name) && !is_site(name));
        let to = evacuation.to.iter().find(|name| !is_site(name));
        let initiator = Some(&evacuation.initiator).filter(|name| !is_host(name));
        let unknown = [("from", from), ("to", to), ("initiator", initiator)];
        if let Some((key, Some(name))) = unknown.into_iter().find(|(_, name)| name.is_some()) {
            let what = match (hosts.contains(name.as_str()), sites.contains(name.as_str())) {
                (true, _) => format!("\"{name}\" is a host; `to` names sites: {}", listed(&sites)),
                (_, true) => {
                    format!("\"{name}\" is a site; the initiator is a host: {}", listed(&hosts))
                }
                _ => {
                    let (hosts, sites) = (listed(&hosts), listed(&sites));
                    format!("\"{name}\" is unknown; hosts are {hosts}; sites are {sites}")
                }
            };
            return refuse("evacuation", index, key, what);
        }
        if evacuation.from.is_empty() || evacuation.to.is_empty() {
            let what = "it needs a source in `from` and a site in `to`";
            return refuse("evacuation", index, "", what.into());
        }
        let emptied = scenario.hosts.iter().filter(|host| {
            evacuation.from.contains(&host.name) || evacuation.from.contains(&host.site)
        });
        let emptied: BTreeSet<&String> = emptied.map(|host| &host.site).collect();
        if let Some(site) = evacuation.to.iter().find(|site| emptied.contains(site)) {
            let what = format!("\"{site}\" is both source and destination");
            return refuse("evacuation", index, "to", what);
        }
        let leads = |link: &super::Link| {
            emptied.contains(&link.from) && link.to.iter().any(|site| evacuation.to.contains(site))
        };
        if !scenario.links.iter().any(leads) {
            let what = "no [[link]] leads from its sources to a destination";
            return refuse("evacuation", index, "to", what.into());
        }
        if evacuation.at >= scenario.limit {
            let what = format!("it starts after the simulation ends: limit is {}", scenario.limit);
            return refuse("evacuation", index, "at", what);
        }
        if evacuation.deadline.is_some_and(|deadline| deadline.0.is_zero()) {
            let what = "its deadline is before its start";
            return refuse("evacuation", index, "deadline", what.into());
        }
        if evacuation.cancel.is_some_and(|cancel| cancel < evacuation.at) {
            let what = "it is cancelled before it starts";
            return refuse("evacuation", index, "cancel", what.into());
        }
    }
    for (index, fault) in scenario.faults.iter().enumerate() {
        if fault.at >= scenario.limit {
            let what = format!("it occurs after the simulation ends: limit is {}", scenario.limit);
            return refuse("fault", index, "at", what);
        }
        for name in fault.kind.names() {
            let is_cut = matches!(fault.kind, super::FaultKind::Cut { .. });
            let known = hosts.contains(name.as_str()) || is_cut && sites.contains(name.as_str());
            if !known {
                let known = match is_cut {
                    true => format!("{}; sites are {}", listed(&hosts), listed(&sites)),
                    false => listed(&hosts),
                };
                let what = format!("no host \"{name}\"; there are {known}");
                let key = match &fault.kind {
                    super::FaultKind::Cut { from, .. } if from.contains(name) => "from",
                    super::FaultKind::Cut { .. } => "to",
                    _ => "host",
                };
                return refuse("fault", index, key, what);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: &str = r#"
[[host]]
name = "a1"
site = "here"

[[host]]
name = "b1"
site = "there"
power = "20m"

[[link]]
from = "here"
to = ["there"]
capacity = "400Mbit/s"
change = [{ at = "10s", capacity = "40Mbit/s" }]

[[vm]]
name = "web"
host = "a1"
memory = "1.5GiB"

[[evacuation]]
from = ["here"]
to = ["there"]
initiator = "b1"

[[fault]]
at = "7s"
kind = "cut"
from = ["here"]
to = ["b1"]
"#;

    #[test]
    fn what_is_written_is_read_again() {
        let scenario = parse(SMALL).unwrap();
        let text = toml::to_string(&scenario).unwrap();
        assert_eq!(parse(&text).unwrap(), scenario, "{text}");
    }

    #[test]
    fn what_is_wrong_in_an_inventory_is_named_with_its_file_and_line() {
        let directory = tempfile::tempdir().unwrap();
        let beside = |name: &str| directory.path().join(name);
        std::fs::write(beside("world.toml"), format!("inventory = \"vms.csv\"\n{SMALL}")).unwrap();
        let vms = "name,host,memory\n\ndb,a1,1GiB\nmail,a7,1GiB\n";
        std::fs::write(beside("vms.csv"), vms).unwrap();
        let error = read(&beside("world.toml")).unwrap_err();
        assert_eq!((error.path, error.line), (Some(beside("vms.csv")), 4), "{}", error.what);
        for (text, what) in [
            ("", "no VM"),
            ("name,host,memory\n", "no VM"),
            (&*" ".repeat(17 << 20), "larger than 16 MiB"),
        ] {
            std::fs::write(beside("vms.csv"), text).unwrap();
            assert!(read(&beside("world.toml")).unwrap_err().what.contains(what), "{what}");
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        let check = |from: &str, to: &str, line: usize, expect: &str| {
            let text = SMALL.replacen(from, to, 1);
            assert_ne!(text, SMALL);
            let error = parse(&text).unwrap_err();
            let good = error.line == line && error.what.contains(expect);
            assert!(good, "{from} -> {to}: {error}");
        };
        check("\"400Mbit/s\"", "\"400\"", 14, "no unit");
        check("capacity =", "capasity =", 14, "capasity");
        check("host = \"a1\"", "host = \"a7\"", 19, "hosts are a1, b1");
        check("to = [\"b1\"]", "to = [\"b7\"]", 31, "no host \"b7\"");
        check("name = \"a1\"", "name = \"a1\"\nlease = \"7s\"", 4, "invalid lease");
        check("name = \"a1\"", "name = \"a1\"\nmemory = \"1GiB\"", 4, "1024 MiB, and its VMs need");
        check(
            "to = [\"there\"]\ninitiator",
            "to = [\"here\"]\ninitiator",
            24,
            "both source and destination",
        );
        check("kind = \"cut\"", "kind = \"heal\"\nhots = \"a1\"", 27, "unknown field");
        check("\n[[host]]", "limit = \"25h\"\n[[host]]", 1, "a day at most");
        check("name = \"b1\"", "name = \"a1\"", 7, "listed twice");
        check("kind = \"cut\"", "kind = \"bang\"", 27, "bang");
        check("name = \"a1\"", "name = \"a1\"\nstart = \"3d\"", 4, "start is a day at most");
        check("at = \"10s\"", "at = \"3d\"", 15, "at of a change is a day at most");
        check("capacity = \"40Mbit/s\"", "loss_ppm = 1000001", 15, "1000000 at most");
        check("\n[[host]]", "calm = \"6s\"\n[[host]]", 1, "before the last fault");
        check("\n[[host]]", "policy = \"at-twice\"\n[[host]]", 1, "choose from lifeboat, at-once");
        check("\n[[host]]", "mesh = 300\n[[host]]", 1, "256 hosts at most");
        check("\n[[host]]", "[network]\nloss_permille = 1001\n[[host]]", 2, "1000 at most");
        check(
            "to = [\"there\"]\ncapacity",
            "to = [\"here\"]\ncapacity",
            13,
            "leads from \"here\" to",
        );
        let back = "from = \"there\"\nto = [\"here\"]\ncapacity";
        check("from = \"here\"\nto = [\"there\"]\ncapacity", back, 24, "no [[link]] leads");
        let emptied = "from = [\"b1\"]\nto = [\"there\"]\ninitiator";
        check(
            "from = [\"here\"]\nto = [\"there\"]\ninitiator",
            emptied,
            24,
            "both source and destination",
        );
        check("site = \"there\"", "site = \"elsewhere\"", 13, "\"there\"");
    }
}
