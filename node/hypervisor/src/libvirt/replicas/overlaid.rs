//! Lets rounds go on while a guest writes to a temporary overlay, because [recovery points](super::seal) still
//! need the image below.
//!
//! The round describes the VM as it will be after the merge, so the replica's host never learns of the overlay.

use lifeboat_replica::target::Form;
use virt::domain::Domain;

use super::{merge, seal};
use crate::{
    files::local::LocalFiles,
    libvirt::{
        api::failure::Failure,
        disks::overlay,
        host::Host,
        needs::{Backend, Cover, Item, Local, Manifest, rewrite},
        records::replica::Libvirt,
    },
};

/// Puts the image below each overlay in that overlay's place. It gets the overlay's size, as it will in the merge.
pub(super) fn look_through(host: &Host, manifest: &mut Manifest) -> Result<(), Failure> {
    let is_overlay = |it: &&Item| it.writable && it.name.ends_with(overlay::SUFFIX);
    for top in Vec::from_iter(manifest.items.iter().filter(is_overlay).cloned()) {
        let is_below = |it: &&mut Item| overlay::path(it.path()) == top.path();
        let (Some(item), Some(above)) = (manifest.items.iter_mut().find(is_below), top.local())
        else {
            continue;
        };
        let size = top.virtual_size().unwrap_or(0);
        let is_resized = item.virtual_size().map(|it| it.next_multiple_of(512)) != Some(size);
        let Backend::Local(local) = &mut item.backend else { continue };
        let since = lineage_of(host, manifest.vm, local).filter(|_| !is_resized);
        if is_resized {
            *local.header.as_mut().map_or(&mut local.size, |it| &mut it.virtual_size) = size;
        }
        item.overlay =
            Some(Cover { file: top.path().into(), stamp: above.stamp, since, is_resized });
        (item.writable, item.changing, local.has_writer) = (true, top.changing, above.has_writer);
        manifest.items.retain(|it| it.name != top.name);
    }
    let (live, persistent) = (manifest.live_xml.take(), manifest.persistent_xml.take());
    manifest.live_xml = live.map(|text| as_merged(manifest, text)).transpose()?;
    manifest.persistent_xml = persistent.map(|text| as_merged(manifest, text)).transpose()?;
    Ok(())
}

/// For a forecast: a migration begins only after the copy of the points and the merge.
pub(crate) fn anticipate(
    host: &Host,
    domain: &Domain,
    manifest: &mut Manifest,
) -> Result<(), Failure> {
    manifest.findings.extend(merge::obstacle(domain)?);
    if seal::is_pending(host, manifest.vm) {
        look_through(host, manifest)?;
        manifest.findings.extend(seal::obstacle(host, manifest.vm));
    }
    Ok(())
}

/// A definition without the overlays that the manifest looks through.
pub(super) fn as_merged(manifest: &Manifest, mut text: String) -> Result<String, Failure> {
    for Cover { file, .. } in manifest.items.iter().filter_map(|it| it.overlay.as_ref()) {
        if let Some(named) = overlay::named_in(&text)?.into_iter().find(|it| it.file == *file) {
            text = rewrite::drop_top_image(&text, &named.target)?;
        }
    }
    Ok(text)
}

/// The recovery point that an image still equals.
fn lineage_of(host: &Host, vm: crate::VmId, image: &Local) -> Option<u64> {
    let history = host.records.histories.get(vm);
    let point = history
        .points
        .iter()
        .rfind(|it| it.form != Form::Undo)?
        .read::<Libvirt>(&LocalFiles)
        .ok()?;
    let mut disks = point.disks.iter();
    disks
        .any(|it| it.path == image.resolved && it.stamp == Some(image.stamp))
        .then_some(point.lineage)
}
