//! What a rollout will do: the verified release, the application's next spec, and the checks that must pass first.

use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::Kind as _;
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::{Destination, Operation, Params};
use dujiang_api::resource::diff;
use dujiang_api::resource::diff::{Diff, FieldChange};
use dujiang_api::unit::UnitSpec;
use dujiang_api::unit::migration::MigrationSetSpec;
use dujiang_artifact::Metadata;
use dujiang_control_core::approval::{self, APPROVAL_TTL};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::{Cluster, admission};
use dujiang_database::operation::RestoreApplication;
use dujiang_release::migrations::check_compatible;
use dujiang_release::operation::{Promote, PromoteInEmergency, RollBackRelease};
use dujiang_release::pipeline::{Pipeline, PipelineSpec, Stage, is_implicit, subject_id};
use dujiang_release::project::{initial_spec, with_fields};
use dujiang_release::release::{FreezeWindowSpec, Release, ReleaseSpec};
use dujiang_release::rollout::{Rollout, RolloutSpec};
use dujiang_standards::{Content, Finding, Input, SourceOptions};
use dujiang_standards_service::{input_of_resource, team_and_zone};
use dujiang_store::Txn;
use dujiang_types::scope::name_of;
use dujiang_types::validation::decode;
use dujiang_types::{DcId, Scope};
use serde_json::json;

use crate::drill::gate;
use crate::privileges::Grants;
use crate::support::{has_isolation, is_production};
use crate::{artifacts, deploy};

const REASON_BYTES: std::ops::RangeInclusive<usize> = 10..=300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Normal,
    Emergency,
    Rollback,
}

/// The parameters of a promotion, an emergency promotion or a rollback of a release. The three share one rollout
/// workflow.
pub(super) trait RolloutRequest: Params {
    const MODE: Mode;
    const ACTION: Action = Action::ReleasesPromote;

    /// Returns the names of the release and of the stage to which the release is rolled out.
    fn names(&self) -> (&str, &str);

    /// Returns the text that precedes the operation's summary, such as the reason for an emergency. Empty by default.
    fn preamble(&self) -> ApiResult<String> {
        Ok(String::new())
    }

    /// Whether a rollback continues although a primary does not answer.
    fn is_forced(&self) -> bool {
        false
    }
}

impl RolloutRequest for Promote {
    const MODE: Mode = Mode::Normal;

    fn names(&self) -> (&str, &str) {
        (&self.release, &self.stage)
    }
}

impl RolloutRequest for PromoteInEmergency {
    const MODE: Mode = Mode::Emergency;
    const ACTION: Action = Action::ReleasesEmergency;

    fn names(&self) -> (&str, &str) {
        (&self.release, &self.stage)
    }

    fn preamble(&self) -> ApiResult<String> {
        let is_valid = REASON_BYTES.contains(&self.reason.trim().len());
        let preamble = is_valid.then(|| format!("EMERGENCY without approval ({}): ", self.reason));
        preamble.ok_or_else(|| {
            ApiError::invalid(
                "params.reason: the reason for an emergency must name the incident in 10 to 300 bytes",
            )
        })
    }
}

impl RolloutRequest for RollBackRelease {
    const MODE: Mode = Mode::Rollback;

    fn names(&self) -> (&str, &str) {
        (&self.release, &self.stage)
    }

    fn is_forced(&self) -> bool {
        self.force
    }
}

/// The stored resources that a rollout works with: the pipeline and its stage, the release, and the stage's application
/// and `Rollout` if they exist.
pub(super) struct Records {
    pub(super) pipeline: Pipeline,
    pub(super) stage: Stage,
    pub(super) release: Release,
    pub(super) application: Option<Application>,
    /// The application's `Rollout` resource, which exists while a canary is requested. It may belong to another
    /// operation.
    pub(super) rollout: Option<Rollout>,
}

impl Records {
    pub(super) async fn load(cluster: &Cluster, (release, stage): (&str, &str)) -> ApiResult<Self> {
        let release = cluster.require::<ReleaseSpec>(release).await?;
        let pipeline = cluster
            .require::<PipelineSpec>(&release.spec.pipeline)
            .await?;
        let stage = pipeline
            .spec
            .stage(stage)
            .map_err(|error| ApiError::invalid(error.to_string()))?
            .0
            .clone();
        let application = cluster
            .resources
            .get::<ApplicationSpec>(stage.application.as_str())
            .await?;

        let rollout = cluster
            .resources
            .get::<RolloutSpec>(stage.application.as_str())
            .await?;

        Ok(Self {
            pipeline,
            stage,
            release,
            application,
            rollout,
        })
    }

    /// Returns the scope of the environment in which the stage's application runs.
    pub(super) fn environment(&self) -> Scope {
        self.stage.scope(self.pipeline.scope())
    }

    pub(super) fn destination(&self) -> Destination {
        Destination {
            application: self.stage.application.clone(),
            environment: self.environment(),
        }
    }

    pub(super) fn application(&self) -> ApiResult<&Application> {
        self.application
            .as_ref()
            .ok_or_else(|| rejected(format!("{} was deleted", self.stage.application)))
    }

    /// Returns the application to which the stage deploys, or `None` if that application is missing or suspended.
    pub(super) fn active_application(&self) -> Option<&Application> {
        self.application
            .as_ref()
            .filter(|application| !application.spec.suspended)
    }

    /// The id of the release that the stage's application currently runs, according to its spec. `None` if the
    /// application is missing, is suspended, or runs no release.
    pub(super) fn running(&self) -> Option<&str> {
        Some(&self.active_application()?.spec.release.as_ref()?.name)
    }

    /// How long the rollout may wait for four-eyes approval, or `None` if it needs none. Only a normal promotion to an
    /// environment that counts as production needs approval; emergencies and rollbacks do not.
    pub(super) async fn approval(
        &self,
        cluster: &Cluster,
        mode: Mode,
    ) -> ApiResult<Option<Duration>> {
        Ok((mode == Mode::Normal
            && is_production(&cluster.cache.read().await?, &self.environment())?)
        .then_some(APPROVAL_TTL))
    }

    /// Returns how long an approval may take, like [`Self::approval`]. For an implicit pipeline, approval is needed
    /// only in production or where any other change of the application needs approval, and not if the caller works
    /// alone. A plan that publishes a new port needs approval in every zone and mode, unless the caller works alone.
    pub(super) async fn approval_for(
        &self,
        cluster: &Cluster,
        plan: &Plan,
        mode: Mode,
        caller: &Caller,
    ) -> ApiResult<Option<Duration>> {
        if self.adds_published_port(plan) && !approval::works_alone(cluster, caller).await? {
            return Ok(Some(APPROVAL_TTL));
        }

        if is_implicit(&self.pipeline) {
            let is_protected = cluster.unguarded_snapshot().settings().production
                || approval::is_protected(cluster, PipelineSpec::PLURAL, self.pipeline.id())
                    .await?;
            if !is_protected || approval::works_alone(cluster, caller).await? {
                return Ok(None);
            }
        }

        self.approval(cluster, mode).await
    }

    /// Whether `plan` publishes a port that the stage's application does not publish yet.
    pub(super) fn adds_published_port(&self, plan: &Plan) -> bool {
        let old = self.application.as_ref();
        plan.spec
            .adds_published_port(old.map(|application| &application.spec))
    }

    /// Fails if the release may not enter the stage now: the stage already runs it, it is not verified in the previous
    /// stage, or a freeze window applies. A rollback must instead name the stage's previous release.
    async fn check_admissible(&self, cluster: &Cluster, mode: Mode) -> ApiResult<()> {
        let name = self.release.id();
        let stage = &self.stage.name;
        let status = &self.release.status;
        if is_implicit(&self.pipeline) {
            deploy::check_no_stage(cluster, &self.stage.application, &self.environment())?;
        }
        if self.running() == Some(name)
            && status.is_verified(stage)
            && !gate::is_due(&self.release, &self.stage)
        {
            return Err(rejected(format!("{stage} already runs {name}")));
        }

        if mode == Mode::Rollback {
            let is_previous = self
                .pipeline
                .status
                .stages
                .get(stage)
                .is_some_and(|state| state.previous.as_deref() == Some(name));
            return if is_previous {
                Ok(())
            } else {
                Err(rejected(format!(
                    "{name} is not the previous release of {stage}; promote it instead"
                )))
            };
        }

        gate::check_earlier_stages(&self.release, &self.pipeline, &self.stage)?;
        if let Some(previous) = self
            .pipeline
            .spec
            .stage(stage)
            .map_err(rejected)?
            .1
            .filter(|previous| !status.is_verified(&previous.name))
        {
            return Err(rejected(format!(
                "{name} is not verified in {0}; promote it to {0} first",
                previous.name
            )));
        }

        let windows = if self.approval(cluster, mode).await?.is_some() {
            cluster.resources.list::<FreezeWindowSpec>().await?
        } else {
            Vec::new()
        };
        match windows
            .iter()
            .find(|window| window.spec.covers(self.pipeline.id(), cluster.now()))
        {
            Some(freeze) => Err(rejected(format!(
                "changes are frozen until {:.0} ({}); an operator can use --emergency",
                freeze.spec.until, freeze.spec.reason
            ))),
            None => Ok(()),
        }
    }
}

/// What a rollout will deploy: the metadata of a release whose signature has been verified, and the application spec
/// that results from it in one stage.
pub(super) struct Plan {
    pub(super) metadata: Metadata,
    /// The spec that the application will have once the release has replaced the previous version.
    pub(super) spec: ApplicationSpec,
}

impl Plan {
    pub(super) async fn new(
        cluster: &Cluster,
        Records {
            pipeline,
            stage,
            release,
            application,
            ..
        }: &Records,
    ) -> ApiResult<Self> {
        if let Some(application) = application {
            dujiang_applications::check_not_service(application)?;
        }

        let metadata = artifacts::metadata(cluster, &release.spec).await?;
        let mut project = metadata.project().map_err(rejected)?;

        project.hostnames = stage.hostnames.clone().unwrap_or(project.hostnames);
        project.services = stage.services.clone().unwrap_or(project.services);
        project.env.extend(stage.env.clone());
        project.snowflake_workers = project.snowflake_workers.or(metadata.snowflake_workers());
        if let Some(zone) = cluster.unguarded_snapshot().settings().time_zone.clone() {
            project.env.entry("TZ".to_owned()).or_insert(zone);
        }

        let template = InstanceTemplate {
            release: Some(release.spec.to_ref()),
            files: metadata.inline_files(),
            ..project.template()
        };
        let base = if let Some(application) = application {
            json!(application.spec)
        } else {
            // The approver sees where it will run.
            let mut spec = initial_spec();
            spec["data_centers"] = cluster
                .unguarded_snapshot()
                .datacenters
                .keys()
                .map(DcId::as_str)
                .collect();
            spec
        };
        let mut spec: ApplicationSpec =
            decode("spec", &with_fields(base, &project.fields(&template)))
                .map_err(|error| vec![error])?;
        let old = application.as_ref().map(|application| &application.spec);
        spec.inherit(old);

        dujiang_applications::check_routes(&spec, None)?;

        let key = ApplicationSpec::key(stage.application.as_str());
        let has_unit = cluster
            .unguarded_snapshot()
            .referring::<UnitSpec>(&key)
            .next()
            .is_some();
        if spec.database && !has_unit {
            spec.database_options
                .check_data_centers(spec.data_centers.len())
                .map_err(rejected)?;
        }

        // A release that declares no size limit for its database keeps the current one.
        let current = application
            .as_ref()
            .and_then(|application| application.spec.database_options.size_mib);
        spec.database_options.size_mib = spec.database_options.size_mib.or(current);

        let grants = Grants {
            stage,
            allow_unisolated: pipeline.spec.allow_unisolated,
            is_release_trusted: release.spec.trusted,
            has_isolation: has_isolation(),
        };
        if is_implicit(pipeline) {
            grants.check_deployment(&spec, old)?;
            if !release.spec.trusted
                && is_production(&cluster.cache.read().await?, pipeline.scope())?
            {
                metadata.check_pinned().map_err(rejected)?;
            }
        } else {
            grants.check(&spec, old)?;
        }

        Ok(Self { metadata, spec })
    }

    /// Builds the plan, and runs every check that precedes a rollout, without changing anything. Also returns the
    /// findings of standards that are only warnings.
    pub(super) async fn checked(
        cluster: &Cluster,
        records: &Records,
        mode: Mode,
    ) -> ApiResult<(Self, Vec<Finding>)> {
        records.check_admissible(cluster, mode).await?;
        let plan = Self::new(cluster, records).await?;
        if let Some(application) = &records.application {
            dujiang_applications::check_new_singletons(cluster, &plan.spec, application)?;
        }
        let name = records.stage.application.as_str();
        put(cluster, name, &plan.spec).await?;

        let stored = cluster
            .resources
            .get::<MigrationSetSpec>(name)
            .await?
            .map_or_default(|set| set.spec.migrations);
        check_compatible(&plan.metadata.migrations().map_err(rejected)?, &stored)
            .map_err(rejected)?;
        if mode == Mode::Rollback {
            return Ok((plan, Vec::new()));
        }

        let environment = records.environment();
        let running = match records.running() {
            // A damaged release must not block its replacement.
            Some(running) => artifacts::metadata(
                cluster,
                &cluster.require::<ReleaseSpec>(running).await?.spec,
            )
            .await
            .ok(),
            None => None,
        };

        let (team, zone) = team_and_zone(&cluster.cache.read().await?, &environment, None)?;
        let promotion = Input {
            scope: environment.clone(),
            team,
            content: Content::Promotion {
                name: name_of(subject_id(&records.pipeline)).to_owned(),
                zone: zone.clone(),
                facts: json!({
                    "stage": records.stage.name,
                    "origin": records.release.spec.origin,
                    "recovery_drills": gate::passed(&records.release, &records.pipeline),
                }),
            },
        };

        let options = SourceOptions {
            name: Some(subject_id(&records.pipeline).to_owned()),
            zone: Some(zone),
            environment: Some(environment.clone()),
            previous_openapi: running.and_then(|running| running.openapi()),
        };

        let application = input_of_resource(
            cluster,
            admission::new_object(name_of(name), plan.spec.clone())
                .in_scope(&environment)
                .to_document(),
            None,
        )
        .await?;
        let findings = artifacts::check_standards(
            cluster,
            &plan.metadata,
            options,
            vec![application, promotion],
        )
        .await?;

        Ok((plan, findings))
    }

    /// Every difference from what runs, for the approver: the commit, the application's spec and new migrations.
    pub(super) async fn changes(&self, cluster: &Cluster, records: &Records) -> ApiResult<Diff> {
        let old = records
            .application
            .as_ref()
            .map(|application| &application.spec);
        let mut changes = diff::between_specs(&json!(old), &json!(self.spec));

        let running = match records.running() {
            Some(running) => cluster.resources.get::<ReleaseSpec>(running).await?,
            None => None,
        };
        let commit = FieldChange {
            old: running.map(|release| release.spec.provenance.commit.into()),
            new: Some(records.release.spec.provenance.commit.as_str().into()),
        };
        changes.insert("commit".to_owned(), commit);

        for (index, drill) in gate::passed(&records.release, &records.pipeline)
            .into_iter()
            .enumerate()
        {
            let report = FieldChange {
                old: None,
                new: Some(drill.report.as_str().into()),
            };
            changes.insert(format!("passed_recovery_drills.{index}"), report);
        }

        let stored = cluster
            .resources
            .get::<MigrationSetSpec>(records.stage.application.as_str())
            .await?;
        let stored = stored.map_or_default(|set| set.spec.migrations);
        for migration in self.metadata.migrations().map_err(rejected)? {
            if !stored.contains(&migration) {
                let phase = if migration.is_contract() {
                    "contract"
                } else {
                    "expand"
                };
                let path = format!("migrations.{phase}.{}", migration.version);
                changes.insert(
                    path,
                    FieldChange {
                        old: None,
                        new: Some(migration.sql.into()),
                    },
                );
            }
        }

        Ok(changes)
    }
}

/// Runs admission for `spec` as the new spec of the application `name`, as a controller's write that needs no approval.
/// Returns the uncommitted transaction that stores it.
pub(super) async fn put(cluster: &Cluster, name: &str, spec: &ApplicationSpec) -> ApiResult<Txn> {
    let cache = cluster.unguarded_snapshot();
    let stored = cache.get::<ApplicationSpec>(name);
    let restore = running_restore(
        stored.and_then(|stored| stored.spec.held_by.as_deref()),
        cache.operations.values().map(Operation::name),
    );
    let spec = ApplicationSpec {
        held_by: restore.or(spec.held_by.as_deref()).map(str::to_owned),
        ..spec.clone()
    };

    admission::prepare(
        cluster,
        ApplicationSpec::PLURAL,
        name,
        &json!({"spec": spec}),
    )
    .await
}

/// The `holder` of an application, if that is one of the `unfinished` operations and a restore. A rollout must not start
/// programs while a restore replaces their files.
fn running_restore<'a>(
    holder: Option<&'a str>,
    mut unfinished: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    holder.filter(|holder| {
        holder.starts_with(RestoreApplication::TYPE) && unfinished.any(|name| name == *holder)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_restore_keeps_its_hold() {
        let unfinished = ["restore-application-web-2", "rollout-web-7"];
        for (holder, is_kept) in [
            ("restore-application-web-2", true),
            ("restore-application-web-1", false),
            ("rollout-web-7", false),
        ] {
            let kept = running_restore(Some(holder), unfinished.into_iter());
            assert_eq!(kept.is_some(), is_kept, "{holder}");
        }
    }
}
