//! Replaces an application's processes when a restore replaces its databases or its files.
//!
//! A process that survives a restore could serve discarded data from its memory, or write that data back. An ordinary
//! restart keeps the old instances until the new instances are ready, and restarts members one at a time. A restore
//! instead stops all old processes at once, and waits for their end before the restored data can be written.
//!
//! Hosts start the new instances when a restored database runs. Files have no closed state, so a restore of files also
//! holds the new instances until the restored files are in place.
//!
//! A host keeps a process whose number and template stay the same. During a restart, both ranges of numbers have the
//! same template, so no number is free for a new process. The restore therefore first ends the restart, and waits until
//! the hosts have seen that.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::application::Application;
use dujiang_api::application::instances::ApplicationStatus;
use dujiang_api::application::workload::Connector;
use dujiang_api::operation::Params as _;
use dujiang_control_core::error::ApiResult;
use dujiang_database::operation::RestoreApplication;
use dujiang_types::HostId;
use dujiang_workflow::Progress;

use super::attempt::Attempt;
use crate::instances::{self, ReportedInstance};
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

/// Gives each revision a new number. The templates stay, and so a deployment or a canary continues from where it is.
fn renumber(status: &mut ApplicationStatus) {
    let numbers = status.revisions.iter().map(|revision| revision.number);
    let offset = (status.last_revision + 1).saturating_sub(numbers.min().unwrap_or(1));
    status.last_revision += offset;
    for revision in &mut status.revisions {
        revision.number += offset;
    }

    map_references(status, |number| number + offset);
}

/// Gives each instance set the other range of instances, so that hosts replace every instance.
fn swap_ranges(status: &mut ApplicationStatus) {
    for sets in status.data_centers.values_mut() {
        for set in sets.idle.iter_mut().chain([&mut sets.serving]) {
            *set = set.successor(set.revision);
        }
    }
}

/// The longest time that a process of the application has to stop.
fn grace_of(status: &ApplicationStatus) -> Duration {
    let revisions = status.revisions.iter();
    let periods = revisions.map(|kept| kept.template.grace_period());
    periods.max().unwrap_or_default()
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
    pub(super) fn replace_programs(&mut self, replaces_files: bool) -> ApiResult<Progress> {
        let Some(mut application) = self.application_with_programs() else {
            return Ok(Progress::Done);
        };

        // A member keeps its range, because its host replaces it for a new revision number alone.
        let status = &mut application.status;
        if application.spec.members.is_none() {
            if merge_equal_revisions(status) {
                self.ctx.txn.save(&application)?;
                let reason = "the restore takes over the restart of the instances";
                self.log("switching", reason.to_owned());
                return Ok(Progress::Waiting);
            }
            if let Some(waiting) = self.await_old_instances() {
                return Ok(waiting);
            }
            swap_ranges(status);
        }
        renumber(status);
        status.conditions.clear();

        if replaces_files {
            let restore = self.operation.name().to_owned();
            application.spec.held_by.get_or_insert(restore);
        }
        self.ctx.txn.save(&application)?;
        Ok(Progress::Done)
    }

    /// Waits until the replaced instances and the cancelled commands have stopped.
    pub(crate) fn stop_programs(&mut self, replaces_files: bool) -> ApiResult<Progress> {
        if replaces_files {
            self.cancel_commands()?;
        }
        if let Some(waiting) = self.await_old_instances().or_else(|| self.await_commands()) {
            return Ok(waiting);
        }

        // No host reports a terminating Pod, which still works for up to its grace period.
        let replaced = self.application_with_programs();
        let with_pods = replaced.filter(|application| application.status.has_pods());
        if with_pods.is_some_and(|application| !self.has_outlasted(grace_of(&application.status))) {
            self.ctx.retry_after = Some(CALL_INTERVAL);
            return Ok(self.wait("waiting for the grace period of the old Pods".to_owned()));
        }
        Ok(Progress::Done)
    }

    /// Lets the new instances start, even if an earlier, failed restore has held them.
    pub(crate) fn start_programs(&mut self) -> ApiResult<Progress> {
        let cache = self.ctx.cluster.unguarded_snapshot();
        let Some(stored) = cache.applications.get(&self.restore.application) else {
            return Ok(Progress::Done);
        };

        let holder = stored.spec.held_by.as_ref();
        if holder.is_some_and(|name| name.starts_with(RestoreApplication::TYPE)) {
            // A hold does not keep a command from starting, and from reading the old files.
            self.cancel_commands()?;
            if let Some(waiting) = self.await_commands() {
                return Ok(waiting);
            }

            let mut application = Application::clone(stored);
            application.spec.held_by = None;
            // The time that the instances have to become ready begins now.
            application.status.conditions.clear();
            self.ctx.txn.save(&application)?;
        }
        Ok(Progress::Done)
    }

    /// Whether the step has lasted longer than the stop of a process with this grace period may take. No host may keep
    /// the units closed beyond that time.
    pub(super) fn has_outlasted(&self, grace: Duration) -> bool {
        self.ctx.cluster.now() > self.step_started_at() + grace + STOP_MARGIN
    }

    /// Returns the step's result while a host still runs a replaced instance, which could write while it stops.
    fn await_old_instances(&mut self) -> Option<Progress> {
        let host = self.host_with_old_instance()?;
        self.ctx.retry_after = Some(CALL_INTERVAL);
        Some(self.wait(format!("waiting for {host} to stop the old instances")))
    }

    fn host_with_old_instance(&self) -> Option<HostId> {
        let cluster = &self.ctx.cluster;
        let cache = cluster.unguarded_snapshot();
        let application = cache.applications.get(&self.restore.application)?;
        let status = &application.status;

        if self.has_outlasted(grace_of(status)) {
            return None;
        }

        let mut reported = instances::reported(cluster, application.id()).into_iter();
        let is_old = |one: &ReportedInstance| {
            one.revision != 0 && (one.has_predecessor || status.template(one.revision).is_none())
        };
        reported.find(is_old).map(|instance| instance.host)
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
                swap_ranges(&mut status);
                renumber(&mut status);

                let new = processes(&status);
                assert!(new.iter().all(|one| !old.contains(one)), "{old:?} {new:?}");
                assert!(status.revisions.iter().all(|kept| kept.number > 5));
            }
        }
    }
}
