//! Lists the tables that need masking rules, and decides what happens to the platform's own tables.

use dujiang_database::masking::{self, MaskingPolicySpec, MaskingRule, Table, TablePlan};

use crate::error::PostgresError;
use crate::logical::stream::relations_sql;
use crate::replica::Replica;

/// The start of the names of the SDK's tables.
const SDK_PREFIX: &str = "public.dujiang_";
/// The platform's tables that only describe the schema, with the columns that are copied. The platform's other tables
/// hold requests, responses and messages, and are left empty.
const KEPT: [(&str, &[&str]); 2] = [
    (
        "public.dujiang_migrations",
        &["component", "version", "checksum", "applied_at"],
    ),
    ("public.dujiang_loss_columns", &["relation", "column_name"]),
];

fn belongs_to_platform(table: &Table) -> bool {
    table.name.starts_with(SDK_PREFIX) || dujiang_outbox::OBJECTS.contains(&table.name.as_str())
}

/// The application's tables for whose columns a masking policy needs rules. Reads only the catalogs.
pub async fn maskable_tables(replica: &Replica) -> Result<Vec<Table>, PostgresError> {
    let mut tables = list_tables(replica).await?;
    tables.retain(|table| !belongs_to_platform(table));
    Ok(tables)
}

async fn list_tables(replica: &Replica) -> Result<Vec<Table>, PostgresError> {
    let sql = format!(
        "WITH RECURSIVE relations AS (SELECT c.oid, relkind FROM {}),\n{}",
        relations_sql(),
        include_str!("tables.sql")
    );
    let session = replica.new_session().await?;
    let rows: Vec<String> = session.column("list the columns", &sql).await?;

    rows.iter()
        .map(|json| {
            serde_json::from_str(json).map_err(|error| PostgresError::State(error.to_string()))
        })
        .collect()
}

/// Returns the tables of `original` whose rows are copied. Fails unless `policy` covers the application's tables.
pub(super) async fn plan(
    original: &Replica,
    policy: &MaskingPolicySpec,
) -> Result<Vec<TablePlan>, PostgresError> {
    let tables = list_tables(original).await?;
    let (of_platform, of_application): (Vec<Table>, Vec<Table>) =
        tables.into_iter().partition(belongs_to_platform);
    let mut plans = masking::plan(policy, of_application)
        .map_err(|problems| PostgresError::State(problems.to_string()))?;

    for mut table in of_platform {
        if let Some((_, kept)) = KEPT.iter().find(|(name, _)| *name == table.name) {
            table
                .columns
                .retain(|column| kept.contains(&column.name.as_str()));
            let rules = vec![MaskingRule::Keep; table.columns.len()];
            plans.push(TablePlan { table, rules });
        }
    }

    Ok(plans)
}
