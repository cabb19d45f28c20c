//! Discriminators, which select one of the items that redefine an area.

use data_encoding::HEXUPPER_PERMISSIVE;
use serde_json::Value;

use crate::code_page::CodePage;
use crate::error::SelectionError;
use crate::field::FieldType;
use crate::layout::Item;
use crate::number::{Number, Representation};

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
fn key(item: &Item, literal: &str, code_page: &CodePage) -> Result<Key, SelectionError> {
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
                .ok_or_else(|| SelectionError::LiteralLength {
                    literal: literal.to_owned(),
                    size: item.size,
                })
        }
        (_, word, _) => {
            let field = item
                .field
                .as_ref()
                .ok_or(SelectionError::GroupDiscriminator)?;
            field.encode(
                &Value::from(if word == "SPACE" { "" } else { text }),
                code_page,
                &mut bytes,
            )?;

            Ok(Key::Bytes(bytes))
        }
    }
}

impl Selection {
    /// Parses `FIELD=VALUE:VARIANT` or `CONDITION:VARIANT`.
    pub(crate) fn parse(
        text: &str,
        root: &Item,
        code_page: &CodePage,
    ) -> Result<Self, SelectionError> {
        let items = root.descendants();
        let (test, variant) = text.rsplit_once(':').ok_or(SelectionError::Syntax)?;
        let (name, value) = test
            .split_once('=')
            .map_or((test, None), |(name, value)| (name, Some(value.to_owned())));
        let mut areas = items
            .iter()
            .flat_map(|item| &item.areas)
            .filter(|area| area.variants.len() > 1);

        let found = areas.find_map(|area| {
            Some((
                &area.variants[0],
                area.variants
                    .iter()
                    .position(|item| item.name().eq_ignore_ascii_case(variant))?,
            ))
        });
        let (first, variant) = found.ok_or_else(|| SelectionError::NotRedefined {
            variant: variant.to_owned(),
        })?;

        let ranges_of = |item: &Item| match &value {
            Some(value) => item
                .name()
                .eq_ignore_ascii_case(name)
                .then(|| vec![(value.clone(), value.clone())]),
            None => item
                .conditions
                .iter()
                .find(|condition| condition.name.eq_ignore_ascii_case(name))
                .map(|condition| condition.ranges.clone()),
        };

        let found = items
            .iter()
            .find_map(|item| Some((*item, ranges_of(item)?)));
        let (item, ranges) = found.ok_or_else(|| SelectionError::UnknownDiscriminator {
            kind: if value.is_some() {
                "field"
            } else {
                "condition"
            },
            name: name.to_owned(),
        })?;

        let has_both = |group: &&Item| {
            group.entry.occurs.is_some()
                && [item.id, first.id].iter().all(|id| {
                    group
                        .descendants()
                        .iter()
                        .any(|descendant| descendant.id == *id)
                })
        };

        if item.follows_variable_table || item.is_in_table && !items.iter().any(has_both) {
            return Err(SelectionError::UnreachableDiscriminator {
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
            ranges: ranges
                .iter()
                .map(range)
                .collect::<Result<_, SelectionError>>()?,
        })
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
