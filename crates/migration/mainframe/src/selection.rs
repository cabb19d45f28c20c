//! Discriminators, which select one of the items that redefine an area.

use crate::code_page::CodePage;
use crate::error::RuleError;
use crate::field::FieldType;
use crate::layout::Item;
use crate::literal::{Key, key, numeric};
use crate::names::{find_item, refers_to, unique};
use crate::parser::Entry;

/// The test of a rule that takes every record, as in `*:DETAIL`.
const ANY: &str = "*";

/// A parsed selection rule, such as `KIND=A:DETAIL`, which says when a record has one particular variant of storage
/// that several items share through `REDEFINES`.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// The ID of the area's first variant, which identifies the area. `variant` is the index of the selected variant.
    pub(crate) area: usize,
    pub(crate) variant: usize,
    /// The condition under which the rule applies; `None` for a rule that applies to every record.
    pub(crate) test: Option<Test>,
}

/// The condition of a selection rule: the discriminator, a field such as a record type code, must be within one of the
/// inclusive ranges.
#[derive(Debug, Clone)]
pub(crate) struct Test {
    pub(crate) discriminator: Item,
    ranges: Vec<(Key, Key)>,
}

/// Finds the variant that `reference` names. Returns the first item of the variant's redefined area, and the variant's
/// index in that area.
fn find_variant<'a>(root: &'a Item, reference: &str) -> Result<(&'a Item, usize), RuleError> {
    let mut found = Vec::new();
    for area in root.descendants().into_iter().flat_map(|item| &item.areas) {
        for (index, variant) in area.variants.iter().enumerate() {
            if area.variants.len() > 1 && refers_to(reference, variant.name(), variant) {
                found.push((&area.variants[0], index));
            }
        }
    }

    unique(reference, found)?.ok_or_else(|| RuleError::NotRedefined {
        variant: reference.to_owned(),
    })
}

/// Finds the level 88 condition that `reference` names, and returns the condition with its item.
fn find_condition<'a>(root: &'a Item, reference: &str) -> Result<(&'a Item, &'a Entry), RuleError> {
    let mut found = Vec::new();
    for item in root.descendants() {
        for condition in &item.conditions {
            if refers_to(reference, &condition.name, item) {
                found.push((item, condition));
            }
        }
    }

    unique(reference, found)?.ok_or_else(|| RuleError::Unknown {
        kind: "condition",
        name: reference.to_owned(),
    })
}

impl Selection {
    /// Parses a rule that selects a variant of a `REDEFINES` area for a record. The rule has the form
    /// `FIELD=VALUE:VARIANT`, `CONDITION:VARIANT` or `*:VARIANT`.
    pub(crate) fn parse(text: &str, root: &Item, code_page: &CodePage) -> Result<Self, RuleError> {
        let (test, variant) = text.rsplit_once(':').ok_or(RuleError::Syntax)?;
        let (first, variant) = find_variant(root, variant)?;
        let test = match test {
            ANY => None,
            _ => Some(Test::parse(test, root, first, code_page)?),
        };

        Ok(Self {
            area: first.id,
            variant,
            test,
        })
    }

    /// True if the `later` rule could never apply: it selects another variant of the same area, but this rule already
    /// matches all of its records.
    pub(crate) fn contradicts(&self, later: &Self) -> bool {
        let takes_all = match (&self.test, &later.test) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(own), Some(other)) => own.covers(other),
        };

        self.area == later.area && self.variant != later.variant && takes_all
    }
}

impl Test {
    /// Parses `FIELD=VALUE` or `CONDITION`, for the area whose first variant is `first`.
    fn parse(
        text: &str,
        root: &Item,
        first: &Item,
        code_page: &CodePage,
    ) -> Result<Self, RuleError> {
        let (item, literals) = if let Some((name, value)) = text.split_once('=') {
            (
                find_item(root, name)?.clone(),
                vec![(value.to_owned(), value.to_owned())],
            )
        } else {
            let (item, condition) = find_condition(root, text)?;
            let mut item = item.clone();

            // A condition pads its literal on the right, even for an item with `JUSTIFIED`.
            if let Some(FieldType::Text { is_justified, .. }) = &mut item.field {
                *is_justified = false;
            }
            (item, condition.ranges.clone())
        };

        // The discriminator has one value for the area only if all its tables contain the area.
        let enclosing = first
            .tables
            .strip_suffix(&[first.id])
            .unwrap_or(&first.tables);
        if item.follows_variable_table || !enclosing.starts_with(&item.tables) {
            return Err(RuleError::UnreachableDiscriminator {
                name: item.name().to_owned(),
            });
        }
        if item.length_id.is_some() || matches!(item.field, Some(FieldType::Float(_))) {
            return Err(RuleError::UnsupportedDiscriminator);
        }

        let mut ranges = Vec::new();
        for (low, high) in literals {
            let range = (key(&item, &low, code_page)?, key(&item, &high, code_page)?);
            if range.0 > range.1 {
                return Err(RuleError::EmptyRange { low, high });
            }
            ranges.push(range);
        }

        Ok(Self {
            discriminator: item,
            ranges,
        })
    }

    /// Whether this test holds for every record for which `other` holds.
    fn covers(&self, other: &Self) -> bool {
        let has_range = |(first, last): &(Key, Key)| {
            self.ranges
                .iter()
                .any(|(low, high)| low <= first && last <= high)
        };

        self.discriminator.id == other.discriminator.id && other.ranges.iter().all(has_range)
    }

    /// Whether a record meets this condition of a selection rule, given the `bytes` of the field that the condition
    /// tests. A numeric field that cannot be decoded does not match.
    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        let value = numeric(&self.discriminator).and_then(|number| number.read(bytes).ok());
        self.ranges.iter().any(|range| match range {
            (Key::Number(low), Key::Number(high)) => {
                value.is_some_and(|(value, _)| (*low..=*high).contains(&value))
            }
            (Key::Bytes(low), Key::Bytes(high)) => (&low[..]..=&high[..]).contains(&bytes),
            _ => false,
        })
    }
}
