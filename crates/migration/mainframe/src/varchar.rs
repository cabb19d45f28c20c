//! Db2's varying-length columns, which DCLGEN declares as a group of two items of level 49.
//!
//! ```text
//! 10 NAME.
//!    49 NAME-LEN  PIC S9(4) COMP.
//!    49 NAME-TEXT PIC X(12).
//! ```
//!
//! Only the first `NAME-LEN` characters are the value. Db2 does not clear the rest, so after `WANG XIULI` the row `LI NA`
//! leaves `LI NAXIULI` in `NAME-TEXT`. The rest is treated like a filler.

use crate::field::{FieldType, TextEncoding};
use crate::layout::Item;
use crate::number::{Number, Representation};
use crate::parser::FILLER;

const LEVEL: u8 = 49;

/// Links the text of each `VARCHAR` and `VARGRAPHIC` to its length. Returns whether the layout has such a column.
pub(crate) fn link_all(root: &mut Item) -> bool {
    let mut has_varchar = false;
    root.update(&mut |item| has_varchar |= link(item));
    has_varchar
}

/// Marks the items whose offsets depend on the length of an unpadded `VARCHAR`.
pub(crate) fn mark_moved(root: &mut Item) {
    let mut follows_varchar = false;
    root.update(&mut |item| {
        // Each record starts at offset 0.
        follows_varchar &= item.entry.level != 1;
        item.follows_variable_table |= follows_varchar;
        follows_varchar |= item.length_id.is_some();
    });
}

/// If the group is a `VARCHAR` or a `VARGRAPHIC`, links its text to its length, and returns true.
fn link(group: &mut Item) -> bool {
    let [first, second] = &mut group.areas[..] else {
        return false;
    };
    let ([length], [text]) = (&mut first.variants[..], &mut second.variants[..]) else {
        return false;
    };

    let is_part = |item: &Item| item.entry.level == LEVEL && item.entry.occurs.is_none();
    let is_length = matches!(
        length.field,
        Some(FieldType::Number(Number {
            scale: 0,
            representation: Representation::Binary { .. } | Representation::Packed,
            ..
        }))
    );
    let is_text = matches!(text.field, Some(FieldType::Text { .. }));
    if !(is_part(length) && is_part(text) && is_length && is_text) {
        return false;
    }

    // Fillers are not decoded, but both parts are needed to find the end of the value.
    for (number, part) in [(1, &mut *length), (2, &mut *text)] {
        if part.is_filler() {
            part.entry.name = format!("{FILLER}-{number}");
        }
    }

    text.length_id = Some(length.id);
    true
}

/// The bytes that the text item of a `VARCHAR` uses for `length` characters; `None` if the item cannot have that length.
pub(crate) fn used_bytes(text: &Item, length: i128) -> Option<usize> {
    let character_bytes = match text.field {
        Some(FieldType::Text {
            encoding: TextEncoding::Graphic | TextEncoding::National,
            ..
        }) => 2,
        _ => 1,
    };

    let bytes = usize::try_from(length).ok()?.checked_mul(character_bytes)?;
    (bytes <= text.size).then_some(bytes)
}
