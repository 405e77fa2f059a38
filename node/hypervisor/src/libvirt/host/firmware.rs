//! The UEFI firmware of this host, from the descriptors that libvirt reads too (QEMU's `docs/interop/firmware.json`).

use std::{collections::BTreeMap, fs, path::Path};

use serde_json::Value;

use crate::{files::image::Qcow2, libvirt::api::monitor::items};

/// A file in a later directory replaces the one of the same name.
const DIRECTORIES: [&str; 2] = ["/usr/share/qemu/firmware", "/etc/qemu/firmware"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Firmware {
    pub(crate) loader: String,
    pub(crate) template: String,
    /// That of both files, or `varstore`.
    pub(crate) format: String,
    pub(crate) needs_smm: bool,
}

/// All that suit a machine, in the order of their priority.
pub(crate) fn of_machine(architecture: &str, machine: &str) -> Vec<Firmware> {
    let files = DIRECTORIES.iter().flat_map(fs::read_dir).flatten().flatten();
    let files = BTreeMap::from_iter(files.map(|it| (it.file_name(), it.path())));
    let descriptors =
        files.values().filter_map(|it| serde_json::from_slice(&fs::read(it).ok()?).ok());
    let all = descriptors.filter_map(|it| Firmware::read(&it, architecture, machine));
    all.filter(|it| Path::new(&it.loader).is_file()).collect()
}

/// The size that a guest sees of an image of variables.
pub(crate) fn size_of(image: &Path) -> Option<u64> {
    let file = image.is_file().then(|| fs::File::open(image))?.ok()?;
    Some(Qcow2::read(&file).ok()?.map_or(file.metadata().ok()?.len(), |it| it.virtual_size))
}

impl Firmware {
    fn read(descriptor: &Value, architecture: &str, machine: &str) -> Option<Self> {
        let matches = |pattern: &str| {
            pattern.strip_suffix('*').map_or(pattern == machine, |start| machine.starts_with(start))
        };
        items(&descriptor["interface-types"]).find(|it| *it == "uefi")?;
        items(&descriptor["targets"]).find(|it| {
            it["architecture"] == architecture
                && items(&it["machines"]).filter_map(Value::as_str).any(matches)
        })?;
        let mapping = &descriptor["mapping"];
        let (code, variables) = (&mapping["executable"], &mapping["nvram-template"]);
        let (loader, template, format) = match mapping["uefi-vars"]["template"].as_str() {
            Some(template) => (&mapping["filename"], template, "varstore"),
            None => (&code["filename"], variables["filename"].as_str()?, code["format"].as_str()?),
        };
        Some(Self {
            loader: loader.as_str()?.into(),
            template: template.into(),
            format: format.into(),
            needs_smm: items(&descriptor["features"]).any(|it| it == "requires-smm"),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_descriptor_with_variables_for_that_machine_counts() {
        let read = |mapping: Value, machine| {
            let targets = json!([{ "architecture": "x86_64", "machines": ["pc-q35-*"] }]);
            let descriptor = json!({
                "interface-types": ["uefi"], "targets": targets, "features": ["requires-smm"], "mapping": mapping
            });
            Firmware::read(&descriptor, "x86_64", machine)
                .map(|it| format!("{} {} {} {}", it.loader, it.template, it.format, it.needs_smm))
        };
        let split = json!({
            "executable": { "filename": "/code", "format": "raw" }, "nvram-template": { "filename": "/vars" }
        });
        assert_eq!(read(split.clone(), "pc-q35-7.2").unwrap(), "/code /vars raw true");
        assert_eq!(read(split, "pc-i440fx-7.2"), None);
        let rom = json!({ "filename": "/rom", "uefi-vars": { "template": "/json" } });
        assert_eq!(read(rom, "pc-q35-7.2").unwrap(), "/rom /json varstore true");
        assert_eq!(read(json!({ "filename": "/rom" }), "pc-q35-7.2"), None);
    }
}
