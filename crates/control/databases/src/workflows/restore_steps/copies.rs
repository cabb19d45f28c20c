//! The steps of a restore that work on the restored copies: restore, open, prepare, reconcile and check. None of these
//! steps changes a unit.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dujiang_api::host::HostSpec;
use dujiang_api::unit::Unit;
use dujiang_api::unit::migration::{Migration, MigrationSetSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::Context;
use dujiang_database::command::{Command, Publisher, WritableCopy};
use dujiang_database::lineage::BackupSource;
use dujiang_database::reconciliation::{Peer, PeerRole, Purpose, Reconciliation};
use dujiang_database::restore::{common_until, missing_migrations};
use dujiang_database::schema::checksum;
use dujiang_database::series::RecoveryTarget;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_types::{DcId, Secret, UnitId};
use dujiang_workflow::Progress;
use futures_util::future::join_all;
use jiff::Timestamp;

use super::attempt::{Attempt, Job, decode};
use super::precheck::Proposal;
use super::state::RestoreState;
use crate::agents;
use crate::applied::{self, Checksums};
use crate::{lineage, sources};

/// What a restore does about the migrations that the application has applied, and that a restored copy lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaterMigrations {
    Skip,
    Apply,
    /// Fails the restore. The running release may need such a migration, but the migration may also be the cause of the
    /// damage.
    Refuse,
}

impl Attempt<'_> {
    /// Restores each unit's backups into a copy beside a replica. For a unit without a primary, the plan may ask for a
    /// second copy at the end of the archive.
    pub(crate) async fn restore(&mut self) -> ApiResult<Progress> {
        let restore = &self.restore;
        let version = restore.masking.as_ref();
        let masking = version
            .map(|version| version.resolve(&self.ctx.cluster))
            .transpose()?;
        let command = |copy, source: &BackupSource, target| {
            let source = Box::new(source.clone());
            let operation = restore.operation.clone();
            match masking.clone().map(Box::new) {
                Some(masking) => Command::RestoreMasked {
                    copy,
                    source,
                    target,
                    operation,
                    masking,
                },
                None => Command::Restore {
                    copy,
                    source,
                    target,
                    operation,
                },
            }
        };

        let mut jobs = Vec::new();
        for (id, restored) in &restore.units {
            let own = command(restore.copy.clone(), &restored.source, restore.target());
            jobs.push(Job::on_copy(id, restored, own));
            if let Some(source) = &restored.archived {
                let latest = command(restore.archived_copy(), source, RecoveryTarget::Latest);
                jobs.push(Job::on_archived(id, restored, latest));
            }
        }
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };

        let mut outcomes = outcomes.into_iter();
        for restored in self.restore.units.values_mut() {
            restored.copy = Some(decode(outcomes.next().flatten())?);
            if restored.archived.is_some() && outcomes.next().flatten().is_none() {
                restored.archived = None;
            }
        }

        let until = self.restore.recovered_until();
        self.log("restored", format!("the copies are as of {until:.0}"));
        if let Some(masking) = &self.restore.masking {
            let generation = masking.generation;
            let reason = format!(
                "applied generation {generation} of the masking policy; messages, idempotency keys and large objects are left out"
            );
            self.log("masked", reason);
        }
        Ok(Progress::Done)
    }

    /// Starts a writable PostgreSQL server for each restored copy, and records the copy's address and applied
    /// migrations.
    pub(crate) async fn open(&mut self) -> ApiResult<Progress> {
        let restore = &self.restore;
        let mut jobs = Vec::new();
        for (id, restored) in &restore.units {
            let command = |copy| Command::OpenWritableCopy {
                copy,
                origin: restored.source.application.clone(),
            };
            jobs.push(Job::on_copy(id, restored, command(restore.copy.clone())));
            if restored.archived.is_some() {
                let archived = command(restore.archived_copy());
                jobs.push(Job::on_archived(id, restored, archived));
            }
        }
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };

        let mut outcomes = outcomes.into_iter();
        for restored in self.restore.units.values_mut() {
            let opened: WritableCopy = decode(outcomes.next().flatten())?;
            restored.address = Some(opened.address);
            restored.applied = opened.applied;

            if restored.archived.is_some() {
                let archived: Option<WritableCopy> = decode(outcomes.next().flatten())?;
                restored.archived_address = archived.map(|copy| copy.address);
            }
        }

        Ok(Progress::Done)
    }

    /// Returns, for each restored copy, the migrations that the application's units have applied and the copy lacks.
    fn later_migrations(&self) -> ApiResult<Vec<Vec<Migration>>> {
        let cluster = &self.ctx.cluster;
        let cache = cluster.unguarded_snapshot();
        let set = cache.get::<MigrationSetSpec>(self.restore.application.as_str());
        let known = set.map_or(&[][..], |set| set.spec.migrations.as_slice());

        // A unit from a split has no record until its next migration.
        let mut wanted = Checksums::new();
        for id in self.restore.all_units() {
            wanted.extend(applied::read(&cluster.cache.reader(), &self.unit(&id)?)?);
        }

        self.restore
            .units
            .values()
            .map(|restored| missing_migrations(&restored.applied, &wanted, known).map_err(rejected))
            .collect()
    }

    /// Gives each restored copy the slots of its unit. Also skips, applies or refuses the migrations that the
    /// application applied after the restore's target time.
    pub(crate) async fn prepare(&mut self, later: LaterMigrations) -> ApiResult<Progress> {
        let missing = if later == LaterMigrations::Skip {
            vec![Vec::new(); self.restore.units.len()]
        } else {
            self.later_migrations()?
        };

        let migrations = missing.iter().flatten();
        let versions: BTreeSet<i64> = migrations.map(|migration| migration.version).collect();
        if later == LaterMigrations::Refuse && !versions.is_empty() {
            return Err(rejected(format!(
                "the restored data lacks these migrations: {}; request the restore again with --keep-schema if one of them caused the damage, or with --migrate to apply them again",
                join(versions)
            )));
        }

        let mut jobs = Vec::new();
        for ((id, restored), migrations) in self.restore.units.iter().zip(&missing) {
            let command = Command::PrepareCopy {
                copy: self.restore.copy.clone(),
                migrations: migrations.clone(),
                is_new: self.restore.is_new(id, &restored.source),
            };
            jobs.push(Job::on_copy(id, restored, command));
        }
        if self.run_jobs(&jobs).await?.is_none() {
            return Ok(Progress::Waiting);
        }

        let now = self.ctx.cluster.now();
        for ((id, restored), migrations) in self.restore.units.iter_mut().zip(&missing) {
            for migration in migrations {
                restored
                    .applied
                    .insert(migration.version, checksum(migration));
            }

            if !migrations.is_empty() {
                let versions = join(migrations.iter().map(|migration| migration.version));
                let reason = format!(
                    "{}: applied migration {versions} again",
                    name_of(id.as_str())
                );
                self.operation.status.log("migrated", reason, now);
            }
        }

        Ok(Progress::Done)
    }

    /// Lists every database that the reconciliation reads: the restored copies, the sealed primaries, and the copies
    /// that stand in for lost primaries. Fails if a primary has changed since it was sealed.
    pub(super) fn peers(&self) -> ApiResult<Vec<Peer>> {
        let restore = &self.restore;
        let mut peers = Vec::new();

        for id in restore.all_units() {
            let unit = self.unit(&id)?;
            let restored = restore.units.get(&id);
            let peer = |role, dc: &DcId, address| Peer {
                publisher: Publisher {
                    unit: id.clone(),
                    dc: dc.clone(),
                    address,
                    replication_password: Secret::default(),
                    maintenance_password: Secret::default(),
                },
                slots: unit.spec.slots.clone(),
                role,
            };

            let is_read = restored.is_none() || restore.reads_replaced;
            let sealed = if is_read {
                restore.sealed.get(&id)
            } else {
                None
            };
            if let Some(epoch) = sealed {
                let address = if unit.status.epoch == *epoch {
                    self.primary_address(&unit)
                } else {
                    None
                };
                let address = address.ok_or_else(|| {
                    rejected(format!(
                        "the primary of {} has changed during the reconciliation; request the restore again",
                        unit.name()
                    ))
                })?;
                let role = restored.map_or(PeerRole::Live, |_| PeerRole::Replaced);
                peers.push(peer(role, &unit.status.home, address));
            }

            if let Some(restored) = restored {
                let dc = &restored.dc;
                if sealed.is_none()
                    && let Some(address) = restored.archived_address
                {
                    peers.push(peer(PeerRole::Archived, dc, address));
                }
                peers.extend(
                    restored
                        .address
                        .map(|address| peer(PeerRole::Restored, dc, address)),
                );
            }
        }

        Ok(peers)
    }

    fn primary_address(&self, unit: &Unit) -> Option<SocketAddr> {
        let placement = unit.status.placement.get(&unit.status.home)?;
        let cache = self.ctx.cluster.unguarded_snapshot();
        let host = cache.get::<HostSpec>(placement.host.as_str())?;

        Some(host.spec.socket(placement.port))
    }

    /// The last time at which the histories of the restored copies and of all other databases agree.
    fn agreed_until(&self) -> Timestamp {
        let restore = &self.restore;
        let mut to = restore.recovered_until();
        if restore.purpose == Purpose::InPlace
            && let Some(time) = restore.time
        {
            let known = lineage::of(&self.ctx.cluster.unguarded_snapshot(), &restore.application);
            to = to.min(common_until(&known, time));
        }

        to
    }

    /// Fails if the application's `precheck` hook refuses the restore. Hours may have passed since the plan, and only the
    /// copies tell the exact restored time.
    pub(crate) async fn precheck(&mut self) -> ApiResult<()> {
        let restore = &self.restore;
        if restore.closed_at.is_some() {
            return Ok(());
        }

        let proposal = Proposal {
            application: &restore.application,
            to: self.agreed_until(),
            restored: restore.units.keys().collect(),
            live: &restore.live,
            reads_replaced: restore.reads_replaced,
        };
        let notes = Box::pin(proposal.check(&self.ctx.cluster)).await?;
        for note in notes {
            self.log("warning", note);
        }

        Ok(())
    }

    fn reconciliation_jobs(
        &self,
        command: fn(Box<Reconciliation>) -> Command,
    ) -> ApiResult<Vec<Job>> {
        let restore = &self.restore;
        let all_peers = self.peers()?;

        let to = self.agreed_until();

        let mut jobs = Vec::new();
        for (id, restored) in &restore.units {
            let mut peers = all_peers.clone();
            peers.retain(|peer| peer.role != PeerRole::Restored || peer.publisher.unit != *id);

            let reconciliation = Reconciliation {
                copy: restore.copy.clone(),
                operation: restore.operation.clone(),
                to,
                slots: self.unit(id)?.spec.slots,
                purpose: restore.purpose,
                peers,
            };
            jobs.push(Job::on_copy(
                id,
                restored,
                command(Box::new(reconciliation)),
            ));
        }

        Ok(jobs)
    }

    /// Reconciles each restored copy with all other databases of the application, and stores each unit's report.
    pub(crate) async fn reconcile(&mut self) -> ApiResult<Progress> {
        let jobs = self.reconciliation_jobs(Command::Reconcile)?;
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };

        let now = self.ctx.cluster.now();
        let is_test = self.restore.purpose == Purpose::Test;
        for ((id, restored), outcome) in self.restore.units.iter_mut().zip(outcomes) {
            restored.report = decode(outcome)?;
            if !is_test {
                let reason = format!(
                    "{}: all later commits are lost unless replayed, and only tracked records are counted; {}",
                    name_of(id.as_str()),
                    restored.report
                );
                self.operation.status.log("reconciled", reason, now);
            }
        }

        Ok(Progress::Done)
    }

    /// Runs the application's check hooks on each restored copy, and records the number of unresolved discrepancies in
    /// each unit's report. A failed check fails the restore.
    pub(crate) async fn check(&mut self) -> ApiResult<Progress> {
        let jobs = self.reconciliation_jobs(Command::CheckCopy)?;
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };
        for (restored, outcome) in self.restore.units.values_mut().zip(outcomes) {
            restored.report.unresolved = decode(outcome)?;
        }

        let cache = self.ctx.cluster.unguarded_snapshot();
        let has_check = cache
            .applications
            .get(&self.restore.application)
            .and_then(|application| application.spec.hooks.as_ref())
            .is_some_and(|hooks| hooks.restore_check.is_some() || hooks.reconcile.is_some());
        let outcome = if has_check {
            "the application's check passed"
        } else {
            "the application has no check"
        };

        let until = self.restore.recovered_until();
        self.log("verified", format!("recovered until {until:.0}; {outcome}"));
        Ok(Progress::Done)
    }

    /// Records that a test restore has passed its checks, and deletes its restored copies. Failures to delete a copy
    /// are ignored.
    pub(crate) async fn discard(&mut self) -> Progress {
        self.restore.has_passed = true;
        delete_copies(
            &self.ctx.cluster,
            &locations(self.restore),
            &self.restore.copy,
        )
        .await;
        Progress::Done
    }
}

fn locations(restore: &RestoreState) -> Vec<(UnitId, DcId)> {
    let units = restore.units.iter();
    units
        .map(|(id, restored)| (id.clone(), restored.dc.clone()))
        .collect()
}

/// Deletes the named copy from these replicas, and ignores failures. A copy that remains on an unreachable host is
/// listed by `dujiang db copies`.
pub(crate) async fn delete_copies(cluster: &Cluster, replicas: &[(UnitId, DcId)], copy: &str) {
    let cache = cluster.unguarded_snapshot();
    let mut calls = Vec::new();
    for (id, dc) in replicas {
        if let Some(unit) = cache.units.get(id) {
            let command = Command::DeleteCopy {
                copy: copy.to_owned(),
                only_incomplete: false,
            };
            calls.push(Box::pin(agents::try_call::<()>(cluster, unit, dc, command)));
        }
    }

    join_all(calls).await;
}

/// Deletes the extra copies that were restored to the end of the WAL archive so that the reconciliation could read them
/// in place of lost primaries. Failures are ignored.
pub(super) async fn delete_archived(cluster: &Cluster, restore: &RestoreState) {
    let mut replicas = locations(restore);
    replicas.retain(|(id, _)| restore.units[id].archived.is_some());
    delete_copies(cluster, &replicas, &restore.archived_copy()).await;
}

/// Deletes all copies of a restore that failed or was cancelled. Also requests a verification of each repository from
/// which no copy could be restored.
pub(crate) async fn undo_restore(ctx: &mut Context, restore: &RestoreState) {
    delete_copies(&ctx.cluster, &locations(restore), &restore.copy).await;
    delete_archived(&ctx.cluster, restore).await;

    // A test restore verifies the repository even if the application's check has failed.
    let is_failed_test = restore.purpose == Purpose::Test && !restore.has_passed;
    let verifications = restore
        .units
        .values()
        .filter(|restored| is_failed_test || restored.copy.is_none())
        .map(|restored| {
            Box::pin(sources::request_verification(
                &ctx.cluster,
                &restored.source,
            ))
        });
    join_all(verifications).await;
}
