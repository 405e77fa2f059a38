//! From what was written to what is used: the one place with all the rules.
//!
//! Every check goes on after a problem with a stand-in value, so that a person sees all problems
//! at once; a rule that ties values together is only applied when each of them is sound.

pub(super) mod entries;
#[cfg(test)]
mod tests;
mod timing;
mod topology;
pub(super) mod values;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::entries::{flag, optional, required, texts};
use self::timing::check_timing;
use self::topology::{check_links, check_nodes};
use self::values::{
    parse_address, parse_name, parse_path, parse_rate, parse_run_dir, parse_socket,
};
use super::address::Resolved;
use super::document::{Entry, Problems, Value};
use super::members::{Key, Member};
use super::raw::{RawConfig, RawHost, RawHypervisor, RawLog};
use super::{
    Config, DEFAULT_PORT, HostConfig, HypervisorConfig, HypervisorKind, KEY_FILE_NAME, LogConfig,
    NodeConfig, Source,
};
use crate::units::{ByteSize, parse_duration};

/// All rules. `None` only together with a problem. For `more`, see [`Source::check`].
pub(super) fn check(
    path: &Path,
    raw: RawConfig,
    more: impl FnOnce(&Path, Key) -> Vec<Member>,
    problems: &mut Problems,
) -> Option<Source> {
    let name = required(raw.name, "name", "the file", 1, problems, parse_name);
    let listed = check_nodes(raw.nodes, problems);
    let as_node = |member: &Member| member.node(&Resolved::new());
    let nodes: Vec<NodeConfig> = listed.iter().map(as_node).collect();
    if let Some(name) = &name
        && !nodes.iter().any(|node| node.name == *name)
    {
        let known: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        problems.at(
            1,
            format!(
                "this host is name = \"{name}\", but no [[node]] has that name ({}); add one for it",
                if known.is_empty() { "there is none".to_owned() } else { known.join(", ") }
            ),
        );
    }
    let state_dir = optional(raw.state_dir, problems, parse_path)
        .unwrap_or_else(|| PathBuf::from("/var/lib/lifeboat"));
    let own = listed.iter().find(|member| Some(&member.name) == name.as_ref());
    let more = own.map(|own| more(&state_dir, own.peer)).unwrap_or_default();
    let known: Vec<NodeConfig> = listed.iter().chain(&more).map(as_node).collect();
    let links = check_links(raw.links, &known, problems);
    let mut storage = raw.storage.check(&known, problems);
    raw.services.check(&known, problems);
    let directory = path.parent().unwrap_or(Path::new("/"));
    let run_dir = optional(raw.run_dir, problems, parse_run_dir)
        .unwrap_or_else(|| PathBuf::from("/run/lifeboat"));
    let hypervisor = check_hypervisor(raw.hypervisor, &run_dir, problems);
    let access;
    (access, storage.confinement) = raw.access.check(&known, problems);
    let config = Config {
        file: path.to_owned(),
        key_file: optional(raw.key_file, problems, parse_path)
            .unwrap_or_else(|| directory.join(KEY_FILE_NAME)),
        state_dir,
        listen: optional(raw.listen, problems, parse_address)
            .unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT))),
        control_group: optional(raw.control_group, problems, parse_name),
        log: check_log(raw.log, problems),
        hypervisor,
        host: check_host(raw.host, problems),
        timing: check_timing(raw.timing, problems),
        run_dir,
        name: name?,
        nodes,
        links,
    };
    Some(Source { config, listed, storage, access, text: String::new() })
}

fn check_log(raw: RawLog, problems: &mut Problems) -> LogConfig {
    LogConfig {
        level: optional(raw.level, problems, |text| {
            text.parse().map_err(|()| "accepted are error, warn, info, debug, trace".to_owned())
        })
        .unwrap_or_default(),
        target: optional(raw.target, problems, |text| {
            text.parse().map_err(|()| "accepted are terminal, json, journald".to_owned())
        })
        .unwrap_or_default(),
    }
}

fn check_hypervisor(
    raw: RawHypervisor,
    run_dir: &Path,
    problems: &mut Problems,
) -> HypervisorConfig {
    let embedded = optional(raw.kind, problems, |text| match &*text.to_ascii_lowercase() {
        "libvirt" => Ok(false),
        "embedded" => Ok(true),
        _ => Err("accepted are libvirt, embedded".to_owned()),
    })
    .unwrap_or(false);
    let misplaced = if embedded { vec![&raw.uri] } else { vec![&raw.socket, &raw.recoverable] };
    for entry in misplaced.into_iter().flatten() {
        let kind = if embedded { "libvirt" } else { "embedded" };
        problems.at(
            entry.line,
            format!(
                "{} only belongs to kind = \"{kind}\"; remove it, or change the kind",
                entry.key
            ),
        );
    }
    let kind = if embedded {
        // Only checked here: `Config::is_recoverable` reads the file itself.
        flag(raw.recoverable, problems);
        let socket = optional(raw.socket, problems, parse_socket);
        let socket = socket.unwrap_or_else(|| run_dir.join("hypervisor.sock"));
        HypervisorKind::Embedded { socket }
    } else {
        let uri = optional(raw.uri, problems, |text| match text.contains("://") {
            true => Ok(text.to_owned()),
            false => {
                Err("it must be a libvirt connection address such as qemu:///system".to_owned())
            }
        });
        HypervisorKind::Libvirt { uri: uri.unwrap_or_else(|| "qemu:///system".to_owned()) }
    };
    // It has no effect, but configuration files of earlier releases have it.
    flag(raw.direct, problems);
    HypervisorConfig { kind, copy_storage: copy_storage(raw.copy_storage, problems) }
}

fn check_host(raw: RawHost, problems: &mut Problems) -> HostConfig {
    HostConfig {
        runtime: optional(raw.runtime, problems, |text| match text {
            text if text.eq_ignore_ascii_case("unknown") => Ok(None),
            text => match parse_duration(text) {
                Ok(Duration::ZERO) => Err("it must be greater than zero, or \"unknown\"".into()),
                length => length.map(Some).map_err(|error| format!("{error}, or \"unknown\"")),
            },
        })
        .flatten(),
        nic: optional(raw.nic, problems, parse_rate),
        interfaces: texts(raw.interfaces, problems, |text| Ok(text.to_owned())),
        memory_reserve: optional(raw.memory_reserve, problems, |text| {
            text.parse::<ByteSize>().map_err(|error| error.to_string())
        })
        .unwrap_or(ByteSize(1 << 30)),
    }
}

fn copy_storage(entry: Option<Entry>, problems: &mut Problems) -> bool {
    match entry {
        None => false,
        Some(Entry { value: Value::Flag(flag), .. }) => flag,
        Some(Entry { value: Value::Text(text), .. }) if text.eq_ignore_ascii_case("auto") => true,
        Some(Entry { key, line, .. }) => {
            problems.at(
                line,
                format!("{key} must be \"auto\", true or false; only \"auto\" takes quotes"),
            );
            false
        }
    }
}
