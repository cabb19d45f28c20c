//! The loss of a region on which a unit depends: loses unreplicated commits, recovers by forced promotion and measures the data loss.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::operation::{
    ForcePromote, Operation, OperationSpec, OperationState, PARENT_LABEL, RecoverUnits,
};
use dujiang_api::status::Status;
use dujiang_api::unit::FailureDomain;
use dujiang_client::Client;
use dujiang_hooks::environment::{Environment, not_found};
use dujiang_hooks::journal::now_us;
use dujiang_hooks::losses::{Acknowledged, LossReport};
use dujiang_hooks::protocol::WorkloadRequest;
use dujiang_local::processes;
use dujiang_pki::Identity;
use dujiang_types::{DcId, Failure, HostId, RegionId, UnitId};
use tokio::time::{Instant, sleep};

use crate::context::{DrillContext, RECOVERY_TIMEOUT, WAIT_TIMEOUT, cancelled_early};
use crate::faults::{Freeze, is_local};
use crate::health::{ClientExt as _, Goal};
use crate::{injector, outage};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns first the data centers inside `region`, and then all others.
pub(crate) async fn members(
    client: &Client,
    region: &RegionId,
) -> Result<(Vec<DcId>, Vec<DcId>), Failure> {
    let mut lost = Vec::new();
    let mut survivors = Vec::new();
    for dc in client.resources::<DataCenterSpec>().list(None).await? {
        if dc.spec.region == *region {
            &mut lost
        } else {
            &mut survivors
        }
        .extend(DcId::new(dc.metadata.name));
    }

    Ok((lost, survivors))
}

/// Splits the platform's data centers for a region loss drill: returns first the ones inside `region`, which will be
/// lost, and then the survivors. Fails if the region has no data center, or is the only region.
pub(crate) async fn partition(
    client: &Client,
    region: &RegionId,
) -> Result<(Vec<DcId>, Vec<DcId>), Failure> {
    let (lost, survivors) = members(client, region).await?;
    if lost.is_empty() {
        return Err(not_found(format_args!("region {region}")));
    }
    if survivors.is_empty() {
        return Err(Failure::usage(format!("{region} is the only region")));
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
    let cancel = &context.options.cancel;
    let approver = approver
        .map(|file| connect_as(&context.client, file))
        .transpose()?;
    let (lost, survivors) = partition(&context.client, region).await?;
    let hosts: BTreeSet<HostId> = before
        .hosts
        .iter()
        .filter(|(_, host)| lost.contains(&host.dc))
        .map(|(name, _)| name.clone())
        .collect();
    let affected: Vec<_> = before
        .units
        .keys()
        .filter(|name| lost.contains(&before.units[*name].unit.status.home))
        .collect();

    let freezes = if is_local(&context.environment.data) {
        // Stall only units whose failure domain is a data center. For any other unit, frozen remote replicas would
        // block commits instead of losing them.
        let mut stalled = affected.clone();
        stalled
            .retain(|name| before.units[*name].unit.failure_domain() == FailureDomain::DataCenter);

        stall_replication(context, &stalled, &survivors, lag).await?
    } else {
        Vec::new()
    };
    let injected_at = injector::power_off(context, operation, region.as_str(), lost).await?;
    drop(freezes);
    context.notify_workload(WorkloadRequest::AfterFault).await?;

    for name in affected {
        context.report.losses.entry(name.clone()).or_default();
    }
    let serving = cancel
        .run_until_cancelled(Box::pin(recover(context, hosts, approver.as_ref())))
        .await;
    let serving = serving.and_then(|result| context.tolerate(result));
    if serving.is_some() {
        (context.progress)("waiting for the application to accept the loss");
        context.notify_workload(WorkloadRequest::AfterLoss).await?;
    }
    context.report.serving_after_s = serving.map(|()| injected_at.elapsed().as_secs_f64());

    // Only writes from here on show that the survivors serve.
    context.fault.injected_us = now_us();
    (context.progress)("serving without the region");
    context.sleep_until(Instant::now() + context.duration).await;

    injector::withdraw(context, operation).await
}

fn connect_as(client: &Client, certificate: &Path) -> Result<Client, Failure> {
    let identity = Identity::from_file(certificate).map_err(Failure::file("read", certificate))?;
    Ok(Client::new(&client.endpoints(), &identity)?)
}

/// Freezes the replicas of `units` in the surviving data centers. Waits until these replicas have left their sync sets,
/// and then for `lag`, so that they miss the commits of that period.
async fn stall_replication(
    context: &mut DrillContext<'_>,
    units: &[&UnitId],
    survivors: &[DcId],
    lag: Duration,
) -> Result<Vec<Freeze>, Failure> {
    (context.progress)("stalling replication to the surviving data centers");
    let mut freezes = Vec::new();
    for dc in survivors {
        for unit in units {
            // The agent would restart a frozen postmaster, and the replica would catch up. A frozen WAL receiver stalls it too.
            let replica = processes::replica(&context.environment.data, dc, unit);
            let freeze = replica.and_then(|mut replica| {
                replica.retain(|process| process.kind != processes::Kind::Postmaster);
                Freeze::inject(replica)
            });
            freezes.push(freeze.map_err(|error| {
                Failure::because(format!("cannot freeze {unit} in {dc}"), &error)
            })?);
        }
    }

    let still_synchronous = |status: &Status| {
        let name = units.iter().find(|name| {
            let set = status.units[**name].unit.status.desired_set();
            set.is_none_or(|set| set.members.iter().any(|dc| survivors.contains(dc)))
        })?;
        Some(format!("{name} still has a frozen replica in its sync set"))
    };

    let cancel = &context.options.cancel;
    let stalled = cancel
        .run_until_cancelled(context.wait_for(WAIT_TIMEOUT, still_synchronous))
        .await;
    context.tolerate(stalled.ok_or_else(cancelled_early)?);
    cancel
        .run_until_cancelled(sleep(lag))
        .await
        .ok_or_else(cancelled_early)?;

    Ok(freezes)
}

/// Waits until every automatic failover has happened or is blocked, and then recovers the units by forced promotion, as
/// the runbook does.
async fn recover(
    context: &mut DrillContext<'_>,
    hosts: BTreeSet<HostId>,
    approver: Option<&Client>,
) -> Result<(), Failure> {
    let undecided = |status: &Status| {
        let mut reporting = status.hosts.iter().filter(|(_, host)| host.reporting);
        if let Some((name, _)) = reporting.find(|(name, _)| hosts.contains(*name)) {
            return Some(format!("{name} is still reporting"));
        }

        let (name, view) = status.units.iter().find(|(_, view)| {
            !view.is_home_reporting() && !view.waiting.starts_with("nothing-lost")
        })?;
        Some(format!("{name}: {}", view.waiting))
    };
    let blocked = context.wait_for(WAIT_TIMEOUT, undecided).await?;
    let parent = run_approved(
        context,
        &RecoverUnits {
            hosts,
            services: [].into(),
            restore_files: false,
        },
        approver,
    )
    .await?;

    for child in context
        .client
        .resources::<OperationSpec>()
        .list(None)
        .await?
    {
        if child.metadata.labels.get(PARENT_LABEL) != Some(&parent)
            || child.status.state.is_unsuccessful()
        {
            continue;
        }

        if let Some(ForcePromote { unit, .. }) = child.spec.parse()
            && let Some(view) = blocked.units.get(&unit)
            && let Some(estimate) = child
                .status
                .approval
                .and_then(|approval| approval.data_loss)
        {
            let loss = context.report.losses.entry(unit).or_default();
            loss.blocked_by.clone_from(&view.waiting);
            loss.at_risk_since = estimate.since;
            loss.estimate = estimate.lag;
            loss.unreported_ms = estimate.unreported_ms;
        }
        context.report.approved_operations.push(child.metadata.name);
    }

    context
        .wait_for(RECOVERY_TIMEOUT, |status| Goal::Serving.unmet(status))
        .await
        .map(drop)
}

/// Requests the operation that recovers the units, and returns its name when it has succeeded. The request is approved
/// as `approver`, or else the drill waits for another operator's approval.
async fn run_approved(
    context: &DrillContext<'_>,
    params: &RecoverUnits,
    approver: Option<&Client>,
) -> Result<String, Failure> {
    let mut operation = context.client.submit(params).await?;
    let name = operation.metadata.name.clone();
    if let Some(approver) = approver {
        operation = approver.operation_action(&name, "approve").json().await?;
    }

    // No timeout is needed here: the server ends an operation that is not approved or completed in time.
    while !operation.status.state.is_finished() {
        if operation.status.state == OperationState::Awaiting {
            (context.progress)(&format!(
                "another operator must approve: dujiang approve {name}"
            ));
        }
        sleep(POLL_INTERVAL).await;
        operation = context.client.operation(&name).await?;
    }

    if operation.status.state.is_unsuccessful() {
        return Err(Failure::failed(format!(
            "{name} failed or was not approved"
        )));
    }
    Ok(name)
}

/// Counts the writes that were acknowledged between the forced promotions and the lost region's return, and stores the
/// count in the report. If there were none, and the drill was not cancelled, records a failure, because the survivors
/// did not serve.
pub(crate) fn count_writes(context: &mut DrillContext<'_>) -> Result<(), Failure> {
    let units = outage::by_unit(&context.options.journal, &context.run, &context.fault)?;
    let report = &mut context.report;
    report.writes_without_region = Some(units.values().map(|unit| unit.acknowledged).sum());
    if report.writes_without_region == Some(0) && !context.options.cancel.is_cancelled() {
        report
            .failures
            .push("no write was acknowledged without the region".to_owned());
    }

    Ok(())
}

/// Stores each unit's actual data loss from the loss manifests in the report. Returns the idempotency keys of the lost
/// writes. The call can be repeated after an error.
pub(crate) async fn measure_losses(
    context: &mut DrillContext<'_>,
) -> Result<BTreeSet<String>, Failure> {
    let report = &mut context.report;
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
            report
                .failures
                .retain(|known| !losses.unknown.contains(known));
            report.failures.extend(losses.unknown);
        }

        keys.extend(losses.lost.into_iter().filter_map(|lost| lost.record.key));
    }

    Ok(keys)
}
