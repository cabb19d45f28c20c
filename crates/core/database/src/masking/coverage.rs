//! Matches a masking policy with the tables of a database.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::policy::{MaskingPolicySpec, MaskingRule};

/// How many problems an error message lists.
const PROBLEMS_SHOWN: usize = 10;

/// A table of an application. A partitioned table stands for all its partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The name with its schema, quoted where SQL requires quotes, such as `public."Orders"`.
    pub name: String,
    /// The columns, except for generated columns, which a copy computes again.
    pub columns: Vec<Column>,
    /// The tables that store the rows: the table itself, or its partitions.
    pub storage: Vec<String>,
}

/// The properties of a column that decide which rules suit the column.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The name, without quotes.
    pub name: String,
    /// The family of the column's type, or of the base type of a domain.
    pub family: ColumnType,
    /// Whether the column is `NOT NULL`.
    pub is_required: bool,
    /// Whether the column is in the key of a range or list partitioning, whose bounds are copied with the schema.
    pub has_bounds: bool,
    /// The table and the column to which each of the column's foreign keys refers.
    pub references: Vec<(String, String)>,
}

/// The families of PostgreSQL types that masking distinguishes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ColumnType {
    /// A string type, or `uuid`.
    Text,
    /// An integer type, or `numeric`.
    Number,
    /// `bytea`.
    Binary,
    /// `date`, or a timestamp type.
    Date,
    /// Any other type, such as `jsonb` or an array.
    #[default]
    Other,
}

/// A table whose rows are copied, with the rule of each column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TablePlan {
    /// The table whose rows are copied.
    pub table: Table,
    /// One rule for each of the table's columns, in the same order.
    pub rules: Vec<MaskingRule>,
}

/// How well a masking policy covers an application's current tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MaskingCoverage {
    /// The stored policy, with the rule `undecided` added for each column that has no rule.
    pub policy: MaskingPolicySpec,
    /// The reasons for which a copy would be refused, such as a column without a rule.
    pub problems: BTreeSet<String>,
}

/// A policy does not cover a database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data cannot be masked; {examples}; problems in all: {count}; see `dujiang app masking`"
)]
pub struct MaskingProblems {
    examples: String,
    count: usize,
}

impl MaskingCoverage {
    /// Fails with the first problems, if there are any.
    pub fn check(&self) -> Result<(), MaskingProblems> {
        if self.problems.is_empty() {
            return Ok(());
        }

        let examples: Vec<String> = self.problems.iter().take(PROBLEMS_SHOWN).cloned().collect();
        Err(MaskingProblems {
            examples: examples.join("; "),
            count: self.problems.len(),
        })
    }
}

fn rule_of<'a>(policy: &'a MaskingPolicySpec, table: &str, column: &str) -> &'a MaskingRule {
    let rules = policy.tables.get(table);
    rules
        .and_then(|rules| rules.get(column))
        .unwrap_or(&MaskingRule::Undecided)
}

/// Says why a column cannot be copied under the policy; `None` if the column can be copied.
fn problem(policy: &MaskingPolicySpec, table: &str, column: &Column) -> Option<String> {
    let name = format!("{table}.{}", column.name);
    let rule = rule_of(policy, table, &column.name);

    match (rule, column.family) {
        (MaskingRule::Undecided, _) => return Some(format!("{name} has no masking rule")),
        (MaskingRule::Scramble, ColumnType::Date | ColumnType::Other) => {
            return Some(format!(
                "{name} cannot be scrambled, because its type is not a string, an integer, numeric, uuid or bytea"
            ));
        }
        (MaskingRule::Year, family) if family != ColumnType::Date => {
            return Some(format!(
                "{name} has no year, because it is not a date or a timestamp"
            ));
        }
        (MaskingRule::Nullify, _) if column.is_required => {
            return Some(format!(
                "{name} is NOT NULL, so it needs another rule than nullify"
            ));
        }
        _ => {}
    }
    if column.has_bounds && *rule != MaskingRule::Keep {
        return Some(format!(
            "{name} is a partition key, so it must be kept, or its table must be in empty_tables"
        ));
    }
    if *rule == MaskingRule::Nullify {
        return None;
    }

    // A kept foreign key would reveal the values that are masked in the other table.
    column.references.iter().find_map(|(parent, key)| {
        if policy.empty_tables.contains(parent) {
            return Some(format!(
                "{name} refers to the empty table {parent}, so it needs nullify, or its table must be empty too"
            ));
        }

        let expected = rule_of(policy, parent, key);
        let target = format!("{parent}.{key}");
        (expected != rule && *expected != MaskingRule::Undecided)
            .then(|| format!("{name} refers to {target}, so both need the same rule"))
    })
}

/// Lists what keeps `policy` from covering `tables`. Rules for columns that do not exist are allowed, because a restore to
/// an earlier time may need them.
pub fn coverage(policy: &MaskingPolicySpec, tables: &[Table]) -> MaskingCoverage {
    let mut completed = policy.clone();
    let mut problems = BTreeSet::new();

    for table in tables {
        if policy.empty_tables.contains(&table.name) {
            continue;
        }

        let rules = completed.tables.entry(table.name.clone()).or_default();
        for column in &table.columns {
            rules
                .entry(column.name.clone())
                .or_insert(MaskingRule::Undecided);
            problems.extend(problem(policy, &table.name, column));
        }
    }

    MaskingCoverage {
        policy: completed,
        problems,
    }
}

/// Returns the tables whose rows are copied, with their rules.
///
/// # Errors
/// If a column has no rule, or a rule does not suit its column.
pub fn plan(
    policy: &MaskingPolicySpec,
    mut tables: Vec<Table>,
) -> Result<Vec<TablePlan>, MaskingProblems> {
    coverage(policy, &tables).check()?;
    tables.retain(|table| !policy.empty_tables.contains(&table.name));

    let plans = tables.into_iter().map(|table| {
        let rule = |column: &Column| rule_of(policy, &table.name, &column.name).clone();
        let rules = table.columns.iter().map(rule).collect();
        TablePlan { table, rules }
    });
    Ok(plans.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_missing_and_unsuitable_rules() {
        let text = Column {
            name: "c".to_owned(),
            family: ColumnType::Text,
            ..Column::default()
        };
        let json = Column {
            family: ColumnType::Other,
            ..text.clone()
        };
        let required = Column {
            is_required: true,
            ..text.clone()
        };
        let partition_key = Column {
            has_bounds: true,
            ..text.clone()
        };
        let child_of = |parent: &str| Column {
            references: vec![(parent.to_owned(), "c".to_owned())],
            ..text.clone()
        };

        for (column, rule, expected) in [
            (&text, "keep", None),
            (&text, "undecided", Some("has no masking rule")),
            (&Column::default(), "keep", Some("has no masking rule")),
            (&text, "year", Some("has no year")),
            (&json, "scramble", Some("cannot be scrambled")),
            (&json, "constant:{}", None),
            (&required, "nullify", Some("is NOT NULL")),
            (&partition_key, "scramble", Some("is a partition key")),
            (&child_of("s.parent"), "scramble", None),
            (&child_of("s.parent"), "keep", Some("the same rule")),
            (&child_of("s.empty"), "keep", Some("the empty table")),
            (&child_of("s.empty"), "nullify", None),
        ] {
            let rules = |table: &str, rule: &str| {
                let rule = MaskingRule::try_from(rule.to_owned()).unwrap();
                (table.to_owned(), [("c".to_owned(), rule)].into())
            };
            let policy = MaskingPolicySpec {
                tables: [rules("s.t", rule), rules("s.parent", "scramble")].into(),
                empty_tables: ["s.empty".to_owned()].into(),
            };
            let tables = ["s.t", "s.empty"].map(|name| Table {
                name: name.to_owned(),
                columns: vec![column.clone()],
                storage: Vec::new(),
            });

            match (plan(&policy, tables.into()), expected) {
                (Ok(plans), None) => assert_eq!(plans.len(), 1),
                (Err(error), Some(text)) => assert!(error.to_string().contains(text), "{error}"),
                (outcome, _) => panic!("{rule} on {column:?}: {outcome:?}"),
            }
        }
    }
}
