//! Plans a statement that `pg_stat_statements` has recorded, without running the statement.

use dujiang_database::health::StatementPlan;
use tokio::time::timeout;

use super::fragments::RECORDED_STATEMENTS;
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{STATEMENT_TIMEOUT, Session};

const OPERATION: &str = "plan the statement";
const PLAN_LINES_MAX: usize = 1_000;
/// An SQL expression that repairs two forms in which only a constant can stand: `interval $1` becomes `$1::interval`, and
/// `extract($1 FROM day)` becomes a plain function call.
const PARSABLE_QUERY: &str = r"regexp_replace(
    regexp_replace(query, '\m(date|time|timestamp|timestamptz|interval)\s+(\$\d+)', '\2::\1', 'gi'),
    '\mextract\s*\(\s*(\$\d+)\s+from\M', 'pg_catalog.extract(\1,', 'gi')";

impl Replica {
    /// Returns the generic plan of the statement with this query ID.
    ///
    /// # Errors
    /// If the ID is unknown, or PostgreSQL cannot plan the statement without its values.
    pub async fn explain(&self, query_id: i64) -> Result<StatementPlan, PostgresError> {
        let find = format!(
            "SELECT {PARSABLE_QUERY} FROM {RECORDED_STATEMENTS} AND queryid = {query_id} AND userid <> 'dujiang'::regrole LIMIT 1"
        );
        let mut found: Vec<String> = self.new_session().await?.column(OPERATION, &find).await?;
        let statement = found.pop().ok_or_else(|| {
            PostgresError::State(format!(
                "the primary has recorded no statement with the ID {query_id}; see `dujiang db top`"
            ))
        })?;

        // Planning can call the application's functions, so a superuser must not plan. The transaction is never committed.
        let session = self.maintenance_session().await?;
        let begin = format!(
            "BEGIN READ ONLY; {}; SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL enable_partition_pruning = off;
             SET LOCAL statement_timeout = '5s'; SET LOCAL lock_timeout = '1s'",
            self.as_application_sql()
        );
        session.rows(OPERATION, &begin).await?;

        // PostgreSQL's message can quote the statement's values, or whatever a function has read.
        let mut plan = generic_plan(&session, &statement).await.map_err(|error| match error.sqlstate() {
            Some(code) => PostgresError::State(format!(
                "PostgreSQL cannot plan this statement by itself (SQLSTATE {}); DDL has no plan; to log the plans of slow queries, set auto_explain.log_min_duration with `dujiang db configure`",
                code.code()
            )),
            None => error,
        })?;

        plan.truncate(PLAN_LINES_MAX);
        Ok(StatementPlan { statement, plan })
    }
}

/// Does the work of `EXPLAIN (GENERIC_PLAN)`, which PostgreSQL 15 lacks. The plan ignores the null arguments, provided that
/// partition pruning is off.
async fn generic_plan(session: &Session, statement: &str) -> Result<Vec<String>, PostgresError> {
    // The extended protocol accepts only one statement, so the text cannot end the transaction.
    timeout(
        STATEMENT_TIMEOUT,
        session.client().execute(&prepare_sql(statement), &[]),
    )
    .await
    .map_err(|_| PostgresError::Timeout(OPERATION))?
    .map_err(|source| PostgresError::Sql {
        operation: OPERATION,
        source,
    })?;

    let list = "SELECT 1 FROM pg_catalog.pg_prepared_statements, pg_catalog.unnest(parameter_types) WHERE from_sql";
    let nulls = vec!["NULL"; session.rows(OPERATION, list).await?.len()];
    let arguments = if nulls.is_empty() {
        String::new()
    } else {
        format!("({})", nulls.join(", "))
    };
    session
        .column(OPERATION, &format!("EXPLAIN EXECUTE explained {arguments}"))
        .await
}

/// A statement that the application has prepared in SQL is recorded with its `PREPARE`, and keeps its parameter types.
fn prepare_sql(statement: &str) -> String {
    let definition = statement
        .split_once(char::is_whitespace)
        .filter(|(keyword, _)| keyword.eq_ignore_ascii_case("PREPARE"))
        .map(|(_, rest)| {
            rest.trim_start().trim_start_matches(|character: char| {
                character != '(' && !character.is_whitespace()
            })
        });

    match definition {
        Some(definition) => format!("PREPARE explained {definition}"),
        None => format!("PREPARE explained AS {statement}"),
    }
}
