//! Keeps a primary's fence in line with the unit's slots, and calls the application's split hooks.

use std::time::Duration;

use dujiang_api::SlotRange;
use dujiang_api::hooks::SplitHooks;
use dujiang_api::ownership::multirange;
use dujiang_api::unit::Unit;
use tokio::time::{Instant, sleep};

use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, flag, literal};

/// A terminated session ends at once, unless it is blocked on I/O.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(2);
/// For one call of a split hook.
const HOOK_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause after a cleanup batch, relative to its duration.
const CLEANUP_PAUSE_FACTOR: u32 = 1;

impl Replica {
    /// Makes the fence admit the slots of the unit's record, unless it has seen a later one. After a split, the
    /// application's hook runs first. While the fence admits no slot, no role that can write may log in.
    pub async fn apply_slots(
        &self,
        unit: &Unit,
        hooks: Option<&SplitHooks>,
    ) -> Result<(), PostgresError> {
        let (Some((generation, slots)), Some(ownership)) =
            (unit.fenced_slots(), &unit.status.ownership)
        else {
            return Ok(());
        };

        let shared = self.session().await?;
        let splits = ownership.splits;
        let slots = literal(&multirange(slots));
        let state =
            format!("SELECT generation >= {generation}, splits < {splits} FROM dujiang.slots");
        let row = shared.rows("read the fence's slots", &state).await?.pop();

        match row.map(|row| (flag(&row, 0), flag(&row, 1))) {
            Some((true, _)) => return Ok(()),
            Some((_, true)) => {
                let session = self.maintenance_session().await?;
                let claim = format!(
                    "BEGIN; UPDATE dujiang.slots SET splits = {splits} WHERE splits < {splits} RETURNING 1"
                );
                if !session.rows("record the split", &claim).await?.is_empty() {
                    let lost = format!("(SELECT owned - {slots} FROM dujiang.slots)");
                    self.prepare_split(&session, hooks, &format!("{slots}, {lost}, false"))
                        .await?;
                }

                session.rows("commit the split", "COMMIT").await?;
            }
            _ => {}
        }

        let update = format!(
            "INSERT INTO dujiang.slots AS old VALUES (true, {generation}, {slots}, {slots}, {splits})
             ON CONFLICT (only_row) DO UPDATE SET generation = {generation}, admitted = {slots},
                owned = CASE WHEN isempty(excluded.owned) THEN old.owned ELSE excluded.owned END
             WHERE old.generation < {generation}; {}",
            self.login_sql()
        );

        // The commit is local, so that a missing standby cannot keep the fence closed. `seal` proves its replication.
        shared
            .rows("write the fence's slots", &update)
            .await
            .map(drop)
    }

    /// Ends every session that could write, and proves that the closed fence is replicated. No commit of the application
    /// can follow.
    pub async fn seal(&self) -> Result<(), PostgresError> {
        if self.drain_sidecars().await.is_none() {
            return Err(PostgresError::State(
                "a transaction did not finish in time; `dujiang db sessions` shows it".to_owned(),
            ));
        }

        let session = self.new_session().await?;
        let deadline = Instant::now() + TERMINATION_TIMEOUT;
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

        session
            .commit_replicated(
                "replicate the fence",
                "UPDATE dujiang.probe SET written_at = now()",
            )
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
            if Instant::now() >= deadline {
                return Err(PostgresError::Timeout(
                    "terminate the application's sessions",
                ));
            }
            sleep(POLL).await;
        }

        // Creating one is no schema change, so it was possible until now.
        if session
            .exists("find a large object", "SELECT FROM pg_largeobject_metadata")
            .await?
        {
            return Err(PostgresError::State(
                "the database has large objects, which logical replication does not copy; store them as bytea".to_owned(),
            ));
        }

        Ok(())
    }

    /// Calls the `prepare` hook of a new unit in the open transaction of a maintenance session.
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
            "{}; SELECT {}({arguments}); RESET ROLE",
            self.as_application_sql(),
            require(hooks)?.prepare
        );
        session
            .rows_within(HOOK_TIMEOUT, "run the application's split hook", &call)
            .await
            .map(drop)
    }

    /// Calls the `cleanup` hook, each time in its own transaction, until it returns false.
    pub async fn clean_up_split(&self, hooks: Option<&SplitHooks>) -> Result<(), PostgresError> {
        let session = self.maintenance_session().await?;
        let call = format!(
            "BEGIN; {}; SELECT {}()",
            self.as_application_sql(),
            require(hooks)?.cleanup
        );

        loop {
            let started = Instant::now();
            let rows = session
                .rows_within(HOOK_TIMEOUT, "run the application's cleanup hook", &call)
                .await?;
            session
                .commit_replicated(
                    "commit the cleanup",
                    "SELECT pg_logical_emit_message(true, 'dujiang', '')",
                )
                .await?;
            if !rows.first().is_some_and(|row| flag(row, 0)) {
                return Ok(());
            }

            sleep(started.elapsed() * CLEANUP_PAUSE_FACTOR).await;
        }
    }
}

fn require(hooks: Option<&SplitHooks>) -> Result<&SplitHooks, PostgresError> {
    hooks.ok_or_else(|| PostgresError::State("the application declares no hooks.split".to_owned()))
}
