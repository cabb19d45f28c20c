//! The steps of a rollout that concern its canary: starting the canary, probing it, and sending it customers while its
//! results are analyzed.
//!
//! These steps write only the `Rollout` resource. The application controller acts on the `Rollout`, and reports in the
//! application's status.

use std::time::Duration;

use axum::http::header;
use dujiang_api::application::Application;
use dujiang_api::application::canary::{Canary, CanaryTraffic, Cohort, HEADER_PREVIEW};
use dujiang_api::application::instances::{InstanceTemplate, UPDATED};
use dujiang_api::application::process::RELEASE;
use dujiang_api::application::route::ANY_HOST;
use dujiang_api::operation::Operation;
use dujiang_api::unit::Phase;
use dujiang_api::{Condition, ConditionStatus};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Context, wait};
use dujiang_control_core::shares::Activity;
use dujiang_control_core::telemetry_filter::restrict_query;
use dujiang_control_core::{Cluster, admission, conditions, proxy};
use dujiang_pki::anonymous_http_client;
use dujiang_release::analysis::{Baseline, Decision, Observation, StepAnalysis};
use dujiang_release::operation::RolloutProgress;
use dujiang_release::pipeline::CanaryStep;
use dujiang_release::rollout::{Rollout, RolloutSpec};
use dujiang_types::error::chain;
use dujiang_types::rule::Verdict;
use dujiang_types::scope::name_of;
use dujiang_workflow::Progress;
use jiff::{SignedDuration, Timestamp};

use super::plan::{Mode, Plan, Records};

/// How often a canary's results are evaluated. Gateways report once a second.
const ANALYSIS_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long failures of a new application's instances are tolerated in its first rollout. A new application may crash
/// until its migrations are applied, and restarts with a backoff.
const FIRST_START_GRACE: SignedDuration = SignedDuration::from_secs(15);

/// Returns the condition that says how far the application's instances have been updated. `None` if the status does not
/// describe the current spec yet.
pub(super) fn condition(application: &Application) -> Option<&Condition> {
    if application.status.observed_generation != application.metadata.generation {
        return None;
    }
    conditions::find(&application.status.conditions, UPDATED)
}

pub(super) fn failure(application: &Application) -> Option<String> {
    condition(application)
        .filter(|condition| condition.status == ConditionStatus::False)
        .map(|condition| condition.reason.clone())
}

/// Whether every data center that has a reporting host runs only the instances of the application's current spec, and
/// all of them are ready.
pub(super) fn is_updated(application: &Application) -> bool {
    condition(application).is_some_and(|condition| {
        condition.status == ConditionStatus::True || condition.reason.starts_with("no host in")
    })
}

/// Whether every gateway that is alive routes by the current table.
pub(super) fn has_current_routes(cluster: &Cluster) -> bool {
    let version = cluster.routing_version();
    let observed = cluster.observed();
    observed.gateways.values().all(|gateway| {
        gateway.report.table >= version
            || cluster.age_ms(gateway.at) > cluster.timing().gateway_alive_ms()
    })
}

/// The application's canary, if the operation with this UID asked for it.
pub(super) fn canary_of<'a>(
    application: &'a Application,
    operation_uid: &str,
) -> Option<&'a Canary> {
    let canary = application.status.canary.as_ref();
    canary.filter(|canary| canary.operation_uid == operation_uid)
}

/// Returns the `Rollout` resource that this rollout operation has created, and the canary that the application runs for
/// it. Fails if either is missing or belongs to another operation.
pub(super) fn running<'a>(
    records: &'a Records,
    operation: &Operation,
) -> ApiResult<(&'a Rollout, &'a Canary)> {
    let uid = &operation.metadata.uid;
    let rollout = records
        .rollout
        .as_ref()
        .filter(|rollout| rollout.spec.operation_uid == *uid);
    rollout
        .zip(canary_of(records.application()?, uid))
        .ok_or_else(|| rejected("the canary was removed"))
}

/// Adds a change of the canary's traffic to the step's transaction.
pub(super) fn route(ctx: &mut Context, rollout: &Rollout, traffic: CanaryTraffic) -> ApiResult<()> {
    let mut rollout = rollout.clone();
    rollout.spec.traffic = traffic;
    rollout.metadata.generation += 1;

    Ok(ctx.txn.save(&rollout)?)
}

/// Adds the deletion of the `Rollout` to the step's transaction, which ends the canary. Unless the canary was promoted,
/// its instances stop once no gateway uses them.
pub(super) fn remove(ctx: &mut Context, rollout: &Rollout) {
    ctx.txn = std::mem::take(&mut ctx.txn)
        .check(rollout.key(), rollout.metadata.revision)
        .delete(rollout.key());
}

/// Returns the traffic rule that sends a canary only preview requests, which carry the operation's UID in a header.
fn preview(operation: &Operation) -> CanaryTraffic {
    let cohort = Cohort {
        header: Some(HEADER_PREVIEW.to_owned()),
        claim: None,
        values: vec![operation.metadata.uid.clone()],
    };
    CanaryTraffic {
        cohorts: vec![cohort],
        ..CanaryTraffic::default()
    }
}

/// Adds the creation of the `Rollout` to the step's transaction, which asks the application controller to start the
/// canary. With `is_held`, the instances wait for the release command.
pub(super) async fn request(
    ctx: &mut Context,
    records: &Records,
    is_held: bool,
    operation: &mut Operation,
) -> ApiResult<()> {
    let application = records.application()?;
    let spec = RolloutSpec {
        operation: operation.name().to_owned(),
        operation_uid: operation.metadata.uid.clone(),
        template: Plan::new(&ctx.cluster, records).await?.spec.template(),
        traffic: preview(operation),
        is_held,
    };
    let is_singleton = spec.template.singleton;
    let has_release_command = spec.template.processes.contains_key(RELEASE);
    let rollout = admission::new_object(application.name(), spec).in_scope(application.scope());

    let when = if has_release_command && is_held {
        " after its release command"
    } else {
        ""
    };
    let reason = if is_singleton {
        format!("{} starts as a singleton{when}", records.release.name())
    } else {
        format!(
            "{} starts in all data centers{when}",
            records.release.name()
        )
    };
    operation.status.log("starting", reason, ctx.cluster.now());
    Ok(ctx.txn.save(&rollout)?)
}

/// Whether the release `template` runs instead of the application's web process, because both are singletons.
pub(super) fn replaces_singleton(application: &Application, template: &InstanceTemplate) -> bool {
    application.spec.is_singleton() && template.singleton
}

/// Measures a singleton that the release will replace, if the stage analyzes releases. Returns `Done` once the release
/// may go on. The release waits meanwhile as a held canary, which makes the gateways count the responses.
pub(super) async fn measure_baseline(
    ctx: &mut Context,
    records: &Records,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let application = records.application()?;
    let is_analyzed = records.stage.steps.iter().any(CanaryStep::has_customers);

    let Some(baseline) = &mut progress.baseline else {
        if progress.is_first || !is_analyzed || progress.command_host.is_some() {
            return Ok(Progress::Done);
        }
        if !replaces_singleton(
            application,
            &Plan::new(cluster, records).await?.spec.template(),
        ) {
            return Ok(Progress::Done);
        }

        if canary_of(application, &operation.metadata.uid).is_some() {
            let baseline = Baseline {
                started_at: cluster.now(),
                ..Baseline::default()
            };
            let (rollout, _) = running(records, operation)?;
            route(
                ctx,
                rollout,
                traffic(records, 0, baseline.window(), operation),
            )?;
            progress.baseline = Some(baseline);
        } else if records.rollout.is_none() {
            request(ctx, records, true, operation).await?;
        }
        return Ok(Progress::Waiting);
    };
    if baseline.is_complete {
        return Ok(Progress::Done);
    }

    let (_, canary) = running(records, operation)?;
    let seen = observe(cluster, records, canary.revision, baseline.window()).await?;
    baseline.record(&records.stage.analysis, seen, cluster.now());
    ctx.retry_after = Some(ANALYSIS_INTERVAL);

    let reason = "measuring the singleton before its replacement";
    Ok(wait(operation, reason, cluster.now()))
}

/// Starts the release's instances as a canary beside the stable ones, and returns `Done` once all are ready. With
/// `is_first`, there is no stable version, and the step only waits for the application's own instances. Fails if the
/// instances fail.
pub(super) async fn start(
    ctx: &mut Context,
    records: &Records,
    is_first: bool,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let application = records.application()?;
    let canary = canary_of(application, &operation.metadata.uid);
    if canary.is_none() && !is_first {
        // If a `Rollout` exists, wait: the controller starts its canary, or removes the `Rollout` of a finished
        // operation.
        if records.rollout.is_none() {
            request(ctx, records, false, operation).await?;
        }
        return Ok(Progress::Waiting);
    }

    let is_late = operation
        .status
        .step
        .as_ref()
        .is_some_and(|step| step.since + FIRST_START_GRACE < ctx.cluster.now());
    if let Some(reason) = failure(application)
        && (!is_first || is_late)
    {
        return Err(rejected(reason));
    }
    let is_initializing = ctx.cluster.unguarded_snapshot().units.values().any(|unit| {
        unit.spec.application == records.stage.application
            && unit.status.phase == Phase::Initializing
    });
    let is_ready = canary.map_or_else(|| is_updated(application), |canary| canary.is_ready);
    if is_ready && !is_initializing {
        return Ok(Progress::Done);
    }

    let pending =
        condition(application).filter(|condition| condition.status == ConditionStatus::Unknown);
    Ok(wait(
        operation,
        pending.map_or("", |condition| &condition.reason),
        ctx.cluster.now(),
    ))
}

/// Smoke-tests a release by requesting the stage's `verify` paths from its new instances, through a gateway. Fails on
/// any status other than 2xx, and waits if the gateway is not ready or not reachable.
pub(super) async fn probe(
    cluster: &Cluster,
    records: &Records,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let spec = &records.application()?.spec;
    let paths = &records.stage.verify;
    let cache = cluster.unguarded_snapshot();
    if !paths.is_empty() {
        if !spec.has_hostname() {
            return Err(rejected(format!(
                "{} has no hostname at which to verify it",
                records.stage.application
            )));
        }

        let host = cluster
            .hosts_nearest_first()
            .into_iter()
            .find(|host| spec.data_centers.contains(&host.spec.dc));
        let gateway = host.and_then(|host| {
            Some(
                host.spec
                    .gateway_url(&cache.datacenters.get(&host.spec.dc)?.spec.gateway),
            )
        });

        // A gateway with an older table would send the requests to the stable version.
        let gateway = match gateway {
            Some(gateway) if has_current_routes(cluster) => gateway,
            _ => return Ok(wait(operation, "", cluster.now())),
        };

        let client = anonymous_http_client(&cluster.public_keys().ca_certificate())
            .map_err(ApiError::internal)?
            .https_only(false);
        let client = client
            .timeout(PROBE_TIMEOUT)
            .build()
            .map_err(ApiError::internal)?;

        for path in paths {
            let request = client
                .get(format!("{gateway}{path}"))
                .header(HEADER_PREVIEW, &operation.metadata.uid);
            let request = spec
                .hostnames
                .iter()
                .filter(|name| *name != ANY_HOST)
                .take(1)
                .fold(request, |builder, name| builder.header(header::HOST, name));

            match request.send().await {
                Ok(response) if response.status().is_success() => {}
                Ok(response) => {
                    return Err(rejected(format!(
                        "verification failed: {path} responded with {}",
                        response.status()
                    )));
                }
                Err(error) => return Ok(wait(operation, chain(&error), cluster.now())),
            }
        }
    }

    operation.status.log(
        "verified",
        format!(
            "all instances are ready, and {} paths responded with 2xx",
            paths.len()
        ),
        cluster.now(),
    );

    Ok(Progress::Done)
}

/// Returns the traffic rule that sends the canary the combined requests of the stage's first `count` canary steps, plus
/// preview requests.
pub(super) fn traffic(
    records: &Records,
    count: usize,
    window: u64,
    operation: &Operation,
) -> CanaryTraffic {
    let mut traffic = CanaryTraffic {
        window,
        ..preview(operation)
    };
    // The new version of a singleton has all requests from its start.
    let both = records.application.as_ref().zip(records.rollout.as_ref());
    if count > 0 && both.is_some_and(|(old, new)| replaces_singleton(old, &new.spec.template)) {
        traffic.percent = 100;
    }

    for step in records.stage.steps.iter().take(count) {
        traffic.percent = traffic.percent.max(step.percent);
        traffic.units.extend(step.units.clone());
        traffic.cohorts.extend(
            step.cohorts
                .iter()
                .filter_map(|name| records.pipeline.spec.cohorts.get(name))
                .cloned(),
        );
    }

    traffic
}

async fn observe(
    cluster: &Cluster,
    records: &Records,
    revision: u64,
    window: u64,
) -> ApiResult<Observation> {
    let application = records.application()?;
    let id = &records.stage.application;
    let mut seen = Observation {
        crash: failure(application),
        ..Observation::default()
    };

    for sample in cluster
        .observed()
        .gateways
        .values()
        .filter_map(|gateway| gateway.report.canaries.get(id))
        .filter(|report| report.window == window)
    {
        seen.stable.add(&sample.stable);
        seen.canary.add(&sample.canary);
    }

    let checks = &records.stage.analysis.checks;
    if checks.is_empty() {
        return Ok(seen);
    }

    // One slot serves all queries, so that the tenant's other queries delay a rollback only once.
    let environment = records.environment();
    let Ok(_slot) = Activity::TelemetryQuery.start(cluster, &environment).await else {
        seen.checks = vec![[None; 2]; checks.len()];
        return Ok(seen);
    };

    for check in checks {
        let mut values = [None; 2];
        for (value, operator) in values.iter_mut().zip(["=", "!="]) {
            let query = check.query.replace(
                "$instances",
                &format!("process=\"{id}\",revision{operator}\"{revision}\""),
            );
            // An invalid query is missing data, as it is when Prometheus rejects it.
            let Ok(query) = restrict_query(cluster, &environment, &query) else {
                continue;
            };
            *value = proxy::query(cluster, &query)
                .await
                .filter(|all| all.len() == 1)
                .map(|all| all[0]);
        }

        seen.checks.push(values);
    }

    Ok(seen)
}

/// Advances through the stage's canary steps, comparing the canary with the stable version in each step. The analysis
/// continues while the rollout is paused, and a regression rolls back without waiting for a person.
pub(super) async fn analyze(
    ctx: &mut Context,
    records: &Records,
    mode: Mode,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let steps = &records.stage.steps;
    let (rollout, canary) = running(records, operation)?;
    let revision = canary.revision;
    let cache = cluster.unguarded_snapshot();
    let count = progress.steps.len();
    let units = cache
        .units
        .values()
        .filter(|unit| unit.spec.application == records.stage.application);

    let epochs = units
        .map(|unit| {
            2 * unit.status.epoch.0
                - u64::from(unit.status.phase == Phase::Serving && unit.status.epoch.0 > 0)
        })
        .sum();
    // Every step of a singleton's analysis already has the whole measurement of the old version.
    let baseline = count
        .checked_sub(2)
        .filter(|_| progress.baseline.is_none())
        .map_or_default(|index| progress.steps[index].stable.clone());

    if let Some((current, step)) = progress
        .steps
        .last_mut()
        .zip(steps.get(count.wrapping_sub(1)))
    {
        if current.epochs != epochs {
            current.restart(epochs, cluster.now());
            wait(
                operation,
                "a unit has changed its home, so the step's analysis starts again",
                cluster.now(),
            );
            return route(
                ctx,
                rollout,
                traffic(records, count, current.window(), operation),
            )
            .map(|()| Progress::Waiting);
        }

        ctx.retry_after = Some(ANALYSIS_INTERVAL);
        let mut seen = observe(cluster, records, revision, current.window()).await?;
        if let Some(before) = &progress.baseline {
            seen = before.complete(seen);
        }
        match current.evaluate(
            &records.stage.analysis,
            step.duration_s,
            seen,
            &baseline,
            cluster.now(),
        ) {
            Decision::Wait(_) => return Ok(Progress::Waiting),
            Decision::Fail(reason) => {
                log_verdict(operation, count, current, false, cluster.now());
                operation.status.abort = Some(format!(
                    "rolled back at step {count} ({}): {reason}",
                    current.description
                ));
                return Ok(Progress::Waiting);
            }
            Decision::Pass if !current.is_passed => {
                current.is_passed = true;
                log_verdict(operation, count, current, true, cluster.now());
                pause_if(step.pause && mode == Mode::Normal, operation, cluster.now());
            }
            Decision::Pass => {}
        }
    }

    if operation.status.paused {
        return Ok(wait(operation, "", cluster.now()));
    }

    let Some(step) = steps.get(count) else {
        return Ok(Progress::Done);
    };

    let mut next = StepAnalysis::new(step.describe(), epochs, cluster.now());
    next.is_passed = !step.has_customers();
    operation.status.log(
        "canary",
        format!(
            "step {} of {}: {}",
            count + 1,
            steps.len(),
            next.description
        ),
        next.started_at,
    );
    pause_if(
        next.is_passed && mode == Mode::Normal,
        operation,
        cluster.now(),
    );
    route(
        ctx,
        rollout,
        traffic(records, count + 1, next.window(), operation),
    )?;
    progress.steps.push(next);

    Ok(Progress::Waiting)
}

fn pause_if(is_gate: bool, operation: &mut Operation, now: Timestamp) {
    if is_gate {
        operation.status.paused = true;
        operation.status.log(
            "paused",
            format!(
                "waiting for `dujiang rollout promote {}`, or for a promotion in the console",
                name_of(&operation.spec.target.name)
            ),
            now,
        );
    }
}

fn log_verdict(
    operation: &mut Operation,
    number: usize,
    step: &StepAnalysis,
    holds: bool,
    now: Timestamp,
) {
    let [canary, stable] = [&step.canary, &step.stable].map(|sample| {
        format!(
            "{} requests, {} errors (others: {}), p95 ≤ {} ms",
            sample.requests(),
            sample.errors,
            sample.describe_status_classes(),
            sample.p95_ms()
        )
    });
    let detail = format!("canary: {canary}; stable: {stable}");
    operation
        .status
        .log(if holds { "passed" } else { "regression" }, &detail, now);

    let verdict = Verdict {
        name: format!("step {number}: {}", step.description),
        holds: Some(holds),
        unknown: false,
        detail,
    };
    operation
        .status
        .events
        .last_mut()
        .into_iter()
        .for_each(|event| event.rules.push(verdict.clone()));
}
