//! Replaces an application's processes when a restore replaces its databases.
//!
//! A process that survives a restore could serve discarded rows from its memory, or write them back. An ordinary restart
//! keeps the old instances until the new instances are ready, which needs the reopened database. A restore instead stops
//! all old instances at once, while the units are closed. Hosts start the new instances when a restored database runs.

use std::time::Duration;

use dujiang_api::application::Application;
use dujiang_api::application::instances::ApplicationStatus;
use dujiang_api::application::workload::Connector;
use dujiang_control_core::error::ApiResult;
use dujiang_types::HostId;

use super::attempt::Attempt;

/// The time beyond the grace period in which a host must have stopped an instance, and must have reported that.
const STOP_MARGIN: Duration = Duration::from_secs(30);

/// Gives each revision a new number, and each instance set the other range of instances, so that hosts replace every
/// instance. The templates stay, and so a deployment or a canary continues from where it is.
fn renumber(status: &mut ApplicationStatus) {
    let numbers = status.revisions.iter().map(|revision| revision.number);
    let offset = (status.last_revision + 1).saturating_sub(numbers.min().unwrap_or(1));
    status.last_revision += offset;
    for revision in &mut status.revisions {
        revision.number += offset;
    }

    for sets in status.data_centers.values_mut() {
        for set in sets.idle.iter_mut().chain([&mut sets.serving]) {
            *set = set.successor(set.revision + offset);
        }
    }

    let references = [
        status.canary.as_mut().map(|canary| &mut canary.revision),
        status.held_revision.as_mut(),
        status.target_revision.as_mut(),
    ];
    for revision in references.into_iter().flatten() {
        *revision += offset;
    }
}

impl Attempt<'_> {
    /// Adds the replacement of the application's processes to the step's transaction.
    pub(super) fn replace_programs(&mut self) -> ApiResult<()> {
        let cache = self.ctx.cluster.unguarded_snapshot();
        let Some(stored) = cache.applications.get(&self.restore.application) else {
            return Ok(());
        };
        // Each request and each background task of the SDK has its unit's epoch, which the switch raises.
        if !stored.is_active() || stored.spec.workload().connector() == Connector::Sdk {
            return Ok(());
        }

        let mut application = Application::clone(stored);
        let status = &mut application.status;
        if stored.spec.members.is_some() {
            // Members restart one at a time, so that they keep their quorum.
            status.retired_revision = status.last_revision;
        } else {
            renumber(status);
        }
        status.conditions.clear();

        self.ctx.txn.save(&application)?;
        Ok(())
    }

    /// A reporting host that still runs a replaced instance, which could write while it stops. `None` once the step has
    /// lasted longer than a stop may take, so that no host keeps the units closed.
    pub(super) fn host_with_old_program(&self) -> Option<HostId> {
        let cluster = &self.ctx.cluster;
        let cache = cluster.unguarded_snapshot();
        let application = cache.applications.get(&self.restore.application)?;
        let status = &application.status;

        let revisions = status.revisions.iter();
        let grace = revisions.map(|kept| kept.template.grace_period()).max()?;
        if cluster.now() > self.step_started_at() + grace + STOP_MARGIN {
            return None;
        }

        let fresh_ms = cluster.timing().fresh_ms;
        let observed = cluster.observed();
        let found = observed.agents.iter().find(|(_, agent)| {
            let mut instances = agent.report.instances.iter();
            cluster.age_ms(agent.at) <= fresh_ms
                && instances.any(|(name, report)| {
                    name.rsplit_once('-').map(|(owner, _)| owner) == Some(application.id())
                        && report.revision != 0
                        && status.template(report.revision).is_none()
                })
        });
        found.map(|(host, _)| host.clone())
    }
}
