//! `[storage]`, `[manager]` and `[[mapping]]`: where arriving files may be written, what becomes of the site's storage, what
//! manages its VMs, and which names change between sites.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Component, PathBuf};

use lifeboat_hypervisor::preflight::{MachineType, Manager, Mapping, Settings, Surviving};

use super::check::entries::{required, scalar, texts};
use super::check::values::{parse_path, parse_site};
use super::document::{Entry, Problems, Section, Value};
use super::{Config, ConfigError, NodeConfig, Source};

/// Linux limits interface names to `IFNAMSIZ - 1` bytes.
const MAX_INTERFACE_BYTES: usize = 15;

/// These sections, unchecked.
#[derive(Debug)]
pub(super) struct RawStorage {
    storage: Section,
    manager: Section,
    mappings: Vec<Section>,
}

impl RawStorage {
    pub(super) fn read(top: &mut Section, problems: &mut Problems) -> Self {
        Self {
            storage: top.table("storage", problems),
            manager: top.table("manager", problems),
            mappings: top.tables("mapping", problems),
        }
    }

    pub(super) fn check(mut self, nodes: &[NodeConfig], problems: &mut Problems) -> Settings {
        let mut settings = Settings::default();
        match self.storage.take("directories") {
            None => {}
            // Storage pools only.
            Some(Entry { value: Value::List(list), .. }) if list.is_empty() => {
                settings.directories.clear();
            }
            entry => settings.directories = texts(entry, problems, parse_directory),
        }
        [settings.survives, settings.evacuates] =
            ["survives", "evacuate"].map(|key| storage_list(&mut self.storage, key, problems));
        settings.manager =
            self.manager.take("kind").and_then(|it| scalar(&it, problems, &parse_manager));
        self.manager.finish(problems);
        self.storage.finish(problems);

        let mut lines = BTreeMap::new();
        for mut section in self.mappings {
            let line = section.line;
            let known = |text: &str| parse_site(nodes, text);
            let site = required(section.take("site"), "site", "[[mapping]]", line, problems, known);
            let mut mapping = Mapping::default();
            mapping.bridges = pairs(&mut section, "bridges", problems, parse_interface);
            mapping.networks = pairs(&mut section, "networks", problems, parse_network);
            mapping.directories = pairs(&mut section, "directories", problems, parse_directory);
            for entry in section.pairs("ports", problems) {
                let from = parse_port(&entry.key).map_err(|why| {
                    problems.at(entry.line, format!("\"{}\" in ports: {why}", entry.key))
                });
                mapping.ports.extend(from.ok().zip(scalar(
                    &entry,
                    problems,
                    &parse_bridge_and_vlan,
                )));
            }
            [mapping.routed, mapping.separate] = ["routed", "separate"]
                .map(|key| texts(section.take(key), problems, parse_network).into_iter().collect());
            let machine = section.take("machine");
            mapping.machine =
                machine.and_then(|it| scalar(&it, problems, &parse_machine)).unwrap_or_default();
            section.finish(problems);
            let Some(site) = site else { continue };
            if let Some(first) = lines.insert(site.clone(), line) {
                let what = format!(
                    "site \"{site}\" already has a [[mapping]] in line {first}; merge the two"
                );
                problems.at(line, what);
            }
            settings.mappings.insert(site, mapping);
        }
        settings
    }
}

impl Config {
    /// Reads the driver's settings from [`Config::file`]. A configuration without a file gets the defaults.
    #[doc(hidden)]
    pub fn driver_settings(&self) -> Result<Settings, ConfigError> {
        let source = self.file.is_file().then(|| Source::load(&self.file)).transpose()?;
        Ok(self.with_identity(source.map(|(source, _)| source.storage).unwrap_or_default()))
    }

    /// Adds this host's name, site and addresses.
    #[doc(hidden)]
    pub fn with_identity(&self, mut settings: Settings) -> Settings {
        settings.host.clone_from(&self.name);
        settings.site = self.own_node().site.clone();
        settings.addresses = self.own_node().addresses.iter().map(SocketAddr::ip).collect();
        settings
    }
}

fn storage_list(
    section: &mut Section,
    key: &'static str,
    problems: &mut Problems,
) -> Vec<Surviving> {
    let entry = match section.take(key) {
        Some(Entry { value: Value::List(list), .. }) if list.is_empty() => return Vec::new(),
        entry => entry,
    };
    let line = entry.as_ref().map(|it| it.line);
    let all = texts(entry, problems, parse_surviving);
    if let Some(line) = line.filter(|_| all.len() > 1 && all.iter().any(Option::is_none)) {
        problems.at(
            line,
            format!("storage.{key} has \"none\" beside other entries; remove one or the other"),
        );
    }
    all.into_iter().flatten().collect()
}

fn parse_manager(text: &str) -> Result<Manager, String> {
    let words = || Vec::from_iter(Manager::ALL.iter().map(|it| it.word())).join(", ");
    let found = Manager::ALL.iter().find(|it| it.word().eq_ignore_ascii_case(text));
    found.copied().ok_or_else(|| format!("write one of {}", words()))
}

fn parse_machine(text: &str) -> Result<MachineType, String> {
    match text {
        "same" => Ok(MachineType::Same),
        "nearest" => Ok(MachineType::Nearest),
        _ => Err("write \"same\" or \"nearest\"".into()),
    }
}

/// In the form in which the driver looks it up.
fn parse_port(text: &str) -> Result<String, String> {
    let is_hexadecimal = |separator, lengths: &[usize]| {
        let parts = Vec::from_iter(text.split(separator));
        parts.iter().map(|it| it.len()).eq(lengths.iter().copied())
            && parts.concat().chars().all(|it| it.is_ascii_hexdigit())
    };
    if is_hexadecimal(':', &[2; 6]) || is_hexadecimal('-', &[8, 4, 4, 4, 12]) {
        return Ok(text.to_lowercase());
    }
    let subnet = text.parse::<ipnet::IpNet>().map(|it| it.trunc().to_string());
    let bridge = || {
        parse_interface(text)
            .ok()
            .filter(|it| !it.contains(':') && it.parse::<std::net::IpAddr>().is_err())
    };
    subnet.ok().or_else(bridge).ok_or_else(|| {
        "write a subnet such as 192.0.2.0/24, a MAC address, a Neutron network's UUID or a bridge".into()
    })
}

fn parse_bridge_and_vlan(text: &str) -> Result<String, String> {
    let (bridge, vlan) = text.split_once(':').map_or((text, None), |(name, tag)| (name, Some(tag)));
    if vlan.is_some_and(|it| !it.parse().is_ok_and(|tag: u16| (1..=4094).contains(&tag))) {
        return Err("write BRIDGE, or BRIDGE:VLAN with a VLAN from 1 to 4094".into());
    }
    parse_interface(bridge).map(|_| text.to_owned())
}

/// A table of `source = "destination"` entries.
fn pairs<T: Ord>(
    section: &mut Section,
    key: &'static str,
    problems: &mut Problems,
    parse: impl Fn(&str) -> Result<T, String>,
) -> BTreeMap<T, T> {
    let mut pairs = BTreeMap::new();
    for entry in section.pairs(key, problems) {
        let from = parse(&entry.key)
            .map_err(|why| problems.at(entry.line, format!("\"{}\" in {key}: {why}", entry.key)));
        pairs.extend(from.ok().zip(scalar(&entry, problems, &parse)));
    }
    pairs
}

pub(super) fn parse_directory(text: &str) -> Result<PathBuf, String> {
    let path = parse_path(text)?;
    if path.components().any(|part| part == Component::ParentDir) {
        return Err("it must not contain \"..\"".into());
    }
    if path.parent().is_none() {
        return Err("it must be a directory below /".into());
    }
    Ok(path.components().collect())
}

/// `None` for `none`, with which a site overrides the cluster's value.
fn parse_surviving(text: &str) -> Result<Option<Surviving>, String> {
    let is_name =
        |name: &str| !name.is_empty() && !name.contains(['/', ',']) && name.trim() == name;
    Ok(Some(match text.split_once(':') {
        _ if text == "none" => return Ok(None),
        _ if text == "all" => Surviving::All,
        _ if text.starts_with('/') => Surviving::Directory(parse_directory(text)?),
        Some(("pool", name)) if is_name(name) => Surviving::Pool(name.into()),
        Some(("server", name)) if is_name(name) => Surviving::Server(name.into()),
        _ => return Err("write pool:NAME, server:HOST, an absolute path, all or none".into()),
    }))
}

fn parse_interface(text: &str) -> Result<String, String> {
    let forbidden = |c: char| c == '/' || c.is_whitespace() || c.is_control();
    if text.is_empty() || text.len() > MAX_INTERFACE_BYTES || text.contains(forbidden) {
        return Err(format!(
            "an interface name has 1 to {MAX_INTERFACE_BYTES} bytes and no space or /"
        ));
    }
    Ok(text.to_owned())
}

fn parse_network(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(|c: char| c == '/' || c.is_control()) {
        return Err("it must be a network name as in `virsh net-list`".into());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    fn text(middle: &str) -> String {
        let peer = libp2p::PeerId::random();
        format!(
            "name = 'a1'\n{middle}\n[[node]]\nname = 'a1'\nsite = 'a'\npeer = '{peer}'\naddress = '10.0.0.1:1'"
        )
    }

    fn load(middle: &str) -> Result<Settings, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text(middle)).unwrap();
        Config::load(file.path())?.driver_settings()
    }

    #[test]
    fn reads_directories_and_mappings() {
        let settings = load(
            "[storage]\ndirectories = ['/srv/vms/']\n[[mapping]]\nsite = 'a'\nbridges = { 'br0.7' = 'br1' }\n\
             networks = { prod = 'dr' }\n[mapping.directories]\n'/srv/a' = '/srv/b'",
        )
        .unwrap();
        assert_eq!(settings.directories, [Path::new("/srv/vms")]);
        let mapping = &settings.mappings["a"];
        assert_eq!([&mapping.bridges["br0.7"], &mapping.networks["prod"]], ["br1", "dr"]);
        assert_eq!(mapping.path(Path::new("/srv/a/x")), Path::new("/srv/b/x"));
        assert!(load("[storage]\ndirectories = []").unwrap().directories.is_empty());
    }

    #[test]
    fn reads_the_storage_that_survives() {
        let read = |list: &str| load(&format!("[storage]\nsurvives = [{list}]")).unwrap().survives;
        assert_eq!(
            read("'pool:ceph', 'server:fd00::1', '/mnt/metro/', 'all'"),
            [
                Surviving::Pool("ceph".into()),
                Surviving::Server("fd00::1".into()),
                Surviving::Directory("/mnt/metro".into()),
                Surviving::All
            ]
        );
        assert_eq!([read(""), read("'none'")], [[], []]);
    }

    #[test]
    fn reads_the_manager_its_storage_and_its_ports() {
        let settings = load(
            "[manager]\nkind = 'Nova'\n[storage]\nevacuate = ['pool:vms']\n[[mapping]]\nsite = 'a'\n\
             ports = { '192.0.2.9/24' = 'br1:7', 'FA:16:3E:00:00:01' = 'br2', br-int = 'br3' }",
        )
        .unwrap();
        assert_eq!(settings.manager, Some(Manager::Nova));
        assert_eq!(settings.evacuates, [Surviving::Pool("vms".into())]);
        assert_eq!(
            Vec::from_iter(settings.mappings["a"].ports.keys()),
            ["192.0.2.0/24", "br-int", "fa:16:3e:00:00:01"]
        );
    }

    #[test]
    fn a_configuration_without_a_file_has_defaults() {
        let text = text("[hypervisor]\ncopy_storage = 'auto'");
        let config = Config::parse(Path::new("/nonexistent"), &text).unwrap();
        assert!(config.hypervisor.copy_storage);
        let settings = config.driver_settings().unwrap();
        assert_eq!(settings.directories, Settings::default().directories);
        assert_eq!((&*settings.site, &*settings.addresses[0].to_string()), ("a", "10.0.0.1"));
    }

    #[test]
    fn errors_name_their_line() {
        let mapping = |rest: &str| format!("[[mapping]]\nsite = 'a'\n{rest}");
        for (middle, line, says) in [
            ("[hypervisor]\ncopy_storage = 'yes'".into(), 3, "\"auto\", true or false"),
            ("[storage]\ndirectories = ['/']".into(), 3, "below /"),
            ("[storage]\ndirectories = ['/a/../etc']".into(), 3, "must not contain"),
            ("[storage]\nsurvives = ['ceph']".into(), 3, "pool:NAME"),
            ("[manager]\nkind = 'openstack'".into(), 3, "one of nova,"),
            (mapping("ports = { '192.0.2.9' = 'br0' }"), 4, "a subnet such as"),
            (mapping("ports = { br-int = 'br0:5000' }"), 4, "from 1 to 4094"),
            ("[[mapping]]\nsite = 'z'".into(), 3, "there are a"),
            ("[[mapping]]".into(), 2, "has no site"),
            (mapping(&mapping("")), 4, "in line 2"),
            (mapping("bridges = 'br0'"), 4, "must be a table"),
            (mapping("bridges = { br0.7 = 'br1' }"), 4, "in quotes"),
            (mapping("bridges = { br0 = '' }"), 4, "1 to 15 bytes"),
            (mapping("bridge = { br0 = 'br1' }"), 4, "did you mean \"bridges\""),
            (mapping("directories = { srv = '/srv' }"), 4, "absolute"),
        ] {
            let error = load(&middle).unwrap_err().to_string();
            assert!(error.contains(&format!(":{line}: ")) && error.contains(says), "{error}");
            assert!(error.contains("Correct this line"), "{error}");
        }
    }
}
