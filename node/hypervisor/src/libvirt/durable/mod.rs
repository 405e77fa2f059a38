//! Puts what a VM needs for its next boot on stable storage.
//!
//! Other programs write most of it, and do not sync it. libvirt syncs a definition, but not the directory that names it,
//! nor any removal. swtpm syncs nothing. QEMU ignores flushes under `cache='unsafe'`.
//!
//! Invariant: the driver changes libvirt's stored metadata only through this module, whose functions return once the
//! change is durable. `clippy.toml` forbids the direct calls.

mod files;
mod metadata;
mod tpm;

pub(crate) use self::{
    files::{remove, sync, sync_device_state, sync_files, sync_vm},
    metadata::{
        attach_snapshots, define, detach_snapshots, remove_stray_definition, set_autostart,
        set_metadata, sync_autostart, sync_definitions, sync_metadata, undefine,
    },
    tpm::TpmWrites,
};
