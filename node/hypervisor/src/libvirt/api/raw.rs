//! What libvirt's C interface offers and the safe crate over it does not (or not soundly).
//!
//! With `callbacks`, the only code of the driver that calls C. It never blocks longer than the libvirt call it makes.

use std::{
    ffi::{CStr, CString, c_int},
    mem::ManuallyDrop,
    ptr,
    time::Duration,
};

use virt::{
    connect::Connect,
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

/// A domain's job as libvirt counts it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Job {
    /// A `virDomainJobType`.
    pub(crate) kind: u32,
    /// A `virDomainJobOperation`.
    pub(crate) operation: u32,
    pub(crate) memory_total: u64,
    pub(crate) memory_processed: u64,
    pub(crate) memory_remaining: u64,
    pub(crate) page_size: u64,
    /// Bytes per second at which memory is sent, as QEMU last measured it.
    pub(crate) memory_rate: u64,
    /// Pages per second.
    pub(crate) dirty_rate: u64,
    pub(crate) pass: u64,
    pub(crate) downtime_ms: Option<u64>,
    /// Whether QEMU slows the guest's processors down.
    pub(crate) is_throttled: bool,
}

/// State and reason of a domain, as libvirt numbers them.
///
/// `virt::Domain::state` ignores that the call failed; this one does not.
pub(crate) fn state(domain: &Domain) -> Result<(u32, u32), Error> {
    let (mut state, mut reason): (c_int, c_int) = (0, 0);
    // SAFETY: the domain pointer is valid as long as `domain` lives, and both integers outlive the
    // call, which keeps no reference to them.
    let code = unsafe { sys::virDomainGetState(domain.as_ptr(), &mut state, &mut reason, 0) };
    checked(code)?;
    Ok((state.unsigned_abs(), reason.unsigned_abs()))
}

/// What keeps libvirt from asking a domain's QEMU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Busy {
    /// It has been waiting so long for an answer of that QEMU.
    Occupied(Duration),
    /// A step of a migration, or of another long job. Whether that is stuck cannot be told.
    InJob,
}

/// Whether libvirt is busy with the domain's QEMU. Tells it without waiting itself, of a QEMU that
/// hangs, too.
pub(crate) fn busy(domain: &Domain) -> Result<Option<Busy>, Error> {
    let mut control =
        sys::virDomainControlInfo { state: sys::VIR_DOMAIN_CONTROL_OK, details: 0, stateTime: 0 };
    // SAFETY: the domain pointer is valid as long as `domain` lives, and `control` outlives the
    // call, which keeps no reference to it.
    match checked(unsafe { sys::virDomainGetControlInfo(domain.as_ptr(), &mut control, 0) }) {
        Ok(()) => {}
        // Nobody waits for a QEMU that is not there.
        Err(error) if error.code() == ErrorNumber::OperationInvalid.into() => return Ok(None),
        Err(error) => return Err(error),
    }
    Ok(match control.state {
        sys::VIR_DOMAIN_CONTROL_OCCUPIED => {
            Some(Busy::Occupied(Duration::from_millis(control.stateTime)))
        }
        sys::VIR_DOMAIN_CONTROL_JOB => Some(Busy::InJob),
        _ => None,
    })
}

/// How many checkpoints libvirt knows of the domain.
pub(crate) fn checkpoints(domain: &Domain) -> Result<u32, Error> {
    // SAFETY: the domain pointer is valid as long as `domain` lives; with a null pointer libvirt
    // counts only.
    let number = unsafe { sys::virDomainListAllCheckpoints(domain.as_ptr(), ptr::null_mut(), 0) };
    checked(number)?;
    Ok(number.unsigned_abs())
}

/// The longest pause that the domain's switchover may take, in milliseconds.
pub(crate) fn max_downtime(domain: &Domain) -> Result<u64, Error> {
    let mut milliseconds = 0;
    // SAFETY: the domain pointer is valid as long as `domain` lives, and the number outlives the
    // call, which keeps no reference to it.
    let code =
        unsafe { sys::virDomainMigrateGetMaxDowntime(domain.as_ptr(), &mut milliseconds, 0) };
    checked(code)?;
    Ok(milliseconds)
}

/// A parameter of a migration.
pub(crate) enum Parameter<'a> {
    Text(&'a str),
    Integer(i32),
    Unsigned(u64),
}

/// Migrates the domain with those of the parameters that have a value; returns when that is over.
///
/// `virt::MigrateParameters` lacks the bandwidth for the switchover.
pub(crate) fn migrate(
    domain: &Domain,
    destination: &str,
    parameters: &[(&CStr, Option<Parameter<'_>>)],
    flags: u32,
) -> Result<(), Error> {
    let destination = CString::new(destination)?;
    let (mut values, mut room) = (TypedValues { first: ptr::null_mut(), count: 0 }, 0);
    for (name, value) in parameters {
        let (first, count, name) = (&mut values.first, &mut values.count, name.as_ptr());
        // SAFETY: `first`, `count` and `room` describe an array that only these calls have allocated, or none yet.
        // Names and texts end in a null byte, and are copied.
        checked(unsafe {
            match *value {
                None => continue,
                Some(Parameter::Text(text)) => {
                    let text = CString::new(text)?;
                    sys::virTypedParamsAddString(first, count, &mut room, name, text.as_ptr())
                }
                Some(Parameter::Integer(number)) => {
                    sys::virTypedParamsAddInt(first, count, &mut room, name, number)
                }
                Some(Parameter::Unsigned(number)) => {
                    sys::virTypedParamsAddULLong(first, count, &mut room, name, number)
                }
            }
        })?;
    }
    let count = values.count.unsigned_abs();
    // SAFETY: the domain, the text and the array outlive the call, which keeps no reference to them.
    checked(unsafe {
        sys::virDomainMigrateToURI3(
            domain.as_ptr(),
            destination.as_ptr(),
            values.first,
            count,
            flags,
        )
    })
}

/// Cancels the domain's job.
pub(crate) fn abort_job(domain: &Domain) -> Result<(), Error> {
    // SAFETY: the domain pointer is valid as long as `domain` lives.
    checked(unsafe { sys::virDomainAbortJob(domain.as_ptr()) })
}

/// Has the guest of a migration that began with `POSTCOPY` go ahead.
pub(crate) fn start_post_copy(domain: &Domain) -> Result<(), Error> {
    // SAFETY: the domain pointer is valid as long as `domain` lives.
    checked(unsafe { sys::virDomainMigrateStartPostCopy(domain.as_ptr(), 0) })
}

/// The domain's present job; its kind is `VIR_DOMAIN_JOB_NONE` if there is none.
///
/// `virt::Domain::job_stats` makes a vector from a null pointer when there is no job.
pub(crate) fn job(domain: &Domain) -> Result<Job, Error> {
    let mut kind: c_int = 0;
    let mut values = TypedValues { first: ptr::null_mut(), count: 0 };
    // SAFETY: the domain pointer is valid as long as `domain` lives; libvirt writes to the three
    // out-parameters only during the call. What it allocates is freed when `values` is dropped.
    let code = unsafe {
        sys::virDomainGetJobStats(
            domain.as_ptr(),
            &mut kind,
            &mut values.first,
            &mut values.count,
            0,
        )
    };
    checked(code)?;
    let number = |name| values.unsigned(name).unwrap_or(0);
    Ok(Job {
        kind: kind.unsigned_abs(),
        operation: values.integer(sys::VIR_DOMAIN_JOB_OPERATION).unwrap_or(0).unsigned_abs(),
        memory_total: number(sys::VIR_DOMAIN_JOB_MEMORY_TOTAL),
        memory_processed: number(sys::VIR_DOMAIN_JOB_MEMORY_PROCESSED),
        memory_remaining: number(sys::VIR_DOMAIN_JOB_MEMORY_REMAINING),
        page_size: number(sys::VIR_DOMAIN_JOB_MEMORY_PAGE_SIZE),
        memory_rate: number(sys::VIR_DOMAIN_JOB_MEMORY_BPS),
        dirty_rate: number(sys::VIR_DOMAIN_JOB_MEMORY_DIRTY_RATE),
        pass: number(sys::VIR_DOMAIN_JOB_MEMORY_ITERATION),
        downtime_ms: values.unsigned(sys::VIR_DOMAIN_JOB_DOWNTIME),
        is_throttled: values.integer(sys::VIR_DOMAIN_JOB_AUTO_CONVERGE_THROTTLE) > Some(0),
    })
}

/// Has QEMU find out, over so many seconds, how fast the domain's guest rewrites its memory.
pub(crate) fn sample_dirty_rate(domain: &Domain, seconds: u8) -> Result<(), Error> {
    let mode = sys::VIR_DOMAIN_DIRTYRATE_MODE_PAGE_SAMPLING;
    // SAFETY: the domain pointer is valid as long as `domain` lives.
    checked(unsafe { sys::virDomainStartDirtyRateCalc(domain.as_ptr(), seconds.into(), mode) })
}

/// What it found, in bytes per second; `None` if it has not, or does not answer now.
pub(crate) fn dirty_rate(domain: &Domain) -> Result<Option<u64>, Error> {
    // SAFETY: it is used only as long as `domain` lives.
    let mut domains = [unsafe { domain.as_ptr() }, ptr::null_mut()];
    let mut records = ptr::null_mut();
    // SAFETY: the domain pointer is valid as long as `domain` lives, and the list ends in null, as libvirt asks for; it
    // writes to the out-parameter only during the call.
    let found = unsafe {
        sys::virDomainListGetStats(
            domains.as_mut_ptr(),
            sys::VIR_DOMAIN_STATS_DIRTYRATE,
            &mut records,
            sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT,
        )
    };
    checked(found)?;
    // SAFETY: libvirt allocated as many records as it says, all valid until the list is freed.
    let record = (found > 0).then(|| unsafe { &**records });
    let rate = record.and_then(|record| {
        // They belong to the list.
        let values = ManuallyDrop::new(TypedValues { first: record.params, count: record.nparams });
        let status = values.integer(sys::VIR_DOMAIN_STATS_DIRTYRATE_CALC_STATUS)?.unsigned_abs();
        let measured = status == sys::VIR_DOMAIN_DIRTYRATE_MEASURED;
        let rate = values.long(sys::VIR_DOMAIN_STATS_DIRTYRATE_MEGABYTES_PER_SECOND)?;
        measured.then(|| rate.unsigned_abs() << 20)
    });
    // SAFETY: libvirt allocated the list, and nothing refers to it any more.
    unsafe { sys::virDomainStatsRecordListFree(records) };
    Ok(rate)
}

/// Fails, with the reason, unless this host can give a guest this `<cpu>`. `platform` is the guest's emulator,
/// architecture, machine type and accelerator.
pub(crate) fn compare_cpu(
    connection: &Connect,
    platform: [Option<&str>; 4],
    cpu: &str,
) -> Result<(), Error> {
    let [emulator, architecture, machine, accelerator] =
        platform.map(|text| text.map(CString::new).transpose());
    let (texts, cpu) = ([emulator?, architecture?, machine?, accelerator?], CString::new(cpu)?);
    let [emulator, architecture, machine, accelerator] =
        texts.each_ref().map(|text| text.as_deref().map_or(ptr::null(), CStr::as_ptr));
    let flags = sys::VIR_CONNECT_COMPARE_CPU_FAIL_INCOMPATIBLE;
    // SAFETY: the connection and the texts outlive the call, which keeps no reference to them and accepts null.
    checked(unsafe {
        sys::virConnectCompareHypervisorCPU(
            connection.as_ptr(),
            emulator,
            architecture,
            machine,
            accelerator,
            cpu.as_ptr(),
            flags,
        )
    })
}

/// An array that libvirt allocated.
struct TypedValues {
    first: sys::virTypedParameterPtr,
    count: c_int,
}

impl TypedValues {
    fn unsigned(&self, name: &CStr) -> Option<u64> {
        let mut value = 0;
        // SAFETY: `first` and `count` describe what libvirt allocated (it accepts null and zero);
        // `name` ends in a null byte.
        let found = unsafe {
            sys::virTypedParamsGetULLong(self.first, self.count, name.as_ptr(), &mut value)
        };
        (found == 1).then_some(value)
    }

    fn long(&self, name: &CStr) -> Option<i64> {
        let mut value = 0;
        // SAFETY: as in `unsigned`.
        let found = unsafe {
            sys::virTypedParamsGetLLong(self.first, self.count, name.as_ptr(), &mut value)
        };
        (found == 1).then_some(value)
    }

    fn integer(&self, name: &CStr) -> Option<i32> {
        let mut value = 0;
        // SAFETY: as in `unsigned`.
        let found =
            unsafe { sys::virTypedParamsGetInt(self.first, self.count, name.as_ptr(), &mut value) };
        (found == 1).then_some(value)
    }
}

impl Drop for TypedValues {
    fn drop(&mut self) {
        // SAFETY: libvirt allocated the array, nobody else frees it, and null is accepted.
        unsafe { sys::virTypedParamsFree(self.first, self.count) };
    }
}

pub(super) fn checked(code: c_int) -> Result<(), Error> {
    if code < 0 { Err(Error::last_error()) } else { Ok(()) }
}
