//! A journal leads to the same state in whatever order it is read, and to that of the daemon that wrote it.

use lifeboat_protocol::Node;

use super::{Check, Checks};
use crate::r#virtual::journal::Journal;

type Pairs = [(Vec<u8>, Vec<u8>)];

/// What a node took from its journal.
fn taken(node: &Node) -> String {
    let departures: Vec<_> = node.departures().all().collect();
    let arrivals: Vec<_> = node.arrivals().all().collect();
    let settled: Vec<_> = node.arrivals().settled().collect();
    format!("{departures:?} {arrivals:?} {settled:?}")
}

impl Checks {
    /// A daemon has died with nothing left to write: the journal has to say of each move what the daemon went by.
    pub(crate) fn journaled(&mut self, now: u64, name: &str, node: &Node, journal: &Journal) {
        for (key, value) in node.moves_as_written() {
            let what = match journal.get(&key) {
                Some(written) if written == value => continue,
                Some(_) => "disagrees with the daemon about a migration",
                None => "lacks a migration that the daemon started",
            };
            self.object(Check::Replay, now, format!("{name}: the journal {what}"));
        }
    }

    /// A daemon has read its journal; `make` makes one more from the same journal.
    pub(crate) fn replayed(
        &mut self,
        now: u64,
        name: &str,
        node: &Node,
        journal: &Pairs,
        make: impl Fn(&Pairs) -> Node,
    ) {
        let backwards: Vec<_> = journal.iter().rev().cloned().collect();
        if taken(node) != taken(&make(&backwards)) {
            let what = format!("{name}: the journal restores differently in reverse order");
            self.object(Check::Replay, now, what);
        }
    }
}
