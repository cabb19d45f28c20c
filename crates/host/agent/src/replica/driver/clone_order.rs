//! Orders the clones of a restored unit's standbys. The unit serves as soon as it has one standby, and a second clone
//! at the same time would only slow the first clone down.

use dujiang_api::unit::{FailureDomain, Phase, Unit};
use dujiang_types::DcId;
use jiff::{SignedDuration, Timestamp};

/// How long after a restore's activation the other standbys leave the primary to the preferred standby. The wait is
/// limited, because the preferred standby may be down.
const HEAD_START: SignedDuration = SignedDuration::from_secs(15);

/// Whether the standby in `dc` must delay copying the data of a just-restored unit, so that another standby copies
/// first and the unit serves sooner. The first is the nearest standby that can acknowledge commits. The delay ends 15
/// seconds after the restore's activation.
pub(super) fn must_wait(unit: &Unit, dc: &DcId, now: Timestamp) -> bool {
    let status = &unit.status;
    let is_just_restored = status
        .activation
        .as_ref()
        .is_some_and(|activation| now.duration_since(activation.at).abs() < HEAD_START);
    if status.phase != Phase::Initializing || !is_just_restored {
        return false;
    }

    let home_region = status.placement.get(&status.home).map(|home| &home.region);
    let needs_remote = unit.failure_domain() == FailureDomain::Region;
    let first = status
        .placement
        .iter()
        .filter(|(other, _)| **other != status.home)
        .min_by_key(|(_, placement)| (Some(&placement.region) == home_region) == needs_remote);

    first.is_some_and(|(first, _)| first != dc)
}

#[cfg(test)]
mod tests {
    use dujiang_unit::controller::activate;

    use super::*;
    use crate::fixtures;

    #[test]
    fn nearest_eligible_standby_has_a_head_start() {
        let [home, far, near] = ["a", "b", "c"].map(|name| DcId::new(name).unwrap());
        let at = Timestamp::UNIX_EPOCH;
        let waiting =
            |unit: &Unit, now: Timestamp| [&far, &near].map(|dc| must_wait(unit, dc, now));

        let mut unit = fixtures::unit("u", "app", "a", &["a", "b", "c"], &[]);
        unit.status.placement.get_mut(&far).unwrap().region = "other".parse().unwrap();
        assert_eq!(waiting(&unit, at), [false, false]);

        unit.status = activate(&unit, "copy", &home, 1, at);
        assert_eq!(waiting(&unit, at), [true, false]);
        assert_eq!(waiting(&unit, at + HEAD_START), [false, false]);

        unit.spec.failure_domain = Some(FailureDomain::Region);
        assert_eq!(waiting(&unit, at), [false, true]);
        unit.status.phase = Phase::Serving;
        assert_eq!(waiting(&unit, at), [false, false]);
    }
}
