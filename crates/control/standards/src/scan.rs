//! The periodic scan of everything that runs, its daily trend, and the scorecards endpoint. It also publishes the built-in standards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Extension, State};
use dujiang_api::application::ApplicationSpec;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::router::Routes;
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{Cluster, admission, codec};
use dujiang_service::routes;
use dujiang_standards::scorecard::{Score, Scorecard, scorecards};
use dujiang_standards::{Budget, Enforcement, Input, Report, StandardSpec, built_in};
use dujiang_store::Txn;
use dujiang_types::Scope;
use futures_util::future::try_join_all;

use crate::evaluation::{
    RunningReleases, SEEDED_KEY, by_tenant, rulebook, stored_inputs, team_and_zone,
};
use crate::evaluator::{Evaluator, Queues, request_ended};

const SCAN_INTERVAL: Duration = Duration::from_secs(300);
/// The prefix of the store keys that hold the history of compliance scores: one key for each day, with the score of
/// each team.
pub(crate) const TREND_PREFIX: &str = "compliance-trend/";
const TREND_RETENTION: Duration = Duration::from_secs(90 * 86_400);
/// The CPU time that the compliance scan of one tenant may use. A scan that exceeds the limit is reported as unchecked.
const TENANT_CPU_MAX: Duration = Duration::from_secs(10);

pub(crate) fn routes(all: &mut Routes) {
    all.add_filtered(
        dujiang_access::Action::ResourcesRead,
        routes!(get_scorecards),
    );
}

async fn scan(
    cluster: &Cluster,
    visibility: &Visibility,
) -> ApiResult<BTreeMap<String, Scorecard>> {
    let mut inputs = stored_inputs(cluster, visibility, None).await?;
    inputs.extend(cluster.extension::<RunningReleases>()(cluster, visibility.clone()).await?);

    let scans = by_tenant(inputs)
        .into_iter()
        .map(|(tenant, inputs)| scan_tenant(cluster, tenant, inputs));
    let mut report = Report::default();
    for part in try_join_all(scans).await? {
        report.append(part);
    }

    Ok(scorecards(report))
}

/// Checks one tenant's resources against the standards, as part of a compliance scan. Each tenant has a CPU budget of
/// its own, so that its rules and documents cannot fail the scan of another tenant.
async fn scan_tenant(cluster: &Cluster, tenant: Scope, inputs: Vec<Input>) -> ApiResult<Report> {
    let evaluator = Evaluator {
        cluster,
        scope: &tenant,
        budget: Budget::new(TENANT_CPU_MAX),
    };
    let mut report = evaluator
        .check(rulebook(&cluster.cache.read().await?, &tenant)?, inputs)
        .await?;

    let (team, _) = team_and_zone(&cluster.cache.read().await?, &tenant, None)?;
    for finding in report
        .findings
        .iter_mut()
        .filter(|finding| finding.is_unchecked())
    {
        finding.team.clone_from(&team);
    }
    Ok(report)
}

/// Checks everything that the caller can see against the standards, and returns each team's scorecard.
#[utoipa::path(get, path = "/v1/compliance", tag = "standards", responses((status = 200, body = BTreeMap<String, Scorecard>)))]
async fn get_scorecards(
    State(cluster): State<Arc<Cluster>>,
    Extension(visibility): Extension<Visibility>,
) -> ApiResult<Json<BTreeMap<String, Scorecard>>> {
    let _turn = cluster
        .extension::<Arc<Queues>>()
        .scan_turn(&visibility)
        .await;
    let mut teams = tokio::select! {
        teams = scan(&cluster, &visibility) => teams?,
        error = request_ended() => return Err(error),
    };

    for entry in cluster.store().list(TREND_PREFIX).await?.entries {
        let scores: BTreeMap<String, Score> = codec::decode(&entry)?.value;
        // A team outside the caller's scopes may also own resources that the caller cannot see.
        for (team, scorecard) in teams
            .iter_mut()
            .filter(|(team, _)| visibility.includes(&team.parse().unwrap_or_default()))
        {
            scorecard.trend.extend(
                scores
                    .get(team)
                    .map(|score| (entry.key[TREND_PREFIX.len()..].to_owned(), *score)),
            );
        }
    }

    Ok(Json(teams))
}

/// The queue key for publishing the built-in standards. The controller's other key is `SCAN`.
const SEED: &str = "seed";
const SCAN: &str = "scan";
/// The delay between the creation of an application and its first scan, which leaves time to create its other
/// resources.
const FIRST_SCAN_DELAY: Duration = Duration::from_secs(15);

/// The controller that publishes the built-in standards and scans for violations. It scans periodically while there are
/// applications, because waivers expire without any event.
pub(crate) struct Scanner;

impl Controller for Scanner {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all([SEED, SCAN]);
        } else if event.changed::<ApplicationSpec>().is_some()
            && event.previous::<ApplicationSpec>().is_none()
        {
            queue.add_after(SCAN, FIRST_SCAN_DELAY);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        if key == SEED {
            seed(cluster).await?;
            return Ok(Action::Done);
        }
        if cluster.unguarded_snapshot().applications.is_empty() {
            return Ok(Action::Done);
        }

        record(cluster, &scan(cluster, &Visibility::All).await?).await?;
        Ok(Action::RequeueAfter(SCAN_INTERVAL))
    }
}

/// Stores each built-in standard as a resource. Each standard is stored only once, so a standard that a user has deleted
/// does not come back.
///
/// A newer or stricter version replaces the stored copy, unless a user has changed that copy. The generation counts only
/// the changes of users, so that the next upgrade can replace the copy again.
async fn seed(cluster: &Cluster) -> ApiResult<()> {
    let mut seeded: BTreeSet<String> = codec::read(cluster.store().as_ref(), SEEDED_KEY)
        .await?
        .map_or_default(|record| record.value);
    let mut txn = Txn::new();
    for (id, spec) in built_in() {
        let is_new = seeded.insert(id.clone());
        match cluster.resources.get::<StandardSpec>(&id).await? {
            None if is_new => txn.save(&admission::new_object(&id, spec))?,
            // A standard that a user has published starts at `audit`.
            Some(mut stored)
                if stored.metadata.generation == 1
                    && stored.spec.enforcement > Enforcement::Audit
                    && (stored.spec.version, stored.spec.enforcement)
                        < (spec.version, spec.enforcement) =>
            {
                stored.spec = spec;
                txn.save(&stored)?;
            }
            _ => {}
        }
    }

    if !txn.writes.is_empty() {
        cluster
            .commit(txn.put(SEEDED_KEY, codec::encode(&seeded)?))
            .await?;
    }

    Ok(())
}

async fn record(cluster: &Cluster, teams: &BTreeMap<String, Scorecard>) -> ApiResult<()> {
    let mut samples = Vec::new();
    for (team, scorecard) in teams {
        for (label, enforcement) in [
            ("audit", Enforcement::Audit),
            ("warn", Enforcement::Warn),
            ("enforce", Enforcement::Enforce),
        ] {
            let findings = scorecard
                .findings
                .iter()
                .filter(|finding| finding.waiver.is_none() && finding.enforcement == enforcement);
            samples.push((
                vec![
                    ("team", team.replace(['"', '\\', '\n'], "_")),
                    ("enforcement", label.to_owned()),
                ],
                findings.map(|_| 1.0).sum(),
            ));
        }
    }

    cluster.metrics.set_gauge(
        "standard_violations",
        "Findings of the last scan that no waiver covers",
        samples,
    );

    let scores = codec::encode(
        &teams
            .iter()
            .map(|(team, score)| (team, score.total))
            .collect::<BTreeMap<_, _>>(),
    )?;
    let key = format!("{TREND_PREFIX}{}", cluster.now().strftime("%F"));
    let days = cluster.store().list(TREND_PREFIX).await?.entries;

    if days.iter().all(|day| day.key != key || day.value != scores) {
        let oldest = format!(
            "{TREND_PREFIX}{}",
            (cluster.now() - TREND_RETENTION).strftime("%F")
        );
        let expired = days.iter().filter(|day| day.key < oldest);
        let txn = expired.fold(Txn::new().put(key, scores), |txn, day| {
            txn.delete(&*day.key)
        });
        cluster.commit(txn).await?;
    }

    Ok(())
}
