//! The storage part of a VM's policy.
//!
//! ```xml
//! <policy accept-loss="snapshots checkpoints managed-save"><disk target="vdb" storage="shared"/></policy>
//! ```

use std::collections::BTreeMap;

use quick_xml::escape::escape;
use roxmltree::Node;

use super::{Declared, Manifest};
use crate::{
    guests::Service,
    libvirt::api::{
        domain_xml::NAMESPACE,
        xml::{self, Query},
    },
    policy::Replication,
};

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StoragePolicy {
    pub(crate) may_lose_snapshots: bool,
    pub(crate) may_lose_checkpoints: bool,
    pub(crate) may_lose_managed_save: bool,
    pub(crate) may_lose_home_writes: bool,
    /// By the disk's target.
    pub(crate) disks: BTreeMap<String, Declared>,
}

impl StoragePolicy {
    /// Adds what one definition says.
    pub(crate) fn read<'a>(&mut self, domain: Node<'a, 'a>) -> Result<(), String> {
        let is_ours =
            |node: &Node<'_, '_>| node.tag_name().namespace() == Some("urn:lifeboat:domain:1");
        let Some(policy) = domain.all("metadata/policy").into_iter().find(is_ours) else {
            return Ok(());
        };
        for word in policy.attribute("accept-loss").unwrap_or_default().split([' ', ',']) {
            match word {
                "" => {}
                "snapshots" => self.may_lose_snapshots = true,
                "checkpoints" => self.may_lose_checkpoints = true,
                "managed-save" => self.may_lose_managed_save = true,
                "home-writes" => self.may_lose_home_writes = true,
                _ => {
                    return Err(format!(
                        "accept-loss takes snapshots, checkpoints, managed-save and home-writes, not {word:?}"
                    ));
                }
            }
        }
        for disk in policy.all("disk") {
            let (target, declared) = match (disk.attribute("target"), disk.attribute("storage")) {
                (Some(target), Some("shared")) => (target, Declared::Shared),
                (Some(target), Some("copy")) => (target, Declared::Copy),
                _ => {
                    return Err(
                        "<disk> needs a target, and storage='shared' or storage='copy'".into()
                    );
                }
            };
            self.disks.entry(target.into()).or_insert(declared);
        }
        Ok(())
    }
}

/// The replication policy of a VM's first definition.
pub(crate) fn replication(manifest: &Manifest) -> Replication {
    replication_in(manifest.definitions().next().unwrap_or_default())
}

pub(crate) fn replication_in(definition: &str) -> Replication {
    Replication::read(attributes(definition)).0
}

pub(crate) fn deduplicates(manifest: &Manifest) -> bool {
    attributes(manifest.definitions().next().unwrap_or_default())(crate::policy::DEDUPLICATE)
        .is_none_or(|it| it == "yes")
}

pub(crate) fn service(definition: &str) -> Service {
    Service::read(attributes(definition)).0
}

/// A definition's `<policy>`, without its namespace, as libvirt takes it for the metadata.
pub(crate) fn element(definition: &str) -> Option<String> {
    fn bare<'a>(node: Node<'a, 'a>) -> String {
        let attributes =
            node.attributes().map(|it| format!(" {}='{}'", it.name(), escape(it.value())));
        let children = node.children().filter(Node::is_element).map(bare);
        format!(
            "<{0}{1}>{2}</{0}>",
            node.tag_name().name(),
            String::from_iter(attributes),
            String::from_iter(children)
        )
    }
    let document = xml::parse(definition).ok()?;
    let mut policies = document.root_element().all("metadata/policy").into_iter();
    policies.find(|it| it.tag_name().namespace() == Some(NAMESPACE)).map(bare)
}

/// Gives the attributes of a definition's policy by their JSON keys.
fn attributes(definition: &str) -> impl Fn(&str) -> Option<String> {
    let document = xml::parse(definition).ok();
    move |key| {
        let policies = document.as_ref()?.root_element().all("metadata/policy");
        let policy =
            policies.into_iter().find(|it| it.tag_name().namespace() == Some(NAMESPACE))?;
        policy.attribute(&*key.replace('_', "-")).map(String::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(rest: &str) -> Result<StoragePolicy, String> {
        let xml = format!(
            "<domain><metadata><l:policy xmlns:l='urn:lifeboat:domain:1' {rest}</l:policy></metadata></domain>"
        );
        let mut policy = StoragePolicy::default();
        policy.read(roxmltree::Document::parse(&xml).unwrap().root_element()).map(|()| policy)
    }

    #[test]
    fn only_what_is_spelt_out_is_accepted() {
        let policy =
            read("accept-loss='snapshots, checkpoints'><l:disk target='vdb' storage='copy'/>")
                .unwrap();
        assert!(
            policy.may_lose_snapshots
                && policy.may_lose_checkpoints
                && !policy.may_lose_managed_save
        );
        assert_eq!(policy.disks["vdb"], Declared::Copy);
        assert!(read("accept-loss='all'>").is_err());
        assert!(read("><disk target='vdb' storage='yes'/>").is_err());
    }
}
