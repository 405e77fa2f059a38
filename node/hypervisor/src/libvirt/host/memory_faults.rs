//! The emulated guests that must be paused while their memory is copied.
//!
//! Under TCG, QEMU before 9.0 misses some writes to memory during a migration. Its commit 03bfc2188f fixes that.

use std::{collections::BTreeSet, sync::Mutex};

use serde_json::json;
use virt::domain::Domain;

use super::Host;
use crate::{
    VmId,
    libvirt::{
        api::{domain::is_emulated, failure::Failure, monitor},
        needs::Manifest,
        support::lock,
    },
};

const FIRST_SOUND_MAJOR: u32 = 9;

/// The guests whose own QEMU has turned out to be too old. It may be older than the installed one.
#[derive(Default)]
pub(crate) struct MemoryFaults(Mutex<BTreeSet<VmId>>);

impl MemoryFaults {
    /// For plans. `installed` gives QEMU's version, as libvirt encodes it.
    pub(crate) fn is_likely(
        &self,
        vm: VmId,
        definition: &str,
        installed: impl Fn() -> u32,
    ) -> bool {
        is_emulated(definition)
            && (lock(&self.0).contains(&vm) || installed() / 1_000_000 < FIRST_SOUND_MAJOR)
    }

    /// Asks the guest's QEMU.
    pub(crate) fn is_present(
        &self,
        host: &Host,
        domain: &Domain,
        manifest: &Manifest,
    ) -> Result<bool, Failure> {
        if !manifest.live_xml.as_deref().is_some_and(is_emulated) {
            return Ok(false);
        }
        let major = monitor::execute(domain, "query-version", json!({}))?["qemu"]["major"].as_u64();
        let (is_present, mut known) = (major < Some(FIRST_SOUND_MAJOR.into()), lock(&self.0));
        let is_news =
            if is_present { known.insert(manifest.vm) } else { known.remove(&manifest.vm) };
        drop(known);
        if is_news {
            host.listed.outdate(manifest.vm);
        }
        Ok(is_present)
    }
}
