//! What the protocol knew about the hosts and their VMs when a request came.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_hypervisor::VmId;
use lifeboat_protocol::{
    Node,
    membership::Liveness,
    ownership::OwnerView,
    view::{NodeView, VmView},
};

use crate::{
    drivers::{clock, hypervisor::convert},
    legible,
};

#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) me: String,
    /// By name.
    pub(crate) hosts: Vec<NodeView>,
    pub(crate) vms: Vec<VmView>,
    pub(crate) owners: BTreeMap<VmId, OwnerView>,
    /// The names and sites of removed hosts.
    pub(crate) former: Vec<(String, String)>,
    /// The unreachable hosts that were empty, and have switched off.
    pub(crate) switched_off: BTreeSet<String>,
}

pub(crate) fn is_reachable(host: &NodeView) -> bool {
    matches!(host.liveness, Liveness::Alive | Liveness::Suspected)
}

/// The hosts that are known to keep no ownership records. Only a host of release 0.3.0 can pass that on.
pub(crate) fn older(node: &Node) -> BTreeSet<String> {
    let older =
        node.directory().nodes().filter(|(host, _)| node.tracks_owners(*host) == Some(false));
    older.map(|(_, host)| host.name.clone()).collect()
}

impl Snapshot {
    /// Tells VMs of one name apart. One may have been deleted, and have only its replica left.
    pub(crate) fn ambiguity(&self, name: &str, vms: impl IntoIterator<Item = VmId>) -> String {
        let describe = |vm| {
            let listed = self.vms.iter().find(|it| it.vm.vm.id == convert::vm_id(vm));
            format!("{vm} (on {})", listed.map_or("no host", |it| &it.host))
        };
        format!(
            "several VMs are named {name}; give the UUID: {}",
            Vec::from_iter(vms.into_iter().map(describe)).join(", ")
        )
    }

    pub(crate) fn of(node: &Node, with_vms: bool, former: Vec<(String, String)>) -> Self {
        let mut hosts = node.nodes_view(clock::now());
        hosts.sort_by(|one, other| one.name.cmp(&other.name));
        let vms = if with_vms { node.vms_view(clock::now()) } else { Vec::new() };
        let owners = with_vms.then(|| node.owners_view()).into_iter().flatten();
        let owners = owners.map(|view| (convert::hypervisor_id(view.vm), view)).collect();
        let off = hosts.iter().filter(|it| node.is_absent(clock::now(), it.id));
        let switched_off = off.map(|it| it.name.clone()).collect();
        Self { me: node.directory().name(node.id()), hosts, vms, owners, former, switched_off }
    }

    /// As it would be after the loss of these hosts.
    pub(crate) fn without(&self, lost: &BTreeSet<&str>) -> Self {
        let mut after = self.clone();
        after
            .hosts
            .iter_mut()
            .filter(|it| lost.contains(&*it.name))
            .for_each(|it| it.liveness = Liveness::Dead);
        after.vms.iter_mut().filter(|it| lost.contains(&*it.host)).for_each(|it| it.heard = false);
        after
    }

    pub(crate) fn reachable(&self) -> impl Iterator<Item = &NodeView> {
        self.hosts.iter().filter(|host| is_reachable(host))
    }

    /// The names of the unreachable members.
    pub(crate) fn silent(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().filter(|host| !is_reachable(host)).map(|host| &host.name)
    }

    pub(crate) fn host(&self, name: &str) -> Option<&NodeView> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// The hosts that names of sites and hosts stand for.
    pub(crate) fn named(&self, names: &[String]) -> Result<BTreeSet<&str>, String> {
        let mut all = BTreeSet::new();
        for name in names {
            let mut hosts =
                self.hosts.iter().filter(|it| it.site == *name || it.name == *name).peekable();
            if hosts.peek().is_none() {
                let name = legible::name(name);
                return Err(format!(
                    "there is no site or host {name}; `lifeboat status` lists them"
                ));
            }
            all.extend(hosts.map(|host| host.name.as_str()));
        }
        Ok(all)
    }
}

/// Whether an operator's word names a VM.
pub(crate) fn is_named(word: &str, id: impl ToString, name: &str) -> bool {
    word == name || word.eq_ignore_ascii_case(&id.to_string())
}
