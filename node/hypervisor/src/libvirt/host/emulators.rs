//! The emulators that libvirt offers on this host, and their machine types.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use roxmltree::Node;
use virt::connect::Connect;

use crate::{
    files::{
        paths::resolve,
        status::{Stamp, stamp_at},
    },
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        support::lock,
    },
};

/// libvirt examines the whole host for each answer.
const KEPT_FOR: Duration = Duration::from_secs(300);

/// One emulator, for one architecture and one accelerator.
#[derive(Debug, Clone, Default)]
pub(crate) struct Emulator {
    pub(crate) path: PathBuf,
    pub(crate) architecture: String,
    pub(crate) accelerator: String,
    /// Each name, with the versioned type that it stands for if it is an alias.
    pub(crate) machines: Vec<(String, Option<String>)>,
}

/// libvirt's answer.
#[derive(Default)]
pub(crate) struct Offered {
    pub(crate) emulators: Vec<Emulator>,
    /// The host's processor, as one line.
    pub(crate) processor: Option<String>,
    /// Those of the emulators. An upgrade changes them.
    pub(crate) stamps: Vec<Option<Stamp>>,
}

#[derive(Default)]
pub(crate) struct Emulators(Mutex<Option<(Instant, Arc<Offered>)>>);

impl Emulators {
    pub(crate) fn get(&self, connection: &Connect) -> Result<Arc<Offered>, Failure> {
        let known = lock(&self.0).clone().filter(|(at, known)| {
            at.elapsed() < KEPT_FOR
                && !known.emulators.is_empty()
                && known.stamps == stamps(&known.emulators)
        });
        if let Some((_, known)) = known {
            return Ok(known);
        }
        let offered = Arc::new(Offered::parse(&connection.capabilities()?)?);
        *lock(&self.0) = Some((Instant::now(), Arc::clone(&offered)));
        Ok(offered)
    }
}

fn stamps(emulators: &[Emulator]) -> Vec<Option<Stamp>> {
    emulators.iter().map(|it| stamp_at(&it.path).ok()).collect()
}

impl Offered {
    pub(crate) fn parse(capabilities: &str) -> Result<Self, Failure> {
        let document = xml::parse(capabilities)?;
        let root = document.root_element();
        let kinds = root.all("guest/arch/domain").into_iter();
        let emulators = Vec::from_iter(kinds.filter_map(Emulator::read));
        let processor = root.first("host/cpu").and_then(processor);
        Ok(Self { stamps: stamps(&emulators), emulators, processor })
    }

    /// Those that can run a domain of this kind. libvirt's default comes first.
    pub(crate) fn suiting<'a>(
        &'a self,
        domain: Node<'a, 'a>,
    ) -> impl Iterator<Item = &'a Emulator> {
        self.emulators.iter().filter(move |it| {
            domain.attribute_at("os/type", "arch") == Some(&it.architecture)
                && domain.attribute("type") == Some(&it.accelerator)
        })
    }
}

fn processor<'a>(cpu: Node<'a, 'a>) -> Option<String> {
    let names = ["vendor", "model"].into_iter().filter_map(|it| cpu.text_at(it));
    let features = cpu.all("feature").into_iter().filter_map(|it| it.attribute("name"));
    Some(Vec::from_iter(names.chain(features)).join(" ")).filter(|it| !it.is_empty())
}

impl Emulator {
    /// What an accelerator's element lacks is in that of its architecture.
    fn read<'a>(kind: Node<'a, 'a>) -> Option<Self> {
        let architecture = kind.parent()?;
        let with = |name| if kind.first(name).is_some() { kind } else { architecture };
        let machine = |it: Node<'_, '_>| {
            Some((it.text()?.to_owned(), it.attribute("canonical").map(Into::into)))
        };
        Some(Self {
            path: with("emulator").text_at("emulator")?.into(),
            architecture: architecture.attribute("name")?.into(),
            accelerator: kind.attribute("type")?.into(),
            machines: with("machine").all("machine").into_iter().filter_map(machine).collect(),
        })
    }

    pub(crate) fn is_at(&self, path: &Path) -> bool {
        resolve(path).is_ok_and(|path| resolve(&self.path).is_ok_and(|own| own == path))
    }

    pub(crate) fn has(&self, machine: &str) -> bool {
        self.machines.iter().any(|(name, _)| name == machine)
    }

    /// The newest type of the same family that is not newer, or else the oldest. Distributions number their own types
    /// differently, so for one of another distribution it is the family's default.
    pub(crate) fn nearest(&self, machine: &str) -> Option<&str> {
        let (family, flavour, version) = split(machine)?;
        let comparable = self.machines.iter().filter_map(|(name, _)| {
            let own = split(name).filter(|it| (it.0, it.1) == (family, flavour))?;
            Some((own.2, &**name)).filter(|it| !it.0.is_empty() && !version.is_empty())
        });
        let not_newer = comparable.clone().filter(|(own, _)| *own <= version).max();
        let mut defaults = self.machines.iter().filter_map(|(_, versioned)| versioned.as_deref());
        let default = defaults.find(|it| split(it).is_some_and(|it| it.0 == family));
        not_newer.or(comparable.min()).map(|(_, name)| name).or(default)
    }
}

/// `pc-q35-rhel9.4.0` has the family `pc-q35`, the flavour `rhel`, and the version 9.4.0.
fn split(machine: &str) -> Option<(&str, &str, Vec<u32>)> {
    let mut families = ["pc-q35", "pc-i440fx", "virt", "pseries", "s390-ccw-virtio"].into_iter();
    let (family, rest) =
        families.find_map(|it| Some((it, machine.strip_prefix(it)?.strip_prefix('-')?)))?;
    let flavour = rest.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
    let numbers = rest[flavour.len()..].split('.').map(|it| it.parse().ok());
    Some((family, flavour, numbers.collect::<Option<_>>().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_machine_type_is_of_the_same_family() {
        let offered = Offered::parse(
            "<capabilities><guest><arch name='x86_64'><emulator>/qemu</emulator>
             <machine canonical='pc-q35-10.0'>q35</machine><machine>pc-q35-10.0</machine>
             <machine>pc-q35-9.2</machine><machine>pc-q35-5.2</machine><machine>pc-q35-rhel8.6.0</machine>
             <machine>microvm</machine><domain type='qemu'/><domain type='kvm'/></arch></guest></capabilities>",
        )
        .unwrap();
        for (machine, nearest) in [
            ("pc-q35-11.1", Some("pc-q35-10.0")),
            ("pc-q35-9.10", Some("pc-q35-9.2")),
            ("pc-q35-4.2", Some("pc-q35-5.2")),
            ("pc-q35-rhel9.4.0", Some("pc-q35-rhel8.6.0")),
            ("pc-q35-jammy-hpb", Some("pc-q35-10.0")),
            ("pc-i440fx-7.2", None),
            ("isapc", None),
        ] {
            assert_eq!(offered.emulators[1].nearest(machine), nearest, "{machine}");
        }
    }
}
