//! The `[[node]]` and `[[link]]` tables: nodes are distinct, and links join known sites.

use std::collections::{BTreeMap, BTreeSet};

use libp2p::PeerId;

use super::entries::{missing, optional, required, texts};
use super::values::{parse_name, parse_peer, parse_rate, parse_reserve, parse_site};
use crate::address::Address;
use crate::document::Problems;
use crate::members::{Key, Member};
use crate::raw::{RawLink, RawNode};
use crate::units::PerMille;
use crate::{LinkConfig, NodeConfig};

const DEFAULT_RESERVE: PerMille = PerMille::new(50).expect("5 % is a share");

pub(super) fn check_nodes(raw: Vec<RawNode>, problems: &mut Problems) -> Vec<Member> {
    let mut names: BTreeMap<String, usize> = BTreeMap::new();
    let mut peers: BTreeMap<PeerId, usize> = BTreeMap::new();
    let mut at: BTreeMap<Address, usize> = BTreeMap::new();
    let mut spellings = Spellings::default();
    let mut nodes = Vec::new();
    for raw in raw {
        let line = raw.line;
        let place = "[[node]]";
        let name = required(raw.name, "name", place, line, problems, parse_name);
        let site = required(raw.site, "site", place, line, problems, parse_name);
        let peer = required(raw.peer, "peer", place, line, problems, parse_peer);
        if raw.address.is_none() {
            missing("address", place, line, problems);
        }
        let addresses = texts(raw.address, problems, str::parse::<Address>);

        for name in name.iter().chain(&site) {
            spellings.check(name, line, problems);
        }
        let mut unique = |what: String, first: Option<usize>| {
            if let Some(first) = first {
                problems.at(
                    line,
                    format!("{what} is listed already in line {first}; each node has its own"),
                );
            }
        };
        if let Some(name) = &name {
            unique(format!("node name \"{name}\""), names.insert(name.clone(), line));
        }
        if let Some(peer) = peer {
            unique(format!("peer {peer}"), peers.insert(peer, line));
        }
        for address in &addresses {
            unique(format!("address {address}"), at.insert(address.clone(), line));
        }
        // A name whose other values are wrong is still a node for the rules that follow.
        if let (Some(name), Some(site)) = (name, site) {
            let peer = Key(peer.unwrap_or_else(PeerId::random));
            nodes.push(Member { name, site, peer, addresses });
        }
    }
    let sites: BTreeSet<&str> = nodes.iter().map(|node| node.site.as_str()).collect();
    for node in nodes.iter().filter(|node| sites.contains(node.name.as_str())) {
        problems.at(
            names.get(&node.name).copied().unwrap_or(1),
            format!(
                "node name \"{0}\" is also the name of a site, and `--from {0}` could mean either; \
                 give one of them another name",
                node.name
            ),
        );
    }
    nodes
}

/// The first spelling of each name of a node or site, and its line.
#[derive(Default)]
struct Spellings(BTreeMap<String, (String, usize)>);

impl Spellings {
    /// A site that differs only in case would leave its hosts out of an evacuation.
    fn check(&mut self, name: &str, line: usize, problems: &mut Problems) {
        let known = self.0.entry(name.to_ascii_lowercase());
        let (first, at) = known.or_insert_with(|| (name.to_owned(), line));
        if first != name {
            let what = format!(
                "\"{name}\" differs only in letter case from \"{first}\" in line {at}; use the \
                 same spelling, or another name"
            );
            problems.at(line, what);
        }
    }
}

pub(super) fn check_links(
    raw: Vec<RawLink>,
    nodes: &[NodeConfig],
    problems: &mut Problems,
) -> Vec<LinkConfig> {
    let mut pairs: BTreeMap<(String, String), usize> = BTreeMap::new();
    let mut links = Vec::new();
    for raw in raw {
        let line = raw.line;
        let site = |text: &str| parse_site(nodes, text);
        let from = required(raw.from, "from", "[[link]]", line, problems, site);
        if raw.to.is_none() {
            missing("to", "[[link]]", line, problems);
        }
        let to = texts(raw.to, problems, site);
        let ceiling = optional(raw.ceiling, problems, parse_rate);
        let initial = optional(raw.initial, problems, parse_rate);
        let reserve = optional(raw.reserve, problems, parse_reserve).unwrap_or(DEFAULT_RESERVE);
        if let (Some(ceiling), Some(initial)) = (ceiling, initial)
            && initial > ceiling
        {
            problems
                .at(line, format!("initial {initial} is above the ceiling {ceiling} of this link"));
        }
        let Some(from) = from else { continue };
        for to in &to {
            if *to == from {
                problems.at(
                    line,
                    format!("site \"{from}\" is linked to itself; a link joins two sites"),
                );
            }
            if let Some(first) = pairs.insert((from.clone(), to.clone()), line) {
                problems.at(
                    line,
                    format!(
                        "the link from \"{from}\" to \"{to}\" is listed already in line {first}"
                    ),
                );
            }
        }
        links.push(LinkConfig { from, to, ceiling, reserve, initial });
    }
    links
}
