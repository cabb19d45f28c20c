//! Admission and approval policy of the `drill` workflow. `dujiang-drill` runs its steps and submits its evidence.

use dujiang_access::Action;
use dujiang_api::datacenter::{DataCenter, DataCenterSpec};
use dujiang_api::operation::Operation;
use dujiang_api::operation::drill::{Drill, DrillTarget};
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, require_person,
};
use dujiang_workflow::{Progress, Step};

use super::cutover::APPROVAL_TTL;

/// The longest outage, in seconds, that a drill may request.
const SECONDS_MAX: u32 = 3_600;
/// The highest request rate that a drill may ask for, which is more than a drill's workload can send.
const RATE_MAX: u32 = 5_000;
const MOVES_MAX: u32 = 100;

pub(super) struct DrillWorkflow;

impl Workflow for DrillWorkflow {
    type Params = Drill;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[];
    const EXECUTION: Execution = Execution::Remote;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, _: &Drill) -> Vec<Lock> {
        // Concurrent drills would measure each other's faults.
        vec![Lock::exclusive("drill", "")]
    }

    async fn admit(ctx: &mut Context, caller: &Caller, params: &Drill) -> ApiResult<Admission> {
        require_person(caller)?;
        let limits = [
            ("moves", params.moves.unwrap_or(1), 1, MOVES_MAX),
            ("seconds", params.seconds, 0, SECONDS_MAX),
            ("rate", params.rate, 1, RATE_MAX),
        ];

        for (field, value, min, max) in limits {
            if !(min..=max).contains(&value) {
                return Err(ApiError::invalid(format!(
                    "params.{field}: {value} is not between {min} and {max}"
                )));
            }
        }

        match (params.kind, params.moves) {
            (DrillTarget::Unit, _) => drop(ctx.cluster.require::<UnitSpec>(&params.object).await?),
            (DrillTarget::DataCenter, None) => {
                drop(
                    ctx.cluster
                        .require::<DataCenterSpec>(&params.object)
                        .await?,
                );
            }
            (DrillTarget::Region, None) => check_region_loss(ctx, caller, params)?,
            (DrillTarget::DataCenter | DrillTarget::Region, Some(_)) => {
                return Err(ApiError::invalid("params.moves: only units can be moved"));
            }
        }

        if !caller.is_staff() {
            return Err(rejected(
                "only the platform's staff run drills, because one excludes all others".to_owned(),
            ));
        }

        let cache = ctx.cluster.unguarded_snapshot();
        let needs_approval = if params.moves.is_some() {
            cache.settings().approve_moves
        } else {
            cache.settings().production
        };
        Ok(
            Admission::harmless(params.to_string())
                .approval(needs_approval.then_some(APPROVAL_TTL)),
        )
    }

    async fn run(
        _: &mut Context,
        _: &Drill,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        Err(rejected("drills run outside the server"))
    }
}

/// Checks that a drill may power off a whole region.
///
/// If a unit depends on the region, the drill loses acknowledged writes. It is then refused in production, and needs an
/// attending operator with a certificate. In any case, etcd must keep its quorum without the region.
fn check_region_loss(ctx: &Context, caller: &Caller, params: &Drill) -> ApiResult<()> {
    let cache = ctx.cluster.unguarded_snapshot();
    let region = &params.object;
    let is_lossy = cache
        .units
        .values()
        .any(|unit| unit.depends_on_region(region));
    if is_lossy && cache.settings().production {
        return Err(rejected(
            "this drill loses acknowledged writes, and the platform is in production; `dujiang drill dc-loss` loses none",
        ));
    }
    if is_lossy && !(params.attended && caller.has_certificate()) {
        return Err(rejected(
            "this drill loses acknowledged writes; run `dujiang drill region-loss` with an operator certificate",
        ));
    }

    let is_inside = |dc: &DataCenter| dc.spec.region.as_str() == region;
    if !cache.datacenters.values().any(is_inside) {
        return Err(ApiError::not_found("Region", region));
    }

    let members = || {
        cache
            .hosts
            .iter()
            .filter(|(_, host)| host.spec.is_store_member())
    };
    let total = members().count();
    let remaining = members()
        .filter(|(name, host)| {
            ctx.cluster.is_reporting(name)
                && !cache.datacenters.get(&host.spec.dc).is_some_and(is_inside)
        })
        .count();
    if total > 0 && 2 * remaining <= total {
        return Err(rejected(format!(
            "etcd would lose its quorum: {remaining} of {total} members run outside {region}; \
             add a witness, or rehearse docs/runbooks/regions.md#regionloss"
        )));
    }

    Ok(())
}
