//! Compares two schemas by walking PostgreSQL's system catalogs.
//!
//! The copy relies on `pg_dump` and on a list of privileges. This comparison uses neither, so it finds what they omit.

use std::collections::BTreeMap;

use dujiang_types::validation::join;
use serde::Deserialize;

use super::catalog_queries::CatalogQueries;
use super::declared_roles::privilege_differences;
use super::stream::{SETUP_TIMEOUT, marker_sql};
use crate::error::PostgresError;
use crate::sql::{Session, literal};

const DIFFERENCES_SHOWN: usize = 20;

/// A query that generates another query, whose result is a hash that changes whenever a row changes in any system
/// catalog that holds definitions.
const CATALOG_VERSION: &str = "
    SELECT format('SELECT sum(hashtidextended(ctid, hashtext(xmin::text))) FROM (%s) AS versions',
        string_agg(format('SELECT ctid, xmin FROM %I', relname), ' UNION ALL '))
    FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND has_table_privilege(oid, 'SELECT')
        AND relname NOT IN ('pg_statistic', 'pg_statistic_ext_data', 'pg_largeobject')
        AND (NOT relisshared OR relname IN ('pg_db_role_setting', 'pg_auth_members', 'pg_database'))";

/// Whether a comparison includes owners, privileges, memberships and the settings of roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Privileges {
    Compared,
    /// Compares only what the application's declared roles own and may do. This is for servers that have different
    /// roles, as in an import.
    Declared,
}

/// The value of one system catalog column for a database object, which a schema comparison checks between two
/// databases.
#[derive(PartialEq)]
enum Attribute {
    Value(Option<String>),
    /// A parse tree as SQL. Servers can print the same tree differently.
    Statement(String),
}

/// A database's schema as read from the system catalogs, for comparison with another database. Maps each object's type
/// and name to its catalog columns, by column name.
type Inventory = BTreeMap<String, BTreeMap<String, Attribute>>;

async fn inventory(session: &Session, privileges: Privileges) -> Result<Inventory, PostgresError> {
    #[derive(Deserialize)]
    struct Entry {
        object: String,
        name: Option<String>,
        value: Option<String>,
        is_privilege: bool,
        is_statement: bool,
    }

    let queries = CatalogQueries::of(session).await?;
    let sql = format!(
        "{}, definitions (class, oid, part, names, kinds, contents) AS ({}),\n{}",
        queries.with_objects,
        queries.definitions,
        include_str!("inventory.sql")
    );
    let entries: Vec<Entry> = session
        .rows_within(SETUP_TIMEOUT, "read the system catalogs", &sql)
        .await?
        .all()?;

    let mut objects = Inventory::new();
    for entry in entries {
        if privileges == Privileges::Declared && entry.is_privilege {
            continue;
        }

        let attributes = objects.entry(entry.object).or_default();
        let attribute = match entry.value {
            Some(statement) if entry.is_statement => Attribute::Statement(statement),
            value => Attribute::Value(value),
        };
        attributes.insert(entry.name.unwrap_or_default(), attribute);
    }

    Ok(objects)
}

/// Whether two attributes are equal, or are statements that the subscriber parses into the same tree.
async fn is_equivalent(
    subscriber: &Session,
    expected: &Attribute,
    actual: &Attribute,
) -> Result<bool, PostgresError> {
    if expected == actual {
        return Ok(true);
    }
    let (Attribute::Statement(expected), Attribute::Statement(actual)) = (expected, actual) else {
        return Ok(false);
    };

    let operation = "compare two expressions";
    let sql = format!(
        "BEGIN;\n{} SELECT pg_temp.is_equivalent({}, {})",
        include_str!("deparse.sql"),
        literal(expected),
        literal(actual)
    );
    let result = subscriber.row::<Option<bool>>(operation, &sql).await;
    subscriber.rows(operation, "ROLLBACK").await?;

    match result {
        Ok(is_equivalent) => Ok(is_equivalent == Some(true)),
        // The publisher's statement is not valid here.
        Err(error) if error.sqlstate().is_some() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Describes each object that differs. A catalog column that only one version has is skipped.
async fn differences(
    subscriber: &Session,
    expected: &Inventory,
    actual: &Inventory,
) -> Result<Vec<String>, PostgresError> {
    let mut found = Vec::new();
    for (object, attributes) in expected {
        let Some(others) = actual.get(object) else {
            found.push(format!("{object} is missing"));
            continue;
        };

        for (name, value) in attributes {
            if let Some(other) = others.get(name)
                && !is_equivalent(subscriber, value, other).await?
            {
                found.push(format!("{object} has another {name}"));
            }
        }
    }

    let unexpected = actual
        .keys()
        .filter(|object| !expected.contains_key(*object));
    found.extend(unexpected.map(|object| format!("{object} is unexpected")));
    Ok(found)
}

async fn catalog_version(session: &Session, privileges: Privileges) -> Result<i128, PostgresError> {
    // Sealing the source of an import changes the other shared catalogs.
    let list = match privileges {
        Privileges::Compared => CATALOG_VERSION.to_owned(),
        Privileges::Declared => {
            format!("{CATALOG_VERSION} AND (NOT relisshared OR relname = 'pg_auth_members')")
        }
    };
    let query: String = session.row("list the system catalogs", &list).await?;
    session.row("look for schema changes", &query).await
}

/// A token made from hashes of both databases' system catalogs, which changes when either schema changes. A schema
/// comparison that has succeeded for the same token need not be repeated.
pub(super) async fn comparison_token(
    publisher: &Session,
    subscriber: &Session,
    privileges: Privileges,
) -> Result<String, PostgresError> {
    let versions = tokio::try_join!(
        catalog_version(publisher, privileges),
        catalog_version(subscriber, privileges)
    )?;
    Ok(format!("schemas {versions:?} {privileges:?}"))
}

/// Describes the objects in which the schemas of two databases differ; empty if they are equal. The comparison is
/// skipped, with an empty result, if one has already succeeded for `token`, which identifies the state of both
/// catalogs. Changes nothing.
pub(super) async fn schema_differences(
    publisher: &Session,
    subscriber: &Session,
    privileges: Privileges,
    token: &str,
) -> Result<Vec<String>, PostgresError> {
    if subscriber
        .exists("find the last comparison", &marker_sql(token))
        .await?
    {
        return Ok(Vec::new());
    }

    let (expected, actual) = tokio::try_join!(
        Box::pin(inventory(publisher, privileges)),
        Box::pin(inventory(subscriber, privileges))
    )?;
    let mut found = Box::pin(differences(subscriber, &expected, &actual)).await?;

    if privileges == Privileges::Declared {
        found.extend(Box::pin(privilege_differences(publisher, subscriber)).await?);
    }
    Ok(found)
}

/// Compares the schemas of two databases, and fails with the objects that differ. The publisher's SQL is parsed in the
/// subscriber's session, which must not be a superuser's.
///
/// The subscriber records a success as a marker. A repeated comparison, for example during a cutover, is therefore
/// quick unless a catalog has changed on either side.
pub(crate) async fn compare_schemas(
    publisher: &Session,
    subscriber: &Session,
    privileges: Privileges,
) -> Result<(), PostgresError> {
    let token = comparison_token(publisher, subscriber, privileges).await?;
    let found = Box::pin(schema_differences(
        publisher, subscriber, privileges, &token,
    ))
    .await?;
    if !found.is_empty() {
        return Err(PostgresError::State(format!(
            "the schemas differ: {}",
            join(found.iter().take(DIFFERENCES_SHOWN))
        )));
    }

    let record = format!(
        "INSERT INTO dujiang.markers VALUES ({}) ON CONFLICT DO NOTHING",
        literal(&token)
    );
    subscriber
        .rows("record the comparison", &record)
        .await
        .map(drop)
}
