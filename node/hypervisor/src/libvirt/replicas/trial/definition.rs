//! Builds a trial's definition from an allow-list: the VM's virtual hardware, without all that identifies the VM, takes
//! much of the host, or reaches outside QEMU.

use quick_xml::escape::escape;
use roxmltree::Node;

use crate::libvirt::{
    api::xml::{Query, parts, refilled, source_text},
    needs::{NVRAM_DIRECTORY, variables},
};

/// A UUID that no inventory lists.
pub(super) const UUID: &str = "6c696665-626f-6174-8000-747269616c00";
/// No VM is likely to have it, so all files that begin with it are a trial's.
pub(super) const NAME: &str = "lifeboat-trial-747269616c";
const MEMORY_MIB: u32 = 128;
const DISK_BYTES: u64 = 1 << 20;
const MACHINE: &str = "maxMemory vcpu vcpus iothreads iothreadids defaultiothread numatune features clock on_poweroff on_reboot on_crash pm";

pub(super) struct Blueprint {
    pub(super) xml: String,
    /// The empty files that it names, with their sizes.
    pub(super) files: Vec<(String, u64)>,
}

impl Blueprint {
    /// `variables_bytes` is the size of the VM's UEFI variables, if it has any.
    pub(super) fn new<'a>(domain: Node<'a, 'a>, variables_bytes: Option<u64>) -> Self {
        let mut trial = Self { xml: String::new(), files: Vec::new() };
        let mut content = parts(domain, MACHINE);
        content.extend(domain.first("genid").map(|_| "<genid/>"));
        let pins = |it| refilled(it, &parts(it, "vcpupin emulatorpin iothreadpin"));
        content.extend(domain.first("cputune").map(pins));
        content.extend(domain.first("cpu").map(cpu));
        // libvirt adds up the cells.
        if domain.first("cpu/numa/cell").is_none() {
            content += &format!("<memory unit='MiB'>{MEMORY_MIB}</memory>");
        }
        content.extend(domain.first("os").map(|it| trial.os(it, variables_bytes)));
        let devices = domain.first("devices").into_iter().flat_map(|it| it.children());
        let devices = String::from_iter(devices.filter_map(|it| trial.device(it)));
        trial.xml = wrap(domain, &format!("{content}<devices>{devices}</devices>"));
        trial
    }

    /// Only what a trial adds to a VM. If this fails too, a failure says nothing about the VM.
    pub(super) fn control<'a>(domain: Node<'a, 'a>) -> Self {
        let mut trial = Self { xml: String::new(), files: Vec::new() };
        let architecture = escape(domain.attribute_at("os/type", "arch").unwrap_or_default());
        let machine = if architecture == "aarch64" { " machine='virt'" } else { "" };
        let cpu = if machine.is_empty() { "" } else { "<cpu mode='maximum'/>" };
        let content = format!(
            "<memory unit='MiB'>{MEMORY_MIB}</memory>{cpu}<os><type arch='{architecture}'{machine}>hvm</type></os>\
             <devices><disk type='file'><source file='{}'/><target dev='vda' bus='virtio'/></disk>\
             <interface type='user'><model type='virtio'/><rom enabled='no'/></interface></devices>",
            trial.file(DISK_BYTES)
        );
        Self { xml: wrap(domain, &content), ..trial }
    }

    /// AppArmor's helper reads a disk here only if its name ends like an image's.
    fn file(&mut self, bytes: u64) -> String {
        let path = format!("{NVRAM_DIRECTORY}/{NAME}.{}.img", self.files.len());
        self.files.push((path.clone(), bytes));
        path
    }

    fn os<'a>(&mut self, os: Node<'a, 'a>, variables_bytes: Option<u64>) -> String {
        let mut content = parts(os, "type firmware boot bootmenu bios");
        let loader = |name| os.attribute_at("loader", name);
        // QEMU would open such an image for writing.
        if loader("type") != Some("pflash") || loader("readonly") == Some("yes") {
            content += &parts(os, "loader");
            content.extend(os.parent().and_then(|it| self.variables(it, variables_bytes)));
        }
        refilled(os, &content)
    }

    /// An empty image spares libvirt the copy of a template.
    fn variables<'a>(&mut self, domain: Node<'a, 'a>, bytes: Option<u64>) -> Option<String> {
        if domain.first("os/varstore").is_some() {
            return Some(format!("<varstore path='{}'/>", self.file(0)));
        }
        let format = domain.first("os/nvram")?.attribute("format").unwrap_or("raw");
        let file = match bytes.filter(|_| format == "raw") {
            Some(bytes) => self.file(bytes),
            None => format!("{NVRAM_DIRECTORY}/{NAME}.variables"),
        };
        let template = variables::template(domain).map(|it| format!(" template='{}'", escape(it)));
        Some(format!(
            "<nvram format='{}'{}>{file}</nvram>",
            escape(format),
            template.unwrap_or_default()
        ))
    }

    fn device<'a>(&mut self, node: Node<'a, 'a>) -> Option<String> {
        let (name, same) = (node.tag_name().name(), source_text(node).to_owned());
        let kind = node.attribute("type").unwrap_or_default();
        let is_inside = ["spicevmc", "spiceport", "qemu-vdagent"].contains(&kind);
        Some(match name {
            "emulator" | "controller" | "memballoon" | "panic" | "iommu" | "hub" | "watchdog"
            | "sound" | "redirfilter" => same,
            "input" if node.first("source").is_none() => same,
            "serial" | "console" | "channel" | "redirdev" | "smartcard" if is_inside => {
                refilled(node, &parts(node, "source target address"))
            }
            "channel" if node.attribute_at("target", "type") != Some("virtio") => return None,
            "serial" | "parallel" | "console" | "channel" => {
                format!("<{name} type='null'>{}</{name}>", parts(node, "target address"))
            }
            "audio" => {
                let kind = if kind == "spice" { kind } else { "none" };
                format!("<audio id='{}' type='{kind}'/>", escape(node.attribute("id")?))
            }
            "graphics" if ["vnc", "spice"].contains(&kind) => {
                format!("<graphics type='{kind}'><listen type='none'/></graphics>")
            }
            // Its other attributes may need the host's graphics card, or shared memory.
            "video" => {
                let model = attributes(node.first("model")?, &["type", "heads", "primary"]);
                format!("<video><model{model}/>{}</video>", parts(node, "address"))
            }
            "rng" => {
                refilled(node, &format!("<backend model='builtin'/>{}", parts(node, "address")))
            }
            // A paused guest sends nothing, so QEMU opens no socket for it.
            "interface" => format!(
                "<interface type='user'>{}</interface>",
                parts(node, "model boot rom acpi address")
            ),
            "tpm" => {
                let backend =
                    node.first("backend").filter(|it| it.attribute("type") == Some("emulator"))?;
                let backend = refilled(backend, &parts(backend, "encryption"));
                refilled(node, &(backend + &parts(node, "address")))
            }
            "disk" => self.disk(node)?,
            _ => return None,
        })
    }

    fn disk<'a>(&mut self, node: Node<'a, 'a>) -> Option<String> {
        let device = node.attribute("device").unwrap_or("disk");
        let source = match device {
            "disk" => format!("<source file='{}'/>", self.file(DISK_BYTES)),
            "cdrom" | "floppy" => String::new(),
            _ => return None,
        };
        Some(format!(
            "<disk type='file' device='{device}'{}><driver type='raw'/>{source}{}</disk>",
            attributes(node, &["model"]),
            parts(node, "target boot readonly blockio address")
        ))
    }
}

fn wrap<'a>(domain: Node<'a, 'a>, content: &str) -> String {
    let kind = escape(domain.attribute("type").unwrap_or_default());
    format!("<domain type='{kind}'><name>{NAME}</name><uuid>{UUID}</uuid>{content}</domain>")
}

/// Those with these names, each after a space.
fn attributes(node: Node<'_, '_>, names: &[&str]) -> String {
    let write = |name: &&str| Some(format!(" {name}='{}'", escape(node.attribute(*name)?)));
    names.iter().filter_map(write).collect()
}

fn cpu<'a>(node: Node<'a, 'a>) -> String {
    let cell =
        |it| format!("<cell{} memory='{MEMORY_MIB}' unit='MiB'/>", attributes(it, &["id", "cpus"]));
    let cells = String::from_iter(node.all("numa/cell").into_iter().map(cell));
    let numa = if cells.is_empty() { cells } else { format!("<numa>{cells}</numa>") };
    refilled(node, &(parts(node, "model vendor topology cache maxphysaddr feature") + &numa))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::{domain::is_test_copy, xml};

    #[test]
    fn a_trial_has_the_hardware_and_names_nothing_that_production_uses() {
        let text = "<domain type='kvm' xmlns:q='q'><name>PROD</name><uuid>PROD</uuid><metadata>PROD</metadata>
            <memory>PROD</memory><memoryBacking>PROD</memoryBacking><q:commandline>PROD</q:commandline>
            <cputune><vcpupin cpuset='KEPT'/><cachetune>PROD</cachetune></cputune><seclabel>PROD</seclabel>
            <cpu><model>KEPT</model><numa><cell id='0' memory='PROD' memAccess='PROD'/></numa></cpu>
            <os><type machine='KEPT'/><loader>KEPT</loader><nvram>/PROD</nvram><kernel>/PROD</kernel></os><devices>
            <disk><source file='/PROD'/><backingStore>PROD</backingStore><target bus='KEPT'/><serial>PROD</serial></disk>
            <disk device='cdrom'><source file='/PROD'/></disk><disk device='lun'><source dev='/PROD'/></disk>
            <interface type='bridge'><source bridge='PROD'/><mac address='PROD'/><model type='KEPT'/></interface>
            <serial type='tcp'><source host='PROD'/><log file='PROD'/></serial><rng><backend>PROD</backend></rng>
            <channel type='spicevmc'><log file='PROD'/><target name='KEPT'/></channel><audio id='1' type='PROD'/>
            <graphics type='spice' port='PROD' passwd='PROD'/><watchdog model='KEPT'/><input><source>PROD</source></input>
            <tpm><backend type='emulator'><source path='PROD'/></backend></tpm><memory>PROD</memory>
            <filesystem>PROD</filesystem><hostdev>PROD</hostdev><vsock>PROD</vsock><invented>PROD</invented></devices></domain>";
        let Blueprint { xml, files } =
            Blueprint::new(xml::parse(text).unwrap().root_element(), Some(7));
        assert!(!xml.contains("PROD") && xml::parse(&xml).is_ok(), "{xml}");
        assert_eq!(xml.matches("KEPT").count(), text.matches("KEPT").count(), "{xml}");
        assert_eq!(Vec::from_iter(files.iter().map(|it| it.1)), [7, DISK_BYTES]);
        assert!(is_test_copy(UUID.parse().unwrap()));
    }
}
