//! Removes column versions (the option `pg_attver`) from a dump.
//!
//! Since PostgreSQL 15.20, a server keeps a version number among the options of each column. A `pg_dump` of an earlier
//! minor release, even of a later major version, prints that number like any other option, and a server of such a
//! release rejects the option.

const OPTION_PREFIX: &str = "pg_attver=";

/// Removes the column option `pg_attver`, which older PostgreSQL releases reject, from a statement of `pg_dump`.
/// Returns `None` if the statement sets no other option, and so must be dropped. Other statements are returned
/// unchanged.
pub(crate) fn without_column_version(statement: String) -> Option<String> {
    let Some((column, options, end)) = split_options(&statement) else {
        return Some(statement);
    };

    let kept: Vec<&str> = options
        .split(", ")
        .filter(|option| !option.starts_with(OPTION_PREFIX))
        .collect();
    (!kept.is_empty()).then(|| format!("{column} SET ({});{end}", kept.join(", ")))
}

/// The text before, within and after the `SET (...);` that ends an `ALTER TABLE ONLY`.
fn split_options(statement: &str) -> Option<(&str, &str, &str)> {
    if !statement.starts_with("ALTER TABLE ONLY ") {
        return None;
    }

    let (column, rest) = statement.rsplit_once(" SET (")?;
    let (options, end) = rest.split_once(");")?;

    // Otherwise the words are part of a string or a name.
    let is_clause = end.trim().is_empty() && !options.contains(['\'', '"']);
    is_clause.then_some((column, options, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_version() {
        let alter = |clause: &str| format!("ALTER TABLE ONLY public.t ALTER COLUMN c {clause};\n");
        let lookalike = "SET DEFAULT lower(' SET (pg_attver=7'::text)";

        for (clause, expected) in [
            ("SET (pg_attver=7)", None),
            (
                "SET (pg_attver=7, n_distinct=3)",
                Some("SET (n_distinct=3)"),
            ),
            (
                "SET (n_distinct=3, pg_attver=7)",
                Some("SET (n_distinct=3)"),
            ),
            ("SET (n_distinct=3)", Some("SET (n_distinct=3)")),
            (lookalike, Some(lookalike)),
        ] {
            assert_eq!(without_column_version(alter(clause)), expected.map(alter));
        }
    }
}
