//! The objects that a subscriber creates only after it has copied the existing rows.
//!
//! * **Check constraints that are `NOT VALID`.** Old rows may violate such a constraint, and a subscriber checks every row
//!   that it receives. Later changes pass, because the publisher has checked them.
//! * **Secondary indexes.** A copy maintains an index row by row, and changes its pages in random order. A build sorts.
//!
//! An import needs none of this, because a dump creates these objects after the rows.

use serde::Deserialize;

use super::stream::{SCAN_TIMEOUT, SETUP_TIMEOUT, marker_sql, relations_sql};
use crate::error::PostgresError;
use crate::sql::Session;

/// The marker that a subscriber has while objects are postponed.
const MARKER: &str = "postponed-constraints";
/// Makes one server's definitions mean the same on another server, whose version may have other keywords.
const PORTABLE_NAMES: &str =
    "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL quote_all_identifiers = on";

/// A constraint or an index, as the statements that drop and create it.
#[derive(Deserialize)]
struct Object {
    drop: String,
    create: String,
    comment: String,
}

/// The check constraints that are not valid. An inherited constraint follows its parent.
async fn checks(session: &Session) -> Result<Vec<Object>, PostgresError> {
    let sql = format!(
        "{PORTABLE_NAMES};
         SELECT format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I;', conrelid::regclass, conname) AS drop,
            format('ALTER TABLE %s ADD CONSTRAINT %I %s;', conrelid::regclass, conname, pg_get_constraintdef(k.oid)) AS create,
            format('COMMENT ON CONSTRAINT %I ON %s IS %L;', conname, conrelid::regclass, obj_description(k.oid, 'pg_constraint')) AS comment
         FROM {} JOIN pg_constraint AS k ON conrelid = c.oid
         WHERE contype = 'c' AND NOT convalidated AND coninhcount = 0",
        relations_sql()
    );
    session.rows("check the schema", &sql).await?.all()
}

/// The valid indexes that the subscription does not need, and that `CREATE INDEX` and a comment describe completely.
///
/// Without a key, the subscription finds a row through any index. Partitions keep their indexes too, because the publisher
/// can create and drop partitions at any time.
async fn indexes(session: &Session) -> Result<Vec<Object>, PostgresError> {
    let sql = format!(
        "{PORTABLE_NAMES};
         SELECT format('DROP INDEX IF EXISTS %s;', indexrelid::regclass) AS drop,
            regexp_replace(pg_get_indexdef(indexrelid), ' INDEX ', ' INDEX CONCURRENTLY ') AS create,
            format('COMMENT ON INDEX %s IS %L;', indexrelid::regclass, obj_description(indexrelid, 'pg_class')) AS comment
         FROM {} JOIN pg_index ON indrelid = c.oid
         WHERE relkind = 'r' AND NOT relispartition AND relreplident <> 'f' AND has_schema_privilege(relnamespace, 'CREATE')
            AND indisvalid AND NOT indisreplident AND NOT indisclustered
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = (c.tableoid, indexrelid))
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (c.tableoid, indexrelid) AND deptype IN ('i', 'x'))
            AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = indexrelid AND attstattarget >= 0)
         ORDER BY indrelid",
        relations_sql()
    );
    session.rows("check the schema", &sql).await?.all()
}

/// Drops the objects from a subscriber that has no rows yet.
pub(super) async fn postpone(subscriber: &Session) -> Result<(), PostgresError> {
    let mark = format!("INSERT INTO dujiang.markers VALUES ('{MARKER}') ON CONFLICT DO NOTHING");
    run(subscriber, &mark).await?;

    // One transaction for all objects could exhaust the lock table.
    let objects = (checks(subscriber).await?, indexes(subscriber).await?);
    for object in objects.0.iter().chain(&objects.1) {
        run(subscriber, &object.drop).await?;
    }

    Ok(())
}

/// Whether the subscriber still lacks the objects.
pub(super) async fn has_postponed(subscriber: &Session) -> Result<bool, PostgresError> {
    subscriber
        .exists("check the schema", &marker_sql(MARKER))
        .await
}

/// Creates the publisher's objects on the subscriber, whose session must not be a superuser's. Safe to repeat.
pub(super) async fn create_postponed(
    publisher: &Session,
    subscriber: &Session,
) -> Result<(), PostgresError> {
    let (checks, wanted, built) = (
        checks(publisher).await?,
        indexes(publisher).await?,
        indexes(subscriber).await?,
    );

    // One transaction for all tables could deadlock with the apply worker.
    for Object {
        drop,
        create,
        comment,
    } in checks
    {
        run(subscriber, &format!("{drop} {create} {comment}")).await?;
    }

    // A concurrent build lets the subscription go on. An interrupted build leaves an invalid index.
    for index in wanted {
        if built.iter().all(|other| other.drop != index.drop) {
            run(subscriber, &index.drop).await?;
            subscriber
                .rows_within(SCAN_TIMEOUT, "create the schema", &index.create)
                .await?;
        }
        run(subscriber, &index.comment).await?;
    }

    let unmark = format!("DELETE FROM dujiang.markers WHERE token = '{MARKER}'");
    run(subscriber, &unmark).await
}

async fn run(session: &Session, sql: &str) -> Result<(), PostgresError> {
    session
        .rows_within(SETUP_TIMEOUT, "create the schema", sql)
        .await
        .map(drop)
}
