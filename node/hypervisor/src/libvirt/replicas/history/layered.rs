//! Boots an earlier point on overlays, where the replica cannot be [rewound](super::rewind) to it.
//!
//! The VM's disks are further names of the images that the point is built on, and each overlay has the blocks that
//! differ. So no file of a point changes. The overlays are merged when [all other names](super::sharing) have been copied.

use std::{
    collections::BTreeSet,
    fs::File,
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
};

use lifeboat_replica::ranges::union;

use super::{link, rewind};
use crate::{
    VmId,
    files::{
        chain::{self, Layer},
        image, paths,
        status::Stamp,
    },
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        disks::overlay,
        host::Host,
        needs::{Item, references, rewrite, survey},
        records::{
            history::{Form, Selected},
            replica::{Held, Layered, Point, Replica, delta_of},
        },
    },
    preflight::Mapping,
};

/// The replica that a recovery's checks go by. `None` if the point has to be rewound or copied.
pub(crate) fn as_replica(
    host: &Host,
    vm: VmId,
    selected: &Selected,
) -> Result<Option<Replica>, Failure> {
    let mut replica = rewind::recorded(host, vm);
    // Only a protected VM has its overlays merged.
    if selected.is_latest || replica.source.is_none() || rewind::is_in_place(&replica, selected) {
        return Ok(None);
    }
    let (mut point, key) = (selected.point.clone(), RandomState::new().hash_one(vm));
    if selected.base == Some(Form::Whole) {
        rewind::describe_as_copy(&mut point, key)?;
    }
    if !fits(&point, &selected.chains)? {
        return Ok(None);
    }
    for (held, layers) in point.disks.iter_mut().zip(&selected.chains) {
        held.stamp = layers.last().map(|base| Stamp::read(&base.file)).transpose()?;
        held.file = rewind::file_of(&held.path, key);
        replica.owned.insert(held.file.clone());
    }
    replica.needs.extend(point.loaded.values().cloned());
    replica.needs.extend(point.backings.iter().map(|(path, _)| path.clone()));
    Ok(Some(Replica { point: Some(point), is_discarded: false, ..replica }))
}

/// Whether a merge of the overlays would make the bases the point's disks.
fn fits(point: &Point, chains: &[Vec<Layer>]) -> Result<bool, Failure> {
    let document = xml::parse(point.described.text())?;
    let named = references::of_domain(document.root_element(), &point.described.manifest.pools);
    let attached = BTreeSet::from_iter(named.iter().filter_map(|it| it.name()));
    let sectors = |bytes: u64| bytes.div_ceil(512);
    let is_same_kind = |item: &Item, base: &Layer| {
        let own = survey::examine(&base.file, base.format == "qcow2").ok();
        let size = own.map(|it| it.header.map_or(it.size, |header| header.virtual_size));
        item.format == base.format && size.map(sectors) == item.virtual_size().map(sectors)
    };
    Ok(point.moved_backings().is_empty()
        && point.disks.iter().zip(chains).all(|(held, layers)| {
            let kinds = point.item(held).ok().zip(layers.last());
            attached.contains(&held.name) && kinds.is_some_and(|(it, base)| is_same_kind(it, base))
        }))
}

impl Layered {
    /// For the point of [`as_replica`]. Nothing exists yet.
    pub(crate) fn plan(point: Point, mapping: &Mapping) -> io::Result<Self> {
        let overlay = |held: &Held| {
            let item = point.item(held)?;
            let named =
                if item.is_device() { held.path.clone() } else { mapping.path(item.path()) };
            let (path, file) = (overlay::path(&named), delta_of(&held.file));
            Ok(Held { name: held.name.clone(), path, file, stamp: None })
        };
        Ok(Self { overlays: point.disks.iter().map(overlay).collect::<io::Result<_>>()?, point })
    }

    /// Makes its files, under their hidden names.
    pub(crate) fn build(&mut self, host: &Host, selected: &Selected) -> io::Result<()> {
        let disks = self.point.disks.iter().zip(&mut self.overlays).zip(&selected.chains);
        for ((disk, overlay), layers) in disks {
            let Some((base, undone)) = layers.split_last() else { continue };
            link(&base.file, &disk.file)?;
            let size = self.point.item(disk)?.virtual_size().unwrap_or(0);
            let named = overlay::image_below(&overlay.path);
            image::create_overlay(&overlay.file, size, &named, &base.format, false)?;
            let own = Layer { file: disk.file.clone(), format: base.format.clone() };
            let chain = [&[Layer::qcow2(&overlay.file)], undone, &[own]].concat();
            let ranges = undone.iter().map(Layer::present).collect::<io::Result<Vec<_>>>()?;
            chain::copy_up(&host.nbd_sockets(), &chain, &union(ranges.concat()))?;
            File::open(&overlay.file)?.sync_all()?;
            File::open(paths::directory(&overlay.file))?.sync_all()?;
            overlay.stamp = Some(Stamp::read(&overlay.file)?);
        }
        Ok(())
    }

    /// Puts the disks of a definition on their overlays.
    pub(crate) fn add_to(&self, mut text: String) -> Result<String, Failure> {
        for overlay in &self.overlays {
            let target = self.point.item(overlay)?.target.as_deref();
            text = on_overlay(&text, target, &overlay.path)?;
        }
        Ok(text)
    }
}

fn on_overlay(text: &str, target: Option<&str>, file: &Path) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let mut disks = document.root_element().all("devices/disk").into_iter();
    let disk = disks.find(|it| it.attribute_at("target", "dev") == target);
    let changed = disk.map(|it| rewrite::add_top_image(text, it, file)).transpose()?;
    let refusal = || Failure::Refused(format!("its definition has no disk for {}", file.display()));
    changed.filter(|it| it != text).ok_or_else(refusal)
}
