//! Control totals: sums of the datasets' items, taken without the mapping rules, are compared with the amounts that the
//! application holds.
//!
//! Comparing mapped records cannot find a record that a rule has skipped, or an amount that a rule has taken from the
//! wrong item. The sums are of absolute values, so that a lost positive amount and a lost negative amount do not cancel
//! out.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_mainframe::NumberFormat;
use dujiang_types::import::{Fields, RecordType};

use crate::breaks::Break;
use crate::decimal::Decimal;
use crate::error::{Error, MappingError};
use crate::items::without_subscripts;
use crate::mapping::{Mapping, parse_fields};
use crate::source::Extract;

/// The sum of the absolute values of one copybook item over all records of a dataset, for a control total.
#[derive(Debug, Default)]
struct ItemSum {
    sum: Decimal,
    /// The number of values that could not be added, because they are neither blank nor decimals or their record is
    /// undecodable.
    unreadable: u64,
}

/// The legacy side of the control totals: for each summed item of the datasets, the sum of its absolute values, by
/// `DATASET.ITEM`.
#[derive(Debug)]
pub(crate) struct ItemSums(BTreeMap<String, ItemSum>);

/// The application side of the control totals: the sums of the stored amounts, by `TYPE.FIELD`.
#[derive(Debug, Default)]
pub(crate) struct FieldSums(BTreeMap<String, Decimal>);

/// The type of the totals and breaks of control totals.
pub(crate) const CONTROL_TOTAL: &str = "control-total";

/// The outcome of one control total: the sum in the legacy datasets and the sum in the application, which must be
/// equal. Also reports an amount that no control total covers.
#[derive(Debug)]
pub(crate) struct Check {
    /// The name of the control total that was checked. For an amount that no control total covers, the name of its
    /// dataset item or application field.
    pub(crate) name: String,
    pub(crate) source: Decimal,
    pub(crate) target: Decimal,
    /// Text for the report: the summed items, joined by `+`, or what is wrong with the check, such as `3 unreadable
    /// values`.
    pub(crate) detail: String,
    /// Whether the check fails even if both sums are equal, because values were unreadable or no control total covers
    /// the amount.
    pub(crate) is_defective: bool,
}

impl Check {
    /// The break that this check has found, if any, without an explanation.
    pub(crate) fn into_break(self) -> Option<Break> {
        (self.is_defective || self.source != self.target).then(|| Break {
            kind: CONTROL_TOTAL.to_owned(),
            key: self.detail,
            field: self.name,
            source: self.source.to_string(),
            target: self.target.to_string(),
            difference: Some((self.target - self.source).to_string()),
            explanation: None,
        })
    }
}

impl ItemSums {
    /// Reads the extract, and sums the items of the control totals and the unmapped items that have decimal places.
    /// This function blocks the thread.
    pub(crate) fn read(extract: &Extract) -> Result<Self, Error> {
        let mapping = &extract.mapping;
        let totaled = mapping
            .control_totals
            .values()
            .flat_map(|total| &total.items);
        let mut datasets = BTreeMap::<&str, BTreeMap<String, ItemSum>>::new();
        for (dataset, item) in totaled.filter_map(|item| item.rsplit_once('.')) {
            datasets
                .entry(dataset)
                .or_default()
                .entry(item.to_owned())
                .or_default();
        }
        for rule in &mapping.records {
            for item in unmapped_fractions(mapping, &rule.dataset)? {
                datasets
                    .entry(&rule.dataset)
                    .or_default()
                    .entry(item)
                    .or_default();
            }
        }

        let mut sums = BTreeMap::new();
        for (dataset, mut items) in datasets {
            extract.read(dataset, |_, values| {
                let Ok(values) = values else {
                    for item in items.values_mut() {
                        item.unreadable += 1;
                    }
                    return Ok(());
                };

                for (name, text) in values {
                    if let Some(item) = items.get_mut(without_subscripts(name)) {
                        item.add(text);
                    }
                }

                Ok(())
            })?;
            sums.extend(
                items
                    .into_iter()
                    .map(|(item, sum)| (format!("{dataset}.{item}"), sum)),
            );
        }
        Ok(Self(sums))
    }
}

impl ItemSum {
    fn add(&mut self, text: &str) {
        match Decimal::parse(text) {
            Some(number) => self.sum += number.abs(),
            None => self.unreadable += u64::from(!text.is_empty()),
        }
    }
}

/// Returns the items of a dataset that no rule maps to a field, but that can have decimal places and so may be money.
fn unmapped_fractions(mapping: &Mapping, dataset: &str) -> Result<BTreeSet<String>, Error> {
    let rows = mapping.layout(dataset)?.1.rows().into_iter();
    let fractions = rows
        .filter(|row| row.kind == "float" || matches!(row.number, Some(NumberFormat::Fraction(_))));
    let mut items: BTreeSet<String> = fractions.map(|row| row.name).collect();

    for rule in mapping
        .records
        .iter()
        .filter(|rule| rule.dataset == dataset)
    {
        for (_, template) in parse_fields(&rule.fields)? {
            for (item, _) in template.inputs() {
                items.remove(without_subscripts(item));
            }
        }
    }
    Ok(items)
}

impl FieldSums {
    /// Adds the absolute value of each amount in `stored`, a record that was read back from the application, to the
    /// application's side of the control totals.
    pub(crate) fn add(&mut self, kind: &RecordType, stored: &Fields) {
        for field in &kind.amounts {
            if let Some(amount) = stored.get(field).and_then(|text| Decimal::parse(text)) {
                self.add_amount(&kind.name, field, amount);
            }
        }
    }

    pub(crate) fn add_amount(&mut self, kind: &str, field: &str, amount: Decimal) {
        *self.0.entry(format!("{kind}.{field}")).or_default() += amount.abs();
    }

    fn get(&self, field: &str) -> Decimal {
        self.0.get(field).copied().unwrap_or_default()
    }
}

/// Evaluates the mapping's control totals, and finds the amounts in the source or the application that no control total
/// covers.
pub(crate) fn check(
    mapping: &Mapping,
    types: &[RecordType],
    items: &ItemSums,
    fields: &FieldSums,
) -> Result<Vec<Check>, Error> {
    let zero = Decimal::default();
    let mut checks = Vec::new();
    for (name, total) in &mapping.control_totals {
        let parts: Vec<&ItemSum> = total
            .items
            .iter()
            .filter_map(|item| items.0.get(item))
            .collect();
        let source: Decimal = parts.iter().map(|part| part.sum).sum();
        let unreadable: u64 = parts.iter().map(|part| part.unreadable).sum();
        checks.push(Check {
            name: name.clone(),
            source: source
                .shift(total.shift)
                .ok_or_else(|| MappingError::ShiftTooLarge { name: name.clone() })?,
            target: total.fields.iter().map(|field| fields.get(field)).sum(),
            detail: if unreadable == 0 {
                total.items.join(" + ")
            } else {
                format!("{unreadable} unreadable values")
            },
            is_defective: unreadable > 0,
        });
    }

    let uncovered = |name: &str, source, target| Check {
        name: name.to_owned(),
        source,
        target,
        detail: "missing from control_totals".to_owned(),
        is_defective: true,
    };
    for (name, item) in &items.0 {
        let is_covered = mapping
            .control_totals
            .values()
            .any(|total| total.items.contains(name));
        if !is_covered && (item.sum != zero || item.unreadable > 0) {
            checks.push(uncovered(name, item.sum, zero));
        }
    }
    for kind in types {
        for field in &kind.amounts {
            let name = format!("{}.{field}", kind.name);
            let is_filled = mapping
                .records
                .iter()
                .any(|rule| rule.kind == kind.name && rule.fields.contains_key(field));
            if is_filled
                && !mapping
                    .control_totals
                    .values()
                    .any(|total| total.fields.contains(&name))
            {
                checks.push(uncovered(&name, zero, fields.get(&name)));
            }
        }
    }
    Ok(checks)
}
