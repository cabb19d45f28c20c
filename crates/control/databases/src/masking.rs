//! Decides which copies must be masked, and compares an application's masking policy with its tables.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use dujiang_access::Action;
use dujiang_api::Object;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::operation::OperationSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::router::Routes;
use dujiang_control_core::{Cluster, codec};
use dujiang_database::command::Command;
use dujiang_database::import::ExportDatabase;
use dujiang_database::masking::{Masking, MaskingCoverage, MaskingPolicySpec, Table, coverage};
use dujiang_service::routes;
use dujiang_store::Txn;
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Revision, Scope};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::keys::DatabaseKeys;
use crate::{agents, lineage};

/// The version of the policy and of the key with which all units of one restore are masked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MaskingVersion {
    /// The application whose data is masked.
    application: AppId,
    /// The policy's generation, which approvers and auditors see.
    pub(crate) generation: u64,
    revision: Revision,
    environment: Scope,
    secret_version: u32,
}

impl MaskingVersion {
    /// The current policy of `application`, for a copy into `environment`. Fails if the application has no policy.
    pub(crate) fn current(
        cluster: &Cluster,
        application: &AppId,
        environment: &Scope,
    ) -> ApiResult<Self> {
        let metadata = policy(cluster, application)?.metadata;

        Ok(Self {
            application: application.clone(),
            generation: metadata.generation,
            revision: metadata.revision,
            environment: environment.clone(),
            secret_version: DatabaseKeys::of(cluster).keyring().secret_version(),
        })
    }

    /// The rules for an agent. Fails if the policy has changed, because the change may hide a column that was kept.
    pub(crate) fn resolve(&self, cluster: &Cluster) -> ApiResult<Masking> {
        let policy = policy(cluster, &self.application)?;
        if policy.metadata.revision != self.revision {
            return Err(rejected(
                "the masking policy has changed during the restore; request the restore again",
            ));
        }

        Ok(Masking {
            policy: policy.spec,
            environment: self.environment.clone(),
            secret_version: self.secret_version,
            key: None,
        })
    }

    /// Fails if the policy does not cover the application's current tables. This only saves the time of a restore that
    /// would fail: agents check the restored tables. So an unreachable primary is no error.
    pub(crate) async fn check_current_tables(&self, cluster: &Cluster) -> ApiResult<()> {
        match current_coverage(cluster, self.application.as_str()).await {
            Ok(coverage) => coverage.check().map_err(rejected),
            Err(_) => Ok(()),
        }
    }
}

fn policy(cluster: &Cluster, application: &AppId) -> ApiResult<Object<MaskingPolicySpec>> {
    let cache = cluster.unguarded_snapshot();
    let policy = cache.get::<MaskingPolicySpec>(application.as_str());

    policy.cloned().ok_or_else(|| {
        let name = name_of(application.as_str());
        rejected(format!(
            "a copy into the dev/test zone must be masked, but {name} has no MaskingPolicy; `dujiang app masking --template` prints one to complete"
        ))
    })
}

/// Whether data that is copied from the environment `from` into the environment `to` must be masked.
fn is_required(cache: &ResourceCache, from: &Scope, to: &Scope) -> bool {
    cache.is_in_zone(to, DEV_TEST) && !cache.is_in_zone(from, DEV_TEST)
}

/// The store key that marks the dump with this SHA-256 as an export from outside the dev/test zone. The key is never
/// removed, because the file outlives the export's operation and its environment.
fn export_key(sha256: &str) -> String {
    format!("unmasked-exports/{sha256}")
}

/// Adds to `txn` the record by which [`check_dump`] recognizes a dump that was exported from the environment `from`.
pub(crate) fn record_export(
    cache: &ResourceCache,
    sha256: &str,
    from: &Scope,
    txn: &mut Txn,
) -> ApiResult<()> {
    if !cache.is_in_zone(from, DEV_TEST) {
        *txn = std::mem::take(txn).put(export_key(sha256), codec::encode(from)?);
    }
    Ok(())
}

/// Refuses to import a dump into the dev/test zone if an export from another zone has produced that dump. This
/// prevents only accidents. The holder of a dump can edit the dump, so the approval of the export protects the data.
pub(crate) async fn check_dump(cluster: &Cluster, sha256: &str, to: &Scope) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    let is_recorded =
        cache.is_in_zone(to, DEV_TEST) && cluster.store().get(&export_key(sha256)).await?.is_some();

    // An export of version 0.2 gets its record only after the upgrade of the platform.
    let is_unmasked = is_recorded
        || cache.list::<OperationSpec>().any(|operation| {
            operation.spec.is::<ExportDatabase>()
                && operation
                    .status
                    .result
                    .as_ref()
                    .is_some_and(|report| report["sha256"] == sha256)
                && is_required(&cache, operation.scope(), to)
        });
    if is_unmasked {
        return Err(rejected(
            "this dump was exported from another zone, and is not masked; copy the data with `dujiang app restore --into`",
        ));
    }

    Ok(())
}

async fn current_coverage(cluster: &Cluster, application: &str) -> ApiResult<MaskingCoverage> {
    let mut units = lineage::units(&cluster.unguarded_snapshot(), application);
    units.retain(|unit| !unit.spec.slots.is_empty());
    if units.is_empty() {
        return Err(rejected(format!(
            "{} has no database",
            name_of(application)
        )));
    }

    let mut calls = Vec::new();
    for unit in &units {
        let call = agents::call::<Vec<Table>>(
            cluster,
            unit,
            &unit.status.home,
            Command::ListMaskableTables,
        );
        calls.push(Box::pin(call));
    }
    let tables = try_join_all(calls).await?.concat();

    let stored = cluster
        .resources
        .get::<MaskingPolicySpec>(application)
        .await?;
    let policy = stored.map_or_default(|policy| policy.spec);
    Ok(coverage(&policy, &tables))
}

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(Action::DatabasesList, routes!(get_masking_coverage));
}

/// Compares the application's `MaskingPolicy` with the columns of its units, and lists the columns that have no rule.
#[utoipa::path(get, path = "/v1/applications/{name}/masking", tag = "databases", params(("name" = String, Path,)),
    responses((status = 200, body = MaskingCoverage)))]
async fn get_masking_coverage(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
) -> ApiResult<Json<MaskingCoverage>> {
    cluster.require::<ApplicationSpec>(&name).await?;
    current_coverage(&cluster, &name).await.map(Json)
}
