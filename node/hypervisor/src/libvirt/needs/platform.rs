//! The parts of a definition that belong to a host's QEMU and firmware packages.
//!
//! A host that lacks one boots the VM with a substitute. The VM's metadata then has a [`Note`] of its own, so that any
//! host that has them can give them back.

use std::collections::BTreeMap;

use quick_xml::escape::escape;
use roxmltree::Node;

use super::{rewrite::splice, variables};
use crate::libvirt::api::{
    failure::Failure,
    xml::{self, Query},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Emulator,
    Machine,
    Loader,
    /// Of the UEFI variables.
    Template,
}

impl Part {
    const ALL: [Self; 4] = [Self::Emulator, Self::Machine, Self::Loader, Self::Template];

    pub(crate) fn of<'a>(self, domain: Node<'a, 'a>) -> Option<&'a str> {
        match self {
            Self::Emulator => domain.text_at("devices/emulator"),
            Self::Machine => domain.attribute_at("os/type", "machine"),
            Self::Loader => domain.text_at("os/loader"),
            Self::Template => variables::template(domain),
        }
    }

    pub(crate) fn in_text(self, definition: &str) -> Option<String> {
        self.of(xml::parse(definition).ok()?.root_element()).map(Into::into)
    }

    /// Its name in a note.
    fn key(self) -> &'static str {
        match self {
            Self::Emulator => "emulator",
            Self::Machine => "machine",
            Self::Loader => "loader",
            Self::Template => "template",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Substitute {
    pub(crate) own: String,
    pub(crate) used: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Note(pub(crate) BTreeMap<Part, Substitute>);

impl Note {
    pub(crate) const NAMESPACE: &str = "urn:lifeboat:platform:1";

    /// `None` without one. A part that an administrator has changed since is the VM's own, and is left out.
    pub(crate) fn of<'a>(domain: Node<'a, 'a>) -> Option<Self> {
        let mut all = domain.all("metadata/platform").into_iter();
        let note = all.find(|it| it.tag_name().namespace() == Some(Self::NAMESPACE))?;
        let read = |part: Part| {
            let used = note.attribute(&*format!("used-{}", part.key()));
            let used = used.filter(|it| Some(*it) == part.of(domain))?.into();
            Some((part, Substitute { own: note.attribute(part.key())?.into(), used }))
        };
        Some(Self(Part::ALL.into_iter().filter_map(read).collect()))
    }

    /// `None` if it is empty.
    pub(crate) fn to_xml(&self) -> Option<String> {
        let attributes = self.0.iter().map(|(part, Substitute { own, used })| {
            format!(" {0}='{1}' used-{0}='{2}'", part.key(), escape(own), escape(used))
        });
        (!self.0.is_empty()).then(|| {
            format!(
                "<lifeboat-platform:platform xmlns:lifeboat-platform='{}'{}/>",
                Self::NAMESPACE,
                String::from_iter(attributes)
            )
        })
    }
}

/// Does nothing to a definition that has another type than `from`.
pub(super) fn change_machine(text: &str, from: &str, to: &str) -> Result<String, Failure> {
    let document = xml::parse(text)?;
    let machine =
        document.root_element().first("os/type").and_then(|it| it.attribute_node("machine"));
    let edit = machine.filter(|it| it.value() == from);
    Ok(splice(text, Vec::from_iter(edit.map(|it| (it.range_value(), escape(to).into())))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_note_is_read_except_for_what_was_changed_since() {
        let read = |note: &str| {
            let text = format!(
                "<domain><metadata>{note}</metadata><os><type machine='pc-q35-7.2'/></os>\
                 <devices><emulator>/edited</emulator></devices></domain>"
            );
            Note::of(xml::parse(&text).unwrap().root_element())
        };
        let stored = r#"<p:platform xmlns:p="urn:lifeboat:platform:1" emulator="/usr/libexec/qemu-kvm"
            used-emulator="/usr/bin/qemu-system-x86_64" machine="pc-q35-rhel9.4.0" used-machine="pc-q35-7.2"/>"#;
        let note = |own: &str| {
            Note(
                [(Part::Machine, Substitute { own: own.into(), used: "pc-q35-7.2".into() })].into(),
            )
        };
        assert_eq!(read(stored), Some(note("pc-q35-rhel9.4.0")));
        assert_eq!(read(&note("'/><x").to_xml().unwrap()), Some(note("'/><x")));
        assert_eq!((read(""), Note::default().to_xml()), (None, None));
    }
}
