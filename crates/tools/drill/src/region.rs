//! The region loss scenario: loses unreplicated commits, recovers by forced promotion and measures the data loss.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dujiang_api::operation::{ForcePromote, Operation, OperationState, Params, SuspendSync};
use dujiang_api::platform::DataCenterSpec;
use dujiang_api::status::Status;
use dujiang_api::{DcId, RegionId, UnitId};
use dujiang_client::{Client, Method};
use dujiang_install::{DataDir, Failure};
use tokio::time::{Instant, sleep};

use crate::context::{DrillContext, RECOVERY_TIMEOUT, WAIT_TIMEOUT, cancelled_early};
use crate::environment::{Environment, not_found};
use crate::faults::{Freeze, is_local};
use crate::health::{ClientExt as _, Goal, connect};
use crate::journal::now_us;
use crate::losses::{Acknowledged, LossReport};
use crate::protocol::WorkloadRequest;
use crate::{outage, processes};

/// The lifetime of an approval request.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the data centers inside and outside `region`. Fails in production, or if etcd would lose its quorum.
pub(crate) async fn partition(
    context: &DrillContext<'_>,
    region: &RegionId,
) -> Result<(Vec<DcId>, Vec<DcId>), Failure> {
    if !is_local(&context.environment.data) {
        return Err(Failure::rejected(
            "this drill loses acknowledged writes, and runs only on the machine of `dujiang up`",
        )
        .hint("`dujiang drill dc-loss` works on any platform"));
    }

    let manifest = DataDir::open(&context.environment.data)?.manifest()?;
    if manifest.settings.production {
        return Err(Failure::rejected(
            "this drill loses acknowledged writes, and the platform is in production",
        )
        .hint("`dujiang drill dc-loss` loses none"));
    }

    let mut lost = Vec::new();
    let mut survivors = Vec::new();
    for dc in context
        .client
        .resources::<DataCenterSpec>()
        .list(None)
        .await?
    {
        if dc.spec.region == *region {
            &mut lost
        } else {
            &mut survivors
        }
        .extend(DcId::new(dc.metadata.name));
    }

    if lost.is_empty() {
        return Err(not_found(format_args!("region {region}")));
    }
    if survivors.is_empty() {
        return Err(Failure::usage(format!("{region} is the only region")));
    }

    let members = manifest.members();
    let total = members.len();
    let inside = members.keys().filter(|dc| lost.contains(dc)).count();
    if inside > 0 && 2 * inside >= total {
        return Err(Failure::rejected(format!(
            "etcd would lose its quorum: {inside} of {total} members are in {region}"
        ))
        .hint(
            "add a witness to the manifest; without one, recovery needs `dujiang store recover`",
        ));
    }

    Ok((lost, survivors))
}

pub(crate) async fn run(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    before: &Status,
    region: &RegionId,
    lag: Duration,
    approver: Option<&Path>,
) -> Result<(), Failure> {
    let data = &context.environment.data;
    let cancel = &context.options.cancel;
    let approver = approver.map(|file| connect(data, Some(file))).transpose()?;
    let (lost, survivors) = partition(context, region).await?;
    let affected: Vec<_> = before
        .units
        .keys()
        .filter(|name| lost.contains(&before.units[*name].unit.status.home))
        .collect();

    (context.progress)("stalling replication to the surviving data centers");
    let mut freezes = Vec::new();
    for (dc, unit) in survivors
        .iter()
        .flat_map(|dc| affected.iter().map(move |unit| (dc, unit)))
    {
        let freeze = processes::replica(data, dc, unit).and_then(Freeze::inject);
        freezes.push(
            freeze.map_err(|error| {
                Failure::because(format!("cannot freeze {unit} in {dc}"), &error)
            })?,
        );
    }
    let still_synchronous = |status: &Status| {
        let name = affected.iter().find(|name| {
            let set = status.units[**name].unit.status.desired_set();
            set.is_none_or(|set| set.members.iter().any(|dc| survivors.contains(dc)))
        })?;
        Some(format!("{name} still has a frozen replica in its sync set"))
    };
    let stalled = cancel
        .run_until_cancelled(context.wait_for(WAIT_TIMEOUT, still_synchronous))
        .await;
    context.tolerate(stalled.ok_or_else(cancelled_early)?);
    cancel
        .run_until_cancelled(sleep(lag))
        .await
        .ok_or_else(cancelled_early)?;
    let injected_at = context.power_off(operation, lost)?;
    drop(freezes);
    context.notify_workload(WorkloadRequest::AfterFault).await?;

    for name in &affected {
        context.report.losses.entry((*name).clone()).or_default();
    }
    let serving = cancel
        .run_until_cancelled(recover(context, &affected, &survivors, approver.as_ref()))
        .await;
    let serving = serving.and_then(|result| context.tolerate(result));
    context.report.serving_after_s = serving.map(|()| injected_at.elapsed().as_secs_f64());
    // Only writes from here on show that the survivors serve.
    context.fault.injected_us = now_us();
    (context.progress)("serving without the region");
    context.sleep_until(Instant::now() + context.duration).await;
    Ok(())
}

/// Waits until automatic failover is blocked, then forces the promotions and waits until all units serve.
async fn recover(
    context: &mut DrillContext<'_>,
    affected: &[&UnitId],
    survivors: &[DcId],
    approver: Option<&Client>,
) -> Result<(), Failure> {
    let not_blocked = |status: &Status| {
        let name = affected
            .iter()
            .find(|name| !status.units[**name].waiting.starts_with("nothing-lost"))?;
        Some(format!("{name}: {}", status.units[*name].waiting))
    };
    let status = context.wait_for(WAIT_TIMEOUT, not_blocked).await?;

    for &name in affected {
        let view = &status.units[name];
        let position = |dc| {
            view.replicas
                .get(dc)
                .filter(|replica| replica.reporting)?
                .report
                .as_ref()?
                .position
        };

        let candidate = survivors
            .iter()
            .filter_map(|dc| Some((position(dc)?, dc)))
            .max();
        let (_, to) =
            candidate.ok_or_else(|| Failure::failed(format!("no replica of {name} survived")))?;
        let promotion = submit_approved(
            context,
            &ForcePromote {
                unit: name.clone(),
                to: to.clone(),
            },
            approver,
        )
        .await?;

        let loss = context.report.losses.entry(name.clone()).or_default();
        loss.blocked_by.clone_from(&view.waiting);
        if let Some(data_loss) = promotion
            .status
            .approval
            .and_then(|approval| approval.data_loss)
        {
            loss.estimate = data_loss.lag;
            loss.unreported_ms = data_loss.unreported_ms;
        }
    }

    // A single data center has no standby to acknowledge commits.
    if survivors.len() == 1 {
        for name in status.units.keys() {
            submit_approved(context, &SuspendSync { unit: name.clone() }, approver).await?;
        }
    }

    let unmet = |status: &Status| {
        let blocked = status.units.iter().find(|(_, view)| {
            view.unit
                .status
                .desired_set()
                .is_none_or(|set| set.members.len() < usize::from(set.required_acks))
        });
        blocked
            .map(|(name, _)| format!("{name} is waiting for standbys"))
            .or_else(|| Goal::Serving.unmet(status))
    };

    context.wait_for(RECOVERY_TIMEOUT, unmet).await.map(drop)
}

/// Requests an operation and approves it as `approver`, or waits for another operator to.
async fn submit_approved(
    context: &mut DrillContext<'_>,
    params: &impl Params,
    approver: Option<&Client>,
) -> Result<Operation, Failure> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut operation = loop {
        match context.client.submit(params).await {
            // The request is rejected until the unit's previous operation has finished.
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => break result?,
        }
    };
    let name = operation.metadata.name.clone();

    if let Some(approver) = approver {
        operation = approver
            .request(Method::POST, &format!("/v1/operations/{name}/approve"))
            .json()
            .await?;
    }

    let deadline = Instant::now() + APPROVAL_TIMEOUT;
    while operation.status.state == OperationState::Awaiting && Instant::now() < deadline {
        (context.progress)(&format!(
            "another operator must approve: dujiang approve {name}"
        ));
        sleep(POLL_INTERVAL).await;
        operation = context.client.operation(&name).await?;
    }

    let state = operation.status.state;
    if state == OperationState::Awaiting || state.is_unsuccessful() {
        return Err(Failure::failed(format!(
            "{name} failed or was not approved"
        )));
    }

    context.report.approved_operations.push(name);
    Ok(operation)
}

/// Completes each unit's data loss from the loss manifests, and returns the idempotency keys they list.
pub(crate) async fn measure(context: &mut DrillContext<'_>) -> Result<BTreeSet<String>, Failure> {
    let units = outage::by_unit(&context.options.journal, &context.run, &context.fault)?;
    let report = &mut context.report;
    report.writes_without_region = Some(units.values().map(|unit| unit.acknowledged).sum());
    if report.writes_without_region == Some(0) && !context.options.cancel.is_cancelled() {
        report
            .failures
            .push("no write was acknowledged without the region".to_owned());
    }

    let mut keys = BTreeSet::new();
    for (name, view) in context.client.status().await?.units {
        let mut environment =
            Environment::fetch_for(&context.client, &context.environment.data, &name).await?;

        // The decoder is installed beside the drill's other hooks.
        environment.cli.clone_from(&context.environment.cli);

        let losses = LossReport::read(&context.client, &environment, &name, &[]).await?;
        if let Some(loss) = report.losses.get_mut(&name) {
            loss.home_after = Some(view.unit.status.home);
            loss.lost = losses.lost.len() as u64;
            loss.acknowledged = losses
                .lost
                .iter()
                .filter(|lost| lost.acknowledged == Acknowledged::Yes)
                .count() as u64;
            report.failures.extend(losses.unknown);
        }

        keys.extend(losses.lost.into_iter().filter_map(|lost| lost.record.key));
    }

    Ok(keys)
}
