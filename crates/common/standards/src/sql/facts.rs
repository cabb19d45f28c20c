//! The input of the standards for migrations.

use dujiang_api::unit::migration::{Migration, SQL_BYTES_MAX};
use dujiang_service::isolated;
use serde::Serialize;
use serde_json::Value;

use super::constraints::{ConstraintFacts, Constraints};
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
    #[serde(flatten)]
    constraints: ConstraintFacts,
}

/// Parses a migration into the facts that rules get as input, whose fields `docs/applications/standards.md` lists. Fails
/// with the first syntax error.
///
/// `constraints` holds the constraints of the earlier migrations, and is updated with the changes of this migration.
pub(crate) fn facts(
    migration: &Migration,
    constraints: &mut Constraints,
) -> Result<Value, InputError> {
    if migration.sql.len() > SQL_BYTES_MAX {
        let message = "the migration exceeds 384 KiB; divide it among several releases, or load its rows with `dujiang app exec`";
        return Err((None, message.to_owned()));
    }
    isolated(|| analyze(migration, constraints))
        .unwrap_or_else(|| Err((None, "the SQL parser failed".to_owned())))
}

fn analyze(migration: &Migration, constraints: &mut Constraints) -> Result<Value, InputError> {
    let is_transactional = migration.is_transactional();
    let script = Script::parse(&migration.sql, is_transactional)?;

    let mut session = Session::new(is_transactional);
    let mut statements = Vec::new();
    for node in script.statements() {
        let statement = Statement::new(&node, &script);
        let context = session.run(&statement, &node);
        statements.push(StatementFacts {
            constraints: constraints.run(&statement, &node),
            statement,
            context,
        });
    }

    let facts = MigrationFacts {
        is_contract: migration.is_contract(),
        is_transactional,
        is_partial: statements.iter().any(|facts| facts.statement.is_opaque),
        statements,
    };
    serde_json::to_value(facts).map_err(|error| (None, error.to_string()))
}
