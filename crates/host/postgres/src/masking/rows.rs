//! Applies masking rules to rows in the text format of `COPY` (PostgreSQL manual, "COPY", "File Formats").

use dujiang_database::masking::{ColumnType, MaskingRule, TablePlan};

use super::scramble::Scrambler;
use crate::error::PostgresError;

const NULL: &str = "\\N";
/// The longest value that can be scrambled, which bounds the agent's memory.
const SCRAMBLED_BYTES_MAX: usize = 1 << 20;
/// The characters that `COPY TO` escapes, each with the character that follows the backslash.
const ESCAPES: [(char, char); 7] = [
    ('\\', '\\'),
    ('\u{8}', 'b'),
    ('\u{c}', 'f'),
    ('\n', 'n'),
    ('\r', 'r'),
    ('\t', 't'),
    ('\u{b}', 'v'),
];

/// Masks the rows of one table.
pub(super) struct RowMasker {
    pub(super) plan: TablePlan,
    pub(super) scrambler: Scrambler,
}

impl RowMasker {
    /// Masks complete lines of `COPY TO`. No error contains a value.
    pub(super) fn mask(&self, rows: &[u8]) -> Result<String, PostgresError> {
        let TablePlan { table, rules } = &self.plan;
        let malformed = || PostgresError::State(format!("a row of {} is malformed", table.name));
        let rows = str::from_utf8(rows).map_err(|_| malformed())?;

        let mut masked = String::with_capacity(rows.len());
        for row in rows.split_terminator('\n') {
            let mut values = row.split('\t');
            for (index, (column, rule)) in table.columns.iter().zip(rules).enumerate() {
                let value = values.next().ok_or_else(malformed)?;
                if *rule == MaskingRule::Scramble && value.len() > SCRAMBLED_BYTES_MAX {
                    return Err(PostgresError::State(format!(
                        "a value of {}.{} exceeds 1 MiB, and cannot be scrambled; use nullify or a constant",
                        table.name, column.name
                    )));
                }

                if index > 0 {
                    masked.push('\t');
                }
                self.append(value, rule, column.family, &mut masked);
            }
            masked.push('\n');
        }

        Ok(masked)
    }

    fn append(&self, value: &str, rule: &MaskingRule, family: ColumnType, output: &mut String) {
        // `NaN` and the infinities have no digits to mask.
        let is_special = matches!(family, ColumnType::Number | ColumnType::Date)
            && !value.contains(|character: char| character.is_ascii_digit());

        match rule {
            _ if value == NULL => output.push_str(NULL),
            MaskingRule::Nullify | MaskingRule::Undecided => output.push_str(NULL),
            MaskingRule::Constant(constant) => escape(constant, output),
            MaskingRule::Keep => output.push_str(value),
            _ if is_special => output.push_str(value),
            MaskingRule::Year => {
                output.extend(value.chars().take_while(char::is_ascii_digit));
                output.push_str("-01-01");
                if value.ends_with(" BC") {
                    output.push_str(" BC");
                }
            }
            MaskingRule::Scramble if family == ColumnType::Number => {
                output.push_str(&self.scrambler.number(value));
            }
            MaskingRule::Scramble if family == ColumnType::Binary => {
                escape(&self.scrambler.binary(&unescape(value)), output);
            }
            MaskingRule::Scramble => escape(&self.scrambler.text(&unescape(value)), output),
        }
    }
}

fn escape(text: &str, output: &mut String) {
    for character in text.chars() {
        match ESCAPES.iter().find(|(plain, _)| *plain == character) {
            Some((_, code)) => output.extend(['\\', *code]),
            None => output.push(character),
        }
    }
}

fn unescape(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        if character == '\\' {
            let next = characters.next();
            let known = ESCAPES.iter().find(|(_, code)| Some(*code) == next);
            text.extend(known.map(|(plain, _)| *plain).or(next));
        } else {
            text.push(character);
        }
    }

    text
}

#[cfg(test)]
mod tests {
    use dujiang_database::masking::{Column, Table};

    use super::*;

    #[test]
    fn only_kept_values_pass_unchanged() {
        let scrambler = Scrambler::new(b"key");
        let name = scrambler.text("Wang\tFang").replace('\t', "\\t");
        let amount = scrambler.text("4711");

        for (rule, family, value, expected) in [
            ("keep", ColumnType::Text, "a\\\\b", "a\\\\b"),
            ("scramble", ColumnType::Text, "Wang\\tFang", name.as_str()),
            ("scramble", ColumnType::Number, "4711.00", amount.as_str()),
            ("year", ColumnType::Date, "1987-06-05", "1987-01-01"),
            ("constant:a\nb", ColumnType::Text, "secret", "a\\nb"),
            ("nullify", ColumnType::Other, "secret", NULL),
            ("undecided", ColumnType::Text, "secret", NULL),
        ] {
            let table = Table {
                name: "public.t".to_owned(),
                columns: vec![Column {
                    family,
                    ..Column::default()
                }],
                storage: Vec::new(),
            };
            let rules = vec![MaskingRule::try_from(rule.to_owned()).unwrap()];
            let masker = RowMasker {
                plan: TablePlan { table, rules },
                scrambler: scrambler.clone(),
            };

            let output = masker.mask(format!("{value}\n{NULL}\n").as_bytes());
            assert_eq!(output.unwrap(), format!("{expected}\n{NULL}\n"));
            assert_eq!(value == expected, rule == "keep");
        }
    }
}
