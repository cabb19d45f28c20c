//! Reads a migration in Flyway's layout as Flyway would run it.

use dujiang_api::unit::migration::Migration;
use serde_json::json;

use crate::sql::Constraints;
use crate::subject::Subject;

/// The placeholder SQL that is checked instead of a Flyway migration that cannot be parsed. Rules report its `DO` block
/// as not examined, which a waiver can accept.
const OPAQUE_SQL: &str = "DO '';";

/// A migration in which each placeholder has become an identifier: `${schema}.bills` is `placeholder_schema.bills`.
struct Substituted {
    sql: String,
    /// Whether a placeholder stands for something other than a schema, and so could change what its statement does.
    has_unknown_text: bool,
}

fn substitute(text: &str) -> Substituted {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|character| character.is_ascii_alphanumeric() || "_.:-".contains(character))
    };

    let mut pieces = text.split("${");
    let mut result = Substituted {
        sql: pieces.next().unwrap_or_default().to_owned(),
        has_unknown_text: false,
    };
    for piece in pieces {
        if let Some((name, rest)) = piece.split_once('}').filter(|(name, _)| is_name(name)) {
            result.has_unknown_text |= !rest.trim_start_matches('"').starts_with('.');
            result
                .sql
                .extend(["placeholder_", &name.replace(['.', ':', '-'], "_"), rest]);
        } else {
            result.sql.extend(["${", piece]);
        }
    }

    result
}

/// Parses the Flyway migration at `path` into the facts that standards check. `constraints` holds the database
/// constraints that the earlier migrations created. A migration in Java, or with unknown placeholders, is marked as
/// only partly examined.
pub(crate) fn subject(
    name: &str,
    path: &str,
    text: &str,
    constraints: &mut Constraints,
) -> Subject {
    let mut parse =
        |sql: String| Subject::migration(name, &Migration { version: 0, sql }, constraints);
    if path.rsplit('.').next() != Some("sql") {
        return with_gap(parse(String::new()), "only migrations in SQL are read");
    }

    // Flyway recognizes `INDEX CONCURRENTLY` statements, and runs their file outside a transaction.
    let is_concurrent = |line: &str| {
        line.split("--")
            .next()
            .is_some_and(|code| code.to_uppercase().contains("INDEX CONCURRENTLY"))
    };
    let mut substituted = substitute(text);
    if text.lines().any(is_concurrent) {
        substituted.sql.push_str("\n-- dujiang: no-transaction\n");
    }

    let subject = parse(substituted.sql);
    if !substituted.has_unknown_text {
        subject
    } else if subject.facts.is_ok() {
        with_gap(subject, "the values of Flyway's placeholders are unknown")
    } else {
        with_gap(
            parse(OPAQUE_SQL.to_owned()),
            "it is not valid SQL without the values of Flyway's placeholders",
        )
    }
}

/// The subject for a migration in another dialect of SQL than PostgreSQL's. No standard is written for such a migration,
/// so it can neither fail nor pass.
pub(crate) fn unexamined(name: &str) -> Subject {
    let empty = Migration {
        version: 0,
        sql: String::new(),
    };
    let mut subject = Subject::migration(name, &empty, &mut Constraints::default());
    if let Ok(facts) = &mut subject.facts {
        facts["is_gap_allowed"] = json!(true);
    }
    with_gap(subject, "only the SQL of PostgreSQL is read")
}

fn with_gap(mut subject: Subject, gap: &str) -> Subject {
    if let Ok(facts) = &mut subject.facts {
        facts["is_partial"] = json!(true);
        facts["gaps"] = json!([gap]);
    }
    subject
}
