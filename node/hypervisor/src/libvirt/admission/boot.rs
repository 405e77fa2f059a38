//! The cold-boot check: whether a VM could start here from its persistent definition.
//!
//! A running guest holds files, ports, huge pages and devices that a new QEMU has to obtain again. What would fail is a
//! warning in `plan` and `doctor`, rules out a restart migration, and blocks a recovery and its test.

use std::path::Path;

use roxmltree::{Document, Node};
use virt::connect::Connect;

use super::{Decision, Freshness, Proof, decide_with};
use crate::{
    VmId,
    libvirt::{
        api::{calls, failure::Failure, xml},
        host::{Host, trials},
        needs::{
            Manifest, machine, references, resources, rewrite,
            ties::{Mark, Ties},
        },
    },
    preflight::{Assessment, Finding},
};

/// What this host lacks for a start of the rewritten definition, beyond what blocks every migration.
/// `waiting` has the definitions of the VMs that are about to boot here.
pub(crate) fn check(definition: &str, waiting: &[String]) -> Result<Vec<Finding>, Failure> {
    let (document, waiting) = (xml::parse(definition)?, parse_all(waiting)?);
    let (domain, waiting) = (document.root_element(), roots(&waiting));
    let mut findings = Vec::from_iter(machine::lacking_huge_pages(domain, &waiting));
    findings.extend(resources::lacking(domain));
    findings.extend(resources::promised(domain, &waiting));
    Ok(findings)
}

pub(super) fn parse_all(definitions: &[String]) -> Result<Vec<Document<'_>>, Failure> {
    definitions.iter().map(|text| xml::parse(text)).collect()
}

pub(super) fn roots<'a>(documents: &'a [Document<'a>]) -> Vec<Node<'a, 'a>> {
    documents.iter().map(Document::root_element).collect()
}

/// Source: the files that a boot needs and that only the running guest still has open.
pub(crate) fn deleted_files(manifest: &Manifest) -> Result<Vec<Finding>, Failure> {
    let Some(text) = manifest.persistent_xml.as_ref().filter(|_| manifest.run.is_some()) else {
        return Ok(Vec::new());
    };
    let named = references::of_domain(xml::parse(text)?.root_element(), &manifest.pools);
    let is_open =
        |path: &Path| manifest.items.iter().any(|it| it.path() == path && it.local().is_some());
    let deleted = named.iter().filter_map(|it| it.required_path());
    let findings = deleted.filter(|path| is_open(path) && !path.exists()).map(|path| {
        Finding::blocker(
            "file-deleted",
            format!("{} was deleted while the guest has it open", path.display()),
            "restore it, or eject it for the next boot (virsh change-media --eject --config)",
        )
    });
    Ok(findings.collect())
}

/// The starts of a VM that have failed here: a restart, or the trial of its latest replicated definition.
pub(super) fn known_failures(host: &Host, vm: VmId) -> Vec<Finding> {
    let point = host.records.replicas.get(vm).and_then(|it| it.point);
    let replaced =
        point.into_iter().flat_map(|it| it.unbootable).find(|it| it.code == trials::CODE);
    let tried = host.trials.of_replica(vm).and_then(|it| it.refusal(&host.settings().host));
    tried.or(replaced).or_else(|| host.failed_boots.of(vm)).into_iter().collect()
}

/// Rules out a restart for these reasons, and warns of them. They do not block a migration that needs no boot.
pub(crate) fn rule_out_restart(assessment: &mut Assessment, reasons: &[Finding]) {
    assessment.allows_restart &= reasons.is_empty();
    for Finding { code, problem, fix, .. } in reasons {
        let warning = Finding::warning(
            code,
            format!("it could not boot there, so it is never shut down for a restart: {problem}"),
            fix,
        );
        if !assessment.findings.iter().any(|it| it.problem == *problem || *it == warning) {
            assessment.findings.push(warning);
        }
    }
}

/// How a VM would boot here in a recovery, or in a test of one.
pub(crate) struct Recovered {
    pub(crate) decision: Decision,
    /// What concerns the machine, except its boot trial. The caller checks the VM's files.
    pub(crate) findings: Vec<Finding>,
    /// With this host's paths, networks and console ports.
    definition: String,
    /// The same with the block devices that the guest writes to on files, as the allow-list judges it.
    on_files: String,
}

impl Recovered {
    /// The rewritten definition, unless the allow-list refuses it.
    pub(crate) fn admitted(&self) -> Result<&str, Failure> {
        self.decision.inspector.admit(&self.on_files)?;
        Ok(&self.definition)
    }
}

/// What is known of a recovered VM.
#[derive(Clone, Copy)]
pub(crate) struct Circumstances {
    /// Whether the recovery boots it.
    pub(crate) boots: bool,
    /// Whether its disks come from a recovery point, and so may lack what the guest wrote later.
    pub(crate) goes_back: bool,
}

/// Checks and rewrites the persistent definition of a VM whose source cannot be asked.
pub(crate) fn recovered(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    Circumstances { boots, goes_back }: Circumstances,
) -> Result<Recovered, Failure> {
    let (mut text, mut findings) =
        (manifest.persistent_xml.clone().unwrap_or_default(), Vec::new());
    // Nobody can edit the definition before the VM is recovered, so such a device would keep it off for good.
    let document = xml::parse(&text)?;
    let missing = resources::missing_host_devices(document.root_element(), Path::new("/sys"));
    findings.extend(missing.iter().map(|(_, name)| {
        let problem = format!("it is recovered without {name}, which this host lacks");
        Finding::warning("device-missing", problem, "attach a replacement afterwards")
    }));
    text = rewrite::without(&text, missing.iter().map(|(device, _)| *device));
    if goes_back {
        text = rewrite::renew_generation_id(&text)?;
    }
    let on_files = manifest.with_devices_on_files(&text)?;
    let machine = Manifest {
        items: Vec::new(),
        snapshots: None,
        ties: manifest.ties.clone().or_else(|| {
            // This host rewrites the definition itself, so the release of its source does not matter.
            Some(Ties { home: Some(Mark::in_text(&text)?), ..Ties::default() })
        }),
        persistent_xml: Some(on_files.clone()),
        ..manifest.clone()
    };
    let decision = decide_with(host, connection, &machine, Proof::Trial, Freshness::Now)?;
    let is_of_boot = |it: &Finding| decision.boot.iter().any(|boot| boot.code == it.code);
    findings.extend(
        decision.assessment.findings.iter().filter(|it| it.blocks || !is_of_boot(it)).cloned(),
    );
    // An instance that the recovery replaces gives its ports and huge pages back first.
    let runs_here = calls::find(connection, manifest.vm)?.is_some_and(|it| it.id().is_some());
    let blocks = boots && !runs_here;
    findings.extend(decision.boot.iter().map(|it| Finding { blocks, ..it.clone() }));
    let (definition, on_files) =
        (decision.rewrite.apply_for_boot(&text)?, decision.rewrite.apply_for_boot(&on_files)?);
    Ok(Recovered { decision, findings, definition, on_files })
}
