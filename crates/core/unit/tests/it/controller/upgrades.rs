//! The cutover of a major upgrade: the drain, the exchange of databases, and the promotion after it.

use dujiang_unit::controller::{exchange, handover, sender_epochs};

use super::*;

/// A unit that holds its requests, and its shadow, which serves in b under epoch 4.
fn holding() -> (Harness, Unit) {
    let mut harness = Harness::serving();
    let mut shadow = unit(4, "b", Phase::Serving, vec![claim(4, "b", &["a", "c"])]);
    shadow.metadata.name.push_str("-shadow");
    shadow.spec.slots.clear();
    shadow.spec.version = Some("18.1".to_owned());

    let now = harness.view().wall;
    handover::link(&mut shadow.status, &UnitId::new("unit-1").unwrap());
    handover::link(&mut harness.unit.status, &UnitId::new(shadow.id()).unwrap());
    handover::hold(&mut harness.unit.status, now);

    (harness, shadow)
}

fn commit(harness: &mut Harness, shadow: &mut Unit) -> bool {
    exchange::commit(&mut harness.unit, shadow, [15, 18], Timestamp::UNIX_EPOCH).is_ok()
}

#[test]
fn releases_requests_that_do_not_drain() {
    let (mut harness, mut shadow) = holding();
    harness.gateway("a", 10, 1);
    harness.assert_waits("1 requests in flight");
    assert!(!commit(&mut harness, &mut shadow));

    harness.advance(Timing::FAST.drain_ms_max + 1, &[]);
    harness.assert_enters(&Phase::Serving);
    assert!(!harness.unit.status.holds() && !commit(&mut harness, &mut shadow));
}

#[test]
fn unit_serves_the_other_database_under_a_new_epoch() {
    let (mut harness, mut shadow) = holding();
    harness.assert_enters(&Phase::Serving);
    let (sealed, _) = harness.unit.fenced_slots().unwrap();
    assert!(commit(&mut harness, &mut shadow));

    let upgraded = &harness.unit;
    assert_eq!([upgraded.version(), shadow.version()], [Some("18.1"), None]);
    assert_eq!(
        upgraded.status.claims,
        [4, 5].map(|epoch| claim(epoch, "b", &["a", "c"]))
    );
    assert_eq!(
        shadow.status.claims,
        [1, 5].map(|epoch| claim(epoch, "a", &["b", "c"]))
    );
    for (side, ranges) in [(upgraded, 1), (&shadow, 0)] {
        let (generation, slots) = side.fenced_slots().unwrap();
        assert!(generation > sealed && slots.len() == ranges);
        assert!(side.status.supersedes(Epoch(4)) && !side.status.supersedes(Epoch(5)));
    }

    harness.assert_waits("b is being promoted");
    harness.receive("b", primary(5, &set(&["a", "c"], 1), &["a", "c"]));
    harness.assert_enters(&Phase::Serving);
}

#[test]
fn rejects_a_shadow_with_other_replicas() {
    let (mut harness, mut shadow) = holding();
    harness.assert_enters(&Phase::Serving);
    shadow.spec.replicas.remove(&dc("c"));

    assert!(!commit(&mut harness, &mut shadow) && harness.unit.status.is_fenced());
}

#[test]
fn discarded_epochs_stay_refused_after_an_upgrade() {
    let (mut harness, mut shadow) = holding();
    harness.assert_enters(&Phase::Serving);
    assert!(sender_epochs::required(std::slice::from_ref(&harness.unit)).is_empty());

    harness.unit.status.unproven_epoch = Some(Epoch(1));
    let epochs = sender_epochs::required(std::slice::from_ref(&harness.unit));
    assert!(epochs.values().eq([&Epoch(1)]));
    assert!(sender_epochs::enforce(&mut harness.unit.status, &epochs));
    assert!(!sender_epochs::enforce(&mut harness.unit.status, &epochs));

    assert!(commit(&mut harness, &mut shadow));
    assert_eq!(
        sender_epochs::required(&[harness.unit.clone(), shadow]),
        epochs
    );
}
