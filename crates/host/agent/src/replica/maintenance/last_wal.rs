//! Archives the last WAL of a primary when its host shuts down, and leaves a note if that fails.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::Phase;
use dujiang_local::data_dir::UNARCHIVED_WAL_FILE;
use dujiang_postgres::PostgresError;
use dujiang_postgres::backup::{Archiver, Repository};
use dujiang_service::files;
use tokio::time::timeout;

use super::state::Maintenance;

/// The time allowed for archiving a primary's last WAL at shutdown. Together with the fast shutdown, this fits into the
/// time that the agent allows a replica to stop.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);

impl Maintenance {
    /// Archives the WAL that is left after PostgreSQL has shut down, if the replica is in its unit's home data center.
    /// A failure is noted in a file in the replica's directory. Call this method after [`Self::close`].
    pub(crate) async fn archive_last_wal(&self) {
        let Some(spec) = self.repository_of_home() else {
            return;
        };

        // The note is written first, so that it also exists if the agent is killed.
        self.note_unarchived_wal("the agent was stopped before it had archived the WAL");

        let archiver = Archiver::new(Repository::new(self.replica.clone(), spec));
        let outcome = timeout(ARCHIVE_TIMEOUT, Box::pin(archiver.archive_after_shutdown())).await;
        match outcome.unwrap_or(Err(PostgresError::Timeout("archive the last WAL"))) {
            Ok(()) => self.forget_unarchived_wal(),
            Err(error) => {
                let cause = error.chain();
                tracing::error!(unit = %self.name(), error = cause, "cannot archive the last WAL; the backups may lack the last commits");
                self.note_unarchived_wal(&cause);
            }
        }
    }

    /// Removes the file in which an earlier shutdown noted that WAL was not archived. Once the unit runs again, its
    /// primary archives that WAL.
    pub(crate) fn forget_unarchived_wal(&self) {
        if let Err(error) = files::remove_file(&self.note_path()) {
            tracing::warn!(unit = %self.name(), %error, "cannot update the note about unarchived WAL");
        }
    }

    fn note_unarchived_wal(&self, cause: &str) {
        if let Err(error) =
            files::write_atomically(&self.note_path(), cause.as_bytes(), files::MODE_PUBLIC)
        {
            tracing::warn!(unit = %self.name(), %error, "cannot update the note about unarchived WAL");
        }
    }

    fn note_path(&self) -> PathBuf {
        self.replica.settings().dir.join(UNARCHIVED_WAL_FILE)
    }

    /// The backup repository to which this replica archives its last WAL. `None` if the replica is not in the unit's
    /// home data center, the unit is still initializing, or the repository is unknown. The unit's record need not be
    /// current, because the control plane may have stopped first.
    fn repository_of_home(&self) -> Option<BackupRepositorySpec> {
        let resources = self.resources.borrow();
        let unit = resources.unit_on(self.name(), &self.host())?;
        if !unit.status.is_home(&self.host()) || unit.status.phase == Phase::Initializing {
            return None;
        }

        let repository = resources.repositories.get(unit.spec.repository())?;
        Some(repository.spec.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;
    use std::sync::Arc;

    use dujiang_postgres::Replica;
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;
    use crate::assignment::ResourceCache;
    use crate::fixtures;

    #[tokio::test]
    async fn only_the_home_notes_that_it_could_not_archive() {
        for (home, is_noted) in [("a", true), ("b", false)] {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
            let mut unit = fixtures::unit("u", "app", "a", &["a", "b"], &[]);
            unit.status.phase = Phase::Serving;
            unit.status.home = home.parse().unwrap();
            let settings = fixtures::replica_settings(dir.path(), &unit);

            let mut cache = ResourceCache::from_resources(vec![], vec![], vec![], vec![unit]);
            let repository = fixtures::resource("default", json!({"path": dir.path()}));
            Arc::make_mut(&mut cache.assignment)
                .repositories
                .insert("default".parse().unwrap(), Arc::new(repository));

            // The replica has no data, so archiving fails.
            let replica = Arc::new(Box::pin(Replica::open(settings)).await.unwrap());
            let maintenance = Maintenance::new(replica, watch::channel(cache).1);
            Box::pin(maintenance.archive_last_wal()).await;
            let note = fs::read_to_string(maintenance.note_path()).unwrap_or_default();
            assert_eq!(note.contains("pg_controldata failed"), is_noted, "{note}");

            maintenance.forget_unarchived_wal();
            assert!(!maintenance.note_path().exists());
        }
    }
}
