//! Why the driver could not do something.

use crate::preflight::Finding;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{}", .0.message().trim_end())]
    Libvirt(#[from] virt::error::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("QEMU refused {command}: {reason}")]
    Monitor { command: String, reason: String },
    /// Names the phase that the VM is in.
    #[error("the VM is {0}; try again shortly")]
    Busy(&'static str),
    #[error("the VM is no longer on this host")]
    Gone,
    #[error("{0} changed while the VM's files were being copied")]
    Changed(String),
    /// Names the disk's target.
    #[error("disk {0} was attached, detached or switched to other images meanwhile")]
    DiskChanged(String),
    #[error("{0} changed meanwhile, so some of the guest's writes may not have been tracked")]
    Untracked(String),
    #[error("{}", Vec::from_iter(.0.iter().map(Finding::to_string)).join(". "))]
    Blocked(Vec<Finding>),
    /// A reason on which no caller acts.
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    /// Fails with the findings that block, if there are any.
    pub(crate) fn unless_clear(findings: impl IntoIterator<Item = Finding>) -> Result<(), Self> {
        let blockers: Vec<Finding> = findings.into_iter().filter(|it| it.blocks).collect();
        if blockers.is_empty() { Ok(()) } else { Err(Self::Blocked(blockers)) }
    }
}
