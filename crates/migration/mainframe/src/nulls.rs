//! Null rules, for items that a program leaves filled with spaces, low-values or high-values while they are unused.

use crate::code_page::SPACE;
use crate::error::RuleError;
use crate::field::FieldType;
use crate::layout::Item;
use crate::names::find_item;
use crate::number::Representation;

const FILLS: [(&str, u8); 3] = [
    ("spaces", SPACE),
    ("low-values", 0x00),
    ("high-values", 0xFF),
];

/// Any bytes are a value of a binary or floating-point item, so a rule for its group must not hide them.
fn is_decimal(item: &Item) -> bool {
    matches!(&item.field, Some(FieldType::Number(number)) if !matches!(number.representation, Representation::Binary { .. }))
}

/// Applies `ITEM=FILL` to a layout.
pub(crate) fn apply(rule: &str, root: &mut Item) -> Result<(), RuleError> {
    let (reference, word) = rule.split_once('=').ok_or(RuleError::NullSyntax)?;
    let (_, fill) = FILLS
        .into_iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(word))
        .ok_or(RuleError::NullSyntax)?;

    let named = find_item(root, reference)?;
    let ids: Vec<usize> = named
        .descendants()
        .into_iter()
        .filter(|item| item.id == named.id || is_decimal(item))
        .map(|item| item.id)
        .collect();

    root.update(&mut |item| {
        if ids.contains(&item.id) {
            item.null_fills.push(fill);
        }
    });
    Ok(())
}

/// The rule that would make these bytes of an item null.
pub(crate) fn rule_for(item: &Item, bytes: &[u8]) -> Option<String> {
    let (word, _) = FILLS
        .into_iter()
        .find(|(_, fill)| bytes.iter().all(|byte| byte == fill))?;
    Some(format!("{}={word}", item.name()))
}
