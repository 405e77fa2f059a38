//! Whether this host offers a VM's emulator, machine type, CPU, firmware and huge pages.

use std::{collections::BTreeSet, fs, path::Path};

use roxmltree::Node;
use virt::{connect::Connect, error::Error};

use super::{Manifest, Role, resources, variables};
use crate::{
    libvirt::api::{
        failure::Failure,
        raw,
        xml::{self, Query},
    },
    preflight::Finding,
};

/// This host, for the check of one VM.
pub(crate) struct Destination<'a> {
    pub(crate) connection: &'a Connect,
    pub(crate) site: &'a str,
    pub(crate) may_change_machine: bool,
    /// As in [`Manifest::processor`].
    pub(crate) processor: Option<&'a str>,
    /// Whether a boot trial judges the CPU and the devices.
    pub(crate) has_trial: bool,
    /// The VMs that are about to boot here.
    pub(crate) waiting: &'a [Node<'a, 'a>],
}

impl<'a> Destination<'a> {
    /// `has_memory`: whether the guest continues from its memory, and so needs exactly the CPU that it has now.
    pub(crate) fn check(
        &self,
        domain: Node<'a, 'a>,
        manifest: &Manifest,
        has_memory: bool,
    ) -> Result<Vec<Finding>, Failure> {
        let mut findings = missing_firmware(domain, manifest);
        if has_memory && manifest.run.is_some() {
            findings.extend(lacking_huge_pages(domain, self.waiting));
            findings.extend(resources::taken_ports(domain));
            findings.extend(resources::promised(domain, self.waiting));
        }
        let text = match capabilities(self.connection, domain) {
            Ok(text) => text,
            Err(error) if !self.connection.is_alive()? => return Err(error.into()),
            Err(error) => {
                return Ok([findings, vec![self.unsupported(&error, has_memory)]].concat());
            }
        };
        let document = xml::parse(&text)?;
        let offered = document.root_element();
        // libvirt ignores an element that it does not know, so no trial would fail.
        if domain.first("os/varstore").is_some() && offered.first("os/varstore").is_none() {
            findings.push(Finding::blocker(
                "firmware-missing",
                "the destination's libvirt would drop its UEFI variables, which are in a varstore",
                "install libvirt 12.1 or later there",
            ));
        }
        if !self.has_trial {
            findings.extend(unsupported_devices(domain, offered));
            findings.extend(missing_cpu(domain));
            findings.extend(missing_tpm(domain, offered));
            findings.extend(self.cpu_mismatch(domain, offered, manifest, has_memory).map(|why| {
                Finding::blocker(
                    "cpu-incompatible",
                    format!("the destination's CPU cannot run it: {why}"),
                    "give the VM a CPU model that both hosts support (virsh hypervisor-cpu-baseline) and restart it",
                )
            }));
        }
        Ok(findings)
    }

    fn unsupported(&self, error: &Error, has_memory: bool) -> Finding {
        let otherwise = match (self.may_change_machine, has_memory) {
            (false, _) => format!(
                ", or let VMs boot there with another machine type: `lifeboat config set mapping.{}.machine=nearest`",
                self.site
            ),
            (true, true) => {
                ", or restart the VM there with `lifeboat evacuate --restart always`".into()
            }
            (true, false) => String::new(),
        };
        Finding::blocker(
            "machine-unsupported",
            format!("the destination cannot run its emulator or machine type: {}", error.message()),
            format!("install a QEMU there that can{otherwise}"),
        )
    }

    fn cpu_mismatch<'o>(
        &self,
        domain: Node<'a, 'a>,
        offered: Node<'o, 'o>,
        manifest: &Manifest,
        has_memory: bool,
    ) -> Option<String> {
        let Some(own) = host_model(offered) else {
            let processors = manifest.processor.as_deref().zip(self.processor);
            return mismatch_by_name(domain, offered, processors.filter(|_| has_memory));
        };
        let source = manifest.host_cpu.as_deref();
        let cpu = required_cpu(domain, source, has_memory).filter(|_| source != Some(&own))?;
        let refusal = raw::compare_cpu(self.connection, platform(domain), &cpu).err()?;
        Some(refusal.message().to_owned())
    }
}

/// Where libvirt cannot compare CPUs, as on arm64, a model must be one that QEMU has. A guest that sees its host's
/// processor needs the same one. `processors` are those of the source and of this host.
fn mismatch_by_name<'a, 'o>(
    domain: Node<'a, 'a>,
    offered: Node<'o, 'o>,
    processors: Option<(&str, &str)>,
) -> Option<String> {
    let cpu = domain.first("cpu")?;
    let model = cpu.text_at("model").filter(|it| !["host", "max"].contains(it));
    if let Some(model) = model.filter(|_| cpu.attribute("mode").is_none_or(|it| it == "custom")) {
        let known = offered.all("cpu/mode/model");
        let is_usable =
            |it: &Node<'_, '_>| it.text() == Some(model) && it.attribute("usable") != Some("no");
        return (!known.is_empty() && !known.iter().any(is_usable))
            .then(|| format!("its QEMU has no model {model}"));
    }
    let (theirs, own) = processors.filter(|_| domain.attribute("type") != Some("qemu"))?;
    (theirs != own).then(|| format!("the guest runs on \"{theirs}\", but that host has \"{own}\""))
}

fn missing_firmware<'a>(domain: Node<'a, 'a>, manifest: &Manifest) -> Vec<Finding> {
    let has_variables = manifest.items.iter().any(|item| item.role == Role::DeviceState);
    let template = variables::template(domain).filter(|_| !has_variables);
    let roms =
        domain.all("devices/interface/rom").into_iter().filter_map(|rom| rom.attribute("file"));
    let files = domain.text_at("os/loader").into_iter().chain(template).chain(roms);
    let missing = |file| {
        Finding::blocker(
            "firmware-missing",
            format!("the destination lacks the firmware {file}"),
            "install the same firmware package there",
        )
    };
    files.filter(|it| !Path::new(it).exists()).map(missing).collect()
}

fn missing_tpm<'a, 'o>(domain: Node<'a, 'a>, offered: Node<'o, 'o>) -> Option<Finding> {
    let backends = offered.first("devices/tpm")?.all("enum/value");
    let is_missing = domain.attribute_at("devices/tpm/backend", "type") == Some("emulator")
        && backends.iter().all(|value| value.text() != Some("emulator"));
    is_missing.then(|| {
        Finding::blocker(
            "tpm-missing",
            "the destination cannot emulate a TPM",
            "install swtpm and swtpm-tools there",
        )
    })
}

/// The CPU that this host can give a domain of this kind, as a `<cpu>` element.
pub(crate) fn offered_cpu(
    connection: &Connect,
    definition: &str,
) -> Result<Option<String>, Failure> {
    match capabilities(connection, xml::parse(definition)?.root_element()) {
        Ok(text) => Ok(host_model(xml::parse(&text)?.root_element())),
        // The source's QEMU may have been upgraded or removed since the VM was defined.
        Err(_) => Ok(None),
    }
}

/// Emulator, architecture, machine type and accelerator.
fn platform<'a>(domain: Node<'a, 'a>) -> [Option<&'a str>; 4] {
    let os = |name| domain.attribute_at("os/type", name);
    [domain.text_at("devices/emulator"), os("arch"), os("machine"), domain.attribute("type")]
}

pub(crate) fn capabilities<'a>(
    connection: &Connect,
    domain: Node<'a, 'a>,
) -> Result<String, Error> {
    let [emulator, architecture, machine, accelerator] = platform(domain);
    connection.domain_capabilities(emulator, architecture, machine, accelerator, 0)
}

fn host_model<'a>(capabilities: Node<'a, 'a>) -> Option<String> {
    let mode = capabilities
        .all("cpu/mode")
        .into_iter()
        .find(|mode| mode.attribute("name") == Some("host-model"))?;
    // Guests get `invtsc` only if they ask for it.
    let features = mode
        .all("feature")
        .into_iter()
        .filter(|feature| feature.attribute("name") != Some("invtsc"));
    let parts = [mode.first("model")?].into_iter().chain(mode.first("vendor")).chain(features);
    Some(format!(
        "<cpu mode='custom' match='exact'>{}</cpu>",
        parts.map(xml::source_text).collect::<String>()
    ))
}

fn required_cpu<'a>(
    domain: Node<'a, 'a>,
    source_cpu: Option<&'a str>,
    has_memory: bool,
) -> Option<String> {
    let cpu = domain.first("cpu")?;
    if cpu.attribute("mode").is_some_and(|mode| mode != "custom") {
        return source_cpu.filter(|_| has_memory).map(Into::into);
    }
    let is_enforced = has_memory || cpu.attribute("check") != Some("none");
    // libvirt's comparison skips forced features, but a guest that has one cannot lose it.
    let forced = if has_memory { "policy='require'" } else { "policy='force'" };
    (is_enforced && cpu.first("model").is_some())
        .then(|| xml::source_text(cpu).replace("policy='force'", forced))
}

/// Distributions package SPICE and some video devices apart from QEMU.
fn unsupported_devices<'a>(domain: Node<'a, 'a>, offered: Node<'a, 'a>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (device, path) in [("graphics", "devices/graphics"), ("video", "devices/video/model")] {
        let known = offered.all(&format!("devices/{device}/enum/value"));
        for kind in domain.all(path).iter().filter_map(|node| node.attribute("type")) {
            if !known.is_empty() && known.iter().all(|value| value.text() != Some(kind)) {
                let problem = format!("the destination's QEMU has no {kind} {device} device");
                findings.push(Finding::blocker(
                    "machine-unsupported",
                    problem,
                    "install the same QEMU modules there, or give the VM another device, such as VNC for SPICE",
                ));
            }
        }
    }
    findings
}

fn missing_cpu<'a>(domain: Node<'a, 'a>) -> Option<Finding> {
    let sets = domain.elements().filter_map(|node| node.attribute("cpuset"));
    let highest: u32 =
        sets.flat_map(|set| set.split([',', '-'])).filter_map(|cpu| cpu.parse().ok()).max()?;
    let problem = format!("it is pinned to CPU {highest}, which the destination does not have");
    let missing = !Path::new(&format!("/sys/devices/system/cpu/cpu{highest}")).exists();
    missing.then(|| {
        Finding::blocker(
            "cpu-incompatible",
            problem,
            "change the pinning (virsh vcpupin, virsh emulatorpin)",
        )
    })
}

pub(crate) fn lacking_huge_pages<'a>(
    domain: Node<'a, 'a>,
    waiting: &[Node<'a, 'a>],
) -> Option<Finding> {
    huge_pages(domain, waiting, Path::new("/sys/kernel/mm/hugepages"))
}

/// The sizes of a VM's huge pages, and its memory, in KiB.
fn huge_memory<'a>(domain: Node<'a, 'a>) -> Option<(BTreeSet<u64>, u64)> {
    let pages = domain.first("memoryBacking/hugepages")?.all("page");
    let mut sizes_kib: BTreeSet<u64> =
        pages.iter().filter_map(|page| page.attribute("size")?.parse().ok()).collect();
    if sizes_kib.is_empty() {
        let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let mut words = meminfo.split_whitespace().skip_while(|word| *word != "Hugepagesize:");
        sizes_kib.extend(words.nth(1).and_then(|size| size.parse::<u64>().ok()));
    }
    Some((sizes_kib, domain.text_at("memory")?.parse().ok()?))
}

fn huge_pages<'a>(domain: Node<'a, 'a>, waiting: &[Node<'a, 'a>], sysfs: &Path) -> Option<Finding> {
    let (sizes_kib, needed_kib) = huge_memory(domain)?;
    let free = |size: &u64| {
        let count =
            fs::read_to_string(sysfs.join(format!("hugepages-{size}kB/free_hugepages"))).ok()?;
        count.trim().parse::<u64>().ok()?.checked_mul(*size)
    };
    let others = waiting.iter().filter_map(|it| huge_memory(*it));
    let promised = others.filter(|(sizes, _)| !sizes.is_disjoint(&sizes_kib)).map(|(_, kib)| kib);
    let free_kib = promised.fold(sizes_kib.iter().filter_map(free).sum(), u64::saturating_sub);
    (needed_kib > free_kib).then(|| {
        let problem = format!(
            "it needs {} MiB of huge pages, and the destination has {} MiB free",
            needed_kib >> 10,
            free_kib >> 10
        );
        Finding::blocker("hugepages-missing", problem, "allocate more there (virsh allocpages)")
    })
}

#[cfg(test)]
mod tests {
    use roxmltree::Document;

    use super::*;

    #[test]
    fn a_passed_through_cpu_matters_only_for_a_guest_with_memory() {
        let document = Document::parse("<domain><cpu mode='host-passthrough'/></domain>").unwrap();
        assert_eq!(
            required_cpu(document.root_element(), Some("source"), true).as_deref(),
            Some("source")
        );
        assert_eq!(required_cpu(document.root_element(), Some("source"), false), None);
    }

    #[test]
    fn without_a_comparison_a_model_must_exist_and_a_passed_through_processor_be_the_same() {
        let offered = "<c><cpu><mode><model usable='unknown'>cortex-a57</model></mode></cpu></c>";
        let offered = Document::parse(offered).unwrap();
        let (same, other) = (Some(("N1", "N1")), Some(("N1", "V2")));
        for (kind, cpu, processors, fits) in [
            ("qemu", "mode='custom'><model>cortex-a57</model>", other, true),
            ("qemu", "mode='custom'><model>cortex-a710</model>", same, false),
            ("qemu", "mode='maximum'>", other, true),
            ("kvm", "mode='host-passthrough'>", same, true),
            ("kvm", "mode='host-passthrough'>", other, false),
            ("kvm", "mode='host-passthrough'>", None, true),
        ] {
            let text = format!("<domain type='{kind}'><cpu {cpu}</cpu></domain>");
            let domain = Document::parse(&text).unwrap();
            let found = mismatch_by_name(domain.root_element(), offered.root_element(), processors);
            assert_eq!(found.is_none(), fits, "{text}");
        }
    }

    #[test]
    fn display_devices_and_pinned_cpus_must_exist() {
        let offered = Document::parse(
            "<c><devices><graphics><enum><value>vnc</value></enum></graphics></devices></c>",
        )
        .unwrap();
        for (kind, cpus, fits) in [("vnc", "0", true), ("spice", "0,2-99999", false)] {
            let xml = format!(
                "<domain><vcpu cpuset='{cpus}'/><devices><graphics type='{kind}'/></devices></domain>"
            );
            let domain = Document::parse(&xml).unwrap();
            assert_eq!(
                unsupported_devices(domain.root_element(), offered.root_element()).is_empty(),
                fits
            );
            assert_eq!(missing_cpu(domain.root_element()).is_none(), fits);
        }
    }

    #[test]
    fn huge_pages_of_the_right_size_must_be_free() {
        let sysfs = tempfile::tempdir().unwrap();
        fs::create_dir(sysfs.path().join("hugepages-2048kB")).unwrap();
        fs::write(sysfs.path().join("hugepages-2048kB/free_hugepages"), "2\n").unwrap();
        let xml = |(memory, size): (u64, u64)| {
            format!(
                "<domain><memory>{memory}</memory><memoryBacking><hugepages><page size='{size}'/></hugepages></memoryBacking></domain>"
            )
        };
        for (own, waiting, fits) in [
            ((4096, 2048), (0, 2048), true),
            ((6144, 2048), (0, 2048), false),
            ((4096, 1048576), (0, 2048), false),
            ((4096, 2048), (2048, 2048), false),
            ((4096, 2048), (1048576, 1048576), true),
        ] {
            let texts = [own, waiting].map(xml);
            let [own, waiting] = [0, 1].map(|at| Document::parse(&texts[at]).unwrap());
            let found = huge_pages(own.root_element(), &[waiting.root_element()], sysfs.path());
            assert_eq!(found.is_none(), fits, "{texts:?}");
        }
    }
}
