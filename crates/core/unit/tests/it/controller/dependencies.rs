//! Another version of a collation or an extension stops a move, and closes a unit that would serve with it.

use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_api::unit::Closure;
use dujiang_unit::controller::mismatch;

use super::*;

/// The recorded and the provided version.
type Versions = (&'static str, &'static str);

/// A unit that serves in a, and has a standby in b.
fn unit_with(kind: DependencyKind, in_a: Versions, in_b: Versions) -> Harness {
    let mut harness = Harness::serving();
    for (name, (recorded, provided)) in [("a", in_a), ("b", in_b)] {
        let report = &mut harness.reports.get_mut(&dc(name)).unwrap().report;
        report.health.dependencies = vec![DataDependency {
            kind,
            name: "default".to_owned(),
            recorded: recorded.to_owned(),
            provided: provided.to_owned(),
        }];
    }

    harness
}

#[test]
fn rejects_a_move_that_would_change_a_dependency() {
    use DependencyKind::{Collation, Extension};

    // The kind, the versions in a and in b, and whether an open unit and a closed unit may move.
    for (kind, in_a, in_b, expected) in [
        (Collation, ("75", "75"), ("75", "75"), [true, true]),
        (Collation, ("75", "75"), ("75", "78"), [false, true]),
        // The standby has not replayed the refreshed version yet.
        (Collation, ("78", "78"), ("75", "75"), [false, true]),
        (Collation, ("78", "78"), ("75+78", "78"), [true, true]),
        // The indexes must be reindexed wherever the unit runs.
        (Collation, ("75+78", "78"), ("75+78", "75"), [true, true]),
        (Extension, ("1.6", "1.6"), ("1.6", "none"), [false, false]),
    ] {
        let mut harness = unit_with(kind, in_a, in_b);
        let may_move_open = harness.rejection("b").is_none();

        harness.unit.status.closed = Some(Closure {
            reason: String::new(),
            operation: None,
            since: Timestamp::UNIX_EPOCH,
        });
        let may_move_closed = harness.rejection("b").is_none();

        assert_eq!(
            [may_move_open, may_move_closed],
            expected,
            "{in_a:?} {in_b:?}"
        );
    }
}

#[test]
fn failover_prefers_an_equal_library_and_otherwise_closes_the_unit() {
    // The versions in b, the end of the WAL in c, the winner, and whether the unit is closed. The WAL in b ends at 90.
    for (in_b, end_in_c, winner, is_closed) in [
        (("75", "75"), 90, "b", false),
        (("75", "78"), 90, "c", false),
        // Only b holds every commit.
        (("75", "78"), 80, "b", true),
        // When b was last inspected, it had not replayed the primary's version yet.
        (("72", "72"), 80, "b", true),
    ] {
        let mut harness = unit_with(DependencyKind::Collation, ("75", "75"), in_b);
        let mut from_a = stopped(1, None);
        from_a.health = harness.reports[&dc("a")].report.health.clone();
        let mut from_b = detached(2, None, at(2, 90));
        from_b.health = harness.reports[&dc("b")].report.health.clone();

        harness.receive("a", from_a);
        harness.assert_enters(&Phase::Electing);
        harness.receive("b", from_b);
        harness.receive("c", detached(2, None, at(2, end_in_c)));
        harness.assert_enters(&Phase::Promoting { from: dc("a") });

        let status = &harness.unit.status;
        let closure = status.closed.as_ref().map(mismatch::is_cause_of);
        assert_eq!(status.home, dc(winner), "{in_b:?} {end_in_c}");
        assert_eq!(closure, is_closed.then_some(true), "{in_b:?} {end_in_c}");
    }
}

#[test]
fn closes_a_unit_whose_primary_reports_a_mismatch() {
    for kind in [DependencyKind::Collation, DependencyKind::Extension] {
        let mut harness = unit_with(kind, ("75", "none"), ("75", "75"));
        harness.assert_enters(&Phase::Serving);

        let reason = harness.unit.status.closed.unwrap().reason;
        assert!(reason.starts_with("VersionMismatch: in a,"), "{reason}");
    }
}
