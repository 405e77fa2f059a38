//! The storage that the other VMs of this host use.
//!
//! Definitions are read from libvirt's files where those exist. Its API does not answer for a VM that is arriving
//! or whose QEMU hangs, and one such VM must not hold up all others.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use virt::{connect::Connect, domain::Domain, sys};

use super::{
    Backend,
    pools::Pool,
    references::{self, Reference},
    survey::Survey,
};
use crate::{
    VmId,
    files::{if_present, paths},
    libvirt::api::{
        calls,
        domain::{DEFINITIONS, id_of},
        failure::Failure,
        snapshots,
        xml::{self, Query},
    },
};

pub(crate) struct Resident {
    vm: VmId,
    name: String,
    references: Vec<Reference>,
    uses: OnceLock<Vec<Use>>,
}

/// One VM's use of one file or device.
#[derive(Debug, Clone)]
pub(crate) struct Use {
    pub(crate) vm: VmId,
    pub(crate) vm_name: String,
    /// With all links followed. The file may be missing. A network disk has its name here.
    pub(crate) path: PathBuf,
    pub(crate) identity: Option<String>,
    pub(crate) writes: bool,
    /// The image cannot be read, so its backing files are unknown.
    pub(crate) unreadable: bool,
}

impl Resident {
    pub(crate) fn all_but(
        except: Option<VmId>,
        connection: &Connect,
        run_directory: &Path,
        pools: &[Pool],
    ) -> Result<Vec<Self>, Failure> {
        let mut residents = Vec::new();
        for domain in connection.list_all_domains(0)? {
            let Some(vm) = id_of(&domain).filter(|vm| Some(*vm) != except) else { continue };
            let texts = match definitions(&domain, vm, run_directory) {
                Err(Failure::Libvirt(error)) if calls::is_absent(&error) => continue,
                texts => texts?,
            };
            let mut references = Vec::new();
            for text in texts {
                let document = xml::parse(&text)?;
                let root = document.root_element();
                references.extend(match root.has_tag_name("domainsnapshot") {
                    true => references::of_snapshot(root, pools),
                    false => references::of_domain(root.first("domain").unwrap_or(root), pools),
                });
            }
            residents.push(Self { vm, name: domain.name()?, references, uses: OnceLock::new() });
        }
        Ok(residents)
    }

    pub(crate) fn vm(&self) -> VmId {
        self.vm
    }

    /// The VM's name, if its definition has it write to this path. Does not touch its storage, which may hang.
    pub(crate) fn writes(&self, path: &Path) -> Option<&str> {
        self.references.iter().any(|one| one.written_path() == Some(path)).then_some(&self.name)
    }

    /// Everything in its chains, as of the first call.
    pub(crate) fn uses(&self) -> &[Use] {
        self.uses.get_or_init(|| self.follow_chains())
    }

    fn follow_chains(&self) -> Vec<Use> {
        let mut survey = Survey::default();
        let named = self.references.iter().map(|one| Reference { optional: false, ..one.clone() });
        survey.add(named.collect(), false);
        survey.errors.retain(|(_, error)| error.kind() != io::ErrorKind::NotFound);
        let uses = survey.items.iter().map(|item| Use {
            vm: self.vm,
            vm_name: self.name.clone(),
            path: match item.backend {
                Backend::Network { .. } => item.path().into(),
                _ => paths::resolve(item.path()).unwrap_or_else(|_| item.path().into()),
            },
            identity: item.local().map(|local| local.identity.clone()),
            writes: item.writable,
            unreadable: item.format == "qcow2"
                && survey.errors.iter().any(|(name, _)| *name == item.name),
        });
        uses.collect()
    }
}

fn definitions(domain: &Domain, vm: VmId, run_directory: &Path) -> Result<Vec<String>, Failure> {
    let mut texts = Vec::new();
    for (exists, directory, flags) in [
        (domain.id().is_some(), run_directory, 0),
        (domain.is_persistent()?, Path::new(DEFINITIONS), sys::VIR_DOMAIN_XML_INACTIVE),
    ] {
        if exists {
            let stored =
                if_present(fs::read_to_string(directory.join(format!("{}.xml", domain.name()?))))?;
            let stored = stored.filter(|text| text.contains(&vm.to_string()));
            texts.push(stored.map_or_else(|| domain.xml_desc(flags), Ok)?);
        }
    }
    texts.extend(snapshots::read(domain)?.into_iter().map(|snapshot| snapshot.xml));
    Ok(texts)
}
