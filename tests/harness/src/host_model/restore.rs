//! A model of backups, the WAL archive, and the restore and reconciliation of copies.
//!
//! WAL is archived only on request, so a workflow that does not request archiving loses commits.

use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::migration::Migration;
use dujiang_client::tasks::TaskError;
use dujiang_database::lineage::BackupSource;
use dujiang_database::reconciliation::{Peer, PeerRole, Reconciliation};
use dujiang_database::report::DatabaseCopy;
use dujiang_database::schema::checksum;
use dujiang_database::series::{BackupSet, BackupType, RecoveryTarget, Series};
use dujiang_types::shadow::principal_id;
use dujiang_types::{SlotRange, UnitId};

use super::content::Content;
use super::world::{Database, Snapshot, WorldState, require};

const NO_COPY: &str = "the copy does not exist";

impl Database {
    pub(super) fn read_series(&self) -> Series {
        Series {
            name: self.series.clone(),
            backups: self.backups.clone(),
            gaps: self.gaps.clone(),
            ..Series::default()
        }
    }
}

impl WorldState {
    /// Archives all WAL of a unit.
    pub fn archive(&mut self, id: &UnitId) -> Result<(), TaskError> {
        self.check_repository()?;

        let now = self.now();
        self.database(id).archived_until = Some(now);
        Ok(())
    }

    /// Takes a full backup of a unit.
    pub(super) fn back_up(&mut self, id: &UnitId) -> Result<BackupSet, TaskError> {
        self.commit(id);
        let now = self.now();
        self.archive(id)?;

        let backups = &mut self.database(id).backups;
        let backup = BackupSet {
            label: format!("{}F", backups.len()),
            kind: BackupType::Full,
            started_at: now,
            finished_at: now,
            bytes: 1,
            stored_bytes: 1,
            ..BackupSet::default()
        };

        backups.push(backup.clone());
        Ok(backup)
    }

    /// The databases that have a series in a unit's directory of the repository.
    pub(super) fn directory(&self, id: &UnitId) -> Vec<&Database> {
        let directory = principal_id(id.as_str());
        let all = self.retired.iter().chain(self.databases.values());
        all.filter(|database| database.directory == directory)
            .collect()
    }

    pub(super) fn find_source(&self, source: &BackupSource) -> Result<&Database, TaskError> {
        self.directory(&source.unit)
            .into_iter()
            .find(|database| database.series == source.series)
            .ok_or_else(|| "the series does not exist".into())
    }

    /// Restores a series into the copy `name` beside a unit.
    pub(super) fn restore(
        &mut self,
        id: &UnitId,
        name: &str,
        source: &BackupSource,
        target: &RecoveryTarget,
    ) -> Result<DatabaseCopy, TaskError> {
        self.check_disk()?;
        let database = self.find_source(source)?;
        require(
            major_version(&source.version).ok() == database.major_version,
            "the backup is of another major version",
        )?;

        let series = database.read_series();
        let backup = series.base_backup(target)?;
        let archived_until = database.archived_until.unwrap_or_default();
        let time = match target {
            RecoveryTarget::Latest => archived_until,
            RecoveryTarget::Time(time) => *time,
            RecoveryTarget::Backup(_) => backup.finished_at,
        };
        require(time <= archived_until, "the archive ends before the target")?;

        let last = database.wal.iter().rfind(|snapshot| snapshot.at <= time);
        let snapshot = last.ok_or("the archive has no such commit")?.clone();
        self.database(id).restored.insert(name.to_owned(), snapshot);

        Ok(DatabaseCopy {
            name: name.to_owned(),
            operation: None,
            backup: Some(backup.label.clone()),
            recovered_until: Some(time),
            timeline: 1,
            primary_epoch: None,
        })
    }

    /// The data of a unit's copy.
    pub(super) fn restored(&mut self, id: &UnitId, copy: &str) -> Result<&mut Snapshot, TaskError> {
        Ok(self.database(id).restored.get_mut(copy).ok_or(NO_COPY)?)
    }

    /// Reduces a copy to `slots`, and applies migrations to it.
    pub(super) fn prepare_copy(
        &mut self,
        id: &UnitId,
        copy: &str,
        slots: &[SlotRange],
        migrations: &[Migration],
    ) -> Result<(), TaskError> {
        let snapshot = self.restored(id, copy)?;
        snapshot.content.narrow(slots);
        for migration in migrations {
            snapshot
                .schema
                .applied
                .insert(migration.version, checksum(migration));
        }

        Ok(())
    }

    /// The peers of a reconciliation, except for any that an injected bug skips.
    fn peers<'a>(&'a self, request: &'a Reconciliation) -> impl Iterator<Item = &'a Peer> {
        let is_skipped = |peer: &Peer| self.bug.is_some_and(|bug| bug.skips(peer.role));
        request.peers.iter().filter(move |peer| !is_skipped(peer))
    }

    fn read_peer(&self, peer: &Peer, copy: &str) -> Result<&Content, TaskError> {
        let database = &self.databases[&peer.publisher.unit];
        let name = match peer.role {
            PeerRole::Restored => copy.to_owned(),
            PeerRole::Archived => format!("{copy}-archived"),
            PeerRole::Live | PeerRole::Replaced => {
                let fence = database.fence.as_ref();
                let is_closed = fence.is_some_and(|fence| fence.admitted.is_empty());
                return require(is_closed, "the peer's fence is open").map(|()| &database.content);
            }
        };

        Ok(&database.restored.get(&name).ok_or(NO_COPY)?.content)
    }

    /// Reconciles a restored copy. Replays into the copy the writes that other units have kept, and prevents the copy
    /// from reusing the identifiers and idempotency keys of the replaced database.
    pub(super) fn reconcile(
        &mut self,
        id: &UnitId,
        request: &Reconciliation,
    ) -> Result<(), TaskError> {
        let mut content = self.restored(id, &request.copy)?.content.clone();

        for peer in self.peers(request) {
            let other = self.read_peer(peer, &request.copy)?;
            if peer.role.is_kept() {
                let missing = content.missing(&request.slots, other).into_iter();
                content
                    .rows
                    .extend(missing.filter(|row| row.at >= request.to));
            } else if peer.slots == request.slots {
                content.supersede(other, request.to);
            }
        }

        self.restored(id, &request.copy)?.content = content;
        Ok(())
    }

    /// Fails if a write between a restored copy and another unit has its row in only one of the two databases.
    pub(super) fn check_copy(
        &mut self,
        id: &UnitId,
        request: &Reconciliation,
    ) -> Result<(), TaskError> {
        let content = self.restored(id, &request.copy)?.content.clone();

        for peer in self.peers(request).filter(|peer| peer.role.is_kept()) {
            let other = self.read_peer(peer, &request.copy)?;
            let agrees = content.missing(&request.slots, other).is_empty()
                && other.missing(&peer.slots, &content).is_empty();
            require(agrees, "the units disagree")?;
        }

        Ok(())
    }
}
