//! `[failover]` and `[[fence]]`: which VMs are recovered without an operator, and what proves that a host is off.

use std::{
    collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, str::FromStr, time::Duration,
};

use lifeboat_protocol::{
    ids::{NodeId, VmId},
    leases::{OptIn, Settings},
};

use super::{
    Config, ConfigError,
    check::{
        entries::{optional, required, scalar},
        values::{parse_name, parse_path},
    },
    document::{Problems, Section},
    members::Key,
};
use crate::units::parse_duration;

/// The sections as comments, for the template.
pub(super) const EXAMPLE: &str = r#"# Unattended failover; see `lifeboat failover --help`. The watchdog resets this host if it cannot stop a VM in time.
# [failover]
# watchdog = "/dev/watchdog"

# How to power off another host of this site. The options file has the agent's name=value lines, and mode 600.
# [[fence]]
# host = "a2"
# agent = "/usr/sbin/fence_ipmilan"
# options = "/etc/lifeboat/fence-a2"
"#;

/// The shared settings that commands change.
pub const ARBITER: &str = "failover.arbiter";
pub const PAUSED: &str = "failover.paused";
pub const VMS: &str = "failover.vms";

const LEASE: Duration = Duration::from_secs(30);
const SIMULATED: &str = "simulated:";
const FENCE_ONLY: &str = "fence-only";
const REPORT_ONLY: &str = "report-only";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    pub settings: Settings,
    pub arbiter: Option<Arbiter>,
    pub watchdog: Watchdog,
    /// By the host that each powers off.
    pub fences: BTreeMap<String, FenceAgent>,
}

/// Written as `KEY@IP:PORT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arbiter {
    pub key: Key,
    pub address: SocketAddr,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Watchdog {
    Device(PathBuf),
    /// A UNIX socket.
    Simulated(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceAgent {
    pub program: PathBuf,
    pub options: PathBuf,
}

/// How leases name the arbiter that has this key.
pub fn arbiter_id(key: Key) -> NodeId {
    NodeId::of(&key.to_string())
}

/// A VM's value under [`VMS`].
pub fn opt_in_text(choice: &OptIn) -> String {
    let flags = [(!choice.uses_leases, FENCE_ONLY), (choice.reports_only, REPORT_ONLY)];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| format!(",{word}"));
    format!("{}s{}", choice.max_data_loss.as_secs(), String::from_iter(flags))
}

impl Default for Failover {
    fn default() -> Self {
        Self {
            settings: Settings { lease: LEASE, ..Settings::default() },
            arbiter: None,
            watchdog: Watchdog::Device("/dev/watchdog".into()),
            fences: BTreeMap::new(),
        }
    }
}

impl Failover {
    pub(super) fn read(top: &mut Section, problems: &mut Problems) -> Self {
        let (mut section, mut all) = (top.table("failover", problems), Self::default());
        all.arbiter = optional(section.take("arbiter"), problems, str::parse);
        all.watchdog =
            optional(section.take("watchdog"), problems, watchdog).unwrap_or(all.watchdog);
        all.settings.arbiter = all.arbiter.map(|it| arbiter_id(it.key));
        all.settings.lease = optional(section.take("lease"), problems, lease).unwrap_or(LEASE);
        all.settings.is_paused = optional(section.take("paused"), problems, yes).unwrap_or(false);
        for entry in section.pairs("vms", problems) {
            let vm = |text: &str| {
                let id: lifeboat_hypervisor::VmId =
                    entry.key.parse().map_err(|_| "the key must be a VM's UUID")?;
                Ok((VmId(id.0), opt_in(text)?))
            };
            all.settings.vms.extend(scalar(&entry, problems, &vm));
        }
        section.finish(problems);
        for mut fence in top.tables("fence", problems) {
            let line = fence.line;
            let host =
                required(fence.take("host"), "host", "[[fence]]", line, problems, parse_name);
            let [program, options] = ["agent", "options"]
                .map(|key| required(fence.take(key), key, "[[fence]]", line, problems, parse_path));
            fence.finish(problems);
            if let Some(((host, program), options)) = host.zip(program).zip(options)
                && all.fences.insert(host.clone(), FenceAgent { program, options }).is_some()
            {
                problems.at(line, format!("{host} has a second [[fence]] entry; keep one"));
            }
        }
        all
    }
}

fn opt_in(text: &str) -> Result<OptIn, String> {
    let mut words = text.split(',').map(str::trim);
    let limit = parse_duration(words.next().unwrap_or_default()).map_err(|it| it.to_string())?;
    let mut choice = OptIn { max_data_loss: limit, uses_leases: true, reports_only: false };
    for word in words {
        match word {
            FENCE_ONLY => choice.uses_leases = false,
            REPORT_ONLY => choice.reports_only = true,
            _ => return Err(format!("only {FENCE_ONLY} and {REPORT_ONLY} may follow the time")),
        }
    }
    Ok(choice)
}

fn lease(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    (6..=600).contains(&time.as_secs()).then_some(time).ok_or("it must be from 6s to 10m".into())
}

fn yes(text: &str) -> Result<bool, String> {
    match text {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("it must be \"yes\" or \"no\"".into()),
    }
}

fn watchdog(text: &str) -> Result<Watchdog, String> {
    match text.strip_prefix(SIMULATED) {
        Some(socket) => parse_path(socket).map(Watchdog::Simulated),
        None => parse_path(text).map(Watchdog::Device),
    }
}

impl fmt::Display for Watchdog {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Device(path) => path.display().fmt(out),
            Self::Simulated(path) => write!(out, "{SIMULATED}{}", path.display()),
        }
    }
}

impl FromStr for Arbiter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(key, address): (&str, &str)| {
            Some(Self { key: Key(key.parse().ok()?), address: address.parse().ok()? })
        };
        let arbiter = text.split_once('@').and_then(parse);
        arbiter.ok_or("it must be KEY@IP:PORT; `lifeboat arbiter join` sets it".into())
    }
}

impl fmt::Display for Arbiter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}@{}", self.key, self.address)
    }
}

/// Why this host cannot use a fence agent for `host`.
pub fn why_not_fenced(config: &Config, host: &str) -> Option<&'static str> {
    match config.node(host) {
        None => Some("there is no such host"),
        Some(it) if it.site != config.own_node().site || host == config.name => {
            Some("a host fences only the others of its site")
        }
        Some(_) => None,
    }
}

impl Config {
    /// Reads the sections from [`Config::file`] and the shared settings.
    #[doc(hidden)]
    pub fn failover(&self) -> Result<Failover, ConfigError> {
        let mut problems = Problems::default();
        let top = Section::parse(&self.merged_text()?.0, &mut problems);
        let read = top.map(|mut top| Failover::read(&mut top, &mut problems));
        let invalid = |problems| ConfigError::Invalid { path: self.file.clone(), problems };
        problems.into_result().map_err(invalid)?;
        Ok(read.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VM: &str = "07070707-0707-0707-0707-070707070707";

    fn load(sections: &str) -> Result<Failover, ConfigError> {
        let (file, peer) = (tempfile::NamedTempFile::new().unwrap(), libp2p::PeerId::random());
        let text = format!(
            "name = 'a1'\n{sections}\n[[node]]\nname = 'a1'\nsite = 'a'\npeer = '{peer}'\naddress = '10.0.0.1:1'"
        );
        std::fs::write(&file, text).unwrap();
        Config::load(file.path())?.failover()
    }

    #[test]
    fn nothing_fails_over_by_default_and_each_choice_is_read_back() {
        assert_eq!(load("").unwrap(), Failover::default());
        for (uses_leases, reports_only) in
            [(true, false), (false, false), (true, true), (false, true)]
        {
            let choice =
                OptIn { max_data_loss: Duration::from_secs(90), uses_leases, reports_only };
            let read = load(&format!("[failover.vms]\n{VM} = '{}'", opt_in_text(&choice))).unwrap();
            assert_eq!(read.settings.vms, [(VmId([7; 16]), choice)].into());
        }
    }

    #[test]
    fn errors_say_what_is_accepted() {
        let fence = "[[fence]]\nhost = 'a2'\nagent = '/a'\noptions = '/o'\n";
        for (text, says) in [
            ("[failover]\nlease = '1s'", "from 6s"),
            ("[failover]\narbiter = '10.0.0.1:1'", "KEY@IP:PORT"),
            ("[failover]\nwatchdog = 'watchdog'", "absolute path"),
            ("[failover.vms]\ndb = '1m'", "UUID"),
            (&format!("[failover.vms]\n{VM} = '1m,dry'"), "report-only"),
            ("[[fence]]\nhost = 'a2'\nagent = '/a'", "has no options"),
            (&fence.repeat(2), "a second"),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
