//! The `finalize-platform` workflow: gives up the rollback of an upgrade, and migrates the records to the new format.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::operation::upgrade::FinalizePlatform;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, PLATFORM_UPGRADE, Workflow,
};
use dujiang_types::version::PlatformVersion;
use dujiang_workflow::{Progress, Step};

use super::record;

#[derive(Debug, Clone, Copy)]
pub(super) enum FinalizeStep {
    Commit,
    Migrate,
}

pub(super) struct FinalizeWorkflow;

impl Workflow for FinalizeWorkflow {
    type Params = FinalizePlatform;
    type Step = FinalizeStep;
    type State = ();

    const STEPS: &'static [Step<FinalizeStep>] = &[
        Step::new(FinalizeStep::Commit, "commit").timeout_s(60),
        Step::new(FinalizeStep::Migrate, "migrate")
            .timeout_s(3600)
            .point_of_no_return(),
    ];
    // The format is raised in the transaction that has checked the hosts.
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::PlatformUpgrade);

    fn locks(_: &ResourceCache, _: &FinalizePlatform) -> Vec<Lock> {
        vec![Lock::exclusive(PLATFORM_UPGRADE, "")]
    }

    fn overrides(_: &FinalizePlatform, holder: &Operation) -> bool {
        record::is_check(holder)
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        FinalizePlatform { version }: &FinalizePlatform,
    ) -> ApiResult<Admission> {
        let platform = record::read(&ctx.cluster).await?.value;
        if platform.target.as_ref() != Some(version) || platform.upgraded_at.is_none() {
            return Err(rejected(
                "no upgrade to this version is complete; see `dujiang platform status`",
            ));
        }
        record::check_servers(&ctx.cluster, version)?;

        Ok(Admission::new(format!(
            "finalize the upgrade of Dujiang to {version}; it can then not return to {}",
            platform.current
        )))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        FinalizePlatform { version }: &FinalizePlatform,
        step: FinalizeStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut platform = record::read(&ctx.cluster).await?;
        match step {
            FinalizeStep::Commit => {
                platform.value = PlatformVersion::of(ctx.cluster.versioned.build());
                ctx.txn = record::write(&platform)?;
            }
            FinalizeStep::Migrate => {
                if ctx.cluster.versioned.migrate().await? > 0 {
                    return Ok(Progress::Waiting);
                }

                let outcome = format!(
                    "{version} is final, and all records have format {}",
                    platform.value.format
                );
                operation
                    .status
                    .log("finalized", outcome, ctx.cluster.now());
            }
        }

        Ok(Progress::Done)
    }
}
