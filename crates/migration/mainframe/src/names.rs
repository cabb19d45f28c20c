//! Resolves the names in rules, such as `FIELD` or `GROUP.FIELD`.

use crate::error::RuleError;
use crate::layout::Item;

/// Whether `reference` means `name`, which is that of `item` or of one of its conditions.
pub(crate) fn refers_to(reference: &str, name: &str, item: &Item) -> bool {
    let mut parts = reference.rsplit('.').peekable();
    if parts
        .next()
        .is_none_or(|last| !last.eq_ignore_ascii_case(name))
    {
        return false;
    }

    // A condition can be qualified by its item.
    parts.next_if(|part| name != item.name() && part.eq_ignore_ascii_case(item.name()));
    item.is_within(parts)
}

/// The only match of a reference, if it has any.
pub(crate) fn unique<T>(reference: &str, mut matches: Vec<T>) -> Result<Option<T>, RuleError> {
    if matches.len() > 1 {
        return Err(RuleError::Ambiguous {
            name: reference.to_owned(),
        });
    }

    Ok(matches.pop())
}

/// The item below `root` that a reference means.
pub(crate) fn find_item<'a>(root: &'a Item, reference: &str) -> Result<&'a Item, RuleError> {
    let mut items = root.descendants().split_off(1);
    items.retain(|item| refers_to(reference, item.name(), item));

    unique(reference, items)?.ok_or_else(|| RuleError::Unknown {
        kind: "item",
        name: reference.to_owned(),
    })
}
