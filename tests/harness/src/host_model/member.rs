//! The members of a fake clustered engine, which can commit while the hosts of a majority are up.

use dujiang_api::application::instances::InstanceSet;
use dujiang_api::application::member_set::{
    CLUSTER_SECRET, MemberConfiguration, MemberHealth, MemberReport, MemberSetStatus,
};
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::protocol::report::Dependency;
use dujiang_assignment::Assignment;
use dujiang_assignment::member_task::{MemberAction, MemberOutcome, MemberTask};
use dujiang_client::tasks::TaskError;
use dujiang_types::{AppId, HostId};
use serde_json::{Value, json};

use super::world::{WorldState, require};

/// What the instances in `set` wait for: an account at each service that they use, or the secret of their members.
pub(super) fn missing_dependency(
    assignment: &Assignment,
    id: &AppId,
    set: InstanceSet,
) -> Option<Dependency> {
    let status = &assignment.applications.get(id)?.status;
    let template = status.template(set.revision)?;
    if !status.has_accounts(template) {
        return Some(Dependency::Service);
    }

    let secrets = assignment.secrets.get(id);
    let has_secret = secrets.is_some_and(|stored| stored.secrets.contains_key(CLUSTER_SECRET));
    (template.members.is_some() && !has_secret).then_some(Dependency::Credentials)
}

/// The answer of the application's member on `host`; `None` if the application has no member there.
pub(super) fn member_report(
    assignment: &Assignment,
    id: &AppId,
    host: &HostId,
    world: &WorldState,
) -> Option<MemberReport> {
    let application = assignment.applications.get(id)?;
    let single_writer = application.spec.members.as_ref()?.single_writer;
    let set = application.status.members.as_ref()?;
    let index = set.routes.index_on(host)?;
    let mut healths = member_healths(set, single_writer, world);

    // As in the sidecar, the first member that admits applications runs the `configure` script.
    let first_serving = healths
        .iter()
        .position(|health| health.serves(single_writer));
    let has_duty = set.is_initialized && first_serving == Some(index);
    let configure = || {
        let parameters = assignment
            .configs
            .get(id)
            .map(|config| config.values.clone());
        match &world.configuration_error {
            Some(message) => MemberConfiguration::Failed(message.clone()),
            None => MemberConfiguration::applied(&set.callers, &parameters.unwrap_or_default()),
        }
    };

    Some(MemberReport {
        volume: set.routes.members[index].volume,
        recovery: set.recovery.map_or(0, |recovery| recovery.number),
        health: healths.swap_remove(index),
        configuration: has_duty.then(configure),
    })
}

/// The health of each member, by index. A new member copies the data instantly, and the first ready member is the writer.
fn member_healths(
    set: &MemberSetStatus,
    single_writer: bool,
    world: &WorldState,
) -> Vec<MemberHealth> {
    let members = &set.routes.members;
    let is_up = |index: usize| {
        let host = members[index].host.as_ref();
        host.is_some_and(|host| !world.down.contains(host))
    };
    let running = (0..members.len()).filter(|index| is_up(*index)).count();
    let has_survivor = set
        .recovery
        .is_some_and(|recovery| is_up(recovery.survivor));
    let can_commit = 2 * running > members.len() || has_survivor;

    let mut healths = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let health = if !is_up(index) {
            MemberHealth::default()
        } else if let Some(health) = world.member_health.get(&member.dc) {
            health.clone()
        } else if can_commit {
            MemberHealth {
                ready: true,
                synced: true,
                has_data: true,
                ..MemberHealth::default()
            }
        } else {
            MemberHealth {
                has_data: set.is_initialized,
                ..MemberHealth::unready("no majority")
            }
        };
        healths.push(set.restrict(health));
    }

    if let Some(first) = healths.iter_mut().find(|health| health.ready) {
        first.writer = single_writer;
    }
    healths
}

/// The result of a member's task. A backup is named after the task that has taken the backup.
pub(super) fn run_member_task(
    task: &MemberTask,
    task_id: &str,
    world: &WorldState,
) -> Result<Value, TaskError> {
    let backup = match &task.action {
        MemberAction::BackUp => {
            world.check_repository()?;
            Some(FileBackup {
                id: task_id.to_owned(),
                time: world.now(),
                bytes: 0,
                replaced_at: None,
                read_at: None,
                key_version: task.passwords.active().number,
            })
        }
        MemberAction::Rewind { base, time } => Some(FileBackup {
            id: task_id.to_owned(),
            time: *time,
            ..base.clone()
        }),
        MemberAction::Verify(backup) | MemberAction::Restore(backup) => {
            let is_damaged = world.damaged_file_backups.contains(&backup.id);
            require(!is_damaged, "restic dump failed")?;
            None
        }
        MemberAction::Forget(_) | MemberAction::Import { .. } => None,
    };

    Ok(json!(MemberOutcome {
        backup,
        summary: "0 rows".to_owned(),
    }))
}
