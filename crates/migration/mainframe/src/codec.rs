//! A layout together with the conventions of one dataset.

use std::ops::Range;

use crate::code_page::CodePage;
use crate::error::CodecError;
use crate::field::FieldType;
use crate::layout::{Area, Item, Layout};
use crate::number::{Number, Representation};
use crate::selection::Selection;

/// The member of a decoded record that holds the bytes that its values do not determine, in hexadecimal by offset.
pub(crate) const BYTES_KEY: &str = "_bytes";
/// The length of a variable record that lacks the unused end of a redefined area.
pub(crate) const LENGTH_KEY: &str = "_length";
/// Marks the first record of a block.
pub(crate) const BLOCK_KEY: &str = "_block";

/// What a copybook does not say about a dataset.
#[derive(Debug, Clone, Default)]
pub struct CodecOptions {
    /// `FIELD=VALUE:ITEM` or `CONDITION:ITEM`; the first match wins. An area without any is read as its first item.
    pub selections: Vec<String>,
    /// Whether a table with `DEPENDING ON` keeps its full size. Otherwise the following fields move up.
    pub has_full_tables: bool,
    /// Whether binary items may exceed their picture, as with the compiler option `TRUNC(BIN)`.
    pub has_full_range_binary: bool,
}

/// Converts records to JSON objects and back.
#[derive(Debug)]
pub struct Codec {
    pub(crate) root: Item,
    pub(crate) code_page: CodePage,
    pub(crate) has_full_tables: bool,
    /// The greatest item ID.
    pub(crate) last_id: usize,
    pub(crate) has_variants: bool,
    selections: Vec<Selection>,
}

/// A value that cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct FieldError {
    /// The item's name, with its subscripts.
    pub field: String,
    /// Its position in the record.
    pub range: Range<usize>,
    /// What is wrong with the value, without the field's name.
    pub reason: String,
}

impl FieldError {
    pub(crate) fn new(item: &Item, offset: usize, reason: impl Into<String>) -> Self {
        Self {
            field: item.name().to_owned(),
            range: offset..offset + item.size,
            reason: reason.into(),
        }
    }

    pub(crate) fn of_record(range: Range<usize>, reason: impl Into<String>) -> Self {
        Self {
            field: "record".to_owned(),
            range,
            reason: reason.into(),
        }
    }

    /// Adds the subscript of an enclosing table.
    pub(crate) fn at(mut self, index: usize) -> Self {
        self.field = match self.field.split_once('(') {
            Some((name, inner)) => format!("{name}({},{inner}", index + 1),
            None => format!("{}({})", self.field, index + 1),
        };
        self
    }
}

fn widen_binary(item: &mut Item) {
    if let Some(FieldType::Number(Number {
        representation: Representation::Binary { is_full_range },
        ..
    })) = &mut item.field
    {
        *is_full_range = true;
    }
    item.areas
        .iter_mut()
        .flat_map(|area| &mut area.variants)
        .for_each(widen_binary);
}

impl Codec {
    /// Fails if a selection is invalid, or if the offsets of `SYNC` items would depend on the data.
    pub fn new(
        layout: Layout,
        code_page: CodePage,
        options: &CodecOptions,
    ) -> Result<Self, CodecError> {
        let mut root = layout.root;
        if options.has_full_range_binary {
            widen_binary(&mut root);
        }

        let items = root.descendants();
        if let Some(item) = items.iter().find(|item| {
            item.follows_variable_table && item.alignment > 1 && !options.has_full_tables
        }) {
            return Err(CodecError::SyncAfterVariableTable {
                item: item.name().to_owned(),
            });
        }

        let parse = |text: &String| {
            Selection::parse(text, &root, &code_page).map_err(|cause| CodecError::Selection {
                text: text.clone(),
                cause,
            })
        };
        let selections = options
            .selections
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()?;

        let last_id = items.len();
        let has_variants = items
            .iter()
            .flat_map(|item| &item.areas)
            .any(|area| area.variants.len() > 1);

        // The name of the only record would add nothing.
        if root.children().count() == 1
            && root
                .children()
                .all(|child| child.field.is_none() && child.entry.occurs.is_none())
        {
            root = root.areas.remove(0).variants.remove(0);
        }

        Ok(Self {
            root,
            code_page,
            has_full_tables: options.has_full_tables,
            last_id,
            has_variants,
            selections,
        })
    }

    /// The length of the longest record in bytes.
    pub fn record_length(&self) -> usize {
        self.root.size
    }

    /// The names of the redefined items that no selection covers.
    pub fn unselected(&self) -> Vec<&str> {
        let areas = self
            .root
            .descendants()
            .into_iter()
            .flat_map(|descendant| &descendant.areas)
            .filter(|area| area.variants.len() > 1);
        areas
            .filter(|area| self.selections_of(area).next().is_none())
            .map(|area| area.variants[0].name())
            .collect()
    }

    fn selections_of(&self, area: &Area) -> impl Iterator<Item = &Selection> {
        self.selections
            .iter()
            .filter(|selection| selection.area == area.variants[0].id)
    }

    /// The variants of an area that a record can have.
    pub(crate) fn possible<'a>(&self, area: &'a Area) -> Vec<&'a Item> {
        let is_possible = |index| {
            self.selections_of(area)
                .map(|selection| selection.variant == index)
                .reduce(|left, right| left || right)
                .unwrap_or(index == 0)
        };
        area.variants
            .iter()
            .enumerate()
            .filter(|(index, _)| is_possible(*index))
            .map(|(_, item)| item)
            .collect()
    }

    /// The variant of an area that is at `offset` in a record.
    pub(crate) fn select<'a>(
        &self,
        area: &'a Area,
        record: &[u8],
        offset: usize,
    ) -> Result<&'a Item, FieldError> {
        let mut unmatched = None;
        for selection in self.selections_of(area) {
            let field = &selection.discriminator;
            let start = if field.is_in_table {
                (offset + field.offset).saturating_sub(area.variants[0].offset)
            } else {
                field.offset
            };

            if record
                .get(start..start + field.size)
                .is_some_and(|bytes| selection.matches(bytes))
            {
                return Ok(&area.variants[selection.variant]);
            }

            unmatched = Some((field, start));
        }

        unmatched.map_or(Ok(&area.variants[0]), |(field, start)| {
            Err(FieldError::new(
                field,
                start,
                "no selection covers its value",
            ))
        })
    }

    /// The bytes that an area takes when its variant takes `used`.
    pub(crate) fn area_length(area: &Area, variant: &Item, used: usize) -> usize {
        if area.variants.len() == 1 || matches!(variant.entry.level, 1 | 77) {
            used
        } else {
            area.extent()
        }
    }

    /// The occurrences of a table. `numbers` has the last value of each item.
    pub(crate) fn occurrences(
        item: &Item,
        numbers: &[i128],
        offset: usize,
    ) -> Result<Option<usize>, FieldError> {
        let Some(occurs) = &item.entry.occurs else {
            return Ok(None);
        };
        let Some(count) = item.counter.map(|id| numbers[id]) else {
            return Ok(Some(occurs.max));
        };

        let valid = usize::try_from(count)
            .ok()
            .filter(|count| (occurs.min..=occurs.max).contains(count));
        let reason = || {
            format!(
                "{} is {count}, which is not between {} and {}",
                occurs.depending_on[0], occurs.min, occurs.max
            )
        };

        valid
            .map(Some)
            .ok_or_else(|| FieldError::new(item, offset, reason()))
    }

    /// The bytes that a table takes when its occurrences take `used`.
    pub(crate) fn table_length(&self, item: &Item, used: usize) -> usize {
        if self.has_full_tables {
            item.extent()
        } else {
            used
        }
    }
}
