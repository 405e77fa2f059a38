//! Where a VM keeps its UEFI variables: in an `<nvram>` image, or since libvirt 12.1 in a `<varstore>`.
//!
//! Before 9.2, libvirt chooses the firmware at each start, and a definition names no file. The file then has the VM's name.

use std::path::{Path, PathBuf};

use quick_xml::escape::escape;
use roxmltree::Node;

use super::{NVRAM_DIRECTORY, rewrite::splice};
use crate::libvirt::api::{
    failure::Failure,
    xml::{self, Query},
};

pub(crate) const VARSTORE_DIRECTORY: &str = "/var/lib/libvirt/qemu/varstore";

/// The file of the variables, whether the definition names it or not.
pub(crate) fn file<'a>(domain: Node<'a, 'a>) -> Option<PathBuf> {
    let named = domain.attribute_at("os/nvram/source", "file").or(domain.text_at("os/nvram"));
    let named = named.or(domain.attribute_at("os/varstore", "path"));
    named.map(Into::into).or_else(|| unnamed(domain))
}

/// The file that libvirt will use, if the definition leaves that to it.
pub(crate) fn unnamed<'a>(domain: Node<'a, 'a>) -> Option<PathBuf> {
    let os = domain.first("os").filter(|it| it.attribute("firmware") == Some("efi"))?;
    let is_decided = os.text_at("loader").or(os.text_at("nvram")).is_some()
        || os.first("nvram/source").or(os.first("varstore")).is_some()
        || os.attribute_at("loader", "stateless") == Some("yes");
    let name = domain.text_at("name").filter(|_| !is_decided)?.replace('/', "_");
    Some(Path::new(NVRAM_DIRECTORY).join(format!("{name}_VARS.fd")))
}

/// The file from which libvirt makes the variables of a VM that has none yet.
pub(crate) fn template<'a>(domain: Node<'a, 'a>) -> Option<&'a str> {
    ["os/nvram", "os/varstore"].into_iter().find_map(|it| domain.attribute_at(it, "template"))
}

/// Writes the [unnamed] file into a definition or a snapshot. A later libvirt may choose another name, or another format.
pub(super) fn name(text: &str) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let edits = document.root_element().elements().filter_map(|domain| {
        let file = escape(unnamed(domain)?.to_string_lossy()).into_owned();
        Some(match domain.first("os/nvram") {
            Some(nvram) => (nvram.range(), xml::refilled(nvram, &file)),
            None => {
                let end = domain.first("os/type")?.range().end;
                (end..end, format!("<nvram>{file}</nvram>"))
            }
        })
    });
    Ok(splice(text, edits.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_found_in_every_form_and_named_only_if_libvirt_would_choose_it() {
        let usual = "/var/lib/libvirt/qemu/nvram/a&b_VARS.fd";
        for (os, inside, expected, is_unnamed) in [
            ("firmware='efi'", "", Some(usual), true),
            ("firmware='efi'", "<loader secure='yes'/><nvram template='/t'/>", Some(usual), true),
            ("firmware='efi'", "<nvram>/n</nvram>", Some("/n"), false),
            ("", "<nvram type='file'><source file='/n'/></nvram>", Some("/n"), false),
            ("firmware='efi'", "<varstore path='/v'/>", Some("/v"), false),
            ("firmware='efi'", "<loader stateless='yes'/>", None, false),
            ("firmware='efi'", "<loader type='rom'>/l</loader>", None, false),
            ("firmware='bios'", "", None, false),
        ] {
            let text =
                format!("<domain><name>a&amp;b</name><os {os}><type/>{inside}</os></domain>");
            let named = name(&text).unwrap();
            assert_eq!(named != text, is_unnamed, "{text}");
            for text in [&text, &named] {
                assert_eq!(
                    file(xml::parse(text).unwrap().root_element()),
                    expected.map(Into::into)
                );
            }
            assert_eq!(unnamed(xml::parse(&named).unwrap().root_element()), None);
        }
    }
}
