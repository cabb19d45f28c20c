//! PostgreSQL metrics, named as in `postgres_exporter` so that its dashboards and rules work.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dujiang_service::metrics::{Labels, MetricFamily};
use futures_util::future::join_all;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use crate::error::PostgresError;
use crate::replica::{MetricsSession, Replica, Sample};
use crate::sql::Session;
use crate::workbench::fragments::{index_bloat, is_platform_statement, redacted_query};

/// The time limit for collecting all metrics of one database. A database that takes longer is reported as down, with
/// `pg_up 0`.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(3);
/// SQL that sets short timeouts for the metrics session, so that its queries give up instead of waiting for locks.
const SESSION_SETTINGS: &str = "SET lock_timeout = '200ms'; SET statement_timeout = '2s'";
/// How long the result of an expensive metrics query is cached. This applies to queries that visit every file, table or
/// statement.
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// An SQL query that yields PostgreSQL metrics. Each label and each metric is the column of the same name.
struct Query {
    sql: &'static str,
    /// How long later scrapes reuse the query's result instead of running the query again.
    max_age: Duration,
    labels: &'static [&'static str],
    metrics: &'static [(&'static str, &'static str)],
}

const QUERIES: &[Query] = &[
    Query {
        sql: "SELECT datname, numbackends AS pg_stat_database_numbackends, xact_commit AS pg_stat_database_xact_commit, \
              xact_rollback AS pg_stat_database_xact_rollback, blks_read AS pg_stat_database_blks_read, \
              blks_hit AS pg_stat_database_blks_hit, tup_returned AS pg_stat_database_tup_returned, \
              tup_fetched AS pg_stat_database_tup_fetched, tup_inserted AS pg_stat_database_tup_inserted, \
              tup_updated AS pg_stat_database_tup_updated, tup_deleted AS pg_stat_database_tup_deleted, \
              conflicts AS pg_stat_database_conflicts, temp_bytes AS pg_stat_database_temp_bytes, \
              deadlocks AS pg_stat_database_deadlocks FROM pg_stat_database WHERE datname = current_database()",
        max_age: Duration::ZERO,
        labels: &["datname"],
        metrics: &[
            ("pg_stat_database_numbackends", "Sessions"),
            ("pg_stat_database_xact_commit", "Transactions committed"),
            ("pg_stat_database_xact_rollback", "Transactions rolled back"),
            ("pg_stat_database_blks_read", "Blocks read from disk"),
            (
                "pg_stat_database_blks_hit",
                "Blocks found in shared buffers",
            ),
            ("pg_stat_database_tup_returned", "Rows read by scans"),
            ("pg_stat_database_tup_fetched", "Rows fetched"),
            ("pg_stat_database_tup_inserted", "Rows inserted"),
            ("pg_stat_database_tup_updated", "Rows updated"),
            ("pg_stat_database_tup_deleted", "Rows deleted"),
            (
                "pg_stat_database_conflicts",
                "Queries cancelled by recovery conflicts",
            ),
            (
                "pg_stat_database_temp_bytes",
                "Bytes written to temporary files",
            ),
            ("pg_stat_database_deadlocks", "Deadlocks"),
        ],
    },
    Query {
        sql: "SELECT datname, pg_database_size(oid) AS pg_database_size_bytes, age(datfrozenxid) AS pg_database_frozen_age, \
              mxid_age(datminmxid) AS pg_database_multixact_age \
            FROM pg_database WHERE datname = current_database()",
        max_age: MINUTE,
        labels: &["datname"],
        metrics: &[
            ("pg_database_size_bytes", "Size on disk"),
            (
                "pg_database_frozen_age",
                "Age of the oldest unfrozen transaction ID; writes stop at 2 billion",
            ),
            (
                "pg_database_multixact_age",
                "Age of the oldest multixact ID",
            ),
        ],
    },
    Query {
        sql: "SELECT mode, count(*) AS pg_locks_count, count(*) FILTER (WHERE NOT granted) AS pg_locks_waiting \
              FROM pg_locks WHERE database IS NOT NULL GROUP BY mode",
        max_age: Duration::ZERO,
        labels: &["mode"],
        metrics: &[
            ("pg_locks_count", "Locks held or waited for"),
            ("pg_locks_waiting", "Locks waited for"),
        ],
    },
    Query {
        sql: "SELECT coalesce(state, 'none') AS state, count(*) AS pg_stat_activity_count, \
              coalesce(extract(epoch FROM max(clock_timestamp() - xact_start)), 0) AS pg_stat_activity_max_tx_duration \
            FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> 'dujiang' GROUP BY 1",
        max_age: Duration::ZERO,
        labels: &["state"],
        metrics: &[
            ("pg_stat_activity_count", "Client sessions by state"),
            (
                "pg_stat_activity_max_tx_duration",
                "Seconds the longest transaction has lasted",
            ),
        ],
    },
    // `CPU` always has a row, which distinguishes an idle database from a missed scrape.
    Query {
        sql: "SELECT event AS wait_event, sum(sessions) AS pg_stat_activity_active_sessions \
              FROM (SELECT coalesce(wait_event_type || ':' || wait_event, 'CPU'), 1 \
            FROM pg_stat_activity WHERE backend_type = 'client backend' AND state = 'active' \
            AND usename NOT IN ('dujiang', 'dujiang_replication') UNION ALL SELECT 'CPU', 0) AS active (event, sessions) GROUP BY 1",
        max_age: Duration::ZERO,
        labels: &["wait_event"],
        metrics: &[(
            "pg_stat_activity_active_sessions",
            "Active client sessions by wait event",
        )],
    },
    // The application's role has the database's name. The platform's own maintenance waits without delaying a customer.
    Query {
        sql: "SELECT (SELECT count(*) FROM pg_stat_activity WHERE usename = rolname AND backend_type = 'client backend') AS pg_roles_connections, \
              rolconnlimit AS pg_roles_connection_limit, \
            (SELECT coalesce(extract(epoch FROM clock_timestamp() - min(waitstart)), 0) \
                FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE NOT granted AND usename = rolname AND locktype <> 'advisory') AS pg_locks_max_wait_seconds \
            FROM pg_roles WHERE rolname = current_database()",
        max_age: Duration::ZERO,
        labels: &[],
        metrics: &[
            (
                "pg_roles_connections",
                "Connections of the application's role",
            ),
            (
                "pg_roles_connection_limit",
                "Connection limit of the application's role",
            ),
            (
                "pg_locks_max_wait_seconds",
                "Longest current lock wait of the application",
            ),
        ],
    },
    Query {
        sql: "SELECT slot_name, CASE wal_status WHEN 'lost' THEN 1 ELSE pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) \
            / nullif(pg_size_bytes(current_setting('max_slot_wal_keep_size')), 0) END AS pg_replication_slot_retained_ratio \
            FROM pg_replication_slots WHERE NOT pg_is_in_recovery() AND NOT temporary",
        max_age: MINUTE,
        labels: &["slot_name"],
        metrics: &[(
            "pg_replication_slot_retained_ratio",
            "WAL that a slot retains, as a fraction of the limit",
        )],
    },
    Query {
        sql: "SELECT application_name AS standby, pg_wal_lsn_diff(sent_lsn, replay_lsn) AS pg_stat_replication_pg_wal_lsn_diff, \
              coalesce(extract(epoch FROM flush_lag), 0) AS pg_stat_replication_flush_lag_seconds, \
            coalesce(extract(epoch FROM replay_lag), 0) AS pg_stat_replication_replay_lag_seconds \
              FROM pg_stat_replication WHERE replay_lsn IS NOT NULL",
        max_age: Duration::ZERO,
        labels: &["standby"],
        metrics: &[
            (
                "pg_stat_replication_pg_wal_lsn_diff",
                "WAL bytes that a standby has not replayed",
            ),
            (
                "pg_stat_replication_flush_lag_seconds",
                "Flush lag of a standby",
            ),
            (
                "pg_stat_replication_replay_lag_seconds",
                "Replay lag of a standby",
            ),
        ],
    },
    Query {
        sql: "SELECT pg_is_in_recovery()::int AS pg_replication_is_replica, CASE WHEN NOT pg_is_in_recovery() \
            OR pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() THEN 0 \
            ELSE coalesce(extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()), 0) END AS pg_replication_lag_seconds",
        max_age: Duration::ZERO,
        labels: &[],
        metrics: &[
            ("pg_replication_is_replica", "1 if the server is a standby"),
            (
                "pg_replication_lag_seconds",
                "Age of the last replayed commit; 0 if all received WAL is replayed",
            ),
        ],
    },
    // The 50 tables with the most dead tuples.
    Query {
        // A standby counts neither rows nor vacuums, so its series would only cost CPU time and space.
        // Outside `public`, a name includes its schema, because two schemas can have tables of the same name.
        sql: "SELECT regexp_replace(relid::regclass::text, '^public[.]', '') AS relname, \
              n_live_tup AS pg_stat_user_tables_n_live_tup, n_dead_tup AS pg_stat_user_tables_n_dead_tup, \
              relpages::bigint * 8192 AS pg_stat_user_tables_size_bytes, seq_scan AS pg_stat_user_tables_seq_scan, \
            coalesce(extract(epoch FROM clock_timestamp() - greatest(last_vacuum, last_autovacuum)), 0) AS pg_stat_user_tables_vacuum_age_seconds \
            FROM pg_stat_user_tables AS t JOIN pg_class AS c ON c.oid = t.relid WHERE NOT pg_is_in_recovery() \
            ORDER BY n_dead_tup DESC, t.relname LIMIT 50",
        max_age: MINUTE,
        labels: &["relname"],
        metrics: &[
            ("pg_stat_user_tables_n_live_tup", "Rows"),
            ("pg_stat_user_tables_n_dead_tup", "Dead tuples"),
            ("pg_stat_user_tables_size_bytes", "Size at the last vacuum"),
            ("pg_stat_user_tables_seq_scan", "Sequential scans"),
            (
                "pg_stat_user_tables_vacuum_age_seconds",
                "Time since the last vacuum, if there was one",
            ),
        ],
    },
    // The application's 20 statements with the highest total time.
    Query {
        sql: STATEMENTS,
        max_age: MINUTE,
        labels: &["queryid", "query"],
        metrics: &[
            (
                "pg_stat_statements_calls_total",
                "Times a statement was run",
            ),
            ("pg_stat_statements_seconds_total", "Total execution time"),
            ("pg_stat_statements_rows_total", "Rows returned or affected"),
        ],
    },
    // Expensive, and changes only with a vacuum.
    Query {
        sql: concat!(
            "SELECT table_name AS relname, index_name AS indexrelname, size AS pg_index_size_bytes, bloat AS pg_index_bloat_bytes FROM (",
            index_bloat!(20),
            ") AS estimate"
        ),
        max_age: HOUR,
        labels: &["relname", "indexrelname"],
        metrics: &[
            ("pg_index_size_bytes", "Size of an index at the last vacuum"),
            (
                "pg_index_bloat_bytes",
                "Estimated index bloat; up to a third of the size is normal",
            ),
        ],
    },
];

const STATEMENTS: &str = concat!(
    "SELECT queryid, left(",
    redacted_query!(),
    ", 120) AS query, calls AS pg_stat_statements_calls_total, seconds AS pg_stat_statements_seconds_total,
        rows AS pg_stat_statements_rows_total FROM (
        SELECT queryid, min(query) AS query, sum(calls) AS calls, sum(total_exec_time) / 1000 AS seconds, sum(rows) AS rows
        FROM dujiang.pg_stat_statements
        WHERE queryid IS NOT NULL AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND NOT ",
    is_platform_statement!(),
    " GROUP BY queryid ORDER BY seconds DESC LIMIT 20) AS top"
);

/// Collects PostgreSQL's metrics from the replicas concurrently. A replica that does not respond yields only `pg_up 0`.
pub async fn collect_metrics(replicas: &[&Replica]) -> Vec<MetricFamily> {
    let samples = join_all(replicas.iter().map(|replica| replica.samples())).await;
    let mut up = MetricFamily::gauge("pg_up", "1 if the database responded");
    let declared = QUERIES.iter().flat_map(|query| query.metrics);
    let mut families: Vec<MetricFamily> = declared
        .map(|(name, help)| MetricFamily::untyped(name, help))
        .collect();

    for (replica, samples) in replicas.iter().zip(samples) {
        let common_labels = || {
            vec![
                ("process", "postgres".to_owned()),
                ("unit", replica.settings.unit.to_string()),
            ]
        };
        up.add(common_labels(), f64::from(u8::from(samples.is_some())));

        for Sample {
            family,
            labels,
            value,
        } in samples.into_iter().flatten()
        {
            families[family].add([common_labels(), labels].concat(), value);
        }
    }

    families.insert(0, up);
    families
}

impl Replica {
    async fn samples(&self) -> Option<Vec<Sample>> {
        let mut slot = self.metrics_session.lock().await;
        match timeout(SCRAPE_TIMEOUT, self.scrape(&mut slot)).await.ok()? {
            Ok(samples) => Some(samples),
            Err(error) => {
                tracing::debug!(unit = %self.settings.unit, error = %error.chain(), "cannot collect database metrics");
                if error.sqlstate() != Some(&SqlState::QUERY_CANCELED) {
                    *slot = None;
                }
                None
            }
        }
    }

    /// The session and the cached results stay in `slot` if the scrape times out. On an overloaded host, the next scrape
    /// then continues the work instead of repeating the work.
    async fn scrape(
        &self,
        slot: &mut Option<MetricsSession>,
    ) -> Result<Vec<Sample>, PostgresError> {
        let connection = if let Some(open) = slot
            .take()
            .filter(|connection| !connection.session.is_closed())
        {
            open
        } else {
            let session = self.new_session().await?;
            session
                .rows("configure the session", SESSION_SETTINGS)
                .await?;
            MetricsSession {
                session,
                results: BTreeMap::new(),
            }
        };
        let connection = slot.insert(connection);

        let mut samples = Vec::new();
        let mut first = 0;
        for query in QUERIES {
            let cached = connection
                .results
                .remove(&first)
                .filter(|(queried_at, _)| queried_at.elapsed() < query.max_age);
            let result = match cached {
                Some(result) => result,
                None => (
                    Instant::now(),
                    run(&connection.session, query, first).await?,
                ),
            };

            samples.extend(result.1.iter().cloned());
            connection.results.insert(first, result);
            first += query.metrics.len();
        }

        Ok(samples)
    }
}

/// Runs one metrics query and converts its rows into samples. `first` is the index of the query's first metric family.
async fn run(session: &Session, query: &Query, first: usize) -> Result<Vec<Sample>, PostgresError> {
    let rows = match session.prepared_rows("read metrics", query.sql).await {
        // `pg_stat_statements` may not be installed.
        Err(error) if query.sql == STATEMENTS && error.sqlstate().is_some() => {
            return Ok(Vec::new());
        }
        rows => rows?,
    };

    let samples = rows.map(|row| {
        let mut labels = Labels::new();
        for &name in query.labels {
            labels.push((name, row.get::<Option<String>>(name)?.unwrap_or_default()));
        }

        let mut samples = Vec::new();
        for (family, (name, _)) in (first..).zip(query.metrics) {
            if let Some(value) = row.get::<Option<f64>>(name)? {
                samples.push(Sample {
                    family,
                    labels: labels.clone(),
                    value,
                });
            }
        }
        Ok(samples)
    })?;

    Ok(samples.into_iter().flatten().collect())
}
