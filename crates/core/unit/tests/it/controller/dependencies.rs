//! Another version of a collation or an extension stops a move, but never a failover.

use dujiang_api::dependency::{DataDependency, DependencyKind};
use dujiang_api::unit::Closure;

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
        // The indexes need a rebuild wherever the unit runs.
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
fn fails_over_to_a_standby_with_another_collation() {
    let mut harness = unit_with(DependencyKind::Collation, ("75", "75"), ("75", "78"));
    let mut ahead = detached(2, None, at(2, 90));
    ahead.health = harness.reports[&dc("b")].report.health.clone();

    harness.receive("a", stopped(1, None));
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", ahead);
    harness.receive("c", detached(2, None, at(2, 80)));
    harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(harness.unit.status.home, dc("b"));
}
