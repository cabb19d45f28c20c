//! Keeps a primary's database within its size limit, and stops its growth when the host's disk is full.
//!
//! PostgreSQL has no quota, so the agent measures the data directory and escalates. For example, with a limit of 1000 MiB,
//! whose margin is 100 MiB:
//!
//! 1. A check finds 1020 MiB. The database is restricted: it refuses new data, but can be read and emptied.
//! 2. The application gets around the triggers, for example with large objects. At 1120 MiB, every session that is writing
//!    is terminated, which removes the files that it has not committed.
//! 3. If the next check still finds more than 1120 MiB, the application may no longer log in. Autovacuum is suspended too,
//!    and the agent neither vacuums nor reindexes, because all three run the application's index expressions.
//!
//! Each step is undone by the first check that finds the database small enough again.

use std::sync::atomic::Ordering;

use dujiang_service::lock;
use dujiang_types::validation::join;

use super::read_only::end_notification_backlog;
use super::write_restriction::{self, Installed, Restriction, terminate};
use crate::configuration::settings::{ROLE_AGENT, ROLE_READ_ONLY};
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::space::{SpaceLimits, SpaceStatus, Usage};
use crate::sql::{ENABLE_AUDIT, Session};

/// SQL that limits how long a write restriction waits for the running transactions of a table, before it terminates
/// them.
const CONFIGURE_SESSION: &str = "SET lock_timeout = '200ms'";

impl Replica {
    /// The database's size, limits and write restriction, as of the last [`Self::enforce_space`]. Does no I/O. Without
    /// such a check, the default value shows no limit.
    pub fn space(&self) -> SpaceStatus {
        *lock(&self.space)
    }

    /// Forgets the result of the last check, because the replica is no longer the primary.
    pub fn forget_space(&self) {
        *lock(&self.space) = SpaceStatus::default();
    }

    /// Whether this primary may still refuse new data because of a write restriction that an earlier primary installed.
    /// The next successful [`Self::enforce_space`] lifts or confirms that restriction. Does no I/O.
    pub fn has_inherited_restriction(&self) -> bool {
        self.has_inherited_restriction.load(Ordering::Relaxed)
    }

    /// Records whether the database has a write restriction, before a new primary admits the application.
    ///
    /// Remains of a restriction count too: on a full disk, a primary can crash after it has added the triggers, and before
    /// it has stored the restriction's state.
    pub(crate) async fn detect_inherited_restriction(
        &self,
        session: &Session,
    ) -> Result<(), PostgresError> {
        // Without the lock, a concurrent check could remove the restriction between the next two statements.
        let _check = self.space_session.lock().await;
        let is_installed = write_restriction::read(session).await? != Installed::Nothing;
        self.has_inherited_restriction
            .store(is_installed, Ordering::Relaxed);

        Ok(())
    }

    /// Measures the database of a primary, and makes it refuse new data while it is at its size limit or the disk is
    /// full; otherwise lifts that restriction. If the database grows nevertheless, terminates the writing sessions, and
    /// finally forbids the application to log in.
    ///
    /// The caller repeats this after [`SpaceStatus::check_interval`], after an error, and whenever the limits change.
    pub async fn enforce_space(&self, limits: SpaceLimits) -> Result<SpaceStatus, PostgresError> {
        // Most promotions find nothing to do, and a new connection would compete with the requests that were held.
        if limits == SpaceLimits::default() {
            let shared = self.session().await?;
            if write_restriction::read(&shared).await? == Installed::Nothing {
                self.record_space(SpaceStatus::default());
                self.suspend_autovacuum(false).await?;
                return Ok(SpaceStatus::default());
            }
        }

        let mut slot = self.space_session.lock().await;
        let session = if let Some(session) = slot.take().filter(|session| !session.is_closed()) {
            session
        } else {
            let session = self.new_session().await?;
            session
                .rows("configure the session", CONFIGURE_SESSION)
                .await?;
            session
        };

        let status = match Box::pin(self.check_space(&session, limits)).await {
            Ok(status) => status,
            Err(error) => {
                // On a full disk every check can fail. A new session for each retry would cost a fork and a login.
                if error.sqlstate().is_some() {
                    *slot = Some(session);
                }
                return Err(error);
            }
        };

        self.record_space(status);
        if status.check_interval().is_some() {
            *slot = Some(session);
        }

        self.suspend_autovacuum(status.is_closed).await?;
        Ok(status)
    }

    /// Opens a session for `VACUUM` or `REINDEX`, which run the application's index expressions.
    ///
    /// # Errors
    /// If the database has outgrown its margin, because an expression could write more data at each attempt.
    pub(crate) async fn index_expression_session(&self) -> Result<Session, PostgresError> {
        let space = self.space();
        if space.is_over_margin
            && let Some(message) = space.restriction()
        {
            return Err(PostgresError::State(message));
        }

        let session = self.new_session().await?;
        session.rows("configure the session", ENABLE_AUDIT).await?;
        Ok(session)
    }

    /// Turns autovacuum off or on again. PostgreSQL still vacuums a database that approaches transaction ID wraparound.
    async fn suspend_autovacuum(&self, is_suspended: bool) -> Result<(), PostgresError> {
        let files = self.files.clone();
        let installation = self.settings.installation.clone();
        let is_changed = self
            .run_blocking(move |_| files.suspend_autovacuum(is_suspended, &installation))
            .await?;

        if is_changed {
            self.signal_reload()
                .inspect_err(|_| self.files.drift().needs_reload = true)?;
        }
        Ok(())
    }

    fn record_space(&self, status: SpaceStatus) {
        *lock(&self.space) = status;
        self.has_inherited_restriction
            .store(false, Ordering::Relaxed);
    }

    async fn check_space(
        &self,
        session: &Session,
        limits: SpaceLimits,
    ) -> Result<SpaceStatus, PostgresError> {
        let mut status = SpaceStatus {
            limits,
            ..SpaceStatus::default()
        };
        if limits != SpaceLimits::default() {
            let usage = self.measure_usage(session).await?;
            let used = self.counted_bytes(&usage);
            status.used_bytes = Some(used);

            // Temporary files get what the data leaves, so that one large sort does not stop all writes.
            let available = limits.allowed_bytes().saturating_sub(used) + limits.margin_bytes();
            let owners = usage.excess_temporary_owners(available);
            if !owners.is_empty() {
                terminate(session, &format!("pid IN ({})", join(owners))).await?;
            }
        }

        let installed = write_restriction::read(session).await?;
        if let Some(message) = status.restriction() {
            self.restrict(session, installed, &message, &mut status)
                .await?;
        } else if installed != Installed::Nothing {
            if installed != Installed::Remains || !self.space().needs_cleanup {
                tracing::info!(unit = %self.settings.unit, "the database accepts new data again");
                let lift = write_restriction::lift_sql() + &self.login_sql();
                session.rows("lift the write restriction", &lift).await?;
            }
            status.needs_cleanup = !write_restriction::drop_triggers(session).await?;
        }

        Ok(status)
    }

    /// Makes the database refuse new data with the error `message`. If the database has nevertheless outgrown its
    /// margin, terminates the writing sessions, and at the next such check forbids the application to log in. Records
    /// both steps in `status`.
    async fn restrict(
        &self,
        session: &Session,
        installed: Installed,
        message: &str,
        status: &mut SpaceStatus,
    ) -> Result<(), PostgresError> {
        let previous = self.space();
        let stored = match installed {
            Installed::Active(restriction) => Some(restriction),
            Installed::Nothing | Installed::Remains => None,
        };

        let is_same_cause = previous.limits == status.limits
            && previous.is_limit_reached() == status.is_limit_reached();
        if stored.is_none() || !is_same_cause {
            tracing::warn!(unit = %self.settings.unit, reason = message, "the database refuses new data");
            let refuse = write_restriction::refuse_sql(message);
            session.rows("restrict writes", &refuse).await?;
        }
        write_restriction::add_triggers(session).await?;

        // The statements that were running have grown the database until now. That growth does not count toward the margin.
        let mut used = status.used_bytes.unwrap_or_default();
        if stored.is_none() {
            used = self.counted_bytes(&self.measure_usage(session).await?);
        }

        let margin = status.limits.margin_bytes();
        let baseline_bytes = stored.map_or(used, |stored| stored.baseline_bytes.min(used));
        // A higher limit gives a closed database a new chance to be emptied.
        let ceiling = baseline_bytes.max(status.limits.allowed_bytes()) + margin;

        status.is_over_margin = used > ceiling;
        let was_closed = stored.is_some_and(|stored| stored.is_closed);
        status.is_closed = status.is_over_margin && (previous.is_over_margin || was_closed);

        // This comes first, because an open transaction that has altered the role would block the change of its login.
        if status.is_over_margin {
            terminate(session, "backend_xid IS NOT NULL").await?;
        }

        let restriction = Restriction {
            baseline_bytes,
            is_closed: status.is_closed,
        };
        if stored != Some(restriction) {
            let mut sql = write_restriction::store_sql(restriction);
            if status.is_closed != was_closed {
                sql += &self.login_sql();
            }
            session.rows("store the write restriction", &sql).await?;
        }

        if status.is_closed {
            let is_writer = format!("usename NOT IN ('{ROLE_AGENT}', '{ROLE_READ_ONLY}')");
            terminate(session, &is_writer).await?;
        }

        Ok(())
    }

    /// Measures the data directory. Queued notifications count only if the application retains them, because a reader
    /// could otherwise make the database refuse writes.
    async fn measure_usage(&self, session: &Session) -> Result<Usage, PostgresError> {
        let counts_notifications = end_notification_backlog(session).await?;
        let pgdata = self.pgdata();
        // Not `run_blocking`: a long measurement must not delay the replica's state file.
        let measure = tokio::task::spawn_blocking(move || {
            Usage::measure(&pgdata, counts_notifications).map_err(file_error("measure", &pgdata))
        });

        measure
            .await
            .map_err(|error| PostgresError::State(format!("the blocking task failed: {error}")))?
    }

    fn counted_bytes(&self, usage: &Usage) -> u64 {
        usage.counted_bytes(self.settings.tuning.wal_allowance_bytes())
    }
}
