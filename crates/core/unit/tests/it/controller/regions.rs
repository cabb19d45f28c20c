//! The preference for a failover target in the home's region.

use super::*;

/// A serving unit in which c shares the region of the home a, whereas b comes first by name.
fn serving() -> Harness {
    let mut harness = Harness::serving();
    for (name, region) in [("b", "south"), ("c", "west")] {
        harness
            .unit
            .status
            .placement
            .get_mut(&dc(name))
            .unwrap()
            .region = region.parse().unwrap();
    }

    harness
}

#[test]
fn region_decides_only_among_complete_standbys() {
    for (flushed_in_c, expected) in [(90, "c"), (89, "b")] {
        let mut harness = serving();
        harness.receive("a", stopped(1, None));
        harness.assert_enters(&Phase::Electing);

        harness.receive("b", detached(2, None, at(2, 90)));
        harness.receive("c", detached(2, None, at(2, flushed_in_c)));
        assert_eq!(
            harness
                .assert_enters(&Phase::Promoting { from: dc("a") })
                .status
                .home,
            dc(expected)
        );
    }
}

#[test]
fn election_waits_briefly_for_home_region() {
    let mut harness = serving();
    harness.unit.status.claims = vec![claim(1, "a", &["b"])];
    harness.receive("a", stopped(1, None));
    harness.assert_enters(&Phase::Electing);

    harness.receive("b", detached(2, None, at(2, 90)));
    harness.assert_waits("final WAL position of c");
    harness.advance(harness.timing.renew_ms, &[]);
    assert_eq!(
        harness
            .assert_enters(&Phase::Promoting { from: dc("a") })
            .status
            .home,
        dc("b")
    );
}

#[test]
fn status_names_home_region_unless_it_lags() {
    for (lag_bytes, expected) in [(10, "c"), (1 << 20, "b")] {
        let mut harness = serving();
        let mut report = primary(1, &set(&["b", "c"], 1), &["b", "c"]);
        let ReplicaState::Primary { standbys, .. } = &mut report.state else {
            unreachable!()
        };
        standbys.get_mut(&dc("c")).unwrap().lag_bytes = lag_bytes;
        harness.receive("a", report);

        assert_eq!(harness.rpo(&LagTracker::default()).to, Some(dc(expected)));
    }
}
