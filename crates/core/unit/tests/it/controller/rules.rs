//! Operation events record the verdicts of the safety rules.

use super::*;

/// The verdicts of a change's last event.
fn verdicts(change: &Change) -> Vec<(&str, Option<bool>)> {
    let step = &change.operations.last().unwrap().event;
    step.rules
        .iter()
        .map(|rule| (rule.name.as_str(), rule.holds))
        .collect()
}

#[test]
fn failover_records_verdicts() {
    let mut unreachable = Harness::serving();
    unreachable.advance(
        unreachable.timing.lease_ms + unreachable.timing.margin_ms + 1,
        &["a"],
    );
    assert_eq!(
        verdicts(&unreachable.assert_enters(&Phase::Electing)),
        [("flapping", Some(true))]
    );
    unreachable.receive("b", detached(2, None, at(2, 90)));
    unreachable.receive("c", detached(2, None, at(2, 80)));
    let all = [
        ("one-home", Some(true)),
        ("nothing-lost", Some(true)),
        ("capacity", Some(true)),
    ];
    assert_eq!(
        verdicts(&unreachable.assert_enters(&Phase::Promoting { from: dc("a") })),
        all
    );

    let mut stops = Harness::serving();
    stops.receive("a", stopped(1, None));
    assert_eq!(
        verdicts(&stops.assert_enters(&Phase::Electing)),
        [("flapping", None)]
    );

    // The violated nothing-lost rule is recorded in the approval's event instead.
    let mut forced = with_forced_promotion();
    assert_eq!(
        verdicts(&forced.assert_enters(&Phase::Electing)),
        [("flapping", None)]
    );
    forced.receive("c", detached(2, None, at(2, 80)));
    let promoted = forced.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(
        verdicts(&promoted),
        [("one-home", Some(true)), ("capacity", None)]
    );
}

#[test]
fn move_records_verdicts_until_rejection() {
    let names = [
        "target-ready",
        "one-operation",
        "moves-at-once",
        "serving-minimum",
        "capacity",
    ];
    let healthy = safety_context(&[], &[], &["a", "b", "c"]);
    let many = SafetyContext {
        active_moves: MOVES_MAX,
        ..healthy.clone()
    };

    let yes = Some(true);
    let no = Some(false);
    for (context, phase, expected) in [
        (healthy, Phase::Holding { to: dc("b") }, [yes; 5]),
        (many, Phase::Serving, [yes, yes, no, None, None]),
    ] {
        let mut harness = Harness::serving();
        harness.request_move("b");
        harness.context = context;
        let expected: Vec<_> = names.into_iter().zip(expected).collect();
        assert_eq!(verdicts(&harness.assert_enters(&phase)), expected);
    }
}
