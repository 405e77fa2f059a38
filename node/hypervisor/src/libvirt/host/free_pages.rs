//! Advises free page reporting. Without it, a migration also sends the memory that a guest has freed.

use virt::{connect::Connect, sys};

use crate::{
    libvirt::api::{
        failure::Failure,
        xml::{self, Query},
    },
    preflight::Finding,
};

/// A smaller guest has too little free memory to report.
const LEAST_MEMORY_KIB: u64 = 1 << 20;
const NAMED_VMS: usize = 3;

/// One warning for all running VMs that would gain.
pub(super) fn check(connection: &Connect) -> Result<Option<Finding>, Failure> {
    let running = connection.list_all_domains(sys::VIR_CONNECT_LIST_DOMAINS_ACTIVE)?;
    // The definition for the next start shows an edit at once. A VM may have gone meanwhile.
    let definitions =
        running.iter().filter_map(|it| it.xml_desc(sys::VIR_DOMAIN_XML_INACTIVE).ok());
    Ok(advice(definitions.filter_map(|it| name_if_it_would_gain(&it)).collect()))
}

/// Only a guest that has a balloon already, and whose memory the host can take back in small pieces.
fn name_if_it_would_gain(definition: &str) -> Option<String> {
    let document = xml::parse(definition).ok()?;
    let domain = document.root_element();
    let balloon = domain.first("devices/memballoon")?;
    let is_pinned = ["memoryBacking/hugepages", "memoryBacking/locked", "devices/hostdev"]
        .into_iter()
        .any(|path| domain.first(path).is_some());
    let would_gain = balloon.attribute("model")?.starts_with("virtio")
        && balloon.attribute("freePageReporting").is_none()
        && domain.text_at("memory")?.parse::<u64>().ok()? >= LEAST_MEMORY_KIB
        && !is_pinned;
    domain.text_at("name").filter(|_| would_gain).map(String::from)
}

fn advice(mut names: Vec<String>) -> Option<Finding> {
    names.sort();
    let more = match names.len().saturating_sub(NAMED_VMS) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    names.truncate(NAMED_VMS);
    (!names.is_empty()).then(|| {
        Finding::warning(
            "free-pages-sent",
            format!("migrations also send the memory that these guests have freed: {}{more}", names.join(", ")),
            "for Linux guests, set freePageReporting='on' in <memballoon> with virsh edit, which applies from their next start; 'off' ends this advice",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_guest_with_a_balloon_and_no_choice_made_is_named() {
        let pinned = "<memoryBacking><hugepages/></memoryBacking>";
        for (mib, balloon, other, is_named) in [
            (1024, "model='virtio'", "", true),
            (512, "model='virtio'", "", false),
            (1024, "model='none'", "", false),
            (1024, "model='virtio' freePageReporting='on'", "", false),
            (1024, "model='virtio' freePageReporting='off'", "", false),
            (1024, "model='virtio'", pinned, false),
        ] {
            let definition = format!(
                "<domain><name>db</name><memory>{}</memory>{other}<devices><memballoon {balloon}/></devices></domain>",
                mib * 1024
            );
            assert_eq!(name_if_it_would_gain(&definition).is_some(), is_named, "{definition}");
        }
    }

    #[test]
    fn a_host_has_one_warning_for_all_its_guests() {
        let found = advice("e d c b a".split(' ').map(String::from).collect()).unwrap();
        assert!(found.problem.ends_with(": a, b, c and 2 more") && !found.blocks, "{found}");
        assert!(advice(Vec::new()).is_none());
    }
}
