//! Lets operators name VMs as their managers do. The daemon's requests take only libvirt's names and UUIDs.

use std::time::Duration;

use lifeboat_protocol::selection::Patterns;

use super::{connect::Daemon, failure::Failure};
use crate::{
    api::{
        Request, VmInfo,
        owners::{OwnerRequest, VmName},
    },
    legible,
};

const PATIENCE: Duration = Duration::from_secs(5);

/// Empty if the daemon cannot tell.
pub(super) async fn all(daemon: &Daemon) -> Vec<VmName> {
    let names = daemon.call(&OwnerRequest::Names {}, PATIENCE).await;
    crate::connect::optional("or match the names that managers give their VMs", names)
}

/// Asks the other hosts only if a word may be a manager's name.
async fn if_needed(daemon: &Daemon, words: &[String]) -> Vec<VmName> {
    if words.is_empty() {
        return Vec::new();
    }
    let Ok(listed) = daemon.call::<Vec<VmInfo>>(&Request::Vms, PATIENCE).await else {
        return Vec::new();
    };
    let is_listed = |word: &String| {
        listed.iter().any(|it| it.name == *word || it.id.eq_ignore_ascii_case(word))
    };
    if words.iter().all(is_listed) { Vec::new() } else { all(daemon).await }
}

/// Replaces each word that only a manager calls a VM by.
pub(super) async fn resolve(daemon: &Daemon, words: &mut [String]) -> Result<(), Failure> {
    let known = if_needed(daemon, words).await;
    words.iter_mut().try_for_each(|word| resolved(word, &known).map(|it| *word = it))
}

/// Adds the VMs that a pattern matches by their managers' names.
pub(super) async fn expand(daemon: &Daemon, patterns: &mut Vec<String>) {
    let known = if_needed(daemon, patterns).await;
    *patterns = patterns.iter().flat_map(|it| expanded(it, &known)).collect();
}

fn resolved(word: &str, known: &[VmName]) -> Result<String, Failure> {
    let called = Vec::from_iter(known.iter().filter(|it| it.manager_name.as_deref() == Some(word)));
    match called[..] {
        _ if known.iter().any(|it| it.name == word) => Ok(word.into()),
        [] => Ok(word.into()),
        [one] => Ok(word_for(one, known)),
        _ => Err(Failure::Usage(legible::name(&format!(
            "{} VMs have the name {word} in their manager; give one of these instead: {}",
            called.len(),
            Vec::from_iter(called.iter().map(|it| word_for(it, known))).join(", ")
        )))),
    }
}

fn expanded(pattern: &str, known: &[VmName]) -> Vec<String> {
    let matches = |name: &str| Patterns::matches(pattern, name);
    let (by_libvirt, others): (Vec<_>, Vec<_>) = known.iter().partition(|it| matches(&it.name));
    let by_manager =
        others.into_iter().filter(|it| it.manager_name.as_deref().is_some_and(matches));
    let mut all = Vec::from_iter(by_manager.map(|it| it.id.clone()));
    // The daemon refuses a pattern that matches nothing.
    all.extend((all.is_empty() || !by_libvirt.is_empty()).then(|| pattern.into()));
    all
}

fn word_for(vm: &VmName, known: &[VmName]) -> String {
    let is_unique = known.iter().filter(|it| it.name == vm.name).count() == 1;
    if is_unique { vm.name.clone() } else { vm.id.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libvirts_names_come_first_and_an_ambiguous_name_is_refused() {
        let known =
            [("1", "i-1", "web"), ("2", "i-2", "web"), ("3", "i-3", "db"), ("4", "wiki", "i-3")]
                .map(|(id, name, other)| VmName {
                    id: id.into(),
                    name: name.into(),
                    manager_name: Some(other.into()),
                });
        for (word, meant) in [("db", "i-3"), ("i-3", "i-3"), ("unknown", "unknown")] {
            assert_eq!(resolved(word, &known).unwrap(), meant);
        }
        assert!(
            matches!(resolved("web", &known), Err(Failure::Usage(why)) if why.ends_with("i-1, i-2"))
        );
        assert_eq!(expanded("we*", &known), ["1", "2"]);
        assert_eq!(expanded("w*", &known), ["1", "2", "w*"]);
        assert_eq!(expanded("x", &known), ["x"]);
    }
}
