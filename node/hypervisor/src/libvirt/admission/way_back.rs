//! Whether the names that a mapping replaces are mapped back when the VM returns.

use crate::{
    libvirt::needs::{Manifest, rewrite::Rewrite},
    preflight::{Finding, Mapping, Settings},
};

/// A manifest does not name its site, so the mapping of any other site may be the way back.
pub(super) fn check(settings: &Settings, manifest: &Manifest) -> Option<Finding> {
    let site = &settings.site;
    let apply = |mapping: &Mapping, text: &str| {
        Rewrite { mapping: mapping.clone(), ..Rewrite::default() }.apply(text).ok()
    };
    let before = manifest.definitions().last()?;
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
