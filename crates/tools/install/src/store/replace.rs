//! The workflow that replaces a stopped platform's control store, journaled in the data directory.
//!
//! The old store is untouched until the new one is complete. After an interruption, the next `up` or `store`
//! command rolls the workflow back or, past the point of no return, finishes it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dujiang_api::operation::{Operation, OperationSpec, OperationState, RestoreStore};
use dujiang_api::status::Restored;
use dujiang_api::{DcId, Revision, UnitId};
use dujiang_failover::restore::{self, RestorePlan};
use dujiang_service::files;
use dujiang_store::backup::BackupEntry;
use dujiang_store::{Backup, RedbStore};
use dujiang_workflow::{Driver, Progress, Step};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::etcd;
use crate::data_dir::{DataDir, Lock, MEMBERS_FILE, REDB_FILE};
use crate::failure::Failure;
use crate::manifest::Manifest;
use crate::os_user::current_user;
use crate::processes;

/// A recovery request that awaits approval.
pub(super) const RECOVERY_FILE: &str = "run/store-recover.json";
const JOURNAL_FILE: &str = "run/store-replace.json";
const STAGING_DIR: &str = "run/restore";

#[derive(Clone, Copy)]
enum Action {
    Stage,
    Retire,
    Install,
}

const STEPS: &[Step<Action>] = &[
    Step::new(Action::Stage, "stage"),
    Step::new(Action::Retire, "retire").point_of_no_return(),
    Step::new(Action::Install, "install"),
];

/// The result of a restore or recovery.
#[derive(Debug, Serialize, Deserialize)]
pub struct Replacement {
    /// Name of the operation that records it in the new store.
    pub operation: String,
    /// Number of records in the new store.
    pub entries: usize,
    /// The new store's first revision.
    pub revision: Revision,
    /// Where the old store's files were moved.
    pub replaced: Vec<PathBuf>,
}

/// The part of the journal that is fixed before the first step.
#[derive(Serialize, Deserialize)]
struct Job {
    result: Replacement,
    /// The old store's files, in the order of `result.replaced`.
    old: Vec<PathBuf>,
    /// The new etcd members; empty for redb.
    members: BTreeMap<DcId, IpAddr>,
    /// Whether the new cluster has all members that the manifest defines.
    complete: bool,
}

/// Replaces the store with a backup, and gives a recovered etcd cluster all its members again.
pub async fn restore(
    data: &DataDir,
    backup: &Backup,
    excluded: BTreeSet<UnitId>,
) -> Result<Replacement, Failure> {
    let _lock = lock_stopped(data)?;
    resume(data).await?;

    let mut manifest = data.manifest()?;
    manifest.member_names = manifest.all_member_names();
    if backup.header.platform != manifest.platform.as_str() {
        let source = &backup.header.platform;
        let target = &manifest.platform;
        return Err(Failure::usage(format!(
            "the backup is of platform {source}, not {target}"
        )));
    }

    run(
        data,
        &manifest,
        &backup.entries,
        restore_plan(backup, excluded),
    )
    .await
}

fn restore_plan(backup: &Backup, excluded_units: BTreeSet<UnitId>) -> RestorePlan {
    let at = Timestamp::now();
    let taken_at = backup.header.taken_at;
    let revision = backup.header.revision;
    let spec = OperationSpec::new(&RestoreStore { taken_at, revision }).by(&current_user());
    let name = format!("restore-store-{}", at.as_millisecond());
    let operation = dujiang_workflow::request(
        &name,
        spec,
        &format!("restore of revision {revision}"),
        None,
        at,
    );

    let restored = Restored {
        at,
        taken_at,
        revision,
        requested_by: current_user(),
        approved_by: None,
        lag: BTreeMap::new(),
    };

    RestorePlan {
        restored,
        operation,
        excluded_units,
    }
}

/// Locks the directory. Fails if any of the platform's processes is running.
pub(super) fn lock_stopped(data: &DataDir) -> Result<Lock, Failure> {
    let lock = data
        .lock()?
        .ok()
        .filter(|_| processes::list(data.path(), None).is_empty());
    lock.ok_or_else(|| {
        Failure::rejected("the platform is running").hint("stop it with `dujiang down` first")
    })
}

pub(super) async fn run(
    data: &DataDir,
    manifest: &Manifest,
    records: &[BackupEntry],
    mut plan: RestorePlan,
) -> Result<Replacement, Failure> {
    let mut driver = Replacer::new(data, manifest, records, &plan)?;
    dujiang_workflow::drive(STEPS, &mut driver, &mut plan.operation).await?;
    Ok(driver.job.result)
}

/// Settles an interrupted replacement, and returns its result if it was completed. The caller holds the lock.
pub(crate) async fn resume(data: &DataDir) -> Result<Option<Replacement>, Failure> {
    let Some((mut operation, job)) = data.read::<(Operation, Job)>(JOURNAL_FILE)? else {
        return Ok(None);
    };

    if !operation
        .status
        .step
        .as_ref()
        .is_some_and(|step| step.irreversible)
    {
        operation.status.abort = Some("the command was interrupted".to_owned());
    }

    let mut driver = Replacer {
        data: data.clone(),
        job,
        entries: None,
    };
    dujiang_workflow::drive(STEPS, &mut driver, &mut operation).await?;
    Ok((operation.status.state == OperationState::Succeeded).then_some(driver.job.result))
}

struct Replacer {
    data: DataDir,
    job: Job,
    /// The new store's records, which are not journaled.
    entries: Option<Vec<(String, Bytes)>>,
}

impl Replacer {
    fn new(
        data: &DataDir,
        manifest: &Manifest,
        records: &[BackupEntry],
        plan: &RestorePlan,
    ) -> Result<Self, Failure> {
        let entries = restore::entries(records, plan).map_err(|error| {
            Failure::because("cannot restore the records", &error).hint("nothing was changed")
        })?;
        let mut old: Vec<PathBuf> = data
            .etcd_members()
            .iter()
            .map(|dc| data.etcd_dir(dc))
            .collect();
        old.extend(Some(data.join(REDB_FILE)).filter(|file| file.exists()));

        let Restored { at, revision, .. } = plan.restored;
        let result = Replacement {
            operation: plan.operation.name().to_owned(),
            entries: entries.len(),
            revision: restore::first_revision(revision, at),
            replaced: old
                .iter()
                .map(|path| path.with_extension(format!("replaced-{}", at.as_millisecond())))
                .collect(),
        };

        let complete = manifest.member_names == manifest.all_member_names();
        let job = Job {
            result,
            old,
            members: manifest.members(),
            complete,
        };

        Ok(Self {
            data: data.clone(),
            job,
            entries: Some(entries),
        })
    }

    fn remove_staging(&self) -> Result<(), Failure> {
        let staging = self.data.join(STAGING_DIR);
        files::remove_dir(&staging).map_err(Failure::file("remove", &staging))
    }
}

impl Driver for Replacer {
    type Step = Action;
    type Error = Failure;

    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn run(&mut self, step: &Step<Action>, _: &mut Operation) -> Result<Progress, Failure> {
        let data = &self.data;
        let Job {
            result,
            old,
            members,
            complete,
        } = &self.job;
        let staging = data.join(STAGING_DIR);
        let staged_redb = staging.join("store.redb");

        match step.id {
            Action::Stage => {
                let entries = self
                    .entries
                    .as_ref()
                    .ok_or_else(|| Failure::failed("the restore was interrupted"))?;
                self.remove_staging()?;
                files::create_private_dir(&staging).map_err(Failure::file("create", &staging))?;

                if members.is_empty() {
                    let created =
                        RedbStore::create_with(&staged_redb, result.revision, entries.clone())
                            .await;
                    created.map_err(Failure::file("create", &staged_redb))?;
                } else {
                    etcd::create_cluster(data, &staging, members, result.revision, entries).await?;
                }

                files::sync_dir(&staging).map_err(Failure::file("sync", &staging))?;
            }
            Action::Retire => {
                old.iter()
                    .zip(&result.replaced)
                    .try_for_each(|(from, to)| rename_once(from, to))?;
            }
            Action::Install => {
                if members.is_empty() {
                    rename_once(&staged_redb, &data.join(REDB_FILE))?;
                }

                members.keys().try_for_each(|dc| {
                    rename_once(&staging.join(dc.as_str()), &data.etcd_dir(dc))
                })?;
                if *complete {
                    data.remove(MEMBERS_FILE)?;
                } else {
                    data.write(MEMBERS_FILE, &members.keys().collect::<Vec<_>>())?;
                }

                data.remove(RECOVERY_FILE)?;
                self.remove_staging()?;
            }
        }

        Ok(Progress::Done)
    }

    async fn undo(&mut self, _: &Step<Action>, _: &mut Operation) -> Result<(), Failure> {
        self.remove_staging()
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        if operation.status.state.is_finished() {
            return self.data.remove(JOURNAL_FILE);
        }
        self.data.write(JOURNAL_FILE, &(&*operation, &self.job))
    }
}

/// Renames durably. Succeeds without a change if an earlier attempt has already done so.
fn rename_once(from: &Path, to: &Path) -> Result<(), Failure> {
    let parent = files::parent(to);
    std::fs::create_dir_all(parent)
        .and_then(|()| {
            if to.exists() && !from.exists() {
                Ok(())
            } else {
                std::fs::rename(from, to)
            }
        })
        .and_then(|()| files::sync_dir(parent))
        .map_err(Failure::file("move", from))
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use dujiang_store::backup::Snapshot;

    use super::*;
    use crate::data_dir::MANIFEST_FILE;

    /// Creates a stopped platform whose store is a placeholder.
    pub(in crate::store) fn platform(etcd: bool) -> (tempfile::TempDir, DataDir) {
        let (dir, path) = crate::data_dir::tests::scratch();
        let data = DataDir::prepare(&path).unwrap();
        fs::write(data.join(MANIFEST_FILE), crate::manifest::tests::example()).unwrap();

        let manifest = data.manifest().unwrap();
        if etcd {
            dujiang_pki::KeyStore::create(&path, &manifest.platform, manifest.identities).unwrap();
            manifest
                .data_centers
                .keys()
                .try_for_each(|dc| fs::create_dir_all(data.etcd_dir(dc)))
                .unwrap();
        } else {
            fs::create_dir(data.join("control")).unwrap();
            fs::write(data.join(REDB_FILE), "old").unwrap();
        }

        (dir, data)
    }

    pub(in crate::store) fn empty_backup() -> Backup {
        Backup::new(
            Snapshot {
                revision: Revision(9),
                entries: Vec::new(),
            },
            "two-regions",
            "1",
            Timestamp::now(),
        )
    }

    fn replacer(data: &DataDir) -> (Replacer, Operation) {
        let plan = restore_plan(&empty_backup(), BTreeSet::new());
        (
            Replacer::new(data, &data.manifest().unwrap(), &[], &plan).unwrap(),
            plan.operation,
        )
    }

    fn assert_settled(Replacer { data, job, .. }: &Replacer, replaced: bool) {
        assert_eq!(fs::read(data.join(REDB_FILE)).unwrap() != b"old", replaced);
        assert_eq!(
            fs::read(&job.result.replaced[0]).ok(),
            replaced.then(|| b"old".to_vec())
        );
        assert!(!data.join(STAGING_DIR).exists() && !data.join(JOURNAL_FILE).exists());
    }

    #[tokio::test]
    async fn every_step_can_fail_and_repeat() {
        let mut dirs = Vec::new();
        let setup = async || {
            let (dir, data) = platform(false);
            dirs.push(dir);
            replacer(&data)
        };
        let verify = async |driver: Replacer, operation: Operation| {
            assert_settled(&driver, operation.status.state == OperationState::Succeeded);
        };
        dujiang_workflow::testing::check_every_step(STEPS, setup, verify).await;
    }

    #[tokio::test]
    async fn resume_rolls_back_or_finishes_from_journal() {
        for past_point_of_no_return in [false, true] {
            let (_dir, data) = platform(false);
            let (mut driver, mut operation) = replacer(&data);

            // A file in place of the staging directory fails both that step and its undo.
            let obstacle = data.join(if past_point_of_no_return {
                MEMBERS_FILE
            } else {
                STAGING_DIR
            });
            if past_point_of_no_return {
                fs::create_dir(&obstacle)
            } else {
                fs::write(&obstacle, "")
            }
            .unwrap();
            dujiang_workflow::drive(STEPS, &mut driver, &mut operation)
                .await
                .unwrap_err();
            assert!(data.join(JOURNAL_FILE).exists());

            fs::remove_dir(&obstacle)
                .or_else(|_| fs::remove_file(&obstacle))
                .unwrap();
            assert_eq!(
                resume(&data).await.unwrap().is_some(),
                past_point_of_no_return
            );
            assert_settled(&driver, past_point_of_no_return);
        }
    }
}
