//! Compares this host's member list and shared settings with those of the other hosts.

use std::sync::Arc;

use lifeboat_protocol::{
    Directory, Node,
    codes::Code,
    directory::DEFAULT_RESERVE_PERMILLE,
    view::{Difference, Mismatch},
};
use tracing::warn;

use super::checks::Checks;
use crate::{api::peer_data::DifferenceInfo, config::Config, drivers::clock, legible};

/// The start of the setting that holds a host's key.
const KEY_OF: &str = "key of ";

/// Gives the protocol and the checks a configuration, at start and after each change.
pub(super) fn apply(
    node: &mut Node,
    checks: &mut Checks,
    config: &Arc<Config>,
    directory: Directory,
) {
    let shared = shared_settings(config, &directory);
    match node.reconfigure(clock::now(), directory, shared) {
        Ok(()) => checks.reconfigure(config),
        Err(why) => {
            warn!(code = Code::ConfigInvalid.name(), "the member list was not applied: {why}")
        }
    }
}

/// What must be equal on all hosts besides their names and sites. Hosts compare these texts, so a change of their
/// form makes two versions differ. A link with defaults equals one that is not configured.
fn shared_settings(config: &Config, directory: &Directory) -> Vec<(String, String)> {
    let (timing, hypervisor) = (config.timing, &config.hypervisor);
    let mut all = vec![
        ("heartbeat".to_owned(), format!("{}ms", timing.heartbeat.as_millis())),
        ("dead_after".to_owned(), format!("{}ms", timing.dead_after.as_millis())),
        ("lease".to_owned(), format!("{}ms", timing.lease.as_millis())),
        ("copy_storage".to_owned(), hypervisor.copy_storage.to_string()),
    ];
    let keys = config.nodes.iter().map(|it| (format!("{KEY_OF}{}", it.name), it.peer.to_string()));
    all.extend(keys);
    for (_, link) in directory.links() {
        let name = &link.name;
        if link.to.len() > 1 {
            all.push((format!("link {name}"), "configured".to_owned()));
        }
        if let Some(ceiling) = link.ceiling {
            let mbit = ceiling.0 as f64 / 125_000.0;
            all.push((format!("ceiling of link {name}"), format!("{mbit}Mbit/s")));
        }
        if link.reserve_permille != DEFAULT_RESERVE_PERMILLE {
            let percent = f64::from(link.reserve_permille) / 10.0;
            all.push((format!("reserve of link {name}"), format!("{percent}%")));
        }
    }
    all
}

/// The hosts that differ from this one.
pub(super) fn differences(node: &Node) -> Vec<DifferenceInfo> {
    let me = node.directory().name(node.id());
    let info = |Difference { hosts, is_lasting, mismatches, is_partial, .. }| {
        let mut hosts: Vec<String> = hosts.iter().map(|id| node.directory().name(*id)).collect();
        hosts.sort();
        let other = hosts.first().map_or("", String::as_str);
        let details = mismatches.iter().filter_map(|one| describe(one, &me, other));
        let details = details.map(|text| legible::name(&text)).collect();
        DifferenceInfo { hosts, lasting: is_lasting, details, partial: is_partial }
    };
    node.differences(clock::now()).into_iter().map(info).collect()
}

/// `None` for the key of a host that only one side lists.
fn describe(mismatch: &Mismatch, me: &str, them: &str) -> Option<String> {
    let Mismatch { name, own, other, .. } = mismatch;
    Some(match (name.strip_prefix("host "), own.as_deref(), other.as_deref()) {
        (Some(host), Some(own), Some(other)) => {
            format!("{host} is in site {other} on {them} and in site {own} on {me}")
        }
        (Some(host), Some(_), None) => format!("{host} is listed on {me} but not on {them}"),
        (Some(host), None, _) => format!("{host} is listed on {them} but not on {me}"),
        (None, None, _) | (None, _, None) if name.starts_with(KEY_OF) => return None,
        (None, own, other) => {
            let [own, other] = [own, other].map(|value| value.unwrap_or("not set"));
            format!("{name} is {other} on {them} and {own} on {me}")
        }
    })
}
