//! Hashes that tell whether two runs, or two builds, behaved alike.
//!
//! They cover what crosses a node's interface and never its internal state, so a refactoring keeps them. Sampled views
//! and the text of notices have a hash of their own, so rewording keeps the other one. Text inside a message or a journal record counts as
//! behaviour: other daemons read it, and its length takes time on a link.

use std::hash::{Hash, Hasher};

use lifeboat_protocol::{Instant, Node, Output, codes::Code, output::Notice};
use xxhash_rust::xxh3::Xxh3Default;

/// The hashes of one run.
#[derive(Default)]
pub(crate) struct TraceHash {
    behaviour: Xxh3Default,
    prose: Xxh3Default,
}

impl TraceHash {
    /// Adds an event, encoded by the caller.
    pub(crate) fn event(&mut self, encoded: &[u8]) {
        self.behaviour.write(encoded);
    }

    /// Adds a daemon's output with all its arguments, which include the bytes of messages and journal records.
    pub(crate) fn output(&mut self, host: usize, output: &Output) {
        host.hash(&mut self.behaviour);
        match output {
            Output::Notice(Notice { kind, vm, evacuation, text }) => {
                // By name: a new code must not renumber the others.
                (kind, vm, evacuation, Code::of(text).map(Code::name)).hash(&mut self.behaviour);
                text.hash(&mut self.prose);
            }
            other => other.hash(&mut self.behaviour),
        }
    }

    /// Adds what a daemon shows to operators. Views contain messages, so they count as prose.
    pub(crate) fn views(&mut self, node: &Node, now: Instant) {
        (node.nodes_view(now), node.links_view(now)).hash(&mut self.prose);
        (node.vms_view(now), node.evacuations_view(now)).hash(&mut self.prose);
    }

    pub(crate) fn behaviour(&self) -> u64 {
        self.behaviour.digest()
    }

    pub(crate) fn prose(&self) -> u64 {
        self.prose.digest()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use lifeboat_protocol::{LinkId, journal::Change, output::NoticeKind, units::BytesPerSec};

    use super::*;

    fn hashes(host: usize, output: Output) -> (u64, u64) {
        let mut hash = TraceHash::default();
        hash.output(host, &output);
        (hash.behaviour(), hash.prose())
    }

    fn notice(kind: NoticeKind, text: &str) -> Output {
        Output::Notice(Notice { kind, vm: None, evacuation: None, text: text.into() })
    }

    #[test]
    fn every_difference_in_behaviour_changes_the_hash() {
        let grant = |rate, until| Output::Grant {
            link: LinkId(1),
            rate: BytesPerSec(rate),
            until: Instant(until),
        };
        let write =
            |value| Output::Persist { sequence: 1, changes: vec![Change { key: vec![1], value }] };
        let all = [
            (0, grant(1, 1)),
            (1, grant(1, 1)),
            (0, grant(2, 1)),
            (0, grant(1, 2)),
            (0, write(None)),
            (0, write(Some(vec![1]))),
            (0, write(Some(vec![2]))),
            (0, notice(NoticeKind::Failed, "no [host-alive]")),
            (0, notice(NoticeKind::Failed, "no [no-memory]")),
            (0, notice(NoticeKind::Alarm, "no [no-memory]")),
        ];
        let count = all.len();
        let distinct = BTreeSet::from(all.map(|(host, output)| hashes(host, output).0));
        assert_eq!(distinct.len(), count);
    }

    #[test]
    fn rewording_a_notice_changes_only_the_prose_hash() {
        let [old, new] = ["full [no-memory]", "out of memory [no-memory]"]
            .map(|text| hashes(0, notice(NoticeKind::Failed, text)));
        assert_eq!(old.0, new.0);
        assert_ne!(old.1, new.1);
    }
}
