//! Compares an extract with the records that the application holds. The comparison shares only the mapping with the
//! load, and control totals and the coverage check the mapping itself.

use std::collections::BTreeMap;

use dujiang_types::import::{Fields, RecordRole, RecordType};
use dujiang_types::rule::Verdict;
use serde::{Deserialize, Serialize};

use crate::breaks::Break;
use crate::control_totals::{self, CONTROL_TOTAL, FieldSums, ItemSums};
use crate::decimal::Decimal;
use crate::error::Error;
use crate::source::{Chunk, Extract, Observer, key_of, key_values};
use crate::target::Target;

/// The value of a break's `field` if the difference concerns a whole record, such as a missing or rejected one, instead
/// of a single field.
const RECORD: &str = "record";

/// What a reconciliation of a legacy extract with the application compares: the records and all totals, or only the
/// records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Reconciles an import that is not yet live: compares the records, the totals and the control totals, and checks
    /// the residuals, which are amounts that must be zero after a complete import. The units record the result, which
    /// decides whether the import can go live.
    Takeover,
    /// Compares only the records, as is needed when business has continued since the takeover. The units record no
    /// result.
    Records,
}

/// The sum of one amount over a group of records, both in the legacy extract and in the application, with the
/// difference between the two sums.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Total {
    /// The record type whose amounts were summed, or `control-total` for a control total of the mapping.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the amount field that was summed, or the name of the control total.
    pub field: String,
    /// The group of records that was summed, such as `member 0002, branch 0001`.
    pub group: String,
    /// The sum of the amount according to the legacy extract, as decimal text.
    pub source: String,
    /// The sum of the amount as the application holds it, as decimal text.
    pub target: String,
    /// The application's sum minus the legacy extract's sum, as decimal text. It is zero if both agree.
    pub difference: String,
}

/// The total over a group of records of one of a type's [`RecordType::differences`]: an amount by which the
/// application's own calculation differs from the imported record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferenceTotal {
    /// The net sum, including the differences that are within their tolerance.
    pub sum: String,
    /// The number of records whose difference exceeds its tolerance.
    pub breaks: u64,
}

/// The result of comparing a legacy extract with the records that the application holds: counts, totals, and the number
/// of breaks, which are the differences found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reconciliation {
    /// For each record type: the number of records read from the extract, and how many of these the application has.
    pub counts: BTreeMap<String, (u64, u64)>,
    /// Sums of source and target, by record type, field and group.
    pub totals: Vec<Total>,
    /// Amounts that must be zero after a complete import, such as the balance of a temporary migration account, by name
    /// and as decimal text. Each amount is the sum of what the application's units report.
    pub residuals: Fields,
    /// The amounts by which the application's own calculation differs from the records, under a label such as
    /// `loan accrual_difference EUR`.
    pub differences: BTreeMap<String, DifferenceTotal>,
    /// The number of records that took the default of a lookup, by lookup.
    pub defaulted: BTreeMap<String, u64>,
    /// The number of records that `skip_unmatched` has left out, by dataset.
    pub skipped: BTreeMap<String, u64>,
    /// The number of breaks, or differences between the extract and the application, that the mapping accepts under
    /// `explained`.
    pub explained: u64,
    /// The number of breaks, or differences between the extract and the application, that the mapping does not accept.
    /// A reconciliation is clean only if this number is zero.
    pub unexplained: u64,
}

impl Reconciliation {
    /// Converts the result into pass or fail verdicts for the operation's signed report.
    pub fn verdicts(&self) -> Vec<Verdict> {
        let verdict = |name, holds, detail| Verdict {
            name,
            holds: Some(holds),
            unknown: false,
            detail,
        };
        let breaks = format!(
            "{} unexplained, {} explained",
            self.unexplained, self.explained
        );

        let counts = self.counts.iter().map(|(kind, (read, found))| {
            verdict(
                format!("{kind} records"),
                read == found,
                format!(
                    "{read} read = {found} loaded + {} rejected or missing",
                    read - found
                ),
            )
        });

        let defaulted = self.defaulted.iter().map(|(lookup, count)| {
            verdict(
                format!("the default of the lookup {lookup}"),
                true,
                format!("{count} records"),
            )
        });
        let skipped = self.skipped.iter().map(|(dataset, count)| {
            verdict(
                format!("skip_unmatched in {dataset}"),
                true,
                format!("{count} records"),
            )
        });

        let residuals = self
            .residuals
            .iter()
            .map(|(name, sum)| verdict(format!("{name} is zero"), is_zero(sum), sum.clone()));
        let differences = self.differences.iter().map(|(label, total)| {
            verdict(
                format!("{label} is within the tolerance of each record"),
                total.breaks == 0,
                total.sum.clone(),
            )
        });
        let totals = self.totals.iter().map(
            |Total {
                 kind,
                 field,
                 group,
                 source,
                 target,
                 difference,
             }| {
                verdict(
                    format!("{kind} {field}: {group}"),
                    is_zero(difference),
                    format!("source {source}, target {target}, difference {difference}"),
                )
            },
        );

        std::iter::once(verdict(
            "no unexplained break".to_owned(),
            self.unexplained == 0,
            breaks,
        ))
        .chain(counts)
        .chain(defaulted)
        .chain(skipped)
        .chain(residuals)
        .chain(differences)
        .chain(totals)
        .collect()
    }
}

fn is_zero(text: &str) -> bool {
    Decimal::parse(text) == Some(Decimal::default())
}

struct Comparison<'a> {
    extract: &'a Extract,
    types: &'a [RecordType],
    observer: &'a mut dyn Observer<Break>,
    scope: Scope,
    result: Reconciliation,
    stored_sums: FieldSums,
    /// The sum and the number of breaks for each of [`Reconciliation::differences`].
    differences: BTreeMap<String, (Decimal, u64)>,
    /// The totals for the report, such as the sum of the account balances of one branch in one currency.
    ///
    /// The key is the index of the record type, the index into that type's `groupings`, and the encoded values of that
    /// grouping's fields. The value has one pair `[source sum, target sum]` for each of the type's `amounts`.
    sums: BTreeMap<(usize, usize, String), Vec<[Decimal; 2]>>,
}

impl Comparison<'_> {
    fn report(&mut self, mut found: Break, is_explainable: bool) -> Result<(), Error> {
        if is_explainable {
            found.explanation = found.explanation_in(&self.extract.mapping);
        }
        if found.explanation.is_some() {
            self.result.explained += 1;
        } else {
            self.result.unexplained += 1;
        }

        if let Some(kind) = self.types.iter().find(|kind| kind.name == found.kind) {
            found.mask(kind);
        }
        self.observer.found(found)
    }

    /// Reports the parts of the mapping that have no effect on the extract, and notes how often a default has applied.
    async fn check_coverage(&mut self) -> Result<(), Error> {
        let coverage = self.extract.coverage().await?;
        self.result.defaulted = coverage.defaulted;
        self.result.skipped = coverage.skipped;
        coverage
            .breaks
            .into_iter()
            .try_for_each(|found| self.report(found, true))
    }

    fn add_to_totals(&mut self, (index, kind): (usize, &RecordType), side: usize, record: &Fields) {
        let amounts: Vec<_> = kind
            .amounts
            .iter()
            .map(|name| {
                record
                    .get(name)
                    .and_then(|text| Decimal::parse(text))
                    .unwrap_or_default()
            })
            .collect();
        for (grouping, fields) in kind.groupings.iter().enumerate() {
            let sums = self
                .sums
                .entry((index, grouping, key_of(fields, record)))
                .or_insert_with(|| vec![Default::default(); amounts.len()]);
            sums.iter_mut()
                .zip(&amounts)
                .for_each(|(sum, amount)| sum[side] += *amount);
        }
    }

    /// Compares every field that the mapping supplies with the application's record, and reports the breaks. At a
    /// takeover, a field that the mapping omits must have its default value.
    fn compare(
        &mut self,
        (index, kind): (usize, &RecordType),
        source: &Fields,
        target: Option<&Fields>,
    ) -> Result<(), Error> {
        let found =
            |field: &str, source_text: &str, target: &str, difference: Option<Decimal>| Break {
                kind: kind.name.clone(),
                key: key_of(&kind.key, source),
                field: field.to_owned(),
                source: source_text.to_owned(),
                target: target.to_owned(),
                difference: difference.map(|difference| difference.to_string()),
                explanation: None,
            };
        self.add_to_totals((index, kind), 0, source);
        let Some(target) = target else {
            return self.report(found(RECORD, "present", "missing", None), true);
        };
        self.add_to_totals((index, kind), 1, target);
        self.stored_sums.add(kind, target);

        let is_takeover = self.scope == Scope::Takeover;
        let zeros = kind
            .amounts
            .iter()
            .chain(&kind.numbers)
            .filter(|name| target.contains_key(*name) && !kind.defaults.contains_key(*name))
            .map(|name| (name, "0"));
        let omitted = kind
            .defaults
            .iter()
            .map(|(name, value)| (name, value.as_str()))
            .chain(zeros)
            .filter(|(name, _)| is_takeover && !source.contains_key(*name));

        for (name, expected) in source
            .iter()
            .map(|(name, value)| (name, value.as_str()))
            .chain(omitted)
        {
            let actual = target.get(name).map_or("", String::as_str);
            if actual == expected {
                continue;
            }

            let is_number = kind.amounts.contains(name) || kind.numbers.contains(name);
            let difference = match (Decimal::parse(actual), Decimal::parse(expected)) {
                (Some(actual), Some(expected)) if is_number => Some(actual - expected),
                _ => None,
            };
            if difference != Some(Decimal::default()) {
                self.report(found(name, expected, actual, difference), true)?;
            }
        }

        if is_takeover {
            self.check_differences(kind, source, target)?;
        }
        Ok(())
    }

    /// Checks the amounts by which the application's own calculation differs from one imported record; see
    /// [`RecordType::differences`]. Adds each amount to its total, and reports a break if it exceeds the record's
    /// tolerance.
    fn check_differences(
        &mut self,
        kind: &RecordType,
        source: &Fields,
        target: &Fields,
    ) -> Result<(), Error> {
        let number = |name: &String| {
            let text = target.get(name).map_or("", String::as_str);
            Decimal::parse(text).ok_or_else(|| Error::InvalidTotal {
                text: text.to_owned(),
            })
        };

        for (name, tolerance_name) in &kind.differences {
            let difference = number(name)?;
            let tolerance = number(tolerance_name)?;
            let group = kind.groupings.first().map(|fields| key_of(fields, source));
            let label = format!("{} {name} {}", kind.name, group.unwrap_or_default());
            let (sum, breaks) = self.differences.entry(label).or_default();
            *sum += difference;

            if difference.abs() > tolerance {
                *breaks += 1;
                let found = Break {
                    kind: kind.name.clone(),
                    key: key_of(&kind.key, source),
                    field: name.clone(),
                    source: "0".to_owned(),
                    target: difference.to_string(),
                    difference: Some(difference.to_string()),
                    explanation: None,
                };
                self.report(found, true)?;
            }
        }

        Ok(())
    }

    /// Reads a chunk's records back from the application, and compares them with the extract. Returns for each record
    /// whether the application has the record.
    async fn read_back(
        &mut self,
        target: &Target,
        kind: &RecordType,
        chunk: &Chunk,
    ) -> Result<Vec<bool>, Error> {
        let keys = chunk
            .records
            .iter()
            .map(|(_, record)| identifying_fields(kind, record))
            .collect();
        let stored = target.lookup(kind, keys).await?;
        for ((_, source), stored) in chunk.records.iter().zip(&stored) {
            self.compare((chunk.kind, kind), source, stored.as_ref())?;
        }

        self.count(kind, chunk, stored.iter().flatten().count())?;
        Ok(stored.iter().map(Option::is_some).collect())
    }

    /// Compares a chunk's records with the application, together with their reservations: the companion records that
    /// claim a unique key for each record. A record that is stored without its reservation may exist twice, so the
    /// mapping cannot accept that break.
    async fn compare_chunk(
        &mut self,
        target: &Target,
        types: &[RecordType],
        chunk: &Chunk,
    ) -> Result<(), Error> {
        let kind = &types[chunk.kind];
        let is_stored = self.read_back(target, kind, chunk).await?;

        for reservations in chunk.reservations(types)? {
            let reserved_kind = &types[reservations.kind];
            let is_reserved = self.read_back(target, reserved_kind, &reservations).await?;
            for (index, (_, record)) in chunk.records.iter().enumerate() {
                if is_stored[index] && !is_reserved[index] {
                    let found = Break {
                        kind: kind.name.clone(),
                        key: key_of(&kind.key, record),
                        field: RECORD.to_owned(),
                        source: "present".to_owned(),
                        target: format!("stored without its {}", reserved_kind.name),
                        ..Break::default()
                    };
                    self.report(found, false)?;
                }
            }
        }
        Ok(())
    }

    /// Checks the mapping's control totals, and reports the breaks. Must be called after all records are compared,
    /// because that comparison sums the application's side.
    async fn compare_control_totals(&mut self, types: &[RecordType]) -> Result<(), Error> {
        let item_sums = self.extract.read_with(ItemSums::read).await?;
        let checks =
            control_totals::check(&self.extract.mapping, types, &item_sums, &self.stored_sums)?;

        for check in checks {
            if !check.is_defective {
                self.result.totals.push(Total {
                    kind: CONTROL_TOTAL.to_owned(),
                    field: check.name.clone(),
                    group: check.detail.clone(),
                    source: check.source.to_string(),
                    target: check.target.to_string(),
                    difference: (check.target - check.source).to_string(),
                });
            }
            if let Some(found) = check.into_break() {
                self.report(found, true)?;
            }
        }
        Ok(())
    }

    /// Adds a chunk's records to the number read, and `found` to the number that the application has. Reports the
    /// progress, and reports each record that the mapping has rejected as a break.
    fn count(&mut self, kind: &RecordType, chunk: &Chunk, found: usize) -> Result<(), Error> {
        let counts = self.result.counts.entry(kind.name.clone()).or_default();
        *counts = (
            counts.0 + (chunk.records.len() + chunk.rejections.len()) as u64,
            counts.1 + found as u64,
        );
        self.observer.progress(&kind.name, counts.0);

        for rejection in &chunk.rejections {
            let key = rejection
                .key
                .clone()
                .unwrap_or_else(|| format!("{}#{}", chunk.dataset, rejection.record));
            let kind = kind.name.clone();
            let field = RECORD.to_owned();
            let source = rejection.reason.clone();
            self.report(
                Break {
                    kind,
                    key,
                    field,
                    source,
                    target: "rejected".to_owned(),
                    ..Break::default()
                },
                true,
            )?;
        }

        Ok(())
    }

    /// Compares the totals that the extract states, keyed by record type and key, with the sums over all of the
    /// application's units, and reports the breaks. A total that is absent counts as zero. Also reports each residual,
    /// an amount that must be zero after a complete import, that is not zero.
    async fn compare_totals(
        &mut self,
        target: &Target,
        types: &[RecordType],
        mut expected: BTreeMap<(usize, String), Fields>,
    ) -> Result<(), Error> {
        let mut actual = BTreeMap::<_, Fields>::new();
        let mut residuals = BTreeMap::<String, Decimal>::new();
        let number = |text: &str| {
            Decimal::parse(text).ok_or_else(|| Error::InvalidTotal {
                text: text.to_owned(),
            })
        };

        for unit in target.totals().await? {
            for (name, share) in &unit.residuals {
                *residuals.entry(name.clone()).or_default() += number(share)?;
            }
            for (index, kind) in types.iter().enumerate() {
                for share in unit.records.get(&kind.name).into_iter().flatten() {
                    let sum = actual
                        .entry((index, key_of(&kind.key, share)))
                        .or_insert_with(|| key_fields(kind, share));
                    for (name, amount) in
                        share.iter().filter(|(name, _)| kind.amounts.contains(name))
                    {
                        let mut amount = number(amount)?;
                        amount += sum
                            .get(name)
                            .map_or(Ok(Decimal::default()), |earlier| number(earlier))?;
                        sum.insert(name.clone(), amount.to_string());
                    }
                }
            }
        }

        for (key, record) in &actual {
            expected
                .entry(key.clone())
                .or_insert_with(|| key_fields(&types[key.0], record));
        }

        for (key, source) in expected {
            let kind = &types[key.0];
            let zeros = || {
                key_fields(kind, &source)
                    .into_iter()
                    .chain(
                        kind.amounts
                            .iter()
                            .map(|name| (name.clone(), "0".to_owned())),
                    )
                    .collect()
            };
            self.compare(
                (key.0, kind),
                &source,
                Some(&actual.remove(&key).unwrap_or_else(zeros)),
            )?;
        }

        for (name, sum) in residuals {
            if sum != Decimal::default() {
                let kind = "residual".to_owned();
                let target = sum.to_string();
                self.report(
                    Break {
                        kind,
                        key: name.clone(),
                        source: "0".to_owned(),
                        difference: Some(target.clone()),
                        target,
                        ..Break::default()
                    },
                    false,
                )?;
            }
            self.result.residuals.insert(name, sum.to_string());
        }

        Ok(())
    }

    /// Reports a break for each record type of which the application holds more records than were matched with the
    /// extract. This is meaningful only for a full extract, after all of its records were compared.
    async fn compare_counts(&mut self, target: &Target) -> Result<(), Error> {
        let mut stored = BTreeMap::<String, u64>::new();
        for (kind, count) in target.counts().await?.into_iter().flatten() {
            *stored.entry(kind).or_default() += count;
        }

        for (kind, count) in stored {
            let matched = self.result.counts.get(&kind).map_or(0, |(_, found)| *found);
            if count > matched {
                let field = "count".to_owned();
                let difference = Some((count - matched).to_string());
                self.report(
                    Break {
                        kind,
                        field,
                        source: matched.to_string(),
                        target: count.to_string(),
                        difference,
                        ..Break::default()
                    },
                    true,
                )?;
            }
        }

        Ok(())
    }

    fn finish(mut self, types: &[RecordType]) -> Reconciliation {
        for (label, (sum, breaks)) in self.differences {
            let sum = sum.to_string();
            self.result
                .differences
                .insert(label, DifferenceTotal { sum, breaks });
        }

        for ((index, grouping, values), sums) in self.sums {
            let kind = &types[index];
            let group: Vec<String> = kind.groupings[grouping]
                .iter()
                .zip(key_values(&kind.groupings[grouping], &values))
                .map(|(name, value)| format!("{name} {value}"))
                .collect();
            self.result.totals.extend(kind.amounts.iter().zip(sums).map(
                |(field, [source, target])| Total {
                    kind: kind.name.clone(),
                    field: field.clone(),
                    group: group.join(", "),
                    source: source.to_string(),
                    target: target.to_string(),
                    difference: (target - source).to_string(),
                },
            ));
        }
        self.result
    }
}

fn key_fields(kind: &RecordType, record: &Fields) -> Fields {
    record
        .iter()
        .filter(|(name, _)| kind.key.contains(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Reads every record of the extract back from the application, and reports each break to the observer.
///
/// For a delta, the cost depends on the delta alone, while the totals and residuals still cover the whole import.
///
/// A reconciliation with [`Scope::Takeover`] fails if records are loaded while it runs. It also fails if more than this
/// delta was loaded since the last clean result.
pub async fn reconcile(
    extract: &Extract,
    target: &Target,
    scope: Scope,
    observer: &mut dyn Observer<Break>,
) -> Result<Reconciliation, Error> {
    let types = target.types().await?;
    let revisions = if scope == Scope::Takeover {
        Some(target.revisions().await?)
    } else {
        None
    };

    let mut comparison = Comparison {
        extract,
        types: &types,
        observer,
        scope,
        result: Reconciliation::default(),
        stored_sums: FieldSums::default(),
        differences: BTreeMap::new(),
        sums: BTreeMap::new(),
    };
    if scope == Scope::Takeover {
        comparison.check_coverage().await?;
    }

    let mut chunks = extract.stream(&types);
    let mut totals = BTreeMap::new();
    while let Some(chunk) = chunks.recv().await.transpose()? {
        let kind = &types[chunk.kind];
        let records = chunk.records.iter().map(|(_, record)| record);
        match kind.role {
            RecordRole::Total | RecordRole::Transient if scope == Scope::Records => {}
            RecordRole::Total => {
                totals.extend(
                    records.map(|record| ((chunk.kind, key_of(&kind.key, record)), record.clone())),
                );
                comparison.count(kind, &chunk, chunk.records.len())?;
            }
            RecordRole::Entity | RecordRole::Transient => {
                comparison.compare_chunk(target, &types, &chunk).await?;
            }
        }
    }
    if scope == Scope::Takeover {
        comparison.compare_totals(target, &types, totals).await?;
        comparison.compare_control_totals(&types).await?;
    }
    if !extract.is_delta {
        comparison.compare_counts(target).await?;
    }

    let result = comparison.finish(&types);
    if let Some(revisions) = revisions {
        let delta = extract.read_with(Extract::delta_digest).await?;
        target
            .record_verdict(revisions, result.unexplained == 0, delta)
            .await?;
    }
    Ok(result)
}

/// Returns the fields by which a record is looked up: the key, the routing field and the references. The application
/// gets no other fields, so it cannot simply echo the values that are being checked.
fn identifying_fields(kind: &RecordType, record: &Fields) -> Fields {
    let is_needed = |name: &String| {
        *name == kind.route_by
            || kind.key.contains(name)
            || kind.references.values().any(|fields| fields.contains(name))
    };
    record
        .iter()
        .filter(|(name, _)| is_needed(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
