//! The decisions that the databases of a platform show: unlogged tables, and row security that restricts nobody.

use std::process::Stdio;

use dujiang_api::Document;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_client::Client;
use dujiang_types::Failure;
use dujiang_types::validation::join;
use futures_util::{StreamExt as _, stream};
use serde_json::{Map, Value};

use super::documents::{is_confirmed, of_kind, strings};
use crate::psql::{self, Access};

/// The label of an application that confirms that the application may use all rows, as `db import --as-owner` does.
pub(super) const AS_OWNER_LABEL: &str = "dujiang/as-owner";
const CONCURRENT_UNITS: usize = 16;

/// A query for the first tables on which the application's role gets more rows than an ordinary role. The application's
/// role owns the tables, and is a member of every declared role. An extension's tables belong to a superuser.
const UNRESTRICTED_TABLES: &str = "
    WITH tables AS (
        SELECT c.oid, relforcerowsecurity FROM pg_catalog.pg_class AS c JOIN pg_catalog.pg_roles AS r ON r.oid = relowner
        WHERE relrowsecurity AND NOT rolsuper),
    policies AS (
        SELECT polrelid, ARRAY(SELECT unnest(polroles) ORDER BY 1) AS roles FROM pg_catalog.pg_policy JOIN tables ON tables.oid = polrelid
        WHERE polpermissive)
    SELECT oid::regclass::text FROM tables WHERE NOT relforcerowsecurity
    UNION SELECT polrelid::regclass::text FROM policies WHERE (SELECT count(DISTINCT roles) FROM policies) > 1
    ORDER BY 1 LIMIT 10";

/// Returns one line for each unit in the platform's `status` whose unlogged tables the upgrade would empty: the earlier
/// version moves each primary, and only warns of such tables.
pub(super) fn unlogged_tables(status: &Value) -> Vec<String> {
    let mut open = Vec::new();
    for view in status["units"]
        .as_object()
        .into_iter()
        .flat_map(Map::values)
    {
        let unit = &view["unit"];
        let home = unit["status"]["home"].as_str().unwrap_or_default();
        let tables = strings(&view["replicas"][home]["report"]["unlogged_tables"]);
        if !tables.is_empty() {
            let metadata = &unit["metadata"];
            let path = [strings(&metadata["scope"]), strings(&metadata["name"])];
            open.push(format!(
                "units/{} would lose the rows of {}; run ALTER TABLE ... SET LOGGED, or drop each such table",
                path.concat().join("/"),
                tables.join(", ")
            ));
        }
    }
    open
}

/// Returns one line for each unit whose row security does not restrict its application, or that cannot be examined.
///
/// An import of version 0.2 has left such tables. Operations expire, and a restore or a split copies the tables, so no
/// record tells an imported table from a table that the application has created.
pub(super) async fn row_security(
    client: &Client,
    resources: &[Document],
) -> Result<Vec<String>, Failure> {
    let mut units = client.resources::<UnitSpec>().list(None).await?;
    units.retain(|unit| {
        let is_undecided = of_kind::<ApplicationSpec>(resources).any(|application| {
            application.id() == unit.spec.application.as_str()
                && !is_confirmed(resources, application, AS_OWNER_LABEL)
        });
        is_undecided && unit.metadata.deleted_at.is_none() && !unit.status.awaits_restore
    });

    let examined = stream::iter(&units)
        .map(|unit| async move { decision(&unit.path(), unrestricted_tables(client, unit).await) })
        .buffered(CONCURRENT_UNITS);
    Ok(examined
        .collect::<Vec<_>>()
        .await
        .into_iter()
        .flatten()
        .collect())
}

fn decision(unit: &str, tables: Result<Vec<String>, Failure>) -> Option<String> {
    let finding = match tables {
        Ok(tables) if tables.is_empty() => return None,
        Ok(tables) => format!(
            "lets its application pass the row security of {}; run ALTER TABLE ... FORCE ROW LEVEL SECURITY, and drop the \
             policies of roles that the application does not use",
            join(tables)
        ),
        Err(failure) => format!(
            "cannot be examined for row security ({}); run the check where `dujiang db psql` works",
            failure.message()
        ),
    };
    Some(format!(
        "units/{unit} {finding}, or add the label `{AS_OWNER_LABEL}: \"true\"` to the application"
    ))
}

async fn unrestricted_tables(client: &Client, unit: &Unit) -> Result<Vec<String>, Failure> {
    let client = client.with_scope(unit.scope());
    let address = psql::replica_address(&client, unit, &unit.status.home).await?;
    let (mut psql, _credentials) =
        psql::command(&client, unit, address, Access::Read(None)).await?;

    psql.args([
        "--no-psqlrc",
        "--no-password",
        "--no-align",
        "--tuples-only",
        "--command",
        UNRESTRICTED_TABLES,
    ])
    .env("PGCONNECT_TIMEOUT", "10")
    .env("PGCLIENTENCODING", "UTF8")
    .stdin(Stdio::null())
    .kill_on_drop(true);
    let output = psql
        .output()
        .await
        .map_err(|error| psql::not_started(&error))?;

    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::failed(
            errors.lines().next().unwrap_or("psql has failed"),
        ));
    }
    let tables = String::from_utf8_lossy(&output.stdout);
    Ok(tables
        .lines()
        .map(|table| table.replace(char::is_control, " "))
        .collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_the_units_whose_primary_has_unlogged_tables() {
        let view = |name: &str, tables: &[&str]| {
            json!({"unit": {"metadata": {"name": name, "scope": "emei/web/dev"}, "status": {"home": "a"}},
                "replicas": {"a": {"report": {"unlogged_tables": tables}}, "b": {}}})
        };
        let status =
            json!({"units": {"1": view("shop", &["public.cart"]), "2": view("site", &[])}});

        let open = unlogged_tables(&status);
        let expected = "units/emei/web/dev/shop would lose the rows of public.cart;";
        assert!(open.len() == 1 && open[0].starts_with(expected), "{open:?}");
    }

    #[test]
    fn passes_only_a_unit_that_was_examined() {
        assert_eq!(decision("shop", Ok(Vec::new())), None);

        let open = decision("shop", Ok(vec!["orders".to_owned()])).unwrap();
        assert!(
            open.starts_with("units/shop lets its application pass the row security of orders;"),
            "{open}"
        );
        let open = decision("shop", Err(Failure::failed("refused"))).unwrap();
        assert!(
            open.contains("cannot be examined for row security (refused)"),
            "{open}"
        );
    }
}
