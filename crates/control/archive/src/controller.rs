//! The archive controller: starts passes and store backups when they are due, and publishes how old the last ones are.

use std::time::Duration;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::backup::archive::Period;
use dujiang_api::{ConditionStatus, Kind as _};
use dujiang_backup::Error;
use dujiang_control_core::Cluster;
use dujiang_control_core::archive::{
    Archive, ArchiveState, Gap, collections, repository_of, unavailable,
};
use dujiang_control_core::conditions;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, Settings};
use dujiang_control_core::error::ApiResult;
use dujiang_store::Txn;
use dujiang_types::Revision;
use jiff::{SignedDuration, Timestamp};
use uuid::Uuid;

use crate::backups::{self, BackupState};
use crate::status::{self, ARCHIVING, COMPLETE, DURABLE, LOCKED, days, has_passed};
use crate::{expiry, location, records};

/// The longest delay between retries. Retries are infrequent, because each failed attempt can leave locked objects in
/// the repository.
const BACKOFF_MAX: Duration = Duration::from_secs(900);
pub(crate) const SETTINGS: Settings = Settings::new("archive")
    .tolerating_unreadable()
    .backoff_max(BACKOFF_MAX);

/// The queue key for archiving records. Records, store backups and metrics have separate keys, so they fail
/// independently.
const RECORDS: &str = "records";
const BACKUPS: &str = "store-backups";
const METRICS: &str = "metrics";

/// How often the controller checks whether an archive pass or a store backup is due. The first check also waits this
/// long, which gives a new leader time for more urgent work.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

pub(crate) struct Archiver;

impl Controller for Archiver {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(METRICS);
            queue.add_after(RECORDS, POLL_INTERVAL);
            queue.add_after(BACKUPS, POLL_INTERVAL);
        } else if event.affects(&[BackupRepositorySpec::PLURAL]) {
            queue.add_all([RECORDS, BACKUPS]);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        let state = load_state(cluster).await?;

        // The status and the alerts report a missing repository.
        match key {
            METRICS => publish_metrics(cluster, &state).await?,
            _ if repository_of(cluster)?.is_none() => return Ok(Action::Done),
            RECORDS => Box::pin(archive_if_due(cluster, state)).await?,
            _ => {
                if BackupState::read(cluster).await?.is_due(cluster)? {
                    backups::run(cluster, &state).await?;
                }
            }
        }

        Ok(Action::RequeueAfter(POLL_INTERVAL))
    }
}

/// Reads the archive's state from the store, and creates the state if it is missing. This runs before every store
/// backup, so a restored store always contains the ID of its archive.
pub(crate) async fn load_state(cluster: &Cluster) -> ApiResult<ArchiveState> {
    if let Some(state) = ArchiveState::read(cluster).await? {
        return Ok(state);
    }

    let state = ArchiveState {
        id: format!("{:08x}", Uuid::new_v4().as_fields().0),
        created_at: cluster.now(),
        ..ArchiveState::default()
    };
    records::save(
        cluster,
        &state,
        Txn::new().check(ArchiveState::KEY, Revision(0)),
    )
    .await?;
    Ok(state)
}

fn is_due(cluster: &Cluster, state: &ArchiveState) -> ApiResult<bool> {
    let Some((archived_at, repository)) = state.archived_at.zip(repository_of(cluster)?) else {
        return Ok(true);
    };

    let interval = SignedDuration::from_secs(repository.spec.archive.interval_s.into());
    Ok(has_passed(interval, archived_at, cluster.now())
        || state.repository_revision != repository.metadata.revision
        || !conditions::is_met(&state.conditions, ARCHIVING))
}

async fn archive_if_due(cluster: &Cluster, mut state: ArchiveState) -> ApiResult<()> {
    if !is_due(cluster, &state)? {
        return Ok(());
    }

    let before = state.clone();
    let result = run_pass(cluster, &mut state).await;
    let (status, reason) = match &result {
        // A failed expiry loses nothing, and the next pass repeats the expiry.
        Ok(()) => match Box::pin(expire_if_due(cluster, &mut state)).await {
            Ok(()) => (
                ConditionStatus::True,
                "the last pass archived all finished records".to_owned(),
            ),
            Err(error) => (
                ConditionStatus::True,
                format!(
                    "the last pass archived all finished records, but expired records remain: {}",
                    error.0.detail
                ),
            ),
        },
        Err(error) => {
            // What was known about the repository may no longer hold.
            state.conditions.retain(|condition| {
                condition.kind == ARCHIVING || condition.status == ConditionStatus::False
            });
            (ConditionStatus::False, error.0.detail.clone())
        }
    };
    status::set(
        &mut state.conditions,
        ARCHIVING,
        (status, &reason),
        cluster.now(),
    );

    if state != before {
        records::save(cluster, &state, Txn::new()).await?;
    }
    result
}

async fn run_pass(cluster: &Cluster, state: &mut ArchiveState) -> ApiResult<()> {
    let now = cluster.now();
    let archive = Archive::open(cluster, state)?;
    let cutoff = now - days(archive.resource.spec.archive.retention_days);

    let durability = location::durability(cluster, &archive).await?;
    status::set(&mut state.conditions, DURABLE, durability, now);
    let lock = if archive
        .repository
        .has_object_lock()
        .await
        .map_err(unavailable)?
    {
        (
            ConditionStatus::True,
            "new objects are locked in compliance mode",
        )
    } else {
        (
            ConditionStatus::False,
            "anyone who can write to the repository can delete records; use a bucket with Object Lock",
        )
    };
    status::set(&mut state.conditions, LOCKED, lock, now);
    check_continuity(&archive, state, cutoff, now).await?;

    // A restore assigns new revisions to all entries.
    let restored_at = cluster
        .unguarded_snapshot()
        .restored
        .as_ref()
        .map(|restored| restored.at);
    if state.restored_at != restored_at {
        state.restored_at = restored_at;
        state.archived.clear();
    }

    // One collection's failure does not hold back the others.
    let mut result = Ok(());
    for collection in collections(cluster) {
        let outcome = Box::pin(records::pass(cluster, &archive, collection, state)).await;
        result = result.and(outcome);
    }
    result?;
    state.archived_at = Some(now);
    state.repository_revision = archive.resource.metadata.revision;

    Ok(())
}

async fn expire_if_due(cluster: &Cluster, state: &mut ArchiveState) -> ApiResult<()> {
    let now = cluster.now();
    if has_passed(EXPIRY_INTERVAL, state.expired_at, now) {
        let archive = Archive::open(cluster, state)?;
        let cutoff = now - days(archive.resource.spec.archive.retention_days);
        state.expired_before = cutoff.max(state.expired_before);
        let expiring = Period::day_of(cutoff).month();
        state.segment_counts.retain(|partition, _| {
            partition
                .split_once('/')
                .is_some_and(|(_, month)| month > expiring.as_str())
        });

        // Readers must learn of the expiry before anything is deleted.
        records::save(cluster, state, Txn::new()).await?;
        for collection in collections(cluster) {
            Box::pin(expiry::expire(&archive, collection, state, cutoff)).await?;
        }
        state.expired_at = now;
    }

    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Intact,
    Damaged,
    Missing,
}

async fn presence(archive: &Archive, segment: &str) -> ApiResult<Presence> {
    match archive.read(segment).await {
        Ok(Some(_)) => Ok(Presence::Intact),
        Ok(None) => Ok(Presence::Missing),
        Err(Error::Damaged(_)) => Ok(Presence::Damaged),
        Err(error) => Err(unavailable(error)),
    }
}

/// Detects a replaced or emptied repository, by checking that the segment (file of archived records) that was written
/// last is still there, and sets the condition `Complete`. If the segment is missing or damaged, all records that are
/// still in the store will be archived again.
async fn check_continuity(
    archive: &Archive,
    state: &mut ArchiveState,
    cutoff: Timestamp,
    now: Timestamp,
) -> ApiResult<()> {
    if let Some(segment) = state.last_segment.clone() {
        let presence = presence(archive, &segment).await?;
        if presence != Presence::Intact {
            tracing::error!(segment, ?presence, "archiving all stored records again");
            state.last_segment = None;
            state.segment_counts.clear();
            state.archived.clear();
        }
        if presence == Presence::Missing {
            state.gaps.push(Gap {
                segment,
                removed: state.removed.clone(),
            });
        }
    }

    let mut open = Vec::new();
    for gap in &state.gaps {
        let has_retained_records = gap.removed.values().any(|newest| *newest >= cutoff);
        if has_retained_records && presence(archive, &gap.segment).await? == Presence::Missing {
            open.push(gap.clone());
        }
    }
    state.gaps = open;

    let remedy = format!(
        "older records are missing; copy them from the previous repository to {}",
        location::describe(archive, "")
    );
    let outcome = if state.gaps.is_empty() {
        (
            ConditionStatus::True,
            "the last segment is present; older ones are checked when they are read",
        )
    } else {
        (ConditionStatus::False, remedy.as_str())
    };
    status::set(&mut state.conditions, COMPLETE, outcome, now);

    Ok(())
}

async fn publish_metrics(cluster: &Cluster, state: &ArchiveState) -> ApiResult<()> {
    let backup = BackupState::read(cluster).await?.last;
    let age = |at: Option<Timestamp>| {
        cluster
            .now()
            .duration_since(at.unwrap_or(state.created_at))
            .as_secs_f64()
    };

    for (name, help, value) in [
        (
            "archive_lag_seconds",
            "Time since all finished records were last archived",
            age(state.archived_at),
        ),
        (
            "archive_complete",
            "Whether the repository has the records that left the store",
            f64::from(state.gaps.is_empty()),
        ),
        (
            "store_backup_age_seconds",
            "Age of the newest store backup that passed its test restore",
            age(backup.map(|backup| backup.taken_at)),
        ),
    ] {
        cluster.metrics.set_gauge(
            name,
            help,
            vec![(vec![("name", "store".to_owned())], value)],
        );
    }

    Ok(())
}
