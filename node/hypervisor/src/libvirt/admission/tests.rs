//! Decisions about real files in two directories, which stand for two hosts.

use std::{collections::BTreeMap, fs, os::unix::fs::symlink, path::Path, process::Command};

use super::{replicas::Earlier, *};
use crate::{
    files::{
        digests::Digests,
        provenance::{Origin, Provenance},
        sharing::Probes,
        status::stamp_at,
    },
    libvirt::needs::{
        Backend, Declared, Item,
        placement::{Occupant, Placement},
        references,
        survey::Survey,
    },
};

const VM: VmId = VmId([1; 16]);
const OTHER: VmId = VmId([2; 16]);

struct Hosts {
    top: tempfile::TempDir,
    provenance: Provenance,
    has_hidden_uses: bool,
    uses: Vec<Use>,
}

impl Hosts {
    /// The source `a` has an overlay on a base image; the destination `b` is empty.
    fn new() -> Self {
        let top = tempfile::tempdir().unwrap();
        let hosts = Self {
            provenance: Provenance::new(top.path().join("origins")),
            top,
            uses: Vec::new(),
            has_hidden_uses: false,
        };
        for host in ["a", "b"] {
            fs::create_dir(hosts.path(host)).unwrap();
        }
        fs::write(hosts.path("a/base"), [1; 4096]).unwrap();
        hosts.qemu_img("create -q -f qcow2 -F raw -b base a/top");
        hosts
    }

    fn path(&self, name: &str) -> PathBuf {
        self.top.path().canonicalize().unwrap().join(name)
    }

    fn qemu_img(&self, arguments: &str) {
        assert!(
            Command::new("qemu-img")
                .args(arguments.split(' '))
                .current_dir(&self.top)
                .status()
                .unwrap()
                .success()
        );
    }

    fn copy(&self, name: &str) {
        fs::copy(self.path("a").join(name), self.path("b").join(name)).unwrap();
    }

    fn used(&mut self, name: &str, writes: bool) {
        self.uses = vec![Use {
            vm: OTHER,
            vm_name: "mail".into(),
            path: self.path(name),
            identity: None,
            writes,
            unreadable: false,
        }];
    }

    /// For the running guest's overlay and its base: the finding's code, or else the action.
    fn decide(&self) -> Vec<String> {
        self.decide_with(|_| ())
    }

    fn decide_with(&self, change: impl Fn(&mut Item)) -> Vec<String> {
        let text = format!(
            "<domain><devices><disk><driver type='qcow2'/><source file='{}'/><target dev='vda'/></disk></devices></domain>",
            self.path("a/top").display()
        );
        let (mut survey, digests) = (Survey::default(), Digests::default());
        survey.add(references::of_domain(xml::parse(&text).unwrap().root_element(), &[]), true);
        let probe = Probes::default().get(&self.path("a")).unwrap();
        let digest = |path: &Path| {
            std::iter::repeat_with(|| digests.get(path)).find_map(Result::transpose)?.ok()
        };
        digest(&self.path("b/base"));
        for item in &mut survey.items {
            let Backend::Local(local) = &mut item.backend else { panic!("{item:?}") };
            (local.probe, local.digest) = (Some(probe.nonce()), digest(&local.resolved));
            change(item);
        }
        let manifest = Manifest {
            stopped: None,
            snapshots: None,
            ties: None,
            checkpoints: [].into(),
            vm: VM,
            name: "web".into(),
            run: Some(1),
            live_xml: Some(text),
            persistent_xml: None,
            items: survey.items,
            findings: Vec::new(),
            pools: Vec::new(),
            copy_storage: true,
            may_lose_snapshots: false,
            host_cpu: None,
            processor: None,
            libvirt_version: 0,
            addresses: Vec::new(),
            mappings: BTreeMap::new(),
            protection: None,
        };
        let directories = [self.path("b")];
        let destination = Destination {
            earlier: &Earlier::default(),
            manifest: &manifest,
            mapping: &Mapping {
                directories: [(self.path("a"), self.path("b"))].into(),
                ..Mapping::default()
            },
            allowed: &Allowed::new(&manifest, &[], &directories),
            provenance: &self.provenance,
            has_hidden_uses: self.has_hidden_uses,
            tested: Vec::new(),
            is_at_work: false,
            digests: &digests,
            arrivals: &[],
            find_uses: &|| Ok(self.uses.clone()),
            uses: OnceCell::new(),
        };
        let outcome = |item| {
            let mut findings = Vec::new();
            let action = match destination.decide(item, &mut findings) {
                Action::Shared => "shared",
                Action::Identical(_) => "identical",
                Action::Copy(Placement { occupant: Some(Occupant { own: true, .. }), .. }) => {
                    "replace"
                }
                Action::Copy(_) => "copy",
                Action::Restore(_) | Action::Unneeded => "at home",
                Action::Comparing | Action::Blocked => "undecided",
            };
            findings.pop().map_or(action.into(), |finding| finding.code)
        };
        manifest.items.iter().map(outcome).collect()
    }
}

#[test]
fn the_same_directory_is_shared_whatever_the_policy_says() {
    let hosts = Hosts::new();
    assert_eq!(hosts.decide(), ["copy", "copy"]);
    fs::remove_dir(hosts.path("b")).unwrap();
    symlink("a", hosts.path("b")).unwrap();
    assert_eq!(hosts.decide(), ["shared", "shared"]);
    assert_eq!(
        hosts.decide_with(|item| item.declared = Some(Declared::Copy)),
        ["shared", "shared"]
    );
}

#[test]
fn an_equal_file_is_not_shared_and_without_a_probe_it_blocks() {
    let hosts = Hosts::new();
    hosts.copy("top");
    hosts.copy("base");
    assert_eq!(hosts.decide(), ["file-kept", "identical"]);
    let no_probe = |item: &mut Item| {
        if let Backend::Local(local) = &mut item.backend {
            local.probe = None
        }
    };
    assert_eq!(hosts.decide_with(no_probe), ["sharing-unknown", "identical"]);
}

#[test]
fn only_the_unchanged_earlier_copy_of_the_same_vm_is_replaced() {
    let mut hosts = Hosts::new();
    let top = hosts.path("b/top");
    fs::write(&top, "earlier").unwrap();
    for (origin, expected) in [
        (Origin::LeftBy(OTHER), "file-exists"),
        (Origin::Pending { vm: VM, attempt: 1 }, "file-kept"),
        (Origin::LeftBy(VM), "replace"),
    ] {
        hosts.provenance.set(&top, stamp_at(&top).unwrap(), origin).unwrap();
        assert_eq!(hosts.decide()[0], expected);
    }
    hosts.used("b/top", false);
    assert_eq!(hosts.decide()[0], "file-in-use");
    hosts.uses.clear();
    fs::write(&top, "edited since").unwrap();
    assert_eq!(hosts.decide()[0], "file-exists");
}

#[test]
fn stored_records_that_are_unreadable_keep_an_earlier_copy() {
    let hosts = Hosts { has_hidden_uses: true, ..Hosts::new() };
    let top = hosts.path("b/top");
    fs::write(&top, "earlier").unwrap();
    hosts.provenance.set(&top, stamp_at(&top).unwrap(), Origin::LeftBy(VM)).unwrap();
    assert_eq!(hosts.decide()[0], "file-kept");
    fs::write(&lifeboat_store::list(&hosts.path("origins")).unwrap()[0], "{").unwrap();
    assert_eq!(hosts.decide(), ["record-unreadable", "copy"]);
}

#[test]
fn a_base_image_must_be_equal_and_not_another_vms_disk() {
    let mut hosts = Hosts::new();
    fs::write(hosts.path("b/base"), [2; 4096]).unwrap();
    assert_eq!(hosts.decide()[1], "file-exists");
    hosts.copy("base");
    for (writes, expected) in [(false, "identical"), (true, "file-in-use")] {
        hosts.used("b/base", writes);
        assert_eq!(hosts.decide()[1], expected);
    }
}

#[test]
fn the_backing_file_of_a_detached_image_stays() {
    let hosts = Hosts::new();
    hosts.qemu_img("create -q -f qcow2 b/top 4096");
    hosts.qemu_img("create -q -f qcow2 -F qcow2 -b top b/detached");
    assert_eq!(hosts.decide()[0], "file-in-use");
    let top = hosts.path("b/top");
    hosts.provenance.set(&top, stamp_at(&top).unwrap(), Origin::LeftBy(VM)).unwrap();
    assert_eq!(hosts.decide()[0], "file-in-use");
}

#[test]
fn a_link_does_not_lead_out_of_the_allowed_directories() {
    let hosts = Hosts::new();
    hosts.qemu_img("create -q -f qcow2 outside 4096");
    symlink("../outside", hosts.path("b/top")).unwrap();
    symlink("../missing", hosts.path("b/base")).unwrap();
    assert_eq!(hosts.decide(), ["path-not-allowed", "path-not-allowed"]);
}

#[test]
fn internal_snapshots_block_only_a_live_copy() {
    let hosts = Hosts::new();
    hosts.qemu_img("snapshot -c before a/top");
    assert_eq!(hosts.decide()[0], "snapshots-lost");
    assert_eq!(hosts.decide_with(|item| item.changing = false)[0], "copy");
}
