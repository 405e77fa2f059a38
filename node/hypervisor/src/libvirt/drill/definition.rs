//! Builds a test copy's definition from an allow-list, so that an unknown device is left out.

use std::path::{Path, PathBuf};

use quick_xml::escape::escape;
use roxmltree::Node;

use crate::{
    VmId,
    files::{chain::Layer, paths},
    libvirt::{
        api::{
            domain::{AGENT_CHANNEL, id_of_copy},
            failure::Failure,
            xml::{self, Query, parts, refilled, source_text},
        },
        needs::{self, networks, variables},
        records::{history::Selected, replica::Held},
    },
};

const PREFIX: &str = "lifeboat-test-";
/// libvirt creates it only when it first starts a guest.
pub(super) const LOGS: &str = "/var/log/libvirt/qemu";
const MACHINE: &str =
    "maxMemory memory currentMemory vcpu vcpus iothreads iothreadids features cpu clock pm";
const OS: &str =
    "type firmware loader kernel initrd cmdline dtb shim acpi boot bootmenu bios smbios";

pub(super) struct Blueprint<'a> {
    pub(super) name: String,
    pub(super) xml: String,
    pub(super) disks: Vec<Disk<'a>>,
    /// Each item of device state, with the path of its copy.
    pub(super) state: Vec<(&'a Held, PathBuf)>,
    /// The namespace and the tap device of each interface.
    pub(super) ports: Vec<(String, String)>,
    pub(super) warnings: Vec<String>,
    id: VmId,
    selected: &'a Selected,
}

pub(super) struct Disk<'a> {
    pub(super) target: String,
    /// Takes the copy's writes.
    pub(super) file: PathBuf,
    pub(super) size: u64,
    pub(super) chain: &'a [Layer],
}

fn quoted(path: &Path) -> String {
    escape(path.to_string_lossy()).into_owned()
}

/// Where the copy with this UUID has its UEFI variables.
pub(super) fn variables_of(id: VmId) -> PathBuf {
    Path::new(needs::NVRAM_DIRECTORY).join(format!("{PREFIX}{id}"))
}

fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}

impl<'a> Blueprint<'a> {
    pub(super) fn new(text: &str, selected: &'a Selected) -> Result<Self, Failure> {
        let (document, manifest) = (xml::parse(text)?, &selected.point.described.manifest);
        let (domain, id, name) = (
            document.root_element(),
            id_of_copy(manifest.vm),
            format!("{PREFIX}{}", manifest.name),
        );
        let (xml, disks, state, ports, warnings) = Default::default();
        let mut copy = Self { name, xml, disks, state, ports, warnings, id, selected };
        let mut content = format!(
            "<name>{}</name><uuid>{id}</uuid>{}",
            escape(&copy.name),
            parts(domain, MACHINE)
        );
        content.extend(domain.first("genid").map(|_| "<genid/>"));
        content += &parts(domain, "sysinfo").replace(&manifest.vm.to_string(), &id.to_string());
        content.extend(domain.first("os").map(|os| copy.os(os)).transpose()?);
        content += "<devices>";
        for device in
            domain.first("devices").iter().flat_map(Node::children).filter(Node::is_element)
        {
            match copy.device(device) {
                Some(text) => content += &text,
                None => {
                    let target = device
                        .attribute_at("target", "dev")
                        .map(|it| format!(" {it}, which has no replica"));
                    copy.warnings.push(format!(
                        "the copy lacks the {}{}",
                        device.tag_name().name(),
                        target.unwrap_or(" device".into())
                    ));
                }
            }
        }
        if domain.first("devices/graphics").is_some() {
            content += "<graphics type='vnc'><listen type='socket'/></graphics>";
        }
        copy.warnings.extend(
            domain
                .first("commandline")
                .map(|_| "the copy lacks the extra QEMU arguments".to_owned()),
        );
        copy.xml = refilled(domain, &(content + "</devices>"));
        Ok(copy)
    }

    fn os<'x>(&mut self, os: Node<'x, 'x>) -> Result<String, Failure> {
        if os.attribute_at("loader", "type") == Some("pflash")
            && os.attribute_at("loader", "readonly") != Some("yes")
        {
            return Err(Failure::Refused("a copy could write to its firmware image; make the loader read-only, with an <nvram>".into()));
        }
        let mut content = parts(os, OS);
        content.extend(os.parent().and_then(|domain| self.variables(domain)));
        Ok(refilled(os, &content))
    }

    /// The copy always names a file of its own, since libvirt would leave one behind that it has chosen.
    fn variables<'x>(&mut self, domain: Node<'x, 'x>) -> Option<String> {
        let (original, nvram) = (variables::file(domain), domain.first("os/nvram"));
        if original.is_none() && nvram.is_none() {
            return None;
        }
        let file = variables_of(self.id);
        let original = original.and_then(|it| paths::resolve(&it).ok());
        match self.selected.point.state.iter().find(|held| Some(&held.path) == original.as_ref()) {
            Some(held) => self.state.push((held, file.clone())),
            None => self.warnings.push("the copy lacks the NVRAM, which has no replica".into()),
        }
        let template = variables::template(domain).map(|it| format!(" template='{}'", escape(it)));
        let (template, file) = (template.unwrap_or_default(), quoted(&file));
        let format = escape(nvram.and_then(|it| it.attribute("format")).unwrap_or("raw"));
        Some(match domain.first("os/varstore") {
            Some(_) => format!("<varstore path='{file}'{template}/>"),
            None => format!("<nvram format='{format}'{template}>{file}</nvram>"),
        })
    }

    /// `None` if the guest may miss it.
    fn device<'x>(&mut self, node: Node<'x, 'x>) -> Option<String> {
        let (name, same) = (node.tag_name().name(), source_text(node).to_owned());
        Some(match name {
            "emulator" | "controller" | "memballoon" | "panic" | "iommu" | "hub" | "watchdog" => {
                same
            }
            "input" if node.first("source").is_none() => same,
            "memory" if node.attribute("model") == Some("dimm") => {
                refilled(node, &parts(node, "target address"))
            }
            "video" => {
                refilled(node, &(refilled(node.first("model")?, "") + &parts(node, "address")))
            }
            "rng" => {
                refilled(node, &format!("<backend model='builtin'/>{}", parts(node, "address")))
            }
            "serial" | "console" => {
                let is_first = name == "serial" && node.attribute_at("target", "port") == Some("0");
                let log = is_first.then(|| {
                    format!(
                        "<log file='{LOGS}/{}-console.log' append='off'/>",
                        escape(self.name.replace('/', "_"))
                    )
                });
                format!(
                    "<{name} type='pty'>{}{}</{name}>",
                    log.unwrap_or_default(),
                    parts(node, "target address")
                )
            }
            "channel" if node.attribute_at("target", "name") == Some(AGENT_CHANNEL) => {
                format!("<channel type='unix'>{}</channel>", parts(node, "target address"))
            }
            "channel" | "graphics" | "audio" | "sound" | "redirdev" | "redirfilter" | "lease" => {
                String::new()
            }
            "tpm" => self.tpm(node)?,
            "disk" => self.disk(node)?,
            "interface" => {
                let own = format!("{} {}", self.id, self.ports.len());
                let network =
                    networks::attachments(node).first().map_or(own.clone(), ToString::to_string);
                let tap = format!("lbt{}", short_hash(&own));
                let text = format!(
                    "<interface type='ethernet'><target dev='{tap}'/>{}</interface>",
                    parts(node, "mac model mtu boot link rom acpi address")
                );
                self.ports.push((format!("{PREFIX}{}", short_hash(&network)), tap));
                text
            }
            _ => return None,
        })
    }

    fn tpm<'x>(&mut self, node: Node<'x, 'x>) -> Option<String> {
        let backend = node.first("backend").filter(|it| {
            it.attribute("type") == Some("emulator") && it.first("source").is_none()
        })?;
        let point = &self.selected.point;
        for held in &point.state {
            if let Ok(inside) = Path::new(&held.name)
                .strip_prefix(needs::tpm_directory(point.described.manifest.vm))
            {
                self.state.push((held, needs::tpm_directory(self.id).join(inside)));
            }
        }
        Some(refilled(node, &(source_text(backend).to_owned() + &parts(node, "address"))))
    }

    fn disk<'x>(&mut self, node: Node<'x, 'x>) -> Option<String> {
        let (target, Selected { point, chains, .. }) =
            (node.attribute_at("target", "dev")?, self.selected);
        let mut all = point
            .disks
            .iter()
            .zip(chains)
            .filter_map(|(held, chain)| Some((held, point.item(held).ok()?, chain)));
        let Some((held, item, chain)) =
            all.find(|(_, item, _)| item.target.as_deref() == Some(target))
        else {
            // SCSI commands pass a read-only device.
            let is_harmless =
                node.first("readonly").is_some() && node.attribute("device") != Some("lun");
            return is_harmless.then(|| source_text(node).to_owned());
        };
        let file = paths::sibling(&held.file, "", ".test.qcow2");
        let below = chain.iter().rev().fold(String::new(), |below, Layer { file, format, .. }| {
            format!("<backingStore type='file'><format type='{}'/><source file='{}'/>{below}</backingStore>", escape(format), quoted(file))
        });
        let text = format!(
            "<disk type='file' device='{}'><driver name='qemu' type='qcow2' cache='unsafe'/><source file='{}'/>{below}{}</disk>",
            if node.attribute("device") == Some("floppy") { "floppy" } else { "disk" },
            quoted(&file),
            parts(node, "target boot serial wwn vendor product geometry blockio address")
        );
        self.disks.push(Disk { target: target.into(), file, size: item.virtual_size()?, chain });
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::records::replica::tests::stored_in;

    #[test]
    fn a_copy_names_nothing_that_production_uses() {
        let top = tempfile::tempdir().unwrap();
        let selected = Selected::of(
            &crate::files::local::LocalFiles,
            &stored_in(top.path()),
            Default::default(),
            u64::MAX,
        )
        .unwrap();
        let text = "<domain type='kvm' xmlns:q='q'><name>PROD</name><metadata>PROD</metadata><os><nvram>/PROD</nvram></os>
            <memoryBacking>PROD</memoryBacking><q:commandline>PROD</q:commandline><devices>
            <disk><source file='/PROD'/><target dev='vda'/></disk><disk><source name='PROD'/><target dev='vdb'/></disk>
            <disk device='lun'><source dev='/PROD'/><target dev='sda'/><readonly/></disk>
            <interface type='bridge'><source bridge='PROD'/><target dev='PROD'/><script path='PROD'/><mac address='m'/></interface>
            <serial type='tcp'><source host='PROD'/><log file='PROD'/></serial><rng><backend>PROD</backend></rng>
            <channel><source path='PROD'/><target name='org.qemu.guest_agent.0'/></channel><graphics listen='PROD'/>
            <tpm><backend type='emulator'><source path='PROD'/></backend></tpm><memory model='nvdimm'>PROD</memory>
            <filesystem>PROD</filesystem><hostdev>PROD</hostdev><vsock>PROD</vsock><invented>PROD</invented></devices></domain>";
        let copy = Blueprint::new(text, &selected).unwrap();
        assert!(!copy.xml.contains("PROD") && xml::parse(&copy.xml).is_ok(), "{}", copy.xml);
        assert_eq!(
            (copy.disks.len(), copy.ports.len(), copy.warnings.len()),
            (1, 1, 10),
            "{:?}",
            copy.warnings
        );
        assert!(
            Blueprint::new(
                "<domain><os><loader type='pflash'>/fw</loader></os></domain>",
                &selected
            )
            .is_err()
        );
    }
}
