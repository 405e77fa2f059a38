//! libvirt's calls for backups, checkpoints and block jobs, which the safe crate lacks.

use std::{
    ffi::{CStr, CString, c_int},
    ptr,
};

use virt::{
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

/// A checkpoint's handle.
pub(crate) struct Checkpoint(sys::virDomainCheckpointPtr);

impl Checkpoint {
    pub(crate) fn create(domain: &Domain, xml: &str, flags: u32) -> Result<Self, Error> {
        let xml = CString::new(xml)?;
        // SAFETY: the domain and the text outlive the call, which keeps no reference to the text.
        let made =
            unsafe { sys::virDomainCheckpointCreateXML(domain.as_ptr(), xml.as_ptr(), flags) };
        if made.is_null() { Err(Error::last_error()) } else { Ok(Self(made)) }
    }

    pub(crate) fn all(domain: &Domain) -> Result<Vec<Self>, Error> {
        let mut list = ptr::null_mut();
        // SAFETY: the domain outlives the call, which writes to `list` only meanwhile.
        let count = unsafe { sys::virDomainListAllCheckpoints(domain.as_ptr(), &mut list, 0) };
        checked(count)?;
        // SAFETY: libvirt has allocated this many handles, and each now belongs to one value.
        let all = (0..count as usize).map(|index| Self(unsafe { *list.add(index) })).collect();
        // SAFETY: libvirt allocated the array with `malloc`, or left it null, and nothing refers to it any more.
        unsafe { libc::free(list.cast()) };
        Ok(all)
    }

    pub(crate) fn name(&self) -> String {
        // SAFETY: a valid handle has a name, which lives as long as it does.
        let name = unsafe { CStr::from_ptr(sys::virDomainCheckpointGetName(self.0)) };
        name.to_string_lossy().into_owned()
    }

    pub(crate) fn delete(&self, flags: u32) -> Result<(), Error> {
        // SAFETY: the handle is valid until it is dropped.
        checked(unsafe { sys::virDomainCheckpointDelete(self.0, flags) })
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        // SAFETY: the handle is valid, and not used again.
        unsafe { sys::virDomainCheckpointFree(self.0) };
    }
}

/// Starts a backup job on existing scratch images, and creates a checkpoint at the same instant.
pub(crate) fn begin_backup(
    domain: &Domain,
    backup: &str,
    checkpoint: Option<&str>,
) -> Result<(), Error> {
    let (backup, checkpoint) = (CString::new(backup)?, checkpoint.map(CString::new).transpose()?);
    let checkpoint = checkpoint.as_deref().map_or(ptr::null(), CStr::as_ptr);
    // SAFETY: the domain and the texts outlive the call, which keeps no reference to them and accepts no checkpoint.
    checked(unsafe {
        sys::virDomainBackupBegin(
            domain.as_ptr(),
            backup.as_ptr(),
            checkpoint,
            sys::VIR_DOMAIN_BACKUP_BEGIN_REUSE_EXTERNAL,
        )
    })
}

/// The description of the backup job, if one runs.
pub(crate) fn backup(domain: &Domain) -> Result<Option<String>, Error> {
    // SAFETY: the domain outlives the call.
    let text = unsafe { sys::virDomainBackupGetXMLDesc(domain.as_ptr(), 0) };
    if text.is_null() {
        let error = Error::last_error();
        let none = [ErrorNumber::NoDomainBackup, ErrorNumber::OperationInvalid];
        return if none.iter().any(|code| error.code() == (*code).into()) {
            Ok(None)
        } else {
            Err(error)
        };
    }
    // SAFETY: libvirt returns a text that ends in a null byte.
    let copy = unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned();
    // SAFETY: libvirt allocated it with `malloc`, and nothing refers to it any more.
    unsafe { libc::free(text.cast()) };
    Ok(Some(copy))
}

/// Starts to merge a disk's top image into the one below.
pub(crate) fn commit_top(domain: &Domain, target: &str) -> Result<(), Error> {
    let (target, none) = (CString::new(target)?, ptr::null());
    let flags = sys::VIR_DOMAIN_BLOCK_COMMIT_ACTIVE | sys::VIR_DOMAIN_BLOCK_COMMIT_SHALLOW;
    // SAFETY: the domain and the text outlive the call, which keeps no reference to them and accepts null.
    checked(unsafe {
        sys::virDomainBlockCommit(domain.as_ptr(), target.as_ptr(), none, none, 0, flags)
    })
}

/// The bytes that a disk's block job has left, if libvirt knows of one. After a crash, its XML may still show one that
/// it has dropped.
pub(crate) fn block_job_left(domain: &Domain, target: &str) -> Result<Option<u64>, Error> {
    let target = CString::new(target)?;
    // SAFETY: the structure has only integers.
    let mut info: sys::virDomainBlockJobInfo = unsafe { std::mem::zeroed() };
    // SAFETY: the domain and the text outlive the call, which only writes to `info`.
    let found =
        unsafe { sys::virDomainGetBlockJobInfo(domain.as_ptr(), target.as_ptr(), &mut info, 0) };
    checked(found).map(|()| (found > 0).then(|| info.end.saturating_sub(info.cur)))
}

/// Ends a commit job: from now on the guest writes to the image below.
pub(crate) fn pivot(domain: &Domain, target: &str) -> Result<(), Error> {
    let (target, flags) = (CString::new(target)?, sys::VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT);
    // SAFETY: the domain and the text outlive the call, which keeps no reference to them.
    checked(unsafe { sys::virDomainBlockJobAbort(domain.as_ptr(), target.as_ptr(), flags) })
}

/// Has the guest agent freeze all file systems.
pub(crate) fn freeze(domain: &Domain) -> Result<(), Error> {
    // SAFETY: the domain outlives the call, which accepts an empty list.
    checked(unsafe { sys::virDomainFSFreeze(domain.as_ptr(), ptr::null_mut(), 0, 0) })
}

pub(crate) fn thaw(domain: &Domain) -> Result<(), Error> {
    // SAFETY: the domain outlives the call, which accepts an empty list.
    checked(unsafe { sys::virDomainFSThaw(domain.as_ptr(), ptr::null_mut(), 0, 0) })
}

fn checked(code: c_int) -> Result<(), Error> {
    if code < 0 { Err(Error::last_error()) } else { Ok(()) }
}

/// Sets how long libvirt waits for a guest's agent.
pub(crate) fn set_agent_timeout(domain: &Domain, seconds: c_int) -> Result<(), Error> {
    // SAFETY: the domain outlives the call.
    checked(unsafe { sys::virDomainAgentSetResponseTimeout(domain.as_ptr(), seconds, 0) })
}
