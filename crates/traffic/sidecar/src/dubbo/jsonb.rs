//! Reads strings from fastjson2's binary format JSONB, the default serialization of Dubbo 3.2.
//!
//! Dubbo writes the length of each value before the value, so an argument can be skipped without being parsed.

const NULL: u8 = 0xaf;
const OBJECT: u8 = 0xa6;
const OBJECT_END: u8 = 0xa5;
/// The tag of the empty string. The next 47 tags are Latin-1 strings of that many bytes.
const SHORT_STRING: u8 = 0x49;
const LATIN1_STRING: u8 = 0x79;
const UTF8_STRING: u8 = 0x7a;
/// The last of the tags of strings in other encodings, such as UTF-16.
const LAST_STRING: u8 = 0x7e;

/// Divides the body of a frame into its values.
pub(super) fn values(mut body: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_be_bytes(body.split_off(..4)?.try_into().ok()?);
        body.split_off(..usize::try_from(length).ok()?)
    })
}

/// Takes a string from the start of `rest`. A null, and text that is not valid UTF-8, count as the empty string.
pub(super) fn string<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let tag = *rest.split_off_first()?;
    let length = match tag {
        NULL => 0,
        SHORT_STRING..LATIN1_STRING => usize::from(tag - SHORT_STRING),
        LATIN1_STRING..=LAST_STRING => length(rest)?,
        _ => return None,
    };

    match str::from_utf8(rest.split_off(..length)?) {
        Ok(text) if tag <= UTF8_STRING => Some(text),
        _ => Some(""),
    }
}

fn length(rest: &mut &[u8]) -> Option<usize> {
    let (high_bits, bytes) = match *rest.split_off_first()? {
        tag @ 0x00..=0x2f => (tag, 0),
        tag @ 0x38..=0x3f => (tag - 0x38, 1),
        tag @ 0x44..=0x47 => (tag - 0x44, 2),
        _ => return None,
    };

    let bytes = rest.split_off(..bytes)?.iter();
    Some(bytes.fold(high_bits.into(), |sum, byte| sum << 8 | usize::from(*byte)))
}

/// Reads at most `entries_max` entries of a map, up to the first key or value that is not a string. One last entry with an empty key then
/// stands for the unread entries.
pub(super) fn map(value: &[u8], entries_max: usize) -> Option<Vec<(&str, &str)>> {
    let mut rest = value.strip_prefix(&[OBJECT])?;
    let mut entries = Vec::new();
    while rest != [OBJECT_END] {
        match string(&mut rest).zip(string(&mut rest)) {
            Some(entry) if entries.len() < entries_max => entries.push(entry),
            _ => {
                entries.push(("", ""));
                break;
            }
        }
    }
    Some(entries)
}
