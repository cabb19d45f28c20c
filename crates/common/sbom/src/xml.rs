//! A tree of XML elements, without attributes or entity expansion.

use quick_xml::Reader;
use quick_xml::events::Event;

use crate::inventory::ReadError;

const DEPTH_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) text: String,
    /// The line of the element's start tag, counted from 1.
    pub(crate) line: usize,
    pub(crate) children: Vec<Self>,
}

impl Element {
    /// Parses an XML document into a tree, and returns its root element. Fails if the document is malformed, is
    /// truncated or has more than 64 levels.
    pub(crate) fn parse(xml: &str) -> Result<Self, ReadError> {
        let newlines: Vec<u64> = xml
            .match_indices('\n')
            .map(|(offset, _)| offset as u64)
            .collect();
        let mut reader = Reader::from_str(xml);
        reader.config_mut().expand_empty_elements = true;
        let mut ancestors: Vec<Self> = Vec::new();
        let mut current = Self::default();

        loop {
            match reader.read_event()? {
                Event::Start(start) if ancestors.len() < DEPTH_MAX => {
                    ancestors.push(current);
                    current = Self {
                        name: start.local_name().into_inner().to_owned(),
                        line: 1 + newlines
                            .partition_point(|offset| *offset < reader.buffer_position()),
                        ..Self::default()
                    };
                }
                Event::Text(text) => current.text.push_str(&text.xml10_content()),
                Event::CData(text) => current.text.push_str(&text.xml10_content()),
                // No valid name or version contains `&`, so a name or version with an entity counts as unknown.
                Event::GeneralRef(_) => current.text.push('&'),
                Event::End(_) => {
                    let Some(mut parent) = ancestors.pop() else {
                        return Ok(current);
                    };
                    // The outermost ancestor is a placeholder, so `current` is the root element.
                    if ancestors.is_empty() {
                        return Ok(current);
                    }
                    parent.children.push(current);
                    current = parent;
                }
                Event::Start(_) | Event::Eof => {
                    return Err(ReadError::Format(
                        "a complete XML document of at most 64 levels",
                    ));
                }
                _ => {}
            }
        }
    }

    /// Returns all XML elements below this element that match a path of element names, such as `licenses/license`.
    pub(crate) fn all(&self, path: &str) -> Vec<&Self> {
        let mut found = vec![self];
        for name in path.split('/') {
            let children = found.into_iter().flat_map(|parent| &parent.children);
            found = children.filter(|child| child.name == name).collect();
        }
        found
    }

    /// The trimmed text of the first descendant at `path`, such as `parent/artifactId`.
    pub(crate) fn text_of(&self, path: &str) -> Option<&str> {
        Some(self.all(path).into_iter().next()?.text.trim())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_depth_and_expands_no_entity() {
        let nested = |depth| "<a>".repeat(depth) + &"</a>".repeat(depth);
        assert!(Element::parse(&nested(DEPTH_MAX)).is_ok());
        assert!(Element::parse(&nested(DEPTH_MAX + 1)).is_err());

        let entity = Element::parse(r#"<!DOCTYPE a [<!ENTITY e "long">]><a>&e;</a>"#);
        assert_eq!(entity.unwrap().text, "&");
    }
}
