//! The periodic work of a primary's agent for the change feeds of its unit.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::unit::change_feed::{FeedBinding, FeedReport, FeedState};
use dujiang_types::Epoch;
use dujiang_types::validation::join;
use serde::Deserialize;

use super::lineage::REMOVE_ALL;
use super::schema::{ROLES, install, is_installed, role_sql};
use crate::database::read_only::interfering_sql;
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, UNLOGGED_STATEMENTS, identifier, literal};

/// The time limit for ordering or deleting a transaction with very many changes.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
/// The application's statements queue behind a statement that waits for a table's lock, so the agent waits only briefly.
/// The shorter deadlock timeout cancels an autovacuum that holds the lock.
const SETTINGS: &str = "SET search_path = pg_dujiang_feed, pg_temp; SET lock_timeout = '200ms'; SET deadlock_timeout = '50ms'";
/// A feed's backlog counts toward the database's size limit, and may use one part in this many.
const SIZE_LIMIT_PARTS: u32 = 10;

const SCHEMA_LOCKED: &str = "an upgrade, a split or an import is not finalized";
const HISTORY_LOST: &str = "the database was restored, or no longer has the feed's changes";

/// Keeps the change feeds of a serving primary as declared. After an error, the value must be dropped.
#[derive(Debug)]
pub struct FeedKeeper {
    session: Session,
    epoch: Epoch,
    size_mib: Option<u32>,
    feeds: Vec<FeedBinding>,
    /// Why a feed cannot be read yet, by its role.
    obstacles: BTreeMap<String, String>,
    is_installed: bool,
    has_passwords: bool,
}

impl FeedKeeper {
    /// Connects to the primary of `epoch`. `size_mib` is the database's size limit. Returns `None` if there is nothing to
    /// do, because no feed is declared and none is left to remove.
    pub async fn open(
        replica: &Replica,
        epoch: Epoch,
        size_mib: Option<u32>,
        feeds: Vec<FeedBinding>,
    ) -> Result<Option<Self>, PostgresError> {
        if feeds.is_empty() && !is_installed(&*replica.session().await?).await? {
            return Ok(None);
        }

        let session = replica.new_session().await?;
        let settings = format!("{SETTINGS}; {UNLOGGED_STATEMENTS}");
        session.rows("configure the session", &settings).await?;

        Ok(Some(Self {
            is_installed: is_installed(&session).await?,
            session,
            epoch,
            size_mib,
            feeds,
            obstacles: BTreeMap::new(),
            has_passwords: false,
        }))
    }

    /// Runs statements in a replicated transaction, unless the fence has closed. A failure is rolled back.
    async fn write(&self, sql: &str) -> Result<(), PostgresError> {
        let operation = "update the change feeds";
        let work = format!("BEGIN; {sql}; SELECT check_fence()");
        let result = self
            .session
            .execute_within(WORK_TIMEOUT, operation, &work)
            .await;
        if let Err(error) = result {
            self.session.rows(operation, "ROLLBACK").await?;
            return Err(error);
        }

        // Readers of the feed wait for the replication of this commit, which `before_commit` lets them find.
        let commit = "SET LOCAL synchronous_commit = on; SELECT dujiang.before_commit(); COMMIT; SELECT dujiang.after_commit()";
        self.session.rows(operation, commit).await.map(drop)
    }

    /// Starts new feeds, removes deleted ones, and checks the triggers. What a lock prevents is left for the next call.
    ///
    /// `may_change_schema` is false during a logical replication, whose cutover compares the privileges of both
    /// databases. Returns false once the database has no feed and no remains of one.
    pub async fn reconcile(&mut self, may_change_schema: bool) -> Result<bool, PostgresError> {
        if !self.is_installed && may_change_schema {
            install(&self.session).await?;
            self.is_installed = true;
        }
        if !self.is_installed {
            return Ok(true);
        }

        if !self.has_passwords {
            self.declare().await?;
            self.has_passwords = true;
        }

        // A consumer's lock must not make every attempt fail.
        self.terminate_consumers().await?;
        self.write("SELECT follow_schema()").await?;

        let mut obstacles = BTreeMap::new();
        for feed in &self.feeds {
            let obstacle = match self.start(feed, may_change_schema).await {
                Err(error) if error.sqlstate().is_some() => Some(error.chain()),
                result => result?,
            };
            obstacles.extend(obstacle.map(|reason| (feed.role.clone(), reason)));
        }
        self.obstacles = obstacles;

        match self.remove_remains(may_change_schema).await {
            Err(error) if error.sqlstate().is_some() => {
                tracing::debug!(error = error.chain(), "cannot remove a change feed yet");
                Ok(true)
            }
            result => result,
        }
    }

    fn declared_roles_sql(&self) -> String {
        array_sql(self.feeds.iter().map(|feed| &feed.role))
    }

    /// Creates the role and the row of each declared feed, and stops all other feeds.
    async fn declare(&self) -> Result<(), PostgresError> {
        let mut statements = vec![format!(
            "SELECT stop(id, 'it was deleted or restarted') FROM feeds WHERE role <> ALL ({})",
            self.declared_roles_sql()
        )];

        for feed in &self.feeds {
            statements.push(format!(
                "{} ALTER ROLE {} PASSWORD {};
                 INSERT INTO feeds (id, role, tables, stop_reason) SELECT hashtextextended({role}, 0), {role}, {}, CASE WHEN {} THEN {} END
                 WHERE NOT EXISTS (SELECT FROM feeds WHERE role = {role})",
                role_sql(&feed.role),
                identifier(&feed.role),
                literal(&feed.password.0),
                array_sql(feed.spec.tables.iter()),
                feed.has_started,
                literal(HISTORY_LOST),
                role = literal(&feed.role),
            ));
        }

        self.write(&statements.join(";")).await
    }

    /// Starts a feed unless it has started or stopped. Returns the reason why the feed cannot be read yet.
    async fn start(
        &self,
        feed: &FeedBinding,
        may_change_schema: bool,
    ) -> Result<Option<String>, PostgresError> {
        #[derive(Deserialize)]
        struct Readiness {
            is_new: bool,
            obstacle: Option<String>,
        }

        let role = literal(&feed.role);
        let state = format!(
            "SELECT epoch IS NULL AND stop_reason IS NULL AS is_new,
                coalesce((SELECT min(obstacle) FROM relations WHERE feed = id), access_error(feeds)) AS obstacle
             FROM feeds WHERE role = {role}"
        );
        let Readiness { is_new, obstacle } =
            self.session.row("find the change feeds", &state).await?;
        if obstacle.is_some() || !is_new {
            return Ok(obstacle);
        }
        if !may_change_schema {
            return Ok(Some(SCHEMA_LOCKED.to_owned()));
        }

        // One transaction for each table, because locking several tables would deadlock with their writers.
        for table in &feed.spec.tables {
            let attach = format!(
                "SELECT attach(relations) FROM relations
                 WHERE feed = (SELECT id FROM feeds WHERE role = {role}) AND name = {} AND NOT is_attached(relations)",
                literal(table)
            );
            self.write(&attach).await?;
        }

        let start = format!("SELECT start({role}, {})", self.epoch);
        self.write(&start).await.map(|()| None)
    }

    /// Drops the triggers of stopped feeds, and everything of deleted feeds. Returns whether anything is left.
    async fn remove_remains(&self, may_change_schema: bool) -> Result<bool, PostgresError> {
        let operation = "update the change feeds";
        let list =
            "SELECT relation::oid FROM surplus_triggers GROUP BY 1 ORDER BY random() LIMIT 100";
        for relation in self.session.column::<u32>(operation, list).await? {
            let detach = format!(
                "SELECT detach(surplus) FROM surplus_triggers AS surplus WHERE relation::oid = {relation}"
            );
            self.write(&detach).await?;
        }
        if !may_change_schema || self.session.exists(operation, list).await? {
            return Ok(true);
        }

        // A role outlives its sessions, which could not be found by name afterwards.
        let declared = self.declared_roles_sql();
        let deleted = format!(
            "{ROLES} AND rolname <> ALL ({declared}) AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usename = rolname)"
        );
        for role in self.session.column::<String>(operation, &deleted).await? {
            let role = identifier(&role);
            self.write(&format!("DROP OWNED BY {role}; DROP ROLE {role}"))
                .await?;
        }

        if !self.session.exists(operation, ROLES).await? {
            self.session.rows(operation, REMOVE_ALL).await?;
            return Ok(false);
        }

        let forget = format!(
            "DELETE FROM feeds WHERE role <> ALL ({declared}) AND NOT EXISTS (SELECT FROM changes WHERE feed = id)"
        );
        self.write(&forget).await.map(|()| true)
    }

    fn limit_bytes(&self, feed: &FeedBinding) -> u64 {
        let share = self
            .size_mib
            .map_or(u32::MAX, |size| size / SIZE_LIMIT_PARTS);
        u64::from(feed.spec.backlog_mib.min(share)) << 20
    }

    /// Makes the newly committed changes readable, enforces the backlog limits, and deletes what is no longer needed.
    pub async fn advance(&self) -> Result<(), PostgresError> {
        if !self.is_installed {
            return Ok(());
        }

        self.terminate_consumers().await?;

        let mut statements = vec!["SELECT assign_positions()".to_owned()];
        for feed in &self.feeds {
            statements.push(format!(
                "SELECT enforce_limit({}, {})",
                literal(&feed.role),
                self.limit_bytes(feed)
            ));
        }
        statements.push("SELECT prune(), limit_notifications()".to_owned());
        self.write(&statements.join(";")).await
    }

    /// Ends the consumers' sessions that block others, that keep vacuum from removing rows for too long, or whose feed
    /// must not be read.
    async fn terminate_consumers(&self) -> Result<(), PostgresError> {
        // A new session is spared, so that it gets the error that names the cause.
        let terminate = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename IN ({ROLES}) AND (pid IN ({})
                OR backend_xmin IS NOT NULL AND (state_change < now() - interval '10 minutes' OR xact_start < now() - interval '12 hours')
                OR backend_start < now() - interval '2 seconds'
                    AND usename NOT IN (SELECT role FROM feeds WHERE stop_reason IS NULL AND role <> ALL ({})))",
            interfering_sql("starts_with(pg_get_userbyid(usesysid), 'dujiang_feed_') IS TRUE"),
            array_sql(self.obstacles.keys())
        );
        let terminated = self.session.prepared_rows("terminate sessions", &terminate);
        terminated.await.map(drop)
    }

    /// The observed state of each declared feed, by its role.
    pub async fn reports(&self) -> Result<BTreeMap<String, FeedReport>, PostgresError> {
        let mut reports = BTreeMap::new();
        for feed in &self.feeds {
            reports.insert(feed.role.clone(), self.report(feed).await?);
        }
        Ok(reports)
    }

    async fn report(&self, feed: &FeedBinding) -> Result<FeedReport, PostgresError> {
        #[derive(Deserialize)]
        struct Feed {
            stop_reason: Option<String>,
            is_streaming: bool,
            is_starting: bool,
            lag_s: u32,
            backlog_bytes: i64,
        }

        let unreadable = |state, reason: &str| FeedReport {
            state,
            reason: Some(reason.to_owned()),
            ..FeedReport::default()
        };
        if !self.is_installed {
            return Ok(unreadable(FeedState::Pending, SCHEMA_LOCKED));
        }

        let query = format!(
            "SELECT left(stop_reason, 500) AS stop_reason, (role IN (SELECT role FROM streams)) IS TRUE AS is_streaming,
                epoch IS NULL AS is_starting, coalesce(seconds, 0) AS lag_s, coalesce(bytes, 0) AS backlog_bytes
             FROM feeds, backlog(feeds, confirmed) WHERE role = {}",
            literal(&feed.role)
        );
        let row: Feed = self
            .session
            .prepared_row("find the change feeds", &query)
            .await?;

        Ok(
            match (row.stop_reason.as_deref(), self.obstacles.get(&feed.role)) {
                (Some(reason), _) => unreadable(FeedState::Stopped, reason),
                (None, Some(reason)) => unreadable(FeedState::Pending, reason),
                (None, None) if row.is_starting => {
                    unreadable(FeedState::Pending, "the feed is starting")
                }
                (None, None) => FeedReport {
                    state: if row.is_streaming {
                        FeedState::Streaming
                    } else {
                        FeedState::Disconnected
                    },
                    reason: None,
                    lag_s: Some(row.lag_s),
                    backlog_bytes: u64::try_from(row.backlog_bytes).ok(),
                    limit_bytes: Some(self.limit_bytes(feed)),
                },
            },
        )
    }
}

fn array_sql<'a>(values: impl Iterator<Item = &'a String>) -> String {
    format!(
        "ARRAY[{}]::text[]",
        join(values.map(|value| literal(value)))
    )
}
