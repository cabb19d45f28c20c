//! Replaces an application's processes when a restore replaces its databases.
//!
//! A process that survives a restore could serve discarded rows from its memory, or write them back. An ordinary restart
//! keeps the old instances until the new instances are ready, which needs the reopened database. A restore instead stops
//! all old instances at once, while the units are closed. Hosts start the new instances when a restored database runs.
//!
//! A host keeps a process whose number and template stay the same. During a restart, both ranges of numbers have the
//! same template, so no number is free for a new process. The restore therefore first ends the restart, and waits until
//! the hosts have seen that.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::application::Application;
use dujiang_api::application::instances::ApplicationStatus;
use dujiang_api::application::workload::Connector;
use dujiang_api::operation::command::RestartApplication;
use dujiang_control_core::error::ApiResult;
use dujiang_types::HostId;
use dujiang_workflow::Progress;

use super::attempt::Attempt;
use crate::instances;
use crate::workflows::steps::CALL_INTERVAL;

/// The time beyond the grace period in which a host must have stopped a process, and must have reported that.
const STOP_MARGIN: Duration = Duration::from_secs(30);

/// Changes the revision numbers to which the status refers outside its list of revisions.
fn map_references(status: &mut ApplicationStatus, map: impl Fn(u64) -> u64) {
    let sets = status.data_centers.values_mut();
    let sets = sets.flat_map(|sets| sets.idle.iter_mut().chain([&mut sets.serving]));
    let others = [
        status.canary.as_mut().map(|canary| &mut canary.revision),
        status.held_revision.as_mut(),
        status.target_revision.as_mut(),
        status
            .first_instance
            .as_mut()
            .map(|first| &mut first.revision),
    ];

    let of_sets = sets.map(|set| &mut set.revision);
    for revision in of_sets.chain(others.into_iter().flatten()) {
        *revision = map(*revision);
    }
}

/// Ends a restart where it is: of the revisions with one template, only the newest remains, and a data center keeps one
/// set of that revision. Returns whether the status has changed.
fn merge_equal_revisions(status: &mut ApplicationStatus) -> bool {
    let mut replacements = BTreeMap::new();
    for old in &status.revisions {
        let all = status.revisions.iter();
        let newer = all.filter(|new| new.number > old.number && new.template == old.template);
        if let Some(newest) = newer.map(|new| new.number).max() {
            replacements.insert(old.number, newest);
        }
    }
    if replacements.is_empty() {
        return false;
    }

    let revisions = &mut status.revisions;
    revisions.retain(|revision| !replacements.contains_key(&revision.number));
    map_references(status, |number| {
        replacements.get(&number).copied().unwrap_or(number)
    });
    for sets in status.data_centers.values_mut() {
        let serving = sets.serving.revision;
        sets.idle.take_if(|idle| idle.revision == serving);
    }
    true
}

/// Gives each revision a new number, and each instance set the other range of instances, so that hosts replace every
/// instance. The templates stay, and so a deployment or a canary continues from where it is.
fn renumber(status: &mut ApplicationStatus) {
    let numbers = status.revisions.iter().map(|revision| revision.number);
    let offset = (status.last_revision + 1).saturating_sub(numbers.min().unwrap_or(1));
    status.last_revision += offset;
    for revision in &mut status.revisions {
        revision.number += offset;
    }

    map_references(status, |number| number + offset);
    for sets in status.data_centers.values_mut() {
        for set in sets.idle.iter_mut().chain([&mut sets.serving]) {
            *set = set.successor(set.revision);
        }
    }
}

impl Attempt<'_> {
    /// The application, if its processes must be replaced.
    fn application_with_programs(&self) -> Option<Application> {
        let cache = self.ctx.cluster.unguarded_snapshot();
        let stored = cache.applications.get(&self.restore.application)?;

        // Each request and each background task of the SDK has its unit's epoch, which the switch raises.
        let has_programs =
            stored.is_active() && stored.spec.workload().connector() != Connector::Sdk;
        has_programs.then(|| Application::clone(stored))
    }

    /// Adds the replacement of the application's processes to the step's transaction. Returns `Waiting` instead while
    /// an old process could pass for its successor.
    pub(super) fn replace_programs(&mut self) -> ApiResult<Progress> {
        let Some(mut application) = self.application_with_programs() else {
            return Ok(Progress::Done);
        };

        let status = &mut application.status;
        if application.spec.members.is_some() {
            // Members restart one at a time, so that they keep their quorum.
            status.retired_revision = status.last_revision;
            self.supersede_restart()?;
        } else if merge_equal_revisions(status) {
            self.ctx.txn.save(&application)?;
            let reason = "the restore takes over the restart of the instances";
            self.log("switching", reason.to_owned());
            return Ok(Progress::Waiting);
        } else if let Some(waiting) = self.await_old_instances() {
            return Ok(waiting);
        } else {
            renumber(status);
        }
        status.conditions.clear();

        self.ctx.txn.save(&application)?;
        Ok(Progress::Done)
    }

    /// Ends a restart of the members without its undo, which would let the old members stay.
    fn supersede_restart(&mut self) -> ApiResult<()> {
        let cache = self.ctx.cluster.unguarded_snapshot();
        for other in cache.operations.values() {
            if other.spec.is::<RestartApplication>()
                && other.spec.target.name == self.restore.application.as_str()
            {
                let mut restart = other.clone();
                let reason = format!("superseded by {}", self.restore.operation);
                let now = self.ctx.cluster.now();
                restart.status.fail("failed", reason, now);
                self.ctx.txn.save(&restart)?;
            }
        }
        Ok(())
    }

    /// Whether the step has lasted longer than the stop of a process with this grace period may take. No host may keep
    /// the units closed beyond that time.
    pub(super) fn has_outlasted(&self, grace: Duration) -> bool {
        self.ctx.cluster.now() > self.step_started_at() + grace + STOP_MARGIN
    }

    /// Returns the step's result while a host still runs a replaced instance, which could write while it stops.
    pub(super) fn await_old_instances(&mut self) -> Option<Progress> {
        let host = self.host_with_old_instance()?;
        self.ctx.retry_after = Some(CALL_INTERVAL);
        Some(self.wait(format!("waiting for {host} to stop the old instances")))
    }

    fn host_with_old_instance(&self) -> Option<HostId> {
        let cluster = &self.ctx.cluster;
        let cache = cluster.unguarded_snapshot();
        let application = cache.applications.get(&self.restore.application)?;
        let status = &application.status;

        let revisions = status.revisions.iter();
        if self.has_outlasted(revisions.map(|kept| kept.template.grace_period()).max()?) {
            return None;
        }

        let mut reported = instances::reported(cluster, application.id()).into_iter();
        let old = reported.find(|one| one.revision != 0 && status.template(one.revision).is_none());
        old.map(|instance| instance.host)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// What a host compares to decide whether it keeps a process: the first number and the command of each set.
    fn processes(status: &ApplicationStatus) -> Vec<(u16, String)> {
        let sets = status.instances_in(&"a".parse().unwrap());
        let sets = sets.idle.into_iter().chain([sets.serving]);
        sets.map(|set| {
            let template = status.template(set.revision).unwrap();
            (set.first, template.command.clone())
        })
        .collect()
    }

    #[test]
    fn no_process_survives_at_any_stage_of_a_restart_or_a_deployment() {
        let set = |revision: u64, first: u16| json!({"revision": revision, "first": first});
        let stages = [
            (set(4, 0), Value::Null),
            (set(4, 0), set(5, 32)),
            (set(5, 32), set(4, 0)),
            (set(5, 32), Value::Null),
        ];

        for (new_command, is_restart) in [("old", true), ("new", false)] {
            for (serving, idle) in &stages {
                let mut status: ApplicationStatus = serde_json::from_value(json!({
                    "last_revision": 5,
                    "revisions": [
                        {"number": 4, "template": {"command": "old"}},
                        {"number": 5, "template": {"command": new_command}},
                    ],
                    "data_centers": {"a": {"serving": serving, "idle": idle}},
                }))
                .unwrap();

                assert_eq!(merge_equal_revisions(&mut status), is_restart);
                assert!(!merge_equal_revisions(&mut status));
                let old = processes(&status);
                renumber(&mut status);

                let new = processes(&status);
                assert!(new.iter().all(|one| !old.contains(one)), "{old:?} {new:?}");
                assert!(status.revisions.iter().all(|kept| kept.number > 5));
            }
        }
    }
}
