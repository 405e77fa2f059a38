//! Whether the names that a mapping replaces are mapped back when the VM returns.

use crate::{
    libvirt::{
        api::xml::{self, Query},
        needs::{
            Manifest,
            rewrite::{self, Rewrite},
            ties::Ties,
            wiring,
        },
    },
    preflight::{Finding, Mapping, Settings},
};

/// A manifest does not name its site, so the mapping of any other site may be the way back.
pub(super) fn check(settings: &Settings, manifest: &Manifest) -> Option<Finding> {
    let site = &settings.site;
    let apply = |mapping: &Mapping, text: &str| {
        Rewrite { mapping: mapping.clone(), ..Rewrite::default() }.apply(text).ok()
    };
    // Its home gives these back.
    let tied = manifest.ties.as_ref().map(Ties::wirings).unwrap_or_default();
    let document = xml::parse(manifest.definitions().last()?).ok()?;
    let devices = document.root_element().elements();
    let devices = devices.filter(|it| wiring::key(*it).is_some_and(|key| tied.contains_key(&key)));
    let before = &rewrite::without(document.input_text(), devices);
    let after = apply(settings.mappings.get(site).or(manifest.mappings.get(site))?, before)?;
    let others =
        manifest.mappings.iter().chain(&settings.mappings).filter(|(other, _)| *other != site);
    let returned = others.filter_map(|(_, mapping)| apply(mapping, &after)).chain([after.clone()]);
    let differences = |text: String| {
        Vec::from_iter(
            text.lines()
                .zip(before.lines())
                .filter(|(new, old)| new != old)
                .map(|(new, _)| new.trim().to_owned()),
        )
    };
    let left = returned.map(differences).min_by_key(Vec::len).filter(|it| !it.is_empty())?;
    Some(Finding::warning(
        "no-way-back",
        format!("after a return from site {site} it would still have {}", left.join(" ")),
        "add the reverse names to the [[mapping]] of its present site",
    ))
}
