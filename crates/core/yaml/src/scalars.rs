//! Lists the keys and values of a YAML text with their positions, for code that edits the text in place.

use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// One key or value of a YAML text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scalar {
    /// The scalar's content, without quotes and escapes.
    pub value: String,
    /// The scalar's bytes in the text, with its quotes.
    pub range: Range<usize>,
    /// Whether the scalar is a block of indented lines after `|` or `>`.
    pub is_block: bool,
}

/// The scalars of all documents in `text`, in order; `None` if the text is not valid YAML.
pub fn scalars(text: &str) -> Option<Vec<Scalar>> {
    let mut all = Vec::new();
    for item in Parser::new_from_str(text) {
        if let (Event::Scalar { value, style, .. }, span) = item.ok()? {
            all.push(Scalar {
                value: value.into_owned(),
                range: span.byte_range()?,
                is_block: matches!(
                    style,
                    ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. }
                ),
            });
        }
    }

    Some(all)
}
