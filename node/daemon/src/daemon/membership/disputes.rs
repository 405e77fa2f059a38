//! The members with which this host disagrees, because one of the two wants an operator's signature for a change.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::Ledger;
use crate::config::members::{Hash, Key};
use crate::{problem, problem::Problem};

#[derive(Default)]
pub(super) struct Disputes {
    /// One change of each member that this host has ignored.
    ignored: BTreeMap<Key, Hash>,
    /// The members that have ignored a change from this host.
    ignoring: BTreeSet<Key>,
}

impl Disputes {
    /// Call it when the ledger has taken what it accepts of `offered`.
    pub(super) fn offered(&mut self, from: Key, offered: &BTreeSet<Hash>, ledger: &Ledger) {
        self.ignored.extend(offered.difference(&ledger.ids()).next().map(|id| (from, id.clone())));
    }

    pub(super) fn answered(&mut self, by: Key, has_all: bool) {
        self.ignoring.remove(&by);
        self.ignoring.extend((!has_all).then_some(by));
    }

    pub(super) fn problems(&mut self, ledger: &Ledger) -> Vec<Problem> {
        let name = |key: &Key| ledger.roster().member(*key).map(|it| it.name.as_str());
        self.ignored.retain(|key, id| name(key).is_some() && !ledger.ids().contains(id));
        let me = &ledger.local().config.name;
        let ignored = Vec::from_iter(self.ignored.keys().filter_map(name)).join(", ");
        let ignoring = Vec::from_iter(self.ignoring.iter().filter_map(name)).join(", ");
        let pairs = [(me, &ignored), (&ignoring, me)]
            .into_iter()
            .filter(|(by, of)| !by.is_empty() && !of.is_empty());
        let describe = |(by, of)| {
            problem!(
                ConfigDiffers,
                "a change of members or settings on {of} is ignored by {by}, for lack of an operator's signature; compare their operator_keys, \
             and if the change is right, run `lifeboat config approve` on {of}"
            )
        };
        pairs.map(describe).collect()
    }
}
