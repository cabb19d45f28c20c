//! The course of `dujiang app deploy`: builds the releases of a project's applications, and then rolls them out.
//!
//! All releases are built first, so that a failed build or standard changes no application.

use std::collections::BTreeMap;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationResponse, OperationSpec, OperationState};
use dujiang_client::Client;
use dujiang_release::applications::rollout_batches;
use dujiang_release::project::Project;
use dujiang_release::release::ReleaseSpec;
use dujiang_types::validation::join;
use dujiang_types::{AppId, Failure};
use tokio::time::timeout;

use super::deploy;
use super::source::Source;
use crate::commands::pipeline;
use crate::operations::{self, FollowOptions};
use crate::output::{self, Format};
use crate::progress::Progress;

pub(super) struct Deployment<'a> {
    pub(super) client: &'a Client,
    pub(super) applications: &'a [Project],
    /// The applications to deploy. If the list is empty, all changed applications are deployed.
    pub(super) only: &'a [AppId],
    pub(super) options: &'a FollowOptions,
}

impl Deployment<'_> {
    /// The applications that the user has selected. Fails for a name that the project does not have.
    pub(super) fn selected(&self) -> Result<Vec<&Project>, Failure> {
        let names: Vec<&AppId> = self
            .applications
            .iter()
            .map(|project| &project.name)
            .collect();
        if let Some(name) = self.only.iter().find(|name| !names.contains(name)) {
            let known = join(names);
            return Err(Failure::usage(format!(
                "the project has no application {name}; use one of {known}"
            )));
        }

        let is_selected =
            |project: &&Project| self.only.is_empty() || self.only.contains(&project.name);
        Ok(self.applications.iter().filter(is_selected).collect())
    }

    /// Builds the releases, and returns the finished run of each application that must be rolled out.
    pub(super) async fn build(
        &self,
        source: &Source,
    ) -> Result<BTreeMap<AppId, Operation>, Failure> {
        // Only a run can tell which modules have changed. The module that was edited last probably needs a run anyway.
        let mut selected = self.selected()?;
        selected.sort_by_key(|project| {
            project
                .module
                .as_ref()
                .is_none_or(|module| !source.last_modified.starts_with(module))
        });

        let mut fingerprints = BTreeMap::new();
        let mut runs = BTreeMap::new();
        for project in selected {
            if self.skips(project, &fingerprints).await? {
                continue;
            }

            self.announce(project, "building")?;
            let spinner = Progress::new();
            spinner.update("uploading");
            let run = source.upload(self.client, project).await?;
            spinner.clear();
            if self.is_live() {
                pipeline::follow(self.client, run.clone(), self.options).await?;
            }

            fingerprints = self
                .in_time(deploy::wait_for_build(self.client, &run))
                .await?
                .fingerprints;
            if source.is_partial(project) {
                fingerprints.retain(|name, _| name == project.name.as_str());
            }
            if !self.skips(project, &fingerprints).await? {
                runs.insert(project.name.clone(), run);
            }
        }

        Ok(runs)
    }

    /// Rolls out the releases of `runs`, callees first, and returns the rollouts that await approval. After a failure,
    /// the rollouts that have started are followed to their end, and no further rollout starts.
    pub(super) async fn roll_out(
        &self,
        runs: &BTreeMap<AppId, Operation>,
    ) -> Result<BTreeMap<AppId, OperationResponse>, Failure> {
        let mut awaiting = BTreeMap::new();
        for batch in rollout_batches(self.applications) {
            let mut started = Vec::new();
            let mut outcome = Ok(());
            for project in batch {
                let Some(run) = runs.get(&project.name) else {
                    continue;
                };

                match deploy::promote(self.client, run).await {
                    Ok(rollout) if rollout.operation.status.state == OperationState::Awaiting => {
                        awaiting.insert(project.name.clone(), rollout);
                    }
                    Ok(rollout) => started.push((project, rollout.operation)),
                    Err(failure) => {
                        self.announce(project, "refused")?;
                        outcome = Err(failure);
                        break;
                    }
                }
            }

            for (project, rollout) in started {
                outcome = outcome.and(self.follow(project, &rollout).await);
            }
            outcome?;
        }

        Ok(awaiting)
    }

    async fn follow(&self, project: &Project, rollout: &Operation) -> Result<(), Failure> {
        self.announce(project, "rolling out")?;
        if self.is_live() {
            operations::follow(self.client, rollout.clone(), self.options).await?;
        }

        self.in_time(deploy::wait_for(self.client, rollout, |_| false))
            .await
            .map(drop)
    }

    /// Whether an application is left alone, because it runs a verified release with the same fingerprint and no
    /// rollout is about to replace that release.
    async fn skips(
        &self,
        project: &Project,
        fingerprints: &BTreeMap<String, String>,
    ) -> Result<bool, Failure> {
        let fingerprint = fingerprints.get(project.name.as_str());
        if fingerprint.is_none() || !self.only.is_empty() {
            return Ok(false);
        }

        let application = self
            .client
            .resources::<ApplicationSpec>()
            .get_opt(project.name.as_str())
            .await?;
        let active = application.filter(|application| {
            !application.spec.suspended && application.metadata.deleted_at.is_none()
        });
        let Some(running) = active.and_then(|application| application.spec.release) else {
            return Ok(false);
        };

        let release = self
            .client
            .resources::<ReleaseSpec>()
            .get(&running.name)
            .await?;
        if release.spec.fingerprint.as_ref() != fingerprint
            || !release.status.is_verified(self.client.scope().name())
        {
            return Ok(false);
        }

        let operations = self.client.resources::<OperationSpec>().list(None).await?;
        let is_pending = |operation: &Operation| {
            operation.spec.target.name == release.spec.pipeline
                && !operation.status.state.is_finished()
        };
        if operations.iter().any(is_pending) {
            return Ok(false);
        }

        self.announce(project, &format!("unchanged since {}", release.name()))?;
        Ok(true)
    }

    fn is_live(&self) -> bool {
        self.options.output == Format::Table
    }

    /// Prints a heading for an application, if the project has a list of applications.
    fn announce(&self, project: &Project, state: &str) -> Result<(), Failure> {
        if self.is_live() && project.is_derived {
            output::line(format_args!("-- {}: {state}", project.name))?;
        }
        Ok(())
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        timeout(self.options.timeout, work).await.map_err(|_| {
            Failure::failed("the deployment has not finished").hint("see `dujiang get operations`")
        })?
    }
}
