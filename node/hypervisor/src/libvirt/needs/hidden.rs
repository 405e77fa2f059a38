//! What a VM depends on that Lifeboat cannot move.

use roxmltree::Node;

use crate::{libvirt::api::xml::Query, preflight::Finding};

/// The start of a metadata namespace, and the product that writes it.
const MANAGERS: [(&str, &str); 3] = [
    ("http://openstack.org/xmlns/libvirt/nova/", "OpenStack Nova"),
    ("http://ovirt.org/vm/", "oVirt"),
    ("http://kubevirt.io", "KubeVirt"),
];

pub(crate) fn warnings<'a>(domain: Node<'a, 'a>) -> impl Iterator<Item = Finding> {
    let arguments =
        domain.all("commandline/arg").into_iter().filter_map(|it| it.attribute("value"));
    let files = arguments
        .flat_map(|it| it.split([',', '=', ':', '"']))
        .filter(|it| it.starts_with('/') && !it.starts_with("//"));
    let files = files.map(|file| Finding::warning("file-unmanaged", format!("only its QEMU command line names {file}, so that is neither migrated nor replicated"), "provide it at the same path on each destination"));
    let metadata = domain.first("metadata").into_iter().flat_map(|it| it.children());
    let managers = metadata
        .filter_map(|it| it.tag_name().namespace())
        .filter_map(|namespace| MANAGERS.iter().find(|(start, _)| namespace.starts_with(start)));
    files.chain(managers.map(|(_, manager)| Finding::warning("vm-managed", format!("{manager} manages it, will not know of a move, and may delete it or start a second instance"), "turn off its restart and clean-up there first, or pin it with `lifeboat policy VM --migrate never`")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::xml;

    #[test]
    fn files_on_the_command_line_and_managers_are_named() {
        let text = r#"<domain xmlns:q="q"><metadata><x xmlns="urn:other"/><vm xmlns="http://ovirt.org/vm/1.0"/></metadata>
<q:commandline><q:arg value="name=opt/a,file=/srv/a.ign"/><q:arg value='{"filename":"/srv/b"}'/><q:arg value="nbd://h/c"/></q:commandline></domain>"#;
        let document = xml::parse(text).unwrap();
        let found = Vec::from_iter(warnings(document.root_element()));
        assert_eq!(found.len(), 3, "{found:?}");
        for (finding, word) in found.iter().zip(["/srv/a.ign,", "/srv/b,", "oVirt"]) {
            assert!(!finding.blocks && finding.problem.contains(word), "{finding}");
        }
    }
}
