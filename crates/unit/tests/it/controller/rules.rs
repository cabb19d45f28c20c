//! What the safety rules said stands in the steps that were decided by them, and which of them were not asked.

use super::*;

/// What the last step that a change writes says of each rule.
fn told(change: &Change) -> Vec<(&str, Option<bool>)> {
    let step = &change.operations.last().unwrap().step;
    step.rules.iter().map(|rule| (rule.name.as_str(), rule.holds)).collect()
}

#[test]
fn a_failover_records_which_rules_were_asked() {
    let mut silent = Bench::serving();
    silent.passes(silent.timing.lease_ms + silent.timing.margin_ms + 1, &["a"]);
    assert_eq!(told(&silent.changes(&Phase::Electing)), [("flapping", Some(true))]);
    silent.hears("b", detached(2, None, at(2, 90)));
    silent.hears("c", detached(2, None, at(2, 80)));
    let all = [("one-home", Some(true)), ("nothing-lost", Some(true)), ("capacity", Some(true))];
    assert_eq!(told(&silent.changes(&Phase::Promoting { from: dc("a") })), all);

    let mut stops = Bench::serving();
    stops.hears("a", stopped(1, None));
    assert_eq!(told(&stops.changes(&Phase::Electing)), [("flapping", None)]);

    // That nothing is lost was refused when it was ordered, and stands in that step.
    let mut forced = ordered();
    assert_eq!(told(&forced.changes(&Phase::Electing)), [("flapping", None)]);
    forced.hears("c", detached(2, None, at(2, 80)));
    let promoted = forced.changes(&Phase::Promoting { from: dc("a") });
    assert_eq!(told(&promoted), [("one-home", Some(true)), ("capacity", None)]);
}

#[test]
fn a_move_records_the_rules_up_to_the_one_that_refused_it() {
    let names = ["target-ready", "one-operation", "moves-at-once", "serving-minimum", "capacity"];
    let well = around(&[], &[], &["a", "b", "c"]);
    let many = Surroundings { moves_at_work: MOVES_MAX, ..well.clone() };
    let (yes, no) = (Some(true), Some(false));
    for (around, phase, expected) in
        [(well, Phase::Holding { to: dc("b") }, [yes; 5]), (many, Phase::Serving, [yes, yes, no, None, None])]
    {
        let mut bench = Bench::serving();
        bench.asks_to_move("b");
        bench.around = around;
        let expected: Vec<_> = names.into_iter().zip(expected).collect();
        assert_eq!(told(&bench.changes(&phase)), expected);
    }
}
