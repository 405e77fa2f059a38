//! Chooses the emulator, the machine type and the firmware with which a VM boots on this host.
//!
//! Each is the VM's own if this host has that, else the one that the VM has now, and else a substitute.
//!
//! Invariant: a guest that continues from its memory keeps its machine type, and never gets a new substitute.

use std::path::Path;

use roxmltree::Node;

use crate::{
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        host::{
            emulators::Offered,
            firmware::{self, Firmware},
        },
        needs::{
            Manifest,
            platform::{Note, Part, Substitute},
            rewrite::Rewrite,
            variables,
        },
    },
    preflight::{Finding, MachineType},
};

#[derive(Default)]
pub(super) struct Findings {
    /// What will be different at the VM's next boot.
    pub(super) changes: Vec<Finding>,
    /// What keeps its guest from continuing from its memory.
    pub(super) live: Vec<Finding>,
    /// What keeps it from booting.
    pub(super) boot: Vec<Finding>,
}

struct Choice<'a> {
    domain: Node<'a, 'a>,
    rewrite: &'a mut Rewrite,
    before: Note,
    note: Note,
}

/// Completes the rewriting of the definitions.
pub(super) fn adapt(
    offered: &Offered,
    manifest: &Manifest,
    rewrite: &mut Rewrite,
) -> Result<Findings, Failure> {
    let Some(text) = manifest.definitions().last() else { return Ok(Findings::default()) };
    let document = xml::parse(text)?;
    let (domain, mut findings) = (document.root_element(), Findings::default());
    let file = variables::file(domain);
    let held = manifest.items.iter().find(|it| Some(it.path()) == file.as_deref());
    rewrite.names_variables = held.is_some() && variables::unnamed(domain).is_some();

    let noted = Note::of(domain);
    let before = noted.clone().unwrap_or_default();
    let mut choice = Choice { domain, rewrite, before, note: Note::default() };
    let emulator = choice.emulator(offered).unwrap_or_default();
    let machine = choice.machine(offered, emulator.as_ref()).unwrap_or_default();
    let architecture = domain.attribute_at("os/type", "arch").unwrap_or_default();
    let installed = || firmware::of_machine(architecture, &machine);
    // A varstore grows with its variables.
    let size =
        held.filter(|_| domain.first("os/varstore").is_none()).and_then(|it| it.virtual_size());
    choice.firmware(installed, size);
    if choice.rewrite.names_variables && !installed().iter().any(|it| reads(it, "raw", size)) {
        findings.boot.push(Finding::blocker(
            "firmware-missing",
            "the destination has no UEFI firmware that can read its variables",
            "install the same firmware package there",
        ));
    }

    for (part, Substitute { own, used }) in &choice.note.0 {
        let (what, code) = match part {
            Part::Emulator => ("emulator", "machine-unsupported"),
            Part::Machine => ("machine type", "machine-unsupported"),
            Part::Loader => ("firmware", "firmware-missing"),
            Part::Template => continue,
        };
        findings.changes.push(Finding::warning(
            "platform-changed",
            format!("it boots there with the {what} {used} in place of {own}"),
            "nothing needs to be done; it gets its own back when it returns",
        ));
        let live = manifest.live_xml.as_deref().and_then(|it| part.in_text(it));
        let is_replaced = |it: &String| Some(&**it) == part.of(domain) && it != used;
        findings.live.extend(live.filter(|it| *part != Part::Machine && is_replaced(it)).map(|it| {
            Finding::blocker(
                code,
                format!("the destination lacks the {what} {it}, with which the guest runs"),
                "install it there, map it to an equal one with [[mapping]], or restart the VM there with `lifeboat evacuate --restart always`",
            )
        }));
    }
    if noted.is_some() || !choice.note.0.is_empty() {
        choice.rewrite.metadata.insert(Note::NAMESPACE.into(), choice.note.to_xml());
    }
    Ok(findings)
}

/// Builds of different sizes lay their variables out differently.
fn reads(firmware: &Firmware, format: &str, size: Option<u64>) -> bool {
    firmware.format == format
        && size.is_none_or(|it| firmware::size_of(firmware.template.as_ref()) == Some(it))
}

impl Choice<'_> {
    /// The VM's own and its present one, each as the operator's mapping has it here.
    fn candidates(&self, part: Part) -> Option<[String; 2]> {
        let present = part.of(self.domain)?;
        let own = self.before.0.get(&part).map_or(present, |it| &it.own);
        Some([own, present].map(|it| self.rewrite.mapping.path(it.as_ref()).display().to_string()))
    }

    /// Without a choice, the VM keeps what it has.
    fn take(&mut self, part: Part, chosen: Option<&str>) -> Option<String> {
        let (present, [own_here, present_here]) =
            part.of(self.domain).zip(self.candidates(part))?;
        let used = chosen.unwrap_or(&present_here).to_owned();
        if used != own_here {
            let own = self.before.0.get(&part).map_or(present, |it| &it.own).to_owned();
            self.note.0.insert(part, Substitute { own, used: used.clone() });
        }
        if used != present_here && part == Part::Machine {
            self.rewrite.machine = Some((present.into(), used.clone()));
        } else if used != present_here {
            self.rewrite.mapping.directories.insert(present.into(), used.clone().into());
        }
        Some(used)
    }

    fn emulator(&mut self, offered: &Offered) -> Option<String> {
        let found = self.candidates(Part::Emulator)?.into_iter().find(|it| Path::new(it).exists());
        let usual = offered.suiting(self.domain).next().and_then(|it| it.path.to_str());
        self.take(Part::Emulator, found.as_deref().or(usual))
    }

    /// libvirt lists no types for an emulator of the operator's own, so that is taken to have the VM's.
    fn machine(&mut self, offered: &Offered, emulator: &Path) -> Option<String> {
        let emulator = offered.suiting(self.domain).find(|it| it.is_at(emulator));
        let candidates = self.candidates(Part::Machine)?;
        let found = candidates.iter().find(|it| emulator.is_none_or(|known| known.has(it)));
        let may_change = self.rewrite.mapping.machine == MachineType::Nearest;
        let nearest = emulator.filter(|_| may_change).and_then(|it| it.nearest(&candidates[0]));
        self.take(Part::Machine, found.map(String::as_str).or(nearest))
    }

    /// `size` is that of the VM's variables.
    fn firmware(&mut self, installed: impl Fn() -> Vec<Firmware>, size: Option<u64>) {
        let Some(loaders) = self.candidates(Part::Loader) else { return };
        let templates = self.candidates(Part::Template).unwrap_or_default();
        // Distributions have different builds under one name.
        let fits = |(loader, template): &(String, String)| {
            let sizes = size.zip(firmware::size_of(template.as_ref()));
            Path::new(loader).exists() && sizes.is_none_or(|(own, offered)| own == offered)
        };
        let loader = |name| self.domain.attribute_at("os/loader", name);
        let format = match self.domain.first("os/varstore") {
            Some(_) => Some("varstore"),
            None => self.domain.first("os/nvram").map(|_| loader("format").unwrap_or("raw")),
        };
        let substitute = || {
            let (format, is_secure) = (format?, loader("secure") == Some("yes"));
            let mut all = installed().into_iter();
            let found = all.find(|it| it.needs_smm == is_secure && reads(it, format, size))?;
            Some((found.loader, found.template))
        };
        let (loader, template) =
            loaders.into_iter().zip(templates).find(fits).or_else(substitute).unzip();
        self.take(Part::Loader, loader.as_deref());
        self.take(Part::Template, template.as_deref());
    }
}
