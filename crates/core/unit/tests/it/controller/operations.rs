//! The names and types of the operations that record elections.

use std::collections::BTreeSet;

use dujiang_api::operation::{Failover, RestartPrimary};
use dujiang_types::Scope;

use super::*;

/// Creates the operation of the election that `begun` starts, and applies the transition that `decided` it.
fn record(begun: &Change, decided: &Change) -> Operation {
    let first = begun.operations.last().unwrap();
    let spec = first.create.clone().unwrap().by("controller");
    let mut operation = Operation::new(first.id.as_str(), spec, OperationStatus::default());

    first.apply(&mut operation);
    for effect in &decided.operations {
        assert_eq!(effect.id, first.id);
        effect.apply(&mut operation);
    }

    operation
}

fn unit_1() -> UnitId {
    UnitId::new("unit-1").unwrap()
}

#[test]
fn election_that_keeps_the_home_is_a_restart() {
    let clean_shutdown = Some(at(2, 95));
    let crash = None;

    for sealed in [clean_shutdown, crash] {
        let mut harness = Harness::serving();
        harness.receive("a", stopped(1, sealed));
        let begun = harness.assert_enters(&Phase::Electing);

        harness.receive("a", detached(2, Some(1), at(2, 95)));
        harness.receive("b", detached(2, None, at(2, 90)));
        harness.receive("c", detached(2, None, at(2, 90)));
        let decided = harness.assert_enters(&Phase::Promoting { from: dc("a") });

        let operation = record(&begun, &decided);
        let restart = RestartPrimary {
            unit: unit_1(),
            dc: dc("a"),
        };
        assert_eq!(
            operation.spec,
            OperationSpec::new(&restart).by("controller")
        );
        assert_eq!(operation.status.events[0].reason, begun.status.reason);
    }
}

#[test]
fn election_that_changes_the_home_is_a_failover() {
    let mut harness = Harness::serving();
    harness.receive("a", stopped(1, None));
    let begun = harness.assert_enters(&Phase::Electing);

    harness.receive("b", detached(2, None, at(2, 90)));
    harness.receive("c", detached(2, None, at(2, 80)));
    let decided = harness.assert_enters(&Phase::Promoting { from: dc("a") });

    let failover = Failover {
        unit: unit_1(),
        from: dc("a"),
    };
    assert_eq!(record(&begun, &decided).spec.parse(), Some(failover));
}

#[test]
fn second_election_of_a_home_that_never_served_completes_the_failover() {
    let mut harness = Harness::promoting();
    harness.receive("b", stopped(2, None));
    let begun = harness.assert_enters(&Phase::Electing);

    harness.receive("b", detached(3, Some(2), at(3, 91)));
    harness.receive("c", detached(3, None, at(2, 80)));
    let decided = harness.assert_enters(&Phase::Promoting { from: dc("b") });

    assert_eq!(decided.status.home, dc("b"));
    assert!(record(&begun, &decided).spec.is::<Failover>());
}

/// The name of the operation that records the first election of the unit `name` in `scope`.
fn election_name(scope: &str, name: &str, uid: &str) -> String {
    let scope: Scope = scope.parse().unwrap();
    let mut harness = Harness::serving();
    let metadata = &mut harness.unit.metadata;
    metadata.id = scope.id_of(name);
    name.clone_into(&mut metadata.name);
    uid.clone_into(&mut metadata.uid);
    metadata.scope = scope;

    harness.receive("a", stopped(1, None));
    let begun = harness.assert_enters(&Phase::Electing);
    begun.status.operation.unwrap().to_string()
}

#[test]
fn names_are_unique_without_internal_ids() {
    const BUILT_IN: &str = "union/core/production";
    assert_eq!(election_name(BUILT_IN, "web", "1"), "election-web-2");

    // The long names are shortened just after a hyphen, and differ only in the part that is cut off.
    let long = format!("{}-{}", "u".repeat(38), "x".repeat(20));
    let units = [
        ("emei/loans/dev", "web".to_owned(), "1"),
        ("emei/loans/dev", "web".to_owned(), "2"),
        ("yibin/loans/dev", "web".to_owned(), "1"),
        (BUILT_IN, format!("{long}-1"), "1"),
        (BUILT_IN, format!("{long}-2"), "1"),
    ];

    let mut names = BTreeSet::new();
    for (scope, unit, uid) in &units {
        let name = election_name(scope, unit, uid);
        let (stem, _suffix) = name.rsplit_once('-').unwrap();
        let first_word = unit.split('-').next().unwrap();
        assert_eq!(stem, format!("election-{first_word}-2"));
        names.insert(name);
    }
    assert_eq!(names.len(), units.len(), "{names:?}");
}
