//! Defines a VM on the overlays of a [layered](lifeboat_replica::target::Layered) point.

use std::{collections::BTreeSet, path::Path};

use crate::{
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        disks::overlay,
        needs::{references, rewrite},
        records::replica::{Held, Layered, Point},
    },
    preflight::Mapping,
};

/// Nothing exists yet.
pub(super) fn plan(point: &Point, mapping: &Mapping) -> Result<Layered, Failure> {
    let document = xml::parse(point.described.text())?;
    let named = references::of_domain(document.root_element(), &point.described.manifest.pools);
    let attached = BTreeSet::from_iter(named.iter().filter_map(|it| it.name()));
    let overlay_path = |held: &Held| {
        let item = point.item(held).ok().filter(|_| attached.contains(&held.name))?;
        let named = if item.is_device() { held.path.clone() } else { mapping.path(item.path()) };
        Some(overlay::path(&named))
    };
    Ok(Layered::plan(point.clone(), overlay_path))
}

/// Puts the disks of a definition on their overlays. All files are in place.
pub(super) fn add_to(layered: &Layered, mut text: String) -> Result<String, Failure> {
    for (top, disk) in layered.overlays.iter().zip(&layered.point.disks) {
        let item = layered.point.item(top)?;
        let target = item.target.as_deref();
        text = overlay::with_backing_images(&text, item, &disk.path)?;
        text = on_overlay(&text, target, &top.path)?;
    }
    Ok(text)
}

fn on_overlay(text: &str, target: Option<&str>, file: &Path) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let mut disks = document.root_element().all("devices/disk").into_iter();
    let disk = disks.find(|it| it.attribute_at("target", "dev") == target);
    let changed = disk.map(|it| rewrite::add_top_image(text, it, file)).transpose()?;
    let refusal = || Failure::Refused(format!("its definition has no disk for {}", file.display()));
    changed.filter(|it| it != text).ok_or_else(refusal)
}
