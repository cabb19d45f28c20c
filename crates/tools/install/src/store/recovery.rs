//! Four-eyes recovery of the control store from its last etcd member, after a loss of quorum.
//!
//! The store is unavailable, so the operation awaits its approval in a file in the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::operation::{Operation, OperationSpec, RecoverStore};
use dujiang_api::rpo::ReplicationLag;
use dujiang_api::status::{Restored, Status, UnitView};
use dujiang_api::{DcId, UnitId};
use dujiang_failover::restore::RestorePlan;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::etcd;
use super::replace::{self, RECOVERY_FILE, Replacement};
use crate::data_dir::DataDir;
use crate::failure::Failure;
use crate::manifest::Manifest;

const APPROVAL_TTL: Duration = Duration::from_secs(24 * 3600);

/// A recovery that awaits approval.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The operation's name, which the approver passes.
    pub id: String,
    /// The last known replication lag of each unit's replicas.
    pub lag: BTreeMap<UnitId, BTreeMap<DcId, ReplicationLag>>,
    operation: Operation,
}

/// Stores a request, replacing any earlier one. `last_status` comes from a surviving control server.
pub fn request(
    data: &DataDir,
    params: &RecoverStore,
    operator: &str,
    last_status: Option<&Status>,
    now: Timestamp,
) -> Result<Request, Failure> {
    single_member_manifest(data, &params.from)?;
    let id = format!("recover-store-{:08x}", rand::random::<u32>());
    let spec = OperationSpec::new(params).by(operator);
    let summary = format!(
        "recovery from the etcd member in {}: {}",
        params.from, params.reason
    );
    let operation = dujiang_workflow::request(&id, spec, &summary, Some(APPROVAL_TTL), now);
    let units = last_status.into_iter().flat_map(|status| &status.units);

    let request = Request {
        id,
        lag: units
            .map(|(name, view)| (name.clone(), lag(view)))
            .collect(),
        operation,
    };
    data.write(RECOVERY_FILE, &request)?;

    Ok(request)
}

/// Approves the request and replaces the store with a single-member cluster. The platform must be stopped.
pub async fn approve(
    data: &DataDir,
    id: &str,
    operator: &str,
    now: Timestamp,
) -> Result<Replacement, Failure> {
    let _lock = replace::lock_stopped(data)?;
    if let Some(resumed) = replace::resume(data)
        .await?
        .filter(|resumed| resumed.operation == id)
    {
        return Ok(resumed);
    }

    let not_found = || {
        Failure::usage(format!("recovery request {id} was not found"))
            .hint("create one with `dujiang store recover --from DC --reason TEXT --request`")
    };
    let request = data
        .read::<Request>(RECOVERY_FILE)?
        .filter(|request| request.id == id);
    let Request {
        lag, mut operation, ..
    } = request.ok_or_else(not_found)?;
    let RecoverStore { from, reason } = operation.spec.parse().ok_or_else(not_found)?;
    dujiang_workflow::approve(&mut operation, operator, now)
        .map_err(|error| Failure::rejected(error.to_string()))?;

    let manifest = single_member_manifest(data, &from)?;
    let content = etcd::read_member(data, &from).await?;
    let restored = Restored {
        at: now,
        taken_at: now,
        revision: content.revision,
        requested_by: format!("{} ({reason})", operation.spec.requested_by),
        approved_by: Some(operator.to_owned()),
        lag,
    };

    let plan = RestorePlan {
        restored,
        operation,
        excluded_units: BTreeSet::new(),
    };
    replace::run(data, &manifest, &content.entries, plan).await
}

/// Returns the manifest of the recovered platform, or an error if `dc` cannot be its only member.
fn single_member_manifest(data: &DataDir, dc: &DcId) -> Result<Manifest, Failure> {
    let manifest = data.manifest()?;
    if !data.has_etcd() {
        return Err(
            Failure::usage("this platform does not use etcd").hint("use `dujiang store restore`")
        );
    }

    if manifest
        .witness
        .as_ref()
        .is_some_and(|witness| witness.name == *dc)
    {
        return Err(
            Failure::usage(format!("{dc} is a witness and has no control server"))
                .hint("choose a data center"),
        );
    }

    if !manifest.members().contains_key(dc) || !data.etcd_dir(dc).exists() {
        return Err(Failure::usage(format!(
            "{dc} has no etcd member in {}",
            data.etcd_dir(dc).display()
        )));
    }

    Ok(Manifest {
        member_names: [dc.clone()].into(),
        ..manifest
    })
}

/// The lag of every replica, including zero for the primary.
fn lag(view: &UnitView) -> BTreeMap<DcId, ReplicationLag> {
    let mut lag = view.rpo.lag.clone();
    let transactions = lag.values().find_map(|lag| lag.transactions).map(|_| 0);
    lag.insert(
        view.unit.status.home.clone(),
        ReplicationLag {
            transactions,
            ..ReplicationLag::default()
        },
    );

    lag
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan as _;

    use super::*;
    use crate::store::replace::tests::{empty_backup, platform};

    #[tokio::test]
    async fn restores_all_members_then_recovers_from_one() {
        let (_dir, data) = platform(true);
        let restored = replace::restore(&data, &empty_backup(), BTreeSet::new())
            .await
            .unwrap();
        assert_eq!((restored.replaced.len(), data.etcd_members().len()), (3, 3));
        for dc in data.etcd_members() {
            assert_eq!(
                etcd::read_member(&data, &dc).await.unwrap().entries.len(),
                restored.entries,
                "{dc}"
            );
        }

        let now = Timestamp::now();
        let params = RecoverStore {
            from: "guiyang-1".parse().unwrap(),
            reason: "earthquake".to_owned(),
        };
        let id = request(&data, &params, "ann", None, now).unwrap().id;
        for (operator, hours, expected) in [
            ("ann", 1, "another operator"),
            ("bob", 25, "request it again"),
        ] {
            let error = approve(&data, &id, operator, now + hours.hours())
                .await
                .unwrap_err();
            assert!(error.message().contains(expected), "{error}");
        }
        approve(&data, &id, "bob", now).await.unwrap();
        assert_eq!(
            data.manifest().unwrap().member_names,
            [params.from.clone()].into()
        );
        let entries = etcd::read_member(&data, &params.from)
            .await
            .unwrap()
            .entries;
        let record: Restored = entries
            .iter()
            .find_map(|entry| serde_json::from_str(&entry.value).ok())
            .unwrap();
        assert_eq!(
            (&*record.requested_by, record.approved_by.as_deref()),
            ("ann (earthquake)", Some("bob"))
        );
        assert!(
            approve(&data, &id, "bob", now).await.is_err(),
            "a request is used once"
        );
    }
}
