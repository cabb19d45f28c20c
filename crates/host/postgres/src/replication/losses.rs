//! Builds the loss manifest of a diverged replica before its WAL is discarded.
//!
//! A former primary may have commits that the new primary lacks, and a rewind would erase them without a trace. The
//! replica therefore first runs as a detached standby that has replayed all its WAL:
//!
//! 1. `pg_waldump` lists the commits after the fork.
//! 2. The rows of those commits are selected by `xmin`, from the columns that the application lists in
//!    `dujiang_loss_columns`. Without that list, only their primary keys are selected.
//! 3. Each commit is also listed with the tables that it changed, because deletions and undeclared tables leave no such
//!    row.
//!
//! For example, guiyang-1 was promoted without proof at WAL position `0/5000000`. When chengdu-1 returns, its WAL
//! reaches `0/5002000` and has transaction 745, which inserted order 17. The manifest lists transaction 745, the table
//! `public.orders`, and the declared columns of order 17.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_types::loss::{LossManifest, LostCommit, Row};
use dujiang_types::read_lease::MESSAGE_PREFIX;
use dujiang_types::validation::join;
use dujiang_types::{Lsn, Position};
use serde::Deserialize;

use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::sql::{IS_PLAIN, NO_EXCLUSION, STATEMENT_TIMEOUT, Session, identifier, literal};
use crate::wal;

/// The time limit of each `pg_waldump` run for a loss manifest. Reading the diverged WAL takes seconds unless the disk
/// stalls.
const DECODE_TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit for reading the lost rows of one declared table, which needs a sequential scan.
const READ_TIMEOUT: Duration = Duration::from_secs(900);
/// The maximum number of commits that a loss manifest lists, which covers hours on a busy unit. With more commits, the
/// manifest is incomplete and the whole data directory is archived.
const COMMITS_MAX: usize = 500_000;
const COLUMNS_MAX: usize = 256;
/// The maximum number of primary keys in the manifest of an application that has not declared its loss columns.
const KEYS_MAX: usize = 100_000;
/// A query for the columns of each primary key, without the columns that its index only includes.
const PRIMARY_KEYS: &str = "SELECT nspname, relname, attname, t.typnamespace = 'pg_catalog'::regnamespace AS is_built_in \
     FROM pg_catalog.pg_index JOIN pg_catalog.pg_class AS r ON r.oid = indrelid \
     JOIN pg_catalog.pg_namespace AS n ON n.oid = relnamespace \
     JOIN pg_catalog.pg_constraint AS c ON (conrelid, conindid, contype) = (indrelid, indexrelid, 'p') \
     JOIN pg_catalog.pg_attribute ON attrelid = r.oid AND attnum = ANY (conkey) \
     JOIN pg_catalog.pg_type AS t ON t.oid = atttypid WHERE relkind = 'r'";
const IS_DECLARED: &str = "SELECT 1 FROM pg_catalog.pg_class WHERE relname = 'dujiang_loss_columns' AND relkind = 'r' \
     AND relnamespace = 'public'::regnamespace";
/// A query for each table's filenode, schema and name, and for whether changes to that table are only bookkeeping.
/// TOAST tables count as bookkeeping, because they change together with their main table.
const TABLES: &str = "SELECT pg_catalog.pg_relation_filenode(r.oid) AS filenode, nspname, relname, \
     nspname IN ('dujiang', 'pg_toast') OR (nspname = 'pg_catalog' AND relname = 'pg_statistic') AS is_internal \
     FROM pg_catalog.pg_class AS r JOIN pg_catalog.pg_namespace AS n ON n.oid = relnamespace \
     WHERE relkind IN ('r', 'm', 't')";
/// The heap records that change rows, as opposed to locking or pruning them.
const ROW_CHANGES: [&str; 5] = ["INSERT", "MULTI_INSERT", "UPDATE", "HOT_UPDATE", "DELETE"];

/// The value of a loss manifest's field `incomplete` if the application has not declared its loss columns. In that case
/// only the WAL is archived, not the data directory, to save disk space.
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
            commits: Vec::new(),
            rows: BTreeMap::new(),
            incomplete: None,
        }
    }

    /// Builds the loss manifest of a diverged replica: the transactions that it committed between the WAL positions
    /// `fork` and `end`, which the new primary lacks. An error is stored in the manifest's field `incomplete`, so that
    /// it cannot keep the replica from rejoining.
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
        losses.transactions = commits.times.len() as u64;

        let session = self.new_session().await?;
        session
            .rows("disable constraint exclusion", NO_EXCLUSION)
            .await?;
        losses.commits = commits.describe(&table_names(&session).await?);

        let declared = declared_columns(&session).await;
        if declared.is_err()
            && let Err(error) = Box::pin(add_keys(&session, &commits.ids, losses)).await
        {
            tracing::warn!(unit = %self.settings.unit, error = error.chain(), "cannot read the keys of the lost rows");
        }

        let mut writers = BTreeSet::<u32>::new();
        for (table, columns) in declared? {
            let written = written_rows(&session, &table, &columns, &commits.ids).await?;
            let rows = losses.rows.entry(table).or_default();
            for (xmin, row) in written {
                writers.extend(commits.ids.get(&xmin).copied());
                rows.push(row);
            }
        }
        for commit in &mut losses.commits {
            commit.has_rows = writers.contains(&commit.xid);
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
                commits.parse(&self.dump("Transaction", timeline, from, until).await?);
                for manager in ["Heap", "Heap2", "LogicalMessage"] {
                    commits.parse_changes(&self.dump(manager, timeline, from, until).await?);
                }
                from = until;
            }
        }

        Ok(commits)
    }

    /// The text output of `pg_waldump` for the local WAL records of one resource manager, such as `Transaction` or
    /// `Heap`, between `from` and `until` on `timeline`. Reads at most `COMMITS_MAX` records.
    async fn dump(
        &self,
        manager: &str,
        timeline: u32,
        from: Lsn,
        until: Lsn,
    ) -> Result<String, PostgresError> {
        let pg_wal = self.pg_wal().display().to_string();
        let timeline = timeline.to_string();
        let from = from.to_string();
        let until = until.to_string();
        let max = COMMITS_MAX.to_string();
        let args = [
            "-p", &pg_wal, "-t", &timeline, "-s", &from, "-e", &until, "-r", manager, "-n", &max,
        ];

        self.run_tool("pg_waldump", &args, String::new(), DECODE_TIMEOUT)
            .await
    }
}

/// The transactions that a diverged replica committed after its history forked from the new primary's, and the tables
/// that they changed, as parsed from `pg_waldump`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Commits {
    /// Each transaction's ID and commit time, in commit order.
    times: Vec<(u32, String)>,
    /// Transaction and subtransaction IDs, as they appear in `xmin`, each with its top-level transaction.
    ids: BTreeMap<u32, u32>,
    /// The filenodes (PostgreSQL's numbers of table files) in which each top-level transaction changed rows after the
    /// histories forked, by transaction ID.
    changes: BTreeMap<u32, BTreeSet<u32>>,
    truncated: bool,
    changes_truncated: bool,
}

impl Commits {
    /// Adds the commits in the output of `pg_waldump`, whose lines look like `rmgr: Transaction ... tx: 745, lsn: ...,
    /// desc: COMMIT TIME; subxacts: 746 747; ...`
    fn parse(&mut self, text: &str) {
        let mut lines = 0;
        for line in text.lines() {
            lines += 1;
            let Some((head, description)) = line.split_once(", desc: COMMIT") else {
                continue;
            };

            let xid = transaction_id(head).unwrap_or_default();
            let time = description.split(';').next().unwrap_or_default();
            self.times.push((xid, time.trim().to_owned()));
            self.ids.insert(xid, xid);

            let subtransactions = description
                .split(';')
                .find_map(|part| part.trim().strip_prefix("subxacts:"));
            self.ids.extend(
                subtransactions
                    .unwrap_or_default()
                    .split_ascii_whitespace()
                    .filter_map(|id| Some((id.parse::<u32>().ok()?, xid))),
            );
        }

        self.truncated |= lines >= COMMITS_MAX;
    }

    /// Notes which table files the already parsed commits have changed, from the heap records in the output of
    /// `pg_waldump`: `... tx: 745, ..., desc: INSERT ..., blkref #0: rel 1663/5/16384 blk 0`
    fn parse_changes(&mut self, text: &str) {
        for (id, filenode) in text.lines().filter_map(row_change) {
            if let Some(xid) = self.ids.get(&id) {
                self.changes.entry(*xid).or_default().insert(filenode);
            }
        }

        // The renewal of a read lease is known to have changed nothing, not even before the fork.
        let renewal = format!("prefix \"{MESSAGE_PREFIX}\"");
        let renewals = text.lines().filter(|line| line.contains(&renewal));
        for xid in renewals.filter_map(transaction_id) {
            self.changes.entry(xid).or_default();
        }

        self.changes_truncated |= text.lines().count() >= COMMITS_MAX;
    }

    /// Describes each commit with the tables that it changed, and omits commits that changed only bookkeeping tables. A
    /// commit without known changes is kept, because it may have made its changes before the fork.
    fn describe(&self, names: &TableNames) -> Vec<LostCommit> {
        let name = |filenode: &u32| {
            names
                .get(filenode)
                .cloned()
                .unwrap_or_else(|| Some(format!("filenode {filenode}")))
        };

        let mut commits = Vec::new();
        for (xid, time) in &self.times {
            let changes = self.changes.get(xid);
            let tables: BTreeSet<String> = changes.into_iter().flatten().filter_map(name).collect();
            if !tables.is_empty() || changes.is_none() || self.changes_truncated {
                commits.push(LostCommit {
                    xid: *xid,
                    committed_at: time.clone(),
                    tables,
                    has_rows: false,
                });
            }
        }

        commits
    }
}

fn transaction_id(record: &str) -> Option<u32> {
    let (_, rest) = record.split_once("tx:")?;
    rest.split(',').next()?.trim().parse().ok()
}

/// The transaction ID and the table's filenode from a line of `pg_waldump` that inserts, updates or deletes rows.
/// `None` for any other WAL record.
fn row_change(record: &str) -> Option<(u32, u32)> {
    let (head, description) = record.split_once(", desc: ")?;
    if !ROW_CHANGES.iter().any(|name| description.starts_with(name)) {
        return None;
    }

    let (_, block) = description.split_once("blkref #0: rel ")?;
    let filenode = block.split(['/', ' ']).nth(2)?.parse().ok()?;
    Some((transaction_id(head)?, filenode))
}

/// Qualified table names by filenode, the number by which WAL records identify a table. The value is `None` for a
/// bookkeeping table, such as the platform's own tables, which a loss manifest omits.
type TableNames = BTreeMap<u32, Option<String>>;

async fn table_names(session: &Session) -> Result<TableNames, PostgresError> {
    #[derive(Deserialize)]
    struct Table {
        filenode: Option<u32>,
        nspname: String,
        relname: String,
        is_internal: bool,
    }

    let tables: Vec<Table> = session.rows("list the tables", TABLES).await?.all()?;
    let names = tables.iter().filter_map(|table| {
        let name = (!table.is_internal).then(|| format!("{}.{}", table.nspname, table.relname));
        Some((table.filenode?, name))
    });

    Ok(names.collect())
}

/// The columns whose values a loss manifest shows for lost rows, by table, as the application lists them in its table
/// `dujiang_loss_columns`. Fails if that table is missing, is empty or has more than 256 rows.
async fn declared_columns(
    session: &Session,
) -> Result<BTreeMap<String, Vec<String>>, PostgresError> {
    #[derive(Deserialize)]
    struct Declared {
        relation: Option<String>,
        column_name: Option<String>,
    }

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
        .application_rows(
            STATEMENT_TIMEOUT,
            "read the loss columns",
            &["relation", "column_name"],
            &query,
        )
        .await?;

    if !(1..=COLUMNS_MAX).contains(&rows.len()) {
        return Err(PostgresError::State(format!(
            "dujiang_loss_columns must have 1 to {COLUMNS_MAX} rows"
        )));
    }

    let mut tables = BTreeMap::<String, Vec<String>>::new();
    for row in rows.all::<Declared>()? {
        tables
            .entry(row.relation.unwrap_or_default())
            .or_default()
            .push(row.column_name.unwrap_or_default());
    }

    Ok(tables)
}

/// Adds to `losses` the primary keys of the rows that its commits have written, under `SCHEMA.TABLE`. No other column is
/// read, because only the application knows which columns a report may show. Each row has its transaction under the name
/// `xmin`, which no column can have. Reads only keys of built-in types, whose output runs no code of the application.
async fn add_keys(
    session: &Session,
    ids: &BTreeMap<u32, u32>,
    losses: &mut LossManifest,
) -> Result<(), PostgresError> {
    #[derive(Deserialize)]
    struct KeyColumn {
        nspname: String,
        relname: String,
        attname: String,
        is_built_in: bool,
    }

    let columns: Vec<KeyColumn> = session
        .rows("list the primary keys", PRIMARY_KEYS)
        .await?
        .all()?;
    let mut keys = BTreeMap::<(&str, &str), Vec<&KeyColumn>>::new();
    for column in &columns {
        keys.entry((column.nspname.as_str(), column.relname.as_str()))
            .or_default()
            .push(column);
    }

    let mut room = KEYS_MAX;
    let mut failure = Ok(());
    for ((schema, table), key) in keys {
        let name = format!("{schema}.{table}");
        let is_changed = losses
            .commits
            .iter()
            .any(|commit| commit.tables.contains(&name));
        if !is_changed || room == 0 || !key.iter().all(|column| column.is_built_in) {
            continue;
        }

        let relation = format!("ONLY {}.{}", identifier(schema), identifier(table));
        let key: Vec<String> = key.iter().map(|column| column.attname.clone()).collect();
        match read_rows(session, &relation, &key, ids, room).await {
            Ok(written) => {
                room = room.saturating_sub(written.len());
                for (xmin, mut row) in written {
                    let xid = ids.get(&xmin).unwrap_or(&xmin);
                    row.insert("xmin".to_owned(), xid.to_string());
                    losses.rows.entry(name.clone()).or_default().push(row);
                }
            }
            // A table that the application may not read must not hide the keys of the other tables.
            Err(error) => {
                session.rows("end the failed read", "ROLLBACK").await?;
                failure = Err(error);
            }
        }
    }

    failure
}

/// The rows written by the transactions `ids`, each with its `xmin`.
/// Accepts only columns of built-in types in plain or partitioned tables.
async fn written_rows(
    session: &Session,
    table: &str,
    columns: &[String],
    ids: &BTreeMap<u32, u32>,
) -> Result<Vec<(u32, Row)>, PostgresError> {
    let count = format!(
        "SELECT count(*) FROM pg_catalog.pg_class AS r JOIN pg_catalog.pg_attribute ON attrelid = r.oid AND attnum > 0 \
         JOIN pg_catalog.pg_type AS t ON t.oid = atttypid AND t.typnamespace = 'pg_catalog'::regnamespace \
         WHERE {IS_PLAIN} AND r.relnamespace = 'public'::regnamespace AND relname = {} AND attname IN ({})",
        literal(table),
        join(columns.iter().map(|name| literal(name)))
    );

    if session
        .row::<usize>("validate the loss columns", &count)
        .await?
        != columns.len()
    {
        let message =
            format!("{table} must be a plain table with the columns {columns:?} of built-in types");
        return Err(PostgresError::State(message));
    }

    let relation = format!("public.{}", identifier(table));
    read_rows(session, &relation, columns, ids, i32::MAX as usize).await
}

/// The `columns` of at most `limit` rows that the transactions `ids` have written to `relation`, which is SQL.
async fn read_rows(
    session: &Session,
    relation: &str,
    columns: &[String],
    ids: &BTreeMap<u32, u32>,
    limit: usize,
) -> Result<Vec<(u32, Row)>, PostgresError> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }

    let ids = ids.keys().map(u32::to_string).collect::<Vec<_>>().join(",");
    // The aliases cannot collide with `xmin`, and are never too long for a name.
    let aliases: Vec<String> = (0..columns.len())
        .map(|index| format!("c{index}"))
        .collect();
    let select = join(
        columns
            .iter()
            .zip(&aliases)
            .map(|(name, alias)| format!("{} AS {alias}", identifier(name))),
    );
    let query = format!(
        "SELECT {select}, xmin FROM {relation} WHERE xmin = ANY ('{{{ids}}}'::xid[]) LIMIT {limit}"
    );
    let names: Vec<&str> = aliases.iter().map(String::as_str).chain(["xmin"]).collect();
    let rows = session
        .application_rows(READ_TIMEOUT, "read the lost rows", &names, &query)
        .await?;

    rows.map(|row| {
        let mut values = Row::new();
        for (name, alias) in columns.iter().zip(&aliases) {
            if let Some(value) = row.get::<Option<String>>(alias)? {
                values.insert(name.clone(), value);
            }
        }
        Ok((row.get::<u32>("xmin")?, values))
    })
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
            commits.ids,
            BTreeMap::from([(745, 745), (748, 748), (749, 748), (751, 748)])
        );
        assert!(!commits.truncated);

        let names = TableNames::from([(1, None), (2, Some("public.t".to_owned()))]);
        assert_eq!(
            commits.describe(&names).len(),
            2,
            "their changes may precede the fork"
        );

        commits.parse_changes(
            "\
tx: 745, desc: HOT_UPDATE off 1, blkref #0: rel 1663/5/1 blk 0
tx: 745, desc: LOCK off 1, blkref #0: rel 1663/5/2 blk 0
tx: 749, desc: DELETE off 1, blkref #0: rel 1663/5/2 blk 0
tx: 748, desc: INSERT+INIT off 1, blkref #0: rel 1663/5/3 blk 0
tx: 752, desc: INSERT off 2, blkref #0: rel 1663/5/2 blk 0",
        );
        let expected = LostCommit {
            xid: 748,
            committed_at: "2026-01-01 10:00:01.000000 UTC".to_owned(),
            tables: ["filenode 3", "public.t"].map(str::to_owned).into(),
            has_rows: false,
        };
        assert_eq!(commits.describe(&names), std::slice::from_ref(&expected));

        commits.parse("tx: 753, lsn: 0/01A2B6C8, desc: COMMIT 2026-01-01 10:00:03.000000 UTC");
        commits.parse_changes("tx: 753, lsn: 0/01A2B690, desc: MESSAGE transactional, prefix \"dujiang.lease\"; payload (0 bytes): ");
        assert_eq!(commits.describe(&names), [expected]);
    }
}
