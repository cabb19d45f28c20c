//! A database's own figures, under the names that `postgres_exporter` has made common: dashboards and rules written for
//! it work.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Replica;
use super::error::PostgresError;
use super::sql::{Session, answered, field};
use crate::figure::{Figure, Labels};

/// All figures of one database. Whoever collects them has other databases to ask, and asks again soon.
const TIME_MAX: Duration = Duration::from_secs(3);
/// Metrics queries give up instead of waiting for locks.
const CAREFUL: &str = "SET lock_timeout = '200ms'; SET statement_timeout = '2s'";

/// A statement whose rows are figures: labels first, then a value for each figure.
struct Question {
    sql: &'static str,
    labels: &'static [&'static str],
    figures: &'static [(&'static str, &'static str)],
}

const QUESTIONS: &[Question] = &[
    Question {
        sql: "SELECT datname, numbackends, xact_commit, xact_rollback, blks_read, blks_hit, tup_returned, tup_fetched, \
            tup_inserted, tup_updated, tup_deleted, conflicts, temp_bytes, deadlocks FROM pg_stat_database \
            WHERE datname = current_database()",
        labels: &["datname"],
        figures: &[
            ("pg_stat_database_numbackends", "Sessions"),
            ("pg_stat_database_xact_commit", "Transactions committed"),
            ("pg_stat_database_xact_rollback", "Transactions rolled back"),
            ("pg_stat_database_blks_read", "Blocks read from disk"),
            ("pg_stat_database_blks_hit", "Blocks found in memory"),
            ("pg_stat_database_tup_returned", "Rows read by scans"),
            ("pg_stat_database_tup_fetched", "Rows fetched"),
            ("pg_stat_database_tup_inserted", "Rows inserted"),
            ("pg_stat_database_tup_updated", "Rows updated"),
            ("pg_stat_database_tup_deleted", "Rows deleted"),
            ("pg_stat_database_conflicts", "Queries cancelled because a standby had to replay"),
            ("pg_stat_database_temp_bytes", "Bytes written to temporary files"),
            ("pg_stat_database_deadlocks", "Deadlocks"),
        ],
    },
    Question {
        sql: "SELECT datname, pg_database_size(oid), age(datfrozenxid) FROM pg_database WHERE datname = current_database()",
        labels: &["datname"],
        figures: &[
            ("pg_database_size_bytes", "Size on disk"),
            (
                "pg_database_frozen_age",
                "Transactions since the oldest that is not frozen; writes stop at two thousand million",
            ),
        ],
    },
    Question {
        sql: "SELECT mode, count(*), count(*) FILTER (WHERE NOT granted) FROM pg_locks WHERE database IS NOT NULL GROUP BY mode",
        labels: &["mode"],
        figures: &[("pg_locks_count", "Locks held or waited for"), ("pg_locks_waiting", "Locks waited for")],
    },
    Question {
        sql: "SELECT coalesce(state, 'none'), count(*), coalesce(extract(epoch FROM max(clock_timestamp() - xact_start)), 0) \
            FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> 'dujiang' GROUP BY 1",
        labels: &["state"],
        figures: &[
            ("pg_stat_activity_count", "Clients' sessions by what they do"),
            ("pg_stat_activity_max_tx_duration", "Seconds the longest transaction has lasted"),
        ],
    },
    Question {
        sql: "SELECT application_name, pg_wal_lsn_diff(sent_lsn, replay_lsn), coalesce(extract(epoch FROM flush_lag), 0), \
            coalesce(extract(epoch FROM replay_lag), 0) FROM pg_stat_replication WHERE replay_lsn IS NOT NULL",
        labels: &["standby"],
        figures: &[
            ("pg_stat_replication_pg_wal_lsn_diff", "Bytes of log a standby has not replayed"),
            ("pg_stat_replication_flush_lag_seconds", "Time until a standby had recent log on disk"),
            ("pg_stat_replication_replay_lag_seconds", "Time until a standby had replayed recent log"),
        ],
    },
    Question {
        sql: "SELECT pg_is_in_recovery()::int, CASE WHEN NOT pg_is_in_recovery() \
            OR pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() THEN 0 \
            ELSE coalesce(extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()), 0) END",
        labels: &[],
        figures: &[
            ("pg_replication_is_replica", "1 if it follows another one"),
            (
                "pg_replication_lag_seconds",
                "How long ago what was replayed last was committed; 0 if nothing waits",
            ),
        ],
    },
    // The fifty with the most dead rows: what is bloated, and what vacuum does not keep up with.
    Question {
        sql: "SELECT t.relname, n_live_tup, n_dead_tup, relpages::bigint * 8192, seq_scan, \
            coalesce(extract(epoch FROM clock_timestamp() - greatest(last_vacuum, last_autovacuum)), 0) \
            FROM pg_stat_user_tables AS t JOIN pg_class AS c ON c.oid = t.relid ORDER BY n_dead_tup DESC, t.relname LIMIT 50",
        labels: &["relname"],
        figures: &[
            ("pg_stat_user_tables_n_live_tup", "Rows"),
            ("pg_stat_user_tables_n_dead_tup", "Rows that take room and are of no use any more"),
            ("pg_stat_user_tables_size_bytes", "Size at the last vacuum"),
            ("pg_stat_user_tables_seq_scan", "Times the whole table was read"),
            ("pg_stat_user_tables_vacuum_age_seconds", "Time since the last vacuum, if there was one"),
        ],
    },
    // The twenty that have taken the most time. Values in them are counted as `$1`, so there are no customers' data.
    Question {
        sql: STATEMENTS,
        labels: &["queryid", "query"],
        figures: &[
            ("pg_stat_statements_calls_total", "Times a statement was run"),
            ("pg_stat_statements_seconds_total", "Seconds it took, added up"),
            ("pg_stat_statements_rows_total", "Rows it gave or changed"),
        ],
    },
];

const STATEMENTS: &str = "SELECT queryid, left(regexp_replace(min(query), '\\s+', ' ', 'g'), 120), sum(calls), \
    sum(total_exec_time) / 1000, sum(rows) FROM dujiang.pg_stat_statements WHERE queryid IS NOT NULL \
    AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
    GROUP BY queryid ORDER BY sum(total_exec_time) DESC LIMIT 20";

/// What changes with a vacuum only, and takes longer to find out.
const HOURLY: &[Question] = &[Question {
    sql: INDEXES,
    labels: &["relname", "indexrelname"],
    figures: &[
        ("pg_index_size_bytes", "Size of an index at the last vacuum"),
        ("pg_index_bloat_bytes", "About how much of it its entries do not need; up to a third is usual"),
    ],
}];
const HOUR: Duration = Duration::from_secs(3600);

/// The twenty largest B-trees, and how much larger each is than if it were built anew: its entries over the entries that fit on a
/// page that is filled to 90 %, and the first page, which has none. An entry has 4 bytes of pointer and 8 of header, 8 more if some
/// of its columns are null, and its values at their average width; header and values are padded to 8. A page has 8,192 bytes, of
/// which 40 are its own. (PostgreSQL's manual, "Database Page Layout"; the same way of estimating:
/// <https://github.com/ioguix/pgsql-bloat-estimation>.) Equal keys are stored once, so of an index with many of them less is told
/// than there is.
const INDEXES: &str = "
    WITH largest AS (
        SELECT indexrelid, indrelid, indkey, relname, relpages, reltuples
        FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
        WHERE relam = (SELECT oid FROM pg_am WHERE amname = 'btree') AND reltuples > 0
            AND indrelid >= 16384 AND relnamespace <> 'pg_toast'::regnamespace
        ORDER BY relpages DESC, relname LIMIT 20
    )
    SELECT pg_class.relname, largest.relname, largest.relpages::bigint * 8192,
        greatest(0, largest.relpages - 1 - ceil(largest.reltuples / floor((8192 - 40) * 0.9 / bytes))) * 8192
    FROM largest JOIN pg_class ON pg_class.oid = indrelid CROSS JOIN LATERAL (
        SELECT 4 + 8 + CASE WHEN max(stanullfrac) > 0 THEN 8 ELSE 0 END
            + 8 * ceil(sum((1 - stanullfrac) * stawidth) / 8) AS bytes
        FROM unnest(indkey) WITH ORDINALITY AS part (attribute, place) LEFT JOIN pg_statistic
            -- Of an expression the index itself has the statistics.
            ON starelid = CASE attribute WHEN 0 THEN indexrelid ELSE indrelid END
            AND staattnum = CASE attribute WHEN 0 THEN place ELSE attribute END AND NOT stainherit
        HAVING count(stawidth) = count(*)
    ) AS entry";

/// Figures of some databases. Of one that does not answer there is only that.
pub async fn figures(replicas: &[&Replica]) -> Vec<Figure> {
    let answers = join_all(replicas.iter().map(|replica| replica.answers())).await;
    let mut up = Figure::gauge("pg_up", "1 if the database answered");
    let declared = QUESTIONS.iter().chain(HOURLY).flat_map(|question| question.figures);
    let mut figures: Vec<Figure> = declared.map(|(name, help)| Figure::untyped(name, help)).collect();
    for (replica, answers) in replicas.iter().zip(answers) {
        let own = || vec![("process", "postgres".to_owned()), ("unit", replica.settings.unit.to_string())];
        up.add(own(), f64::from(u8::from(answers.is_some())));
        for Answer { figure, labels, value } in answers.into_iter().flatten() {
            figures[figure].add([own(), labels].concat(), value);
        }
    }
    figures.insert(0, up);
    figures
}

/// A value, of the figure with that number.
#[derive(Debug, Clone)]
struct Answer {
    figure: usize,
    labels: Labels,
    value: f64,
}

/// A session for figures, with what was asked in it within the hour.
#[derive(Debug)]
pub(super) struct Teller {
    session: Session,
    hourly: Option<(Instant, Vec<Answer>)>,
}

impl Replica {
    async fn answers(&self) -> Option<Vec<Answer>> {
        let mut slot = self.teller.lock().await;
        match timeout(TIME_MAX, self.tell(slot.take())).await {
            Ok(Ok((answers, teller))) => {
                // Kept only when it worked: a session that hangs is left behind.
                *slot = Some(teller);
                Some(answers)
            }
            Ok(Err(error)) => {
                tracing::debug!(unit = %self.settings.unit, error = %error.chain(), "the database tells no figures");
                None
            }
            Err(_) => None,
        }
    }

    async fn tell(&self, teller: Option<Teller>) -> Result<(Vec<Answer>, Teller), PostgresError> {
        let mut teller = if let Some(open) = teller.filter(|teller| !teller.session.is_closed()) {
            open
        } else {
            let session = self.new_session().await?;
            session.rows("be careful", CAREFUL).await?;
            Teller { session, hourly: None }
        };
        let mut answers = ask(&teller.session, QUESTIONS, 0).await?;
        let known = teller.hourly.take().filter(|(asked, _)| asked.elapsed() < HOUR);
        let hourly = if let Some(hourly) = known {
            hourly
        } else {
            let first = QUESTIONS.iter().map(|question| question.figures.len()).sum();
            (Instant::now(), ask(&teller.session, HOURLY, first).await?)
        };
        answers.extend(hourly.1.iter().cloned());
        teller.hourly = Some(hourly);
        Ok((answers, teller))
    }
}

/// Asks one question after the other; the first figure of the first one has that number.
async fn ask(
    session: &Session,
    questions: &[Question],
    mut first: usize,
) -> Result<Vec<Answer>, PostgresError> {
    let mut answers = Vec::new();
    for question in questions {
        let rows = match session.rows("read figures", question.sql).await {
            // Not every PostgreSQL counts statements.
            Err(error) if question.sql == STATEMENTS && answered(&error) => Vec::new(),
            rows => rows?,
        };
        for row in rows {
            let label = |(index, name): (usize, &&'static str)| {
                (*name, field::<String>(&row, index).unwrap_or_default())
            };
            let labels: Labels = question.labels.iter().enumerate().map(label).collect();
            for number in 0..question.figures.len() {
                if let Some(value) = field(&row, labels.len() + number) {
                    answers.push(Answer { figure: first + number, labels: labels.clone(), value });
                }
            }
        }
        first += question.figures.len();
    }
    Ok(answers)
}
