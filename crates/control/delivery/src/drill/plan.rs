//! Decides whether an application may be drilled, and fixes the release, the data center and the hosts of the drill.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dujiang_api::application::Application;
use dujiang_api::operation::command::{DrillCommands, RecoveryDrill};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_release::drill::validate_commands;
use dujiang_release::pipeline::{PipelineSpec, Stage};
use dujiang_release::release::{Release, ReleaseSpec};
use dujiang_types::{DcId, FieldErrors, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::environment::{Environment, instance_names};
use crate::support::is_production;

/// What the steps of a drill record.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DrillState {
    /// `None` until the environment has been found fit for the drill.
    pub(super) plan: Option<Plan>,
    /// When the hosts were about to be asked for the outage.
    pub(super) outage_at: Option<Timestamp>,
    /// The number of writes that were acknowledged before the outage was requested.
    pub(super) writes_before: usize,
    /// The number of writes that were acknowledged until the end of the step `sustain`.
    pub(super) writes_sustained: usize,
    /// The number of writes that the check receives.
    pub(super) checked_writes: usize,
    /// The IDs of those writes, which are kept only until the check has ended.
    pub(super) ids: Vec<String>,
}

/// The decisions of a drill, which do not change once its load has started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Plan {
    /// The release's id.
    pub(super) release: String,
    /// The release's UID, which tells the release from a later release of the same name.
    pub(super) release_uid: String,
    pub(super) digest: String,
    pub(super) stage: String,
    pub(super) commands: DrillCommands,
    pub(super) application_uid: String,
    /// The newest revision of the application's instances. Every rollout and restart raises this number.
    pub(super) revision: u64,
    /// The data center that is lost.
    pub(super) data_center: DcId,
    /// The environment's hosts in that data center, each with the instances that the host must report as killed.
    pub(super) victims: BTreeMap<HostId, Vec<String>>,
    /// The names of the environment's primaries in that data center.
    pub(super) lost_primaries: Vec<String>,
    /// A host in the lost data center. Calls go to the nearest instance, so a load elsewhere would never write through
    /// the instances that are killed.
    pub(super) load_host: HostId,
    /// A host in another data center.
    pub(super) check_host: HostId,
}

impl Plan {
    /// Plans a drill of the release that `application` runs. Fails with 409 if such a drill is not allowed.
    pub(super) async fn new(
        cluster: &Cluster,
        application: &Application,
        params: &RecoveryDrill,
    ) -> ApiResult<Self> {
        check_allowed(cluster, application).await?;
        let (release, stage) = running_release(cluster, application).await?;
        let commands = commands(&stage, params)?;

        let environment = Environment::observe(cluster, application.scope());
        // Such an application would pass or fail by luck, depending on which data center the drill loses.
        let applications = environment.applications();
        if let Some(single) = applications
            .iter()
            .find(|other| other.spec.data_centers.len() < 2)
        {
            return Err(too_few_data_centers(single));
        }

        let (load_host, data_center, check_host) = choose_hosts(&environment, application)
            .ok_or_else(|| too_few_data_centers(application))?;
        let victims = environment.hosts_in(&data_center).into_iter().map(|host| {
            let names: Vec<String> = applications
                .iter()
                .flat_map(|other| instance_names(other, &host))
                .collect();
            (host, names)
        });
        let mut primaries = environment.primaries();
        primaries.retain(|primary| primary.dc == data_center);

        Ok(Self {
            release: release.id().to_owned(),
            release_uid: release.metadata.uid,
            digest: release.spec.digest,
            stage: stage.name,
            commands,
            application_uid: application.metadata.uid.clone(),
            revision: application.status.last_revision,
            victims: victims.collect(),
            lost_primaries: primaries.into_iter().map(|primary| primary.name).collect(),
            data_center,
            load_host,
            check_host,
        })
    }

    /// Whether every data center serves only the planned release, and no other revision has started since the plan.
    pub(super) fn is_running_in(&self, application: &Application) -> bool {
        let status = &application.status;
        let template = application.spec.template();
        let serves_spec = |dc: &DcId| {
            status.template(status.instances_in(dc).serving.revision) == Some(&template)
        };

        application.metadata.uid == self.application_uid
            && template
                .release
                .as_ref()
                .is_some_and(|release| release.name == self.release)
            && status.last_revision == self.revision
            && status.canary.is_none()
            && status
                .placement
                .values()
                .all(|placement| serves_spec(&placement.dc))
    }
}

fn too_few_data_centers(application: &Application) -> ApiError {
    rejected(format!(
        "{} runs in fewer than two data centers, and cannot survive the loss of one; add data centers to it",
        application.name()
    ))
}

/// Fails if the application's environment must not lose a data center, or if its hosts could not kill all its processes.
pub(super) async fn check_allowed(cluster: &Cluster, application: &Application) -> ApiResult<()> {
    let scope = application.scope();
    if scope.is_built_in() || is_production(&cluster.cache.read().await?, scope)? {
        return Err(rejected(format!(
            "a recovery drill kills processes, and needs an environment in the dev/test zone without approval; {scope} is not one"
        )));
    }

    let name = application.name();
    if !application.spec.workload().has_bindings() {
        return Err(rejected(format!(
            "{name} is built on the SDK, and has no bindings for other programs"
        )));
    }

    let environment = Environment::observe(cluster, scope);
    match environment
        .applications()
        .into_iter()
        .find(|other| other.status.has_pods())
    {
        Some(other) => Err(rejected(format!(
            "{} runs on Kubernetes, and a recovery drill cannot kill Pods; use an environment without images",
            other.name()
        ))),
        None => Ok(()),
    }
}

/// The release that an application runs, and the stage of the release's pipeline that has deployed the release.
async fn running_release(
    cluster: &Cluster,
    application: &Application,
) -> ApiResult<(Release, Stage)> {
    let missing = || {
        rejected(format!(
            "{} runs no release of a pipeline stage; deploy or promote a release first",
            application.name()
        ))
    };

    let running = application.spec.release.as_ref().ok_or_else(missing)?;
    let release = cluster.require::<ReleaseSpec>(&running.name).await?;
    if release.spec.package_sha256 != running.package_sha256 {
        return Err(missing());
    }

    let pipeline = cluster
        .require::<PipelineSpec>(&release.spec.pipeline)
        .await?;
    let mut stages = pipeline.spec.stages.into_iter();
    let stage = stages.find(|stage| stage.application.as_str() == application.id());
    Ok((release, stage.ok_or_else(missing)?))
}

fn commands(stage: &Stage, params: &RecoveryDrill) -> ApiResult<DrillCommands> {
    match (&stage.recovery_drill, &params.commands) {
        (Some(required), None) => Ok(required.clone()),
        (None, Some(requested)) => {
            let mut errors = FieldErrors::default();
            validate_commands("params.commands", requested, &mut errors);
            if errors.0.is_empty() {
                Ok(requested.clone())
            } else {
                Err(errors.0.into())
            }
        }
        (Some(_), Some(_)) => Err(ApiError::invalid(
            "params.commands: the application's stage defines the drill; omit the load and the check",
        )),
        (None, None) => Err(ApiError::invalid(
            "params.commands: the application's stage defines no drill; give a load and a check",
        )),
    }
}

/// Returns the host of the load, its data center, and the host of the check; `None` with fewer than two data centers.
///
/// The data center is the one whose loss is the hardest to survive. That is where the application has its own primary,
/// or else where the environment has the most primaries. The team has no say, because the team could choose an idle one.
fn choose_hosts(
    environment: &Environment<'_>,
    application: &Application,
) -> Option<(HostId, DcId, HostId)> {
    let own = environment.primaries_of(application);
    let all = environment.primaries();
    let weight = |dc: &DcId| {
        let has_own = own.first().is_some_and(|primary| primary.dc == *dc);
        (
            has_own,
            all.iter().filter(|primary| primary.dc == *dc).count(),
        )
    };

    let placements = &application.status.placement;
    let (load_host, lost) = placements
        .iter()
        .min_by_key(|(_, placement)| Reverse(weight(&placement.dc)))?;
    let (check_host, _) = placements
        .iter()
        .find(|(_, placement)| placement.dc != lost.dc)?;
    Some((load_host.clone(), lost.dc.clone(), check_host.clone()))
}
