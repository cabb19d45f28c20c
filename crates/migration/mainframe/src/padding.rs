//! Integers that a program has stored as text, with spaces or low-values around their digits.

use crate::code_page::SPACE;
use crate::error::RuleError;
use crate::field::FieldType;
use crate::layout::Item;
use crate::names::find_item;
use crate::number::{Number, Representation};

/// Lets the named item be padded. With a sign or decimal places, the value would depend on where the padding is.
pub(crate) fn allow(reference: &str, root: &mut Item) -> Result<(), RuleError> {
    let named = find_item(root, reference)?;
    let id = named.id;
    if !matches!(
        named.field,
        Some(FieldType::Number(Number {
            scale: 0,
            is_signed: false,
            representation: Representation::Zoned { .. },
            ..
        }))
    ) {
        return Err(RuleError::NotUnsignedInteger);
    }

    root.update(&mut |item| item.may_be_padded |= item.id == id);
    Ok(())
}

/// The bytes between the padding; `None` unless they are one or more digits.
pub(crate) fn digits(mut bytes: &[u8]) -> Option<&[u8]> {
    while let [SPACE | 0, rest @ ..] | [rest @ .., SPACE | 0] = bytes {
        bytes = rest;
    }

    let is_number = !bytes.is_empty() && bytes.iter().all(|byte| (0xF0..=0xF9).contains(byte));
    is_number.then_some(bytes)
}
