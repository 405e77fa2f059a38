//! What hypervisor drivers decode, for the fuzzer.

use crate::{Vm, domain_xml, embedded};

/// Reads a domain's XML as the libvirt driver does.
///
/// # Panics
/// If a policy is out of its bounds.
pub fn domain_xml(xml: &str) {
    let Ok(description) = domain_xml::describe(xml) else { return };
    if let Some(id) = description.id {
        assert_eq!(id.to_string().parse(), Ok(id), "an id is read as it is written");
    }
    if let Some(Ok(policy)) = description.policy {
        assert!(policy.priority <= 100, "{policy:?}");
    }
    let disks = description.disks.iter();
    let disks = disks.map(|disk| disk.target.len() + disk.source.as_ref().map_or(0, String::len));
    assert!(disks.sum::<usize>() <= 64 + 64 * xml.len());
}

/// Reads an embedded hypervisor's description of a VM.
pub fn described(json: &[u8]) -> Option<Vm> {
    embedded::vm(serde_json::from_slice(json).ok()?)
}

/// Reads what a source sends to the libvirt driver. The first byte chooses libvirt's calls or a definition (`l`), an
/// image's header (`h`), or a file transfer. Without the feature `libvirt` there is no such code.
pub fn incoming(_bytes: &[u8]) {
    #[cfg(feature = "libvirt")]
    match _bytes {
        [b'l', rest @ ..] => crate::libvirt::fuzz::libvirt_calls(rest),
        [b'h', rest @ ..] => crate::libvirt::fuzz::image_headers(rest),
        all => drop(crate::libvirt::fuzz::file_transfer(all)),
    }
}

/// A definition, and the call of libvirt that carries it.
pub fn with_call(definition: &str) -> Vec<Vec<u8>> {
    vec![
        definition.into(),
        #[cfg(feature = "libvirt")]
        crate::libvirt::fuzz::prepare(definition),
    ]
}
