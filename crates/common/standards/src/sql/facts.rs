//! The input of the standards for migrations.

use dujiang_api::migration::{Migration, SQL_BYTES_MAX};
use dujiang_service::isolated;
use serde::Serialize;
use serde_json::Value;

use super::script::Script;
use super::session::{Context, Session};
use super::statement::Statement;
use crate::input_error::InputError;

#[derive(Serialize)]
struct MigrationFacts {
    is_contract: bool,
    is_transactional: bool,
    is_partial: bool,
    statements: Vec<StatementFacts>,
}

#[derive(Serialize)]
struct StatementFacts {
    #[serde(flatten)]
    statement: Statement,
    #[serde(flatten)]
    context: Context,
}

/// `docs/reference/standards.md` lists the fields. Fails with the first syntax error.
pub(crate) fn facts(migration: &Migration) -> Result<Value, InputError> {
    if migration.sql.len() > SQL_BYTES_MAX {
        return Err((None, format!("the migration exceeds {SQL_BYTES_MAX} bytes")));
    }
    isolated(|| analyze(migration))
        .unwrap_or_else(|| Err((None, "the SQL parser failed".to_owned())))
}

fn analyze(migration: &Migration) -> Result<Value, InputError> {
    let is_transactional = migration.is_transactional();
    let script = Script::parse(&migration.sql, is_transactional)?;

    let mut session = Session::new(is_transactional);
    let mut statements = Vec::new();
    for node in script.statements() {
        let statement = Statement::new(&node, &script);
        let context = session.run(&statement, &node);
        statements.push(StatementFacts { statement, context });
    }

    let facts = MigrationFacts {
        is_contract: migration.is_contract(),
        is_transactional,
        is_partial: statements.iter().any(|facts| facts.statement.is_opaque),
        statements,
    };
    serde_json::to_value(facts).map_err(|error| (None, error.to_string()))
}
