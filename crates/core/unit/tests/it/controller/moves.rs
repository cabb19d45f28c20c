//! Planned moves and their safety rules.

use super::*;

#[test]
fn move_runs_all_phases() {
    let mut harness = Harness::serving();
    harness.request_move("b");
    harness.gateway("a", 10, 0);
    harness.gateway("b", 10, 0);

    let change = harness.assert_enters(&Phase::Holding { to: dc("b") });
    assert_eq!(change.operations[0].state, OperationState::Running);

    harness.assert_waits("gateway a is not holding requests yet");
    harness.gateway("a", 11, 3);
    harness.gateway("b", 11, 0);
    harness.assert_waits("3 requests in flight at gateway a");
    harness.gateway("a", 11, 0);
    harness.assert_enters(&Phase::Sealing { to: dc("b") });
    harness.assert_waits("being sealed");
    harness.receive("a", stopped(1, Some(at(2, 95))));
    harness.assert_waits("yet to replay");
    harness.receive("b", following("a", 1, at(2, 96)));

    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(
        (change.status.epoch, change.status.home.as_str()),
        (Epoch(2), "b")
    );

    // The commits of epoch 1 stay claimed until the new home has its own sync set.
    assert_eq!(
        change.status.claims,
        vec![claim(1, "a", &["b", "c"]), claim(2, "b", &["a", "c"])]
    );

    harness.receive("b", primary(2, &set(&["a", "c"], 1), &["a", "c"]));
    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.status.claims, vec![claim(2, "b", &["a", "c"])]);
    assert_eq!(change.operations[0].state, OperationState::Succeeded);
}

#[test]
fn election_begins_soon_if_the_target_has_missed_the_last_record() {
    let sealing = Phase::Sealing { to: dc("b") };
    let mut harness = Harness::new(unit(1, "a", sealing, vec![claim(1, "a", &["b", "c"])]));
    harness.receive("a", stopped(1, Some(at(2, 95))));
    let state = ReplicaState::Following {
        from: dc("a"),
        epoch: Epoch(1),
        streaming: false,
    };
    harness.receive("b", report(state, None, Some(at(2, 95))));
    harness.assert_waits("yet to replay");

    harness.advance(3 * harness.timing.renew_ms, &[]);
    harness.assert_enters(&Phase::Electing);
}

#[test]
fn move_waits_for_promise() {
    let mut harness = Harness::serving();
    harness.request_move("b");
    harness
        .reports
        .get_mut(&dc("b"))
        .unwrap()
        .report
        .promised_ms = 100;
    harness.assert_waits("when its promise to a expires");
    harness
        .reports
        .get_mut(&dc("b"))
        .unwrap()
        .report
        .promised_ms = 0;
    harness.assert_enters(&Phase::Holding { to: dc("b") });
}

#[test]
fn aborts_move_on_drain_timeout() {
    let mut harness = Harness::serving();
    harness.request_move("b");
    harness.assert_enters(&Phase::Holding { to: dc("b") });
    harness.gateway("a", 11, 1);
    harness.assert_waits("in flight");
    harness.advance(harness.timing.drain_ms_max + 1, &[]);

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.operations[0].state, OperationState::Failed);
    assert_eq!(
        (change.status.epoch, change.status.operation),
        (Epoch(1), None)
    );
}

#[test]
fn aborts_only_the_move_that_the_home_has_declined() {
    let mut harness = Harness::serving();
    harness.request_move("b");
    harness.assert_enters(&Phase::Holding { to: dc("b") });
    harness.gateway("a", 11, 0);
    harness.gateway("b", 11, 0);
    harness.assert_enters(&Phase::Sealing { to: dc("b") });
    assert!(dujiang_unit::lease::may_grant(
        &harness.unit,
        &dc("a"),
        Epoch(1)
    ));

    let declining = |declined_move| ReplicaReport {
        declined_move,
        ..primary(1, &set(&["b", "c"], 1), &["b", "c"])
    };
    harness.receive(
        "a",
        declining(dujiang_types::OperationId::new("earlier").ok()),
    );
    harness.assert_waits("being sealed");

    let current = harness.unit.status.operation.clone();
    harness.receive("a", declining(current));
    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.operations[0].state, OperationState::Failed);
    assert_eq!(change.status.epoch, Epoch(1));
}

#[test]
fn rejects_move_to_disconnected_replica() {
    let mut harness = Harness::serving();
    harness.request_move("b");
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["c"]));

    let change = harness.assert_enters(&Phase::Serving);
    assert!(
        change.operations[0].event.reason.contains("not connected"),
        "{}",
        change.operations[0].event.reason
    );
}

fn clients(connections: u32) -> ReplicaStats {
    ReplicaStats {
        connections: Some(connections),
        connections_max: Some(92),
        transactions: None,
    }
}

#[test]
fn move_waits_until_all_tables_are_logged() {
    let mut harness = Harness::serving();
    let home = harness.reports.get_mut(&dc("a")).unwrap();
    home.report.unlogged_tables = vec!["public.drafts".to_owned()];

    let rejection = move_rejection(&harness.view(), &dc("b")).unwrap();
    assert!(rejection.to_string().contains("public.drafts"));
}

#[test]
fn move_rejection_names_rule() {
    let healthy = safety_context(&[], &[], &["a", "b", "c"]);
    let many = SafetyContext {
        active_moves: MOVES_MAX,
        ..healthy.clone()
    };
    let maintenance = |name| SafetyContext {
        in_maintenance: [dc(name)].into(),
        ..SafetyContext::default()
    };
    let hosts = |a, b| safety_context(&[("a", a), ("b", b)], &[], &["a", "b"]);
    #[rustfmt::skip]
    let cases: &[(&str, SafetyContext, Option<&str>)] = &[
        ("nothing is known", SafetyContext::default(), None),
        ("healthy", healthy, None),
        ("too many move", many, Some("moves-at-once: 4 units are moving")),
        ("the target is in maintenance", maintenance("b"), Some("target-ready: the host of the replica in b is in maintenance")),
        ("the home is in maintenance", maintenance("a"), None),
        ("one data center serves", safety_context(&[], &[], &["b"]), Some("serving-minimum: 1 of 3")),
        ("the target is not serving", safety_context(&[], &[], &["a", "c"]), Some("serving-minimum: b is not serving")),
        ("more clients than free connections", safety_context(&[], &[("a", clients(60)), ("b", clients(40))], &["a", "b"]), Some("capacity: 60 clients")),
        ("as many clients as free connections", safety_context(&[], &[("a", clients(52)), ("b", clients(40))], &["a", "b"]), None),
        ("the disk is full", hosts(host(0, 9_000), host(0, 100)), Some("capacity: b has 100 MiB")),
        ("the disk has space", hosts(host(0, 100), host(0, 300)), None),
        ("the host is overloaded", hosts(host(50, 9_000), host(450, 9_000)), Some("capacity: b has a load")),
        ("the home is no better", hosts(host(400, 9_000), host(450, 9_000)), None),
    ];

    for (case, context, expected) in cases {
        let mut harness = Harness::serving();
        harness.context = context.clone();

        let rejection = harness
            .rejection("b")
            .map(|rejection| rejection.to_string());
        match expected {
            None => assert_eq!(rejection, None, "{case}"),
            Some(expected) => {
                assert!(
                    rejection
                        .as_ref()
                        .is_some_and(|reason| reason.starts_with(expected)),
                    "{case}: {rejection:?}"
                );
            }
        }
    }

    let mut harness = Harness::serving();
    harness.unit.status.operation = Some(OperationId::new("move-9").unwrap());
    assert_eq!(harness.rejection("b").unwrap().rule, Rule::OneOperation);
    assert_eq!(
        harness.rejection("a").unwrap().to_string(),
        "target-ready: the unit's home is already a"
    );
}
