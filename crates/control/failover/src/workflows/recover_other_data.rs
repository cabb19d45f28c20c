//! The parts of a region's recovery outside the units: the last member of each named service continues alone, and buckets and
//! volumes are restored.

use std::collections::BTreeMap;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::{
    Operation, OperationSpec, OperationState, PARENT_LABEL, RecoverFiles, RecoverUnits,
};
use dujiang_api::service::RecoverMembers;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Context, child_operation, wait};
use dujiang_hosts::store_recovery;
use dujiang_types::{DcId, Scope};
use dujiang_workflow::Progress;

use super::cutover::log_bounded;

/// The names of the child operations, by the name of what each recovers.
pub(super) type Children = BTreeMap<String, String>;

const OBJECT_STORE: &str = "the object store";

/// The data center of the only member of `application` that is on none of the lost hosts.
fn survivor(application: &Application, params: &RecoverUnits) -> ApiResult<DcId> {
    let sets = application.status.members.iter();
    let mut left = sets.flat_map(|set| &set.routes.members).filter(|member| {
        member
            .host
            .as_ref()
            .is_some_and(|host| !params.hosts.contains(host))
    });

    match (left.next(), left.next()) {
        (Some(member), None) => Ok(member.dc.clone()),
        _ => Err(rejected(format!(
            "{} does not have exactly one member outside the lost hosts",
            application.path()
        ))),
    }
}

fn statement(application: &Application, dc: &DcId) -> String {
    format!(
        "{}: the member in {dc} continues alone, and the other members are replaced by empty ones",
        application.path()
    )
}

/// What the approver accepts for each service, volume and bucket.
pub(super) async fn risks(cluster: &Cluster, params: &RecoverUnits) -> ApiResult<Vec<String>> {
    let mut risks = Vec::new();
    for id in &params.services {
        let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
        risks.push(statement(&application, &survivor(&application, params)?));
    }
    if params.restore_files {
        risks.extend(store_recovery::risks(cluster, &params.hosts)?);
    }
    Ok(risks)
}

/// Starts one more recovery under the approval of `parent`. Returns false if all have started.
pub(super) async fn start_next(
    ctx: &mut Context,
    params: &RecoverUnits,
    parent: &mut Operation,
    children: &mut Children,
) -> ApiResult<bool> {
    let Some(part) = next_part(&ctx.cluster, params, children).await? else {
        return Ok(false);
    };

    let now = ctx.cluster.now();
    let mut child = child_operation(parent, part.spec, &part.summary, now);
    child.metadata.scope = part.scope;
    let labels = &mut child.metadata.labels;
    labels.insert(PARENT_LABEL.to_owned(), parent.name().to_owned());
    child.status.approval.clone_from(&parent.status.approval);
    ctx.txn.save(&child)?;

    log_bounded(parent, &child.spec.kind, part.summary, now);
    children.insert(part.name, child.name().to_owned());
    Ok(true)
}

/// Waits for the recoveries, each of which has a deadline of its own, and fails `parent` if any has failed.
pub(super) async fn finish(
    cluster: &Cluster,
    parent: &mut Operation,
    children: &Children,
) -> ApiResult<Progress> {
    let mut failures = Vec::new();
    for (name, child) in children {
        let status = cluster.require::<OperationSpec>(child).await?.status;
        if !status.state.is_finished() {
            let reason = format!("{name} does not accept writes yet");
            return Ok(wait(parent, reason, cluster.now()));
        }
        if status.state != OperationState::Succeeded {
            let reason = status.events.last().map_or("", |event| &event.reason);
            failures.push(format!("{name}: {reason}"));
        }
    }

    if !failures.is_empty() {
        parent
            .status
            .fail("failed", failures.join("; "), cluster.now());
    }
    Ok(Progress::Done)
}

/// One child operation that has yet to start.
struct Part {
    name: String,
    spec: OperationSpec,
    summary: String,
    scope: Scope,
}

async fn next_part(
    cluster: &Cluster,
    params: &RecoverUnits,
    children: &Children,
) -> ApiResult<Option<Part>> {
    for id in &params.services {
        let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
        if !children.contains_key(&application.path()) {
            let dc = survivor(&application, params)?;
            return Ok(Some(Part {
                name: application.path(),
                summary: statement(&application, &dc),
                scope: application.scope().clone(),
                spec: OperationSpec::new(&RecoverMembers {
                    application: id.clone(),
                    dc,
                }),
            }));
        }
    }

    let is_due = params.restore_files && !children.contains_key(OBJECT_STORE);
    Ok(is_due.then(|| Part {
        name: OBJECT_STORE.to_owned(),
        summary: "restore the buckets and volumes from their last backups".to_owned(),
        scope: Scope::PLATFORM,
        spec: OperationSpec::new(&RecoverFiles {
            hosts: params.hosts.clone(),
        }),
    }))
}
