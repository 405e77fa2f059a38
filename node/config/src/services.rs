//! `[power]`, `[hook]`, `[routes]`, `[protect]` and `[monitoring]`: the daemon's optional services.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;
use std::{fmt, path::PathBuf};

use ipnet::IpNet;
use lifeboat_hypervisor::inheritance::{Key, Rule, Source};
use lifeboat_protocol::restart::Consent;

use super::check::entries::{flag, required, scalar, texts};
use super::check::values::{parse_path, parse_site};
use super::document::{Entry, Problems, Section, Value};
use super::{Config, ConfigError, NodeConfig};
use crate::units::parse_duration;

/// The sections as comments, for the template.
pub(super) const EXAMPLE: &str = r#"# Read this host's UPS from Network UPS Tools: ups[@host[:port]], as for upsc.
# [power]
# ups = "rack1@localhost"
# Evacuate this site with nobody present, after this long on battery, or sooner if the battery is short. Default: never.
# evacuate_after = "2m"
# evacuate_to = ["b"]
# On battery, restart VMs at the other site if they cannot migrate live in time. Default: never.
# restart = "if-late"
# On battery, switch this host off once its VMs have left. Never on a host that runs storage, a router or upsd.
# switch_off = true

# Run a program when an evacuation starts or ends, and when a VM arrives or fails. It gets JSON on stdin.
# [hook]
# command = ["/usr/local/bin/lifeboat-hook"]
# timeout = "30s"

# Keep a host route for each address of this host's guests that is inside the prefixes, for FRR to announce.
# [routes]
# command = ["/usr/libexec/lifeboat/route-hook"]
# prefixes = ["192.0.2.0/24"]

# Serve /metrics for Prometheus, and /health. There is no authentication.
# [monitoring]
# listen = "127.0.0.1:7422"
# How often to check that this host's VMs can be evacuated, or "off".
# readiness_interval = "15m"
"#;

/// In the order of [`Key::ALL`].
const PROTECT_KEYS: [&str; 6] =
    ["every", "keep_recent", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly"];
const UPSD_PORT: u16 = 3493;
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
const READINESS_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// A service that is not configured is `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceSettings {
    pub ups: Option<Supplies>,
    /// On battery, for the VMs without a choice of their own.
    pub restart: Consent,
    pub shutdown_wait: Option<Duration>,
    /// Whether this host switches itself off on battery, once it is empty. It is never a shared setting.
    pub switch_off: bool,
    /// Only together with `ups`.
    pub rule: Option<PowerRule>,
    pub hook: Option<Hook>,
    pub routes: Option<Routes>,
    pub listen: Option<SocketAddr>,
    /// Only together with `listen`.
    pub readiness_interval: Option<Duration>,
    pub protect: Rule,
    /// The shared settings that do not fit this host's file, each with the reason.
    pub skipped: std::collections::BTreeMap<String, String>,
}

/// The UPS of each of a host's power supplies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Supplies {
    pub all: Vec<UpsAddress>,
    /// How many the host needs, from one to all.
    pub needed: usize,
}

/// A UPS and the `upsd` that serves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpsAddress {
    pub name: String,
    pub host: String,
    pub port: u16,
}

/// Evacuate `from` to `to` after this long on battery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PowerRule {
    pub after: Duration,
    /// Sites and hosts.
    pub from: Vec<String>,
    pub to: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routes {
    pub hook: Hook,
    pub prefixes: Vec<IpNet>,
}

/// The sections, unchecked.
#[derive(Debug)]
pub(super) struct RawServices {
    power: Section,
    hook: Section,
    routes: Section,
    monitoring: Section,
    protect: Section,
}

impl RawServices {
    pub(super) fn read(top: &mut Section, problems: &mut Problems) -> Self {
        Self {
            power: top.table("power", problems),
            hook: top.table("hook", problems),
            routes: top.table("routes", problems),
            monitoring: top.table("monitoring", problems),
            protect: top.table("protect", problems),
        }
    }

    pub(super) fn check(self, nodes: &[NodeConfig], problems: &mut Problems) {
        self.settings(Some(nodes), problems);
    }

    /// Without `nodes`, any name passes for a site or a host.
    fn settings(self, nodes: Option<&[NodeConfig]>, problems: &mut Problems) -> ServiceSettings {
        let power = check_power(self.power, nodes, problems);
        let (listen, readiness_interval) = check_monitoring(self.monitoring, problems).unzip();
        let hook = check_hook(self.hook, "hook", problems);
        let routes = check_routes(self.routes, problems);
        ServiceSettings {
            protect: check_protect(self.protect, nodes, problems),
            hook,
            routes,
            listen,
            readiness_interval: readiness_interval.flatten(),
            ..power
        }
    }
}

impl Config {
    /// Reads the services' settings from [`Config::file`]. A configuration without a file has no services.
    #[doc(hidden)]
    pub fn service_settings(&self) -> Result<ServiceSettings, ConfigError> {
        let (text, skipped, applied) =
            self.file.is_file().then(|| self.merged_text()).transpose()?.unwrap_or_default();
        let mut problems = Problems::default();
        let mut settings = Section::parse(&text, &mut problems)
            .map(|mut top| RawServices::read(&mut top, &mut problems).settings(None, &mut problems))
            .unwrap_or_default();
        let invalid = |problems| ConfigError::Invalid { path: self.file.clone(), problems };
        problems.into_result().map_err(invalid)?;
        if let Some(rule) = &mut settings.rule {
            if rule.from.is_empty() {
                rule.from.push(self.own_node().site.clone());
            }
            // A removed host or site must not keep the rule from evacuating the others.
            let sites = self.sites();
            rule.from.retain(|name| sites.contains(&&**name) || self.node(name).is_some());
            rule.to.retain(|name| sites.contains(&&**name));
        }
        self.trace(&mut settings.protect, &applied, skipped.keys());
        settings.protect.lacks_shared = self.file.is_file() && self.shared_log()?.is_empty();
        Ok(ServiceSettings { skipped, ..settings })
    }

    /// Notes where each value of `[protect]` comes from, given the shared keys that were applied and skipped.
    fn trace<'a>(
        &self,
        rule: &mut Rule,
        applied: &BTreeSet<String>,
        mut skipped: impl Iterator<Item = &'a String>,
    ) {
        for (key, name) in Key::ALL.iter().zip(PROTECT_KEYS) {
            let Some((_, source)) = rule.values.get_mut(key) else { continue };
            let (shared, host) = (format!("protect.{name}"), self.name.clone());
            *source = match applied.iter().find(|it| it.ends_with(&shared)) {
                Some(key) if *key == shared => Source::Cluster(host),
                Some(_) => Source::Site(host),
                None => Source::File(host),
            };
        }
        rule.host.clone_from(&self.name);
        rule.is_incomplete = skipped.any(|key| key.split('.').any(|it| it == "protect"));
    }
}

fn check_power(
    mut section: Section,
    nodes: Option<&[NodeConfig]>,
    problems: &mut Problems,
) -> ServiceSettings {
    let line = section.line;
    let [ups, after, from, to] =
        ["ups", "evacuate_after", "evacuate_from", "evacuate_to"].map(|key| section.take(key));
    let [needed, restart, wait, switch_off] =
        ["min_supplies", "restart", "shutdown_wait", "switch_off"].map(|key| section.take(key));
    section.finish(problems);
    let has_rule = after.is_some() || from.is_some() || to.is_some();
    let switch_off = flag(switch_off, problems);
    if ups.is_none() && (has_rule || switch_off || needed.is_some() || restart.is_some()) {
        problems.at(line, "[power] has no ups; it is required");
    }
    let consent = |text: &str| text.parse().map_err(str::to_owned);
    let settings = ServiceSettings {
        ups: check_supplies(ups, needed, problems),
        switch_off,
        restart: restart.and_then(|entry| scalar(&entry, problems, &consent)).unwrap_or_default(),
        shutdown_wait: wait.and_then(|entry| scalar(&entry, problems, &parse_time)),
        ..ServiceSettings::default()
    };
    if !has_rule {
        return settings;
    }
    let place = "the evacuation rule in [power]";
    let after = required(after, "evacuate_after", place, line, problems, parse_time);
    if to.is_none() {
        problems.at(line, format!("{place} has no evacuate_to; name the destination site"));
    }
    let site = |text: &str| nodes.map_or(Ok(text.to_owned()), |nodes| parse_site(nodes, text));
    let is_host = |text: &str| nodes.unwrap_or_default().iter().any(|node| node.name == text);
    let from = texts(from, problems, |text| match is_host(text) {
        true => Ok(text.to_owned()),
        false => site(text).map_err(|why| format!("it is not a host, and {why}")),
    });
    let to = texts(to, problems, site);
    ServiceSettings { rule: after.map(|after| PowerRule { after, from, to }), ..settings }
}

fn check_protect(
    mut section: Section,
    nodes: Option<&[NodeConfig]>,
    problems: &mut Problems,
) -> Rule {
    let site = |text: &str| nodes.map_or(Ok(text.to_owned()), |nodes| parse_site(nodes, text));
    let count = |text: &str| {
        text.parse()
            .ok()
            .filter(|it| *it <= 50)
            .ok_or("it must be a number from 0 to 50".to_owned())
    };
    let seconds = |text: &str| parse_time(text).map(|it| it.as_secs());
    let mut rule = Rule::default();
    rule.to = section.take("to").and_then(|entry| scalar(&entry, problems, &site));
    for (key, name) in Key::ALL.into_iter().zip(PROTECT_KEYS) {
        let value = section.take(name).and_then(|entry| match key {
            Key::Every => scalar(&entry, problems, &seconds),
            _ => scalar(&entry, problems, &count),
        });
        rule.values.extend(value.map(|value| (key, (value, Source::Default))));
    }
    section.finish(problems);
    rule
}

fn check_supplies(
    ups: Option<Entry>,
    needed: Option<Entry>,
    problems: &mut Problems,
) -> Option<Supplies> {
    let all = Some(texts(ups, problems, parse_ups)).filter(|all| !all.is_empty())?;
    let count = |text: &str| {
        let count = text.parse().ok().filter(|count| (1..=all.len()).contains(count));
        count.ok_or_else(|| {
            format!("it must be from 1 to {}, the number of entries in ups", all.len())
        })
    };
    Some(Supplies {
        needed: needed.and_then(|entry| scalar(&entry, problems, &count)).unwrap_or(1),
        all,
    })
}

fn check_routes(mut section: Section, problems: &mut Problems) -> Option<Routes> {
    let (line, prefixes) = (section.line, section.take("prefixes"));
    let hook = check_hook(section, "routes", problems);
    if hook.is_some() != prefixes.is_some() {
        problems.at(line, "[routes] needs both a command and prefixes");
    }
    let prefixes = texts(prefixes, problems, |text| {
        text.parse().map_err(|_| "it must be a prefix such as 192.0.2.0/24".into())
    });
    Some(Routes { hook: hook?, prefixes })
}

fn check_hook(mut section: Section, name: &str, problems: &mut Problems) -> Option<Hook> {
    let line = section.line;
    let [command, timeout] = ["command", "timeout"].map(|key| section.take(key));
    section.finish(problems);
    if command.is_none() && timeout.is_some() {
        problems.at(line, format!("[{name}] has no command; it is required"));
    }
    let timeout = timeout.and_then(|entry| scalar(&entry, problems, &parse_time));
    let command = command?;
    let (line, is_list) = (command.line, matches!(command, Entry { value: Value::List(_), .. }));
    let words = texts(Some(command), problems, |text| Ok(text.to_owned()));
    let (program, arguments) = words.split_first()?;
    let program = match parse_path(program) {
        Ok(_) if !is_list && program.contains(' ') => {
            Err("no shell is used, so write a list: [\"/path/to/program\", \"argument\"]".into())
        }
        parsed => parsed,
    }
    .map_err(|why| problems.at(line, format!("command = \"{program}\": {why}")))
    .ok()?;
    Some(Hook { program, arguments: arguments.to_vec(), timeout: timeout.unwrap_or(HOOK_TIMEOUT) })
}

fn check_monitoring(
    mut section: Section,
    problems: &mut Problems,
) -> Option<(SocketAddr, Option<Duration>)> {
    let line = section.line;
    let [listen, interval] = ["listen", "readiness_interval"].map(|key| section.take(key));
    section.finish(problems);
    listen.as_ref().or(interval.as_ref())?;
    let parse_interval = |text: &str| match text.eq_ignore_ascii_case("off") {
        true => Ok(None),
        false => parse_time(text).map(Some).map_err(|why| format!("{why}, or \"off\"")),
    };
    let interval = interval.and_then(|entry| scalar(&entry, problems, &parse_interval));
    let listen = required(listen, "listen", "[monitoring]", line, problems, |text| {
        let address = text.parse::<SocketAddr>().ok().filter(|address| address.port() != 0);
        address.ok_or("it must be an IP address with a port, such as 127.0.0.1:7422".into())
    })?;
    Some((listen, interval.unwrap_or(Some(READINESS_INTERVAL))))
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    match (1..=24 * 3600).contains(&time.as_secs()) {
        true => Ok(time),
        false => Err("it must be from 1s to 24h".into()),
    }
}

/// `ups[@host[:port]]`, the notation of Network UPS Tools.
fn parse_ups(text: &str) -> Result<UpsAddress, String> {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let (name, server) = text.split_once('@').unwrap_or((text, "localhost"));
    let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
        None => (server, Some(UPSD_PORT)),
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => Some(inner).filter(|inner| inner.parse::<Ipv6Addr>().is_ok()),
        None => Some(host).filter(|host| is_name(host)),
    };
    match host.zip(port).filter(|_| is_name(name)) {
        Some((host, port)) => Ok(UpsAddress { name: name.into(), host: host.into(), port }),
        None => Err("it must be ups[@host[:port]] as for upsc, such as rack1@10.0.0.5".into()),
    }
}

impl fmt::Display for UpsAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, host, port } = self;
        let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
        write!(out, "{name}@{open}{host}{close}")?;
        if *port == UPSD_PORT { Ok(()) } else { write!(out, ":{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(sections: &str) -> Result<ServiceSettings, ConfigError> {
        load_without("", sections)
    }

    /// `removed`: a host that leaves the cluster after the file was checked.
    fn load_without(removed: &str, sections: &str) -> Result<ServiceSettings, ConfigError> {
        let mut text = format!("name = 'a1'\n{sections}\n");
        for (site, port) in [("a", 1), ("b", 2)] {
            let peer = libp2p::PeerId::random();
            text += &format!(
                "[[node]]\nname = '{site}1'\nsite = '{site}'\npeer = '{peer}'\naddress = '127.0.0.1:{port}'\n"
            );
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let mut config = Config::load(file.path())?;
        config.nodes.retain(|node| node.name != removed);
        config.service_settings()
    }

    #[test]
    fn the_rule_skips_removed_hosts_and_sites() {
        let power = "[power]\nups = 'u'\nevacuate_after = '2m'\nevacuate_from = ['a1', 'b1']\n\
                     evacuate_to = ['a', 'b']";
        let rule = load_without("b1", power).unwrap().rule.unwrap();
        assert_eq!([rule.from, rule.to], [["a1"], ["a"]]);
    }

    #[test]
    fn the_example_is_off_until_it_is_uncommented() {
        let mut off = ServiceSettings::default();
        (off.protect.host, off.protect.lacks_shared) = ("a1".into(), true);
        assert_eq!(load(EXAMPLE).unwrap(), off);
        let lines = EXAMPLE.lines().filter(|line| line.starts_with("# [") || line.contains(" = "));
        let settings = load(&lines.map(|line| &line[2..]).collect::<Vec<_>>().join("\n")).unwrap();
        let after = Duration::from_secs(120);
        let rule = PowerRule { after, from: vec!["a".into()], to: vec!["b".into()] };
        assert_eq!(settings.rule, Some(rule));
        assert_eq!(settings.hook.unwrap().timeout, HOOK_TIMEOUT);
        assert_eq!(settings.readiness_interval, Some(READINESS_INTERVAL));
    }

    #[test]
    fn a_ups_is_named_as_for_upsc() {
        assert_eq!(parse_ups("u").unwrap().to_string(), "u@localhost");
        for text in ["u@nut.example", "u-1@10.0.0.5:99", "u@[::1]", "u@[::1]:99"] {
            assert_eq!(parse_ups(text).unwrap().to_string(), text);
        }
        for text in ["", "@h", "u@", "u@h:0", "u@h:x", "u@::1", "u v", "u\nLOGOUT"] {
            assert!(parse_ups(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn errors_name_their_line() {
        let rule = |rest: &str| format!("[power]\nups = 'u'\n{rest}");
        for (sections, line, says) in [
            (rule("evacuate_after = '2m'"), 2, "has no evacuate_to"),
            (rule("evacuate_to = 'b'"), 2, "has no evacuate_after"),
            (rule("evacuate_to = 'z'\nevacuate_after = '2m'"), 4, "there are a, b"),
            (rule("evacuate_to = 'b'\nevacuate_after = '0s'"), 5, "from 1s to 24h"),
            (rule("min_supplies = 2"), 4, "from 1 to 1"),
            (rule("switch_off = 'yes'"), 4, "true or false"),
            ("[power]\nswitch_off = true".into(), 2, "has no ups"),
            (rule("restart = 'yes'"), 4, "never, if-late or always"),
            (rule("evacuate_afte = '2m'"), 4, "did you mean \"evacuate_after\""),
            ("[power]\nevacuate_to = 'b'\nevacuate_after = '2m'".into(), 2, "has no ups"),
            ("[hook]\ncommand = 'hook'".into(), 3, "absolute"),
            ("[hook]\ncommand = '/bin/hook --now'".into(), 3, "write a list"),
            ("[hook]\ncommand = []".into(), 3, "empty list"),
            ("[hook]\ntimeout = '5s'".into(), 2, "has no command"),
            ("[monitoring]\nlisten = 7421".into(), 3, "IP address with a port"),
            ("[monitoring]\nreadiness_interval = 'off'".into(), 2, "has no listen"),
        ] {
            let error = load(&sections).unwrap_err().to_string();
            assert!(error.contains(&format!(":{line}: ")) && error.contains(says), "{error}");
            assert!(error.contains("Correct this line"), "{error}");
        }
    }
}
