//! Keeps a restore from discarding a message that some host could still deliver (ADR 0114).
//!
//! Every message passes a gateway, which stops sending those of a unit as soon as it routes by a table in which that unit is closed.

use dujiang_api::unit::{Phase, Unit};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_database::operation::{FORMER_HOSTS, RestoreApplication};
use dujiang_types::validation::join;
use dujiang_types::{HostId, Revision};

use crate::lineage;

/// The reason to wait, if a gateway that is not fenced is silent, or does not know that a unit of the application is closed.
/// No timeout replaces its report, because a frozen host can resume at any time.
pub(crate) fn unconfirmed_gateways(
    cluster: &Cluster,
    params: &RestoreApplication,
) -> Option<String> {
    let cache = cluster.unguarded_snapshot();
    let alive_ms = cluster.timing().gateway_alive_ms();
    let closed_at = lineage::units(&cache, params.application.as_str())
        .iter()
        .filter(|unit| unit.status.closed.is_some())
        .map(|unit| unit.metadata.revision)
        .max()
        .unwrap_or(Revision(0));

    let observed = cluster.observed();
    let is_confirmed = |name: &HostId| {
        let live = observed
            .gateways
            .get(name)
            .filter(|seen| cluster.age_ms(seen.at) <= alive_ms);
        match live {
            Some(seen) => seen.report.table >= closed_at,
            None => is_fenced(params, name.as_str()),
        }
    };
    let hosts = join(
        cache
            .hosts
            .iter()
            .filter(|(name, host)| !host.spec.witness && !is_confirmed(name))
            .map(|(name, _)| name),
    );

    (!hosts.is_empty()).then(|| {
        format!(
            "the gateways on {hosts} have not confirmed the current routes, and could deliver a discarded message; \
             if a host is down, have it powered off, cancel this restore, and repeat it with `--fenced HOST`"
        )
    })
}

/// Fails if a host that no longer reports could hold a message of `unit` about which the reconciliation cannot learn.
pub(crate) fn check_former_hosts(
    cluster: &Cluster,
    params: &RestoreApplication,
    unit: &Unit,
) -> ApiResult<()> {
    let is_incomplete = params.without_replaced || is_lost(unit);
    let is_exposed = unit.status.awaits_restore
        || is_incomplete && !cluster.unguarded_snapshot().revoked_hosts.is_empty();

    if is_exposed && params.source.is_none() && !is_fenced(params, FORMER_HOSTS) {
        return Err(rejected(format!(
            "a removed host, or one from before a rebuild, could still deliver a lost message of {}; \
             have all of them powered off, then pass `--fenced {FORMER_HOSTS}`",
            unit.name()
        )));
    }

    Ok(())
}

/// Whether the unit has no primary that a reconciliation could read.
pub(super) fn is_lost(unit: &Unit) -> bool {
    matches!(unit.status.phase, Phase::Initializing | Phase::Electing)
}

fn is_fenced(params: &RestoreApplication, host: &str) -> bool {
    params.fenced.iter().any(|fenced| fenced == host)
}
