//! Grants the leases of primaries, in reply to their agents' reports. The code runs on the lease thread, and waits for
//! no controller.
//!
//! A primary may run only while it holds a lease, so that two primaries never accept writes at once.
//!
//! 1. An agent's report asks to renew the lease of each of its primaries, with the primary's epoch.
//! 2. The leader checks that the unit's record allows a lease for that host and epoch.
//! 3. The leader records the time of the grant, and only then replies. No other replica is promoted until that lease
//!    has expired.
//!
//! For example, chengdu-1 renews the lease of unit-1 for epoch 7 at 10:00:00, and is then cut off. After that lease has
//! expired, chengdu-2 becomes the primary in epoch 8. When chengdu-1 returns and asks to renew epoch 7, the reply has
//! no lease.

use std::collections::BTreeMap;

use dujiang_api::application::singleton::{Inquiry, LeaseRequest};
use dujiang_api::protocol::{AgentReply, AgentReport, Lease};
use dujiang_api::unit::UnitSpec;
use dujiang_types::{DcId, Epoch, HostId, Revision, UnitId};
use futures_util::future::join_all;

use super::state::Cluster;
use crate::error::ApiResult;

/// Records an agent's report, and returns the reply with the renewed leases of the host's primaries. A follower grants
/// no leases, nor does a report that arrives out of order. The caller has checked that `host` exists in the report's
/// data center.
///
/// Fails only if the store cannot be read for a unit's first grant of a term.
pub async fn record_agent_report(
    cluster: &Cluster,
    host: &HostId,
    report: AgentReport,
) -> ApiResult<AgentReply> {
    let dc = report.dc.clone();
    let renew = report.renew.clone();
    let requests = report.singletons.clone();
    let inquiries = inquire(cluster, host, &report.answered_inquiries);
    let term = cluster.leader.term();
    let needs_work_report = cluster.observed().work_sessions.get(host) != Some(&report.session);

    // A reordered report is stale and renews no lease.
    let current = {
        let mut observed = cluster.observed();
        let current = observed.agent(host, report, &cluster.clock);
        if current {
            observed.update_progress(host, &cluster.unguarded_snapshot(), cluster.now_ms());
        }
        current
    };

    let mut leases = BTreeMap::new();
    let mut singletons = BTreeMap::new();
    if current {
        singletons = grant_singletons(cluster, host, requests);
        cluster.events.agent_reported(host);
        // Followers record reports but grant nothing. Grants run concurrently, so that no unit delays
        // another.
        if term.is_some() {
            let grants = renew
                .into_iter()
                .map(|(unit, epoch)| grant(cluster, term, host, &dc, unit, epoch));
            for granted in join_all(grants).await {
                leases.extend(granted?);
            }
        }
    }

    let revision = cluster.unguarded_snapshot().revision;
    Ok(AgentReply {
        is_leader: term.is_some(),
        singletons,
        inquiries,
        leases,
        revision,
        needs_work_report,
    })
}

/// Handles a host's requests for singleton leases, and returns the granted leases by application UID.
fn grant_singletons(
    cluster: &Cluster,
    host: &HostId,
    requests: BTreeMap<String, LeaseRequest>,
) -> BTreeMap<String, Lease> {
    let mut granted = BTreeMap::new();
    for (uid, request) in requests {
        if let Some(term) = cluster.leader.term()
            && let Some(lease) = cluster.singleton_leases().get_mut(&uid)
            && let Some(ttl_ms) = lease.handle(term, host, request, cluster.now_ms())
        {
            granted.insert(
                uid,
                Lease {
                    epoch: request.epoch,
                    ttl_ms,
                },
            );
        }
    }

    granted
}

/// Records the answers of `peer` about expired singleton leases, and returns the inquiries that are still open.
fn inquire(cluster: &Cluster, peer: &HostId, answered: &[u64]) -> Vec<Inquiry> {
    let Some(term) = cluster.leader.term() else {
        return Vec::new();
    };

    let mut leases = cluster.singleton_leases();
    let now_ms = cluster.now_ms();
    let current = leases.values_mut().filter(|lease| lease.id.term == term);
    let open = current.filter_map(|lease| {
        lease.record_answers(peer, answered, now_ms);
        lease.inquiry(peer, now_ms)
    });
    open.collect()
}

/// Grants a lease if the committed unit allows it. The grant is recorded before the response, so that no other replica
/// is promoted until the lease expires.
///
/// Only the first grant of a term reads the store. Afterwards only this server changes the lease holder, and a slow
/// store must not cost a primary its lease.
async fn grant(
    cluster: &Cluster,
    term: Option<Revision>,
    host: &HostId,
    dc: &DcId,
    unit: UnitId,
    epoch: Epoch,
) -> ApiResult<Option<(UnitId, Lease)>> {
    let cache = cluster.unguarded_snapshot();
    let Some(watched) = cache
        .units
        .get(&unit)
        .filter(|unit| unit.status.host_in(dc) == Some(host))
    else {
        return Ok(None);
    };

    let cell = cluster.unit(&unit);
    if let Some(token) = cell.start_read() {
        let read = cluster.resources.get::<UnitSpec>(unit.as_str()).await?;
        let Some(record) = read else { return Ok(None) };
        cell.finish_read(&record, token);
    }

    cell.follow(watched);
    // Recheck after the store read: the next leader does not account for leases granted after this term.
    if cluster.leader.term() != term {
        return Ok(None);
    }

    let Some(lease_ms) = cell.grant(dc, epoch, cluster.now_ms()) else {
        return Ok(None);
    };

    cluster.metrics.leases_granted.inc();
    Ok(Some((
        unit,
        Lease {
            epoch,
            ttl_ms: cluster.leader.lease_ms(dc, lease_ms),
        },
    )))
}
