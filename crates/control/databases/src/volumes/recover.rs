//! The `recover-files` workflow: [replaces the object store](store_recovery), and restores every volume and bucket into the
//! new store. A damaged backup stops only its own restore.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use dujiang_access::Action;
use dujiang_api::Object;
use dujiang_api::operation::{Operation, RecoverFiles};
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase, BucketSpec};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_assignment::volume_task::VolumeAction;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_hosts::store_recovery;
use dujiang_workflow::{Progress, Step};

use super::restore::switch;
use super::task::{self, COPY_TIMEOUT_S, Outcome, Sources};

/// The number of restores that run at the same time, all on one host.
const CONCURRENT_MAX: usize = 4;
/// The operation's log keeps only its latest event beyond this number.
const EVENTS_MAX: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(crate) enum RecoverStep {
    ReplaceStore,
    Volumes,
    Buckets,
    Report,
}

/// Why a restore has failed, by the key of its resource.
type Failures = BTreeMap<String, String>;

pub(crate) struct RecoverFilesWorkflow;

impl Workflow for RecoverFilesWorkflow {
    type Params = RecoverFiles;
    type Step = RecoverStep;
    type State = Failures;

    const STEPS: &'static [Step<RecoverStep>] = &[
        Step::new(RecoverStep::ReplaceStore, "replace-store").point_of_no_return(),
        Step::new(RecoverStep::Volumes, "restore-volume").timeout_s(COPY_TIMEOUT_S),
        Step::new(RecoverStep::Buckets, "restore-bucket").timeout_s(COPY_TIMEOUT_S),
        Step::new(RecoverStep::Report, "report"),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = None;

    async fn admit(_: &mut Context, _: &Caller, _: &RecoverFiles) -> ApiResult<Admission> {
        Err(rejected("run `dujiang platform recover --restore-files`"))
    }

    async fn run(
        ctx: &mut Context,
        params: &RecoverFiles,
        step: RecoverStep,
        operation: &mut Operation,
        failures: &mut Failures,
    ) -> ApiResult<Progress> {
        match step {
            RecoverStep::ReplaceStore => {
                ctx.txn
                    .save(&store_recovery::without(&ctx.cluster, &params.hosts)?)?;
                Ok(Progress::Done)
            }
            RecoverStep::Volumes => {
                restore_all::<ReplicatedVolumeSpec>(ctx, operation, failures).await
            }
            RecoverStep::Buckets => restore_all::<BucketSpec>(ctx, operation, failures).await,
            RecoverStep::Report => {
                if !failures.is_empty() {
                    let causes = Vec::from_iter(failures.values().map(String::as_str)).join("; ");
                    operation.status.fail("failed", causes, ctx.cluster.now());
                }
                Ok(Progress::Done)
            }
        }
    }
}

async fn restore_all<K: BucketBacked>(
    ctx: &mut Context,
    operation: &mut Operation,
    failures: &mut Failures,
) -> ApiResult<Progress> {
    let store = ctx.cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
    let cache = ctx.cluster.unguarded_snapshot();
    let is_due =
        |files: &&Object<K>| files.status.is_lost(&store) && !failures.contains_key(&files.key());
    let due: Vec<_> = cache
        .list::<K>()
        .filter(is_due)
        .take(CONCURRENT_MAX)
        .collect();
    if due.is_empty() {
        return Ok(Progress::Done);
    }

    for cached in due {
        let mut files = ctx.cluster.require::<K>(cached.id()).await?;
        if !files.status.is_lost(&store) {
            continue;
        }

        let (event, reason) = match advance(ctx, operation, &mut files, &store).await {
            Ok(None) => continue,
            Ok(Some(event)) => {
                ctx.txn.save(&files)?;
                (event, store_recovery::outcome(&files))
            }
            Err(error) if error.0.status < 500 => {
                let (noun, name, cause) = (K::FIELD, files.path(), error.0.detail);
                let reason = format!("the {noun} of {name} is not restored: {cause}");
                failures.insert(files.key(), reason.clone());
                ("warning", reason)
            }
            Err(error) => return Err(error),
        };

        // A waiting step commits its writes only together with a change of the operation.
        operation.status.events.truncate(EVENTS_MAX);
        operation.status.log(event, reason, ctx.cluster.now());
    }
    Ok(Progress::Waiting)
}

/// Takes the next step in restoring `files`. Returns the name of the event if `files` has changed.
async fn advance<K: BucketBacked>(
    ctx: &Context,
    operation: &Operation,
    files: &mut Object<K>,
    store: &Object<ObjectStoreSpec>,
) -> ApiResult<Option<&'static str>> {
    // A bucket's name has room for only a part of the second UID.
    let copy = format!("{}-{:.8}", files.metadata.uid, operation.metadata.uid);
    let Some(backup) = files.status.last_own_backup().cloned() else {
        switch(files, copy, store);
        files.status.phase = BucketPhase::Pending;
        return Ok(Some("restored"));
    };

    if let Entry::Vacant(entry) = files.status.inactive_copies.entry(copy.clone()) {
        entry.insert(BucketPhase::Pending);
        return Ok(Some("restoring"));
    }

    let (action, sources) = (VolumeAction::Restore(backup), Sources::default());
    match task::poll_for::<K, Option<u64>>(&ctx.cluster, operation, files, &copy, action, sources)
        .await?
    {
        Outcome::Running => Ok(None),
        Outcome::Done(_) => {
            switch(files, copy, store);
            Ok(Some("restored"))
        }
    }
}
