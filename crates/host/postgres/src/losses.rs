//! Builds the loss manifest of a diverged replica before its WAL is discarded.
//!
//! The replica runs as a detached standby that has replayed all its WAL. `pg_waldump` lists the commits past the fork,
//! and their rows are selected by `xmin` from the columns that the application lists in `dujiang_loss_columns`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::loss::{LossManifest, Row};
use dujiang_api::{Lsn, Position};

use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::sql::{IS_PLAIN, NO_EXCLUSION, STATEMENT_TIMEOUT, Session, field, identifier, literal};
use crate::wal;

/// Reading the diverged WAL takes seconds unless the disk stalls.
const DECODE_TIMEOUT: Duration = Duration::from_secs(120);
/// Each declared table is scanned sequentially.
const READ_TIMEOUT: Duration = Duration::from_secs(900);
/// Hours of commits on a busy unit. With more, the manifest is incomplete and the data directory is archived.
const COMMITS_MAX: usize = 500_000;
const COLUMNS_MAX: usize = 256;
const IS_DECLARED: &str = "SELECT 1 FROM pg_catalog.pg_class WHERE relname = 'dujiang_loss_columns' AND relkind = 'r' \
     AND relnamespace = 'public'::regnamespace";

/// The manifest's `incomplete` without a declaration table. Only the WAL is archived then, to save disk space.
pub(crate) const UNDECLARED: &str = "the application has no table dujiang_loss_columns";

impl Replica {
    pub(crate) fn empty_manifest(&self, fork: Lsn, end: Position) -> LossManifest {
        let unit = self.settings.unit.clone();
        let dc = self.settings.dc.clone();
        let epoch = self.state().primary_epoch;
        LossManifest {
            unit,
            dc,
            epoch,
            fork,
            end,
            transactions: 0,
            rows: BTreeMap::new(),
            incomplete: None,
        }
    }

    /// Lists what was committed between `fork` and `end`. Errors go into the manifest, so that they cannot keep the
    /// replica from rejoining.
    pub(crate) async fn losses(&self, fork: Lsn, end: Position) -> LossManifest {
        let mut losses = self.empty_manifest(fork, end);
        losses.incomplete = self
            .decode(&mut losses)
            .await
            .err()
            .map(|error| error.chain());
        losses
    }

    async fn decode(&self, losses: &mut LossManifest) -> Result<(), PostgresError> {
        let commits = self.commits(losses.fork, losses.end).await?;
        losses.transactions = commits.transactions;

        let session = self.new_session().await?;
        session
            .rows("disable constraint exclusion", NO_EXCLUSION)
            .await?;
        for (table, columns) in declared_columns(&session).await? {
            let rows = written_rows(&session, &table, &columns, &commits.ids).await?;
            losses.rows.insert(table, rows);
        }

        if commits.truncated {
            return Err(PostgresError::State(format!(
                "there are more than {COMMITS_MAX} commits"
            )));
        }

        Ok(())
    }

    /// The transactions committed between two positions, on every timeline in between.
    async fn commits(&self, fork: Lsn, end: Position) -> Result<Commits, PostgresError> {
        let pg_wal = self.pg_wal();
        let history = wal::read_history(&pg_wal, end.timeline)
            .map_err(file_error("read the history in", &pg_wal))?;
        let mut commits = Commits::default();
        let mut from = fork;
        for (timeline, until) in history
            .ancestors
            .into_iter()
            .chain([(end.timeline, end.flushed)])
        {
            if until > from {
                let text = self.dump(timeline, from, until).await?;
                commits.parse(&text);
                from = until;
            }
        }

        Ok(commits)
    }

    async fn dump(&self, timeline: u32, from: Lsn, until: Lsn) -> Result<String, PostgresError> {
        let pg_wal = self.pg_wal().display().to_string();
        let timeline = timeline.to_string();
        let from = from.to_string();
        let until = until.to_string();
        let max = COMMITS_MAX.to_string();
        let args = [
            "-p",
            &pg_wal,
            "-t",
            &timeline,
            "-s",
            &from,
            "-e",
            &until,
            "-r",
            "Transaction",
            "-n",
            &max,
        ];

        self.run_tool("pg_waldump", &args, String::new(), DECODE_TIMEOUT)
            .await
    }
}

/// Transactions that were committed.
#[derive(Debug, Default, PartialEq, Eq)]
struct Commits {
    transactions: u64,
    /// Transaction and subtransaction IDs, as they appear in `xmin`.
    ids: BTreeSet<u32>,
    truncated: bool,
}

impl Commits {
    /// Reads the lines of `pg_waldump`: `rmgr: Transaction ... tx: 745, lsn: ..., desc: COMMIT TIME; subxacts: 746 747; ...`
    fn parse(&mut self, text: &str) {
        let mut lines = 0;
        for line in text.lines() {
            lines += 1;
            let Some((head, description)) = line.split_once(", desc: COMMIT") else {
                continue;
            };

            let id: Option<u32> = head
                .split_once("tx:")
                .and_then(|(_, rest)| rest.split(',').next()?.trim().parse().ok());
            self.transactions += 1;
            self.ids.extend(id);

            let subtransactions = description
                .split(';')
                .find_map(|part| part.trim().strip_prefix("subxacts:"));
            self.ids.extend(
                subtransactions
                    .unwrap_or_default()
                    .split_ascii_whitespace()
                    .filter_map(|id| id.parse::<u32>().ok()),
            );
        }

        self.truncated |= lines >= COMMITS_MAX;
    }
}

/// The declared columns, by table.
async fn declared_columns(
    session: &Session,
) -> Result<BTreeMap<String, Vec<String>>, PostgresError> {
    if session
        .rows("find the loss columns", IS_DECLARED)
        .await?
        .is_empty()
    {
        return Err(PostgresError::State(UNDECLARED.to_owned()));
    }

    let query = format!(
        "SELECT relation, column_name FROM public.dujiang_loss_columns LIMIT {COLUMNS_MAX} + 1"
    );
    let rows = session
        .application_rows(STATEMENT_TIMEOUT, "read the loss columns", 2, &query)
        .await?;

    if !(1..=COLUMNS_MAX).contains(&rows.len()) {
        return Err(PostgresError::State(format!(
            "dujiang_loss_columns must have 1 to {COLUMNS_MAX} rows"
        )));
    }

    let mut tables = BTreeMap::<String, Vec<String>>::new();
    for row in rows {
        tables
            .entry(field(&row, 0).unwrap_or_default())
            .or_default()
            .push(field(&row, 1).unwrap_or_default());
    }

    Ok(tables)
}

/// The rows written by the transactions `ids`. Accepts only columns of built-in types in plain or partitioned tables.
async fn written_rows(
    session: &Session,
    table: &str,
    columns: &[String],
    ids: &BTreeSet<u32>,
) -> Result<Vec<Row>, PostgresError> {
    let list = |quote: fn(&str) -> String| {
        columns
            .iter()
            .map(|name| quote(name))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let count = format!(
        "SELECT count(*) FROM pg_catalog.pg_class AS r JOIN pg_catalog.pg_attribute ON attrelid = r.oid AND attnum > 0 \
         JOIN pg_catalog.pg_type AS t ON t.oid = atttypid AND t.typnamespace = 'pg_catalog'::regnamespace \
         WHERE {IS_PLAIN} AND r.relnamespace = 'public'::regnamespace AND relname = {} AND attname IN ({})",
        literal(table),
        list(literal)
    );

    if field(&session.row("validate the loss columns", &count).await?, 0) != Some(columns.len()) {
        let message =
            format!("{table} must be a plain table with the columns {columns:?} of built-in types");
        return Err(PostgresError::State(message));
    }

    if ids.is_empty() {
        return Ok(Vec::new());
    }

    let ids = ids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    let select = list(identifier);
    let table = identifier(table);
    let query =
        format!("SELECT {select} FROM public.{table} WHERE xmin = ANY ('{{{ids}}}'::xid[])");
    let rows = session
        .application_rows(READ_TIMEOUT, "read the lost rows", columns.len(), &query)
        .await?;
    let to_map = |row| {
        (0..)
            .zip(columns)
            .filter_map(|(index, name)| Some((name.clone(), field(row, index)?)))
            .collect()
    };

    Ok(rows.iter().map(to_map).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_commits_with_subtransactions() {
        let text = "\
rmgr: Transaction len (rec/tot):     46/    46, tx:        745, lsn: 0/01A2B3C8, prev 0/01A2B390, desc: COMMIT 2026-01-01 10:00:00.000000 UTC
rmgr: Transaction len (rec/tot):     62/    62, tx:        748, lsn: 0/01A2B4C8, prev 0/01A2B490, desc: COMMIT 2026-01-01 10:00:01.000000 UTC; subxacts: 749 751; inval msgs: catcache 7
rmgr: Transaction len (rec/tot):     34/    34, tx:        752, lsn: 0/01A2B5C8, prev 0/01A2B590, desc: ABORT 2026-01-01 10:00:02.000000 UTC
";
        let mut commits = Commits::default();
        commits.parse(text);
        assert_eq!(
            commits,
            Commits {
                transactions: 2,
                ids: [745, 748, 749, 751].into(),
                truncated: false
            }
        );
    }
}
