//! Scenarios that automatic failover must handle: the loss of a data center or a region, and the crash of a primary.

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::Operation;
use dujiang_api::status::Status;
use dujiang_hooks::protocol::WorkloadRequest;
use dujiang_types::{DcId, Failure, UnitId};
use tokio::time::Instant;

use crate::context::{DrillContext, WAIT_TIMEOUT};
use crate::health::{ClientExt as _, Goal};
use crate::injector;
use crate::outage::{self, UnitOutage};

/// The recovery time objectives against which a drill measures an outage, in milliseconds, for each kind of fault.
struct Objectives {
    dc_loss: f64,
    /// The recovery time objective in milliseconds if the lost data center ran the control plane's leader. It is
    /// longer, because the leader's successor counts leases from the last heartbeat.
    leader_loss: f64,
    primary_crash: f64,
}

impl Objectives {
    fn of(profile: TimingProfile) -> Self {
        match profile {
            TimingProfile::Fast => Self {
                dc_loss: 5_000.0,
                leader_loss: 6_000.0,
                primary_crash: 2_000.0,
            },
            // On a shared machine, the promotion is slower too.
            TimingProfile::Patient => Self {
                dc_loss: 20_000.0,
                leader_loss: 21_000.0,
                primary_crash: 10_000.0,
            },
        }
    }
}

/// Powers off the data centers `lost`, which are the data center or the region `name`.
pub(crate) async fn power_loss(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    before: &Status,
    name: &str,
    lost: Vec<DcId>,
) -> Result<(), Failure> {
    let objectives = Objectives::of(context.report.timing);
    context.report.limit_ms = Some(if lost.iter().any(|dc| before.leader == dc.as_str()) {
        objectives.leader_loss
    } else {
        objectives.dc_loss
    });
    context.fault.dcs.clone_from(&lost);

    let injected_at = injector::power_off(context, operation, name, lost.clone()).await?;
    await_failover(context, operation, before, injected_at, |unit| {
        lost.contains(&before.units[unit].unit.status.home)
    })
    .await
}

pub(crate) async fn primary_crash(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    before: &Status,
    unit: &UnitId,
) -> Result<(), Failure> {
    let home = &before.units[unit].unit.status.home;
    context.report.subject = format!("{} in {home}", context.report.subject);
    injector::kill_primary(context, operation, unit, home).await?;

    context.report.killed = 1;
    context.report.limit_ms = Some(Objectives::of(context.report.timing).primary_crash);
    await_failover(context, operation, before, Instant::now(), |name| {
        name == unit
    })
    .await
}

async fn await_failover(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    before: &Status,
    injected_at: Instant,
    is_affected: impl Fn(&UnitId) -> bool,
) -> Result<(), Failure> {
    context.notify_workload(WorkloadRequest::AfterFault).await?;
    for (name, view) in before
        .units
        .iter()
        .filter(|(name, _)| context.environment.units.contains_key(*name))
    {
        let home_before = Some(view.unit.status.home.clone());
        context.report.units.insert(
            name.clone(),
            UnitOutage {
                affected: is_affected(name),
                home_before,
                ..UnitOutage::default()
            },
        );
    }

    // Units appear to serve until the control plane detects the fault, so wait for a new epoch too.
    let unmet = |now: &Status| {
        let epoch =
            |status: &Status, name| status.units.get(name).map(|view| view.unit.status.epoch);
        let stale = before
            .units
            .keys()
            .find(|name| is_affected(name) && epoch(now, *name) <= epoch(before, *name));
        stale
            .map(|name| format!("{name} has not failed over yet"))
            .or_else(|| Goal::Serving.unmet(now))
    };

    let serving = context
        .options
        .cancel
        .run_until_cancelled(context.wait_for(WAIT_TIMEOUT, unmet))
        .await;
    if serving
        .and_then(|result| context.tolerate(result))
        .is_some()
    {
        let seconds = injected_at.elapsed().as_secs_f64();
        context.report.serving_after_s = Some(seconds);
        context.event(
            operation,
            "served",
            &format!("all units served after {seconds:.1} s"),
        );
    }

    context.sleep_until(injected_at + context.duration).await;
    Ok(())
}

/// Computes each unit's outage from the workload's journal, and stores it in the report.
pub(crate) async fn measure(context: &mut DrillContext<'_>) -> Result<(), Failure> {
    let mut measured = outage::by_unit(&context.options.journal, &context.run, &context.fault)?;
    let after = context.client.status().await.ok();
    for (name, unit) in &mut context.report.units {
        let home_after = after
            .as_ref()
            .and_then(|after| Some(after.units.get(name)?.unit.status.home.clone()));
        let outage = measured.remove(name).unwrap_or_else(|| {
            context
                .report
                .failures
                .push(format!("the workload sent no request to {name}"));
            UnitOutage::default()
        });
        *unit = UnitOutage {
            affected: unit.affected,
            home_before: unit.home_before.take(),
            home_after,
            ..outage
        };
    }

    Ok(())
}
