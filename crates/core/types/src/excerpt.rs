//! Shortens error messages that quote untrusted input.

const ELLIPSIS: &str = " ... ";

/// Removes the middle of a text that is longer than `bytes_max`. The start of a message says what failed, and the end how to fix it.
pub(crate) fn shorten(text: String, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text;
    }

    let half = (bytes_max - ELLIPSIS.len()) / 2;
    let start = &text[..text.floor_char_boundary(half)];
    let end = &text[text.ceil_char_boundary(text.len() - half)..];
    [start, ELLIPSIS, end].concat()
}
