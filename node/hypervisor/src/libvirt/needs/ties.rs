//! What ties a VM to its host and site: its manager, its volumes, its switch ports and its directories.
//!
//! Elsewhere, a VM runs without them as a plain libvirt domain, with a [`Mark`] that names its *home*. That host has
//! recorded the ties, and gives them back when the VM returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::PathBuf,
};

use quick_xml::escape::escape;
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use super::{
    volumes::Volume,
    wiring::{Wiring, Wirings},
};
use crate::libvirt::api::xml::{self, Query};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ties {
    /// Where the VM is now.
    pub(crate) at: Mark,
    /// Set unless it is on its home host. At another site, it has only `directories` of the rest.
    pub(crate) home: Option<Mark>,
    /// For people.
    pub(crate) manager: Option<String>,
    pub(crate) is_transient: bool,
    pub(crate) volumes: Vec<Volume>,
    /// Whether its manifest has files in place of the volumes.
    pub(crate) is_on_files: bool,
    pub(crate) ports: Vec<Port>,
    /// The directories of its other files, each with whether it is on storage that fails with the site.
    pub(crate) directories: BTreeMap<PathBuf, bool>,
    /// The console logs of a managed VM.
    pub(crate) logs: BTreeSet<PathBuf>,
    /// Whether its policy lets a return overwrite its volumes without keeping their contents.
    pub(crate) may_lose_home_writes: bool,
}

/// A host, as the metadata of a domain names it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) site: String,
    pub(crate) host: String,
}

/// An interface whose connection needs more than a bridge of the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Port {
    pub(crate) mac: String,
    pub(crate) wiring: Wiring,
    /// Its device on the host.
    pub(crate) device: Option<String>,
    /// Whether libvirt leaves it to another program to create that device.
    pub(crate) is_precreated: bool,
    /// Those that its manager has given it.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) plug: Plug,
}

/// What a port was last seen to be plugged into.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Plug {
    pub(crate) bridge: Option<String>,
    pub(crate) is_open_vswitch: bool,
    /// The `external_ids` by which Neutron and OVN know it.
    pub(crate) identity: BTreeMap<String, String>,
    pub(crate) vlan: Option<u16>,
    /// The UUID of its Neutron network. `vlan` then has a meaning only on its host, and only until a reboot.
    pub(crate) network: Option<String>,
    /// Whether the host has flows or packet filter rules for it.
    pub(crate) has_firewall: bool,
}

impl Ties {
    /// Whether it is at another site than its home.
    pub(crate) fn is_away(&self) -> bool {
        self.home.as_ref().is_some_and(|it| it.site != self.at.site)
    }

    /// What it is marked with when it leaves this host.
    pub(crate) fn mark(&self) -> &Mark {
        self.home.as_ref().unwrap_or(&self.at)
    }

    /// Whether a return has anything to give back.
    pub(crate) fn any(&self) -> bool {
        !self.is_away()
            && (self.manager.is_some()
                || self.is_transient
                || !self.volumes.is_empty()
                || !self.ports.is_empty()
                || !self.directories.is_empty())
    }

    /// Those of its volumes and ports.
    pub(crate) fn wirings(&self) -> Wirings {
        let disks = self.volumes.iter().map(|it| (it.target.clone(), it.wiring.clone()));
        disks.chain(self.ports.iter().map(|it| (it.mac.clone(), it.wiring.clone()))).collect()
    }
}

impl Port {
    /// Whether another program than libvirt plugs it in.
    pub(crate) fn is_tap(&self) -> bool {
        self.wiring.kind == "ethernet"
    }
}

impl Mark {
    pub(crate) const NAMESPACE: &str = "urn:lifeboat:home:1";

    pub(crate) fn of<'a>(domain: Node<'a, 'a>) -> Option<Self> {
        let mut all = domain.all("metadata/home").into_iter();
        let mark = all.find(|it| it.tag_name().namespace() == Some(Self::NAMESPACE))?;
        Some(Self { site: mark.attribute("site")?.into(), host: mark.attribute("host")?.into() })
    }

    pub(crate) fn in_text(definition: &str) -> Option<Self> {
        Self::of(xml::parse(definition).ok()?.root_element())
    }

    pub(crate) fn to_xml(&self) -> String {
        format!(
            "<lifeboat-home:home xmlns:lifeboat-home='{}' site='{}' host='{}'/>",
            Self::NAMESPACE,
            escape(&self.site),
            escape(&self.host)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_mark_is_read_and_names_stay_text() {
        let read =
            |mark: &str| Mark::in_text(&format!("<domain><metadata>{mark}</metadata></domain>"));
        let stored = r#"<h:home xmlns:h="urn:lifeboat:home:1" site="a" host="a1"/>"#;
        assert_eq!(read(stored), Some(Mark { site: "a".into(), host: "a1".into() }));
        let odd = Mark { site: "'/><x".into(), host: "&".into() };
        assert_eq!(read(&odd.to_xml()), Some(odd));
    }
}
