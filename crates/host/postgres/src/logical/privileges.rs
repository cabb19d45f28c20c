//! Copies owners, privileges and role settings from a publisher to its subscriber. A dump is not enough: it omits role
//! settings, and assumes that schema `public` has its initial privileges.

use dujiang_database::schema::SchemaObjects;
use tokio_postgres::SimpleQueryRow;

use super::stream::SETUP_TIMEOUT;
use crate::error::PostgresError;
use crate::options::{declared_roles_sql, owner_statements};
use crate::schema::IS_APPLICATION_SCHEMA;
use crate::sql::{Session, field};

/// The index of the column in the result of `privileges.sql` that describes a privilege. The next two columns hold the
/// SQL that establishes and removes the privilege.
const DESCRIPTION: usize = 0;
const ESTABLISH: usize = 1;
const REMOVE: usize = 2;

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

async fn list(session: &Session) -> Result<Vec<SimpleQueryRow>, PostgresError> {
    let sql = format!(
        "WITH schemas AS (SELECT oid FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA}), roles AS ({}),\n{}",
        declared_roles_sql(),
        include_str!("privileges.sql")
    );
    session.rows("list the privileges", &sql).await
}

/// Collects one kind of SQL statement from the rows of `privileges.sql`, keyed by the description of the privilege.
/// `column` selects the statement that establishes the privilege, or the statement that removes it.
fn statements(rows: &[SimpleQueryRow], column: usize) -> SchemaObjects {
    rows.iter()
        .filter_map(|row| Some((field(row, DESCRIPTION)?, field(row, column)?)))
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
    let expected = statements(&list(publisher).await?, ESTABLISH);

    let operation = "copy the privileges";
    subscriber.rows(operation, "BEGIN").await?;
    let before: Vec<String> = subscriber.column(operation, EXTENSION_ACCESS).await?;
    subscriber
        .rows_within(SETUP_TIMEOUT, "assign the objects to their roles", &owners)
        .await?;

    let rows = list(subscriber).await?;
    let actual = statements(&rows, ESTABLISH);

    let mut changes = String::new();
    for (description, statement) in statements(&rows, REMOVE).iter().chain(&expected) {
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
