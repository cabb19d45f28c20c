//! What both ends of a logical replication share: its names, its tables, its state, and markers that prove its progress.

use std::time::Duration;

use dujiang_database::command::Publisher;
use dujiang_database::replication::{LinkStatus, ReplicationReport, ReplicationState};
use dujiang_pki::postgres::Tls;
use dujiang_service::retry::Retry;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::Instant;

use super::LogicalReplication;
use crate::configuration::settings::ROLE_MAINTENANCE;
use crate::database::schema::IS_APPLICATION_SCHEMA;
use crate::error::PostgresError;
use crate::sql::{Session, literal};

/// The name of the publication, the subscription and the replication slot. No host's slot starts with an underscore.
pub(crate) const NAME: &str = "_transfer";
/// The time limit of logical replication statements that wait for locks or for the publisher's running transactions.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit of statements that read whole tables.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The shortest pause between two checks of the subscriber's progress. The first checks are frequent, because a cutover
/// waits for them.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(200);
const POLL_DIVISOR: u32 = 16;
/// The number of errors after which a subscription counts as failed. A single error does not end the replication,
/// because its worker restarts.
const ERRORS_MAX: u32 = 20;
/// How long a subscription may stay disconnected before it counts as stopped. PostgreSQL itself counts neither a failed
/// connection nor a lost slot as an error, and retries forever.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(45);

/// A query for the publisher's partitions that were truncated or rewritten after the publication began. Their old rows
/// may remain on the subscriber.
pub(crate) const TRUNCATED_PARTITIONS: &str = include_str!("truncated.sql");

/// SQL condition: an extension's script has created the relation `c`, such as `utl_file.utl_file_dir`. The owner matters,
/// because an application can add its own table to an extension.
pub(crate) const IS_EXTENSION_RELATION: &str = "EXISTS (
    SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_roles ON pg_roles.oid = c.relowner AND rolsuper
    WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))";

/// An SQL `FROM` item with the rows of `pg_class` (as `c`) for the application's relations.
pub(crate) fn relations_sql() -> String {
    format!(
        "pg_class AS c JOIN pg_namespace ON pg_namespace.oid = relnamespace AND {IS_APPLICATION_SCHEMA} AND NOT {IS_EXTENSION_RELATION}"
    )
}

/// One of the application's tables. A partitioned table stands for its partitions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct Table {
    /// The table's quoted name, with its schema.
    pub(crate) name: String,
    /// An SQL expression for a 64-bit hash of one of the table's rows, by which the rows of two databases are compared.
    pub(crate) row_hash: String,
    is_partitioned: bool,
}

impl Table {
    /// The SQL expression for this table's own rows, without the rows of tables that inherit from it. A partitioned
    /// table includes its partitions.
    pub(crate) fn own_rows(&self) -> String {
        let only = if self.is_partitioned { "" } else { "ONLY " };
        format!("{only}{}", self.name)
    }
}

/// Lists the application's tables in the database of `session`, sorted by name. A partitioned table is listed without
/// its partitions.
pub(crate) async fn tables(session: &Session) -> Result<Vec<Table>, PostgresError> {
    let sql = format!(
        "SELECT c.oid::regclass::text AS name, relkind = 'p' AS is_partitioned, ({}) AS row_hash
         FROM {} WHERE relkind IN ('r', 'p') AND NOT relispartition ORDER BY 1",
        include_str!("row_hash.sql"),
        relations_sql()
    );
    session.rows("list the tables", &sql).await?.all()
}

/// The state of the database's subscription, if it has one.
async fn subscription_state(session: &Session) -> Result<Option<ReplicationState>, PostgresError> {
    #[derive(Deserialize)]
    struct Subscription {
        has_failed: bool,
        is_connected: bool,
        is_copying: bool,
    }

    let sql = format!(
        "SELECT apply_error_count + sync_error_count >= {ERRORS_MAX} AS has_failed,
            EXISTS (SELECT FROM pg_stat_subscription WHERE relid IS NULL AND received_lsn IS NOT NULL) AS is_connected,
            EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r') AS is_copying
         FROM pg_stat_subscription_stats WHERE subname = '{NAME}'"
    );
    let rows = session.rows("read the subscription's state", &sql).await?;

    Ok(rows.first::<Subscription>()?.map(|row| {
        match (row.has_failed, row.is_connected, row.is_copying) {
            (true, _, _) => ReplicationState::Failed,
            (false, false, _) => ReplicationState::Disconnected,
            (false, true, true) => ReplicationState::Copying,
            (false, true, false) => ReplicationState::Streaming,
        }
    }))
}

/// The state of a primary's replication slot, if it exists.
pub(crate) async fn slot_status(
    session: &Session,
    slot: &str,
) -> Result<Option<LinkStatus>, PostgresError> {
    #[derive(Deserialize)]
    struct Slot {
        has_failed: bool,
        active: bool,
        lag_bytes: Option<i64>,
    }

    let sql = format!(
        "SELECT (wal_status = 'lost' OR EXISTS ({TRUNCATED_PARTITIONS})) IS TRUE AS has_failed, active,
            pg_current_wal_lsn() - confirmed_flush_lsn AS lag_bytes
         FROM pg_replication_slots WHERE slot_name = {}",
        literal(slot)
    );
    let rows = session
        .rows("read the replication slot's state", &sql)
        .await?;

    Ok(rows.first::<Slot>()?.map(|row| LinkStatus {
        state: match (row.has_failed, row.active) {
            (true, _) => ReplicationState::Failed,
            (false, false) => ReplicationState::Disconnected,
            (false, true) => ReplicationState::Streaming,
        },
        lag_bytes: row.lag_bytes.and_then(|bytes| u64::try_from(bytes).ok()),
    }))
}

/// Commits a new marker row on the publisher, and returns its token. Once the subscriber has that row, it has all
/// earlier commits too.
pub(crate) async fn write_marker(publisher: &Session) -> Result<String, PostgresError> {
    let token = Timestamp::now().as_nanosecond().to_string();
    let sql = format!("INSERT INTO dujiang.markers VALUES ({})", literal(&token));
    publisher.rows("write a marker", &sql).await.map(|_| token)
}

/// A query that returns a row if the database has the marker row with `token`. On a subscriber, the marker's arrival
/// proves that all earlier commits of the publisher have arrived too.
pub(crate) fn marker_sql(token: &str) -> String {
    format!(
        "SELECT FROM dujiang.markers WHERE token = {}",
        literal(token)
    )
}

impl LogicalReplication<'_> {
    /// Connects as the maintenance role to the publisher, the other unit's primary from which the data is replicated.
    pub(crate) async fn connect_publisher(
        self,
        publisher: &Publisher,
    ) -> Result<Session, PostgresError> {
        let tls = Tls::new(&self.replica.settings.identity, &publisher.dc)
            .map_err(PostgresError::Identity)?;
        let password = &publisher.maintenance_password.0;
        let database = self.replica.settings.application.as_str();
        Session::connect(
            &tls,
            publisher.address,
            ROLE_MAINTENANCE,
            password,
            database,
        )
        .await
    }

    /// The state of a primary's subscription and of the slot from which it publishes.
    pub async fn report(self) -> Result<ReplicationReport, PostgresError> {
        let session = self.replica.session().await?;
        Ok(ReplicationReport {
            subscription: subscription_state(&session).await?,
            slot: slot_status(&session, NAME).await?,
        })
    }

    /// Fails if the subscription is missing, keeps failing, or stays disconnected.
    pub(crate) async fn check_subscription(self, session: &Session) -> Result<(), PostgresError> {
        let mut poll = Retry::every(POLL_MAX).within(RECONNECT_TIMEOUT);
        while let Some(state) = subscription_state(session).await? {
            if state.is_working() {
                return Ok(());
            }
            if state != ReplicationState::Disconnected || !poll.pause().await {
                break;
            }
        }

        let unit = &self.replica.settings.unit;
        Err(PostgresError::State(format!(
            "logical replication has stopped; `dujiang logs --unit {unit}` shows why"
        )))
    }

    /// Waits on the subscriber until `query` returns a row, for as long as replication works.
    pub(crate) async fn wait_for_apply(
        self,
        session: &Session,
        query: &str,
    ) -> Result<(), PostgresError> {
        let started = Instant::now();
        let mut poll = Retry::proportional(POLL_DIVISOR, POLL_MIN, POLL_MAX);
        while !session.exists("watch the replication", query).await? {
            if started.elapsed() >= POLL_MAX * POLL_DIVISOR {
                self.check_subscription(session).await?;
            }
            poll.pause().await;
        }

        Ok(())
    }
}
