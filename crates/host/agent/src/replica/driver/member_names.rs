//! Translates between the state machine, which names a replica after its data center, and PostgreSQL, which names a
//! replica after its host.
//!
//! A replica that has been moved to another host may still be streaming from its old host. Under the data center's
//! name, that old replica would acknowledge commits that its successor does not have.

use std::collections::BTreeSet;

use dujiang_api::unit::{SyncSet, UnitStatus};
use dujiang_types::{DcId, HostId};
use dujiang_unit::agent::Process;

/// The `application_name` under which the replica on `host` streams. The result is the host's name as a `DcId`, because
/// the PostgreSQL driver uses the same `SyncSet` type as the unit's record.
pub(crate) fn member_name(host: &HostId) -> DcId {
    DcId::new(host.as_str()).expect("all names follow one rule")
}

/// Converts a sync set from data center names to the host names under which PostgreSQL knows the standbys. A member
/// without a host cannot acknowledge, and is omitted.
pub(super) fn to_hosts(set: &SyncSet, status: &UnitStatus) -> SyncSet {
    let members = set
        .members
        .iter()
        .filter_map(|dc| status.host_in(dc))
        .map(member_name)
        .collect();
    SyncSet { members, ..*set }
}

/// Converts the standbys and the sync set in a primary's observation from host names, which PostgreSQL uses, to data
/// center names. A standby on a host that is not in the unit's placement is dropped, and a sync set that names such a
/// host becomes `None`.
pub(super) fn to_data_centers(process: &mut Process, status: Option<&UnitStatus>) {
    let Process::Primary {
        applied, standbys, ..
    } = process
    else {
        return;
    };

    let dc_of = |name: &DcId| {
        let (dc, _) = status?
            .placement
            .iter()
            .find(|(_, placement)| placement.host.as_str() == name.as_str())?;
        Some(dc.clone())
    };
    *standbys = std::mem::take(standbys)
        .into_iter()
        .filter_map(|(name, placement)| Some((dc_of(&name)?, placement)))
        .collect();
    *applied = applied.take().and_then(|set| {
        let members: Option<BTreeSet<DcId>> = set.members.iter().map(dc_of).collect();
        Some(SyncSet {
            members: members?,
            ..set
        })
    });
}

#[cfg(test)]
mod tests {
    use dujiang_api::protocol::report::StandbyReport;
    use dujiang_types::{Epoch, Lsn};

    use super::*;
    use crate::fixtures::unit;

    #[test]
    fn replica_on_former_host_is_no_standby() {
        let name = |name: &str| DcId::new(name).unwrap();
        let set = |members: &[&str]| SyncSet {
            members: members.iter().map(|member| name(member)).collect(),
            required_acks: 1,
        };
        let mut status = unit("u", "app", "a", &["a", "b", "c"], &[]).status;
        status.placement.get_mut(&name("b")).unwrap().host = "b-new".parse().unwrap();
        assert_eq!(to_hosts(&set(&["b", "c"]), &status), set(&["b-new", "c"]));

        let translate = |applied: &[&str], connected: [&str; 2]| {
            let report = StandbyReport {
                streaming: true,
                flushed: Lsn(1),
                lag_bytes: 0,
            };
            let mut process = Process::Primary {
                epoch: Epoch(1),
                open: true,
                applied: Some(set(applied)),
                confirmed: None,
                standbys: connected
                    .map(|standby| (name(standby), report.clone()))
                    .into(),
                position: None,
                healthy: true,
            };

            to_data_centers(&mut process, Some(&status));
            let Process::Primary {
                applied, standbys, ..
            } = process
            else {
                unreachable!()
            };

            (applied, standbys.into_keys().collect::<Vec<_>>())
        };
        assert_eq!(translate(&["b", "c"], ["b", "c"]), (None, vec![name("c")]));
        assert_eq!(
            translate(&["b-new"], ["b-new", "c"]),
            (Some(set(&["b"])), vec![name("b"), name("c")])
        );
    }
}
