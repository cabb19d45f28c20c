//! What happens to change feeds when a database is upgraded, split, restored or promoted without proof.

use dujiang_types::Epoch;

use super::schema::{ROLES, install, is_installed, role_sql};
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, literal};

/// SQL for a database whose fence has closed. The consumers reconnect to the database that takes over.
pub(crate) const DISCONNECT_CONSUMERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE starts_with(usename, 'dujiang_feed_')";

/// SQL that removes all feeds and their roles. Restored data needs this: a consumer may have seen later changes, and a
/// copy must not keep a second set of the rows.
pub(crate) const REMOVE_ALL: &str =
    "DROP SCHEMA IF EXISTS pg_dujiang_feed CASCADE; DO $$ DECLARE name name; BEGIN
            FOR name IN SELECT rolname FROM pg_roles WHERE starts_with(rolname, 'dujiang_feed') LOOP
                EXECUTE format('DROP OWNED BY %I; DROP ROLE %1$I', name);
            END LOOP;
         END $$;";

fn stop_sql(reason: &str, condition: &str) -> String {
    format!(
        "DO $$ BEGIN IF to_regnamespace('pg_dujiang_feed') IS NOT NULL THEN
            UPDATE pg_dujiang_feed.feeds SET stop_reason = {} WHERE stop_reason IS NULL AND {condition};
         END IF; END $$;",
        literal(reason)
    )
}

/// SQL that stops all feeds before a split's hooks run. The cleanup would look like the deletion of the other unit's rows.
pub(crate) fn before_split_sql() -> String {
    stop_sql("the unit was split", "true")
}

/// SQL that stops the feeds that had started before the promotion without proof in `epoch`.
pub(crate) fn after_unproven_promotion_sql(epoch: Epoch) -> String {
    stop_sql(
        "a promotion without proof may have lost changes that were delivered",
        &format!("epoch < {epoch}"),
    )
}

/// Adds the feeds' tables, if any, to the publication of an upgrade or a split.
pub(crate) async fn publish(session: &Session, publication: &str) -> Result<(), PostgresError> {
    if !is_installed(session).await? {
        return Ok(());
    }

    let add = format!(
        "SET LOCAL search_path = pg_dujiang_feed; ALTER PUBLICATION {publication} ADD TABLE feeds, layouts, changes, pending, transactions"
    );
    session.rows("publish the tables", &add).await.map(drop)
}

/// Gives a subscriber the roles that its publisher's grants name, and empty tables for the publisher's feeds.
pub(crate) async fn prepare_subscriber(
    publisher: &Session,
    subscriber: &Session,
) -> Result<(), PostgresError> {
    // An earlier attempt may have copied feeds.
    subscriber
        .rows("set up the change feeds", REMOVE_ALL)
        .await?;
    if !is_installed(publisher).await? {
        return Ok(());
    }

    install(subscriber).await?;
    for role in publisher.column::<String>("list the roles", ROLES).await? {
        subscriber
            .rows("set up the change feeds", &role_sql(&role))
            .await?;
    }
    Ok(())
}

/// Starts to capture changes on a subscriber that has taken over, before its fence opens. A repetition changes nothing.
pub(crate) async fn take_over(
    publisher: &Session,
    subscriber: &Replica,
) -> Result<(), PostgresError> {
    if !is_installed(publisher).await? {
        return Ok(());
    }

    // Transactions that are still pending must be ordered before those of the new database.
    let last = "SELECT last_value FROM pg_dujiang_feed.change_numbers";
    let numbers: Vec<i64> = publisher.column("read the sequences", last).await?;

    // The short deadlock timeout cancels an autovacuum that holds a table's lock.
    let attach = format!(
        "SET LOCAL search_path = pg_dujiang_feed, pg_temp; SET LOCAL deadlock_timeout = '10ms';
         SELECT setval('change_numbers', greatest(last_value, {})) FROM change_numbers;
         SELECT attach(relations) FROM relations WHERE obstacle IS NULL AND NOT is_attached(relations)",
        numbers.first().unwrap_or(&1)
    );
    let session = subscriber.new_session().await?;
    session
        .commit_replicated("set up the change feeds", &attach)
        .await
}
