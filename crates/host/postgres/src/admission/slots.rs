//! Keeps a primary's fence in line with the unit's slots, and calls the application's split hooks.

use std::time::Duration;

use dujiang_api::unit::Unit;
use dujiang_database::fence::FenceState;
use dujiang_service::lock;
use dujiang_service::retry::Retry;
use dujiang_types::hooks::SplitHooks;
use dujiang_types::ids::multirange;
use dujiang_types::validation::join;
use dujiang_types::{SlotRange, tolerant};
use dujiang_unit::controller::mismatch;
use serde::Deserialize;
use tokio::time::sleep;

use crate::configuration::settings::ROLE_DBA;
use crate::database::materialized_views::refresh_populated;
use crate::error::PostgresError;
use crate::feed::lineage as feeds;
use crate::replica::Replica;
use crate::sql::{Session, WRITE_PROBE, literal};

/// How long the application's sessions may take to end after they were terminated. A session ends at once unless it is
/// blocked on I/O.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(2);
/// The time limit of one call of a split hook.
const HOOK_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between two batches of a split's cleanup, so that requests can take the locks that a batch has held.
///
/// The pause does not grow with the batch's duration, which on a busy host is mostly spent waiting for a CPU. The
/// replicated commit of each batch already keeps the cleanup from outrunning the standbys.
const CLEANUP_PAUSE: Duration = Duration::from_millis(10);

/// Whether a unit is closed only because of a version mismatch, so that a DBA may delete the duplicate keys that stop its reindex.
///
/// A restore, an import or a handover replaces or copies the data, and would lose a DBA's writes.
fn awaits_repair(unit: &Unit) -> bool {
    let closure = unit.status.closed.as_ref();
    closure.is_some_and(mismatch::is_cause_of)
        && unit.status.handover().is_none()
        && !unit.spec.slots.is_empty()
}

impl Replica {
    /// Reads from the database's fence which routing slots it admits requests for, which slots its data holds, and
    /// whether a split's cleanup or an import is pending. `None` before the unit's first transfer or restore.
    pub async fn fence_state(&self) -> Result<Option<FenceState>, PostgresError> {
        #[derive(Deserialize)]
        struct Fence {
            generation: u64,
            admitted: Option<String>,
            owned: Option<String>,
            needs_cleanup: bool,
            import: Option<String>,
        }

        let ranges = |column: &str| {
            format!(
                "(SELECT string_agg(lower(part) || '-' || (upper(part) - 1), ',') FROM unnest({column}) AS part)"
            )
        };
        let sql = format!(
            "SELECT generation, {} AS admitted, {} AS owned, needs_cleanup, import FROM dujiang.slots",
            ranges("admitted"),
            ranges("owned")
        );

        let session = self.session().await?;
        let rows = session.rows("read the fence's slots", &sql).await?;
        Ok(rows.first::<Fence>()?.map(|row| FenceState {
            generation: row.generation,
            admitted: parse_ranges(row.admitted.as_deref()),
            owned: parse_ranges(row.owned.as_deref()),
            needs_cleanup: row.needs_cleanup,
            import: row
                .import
                .and_then(|json| tolerant::from_slice(json.as_bytes()).ok()),
        }))
    }

    /// Makes the database's fence admit the slots in the unit's record, unless the fence has already seen a later
    /// record. If the data has more slots than the record, the application's split hook runs first.
    ///
    /// While the fence admits no slot, no role that can write may log in. The exception is the DBA role of a unit that
    /// a version mismatch has closed.
    ///
    /// A slot that a split has taken away is never admitted again, whatever an outdated record says.
    pub async fn apply_slots(
        &self,
        unit: &Unit,
        hooks: Option<&SplitHooks>,
    ) -> Result<(), PostgresError> {
        #[derive(Deserialize)]
        struct Fence {
            is_current: bool,
            keeps_all: bool,
        }

        let Some((generation, admitted)) = unit.fenced_slots() else {
            return Ok(());
        };

        let is_repair = awaits_repair(unit);
        *lock(&self.repair_generation) = is_repair.then_some(generation);

        let shared = self.session().await?;
        let admitted = slots_sql(admitted);
        let owned = slots_sql(&unit.spec.slots);
        let state = format!(
            "SELECT generation >= {generation} AS is_current, owned <@ {owned} AS keeps_all FROM dujiang.slots"
        );
        let fence: Option<Fence> = shared
            .rows("read the fence's slots", &state)
            .await?
            .first()?;

        match fence {
            Some(fence) if fence.is_current => {
                return self.update_dba_login(&shared, generation, is_repair).await;
            }
            // A shadow has no slots, but keeps all its data.
            Some(fence) if !fence.keeps_all && !unit.spec.slots.is_empty() => {
                let session = self.maintenance_session().await?;
                self.release_slots(&session, hooks, &owned, false).await?;
            }
            _ => {}
        }

        let import = unit
            .status
            .import()
            .and_then(|import| serde_json::to_string(import).ok());
        let import = import.map_or_else(|| "NULL".to_owned(), |json| literal(&json));
        let ownership = unit.status.ownership.as_ref();
        let senders = serde_json::to_string(&ownership.map(|ownership| &ownership.sender_epochs));
        let senders = literal(&senders.map_err(|error| PostgresError::State(error.to_string()))?);

        let update = format!(
            "INSERT INTO dujiang.slots AS fence (generation, import, admitted, owned, sender_epochs)
             VALUES ({generation}, {import}, {admitted}, {owned}, {senders})
             ON CONFLICT (only_row) DO UPDATE SET generation = {generation}, import = excluded.import, admitted = excluded.admitted - fence.released,
                owned = fence.owned + excluded.owned - fence.released, sender_epochs = excluded.sender_epochs
             WHERE fence.generation < {generation};
             DELETE FROM dujiang.replaced_data USING dujiang.slots WHERE slots.import IS NULL; {}",
            self.login_sql()
        );

        // The commit is local, so that a missing standby cannot keep the fence closed. `seal` proves its replication.
        shared
            .rows("write the fence's slots", &update)
            .await
            .map(drop)
    }

    /// Allows or forbids logins of the DBA role while the fence is closed, according to `is_repair`. The cause of a
    /// closure can change within one generation of the fence, for example when a restore begins.
    async fn update_dba_login(
        &self,
        session: &Session,
        generation: u64,
        is_repair: bool,
    ) -> Result<(), PostgresError> {
        let differs = format!(
            "SELECT FROM dujiang.slots, pg_roles WHERE generation = {generation} AND isempty(admitted)
                AND rolname = '{ROLE_DBA}' AND rolcanlogin <> {is_repair}"
        );
        if !session.exists("read the fence's slots", &differs).await? {
            return Ok(());
        }

        session.rows("restore a role", &self.login_sql()).await?;
        if !is_repair {
            let terminate = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{ROLE_DBA}'"
            );
            session
                .rows("terminate the application's sessions", &terminate)
                .await?;
        }

        Ok(())
    }

    /// Records in the fence that the database gives up all routing slots except `kept`, and calls the application's
    /// `prepare` split hook in the same transaction. Changes nothing if the data has no other slots.
    async fn release_slots(
        &self,
        session: &Session,
        hooks: Option<&SplitHooks>,
        kept: &str,
        is_new: bool,
    ) -> Result<(), PostgresError> {
        let claim = format!(
            "BEGIN; SELECT owned - {kept} FROM dujiang.slots WHERE NOT owned <@ {kept} FOR UPDATE"
        );
        let lost: Option<String> = session
            .rows("lock the fence's slots", &claim)
            .await?
            .first()?;

        if let Some(lost) = lost {
            let lost = literal(&lost);
            let record = format!(
                "UPDATE dujiang.slots SET owned = owned * {kept}, released = released + (owned - {kept})"
            );
            session.rows("record the split", &record).await?;
            self.prepare_split(session, hooks, &format!("{kept}, {lost}, {is_new}"))
                .await?;
        }

        session.rows("commit the split", "COMMIT").await.map(drop)
    }

    /// Reduces a writable copy to `slots` with the application's split hooks, and finishes the cleanup of a split that was
    /// running at the restored time. Logical replication must have ended. A repetition changes nothing.
    ///
    /// `is_new` is passed to the `prepare` hook. It must be false for exactly one of the copies of a database.
    ///
    /// # Errors
    /// If a split has taken one of the slots from the data, or a hook is missing or fails.
    pub async fn narrow_slots(
        &self,
        slots: &[SlotRange],
        hooks: Option<&SplitHooks>,
        is_new: bool,
    ) -> Result<(), PostgresError> {
        let kept = slots_sql(slots);
        let session = self.maintenance_session().await?;
        let covering =
            format!("SELECT FROM dujiang.slots WHERE owned && {kept} AND NOT released && {kept}");
        if !session.exists("read the fence's slots", &covering).await? {
            return Err(PostgresError::State(format!(
                "the copy does not hold all of the slots {}",
                join(slots)
            )));
        }

        self.clean_up_copy(&session, hooks).await?;
        self.release_slots(&session, hooks, &kept, is_new).await?;
        self.clean_up_copy(&session, hooks).await?;

        let reset =
            format!("UPDATE dujiang.slots SET generation = 0, admitted = {kept}, owned = {kept}");
        let admin = self.new_session().await?;
        admin
            .rows("write the fence's slots", &reset)
            .await
            .map(drop)
    }

    /// Calls the split's `cleanup` hook on a writable copy until nothing is left. There are no pauses, because a copy
    /// has neither clients nor standbys to wait for.
    async fn clean_up_copy(
        &self,
        session: &Session,
        hooks: Option<&SplitHooks>,
    ) -> Result<(), PostgresError> {
        while self.begin_cleanup_batch(session, hooks).await? {
            session.rows("commit the cleanup", "COMMIT").await?;
        }

        Ok(())
    }

    /// Ends every session that could write, and proves that the closed fence is replicated. Unlike the seal of a
    /// cutover, this also ends a transaction that does not finish in time.
    pub async fn close_to_application(&self) -> Result<(), PostgresError> {
        let _drained = self.drain_sidecars().await;
        let session = self.new_session().await?;
        self.end_sessions(&session).await
    }

    /// Proves that the closed fence is replicated, and ends every session that could write. Fails if the fence is open.
    pub(crate) async fn end_sessions(&self, session: &Session) -> Result<(), PostgresError> {
        let mut poll = Retry::every(POLL).within(TERMINATION_TIMEOUT);
        if !session
            .exists(
                "read the fence's slots",
                "SELECT FROM dujiang.slots WHERE isempty(admitted)",
            )
            .await?
        {
            return Err(PostgresError::State(
                "the fence is open; the handover was cancelled".to_owned(),
            ));
        }

        let close = format!("{}; {WRITE_PROBE}", feeds::DISCONNECT_CONSUMERS);
        session
            .commit_replicated("replicate the fence", &close)
            .await?;

        let roles = self.writer_roles().map(literal).join(", ");
        let terminate = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename IN ({roles})"
        );
        while !session
            .rows("terminate the application's sessions", &terminate)
            .await?
            .is_empty()
        {
            if !poll.pause().await {
                return Err(PostgresError::Timeout(
                    "terminate the application's sessions",
                ));
            }
        }

        Ok(())
    }

    /// Calls the application's `prepare` split hook on the unit that a split creates, in the open transaction of a
    /// maintenance session, and marks the cleanup as due. `slots` holds the slots that this unit keeps, and then the
    /// slots that it gives up.
    pub(crate) async fn prepare_new_unit(
        &self,
        session: &Session,
        hooks: Option<&SplitHooks>,
        slots: &[Vec<SlotRange>; 2],
    ) -> Result<(), PostgresError> {
        let [kept, lost] = slots.each_ref().map(|slots| literal(&multirange(slots)));
        self.prepare_split(session, hooks, &format!("{kept}, {lost}, true"))
            .await
    }

    async fn prepare_split(
        &self,
        session: &Session,
        hooks: Option<&SplitHooks>,
        arguments: &str,
    ) -> Result<(), PostgresError> {
        let call = format!(
            "UPDATE dujiang.slots SET needs_cleanup = true; {} {}; SELECT {}({arguments}); RESET ROLE",
            feeds::before_split_sql(),
            self.as_application_sql(),
            require(hooks)?.prepare
        );
        session
            .rows_within(HOOK_TIMEOUT, "run the application's split hook", &call)
            .await
            .map(drop)
    }

    /// Starts one batch of a split's cleanup: calls the application's `cleanup` hook, and returns true with the
    /// transaction still open for the caller to commit. If the hook reports that nothing is left, the same transaction
    /// removes the other unit's rows from the materialized views, and marks the cleanup as done. Returns false, without
    /// a transaction, if no cleanup is due.
    async fn begin_cleanup_batch(
        &self,
        session: &Session,
        hooks: Option<&SplitHooks>,
    ) -> Result<bool, PostgresError> {
        let due = "SELECT FROM dujiang.slots WHERE needs_cleanup";
        if !session.exists("read the fence's slots", due).await? {
            return Ok(false);
        }

        let call = format!(
            "BEGIN; {}; SELECT {}()",
            self.as_application_sql(),
            require(hooks)?.cleanup
        );
        let rows = session
            .rows_within(HOOK_TIMEOUT, "run the application's cleanup hook", &call)
            .await?;
        // The application chooses the hook's result type. Only true asks for another batch.
        if rows.first::<Option<String>>()?.flatten().as_deref() != Some("t") {
            refresh_populated(session).await?;
            let finish = "RESET ROLE; SET LOCAL search_path = pg_catalog, pg_temp; UPDATE dujiang.slots SET needs_cleanup = false";
            session.rows("record the cleanup", finish).await?;
        }

        Ok(true)
    }

    /// Removes the data that a split has left behind for slots that this unit no longer owns. Calls the application's
    /// `cleanup` hook in separate replicated transactions, until the hook returns false. Does nothing if no cleanup is
    /// due.
    pub async fn clean_up_split(&self, hooks: Option<&SplitHooks>) -> Result<(), PostgresError> {
        let session = self.maintenance_session().await?;

        loop {
            if !self.begin_cleanup_batch(&session, hooks).await? {
                return Ok(());
            }
            session
                .commit_replicated(
                    "commit the cleanup",
                    "SELECT pg_logical_emit_message(true, 'dujiang', '')",
                )
                .await?;

            sleep(CLEANUP_PAUSE).await;
        }
    }
}

fn slots_sql(slots: &[SlotRange]) -> String {
    format!("{}::int4multirange", literal(&multirange(slots)))
}

/// Parses a list of slot ranges such as `0-99,200-299`. Invalid entries are skipped, and `None` gives an empty list.
fn parse_ranges(text: Option<&str>) -> Vec<SlotRange> {
    let ranges = text.unwrap_or_default().split(',');
    ranges.filter_map(|range| range.parse().ok()).collect()
}

fn require(hooks: Option<&SplitHooks>) -> Result<&SplitHooks, PostgresError> {
    hooks.ok_or_else(|| PostgresError::State("the application declares no hooks.split".to_owned()))
}
