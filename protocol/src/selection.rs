//! Which VMs a partial evacuation moves.

use alloc::{
    string::{String, ToString},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use crate::{
    ids::{EvacuationId, NodeId, VmId},
    vm::Vm,
};

/// The VMs that an evacuation moves. The default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Selection {
    /// Every VM. The hosts are drained: they accept no VMs until the evacuation is cancelled.
    #[default]
    All,
    /// The VMs that match patterns.
    Matching(Patterns),
    /// The VMs that these evacuations moved. Each returns to the host that it left, if it can.
    MovedBy(Vec<EvacuationId>),
    /// These VMs, each with the host that it returns to, if it can. Hosts before wire version 14 cannot read it.
    Returning(Vec<(VmId, NodeId)>),
}

/// Patterns in which `*` stands for any text and `?` for any character.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Patterns {
    /// Names or whole UUIDs. Without these and without groups, every VM is selected.
    pub vms: Vec<String>,
    /// Groups, whose members are selected in addition.
    pub groups: Vec<String>,
    /// Names or whole UUIDs that are left out in any case.
    pub exclude: Vec<String>,
}

impl Selection {
    /// Most bytes of all patterns together. A selection must fit into one message.
    pub const LONGEST: usize = 16 * 1024;

    /// Most VMs of a [`Self::Returning`] that [fits](Self::fits).
    pub const MOST_RETURNING: usize = 600;

    /// Whether it is that of a restore.
    pub fn returns(&self) -> bool {
        matches!(self, Self::MovedBy(_) | Self::Returning(_))
    }

    /// The VMs that match these [`Patterns`]; all if there are none.
    pub fn matching(vms: Vec<String>, groups: Vec<String>, exclude: Vec<String>) -> Self {
        let patterns = Patterns { vms, groups, exclude };
        if patterns == Patterns::default() { Self::All } else { Self::Matching(patterns) }
    }

    /// Whether it is within [`Self::LONGEST`].
    pub fn fits(&self) -> bool {
        crate::wire::encode(self).len() <= Self::LONGEST
    }
}

impl Patterns {
    /// Whether a pattern of [`Self::vms`] or [`Self::exclude`] matches a VM.
    pub fn names(pattern: &str, vm: &Vm) -> bool {
        const UUID_LENGTH: usize = 36;
        matches(pattern, &vm.name)
            || pattern.len() == UUID_LENGTH && pattern.eq_ignore_ascii_case(&vm.id.to_string())
    }

    /// Whether a pattern matches a name.
    pub fn matches(pattern: &str, name: &str) -> bool {
        matches(pattern, name)
    }

    /// Whether a pattern of [`Self::groups`] matches a VM.
    pub fn names_group(pattern: &str, vm: &Vm) -> bool {
        vm.policy.group.as_ref().is_some_and(|group| matches(pattern, group))
    }

    pub(crate) fn select(&self, vm: &Vm) -> bool {
        let is_named = self.vms.is_empty() && self.groups.is_empty()
            || self.vms.iter().any(|pattern| Self::names(pattern, vm))
            || self.groups.iter().any(|pattern| Self::names_group(pattern, vm));
        is_named && !self.exclude.iter().any(|pattern| Self::names(pattern, vm))
    }
}

/// Only the last `*` is ever retried, so the time is at most the product of both lengths.
fn matches(pattern: &str, text: &str) -> bool {
    let (mut pattern, mut text) = (pattern.chars(), text.chars());
    let mut retry = None;
    loop {
        match pattern.next() {
            Some('*') => retry = Some((pattern.clone(), text.clone())),
            wanted => match (wanted, text.next()) {
                (None, None) => return true,
                (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {}
                _ => {
                    let Some((after_star, skipped)) = &mut retry else { return false };
                    if skipped.next().is_none() {
                        return false;
                    }
                    (pattern, text) = (after_star.clone(), skipped.clone());
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::sample;

    #[test]
    fn a_return_keeps_its_bytes_and_fits() {
        let returning =
            |host, count| Selection::Returning([(VmId([7; 16]), NodeId(host))].repeat(count));
        assert!(
            crate::wire::encode(&returning(9, 1))
                .ends_with(&[&[3, 1][..], &[7; 16], &[9]].concat())
        );
        assert!(returning(!0, Selection::MOST_RETURNING).fits());
    }

    #[test]
    fn stars_and_question_marks() {
        for (pattern, text) in
            [("*", ""), ("web*", "web"), ("*-db-*", "a-db-db-1"), ("w?b", "wéb"), ("*ab", "aab")]
        {
            assert!(matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in
            [("web", "web1"), ("?", ""), ("*b", "bba"), ("Web", "web"), ("", "a")]
        {
            assert!(!matches(pattern, text), "{pattern} {text}");
        }
    }

    #[test]
    fn names_and_groups_add_up_and_exclusions_win() {
        let mut vm = sample();
        vm.policy.group = Some("shop".into());
        let uuid = vm.id.to_string();
        let selects = |lists: [&[&str]; 3]| {
            let [vms, groups, exclude] =
                lists.map(|list| list.iter().map(ToString::to_string).collect());
            Patterns { vms, groups, exclude }.select(&vm)
        };
        assert!(selects([&["db"], &["sh*"], &[]]));
        assert!(selects([&[&uuid], &[], &[]]));
        assert!(selects([&[], &[], &["db"]]));
        assert!(!selects([&["db"], &[], &[]]));
        assert!(!selects([&["web"], &["shop"], &["w*"]]));
    }
}
