//! The allow-list for what other hosts define on this one.
//!
//! `definition` finds what a definition asks for, and `paths` decides about its files. An [`Inspector`] applies both
//! to the source's offer, and again to the very text that libvirt is given. `filter` does that for live migrations.
//!
//! Invariants:
//! - an unknown device, top-level element or path is refused;
//! - a definition's name and UUID are checked even where the allow-list is not enforced.

mod definition;
pub(super) mod filter;
mod paths;
pub(super) mod permit;
pub(super) mod rpc;
#[cfg(test)]
mod tests;

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roxmltree::Node;
use serde::{Deserialize, Serialize};
use virt::connect::Connect;

use self::definition::Demand;
use crate::{
    VmId,
    confinement::Confinement,
    files::{paths::resolve, provenance::Origin},
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        disks::retired,
        host::Host,
        needs::{pools::Pool, residents::Use, ties::Ties, wiring},
    },
    preflight::Finding,
};

/// Checks the definitions of one VM.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Inspector {
    vm: VmId,
    name: String,
    rules: Confinement,
    pools: Vec<Pool>,
    /// Storage outside the pools.
    directories: Vec<PathBuf>,
    /// The files of other VMs, with all links followed.
    taken: BTreeMap<PathBuf, Taken>,
    /// The fingerprints of the disks and interfaces that the VM had when it left this host.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    own: BTreeSet<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Taken {
    by: String,
    may_read: bool,
}

/// Whether the VM's files are on this host yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Offered,
    Arrived,
}

impl Inspector {
    /// `uses` is called only if the allow-list is enforced.
    pub(crate) fn new(
        host: &Host,
        connection: &Connect,
        (vm, name): (VmId, &str),
        pools: &[Pool],
        uses: impl FnOnce() -> Result<Vec<Use>, Failure>,
    ) -> Result<Self, Failure> {
        let settings = host.settings();
        let mut rules = settings.confinement.clone();
        let offered = host.emulators.get(connection)?;
        rules
            .emulators
            .extend(BTreeSet::from_iter(offered.emulators.iter().map(|it| it.path.clone())));
        let (pools, excluded): (Vec<Pool>, Vec<Pool>) = pools
            .iter()
            .cloned()
            .partition(|pool| rules.pools.as_ref().is_none_or(|only| only.contains(&pool.name)));
        let mut directories = settings.directories.clone();
        directories.retain(|it| excluded.iter().all(|pool| pool.directory.as_ref() != Some(it)));
        let mut taken = BTreeMap::new();
        let own_disks = LazyCell::new(|| retired::disks(&host.config.definitions, vm, &pools));
        let has_read = LazyCell::new(|| host.images_read_by(vm));
        for one in rules.enforce.then(uses).transpose()?.into_iter().flatten() {
            // A template and its overlays may arrive in any order. An unchanged copy holds nothing that a peer has not seen.
            let is_copy = matches!(
                host.records.provenance.get(&one.path),
                Ok(Some(Origin::CopyOf { .. } | Origin::LeftBy(_)))
            ) || !one.writes && own_disks.contains(&one.path);
            if !is_copy || rules.min_retention.is_some() && host.records.replicas.contains(one.vm) {
                let may_read = !one.writes || has_read.contains(&one.path);
                let entry = taken
                    .entry(one.path)
                    .or_insert(Taken { by: format!("VM {}", one.vm_name), may_read: true });
                entry.may_read &= may_read;
            }
        }
        Ok(Self { vm, name: name.into(), rules, pools, directories, taken, own: BTreeSet::new() })
    }

    /// Also allows exactly the volumes and ports, and the directories and logs, that the VM had on this host.
    pub(crate) fn allow(mut self, ties: &Ties) -> Result<Self, Failure> {
        for wiring in ties.wirings().values() {
            self.own.insert(wiring::fingerprint(xml::parse(&wiring.to_xml())?.root_element()));
        }
        self.directories.extend(ties.directories.keys().cloned());
        self.rules.paths.extend(ties.logs.iter().cloned());
        Ok(self)
    }

    pub(crate) fn enforces(&self) -> bool {
        self.rules.enforce
    }

    /// What is outside the allow-list in a domain or snapshot whose files are yet to come.
    pub(crate) fn review(&self, text: &str) -> Result<Vec<Finding>, Failure> {
        Ok(self.findings(xml::parse(text)?.root_element(), Stage::Offered))
    }

    /// Call it with the text that libvirt will be given, once the files are in place.
    pub(crate) fn admit(&self, text: &str) -> Result<(), Failure> {
        self.admit_node(xml::parse(text)?.root_element())
    }

    /// Call it before libvirt parses a definition, since it runs the emulator to learn its capabilities.
    pub(crate) fn admit_emulator(&self, text: &str) -> Result<(), Failure> {
        let demands = definition::demands(xml::parse(text)?.root_element(), self, Stage::Offered);
        let emulators = demands.iter().filter(|it| matches!(it, Demand::Emulator(_)));
        Failure::unless_clear(emulators.filter_map(|it| self.check(it, Stage::Offered).err()))
    }

    fn admit_node<'a>(&self, root: Node<'a, 'a>) -> Result<(), Failure> {
        // libvirt's parser obeys an encoding in the XML declaration, and would then see another document.
        let input = root.document().input_text();
        if input.trim_start_matches('\u{feff}').starts_with("<?") {
            return Err(Failure::Refused("a definition must not have an XML declaration".into()));
        }
        let is = |name: &str, fits: &dyn Fn(&str) -> bool| matches!(root.all(name)[..], [one] if one.tag_name().namespace().is_none() && fits(&definition::text(one)));
        let is_own =
            is("uuid", &|it| it.parse() == Ok(self.vm)) && is("name", &|it| it == self.name);
        // libvirt itself compares a snapshot's UUID.
        if !is_own && !root.has_tag_name("domainsnapshot") {
            return Err(Failure::Refused(format!(
                "the definition is not that of {} ({})",
                self.name, self.vm
            )));
        }
        if !self.enforces() {
            return Ok(());
        }
        Failure::unless_clear(self.findings(root, Stage::Arrived))?;
        // An external snapshot's memory file has a definition of its own.
        let saves =
            root.all("memory").into_iter().filter_map(|it| it.attribute("file")).map(Path::new);
        for save in saves.filter(|it| it.exists()) {
            Failure::unless_clear(
                self.review(&crate::files::save::definition(save)?)?
                    .into_iter()
                    .filter(|it| it.code == "not-allowed"),
            )?;
        }
        Ok(())
    }

    fn findings<'a>(&self, root: Node<'a, 'a>, stage: Stage) -> Vec<Finding> {
        let demands = definition::demands(root, self, stage);
        let mut seen = BTreeSet::new();
        let found = demands.iter().filter_map(|demand| self.check(demand, stage).err());
        found.filter(|it| seen.insert(it.problem.clone())).collect()
    }

    fn check(&self, demand: &Demand, stage: Stage) -> Result<(), Finding> {
        let rules = &self.rules;
        let (is_allowed, what, key, name) = match demand {
            Demand::Path(path, purpose) => return paths::check(self, path, purpose, stage),
            Demand::Feature(name) => (rules.features.contains(name), "feature", "features", name),
            Demand::Network(name) => (
                rules.networks.as_ref().is_none_or(|only| only.contains(name)),
                "network",
                "networks",
                name,
            ),
            Demand::Emulator(name) => {
                let program = resolve(Path::new(name)).ok();
                let is_known = program.is_some()
                    && rules.emulators.iter().any(|it| resolve(it).ok() == program);
                (is_known, "emulator", "emulators", name)
            }
        };
        let problem = format!("the {what} {name} is not on the destination's allow-list");
        let fix = format!("remove it from the VM, or add {name:?} to [confine] {key} there");
        if is_allowed { Ok(()) } else { Err(Finding::blocker("not-allowed", problem, fix)) }
    }
}

pub(crate) use self::paths::{check_backing, check_offered};
