//! Changes of the timing profile, and stalls of the home and of the controller.

use dujiang_api::datacenter::TimingProfile;
use dujiang_unit::controller::mark_stale;

use super::*;

#[test]
fn lease_lengthens_at_once_and_shortens_at_promotion() {
    let mut harness = Harness::serving();
    harness.context.timing = TimingProfile::Patient;
    assert_eq!(
        harness.assert_enters(&Phase::Serving).status.timing,
        TimingProfile::Patient
    );

    harness.context.timing = TimingProfile::Fast;
    harness.advance(10_000, &["a"]);
    harness.assert_waits("serving");
    harness.advance(1, &["a"]);
    harness.assert_enters(&Phase::Electing);

    harness.receive("b", detached(2, None, at(2, 90)));
    harness.receive("c", detached(2, None, at(2, 90)));
    harness.advance(699, &["a"]);
    harness.assert_waits("may not have expired");
    harness.advance(1, &["a"]);
    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(change.status.timing, TimingProfile::Fast);
    assert!(
        change.operations[0].event.rules[0]
            .detail
            .ends_with("(timing profile patient)")
    );
}

#[test]
fn restored_record_assumes_longest_lease() {
    let unit = Harness::serving().unit;
    let restored = mark_stale(
        &unit.spec,
        &unit.status,
        String::new(),
        Timestamp::UNIX_EPOCH,
    );
    assert_eq!(restored.timing, TimingProfile::Patient);
}

/// An election after the lease of a has expired, in which b and c have already detached.
fn after_lease_expiry(error: Option<&str>) -> Harness {
    let mut harness = Harness::serving();
    let mut report = stopped(1, None);
    report.health.lease_expired = true;
    report.error = error.map(str::to_owned);
    harness.receive("a", report.clone());
    harness.assert_enters(&Phase::Electing);

    harness.receive(
        "a",
        ReplicaReport {
            epoch_seen: Epoch(2),
            ..report
        },
    );
    harness.receive("b", detached(2, None, at(2, 90)));
    harness.receive("c", detached(2, None, at(2, 90)));
    harness
}

#[test]
fn stalled_home_is_reelected() {
    let mut harness = after_lease_expiry(None);
    harness.advance(2_000, &[]);
    harness.assert_waits("a stalled until its lease expired");

    harness.receive("a", detached(2, Some(1), at(2, 95)));
    let status = harness
        .assert_enters(&Phase::Promoting { from: dc("a") })
        .status;
    assert_eq!((status.home, status.last_failover), (dc("a"), None));
}

#[test]
fn faulty_or_slow_home_is_replaced() {
    let mut slow = after_lease_expiry(None);
    slow.advance(slow.timing.home_grace_ms, &[]);

    for mut harness in [slow, after_lease_expiry(Some("write probe failed"))] {
        assert_eq!(
            harness
                .assert_enters(&Phase::Promoting { from: dc("a") })
                .status
                .home,
            dc("b")
        );
    }
}

#[test]
fn paused_controller_does_not_time_out_a_move() {
    let mut harness = Harness::serving();
    harness.unit.status.phase = Phase::Sealing { to: dc("b") };
    harness.decide();

    harness.now_ms += 30_000;
    harness.assert_waits("is being sealed");
}

/// Lets the primary in a lose its lease and win the election. Returns the timing profile of the new primary.
fn stall_and_reelect(harness: &mut Harness) -> TimingProfile {
    let epoch = harness.unit.status.epoch.0;
    let mut report = stopped(epoch, None);
    report.health.lease_expired = true;
    harness.receive("a", report);
    harness.assert_enters(&Phase::Electing);

    let end = at(u32::try_from(epoch + 1).unwrap(), 90);
    harness.receive("a", detached(epoch + 1, Some(epoch), end));
    harness.receive("b", detached(epoch + 1, None, end));
    harness.receive("c", detached(epoch + 1, None, end));
    harness.assert_enters(&Phase::Promoting { from: dc("a") });

    harness.receive("a", primary(epoch + 1, &set(&["b", "c"], 1), &["b", "c"]));
    harness.assert_enters(&Phase::Serving).status.timing
}

#[test]
fn only_frequent_stalls_lengthen_the_lease() {
    let mut harness = Harness::serving();
    for (pause_ms, expected) in [
        (10_000, TimingProfile::Fast),
        (10_000, TimingProfile::Fast),
        (10_000, TimingProfile::Patient),
        (10_000, TimingProfile::Patient),
        (120_000, TimingProfile::Fast),
    ] {
        harness.advance(pause_ms, &[]);
        assert_eq!(stall_and_reelect(&mut harness), expected);
    }
}
