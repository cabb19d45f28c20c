//! Copies owners, privileges and role settings from a publisher to its subscriber. A dump is not enough: it omits role
//! settings, and assumes that schema `public` has its initial privileges.

use dujiang_database::schema::SchemaObjects;
use serde::Deserialize;

use super::stream::SETUP_TIMEOUT;
use crate::database::options::{declared_roles_sql, owner_statements};
use crate::database::schema::IS_APPLICATION_SCHEMA;
use crate::error::PostgresError;
use crate::sql::Session;

/// A row of `privileges.sql`.
#[derive(Deserialize)]
struct Privilege {
    description: String,
    establish: String,
    remove: String,
}

/// A query for a hash of the owners and privileges of all objects that belong to extensions. The hash is cryptographic, because
/// an application can add its own objects to an extension, and could choose objects whose changes cancel out in a sum.
const EXTENSION_ACCESS: &str = "SELECT concat(sha256(convert_to(string_agg(objects::text, ',' ORDER BY objects::text), 'UTF8'))) FROM (
        SELECT tableoid, oid, proacl::text FROM pg_proc
        UNION ALL SELECT tableoid, oid, relacl::text FROM pg_class
        UNION ALL SELECT 'pg_class'::regclass::oid, attrelid, attacl::text FROM pg_attribute WHERE attacl IS NOT NULL
        UNION ALL SELECT tableoid, oid, nspacl::text FROM pg_namespace
        UNION ALL SELECT tableoid, oid, typacl::text FROM pg_type
        UNION ALL SELECT classid, objid, refobjid::text FROM pg_shdepend WHERE deptype = 'o'
    ) AS objects (classid, objid, access) JOIN pg_depend USING (classid, objid) WHERE deptype = 'e'";

async fn list(session: &Session) -> Result<Vec<Privilege>, PostgresError> {
    let sql = format!(
        "WITH schemas AS (SELECT oid FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA}), roles AS ({}),\n{}",
        declared_roles_sql(),
        include_str!("privileges.sql")
    );
    session.rows("list the privileges", &sql).await?.all()
}

/// One SQL statement of each privilege, keyed by the description of the privilege.
fn statements(privileges: &[Privilege], statement: fn(&Privilege) -> &String) -> SchemaObjects {
    privileges
        .iter()
        .map(|privilege| (privilege.description.clone(), statement(privilege).clone()))
        .collect()
}

/// Gives the subscriber's objects the same owners and privileges as on the publisher. The subscriber's session must be
/// a superuser's, and must be dropped after an error.
///
/// The statements name the publisher's objects. While the schema was created, the application's code may have replaced
/// such an object by an extension's object of the same name. Nothing is committed if a statement has reached one.
pub(crate) async fn copy_privileges(
    publisher: &Session,
    subscriber: &Session,
) -> Result<(), PostgresError> {
    let owners = owner_statements(publisher).await?.concat();
    let expected = statements(&list(publisher).await?, |row| &row.establish);

    let operation = "copy the privileges";
    subscriber.rows(operation, "BEGIN").await?;
    let before: Vec<String> = subscriber.column(operation, EXTENSION_ACCESS).await?;
    subscriber
        .rows_within(SETUP_TIMEOUT, "assign the objects to their roles", &owners)
        .await?;

    let rows = list(subscriber).await?;
    let actual = statements(&rows, |row| &row.establish);

    let mut changes = String::new();
    for (description, statement) in statements(&rows, |row| &row.remove).iter().chain(&expected) {
        if expected.get(description) != actual.get(description) {
            changes.push_str(statement);
        }
    }

    subscriber
        .rows_within(SETUP_TIMEOUT, operation, &changes)
        .await?;

    let after: Vec<String> = subscriber.column(operation, EXTENSION_ACCESS).await?;
    if before != after {
        return Err(PostgresError::State(
            "an object of the application has the same name as an object of an extension in the copy; rename the object".to_owned(),
        ));
    }
    subscriber.rows(operation, "COMMIT").await.map(drop)
}
