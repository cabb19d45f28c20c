//! Four-eyes recovery from the loss of the control store's quorum, on any surviving control host.
//!
//! Without a quorum, the control plane can neither promote replicas nor store an approval. So the request awaits its
//! approval in a file on the surviving host.
//!
//! 1. One operator makes the request. It waits until the quorum is known to be lost, and records the unreachable hosts.
//! 2. Another operator approves it on the same host within 24 hours.
//! 3. The approval copies the local member's records into a single-member store of a new generation. It adds an
//!    approved `recover-units` operation for the hosts that were unreachable both at the request and now.
//! 4. After a last check that no member has regained a quorum, the new store replaces the old store. The new control
//!    plane finds `recover-units` there, and runs it.
//!
//! For example, chengdu-1 and chengdu-2 lose power at 14:00. On the control host of guiyang-1, li requests the recovery
//! at 14:10, and wang approves it at 14:15. The replica of unit-1 in guiyang-1 is promoted. Commits that only the
//! Chengdu hosts hold are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use dujiang_agent::member::{CONFIRMATION_TTL, MemberRecord, Stage};
use dujiang_api::host::etcd_member::MemberReport;
use dujiang_api::operation::{Operation, OperationSpec, RecoverStore, RecoverUnits};
use dujiang_api::status::{Restored, Status, UnitView};
use dujiang_api::unit::rpo::ReplicationLag;
use dujiang_control_core::operations::child_operation;
use dujiang_failover::restore::RestorePlan;
use dujiang_service::build;
use dujiang_store::backup::BackupEntry;
use dujiang_store::offline::OfflineRecords;
use dujiang_types::validation::join;
use dujiang_types::{DcId, Failure, HostId, Revision, UnitId};
use futures_util::future::join_all;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::control_host::{ControlHost, POLL_INTERVAL, is_listening};
use super::records::{self, Replacement};

const REQUEST_FILE: &str = "run/store-recover.json";
const APPROVAL_TTL: Duration = Duration::from_secs(24 * 3600);
/// The maximum age of an etcd member's report. A member that is still reported as voting after this time really has a
/// quorum.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);

/// A request to recover the control store from the loss of its quorum, which awaits a second operator's approval. It is
/// kept in a file on the surviving host, because the store cannot be written.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The ID of the recovery request, which is also the name of its operation. The second operator passes it to
    /// `dujiang store recover --approve`.
    pub id: String,
    /// The hosts whose agents were unreachable when the recovery was requested. Commits that only these hosts hold are
    /// given up.
    pub lost: BTreeSet<HostId>,
    /// The last known replication lag of each unit's replicas, by data center, which estimates the data that the
    /// recovery would lose. Empty if no surviving control server has supplied it.
    pub lag: BTreeMap<UnitId, BTreeMap<DcId, ReplicationLag>>,
    /// The upper bound of each unit's loss: a surviving replica has every commit before this time. A unit is missing if
    /// no bound is known.
    #[serde(default)]
    pub at_risk_since: BTreeMap<UnitId, Timestamp>,
    /// The scope and name of each unit in `lag`, for display.
    #[serde(default)]
    pub paths: BTreeMap<UnitId, String>,
    /// The generation of the control store when the recovery was requested. The request cannot be approved once the
    /// store has another generation.
    generation: Revision,
    operation: Operation,
}

/// Why the control store must not be recovered now: it has a quorum, it was already replaced, or it has lost its quorum
/// too recently.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("the control plane is healthy and needs no recovery: the member at {0} has a quorum")]
    Healthy(IpAddr),
    #[error("the store was already recovered or restored; this host joins the member at {0}")]
    Superseded(IpAddr),
    #[error("the quorum was lost moments ago, so the other members may not be fenced yet")]
    Recent,
}

fn check(record: &MemberRecord, reports: &BTreeMap<IpAddr, MemberReport>) -> Result<(), Refusal> {
    for (address, report) in reports {
        if report.generation > record.generation {
            return Err(Refusal::Superseded(*address));
        }
        if report.is_voting() {
            return Err(Refusal::Healthy(*address));
        }
    }

    // A member that lost the quorum together with the local member is fenced at the same time. A member that answers
    // learns of the recovery at once.
    let is_complete = record
        .control_hosts
        .iter()
        .all(|address| reports.contains_key(address));
    if is_complete
        || reports
            .values()
            .all(|report| report.confirmed_age_ms.is_none())
    {
        return Ok(());
    }
    Err(Refusal::Recent)
}

/// Waits until the control store's quorum is known to be lost, so that a recovery is safe, and returns the store
/// generation of the local etcd member. Fails if the store is healthy or was already recovered, or if this host has no
/// current copy of it.
async fn wait_until_recoverable(host: &ControlHost) -> Result<Revision, Failure> {
    let started = Instant::now();
    loop {
        let record = host.record()?;
        if record.stage != Stage::Voter || !host.member.has_data() {
            return Err(
                Failure::rejected("this host has no current copy of the store")
                    .hint("use another control host, or `dujiang store restore`"),
            );
        }

        let reports = host.reports().await?;
        host.own(&reports)?;
        match check(&record, &reports) {
            Ok(()) => return Ok(record.generation),
            Err(Refusal::Healthy(_)) if started.elapsed() < REPORT_AGE_MAX => {}
            Err(Refusal::Recent) if started.elapsed() < 2 * CONFIRMATION_TTL => {}
            Err(refusal) => return Err(Failure::rejected(refusal)),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Creates a recovery request and saves it on this host, replacing any earlier request. First waits until the quorum is
/// known to be lost. `last_status` comes from a surviving control server, and supplies the last known replication lag.
pub async fn request(
    host: &ControlHost,
    reason: &str,
    operator: &str,
    last_status: Option<&Status>,
) -> Result<Request, Failure> {
    let generation = wait_until_recoverable(host).await?;

    let lost = unreachable_hosts(&host.read().await?.entries).await?;

    let id = format!("recover-store-{:08x}", rand::random::<u32>());
    let from = host.config.name.clone();
    let summary = format!("recovery from the etcd member of {from}: {reason}");
    let spec = OperationSpec::new(&RecoverStore {
        from,
        reason: reason.to_owned(),
    })
    .by(operator);
    let units = last_status.into_iter().flat_map(|status| &status.units);

    let request = Request {
        operation: dujiang_workflow::request(
            &id,
            spec,
            &summary,
            Some(APPROVAL_TTL),
            Timestamp::now(),
        ),
        paths: units
            .clone()
            .map(|(name, view)| (name.clone(), view.unit.path()))
            .collect(),
        at_risk_since: units
            .clone()
            .filter_map(|(name, view)| Some((name.clone(), view.rpo.at_risk_since?)))
            .collect(),
        lag: units
            .map(|(name, view)| (name.clone(), lag(view)))
            .collect(),
        id,
        lost,
        generation,
    };
    host.data.write(REQUEST_FILE, &request)?;

    Ok(request)
}

/// Approves the recovery request `id` as `operator`, and replaces the control store with a new generation built from
/// the local member's records. Returns a summary of the new store, and the name of the `recover-units` operation in it.
pub async fn approve(
    host: &ControlHost,
    id: &str,
    operator: &str,
) -> Result<(Replacement, String), Failure> {
    let not_found = || {
        Failure::usage(format!("recovery request {id} was not found on this host"))
            .hint("create one with `dujiang store recover --reason TEXT --request`")
    };
    let current = host.record()?.generation;
    let request = host
        .data
        .read::<Request>(REQUEST_FILE)?
        .filter(|request| request.id == id && request.generation == current);
    let Request {
        lost,
        lag,
        mut operation,
        ..
    } = request.ok_or_else(not_found)?;
    let RecoverStore { reason, .. } = operation.spec.parse().ok_or_else(not_found)?;

    let now = Timestamp::now();
    dujiang_workflow::approve(&mut operation, operator, now).map_err(Failure::rejected)?;
    wait_until_recoverable(host).await?;

    // A host that has returned since the request may hold commits, so it no longer counts as lost, and the recovery
    // waits for its report.
    let content = host.read().await?;
    let still_unreachable = unreachable_hosts(&content.entries).await?;
    let lost: BTreeSet<HostId> = lost.intersection(&still_unreachable).cloned().collect();

    let summary = format!("serve without the hosts [{}]", join(&lost));
    let mut units = child_operation(
        &operation,
        OperationSpec::new(&RecoverUnits {
            hosts: lost,
            services: [].into(),
            restore_files: false,
        }),
        &summary,
        now,
    );
    units.status.approval.clone_from(&operation.status.approval);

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

    let (mut entries, replacement) = records::convert(&content.entries, &plan)?;
    let offline =
        OfflineRecords::new(build::current(), &content.entries).map_err(Failure::failed)?;
    entries.push((
        units.key(),
        offline.encode(&units).map_err(Failure::failed)?,
    ));
    entries.sort_unstable();
    let staged = host.stage(replacement.generation, &entries).await?;

    // The other members may have returned meanwhile.
    let record = MemberRecord {
        generation: current,
        ..host.record()?
    };
    check(&record, &host.reports().await?).map_err(Failure::rejected)?;
    host.commit(&staged, replacement.generation)?;
    host.data.remove(REQUEST_FILE)?;

    Ok((replacement, units.metadata.name))
}

/// Connects to the agent of every host among the control store's records, and returns the hosts whose agents refuse the
/// connection or do not answer.
async fn unreachable_hosts(entries: &[BackupEntry]) -> Result<BTreeSet<HostId>, Failure> {
    let hosts = records::hosts(entries)?;
    let probes = join_all(
        hosts
            .values()
            .map(|host| is_listening(host.agent_address())),
    )
    .await;

    Ok(hosts
        .into_keys()
        .zip(probes)
        .filter_map(|(name, is_running)| (is_running != Some(true)).then_some(name))
        .collect())
}

/// The last known replication lag of each of a unit's replicas by data center, with zero for the primary. It estimates
/// what a recovery would lose.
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
    use dujiang_api::host::etcd_member::MemberState;

    use super::*;

    #[test]
    fn recovers_only_when_no_member_can_serve() {
        let own = IpAddr::from([10, 3, 0, 1]);
        let other = IpAddr::from([10, 1, 0, 1]);
        let record = MemberRecord {
            control_hosts: [other].into(),
            ..MemberRecord::default()
        };

        let fenced = MemberReport::default();
        let confirmed = MemberReport {
            confirmed_age_ms: Some(1),
            ..fenced.clone()
        };
        let voting = MemberReport {
            state: MemberState::Voting,
            ..confirmed.clone()
        };
        let later = MemberReport {
            generation: Revision(1),
            ..fenced.clone()
        };

        for (local, remote, expected) in [
            (&fenced, None, Ok(())),
            (&confirmed, None, Err(Refusal::Recent)),
            (&confirmed, Some(&confirmed), Ok(())),
            (&fenced, Some(&voting), Err(Refusal::Healthy(other))),
            (&fenced, Some(&later), Err(Refusal::Superseded(other))),
        ] {
            let mut reports = BTreeMap::from([(own, local.clone())]);
            reports.extend(remote.map(|report| (other, report.clone())));
            assert_eq!(check(&record, &reports), expected, "{reports:?}");
        }
    }
}
