//! Control requests that read and change a VM's policy.

pub(crate) const OPS: [&str; 1] = ["policy"];
