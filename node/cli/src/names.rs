//! The one rule by which every command selects VMs.
//!
//! A word is, in this order: a UUID or libvirt's name, the name that a manager gives a VM, or a pattern with `*` and `?`.
//! A pattern stands for the VMs that it matches among those that the command can act on, and must match one. The daemon's
//! requests take only libvirt's names and UUIDs, and explain for themselves why a named VM cannot be acted on.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::selection::Patterns;
use tokio::time::{Instant, sleep};

use super::{connect::Daemon, failure::Failure};
use crate::{
    api::{
        Request, Status, VmInfo,
        owners::{OwnerRequest, Owners, VmName},
        replicas::{ReplicaRequest, Replicas},
    },
    legible,
};

const PATIENCE: Duration = Duration::from_secs(5);
/// How long a VM that libvirt has just defined may be missing from the list: its host's next look, and the gossip.
const LISTED_WITHIN: Duration = Duration::from_secs(4);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// The VMs that a command can act on.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Among<'a> {
    /// Also those of which only a replica, a definition or an owner is left.
    All,
    /// Those that `lifeboat vms` lists.
    Listed,
    /// Those that have a replica, and are at one of these sites or hosts, if any are given.
    Protected(&'a [String]),
    /// Those that are, or last were, at one of these sites or hosts.
    At(&'a [String]),
    /// Those with one of these names or UUIDs, and how to call them in an error.
    These(&'a [String], &'a str),
}

/// A VM that some host knows of.
#[derive(Debug, Clone, Default)]
struct Known {
    id: String,
    name: String,
    manager_name: Option<String>,
    /// Its hosts and their sites.
    places: Vec<String>,
    is_listed: bool,
    is_protected: bool,
}

impl From<VmName> for Known {
    fn from(VmName { id, name, manager_name }: VmName) -> Self {
        Self { id, name: legible::name(&name), manager_name, ..Self::default() }
    }
}

impl Among<'_> {
    fn includes(self, vm: &Known) -> bool {
        let is_at = |places: &[String]| places.iter().any(|it| vm.places.contains(it));
        match self {
            Self::All => true,
            Self::Listed => vm.is_listed,
            Self::Protected(places) => vm.is_protected && (places.is_empty() || is_at(places)),
            Self::At(places) => is_at(places),
            Self::These(words, _) => is_selected(words, &vm.id, &vm.name),
        }
    }

    fn no_match(self, pattern: &str) -> Failure {
        let what = match self {
            Self::All | Self::Listed => "VM; `lifeboat vms` lists them".into(),
            Self::Protected([]) => "VM with a replica; `lifeboat replicas` lists them".into(),
            Self::Protected(places) => {
                format!(
                    "VM of {} with a replica; `lifeboat replicas` lists them",
                    places.join(", ")
                )
            }
            Self::At(places) => {
                format!("VM of {}; `lifeboat owners` lists them", places.join(", "))
            }
            Self::These(_, what) => what.to_owned(),
        };
        Failure::Usage(legible::name(&format!("the pattern \"{pattern}\" matches no {what}")))
    }
}

pub(crate) fn is_pattern(word: &str) -> bool {
    word.contains(['*', '?'])
}

/// Whether a VM is one of those that [`select`] has given.
pub(crate) fn is_selected(words: &[String], id: &str, name: &str) -> bool {
    words.iter().any(|word| is_called(word, id, name))
}

/// Whether a VM is in a group that one of the patterns matches.
pub(crate) fn is_in_group(patterns: &[String], vm: &VmInfo) -> bool {
    vm.group.as_ref().is_some_and(|group| patterns.iter().any(|it| Patterns::matches(it, group)))
}

fn is_called(word: &str, id: &str, name: &str) -> bool {
    legible::name(word) == legible::name(name) || word.eq_ignore_ascii_case(id)
}

/// Empty if the daemon cannot tell.
pub(super) async fn all(daemon: &Daemon) -> Vec<VmName> {
    let names = daemon.call(&OwnerRequest::Names {}, PATIENCE).await;
    crate::connect::optional("or match the names that managers give their VMs", names)
}

/// Asks the other hosts only if a word is no name or UUID that this one lists.
async fn named(daemon: &Daemon, words: &[String]) -> Option<Vec<Known>> {
    if words.is_empty() {
        return None;
    }
    let listed: Vec<VmInfo> = daemon.call(&Request::Vms, PATIENCE).await.ok()?;
    let is_listed = |word: &String| listed.iter().any(|it| is_called(word, &it.id, &it.name));
    let mut known = BTreeMap::new();
    if !words.iter().all(is_listed) {
        known.extend(all(daemon).await.into_iter().map(|it| (it.id.clone(), Known::from(it))));
    }
    for VmInfo { id, name, host, .. } in listed {
        let vm = known.entry(id.clone()).or_insert_with(|| Known { id, ..Known::default() });
        (vm.name, vm.is_listed) = (name, true);
        vm.places.push(host);
    }
    Some(known.into_values().collect())
}

/// The same for a command that needs listed VMs. A script may define a VM and name it at once.
async fn named_once_listed(daemon: &Daemon, words: &[String]) -> Vec<Known> {
    let deadline = Instant::now() + LISTED_WITHIN;
    loop {
        let Some(known) = named(daemon, words).await else { return Vec::new() };
        let is_listed = |word: &String| matching(word, &known).iter().any(|it| it.is_listed);
        if words.iter().all(is_listed) || Instant::now() >= deadline {
            return known;
        }
        sleep(ASK_EVERY).await;
    }
}

/// Adds what replicas and owners say. Only they may know the VMs of a lost host.
async fn completed(daemon: &Daemon, known: Vec<Known>) -> Result<Vec<Known>, Failure> {
    fn entry<'a>(all: &'a mut BTreeMap<String, Known>, id: &str, name: &str) -> &'a mut Known {
        let new = || Known { id: id.into(), name: legible::name(name), ..Known::default() };
        all.entry(id.into()).or_insert_with(new)
    }
    let mut all = BTreeMap::from_iter(known.into_iter().map(|it| (it.id.clone(), it)));
    let replicas: Replicas = daemon.ask(&ReplicaRequest::Replicas { local: false }).await?;
    for one in replicas.replicas {
        let vm = entry(&mut all, &one.id, &one.name);
        vm.is_protected = true;
        vm.places.push(one.host);
    }
    let owners: Owners = daemon.ask(&OwnerRequest::Owners {}).await?;
    // A lost host's last list still has the VMs that have been recovered since.
    for one in owners.vms.iter().filter(|it| !it.owners.is_empty()) {
        entry(&mut all, &one.id, &one.name).places = one.hosts();
    }
    let hosts = daemon.ask::<Status>(&Request::Status).await?.hosts;
    for vm in all.values_mut() {
        let own = hosts.iter().filter(|it| vm.places.contains(&it.name));
        let sites = Vec::from_iter(own.map(|it| it.site.clone()));
        vm.places.extend(sites);
    }
    Ok(all.into_values().collect())
}

/// Replaces the operator's words by those that the daemon takes, one for each VM.
pub(crate) async fn select(
    daemon: &Daemon,
    words: &mut Vec<String>,
    among: Among<'_>,
) -> Result<(), Failure> {
    let mut known = match among {
        Among::Listed => named_once_listed(daemon, words).await,
        _ => named(daemon, words).await.unwrap_or_default(),
    };
    if words.iter().any(|word| is_pattern(word) && exact(word, &known).is_empty()) {
        known = completed(daemon, known).await?;
    }
    *words = selected(words, &known, among)?;
    Ok(())
}

/// The same for a command that acts on one VM.
pub(crate) async fn select_one(
    daemon: &Daemon,
    word: &mut String,
    among: Among<'_>,
) -> Result<(), Failure> {
    let mut words = vec![word.clone()];
    select(daemon, &mut words, among).await?;
    match &words[..] {
        [one] => {
            word.clone_from(one);
            Ok(())
        }
        _ => Err(Failure::Usage(legible::name(&format!(
            "this command takes one VM, but \"{word}\" matches {}; name one of them",
            words.join(", ")
        )))),
    }
}

/// The same for libvirt's hook, which goes by these names alone, and may have no daemon.
pub(crate) async fn select_names(
    daemon: Option<&Daemon>,
    words: &mut Vec<String>,
    names: &[String],
    what: &str,
) -> Result<(), Failure> {
    let mut known = match daemon {
        Some(daemon) => named(daemon, words).await.unwrap_or_default(),
        None => Vec::new(),
    };
    for name in names {
        if known.iter().all(|it| it.name != *name) {
            known.push(Known { id: name.clone(), name: name.clone(), ..Known::default() });
        }
    }
    let name_of = |word: String| {
        known.iter().find(|it| it.id.eq_ignore_ascii_case(&word)).map_or(word, |it| it.name.clone())
    };
    *words = selected(words, &known, Among::These(names, what))?.into_iter().map(name_of).collect();
    words.dedup();
    Ok(())
}

/// For a command that filters a list itself. `listed` gives the UUID and name of each entry.
pub(crate) fn refuse_unlisted<'a>(
    words: &[String],
    listed: impl Iterator<Item = (&'a String, &'a String)> + Clone,
    what: &str,
) -> Result<(), Failure> {
    let is_missing = |word: &&String| !listed.clone().any(|(id, name)| is_called(word, id, name));
    match words.iter().find(is_missing) {
        Some(word) => Err(Failure::Usage(legible::name(&format!("there is no VM {word} {what}")))),
        None => Ok(()),
    }
}

/// The same rule for an evacuation, which stores its patterns and also applies them to VMs that appear later. Its hosts
/// know no managers' names, and would read an exact name as a pattern. Returns the hosts that list the selected VMs.
pub(super) async fn expand(daemon: &Daemon, words: &mut Vec<String>) -> Vec<String> {
    let known = named_once_listed(daemon, words).await;
    let selected = words.iter().flat_map(|word| matching(word, &known));
    let hosts = selected.flat_map(|it| it.places.clone()).collect();
    *words = words.iter().flat_map(|it| expanded(it, &known)).collect();
    hosts
}

fn exact<'a>(word: &str, known: &'a [Known]) -> Vec<&'a Known> {
    let by_libvirt = Vec::from_iter(known.iter().filter(|it| is_called(word, &it.id, &it.name)));
    match by_libvirt.is_empty() {
        true => known.iter().filter(|it| it.manager_name.as_deref() == Some(word)).collect(),
        false => by_libvirt,
    }
}

fn matching<'a>(word: &str, known: &'a [Known]) -> Vec<&'a Known> {
    let matches = |vm: &&Known| {
        [&vm.name].into_iter().chain(&vm.manager_name).any(|name| Patterns::matches(word, name))
    };
    let exact = exact(word, known);
    if exact.is_empty() { known.iter().filter(matches).collect() } else { exact }
}

fn selected(words: &[String], known: &[Known], among: Among<'_>) -> Result<Vec<String>, Failure> {
    let mut all = Vec::new();
    for word in words {
        let meant = match exact(word, known)[..] {
            [vm, ..] if is_called(word, &vm.id, &vm.name) => vec![word.clone()],
            [vm] => vec![word_for(vm, known)],
            [] if is_pattern(word) => {
                let found = matching(word, known).into_iter().filter(|vm| among.includes(vm));
                let mut found = Vec::from_iter(found.map(|vm| word_for(vm, known)));
                found.sort();
                Some(found).filter(|it| !it.is_empty()).ok_or_else(|| among.no_match(word))?
            }
            [] => vec![word.clone()],
            ref several => {
                return Err(Failure::Usage(legible::name(&format!(
                    "{} VMs have the name {word} in their manager; give one of these instead: {}",
                    several.len(),
                    Vec::from_iter(several.iter().map(|it| word_for(it, known))).join(", ")
                ))));
            }
        };
        for word in meant {
            if !all.contains(&word) {
                all.push(word);
            }
        }
    }
    Ok(all)
}

fn expanded(word: &str, known: &[Known]) -> Vec<String> {
    let found = matching(word, known);
    let by_pattern = Vec::from_iter(known.iter().filter(|it| Patterns::matches(word, &it.name)));
    // The daemon refuses a word that matches nothing.
    let stays = found.is_empty()
        || !by_pattern.is_empty()
            && by_pattern.iter().all(|vm| found.iter().any(|it| it.id == vm.id));
    let others = found.iter().filter(|it| !stays || !Patterns::matches(word, &it.name));
    others.map(|it| it.id.clone()).chain(stays.then(|| word.into())).collect()
}

fn word_for(vm: &Known, known: &[Known]) -> String {
    let is_unique = known.iter().filter(|it| it.name == vm.name).count() == 1;
    if is_unique { vm.name.clone() } else { vm.id.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> Vec<Known> {
        let all = [
            ("1", "i-1", "web"),
            ("2", "i-2", "web"),
            ("3", "i-3", "db"),
            ("4", "wiki", "i-3"),
            ("5", "i-?", "odd"),
        ];
        Vec::from(all.map(|(id, name, other)| Known {
            id: id.into(),
            name: name.into(),
            manager_name: Some(other.into()),
            places: vec![if id == "1" { "a1" } else { "b1" }.into()],
            ..Known::default()
        }))
    }

    fn chosen(words: &str, among: Among<'_>) -> Result<String, String> {
        let words = Vec::from_iter(words.split(' ').map(String::from));
        selected(&words, &known(), among).map(|it| it.join(" ")).map_err(|it| it.to_string())
    }

    #[test]
    fn libvirts_names_come_first_and_an_ambiguous_name_is_refused() {
        for (word, meant) in [("db", "i-3"), ("i-3", "i-3"), ("unknown", "unknown"), ("i-?", "i-?")]
        {
            assert_eq!(chosen(word, Among::All).unwrap(), meant);
        }
        assert!(chosen("web", Among::All).unwrap_err().ends_with("i-1, i-2"));
    }

    #[test]
    fn a_pattern_matches_both_names_among_the_vms_of_the_command() {
        assert_eq!(chosen("w* wiki", Among::All).unwrap(), "i-1 i-2 wiki");
        assert_eq!(chosen("w*", Among::At(&["a1".into()])).unwrap(), "i-1");
        assert!(chosen("x*", Among::All).unwrap_err().contains("\"x*\" matches no VM"));
        assert!(chosen("w*", Among::Protected(&[])).unwrap_err().contains("with a replica"));
    }

    #[test]
    fn an_evacuation_keeps_a_pattern_unless_it_is_an_exact_name() {
        let known = known();
        assert_eq!(expanded("we*", &known), ["1", "2"]);
        assert_eq!(expanded("w*", &known), ["1", "2", "w*"]);
        assert_eq!(expanded("x", &known), ["x"]);
        assert_eq!(expanded("wiki", &known), ["wiki"]);
        assert_eq!(expanded("i-?", &known), ["5"]);
    }
}
