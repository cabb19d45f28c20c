//! Source positions of YAML fields.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::OnceLock;

use serde_saphyr::granit_parser::{Event, Parser, Span};

/// Where each field of one YAML or JSON document is in the source text, as a byte range by path such as
/// `units[0].home`. It lets a message point to the line of a field.
#[derive(Debug, Clone, Default)]
pub struct Positions(BTreeMap<String, Range<usize>>);

impl Positions {
    /// Indexes each document of a YAML or JSON text, up to the first syntax error.
    pub fn of_documents(source: &str) -> Vec<Self> {
        let mut events = Parser::new_from_str(source).map_while(Result::ok);
        let next = || {
            let mut spans = BTreeMap::new();
            index_node(&mut events, "", &mut spans).map(|_| Self(spans))
        };
        std::iter::from_fn(next).collect()
    }

    /// Whether the document has no fields or items, like the one between two adjacent `---`.
    pub fn is_empty(&self) -> bool {
        self.0.len() <= 1
    }

    /// The byte range in the source text of the field at a path such as `units[0].home`. If the field is absent,
    /// returns the range of its closest ancestor.
    pub fn range(&self, field: &str) -> Range<usize> {
        let ancestors = field
            .rmatch_indices(['.', '['])
            .map(|(end, _)| &field[..end]);
        let span = [field]
            .into_iter()
            .chain(ancestors)
            .chain([""])
            .find_map(|path| self.0.get(path));

        span.cloned().unwrap_or_default()
    }
}

/// The text of a file, with an index that all of the file's subjects share. Only a finding needs the index.
#[derive(Debug)]
pub(crate) struct IndexedText {
    text: String,
    /// The positions in each document, and the offset of each line end.
    index: OnceLock<(Vec<Positions>, Vec<usize>)>,
}

impl IndexedText {
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            index: OnceLock::new(),
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// The line of `field` in the document with this index, counted from 1.
    pub(crate) fn line_of(&self, document: usize, field: &str) -> Option<usize> {
        let (documents, line_ends) = self.index.get_or_init(|| {
            let line_ends = self.text.match_indices('\n').map(|(offset, _)| offset);
            (Positions::of_documents(&self.text), line_ends.collect())
        });
        let start = documents.get(document)?.range(field).start;
        Some(line_ends.partition_point(|end| *end < start) + 1)
    }
}

/// The line of a byte offset, counted from 1.
pub fn line_at(source: &str, offset: usize) -> usize {
    source.get(..offset).unwrap_or(source).split('\n').count()
}

/// Consumes one YAML node and records the byte range of every path in it; a mapping entry is located at its key.
/// Returns the text of a scalar, an empty string for other nodes, and `None` at the end of a collection.
fn index_node<'a>(
    events: &mut impl Iterator<Item = (Event<'a>, Span)>,
    path: &str,
    spans: &mut BTreeMap<String, Range<usize>>,
) -> Option<(String, Range<usize>)> {
    let mut text = String::new();
    let range = |span: Span| span.byte_range().unwrap_or_default();
    let span = loop {
        let (event, span) = events.next()?;
        match event {
            Event::Scalar { value, .. } => text = value.into_owned(),
            Event::Alias { .. } => {}
            Event::SequenceStart { .. } => {
                let mut index = 0;
                while index_node(events, &format!("{path}[{index}]"), spans).is_some() {
                    index += 1;
                }
            }
            Event::MappingStart { .. } => {
                while let Some((key, key_range)) = index_node(events, path, &mut BTreeMap::new()) {
                    let child = if path.is_empty() {
                        key
                    } else {
                        format!("{path}.{key}")
                    };
                    index_node(events, &child, spans);
                    spans.insert(child, key_range);
                }
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return None,
            _ => continue,
        }

        break span;
    };

    spans.insert(path.to_owned(), range(span));
    Some((text, range(span)))
}
