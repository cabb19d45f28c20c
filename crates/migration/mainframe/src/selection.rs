//! Discriminators, which select one of the items that redefine an area.

use data_encoding::HEXUPPER_PERMISSIVE;
use serde_json::Value;

use crate::code_page::CodePage;
use crate::error::RuleError;
use crate::field::FieldType;
use crate::layout::Item;
use crate::names::{find_item, refers_to, unique};
use crate::number::{Number, Representation};
use crate::parser::Entry;

/// Selects a variant if a field is within some range.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// The ID of the area's first variant, and the index of the selected one.
    pub(crate) area: usize,
    pub(crate) variant: usize,
    pub(crate) discriminator: Item,
    ranges: Vec<(Key, Key)>,
}

/// A value in COBOL's order: numbers by magnitude, and text by its EBCDIC bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Number(i128),
    Bytes(Vec<u8>),
}

fn numeric(item: &Item) -> Option<&Number> {
    match &item.field {
        Some(FieldType::Number(number))
            if !matches!(number.representation, Representation::Edited(_)) =>
        {
            Some(number)
        }
        _ => None,
    }
}

/// The key of a literal of level 88, or of a value on the command line.
fn key(item: &Item, literal: &str, code_page: &CodePage) -> Result<Key, RuleError> {
    let text = literal.trim_matches(['"', '\'']);
    let mut bytes = vec![0; item.size];
    let hexadecimal = literal
        .strip_prefix(['X', 'x'])
        .and_then(|rest| rest.strip_prefix(['"', '\'']));
    match (numeric(item), literal.trim_end_matches('S'), hexadecimal) {
        (Some(_), "ZERO" | "ZEROE", _) => Ok(Key::Number(0)),
        (Some(number), ..) => Ok(Key::Number(number.parse(text)?)),
        (_, "ZERO" | "ZEROE", _) => Ok(Key::Bytes(vec![0xF0; item.size])),
        (_, "LOW-VALUE", _) => Ok(Key::Bytes(bytes)),
        (_, "HIGH-VALUE", _) => Ok(Key::Bytes(vec![0xFF; item.size])),
        (.., Some(digits)) => {
            let bytes = HEXUPPER_PERMISSIVE
                .decode(digits.trim_end_matches(['"', '\'']).as_bytes())
                .ok()
                .filter(|bytes| bytes.len() == item.size);
            bytes
                .map(Key::Bytes)
                .ok_or_else(|| RuleError::LiteralLength {
                    literal: literal.to_owned(),
                    size: item.size,
                })
        }
        (_, word, _) => {
            let field = item.field.as_ref().ok_or(RuleError::GroupDiscriminator)?;
            field.encode(
                &Value::from(if word == "SPACE" { "" } else { text }),
                code_page,
                &mut bytes,
            )?;

            Ok(Key::Bytes(bytes))
        }
    }
}

/// The first item of the redefined area that has this variant, and the variant's index.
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

/// A condition of level 88, with its item.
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
    /// Parses `FIELD=VALUE:VARIANT` or `CONDITION:VARIANT`.
    pub(crate) fn parse(text: &str, root: &Item, code_page: &CodePage) -> Result<Self, RuleError> {
        let (test, variant) = text.rsplit_once(':').ok_or(RuleError::Syntax)?;
        let (first, variant) = find_variant(root, variant)?;
        let (item, ranges) = if let Some((name, value)) = test.split_once('=') {
            (
                find_item(root, name)?,
                vec![(value.to_owned(), value.to_owned())],
            )
        } else {
            let (item, condition) = find_condition(root, test)?;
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

        let range = |(low, high): &(String, String)| {
            Ok((key(item, low, code_page)?, key(item, high, code_page)?))
        };
        Ok(Self {
            area: first.id,
            variant,
            discriminator: item.clone(),
            ranges: ranges.iter().map(range).collect::<Result<_, RuleError>>()?,
        })
    }

    /// Whether it takes every record that `later` would read as another variant.
    pub(crate) fn contradicts(&self, later: &Self) -> bool {
        let covers = |(first, last): &(Key, Key)| {
            self.ranges
                .iter()
                .any(|(low, high)| low <= first && last <= high)
        };

        self.area == later.area
            && self.variant != later.variant
            && self.discriminator.id == later.discriminator.id
            && later.ranges.iter().all(covers)
    }

    /// Whether the discriminator's bytes select the variant.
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
