//! Deletes the Kubernetes objects of a host that are no longer desired.

use std::collections::BTreeSet;

use dujiang_api::application::member_set::volumes_dir;
use dujiang_api::deletion::TombstoneSpec;
use serde_json::Value;

use crate::cluster::{Cluster, ClusterError, text};
use crate::manifests::DesiredState;
use crate::stateful::{APPLICATION_UID_LABEL, Member, VOLUME_LABEL};

/// Deletes the host's objects that belong to no workload of `state`, and the claims whose data may be erased.
pub(crate) async fn remove_outdated(
    cluster: &Cluster,
    state: &DesiredState,
) -> Result<(), ClusterError> {
    let workloads = state.workloads.iter();
    let members: Vec<Member<'_>> = workloads
        .clone()
        .filter_map(|workload| state.member_of(workload))
        .collect();
    let desired: BTreeSet<String> = workloads
        .map(|workload| state.name_of(workload))
        .chain(members.iter().map(|member| member.name()))
        .collect();
    let is_outdated = |object: &Value| !desired.contains(text(object, "/metadata/name"));

    for kind in ["Deployment", "Secret", "ConfigMap", "NetworkPolicy"] {
        remove_if(cluster, state, kind, &is_outdated).await?;
    }

    let of_members = async {
        remove_if(cluster, state, "StatefulSet", &is_outdated).await?;
        let is_erasable = |claim: &Value| is_erasable(claim, &members, &state.tombstones);
        remove_if(cluster, state, "PersistentVolumeClaim", &is_erasable).await
    };
    match of_members.await {
        // A cluster without members does not have to grant access to these kinds.
        Err(error) if members.is_empty() => {
            tracing::debug!(%error, "cannot delete the objects of members");
            Ok(())
        }
        result => result,
    }
}

async fn remove_if(
    cluster: &Cluster,
    state: &DesiredState,
    kind: &str,
    is_garbage: &(dyn Fn(&Value) -> bool + Sync),
) -> Result<(), ClusterError> {
    for object in cluster.list(kind, &state.selector()).await? {
        if is_garbage(&object) {
            cluster.delete(kind, &object).await?;
        }
    }

    Ok(())
}

/// Whether a claim's application has been purged, or its member has been replaced twice since. The last replaced volume
/// stays, because it may hold writes whose loss operators have accepted.
fn is_erasable(claim: &Value, members: &[Member<'_>], tombstones: &BTreeSet<String>) -> bool {
    let label = |name: &str| {
        claim["metadata"]["labels"][name]
            .as_str()
            .unwrap_or_default()
    };
    let uid = label(APPLICATION_UID_LABEL);
    let volume = label(VOLUME_LABEL).parse().unwrap_or(u32::MAX);

    let is_superseded = |member: &Member<'_>| {
        member.routes.uid == uid && volume < member.volume().saturating_sub(1)
    };
    tombstones.contains(&TombstoneSpec::name_for(&volumes_dir(uid)))
        || members.iter().any(is_superseded)
}
