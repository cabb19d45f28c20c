//! A second replica in the surviving data center c, while a and b are lost.

use dujiang_unit::stand_in::{Presence, Step, next};

use super::*;

/// A unit that commits alone in c.
fn alone() -> Harness {
    let claim = Claim {
        set: set(&[], 0),
        ..claim(1, "c", &[])
    };
    let mut harness = Harness::new(unit(1, "c", Phase::Serving, vec![claim]));
    harness.unit.spec.failure_domain = Some(FailureDomain::Region);
    harness.receive("c", primary(1, &set(&[], 0), &[]));
    harness
}

/// The same unit, whose replica b runs on a second host in c, and acknowledges commits.
fn with_stand_in() -> Harness {
    let mut harness = alone();
    let placement = harness.unit.status.placement.get_mut(&dc("b")).unwrap();
    placement.host = "c-spare".parse().unwrap();
    placement.region = "south".parse().unwrap();
    placement.stands_in_at = Some(dc("c"));

    harness.receive("b", following("c", 1, at(2, 90)));
    harness.receive("c", primary(1, &set(&[], 0), &["b"]));
    harness.assert_enters(&Phase::Serving);
    harness.receive("c", primary(1, &set(&["b"], 1), &["b"]));
    harness.assert_enters(&Phase::Serving);
    assert_eq!(harness.unit.status.claims, [claim(1, "c", &["b"])]);
    harness
}

/// The next step while the hosts and data centers whose names begin with one of `reporting` report.
fn step(harness: &Harness, reporting: &[&str], others: Presence) -> Option<Step> {
    let of = |name: &str| {
        if reporting.iter().any(|prefix| name.starts_with(prefix)) {
            Presence::Reporting
        } else {
            others
        }
    };
    next(
        &harness.unit,
        |dc| of(dc.as_str()),
        |host| of(host.as_str()),
    )
}

fn place_b(location: &str) -> Step {
    Step::Place {
        replica: dc("b"),
        dc: dc(location),
    }
}

#[test]
fn is_built_only_after_the_whole_region_has_stayed_lost() {
    let harness = alone();
    assert_eq!(step(&harness, &["c"], Presence::Silent), None);
    assert_eq!(step(&harness, &["a", "c"], Presence::Lost), None);
    assert_eq!(step(&harness, &["c"], Presence::Lost), Some(place_b("c")));
}

#[test]
fn is_no_protection_against_the_loss_of_its_data_center() {
    let harness = with_stand_in();
    let rpo = harness.rpo(&LagTracker::default());

    assert!(rpo.durability.reason.starts_with("c-spare stands in for b"));
    assert_eq!((rpo.to, rpo.at_risk), (None, None));
    assert!(harness.rejection("b").is_some());
}

#[test]
fn takes_over_under_the_name_of_its_data_center() {
    let mut harness = with_stand_in();
    harness.advance(4_000, &["c"]);
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", detached(2, None, at(2, 90)));
    let status = harness
        .assert_enters(&Phase::Promoting { from: dc("c") })
        .status;

    let host = |name| status.host_in(&dc(name)).unwrap().as_str();
    assert_eq!(
        (&status.home, host("c"), host("b")),
        (&dc("c"), "c-spare", "c-host")
    );
    assert!(status.is_stand_in(&dc("b")) && !status.is_stand_in(&dc("c")));
    assert_eq!(status.claims, [claim(1, "b", &["c"]), claim(2, "c", &[])]);

    harness.reports.clear();
    let mut promoted = primary(2, &set(&[], 1), &[]);
    if let ReplicaState::Primary { confirmed, .. } = &mut promoted.state {
        *confirmed = None;
    }
    harness.receive("c", promoted);
    let status = harness.assert_enters(&status.phase).status;
    assert_eq!(status.desired_set(), Some(&set(&[], 0)));
}

#[test]
fn returns_after_a_standby_in_the_other_region_has_replaced_it() {
    let mut harness = with_stand_in();
    assert_eq!(step(&harness, &["a", "b", "c"], Presence::Lost), None);

    harness.receive("c", primary(1, &set(&["b"], 1), &["a", "b"]));
    harness.assert_enters(&Phase::Serving);
    assert_eq!(step(&harness, &["a", "b", "c"], Presence::Lost), None);

    harness.receive("c", primary(1, &set(&["a"], 1), &["a", "b"]));
    harness.assert_enters(&Phase::Serving);
    assert_eq!(
        step(&harness, &["a", "b", "c"], Presence::Lost),
        Some(place_b("b"))
    );
}

#[test]
fn returns_if_only_its_own_data_center_is_back() {
    let mut harness = with_stand_in();
    let evict = Step::SetEvicting {
        replica: dc("b"),
        is_evicting: true,
    };
    assert_eq!(step(&harness, &["b", "c"], Presence::Lost), Some(evict));

    let placement = harness.unit.status.placement.get_mut(&dc("b"));
    placement.unwrap().evicting = true;
    harness.advance(2_000, &[]);
    harness.assert_enters(&Phase::Serving);
    harness.receive("c", primary(1, &set(&[], 0), &["b"]));
    harness.assert_enters(&Phase::Serving);

    harness.assert_waits("serving");
    assert_eq!(
        step(&harness, &["b", "c"], Presence::Lost),
        Some(place_b("b"))
    );
}
