//! What a VM depends on that Lifeboat cannot move.

use roxmltree::Node;

use crate::{libvirt::api::xml::Query, preflight::Finding};

pub(crate) fn warnings<'a>(domain: Node<'a, 'a>) -> impl Iterator<Item = Finding> {
    let arguments =
        domain.all("commandline/arg").into_iter().filter_map(|it| it.attribute("value"));
    let files = arguments
        .flat_map(|it| it.split([',', '=', ':', '"']))
        .filter(|it| it.starts_with('/') && !it.starts_with("//"));
    files.map(|file| Finding::warning("file-unmanaged", format!("only its QEMU command line names {file}, so that is neither migrated nor replicated"), "provide it at the same path on each destination"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::xml;

    #[test]
    fn files_on_the_command_line_are_named() {
        let text = r#"<domain xmlns:q="q">
<q:commandline><q:arg value="name=opt/a,file=/srv/a.ign"/><q:arg value='{"filename":"/srv/b"}'/><q:arg value="nbd://h/c"/></q:commandline></domain>"#;
        let document = xml::parse(text).unwrap();
        let found = Vec::from_iter(warnings(document.root_element()));
        assert_eq!(found.len(), 2, "{found:?}");
        for (finding, word) in found.iter().zip(["/srv/a.ign,", "/srv/b,"]) {
            assert!(!finding.blocks && finding.problem.contains(word), "{finding}");
        }
    }
}
