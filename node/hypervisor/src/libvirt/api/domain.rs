//! What libvirt has of one domain, and what ends it.

use std::time::Duration;

use virt::{
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

use super::{
    calls,
    events::Part,
    failure::Failure,
    raw::{self, Busy, Job},
    state::{self, Side},
    xml,
};
use crate::{Copy, Progress, VmId};

/// Where libvirt keeps persistent definitions.
pub(crate) const DEFINITIONS: &str = "/etc/libvirt/qemu";

/// What this host has of a domain.
///
/// Asks as little as possible: a QEMU that is frozen in its migration answers nothing, and libvirt
/// waits for it where its monitor is needed.
pub(crate) fn copy_here(domain: &Domain, part: Part) -> Result<Copy, Failure> {
    // Before its state: a porter that ends between the two questions must not pass for a paused guest.
    let has_porter = is_porter(domain)?;
    copy_in(domain, part, has_porter, raw::state(domain)?)?.ok_or(Failure::Busy("stopping"))
}

/// The same for a state that has been read. `None` while that state allows no conclusion.
pub(crate) fn copy_in(
    domain: &Domain,
    part: Part,
    has_porter: bool,
    (state, reason): (u32, u32),
) -> Result<Option<Copy>, Failure> {
    if has_porter {
        let comes = part.incoming || !part.outgoing && !domain.is_persistent()?;
        return Ok(Some(if comes { Copy::Incoming } else { Copy::Switching }));
    }
    if part.exited && state::side_matters(state, reason) {
        // libvirt is about to notice: it clears up behind the process.
        return Ok(Some(Copy::ShutOff));
    }
    let side = if !state::side_matters(state, reason) || part.outgoing {
        Side::Source
    } else if part.incoming {
        Side::Destination
    } else if domain.is_persistent()? {
        // An arrival is transient until it is complete.
        Side::Source
    } else {
        job_side(domain)?.unwrap_or(Side::Destination)
    };
    let copy = state::copy_of(state, reason, side);
    // A guest that runs ahead of its memory may be paused for its storage.
    if copy == Some(Copy::Paused) && part.incoming && job_side(domain)? == Some(Side::Destination) {
        return Ok(Some(Copy::Incoming));
    }
    Ok(copy)
}

/// The side of a domain's migration, if it has one under way.
pub(crate) fn job_side(domain: &Domain) -> Result<Option<Side>, virt::error::Error> {
    side_of(raw::job(domain))
}

/// The job of a domain's outgoing migration, from one query of its monitor.
pub(crate) fn outgoing_job(domain: &Domain) -> Result<Option<Job>, Error> {
    let found = raw::job(domain);
    let job = found.as_ref().ok().copied();
    Ok(side_of(found)?.filter(|side| *side == Side::Source).and(job))
}

fn side_of(job: Result<Job, Error>) -> Result<Option<Side>, Error> {
    match job {
        Ok(job) => Ok(match (job.kind, job.operation) {
            (sys::VIR_DOMAIN_JOB_BOUNDED | sys::VIR_DOMAIN_JOB_UNBOUNDED, operation) => {
                match operation {
                    sys::VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT => Some(Side::Source),
                    sys::VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN => Some(Side::Destination),
                    _ => None,
                }
            }
            _ => None,
        }),
        // libvirt counts a migration at its source only, and says so at the destination.
        Err(error) if error.code() == ErrorNumber::OperationUnsupported.into() => {
            Ok(Some(Side::Destination))
        }
        Err(error) if calls::is_wrong_state(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn progress_of(job: &Job, switchover_bandwidth: Option<u64>) -> Progress {
    Progress {
        remaining: job.memory_remaining,
        sent: job.memory_processed,
        total: job.memory_total,
        // Measured from the second pass on.
        dirty_rate: (job.pass > 1).then_some(job.dirty_rate * job.page_size),
        pass: u32::try_from(job.pass).unwrap_or(u32::MAX).max(1),
        rewritten_counted: false,
        downtime_ms: job.downtime_ms,
        switchover_bandwidth,
    }
}

/// Ends what is left at the source of a guest that ran at its destination.
pub(crate) fn end_half(domain: &Domain) -> Result<(), Failure> {
    let (state, reason) = raw::state(domain)?;
    if state::is_half(state, reason) { Ok(domain.destroy()?) } else { Ok(()) }
}

/// All that it takes to define a domain again.
pub(crate) fn definition_of(domain: &Domain) -> Result<String, virt::error::Error> {
    domain.xml_desc(next_start(domain)? | sys::VIR_DOMAIN_XML_SECURE)
}

/// The same without what libvirt adds by itself, which an earlier release may not know.
pub(crate) fn migratable_definition(domain: &Domain) -> Result<String, virt::error::Error> {
    domain
        .xml_desc(next_start(domain)? | sys::VIR_DOMAIN_XML_SECURE | sys::VIR_DOMAIN_XML_MIGRATABLE)
}

/// The flag that gives the definition for a domain's next start.
///
/// libvirt keeps the last definition of a guest that was undefined while it ran, and never updates it. Unlike the guest's
/// own, it lacks the aliases that libvirt assigns at a start.
pub(crate) fn next_start(domain: &Domain) -> Result<u32, virt::error::Error> {
    let aliases = |flag| domain.xml_desc(flag).map(|text| text.matches("<alias ").count());
    let is_stale =
        !domain.is_persistent()? && aliases(sys::VIR_DOMAIN_XML_INACTIVE)? != aliases(0)?;
    Ok(if is_stale { 0 } else { sys::VIR_DOMAIN_XML_INACTIVE })
}

/// Whether libvirt tried to resume the guest after a failed migration and could not. The usual cause is that the
/// destination's complete copy holds the locks of shared images.
pub(crate) fn failed_to_resume(domain: &Domain) -> Result<bool, Failure> {
    Ok(raw::state(domain)? == (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_API_ERROR))
}

/// Has the guest agent correct the clock, which under KVM continues where it stopped.
pub(crate) fn set_clock(domain: &Domain) -> Result<(), Failure> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    Ok(domain.set_time(now.as_secs().cast_signed(), now.subsec_nanos().cast_signed(), 0)?)
}

/// libvirt would start the VM from that state when it is next started here, in place of its own.
pub(crate) fn refuse_over_saved_state(domain: &Domain) -> Result<(), Failure> {
    if domain.has_managed_save(0)? {
        return Err(Failure::Refused(
            "this host has a managed save image of it; if that is obsolete, run `virsh \
             managedsave-remove`"
                .into(),
        ));
    }
    Ok(())
}

/// `None` for a test copy, which is no VM of this host.
pub(crate) fn id_of(domain: &Domain) -> Option<VmId> {
    domain.uuid_string().ok()?.parse().ok().filter(|vm| !is_test_copy(*vm))
}

pub(crate) fn is_test_copy(vm: VmId) -> bool {
    vm.0.starts_with(TEST_COPY)
}

/// How the UUID of a test copy begins.
const TEST_COPY: &[u8] = b"lifeboat";

pub(crate) fn id_of_copy(vm: VmId) -> VmId {
    unlisted_id(&vm.0)
}

/// The UUID under which a destination tries a VM's start.
pub(crate) fn id_of_trial(vm: VmId) -> VmId {
    unlisted_id(&[&vm.0, b"trial".as_slice()].concat())
}

fn unlisted_id(seed: &[u8]) -> VmId {
    let mut id = *blake3::hash(seed).as_bytes().first_chunk().expect("a hash is longer");
    id[..TEST_COPY.len()].copy_from_slice(TEST_COPY);
    VmId(id)
}

pub(crate) const AGENT_CHANNEL: &str = "org.qemu.guest_agent.0";

/// Whether a guest agent is connected, by the `live` definition.
pub(crate) fn has_agent(live: &str) -> Result<bool, Failure> {
    let document = xml::parse(live)?;
    let targets = xml::Query::all(document.root_element(), "devices/channel/target");
    Ok(targets.iter().any(|it| {
        (it.attribute("name"), it.attribute("state")) == (Some(AGENT_CHANNEL), Some("connected"))
    }))
}

/// How long libvirt may wait for a QEMU until it counts as one that hangs.
pub(crate) const HANGS_AFTER: Duration = Duration::from_secs(3);

/// Why such a VM stays.
pub(crate) const HANGS: &str =
    "its QEMU does not answer libvirt; check its storage and its process [vm-obstacle]";

/// Whether a domain's QEMU hangs.
pub(crate) fn hangs(busy: Busy) -> bool {
    matches!(busy, Busy::Occupied(time) if time >= HANGS_AFTER)
}

/// Refuses what would wait with libvirt for a QEMU that hangs.
pub(crate) fn refuse_if_it_hangs(domain: &Domain) -> Result<(), Failure> {
    match raw::busy(domain)? {
        Some(busy) if hangs(busy) => Err(Failure::Refused(HANGS.into())),
        _ => Ok(()),
    }
}

pub(crate) const PORTER_NAMESPACE: &str = "urn:lifeboat:porter:1";

/// Whether a domain's process is a porter. libvirt answers that without the process.
pub(crate) fn is_porter(domain: &Domain) -> Result<bool, Error> {
    let kind = i32::try_from(sys::VIR_DOMAIN_METADATA_ELEMENT).expect("a small number");
    match domain.metadata(kind, Some(PORTER_NAMESPACE), sys::VIR_DOMAIN_AFFECT_CURRENT) {
        Ok(_) => Ok(true),
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata.into() => Ok(false),
        Err(error) => Err(error),
    }
}

/// The bytes that a running guest has written to a disk; 0 if that is unknown.
pub(crate) fn written(domain: &Domain, target: &str) -> u64 {
    domain.block_stats(target).map_or(0, |stats| stats.wr_bytes.try_into().unwrap_or(0))
}

pub(crate) fn is_emulated(definition: &str) -> bool {
    xml::parse(definition).is_ok_and(|it| it.root_element().attribute("type") == Some("qemu"))
}

/// Whether a guest may migrate with auto-converge. Under CPU emulation, QEMU can then lose its writes to memory.
pub(crate) fn may_throttle(definition: &str) -> bool {
    !is_emulated(definition)
        || std::env::var_os("LIFEBOAT_TEST_THROTTLE_TCG").is_some_and(|it| it == "1")
}
