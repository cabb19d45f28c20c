//! What both ends of a logical replication share: its names, its tables, and markers that prove its progress.

use std::time::Duration;

use dujiang_database::command::Publisher;
use dujiang_pki::postgres::Tls;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use crate::error::PostgresError;
use crate::replica::Replica;
use crate::schema::IS_APPLICATION_SCHEMA;
use crate::settings::ROLE_MAINTENANCE;
use crate::sql::{Session, literal};

/// The name of the publication, the subscription and the replication slot. No host's slot starts with an underscore.
pub(super) const NAME: &str = "_transfer";
/// For statements that wait for locks or for the publisher's running transactions.
pub(super) const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The first polls are frequent, because a cutover waits for them.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(200);
/// A worker restarts after an error, so only repeated ones end the replication.
const ERRORS_MAX: u32 = 20;

/// SQL: the application's rows of `pg_class`.
pub(super) fn relations_sql() -> String {
    format!(
        "pg_class AS c JOIN pg_namespace ON pg_namespace.oid = relnamespace AND {IS_APPLICATION_SCHEMA}"
    )
}

/// The quoted names of the application's tables. A partitioned table stands for its partitions.
pub(super) async fn tables(session: &Session) -> Result<Vec<String>, PostgresError> {
    let sql = format!(
        "SELECT c.oid::regclass::text FROM {} WHERE relkind IN ('r', 'p') AND NOT relispartition ORDER BY 1",
        relations_sql()
    );
    session.column("list the tables", &sql).await
}

/// Commits a new marker on the publisher, and returns it.
pub(super) async fn write_marker(publisher: &Session) -> Result<String, PostgresError> {
    let token = Timestamp::now().as_nanosecond().to_string();
    let sql = format!("INSERT INTO dujiang.markers VALUES ({})", literal(&token));
    publisher.rows("write a marker", &sql).await.map(|_| token)
}

/// A query that returns a row if the database has the marker.
pub(super) fn marker_sql(token: &str) -> String {
    format!(
        "SELECT FROM dujiang.markers WHERE token = {}",
        literal(token)
    )
}

impl Replica {
    /// Opens a maintenance session on the publisher.
    pub(crate) async fn connect_publisher(
        &self,
        publisher: &Publisher,
    ) -> Result<Session, PostgresError> {
        let tls =
            Tls::new(&self.settings.identity, &publisher.dc).map_err(PostgresError::Identity)?;
        let password = &publisher.maintenance_password.0;
        let database = self.settings.application.as_str();
        Session::connect(
            &tls,
            publisher.address,
            ROLE_MAINTENANCE,
            password,
            database,
        )
        .await
    }

    /// Fails if the subscription is missing, disabled or keeps failing.
    pub(super) async fn check_subscription(&self, session: &Session) -> Result<(), PostgresError> {
        let sql = format!(
            "SELECT FROM pg_subscription JOIN pg_stat_subscription_stats ON subid = oid
             WHERE pg_subscription.subname = '{NAME}' AND subenabled AND apply_error_count + sync_error_count < {ERRORS_MAX}"
        );
        if session
            .exists("read the subscription's state", &sql)
            .await?
        {
            return Ok(());
        }

        let unit = &self.settings.unit;
        Err(PostgresError::State(format!(
            "logical replication has stopped; `dujiang logs --unit {unit}` shows why"
        )))
    }

    /// Waits on the subscriber until `query` returns a row, for as long as replication works.
    pub(super) async fn wait_for_apply(
        &self,
        session: &Session,
        query: &str,
    ) -> Result<(), PostgresError> {
        let started = Instant::now();
        while !session.exists("watch the replication", query).await? {
            let pause = (started.elapsed() / 16).clamp(POLL_MIN, POLL_MAX);
            if pause == POLL_MAX {
                self.check_subscription(session).await?;
            }
            sleep(pause).await;
        }

        Ok(())
    }

    /// Waits until everything that the publisher has committed so far is applied here.
    pub async fn catch_up_with(&self, publisher: &Publisher) -> Result<(), PostgresError> {
        let token = write_marker(&self.connect_publisher(publisher).await?).await?;
        self.wait_for_apply(&self.new_session().await?, &marker_sql(&token))
            .await
    }
}
