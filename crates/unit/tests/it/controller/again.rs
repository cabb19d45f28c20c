//! A unit that fails over again soon after it has, and where it may go.

use super::*;

/// A unit that has failed over from a to b, and whose home's agent has fallen silent after that.
fn failed_over(soon: bool) -> Bench {
    let mut bench = Bench::promoting();
    let last = bench.unit.status.last_failover.clone().unwrap();
    assert_eq!((last.from, last.in_a_row), (dc("a"), 1));
    let members = bench.unit.status.wanted_set().unwrap().clone();
    bench.hears("b", primary(2, &members, &["c"]));
    bench.hears("c", following("b", 2, at(3, 90)));
    bench.changes(&Phase::Serving);
    if !soon {
        bench.now_ms += u64::try_from(FLAPPING_WINDOW_S).unwrap() * 1_000;
        bench.decides();
    }
    bench.passes(bench.timing.lease_ms + bench.timing.margin_ms + 200, &["a", "b"]);
    bench
}

#[test]
fn a_second_failover_waits_for_an_operator_only_while_the_home_may_be_alive() {
    // The whole data center is silent: that is an outage, and it is not made longer. But it is told.
    let change = failed_over(true).changes(&Phase::Electing);
    assert!(change.status.reason.contains("not heard"));
    // Its gateway is heard, so its data center lives: somebody has to look.
    let mut bench = failed_over(true);
    bench.gateway("b", 10, 0);
    bench.keeps("flapping: the unit failed over from a");
    // It is not held back any more once the agent says that the primary has stopped for certain,
    let mut stops = failed_over(true);
    stops.gateway("b", 10, 0);
    stops.hears("b", stopped(2, None));
    stops.changes(&Phase::Electing);
    // or an operator has looked,
    bench.unit.status.last_failover = None;
    bench.changes(&Phase::Electing);
    // or the window is over.
    let mut late = failed_over(false);
    late.gateway("b", 10, 0);
    late.changes(&Phase::Electing);
}

#[test]
fn a_strict_unit_fails_over_where_it_could_have_moved_and_not_twice_in_a_row() {
    let electing = || {
        let mut bench = failed_over(true);
        bench.unit.spec.failover = Failover::Strict;
        bench.changes(&Phase::Electing);
        bench.hears("c", detached(3, None, at(3, 95)));
        bench
    };
    let mut bench = electing();
    bench.keeps("flapping: the unit failed over from a");
    // The home itself may go on: that is no failover.
    let mut returns = electing();
    returns.hears("b", detached(3, Some(2), at(3, 95)));
    assert_eq!(returns.changes(&Phase::Promoting { from: dc("b") }).status.home, dc("b"));
    // An operator has looked, but c is busier than a planned move would allow.
    bench.unit.status.last_failover = None;
    bench.around = around(&[("c", host(9_000, 50_000))], &[], &["a", "c"]);
    bench.keeps("capacity: c has a load of 9000 %");
    bench.around = around(&[("c", host(50, 50_000))], &[], &["c"]);
    let change = bench.changes(&Phase::Promoting { from: dc("b") });
    let asked = &change.operations[0].step.rules;
    assert!(
        asked.iter().any(|verdict| verdict.name == "flapping" && verdict.holds == Some(true)),
        "{asked:?}"
    );
}

#[test]
fn failovers_in_a_row_are_counted_and_an_election_the_home_wins_is_none() {
    let mut bench = failed_over(true);
    bench.changes(&Phase::Electing);
    bench.hears("c", detached(3, None, at(3, 95)));
    let change = bench.changes(&Phase::Promoting { from: dc("b") });
    assert_eq!(change.status.last_failover.unwrap().in_a_row, 2);
    let mut bench = Bench::serving();
    bench.hears("a", stopped(1, Some(at(2, 95))));
    bench.changes(&Phase::Electing);
    bench.hears("a", detached(2, Some(1), at(2, 95)));
    bench.decides();
    bench.passes(bench.timing.fresh_ms, &[]);
    let change = bench.changes(&Phase::Promoting { from: dc("a") });
    assert_eq!((change.status.home, change.status.last_failover), (dc("a"), None));
}

#[test]
fn nobody_fails_over_to_a_full_disk_if_another_one_has_all_commits() {
    let mut bench = Bench::serving();
    bench.hears("a", stopped(1, None));
    bench.changes(&Phase::Electing);
    bench.hears("b", detached(2, None, at(2, 90)));
    bench.hears("c", detached(2, None, at(2, 90)));
    bench.around = around(&[("b", host(0, 1)), ("c", host(0, 1))], &[], &["b", "c"]);
    bench.keeps("capacity: b has only 1 MiB of disk free");
    // Any load is better than nobody.
    bench.around = around(&[("b", host(0, 1)), ("c", host(9_000, 50))], &[], &["b", "c"]);
    assert_eq!(bench.changes(&Phase::Promoting { from: dc("a") }).status.home, dc("c"));
}
