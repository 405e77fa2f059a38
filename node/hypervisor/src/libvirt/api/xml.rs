//! Short ways to query libvirt's XML documents, and to copy from them.

use quick_xml::escape::escape;
use roxmltree::{Document, Node};

use super::failure::Failure;

pub(crate) fn parse(xml: &str) -> Result<Document<'_>, Failure> {
    Document::parse(xml).map_err(|error| Failure::Refused(format!("invalid XML: {error}")))
}

/// Paths are element names separated by `/`.
pub(crate) trait Query<'a>: Sized {
    fn all(self, path: &str) -> Vec<Self>;
    fn first(self, path: &str) -> Option<Self>;
    fn text_at(self, path: &str) -> Option<&'a str>;
    fn attribute_at(self, path: &str, name: &str) -> Option<&'a str>;
    /// All elements below this one, except those in `<metadata>`, which belongs to other programs.
    fn elements(self) -> impl Iterator<Item = Self>;
}

impl<'a> Query<'a> for Node<'a, 'a> {
    fn all(self, path: &str) -> Vec<Self> {
        path.split('/').fold(vec![self], |nodes, name| {
            nodes.iter().flat_map(Node::children).filter(|node| node.has_tag_name(name)).collect()
        })
    }

    fn first(self, path: &str) -> Option<Self> {
        self.all(path).into_iter().next()
    }

    fn text_at(self, path: &str) -> Option<&'a str> {
        self.first(path)?.text().filter(|text| !text.trim().is_empty())
    }

    fn attribute_at(self, path: &str, name: &str) -> Option<&'a str> {
        self.first(path)?.attribute(name)
    }

    fn elements(self) -> impl Iterator<Item = Self> {
        let is_foreign = |node: &Self| node.ancestors().any(|above| above.has_tag_name("metadata"));
        self.descendants().filter(move |node| node.is_element() && !is_foreign(node))
    }
}

/// An element as it stands in its document.
pub(crate) fn source_text<'a>(node: Node<'a, 'a>) -> &'a str {
    &node.document().input_text()[node.range()]
}

/// The children with these names, as they stand.
pub(crate) fn parts<'a>(node: Node<'a, 'a>, names: &str) -> String {
    let is_named = |child: &Node<'_, '_>| {
        child.tag_name().namespace().is_none()
            && names.split(' ').any(|name| child.has_tag_name(name))
    };
    node.children().filter(is_named).map(source_text).collect()
}

/// The same element with other content.
pub(crate) fn refilled<'a>(node: Node<'a, 'a>, content: &str) -> String {
    let attributes: String =
        node.attributes().map(|it| format!(" {}='{}'", it.name(), escape(it.value()))).collect();
    format!("<{0}{attributes}>{content}</{0}>", node.tag_name().name())
}
