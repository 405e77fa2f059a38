//! The disks that a live migration was prepared for.
//!
//! Until libvirt locks the VM, an administrator can attach a disk, take a snapshot or merge images. The destination would
//! then open other images than the guest has. A check under that lock holds until the migration ends.

use std::collections::BTreeMap;

use roxmltree::Node;

use crate::libvirt::api::{
    failure::Failure,
    xml::{self, Query},
};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlannedDisks {
    /// The live definition from which the transfer was made.
    pub(super) definition: String,
}

impl PlannedDisks {
    /// Fails unless the guest's `live` definition has exactly these disks, each on the same images.
    pub(super) fn check(&self, live: &str) -> Result<(), Failure> {
        let (then, now) = (xml::parse(&self.definition)?, xml::parse(live)?);
        let (then, now) = (then.root_element(), now.root_element());
        if then.attribute("id") != now.attribute("id") {
            return Err(Failure::Changed("its state".into()));
        }
        let (planned, present) = (disks(then), disks(now));
        let differs = |it: &&&str| {
            planned.get(**it).copied().map(images) != present.get(**it).copied().map(images)
        };
        match planned.keys().chain(present.keys()).find(differs) {
            Some(target) => Err(Failure::DiskChanged((*target).into())),
            None => Ok(()),
        }
    }
}

/// By target.
fn disks<'a>(domain: Node<'a, 'a>) -> BTreeMap<&'a str, Node<'a, 'a>> {
    let named = |disk: Node<'a, 'a>| Some((disk.attribute_at("target", "dev")?, disk));
    domain.all("devices/disk").into_iter().filter_map(named).collect()
}

/// libvirt's numbers for a disk's images, from the top. It gives no number twice while a guest runs.
fn images<'a>(disk: Node<'a, 'a>) -> Vec<&'a str> {
    let below = std::iter::successors(disk.first("backingStore"), |it| it.first("backingStore"));
    disk.first("source").into_iter().chain(below).filter_map(|it| it.attribute("index")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each disk is its target, and the file and number of each image from the top.
    fn definition(id: u32, disks: &[(&str, &[(&str, u32)])]) -> String {
        let disk = |(target, images): &(&str, &[(&str, u32)])| {
            let below = images[1..].iter().rfold("<backingStore/>".into(), |below, (file, index)| {
                format!("<backingStore index='{index}'><source file='{file}'/>{below}</backingStore>")
            });
            let (file, index) = images[0];
            format!(
                "<disk><source file='{file}' index='{index}'/>{below}<target dev='{target}'/></disk>"
            )
        };
        let disks: String = disks.iter().map(disk).collect();
        format!("<domain id='{id}'><devices>{disks}</devices></domain>")
    }

    #[test]
    fn any_other_image_or_disk_is_named() {
        let (clone, data) = (&[("clone", 2), ("base", 3)][..], &[("data", 1)][..]);
        let planned = PlannedDisks { definition: definition(7, &[("vda", clone), ("vdb", data)]) };
        let changed = |disks: &[(&str, &[(&str, u32)])]| match planned.check(&definition(7, disks))
        {
            Ok(()) => None,
            Err(Failure::DiskChanged(target)) => Some(target),
            Err(failure) => panic!("{failure}"),
        };
        assert_eq!(changed(&[("vda", clone), ("vdb", data)]), None);
        for vda in [
            &[("snapshot", 5), ("clone", 2), ("base", 3)][..],
            &[("base", 3)],
            &[("clone", 2)],
            &[("clone", 5), ("base", 6)],
        ] {
            assert_eq!(changed(&[("vda", vda), ("vdb", data)]).unwrap(), "vda");
        }
        for vdb in [&[("snapshot", 5), ("data", 1)][..], &[("data", 4)]] {
            assert_eq!(changed(&[("vda", clone), ("vdb", vdb)]).unwrap(), "vdb");
        }
        assert_eq!(changed(&[("vdb", data)]).unwrap(), "vda");
        let attached = [("vda", clone), ("vdb", data), ("vdc", &[("new", 5)])];
        assert_eq!(changed(&attached).unwrap(), "vdc");
        assert!(planned.check(&definition(8, &attached[..2])).is_err());
    }
}
