//! Reads the rows of health reports from PostgreSQL's statistics views and catalogs.
//!
//! No query locks a table of the application or runs the application's code, so reports also work during a lock queue.

use std::time::Duration;

use dujiang_database::health::{
    HealthFormat, HealthProbe, HealthTopic, HealthValue, HealthValues, ROWS_MAX,
};
use dujiang_types::validation::join;
use tokio::time::sleep;

use super::fragments::{RECORDED_STATEMENTS, index_bloat, is_platform_statement, redacted_query};
use super::standby_scans::{COUNTED_S, StandbyScans};
use crate::configuration::state::Upstream;
use crate::database::schema::IS_APPLICATION_SCHEMA;
use crate::error::{PostgresError, RowError};
use crate::replica::Replica;
use crate::rows::Row;
use crate::sql::{Session, literal};

/// The sessions in lock queues. A session that only blocks comes first, and the others follow in the order of their arrival.
const BLOCKING: &str = concat!(
    "WITH waiting AS MATERIALIZED (
        SELECT pid, pg_blocking_pids(pid) AS blockers, waitstart, concat_ws(' ', mode, locktype, relation::regclass) AS lock
        FROM pg_locks WHERE NOT granted
    )
    SELECT pid, array_to_string(blockers[:3], ', ') || CASE WHEN cardinality(blockers) > 3 THEN ', ...' ELSE '' END AS blocked_by, state,
        extract(epoch FROM clock_timestamp() - xact_start) AS transaction, extract(epoch FROM clock_timestamp() - waitstart) AS waiting, lock,
        usename AS user, nullif(application_name, '') AS application, ",
    redacted_query!(),
    " AS statement FROM pg_stat_activity LEFT JOIN waiting USING (pid)
    WHERE blockers IS NOT NULL OR pid IN (SELECT unnest(blockers) FROM waiting)
    ORDER BY blockers IS NOT NULL, waitstart, pid"
);

impl Replica {
    /// Returns this database's rows of a health report, most important first. One row more than [`ROWS_MAX`] shows that
    /// the list is incomplete. `standbys` are the unit's other replicas, whose queries also use indexes.
    ///
    /// # Errors
    /// If the replica is not the primary, because a standby's statistics would describe an idle database.
    pub async fn examine(
        &self,
        probe: HealthProbe,
        standbys: &[Upstream],
    ) -> Result<Vec<HealthValues>, PostgresError> {
        let session = self.new_session().await?;
        session
            .rows("configure the session", "SET statement_timeout = '5s'")
            .await?;
        if session
            .exists("read the statistics", "SELECT WHERE pg_is_in_recovery()")
            .await?
        {
            return Err(PostgresError::State(
                "the unit's primary is changing; try again".to_owned(),
            ));
        }

        let query = match probe.topic {
            HealthTopic::Statements => statements_sql(&session, probe).await?,
            HealthTopic::Blocking => BLOCKING.to_owned(),
            HealthTopic::Bloat => bloat_sql(),
            HealthTopic::Indexes => indexes_sql(&self.standby_scans(standbys).await),
            HealthTopic::Waits | HealthTopic::Growth => {
                return Err(PostgresError::State(
                    "only the metrics have the history for this report".to_owned(),
                ));
            }
        };

        let rows = session
            .rows(
                "read the statistics",
                &format!("{query} LIMIT {ROWS_MAX} + 1"),
            )
            .await?;
        rows.map(|row| values(probe.topic, row))
    }
}

/// Reads the columns that `topic` names, except those that are NULL.
fn values(topic: HealthTopic, row: Row<'_>) -> Result<HealthValues, RowError> {
    let mut values = HealthValues::new();
    for (name, format) in topic.columns() {
        let value = if matches!(format, HealthFormat::Text) {
            row.get::<Option<String>>(name)?.map(HealthValue::Text)
        } else {
            row.get::<Option<f64>>(name)?.map(HealthValue::Number)
        };
        values.extend(value.map(|value| ((*name).to_owned(), value)));
    }
    Ok(values)
}

/// For a sample, reads the counters and waits. The returned query subtracts those earlier counters.
async fn statements_sql(session: &Session, probe: HealthProbe) -> Result<String, PostgresError> {
    let totals = format!(
        "SELECT queryid, sum(total_exec_time) / 1000 AS seconds, sum(calls) AS calls, sum(rows) AS rows, min(left(query, 1000)) AS query
         FROM {RECORDED_STATEMENTS} AND ({} OR NOT {}) GROUP BY queryid",
        probe.with_platform,
        is_platform_statement!()
    );

    let mut earlier: Option<String> = None;
    if probe.sample_s > 0 {
        let snapshot =
            format!("SELECT jsonb_agg(to_jsonb(totals) - 'query') FROM ({totals}) AS totals");
        earlier = session.row("read the statistics", &snapshot).await?;
        sleep(Duration::from_secs(probe.sample_s.into())).await;
    }

    // A counter that has fallen was reset during the sample.
    Ok(format!(
        "SELECT queryid AS query_id, seconds AS total_time, calls, seconds / calls AS mean_time, rows, {} AS statement FROM (
            SELECT later.queryid, query, later.seconds - coalesce(earlier.seconds, 0) AS seconds,
                later.calls - coalesce(earlier.calls, 0) AS calls, later.rows - coalesce(earlier.rows, 0) AS rows
            FROM ({totals}) AS later
            LEFT JOIN jsonb_to_recordset({}) AS earlier (queryid bigint, seconds float8, calls numeric, rows numeric)
                ON earlier.queryid = later.queryid AND earlier.calls <= later.calls
         ) AS difference WHERE calls > 0 ORDER BY seconds DESC",
        redacted_query!(),
        literal(earlier.as_deref().unwrap_or("[]"))
    ))
}

/// Lists the relations whose bloat is at least 1 MiB and a fifth of their size.
///
/// A row of a table has a 4-byte line pointer, a 24-byte header, and its values padded to 8 bytes. A page has 8,168 usable
/// bytes. Source: PostgreSQL manual, "Database Page Layout".
fn bloat_sql() -> String {
    format!(
        "SELECT * FROM (
            SELECT oid::regclass AS table, NULL::regclass AS index, relpages::bigint * 8192 AS size,
                (relpages - ceil(reltuples / greatest(1, floor(8168 * coalesce(fillfactor, 100) / 100 / bytes)))) * 8192 AS bloat,
                pg_stat_get_dead_tuples(oid) AS dead_rows
            FROM pg_class,
                LATERAL (SELECT 28 + 8 * ceil(sum((1 - stanullfrac) * stawidth) / 8) AS bytes
                    FROM pg_statistic WHERE starelid = oid AND NOT stainherit) AS entry,
                LATERAL (SELECT max(substring(option_value FROM '^[0-9]{{2,3}}$')::int) AS fillfactor
                    FROM pg_options_to_table(reloptions) WHERE option_name = 'fillfactor') AS options
            WHERE relkind IN ('r', 'm') AND reltuples >= 0 AND (bytes IS NOT NULL OR reltuples = 0) AND relnamespace IN (SELECT oid FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA})
            UNION ALL
            SELECT indrelid::regclass, indexrelid::regclass, size, bloat, NULL
            FROM ({}) AS estimate JOIN pg_index USING (indexrelid)
         ) AS relations WHERE bloat >= greatest(1 << 20, size / 5) ORDER BY bloat DESC",
        index_bloat!(1000)
    )
}

/// Lists the invalid indexes that are not being built, and the application's unused indexes that enforce no constraint.
///
/// Each server counts only its own scans, so an index has been observed since the last of three events: the promotion,
/// which wrote the fence; the index's creation; and a reset of any server's statistics. PostgreSQL eventually forgets when
/// old transactions committed. The period is then unknown.
fn indexes_sql(standbys: &StandbyScans) -> String {
    let unscanned = if standbys.is_complete {
        "unused"
    } else {
        "unknown"
    };
    let scanned = join(&standbys.indexes);
    let standbys_observed_s = standbys
        .observed_s
        .map_or("NULL".to_owned(), |seconds| seconds.to_string());

    format!(
        "SELECT indrelid::regclass AS table, indexrelid::regclass AS index, CASE WHEN indisvalid THEN '{unscanned}' ELSE 'invalid' END AS state,
            relpages::bigint * 8192 AS size,
            CASE WHEN coalesce(promoted_at, created_at) IS NOT NULL
                THEN least(extract(epoch FROM now() - greatest(promoted_at, created_at)), ({COUNTED_S}), {standbys_observed_s}) END AS observed_for
         FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid, pg_xact_commit_timestamp(pg_index.xmin) AS created_at,
            (SELECT max(pg_xact_commit_timestamp(xmin)) AS promoted_at FROM dujiang.fence) AS fence
         WHERE relkind = 'i' AND relnamespace IN (SELECT oid FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA})
            AND CASE WHEN indisvalid
                THEN NOT indisunique AND NOT indisexclusion AND pg_stat_get_numscans(indexrelid) = 0
                    AND indexrelid <> ALL ('{{{scanned}}}'::oid[])
                    AND indrelid::regclass::text !~ '^(outbox[.]|public[.]dujiang_)'
                ELSE indrelid NOT IN (SELECT relid FROM pg_stat_progress_create_index) END
         ORDER BY relpages DESC, indexrelid"
    )
}
