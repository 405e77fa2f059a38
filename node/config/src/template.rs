//! The file that `lifeboat init` writes: every knob with its default and what it is for.

use std::fmt::Write as _;
use std::path::Path;

use lifeboat_hypervisor::preflight::Mapping;

use super::access::Trust;
use super::members::Member;
use super::{HypervisorKind, InitOptions, LinkConfig, NodeConfig, Timing};

/// The settings that are the same on all hosts. The strings hold TOML tables.
pub(super) struct Shared {
    pub(super) copy_storage: bool,
    pub(super) timing: Timing,
    pub(super) nodes: String,
    pub(super) links: String,
    pub(super) mappings: String,
    pub(super) trust: Trust,
}

impl Shared {
    /// The settings of a new cluster.
    pub(super) fn new(own: &Member, options: &InitOptions) -> Self {
        let others = options.others.iter().map(|node| member_entry(&node.into()));
        Self {
            copy_storage: true,
            timing: Timing::WAN,
            nodes: std::iter::once(member_entry(own)).chain(others).collect(),
            links: options.links.iter().map(link_entry).collect(),
            mappings: String::new(),
            trust: Trust::default(),
        }
    }
}

/// A complete configuration for the host `name`, whose own entry is `own`.
pub fn template(name: &str, key_file: &Path, own: &NodeConfig, options: &InitOptions) -> String {
    render(name, key_file, options, &Shared::new(&own.into(), options))
}

pub(super) fn render(
    name: &str,
    key_file: &Path,
    options: &InitOptions,
    shared: &Shared,
) -> String {
    let hypervisor = match &options.hypervisor {
        HypervisorKind::Libvirt { uri } => format!("kind = \"libvirt\"\nuri = {}", quoted(uri)),
        HypervisorKind::Embedded { socket } => {
            format!("kind = \"embedded\"\nsocket = {}", quoted_path(socket))
        }
    };
    let Shared { nodes, mappings, .. } = shared;
    let links = if shared.links.is_empty() { LINK_EXAMPLE } else { &shared.links };
    let copy_storage = if shared.copy_storage { "\"auto\"" } else { "false" };
    let presets = [("lan", Timing::LAN), ("slow", Timing::SLOW), ("wan", Timing::WAN)];
    let preset = presets.iter().find(|(_, timing)| *timing == shared.timing);
    let (preset, comment) = preset.map_or(("wan", ""), |(name, _)| (name, "# "));
    let Timing { heartbeat, dead_after, lease } = shared.timing;
    let deduplication = super::deduplication::EXAMPLE;
    let replication = super::replication::EXAMPLE;
    let failover = super::failover::EXAMPLE;
    let services = super::services::EXAMPLE;
    let [heartbeat, dead_after, lease] =
        [heartbeat, dead_after, lease].map(humantime::format_duration);
    format!(
        r#"# lifeboat, one file per host. After a change, run `systemctl reload lifeboat`.
# Values have units: 200Mbit/s, 25MB/s, 1.5GiB, 500ms, 5%. A bare number is refused.

# This host; one of the [[node]] names below.
name = {name}
# Its secret key, mode 0600. Never copy it to another host.
key_file = {key_file}
# Persistent state.
state_dir = {state_dir}
# Control and migration sockets.
run_dir = {run_dir}
# The one port between hosts; open it in the firewall for the other hosts.
listen = "{listen}"
# Members of this group may use the command line, as root can.
# control_group = "lifeboat"

[log]
# error, warn, info, debug, trace. The environment variable LIFEBOAT_LOG overrides it.
level = "info"
# terminal, json (one object each line), journald
target = "terminal"

[hypervisor]
# libvirt, or embedded: an emulated one to try things out.
{hypervisor}
# "auto" or true: copy each disk that the destination does not share.
# false: a VM with such a disk is blocked.
copy_storage = {copy_storage}

# Where arriving files may be written, besides libvirt's storage pools.
# [storage]
# directories = ["/var/lib/libvirt/images", "/var/lib/libvirt/boot"]
# The shared storage that outlasts this site. Disks on other shared storage get a warning.
# survives = ["pool:metro", "server:nas.example.com", "/mnt/metro"]
# The shared storage that fails with this site. Its disks leave with their VMs, as files.
# evacuate = ["pool:vms"]

# What defines and starts this site's VMs: nova, cloudstack, opennebula, pacemaker, other or none.
# [manager]
# kind = "nova"

# Names that differ at a destination site: source name first, then its replacement.
# [[mapping]]
# site = "b"
# bridges = {{ br0 = "br1" }}
# networks = {{ production = "recovery" }}
# directories = {{ "/srv/a" = "/srv/b" }}
# The bridges for a manager's ports, which lose their security groups there.
# ports = {{ "192.0.2.0/24" = "br1" }}
# A VM whose machine type that site lacks may boot there with the nearest one.
# machine = "nearest"

{mappings}{trust}
[host]
# How long this host can still run once power fails, such as "20m"; counted from the start of the
# evacuation that drains it. A UPS in [power] replaces it. While it is "unknown", the shared
# setting host.runtime applies.
runtime = "unknown"
# Network interface speed. Default: as reported by the kernel.
# nic = "1Gbit/s"
# Network interfaces to measure. Default: the ports or bonds that lead to other sites.
# interfaces = ["eth0"]
# Memory kept free of incoming VMs.
memory_reserve = "1GiB"

{deduplication}
{replication}
{failover}
{services}
[timing]
# lan: fast networks, few hosts. wan: sites apart. slow: long or lossy links, or over 50 hosts.
preset = "{preset}"
# Overrides of the preset. dead_after must be at least three heartbeats and equal on all hosts,
# or a network partition can oversubscribe a link.
# lease is more than two heartbeats, and 4s at most.
{comment}heartbeat = "{heartbeat}"
{comment}dead_after = "{dead_after}"
{comment}lease = "{lease}"

# This host and the static members. Hosts added with `lifeboat join` need no entry.
{nodes}{links}"#,
        trust = shared.trust.sections(),
        name = quoted(name),
        key_file = quoted_path(key_file),
        state_dir = quoted_path(&options.state_dir),
        run_dir = quoted_path(&options.run_dir),
        listen = options.listen,
    )
}

const LINK_EXAMPLE: &str = "\
# Optional settings for the link from one site to others.
# [[link]]
# from = \"a\"
# to = [\"b\"]
# Bandwidth limit. Default: the measured capacity.
# ceiling = \"400Mbit/s\"
# Share kept free for other traffic.
# reserve = \"5%\"
# Capacity assumed until measured. Default: 100Mbit/s.
# initial = \"50Mbit/s\"
";

/// A node as an entry of the file, ready to paste on the other hosts.
pub(super) fn member_entry(node: &Member) -> String {
    let address = match node.addresses.as_slice() {
        [one] => format!("\"{one}\""),
        many => list(many.iter().map(ToString::to_string)),
    };
    format!(
        "[[node]]\nname = {}\nsite = {}\npeer = \"{}\"\naddress = {address}\n\n",
        quoted(&node.name),
        quoted(&node.site),
        node.peer,
    )
}

pub(super) fn mapping_entry(site: &str, mapping: &Mapping) -> String {
    let mut entry = format!("[[mapping]]\nsite = {}\n", quoted(site));
    let tables = toml::Table::try_from(mapping).expect("it was read from TOML");
    for (key, pairs) in tables {
        let _ = writeln!(entry, "{key} = {pairs}");
    }
    entry + "\n"
}

pub(super) fn link_entry(link: &LinkConfig) -> String {
    let mut entry = format!(
        "[[link]]\nfrom = {}\nto = {}\n",
        quoted(&link.from),
        list(link.to.iter().cloned())
    );
    if let Some(ceiling) = link.ceiling {
        let _ = writeln!(entry, "ceiling = \"{}\"", ceiling.exact());
    }
    let _ = writeln!(entry, "reserve = \"{}\"", link.reserve);
    if let Some(initial) = link.initial {
        let _ = writeln!(entry, "initial = \"{}\"", initial.exact());
    }
    entry.push('\n');
    entry
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.map(|item| quoted(&item)).collect::<Vec<_>>().join(", "))
}

fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// As TOML writes text, whatever is in it.
fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}
