//! Tests the account of a singleton lease, alone and against a holder and peers on a faulty network.

use dujiang_api::application::singleton::Peer;
use dujiang_api::datacenter::TimingProfile;

use super::*;

const START_MS: u64 = 100_000;
const TERM: Revision = Revision(1);

fn host(name: &str) -> HostId {
    name.parse().unwrap()
}

/// The status of a lease on host `a`. Each peer comes with whether it is confirmed.
fn status(peers: Option<&[(&str, bool)]>) -> SingletonStatus {
    let peer = |&(name, is_confirmed): &(&str, bool)| {
        let address = "127.0.0.1:1".parse().unwrap();
        let peer = Peer {
            address,
            is_confirmed,
        };
        (host(name), peer)
    };

    SingletonStatus {
        host: Some(host("a")),
        epoch: Epoch(7),
        timing: peers.map(|_| TimingProfile::Fast),
        peers: peers.map(|peers| Peers {
            version: 1,
            hosts: peers.iter().map(peer).collect(),
        }),
        ..SingletonStatus::default()
    }
}

fn lease(status: &SingletonStatus, nonce: u64, now_ms: u64) -> SingletonLease {
    let id = LeaseId {
        term: TERM,
        host: host("a"),
        epoch: status.epoch,
    };
    let mut lease = SingletonLease::new(id, status, nonce, RESTORE_WAIT_MS, now_ms);
    lease.review(status, EndConditions::default(), now_ms);
    lease
}

fn request(action: LeaseAction) -> LeaseRequest {
    LeaseRequest {
        epoch: Epoch(7),
        action,
        peers_version: 1,
    }
}

fn ask(lease: &mut SingletonLease, action: LeaseAction, now_ms: u64) -> Option<u64> {
    lease.handle(TERM, &host("a"), request(action), now_ms)
}

fn answer(lease: &mut SingletonLease, peer: &str, now_ms: u64) {
    let nonces = Vec::from_iter(lease.inquiry(&host(peer), now_ms).map(|asked| asked.nonce));
    lease.record_answers(&host(peer), &nonces, now_ms);
}

#[test]
fn lease_ends_only_after_the_last_grant_has_expired() {
    for (status, ends_after_ms) in [
        (status(None), 16_000),
        (status(Some(&[("b", true)])), 3_500),
    ] {
        for silence_ms in (0..20_000).step_by(250) {
            let mut lease = lease(&status, 0, START_MS);
            let granted_ms = START_MS + 1_000;
            assert!(ask(&mut lease, LeaseAction::Renew, granted_ms).is_some());

            let now_ms = granted_ms + silence_ms;
            answer(&mut lease, "b", now_ms);
            let state = lease.review(&status, EndConditions::default(), now_ms);
            assert_eq!(state == LeaseState::Ended, silence_ms >= ends_after_ms);

            let granted = ask(&mut lease, LeaseAction::Acquire, now_ms);
            assert_eq!(granted.is_none(), state == LeaseState::Ended);
        }
    }
}

#[test]
fn only_a_current_answer_of_a_confirmed_peer_proves_the_expiry() {
    let both = status(Some(&[("b", true), ("c", false)]));
    let mut lease = lease(&both, 0, START_MS);
    let review = |lease: &mut SingletonLease, status, now_ms| {
        lease.review(status, EndConditions::default(), now_ms)
    };

    let earlier = lease.inquiry(&host("b"), START_MS + 4_000).unwrap();
    ask(&mut lease, LeaseAction::Renew, START_MS + 4_000).unwrap();

    let now_ms = START_MS + 60_000;
    lease.record_answers(&host("b"), &[earlier.nonce], now_ms);
    let current = lease.inquiry(&host("b"), now_ms).unwrap();
    lease.record_answers(&host("c"), &[current.nonce], now_ms);
    assert_eq!(review(&mut lease, &both, now_ms), LeaseState::Unproven);

    answer(&mut lease, "b", now_ms);
    let without_b = status(Some(&[("c", false)]));
    assert_eq!(review(&mut lease, &without_b, now_ms), LeaseState::Unproven);
    assert_eq!(review(&mut lease, &both, now_ms), LeaseState::Ended);
}

#[test]
fn late_writes_count_from_the_answer_and_a_removal_replaces_the_answer() {
    let status = status(Some(&[("b", true)]));
    let late = EndConditions {
        late_write_ms: 30_000,
        is_holder_removed: false,
    };
    let mut extended = lease(&status, 0, START_MS);
    answer(&mut extended, "b", START_MS + 60_000);
    let states = [89_999, 90_000].map(|ms| extended.review(&status, late, START_MS + ms));
    assert_eq!(states, [LeaseState::Held, LeaseState::Ended]);

    let removed = EndConditions {
        late_write_ms: 0,
        is_holder_removed: true,
    };
    let mut alone = lease(&status, 0, START_MS);
    let states = [60_000, 63_000].map(|ms| alone.review(&status, removed, START_MS + ms));
    assert_eq!(states, [LeaseState::Held, LeaseState::Ended]);
}

#[test]
fn only_the_holder_renews_or_releases() {
    let status = status(Some(&[("b", true)]));
    let mut lease = lease(&status, 0, START_MS);
    for (term, name, epoch) in [(2, "a", 7), (1, "b", 7), (1, "a", 6)] {
        for action in [LeaseAction::Renew, LeaseAction::Release] {
            let request = LeaseRequest {
                epoch: Epoch(epoch),
                ..request(action)
            };
            let granted = lease.handle(Revision(term), &host(name), request, START_MS);
            assert_eq!(granted, None);
        }
    }

    let conditions = EndConditions::default();
    assert_eq!(
        lease.review(&status, conditions, START_MS),
        LeaseState::Held
    );
    ask(&mut lease, LeaseAction::Release, START_MS);
    assert_eq!(
        lease.review(&status, conditions, START_MS),
        LeaseState::Ended
    );
}

#[test]
fn restored_store_keeps_a_singleton_running_but_starts_none() {
    let mut lease = lease(&status(None), 0, 0);
    assert!(ask(&mut lease, LeaseAction::Renew, 10).is_some());
    assert!(ask(&mut lease, LeaseAction::Acquire, LEASE_MS_MAX).is_none());

    let mut promises = SingletonPromises::after_start(0);
    assert!(promises.give(&host("a"), Revision(0), Revision(0), START_MS));
    assert!(!promises.give(&host("a"), Revision(0), Revision(9), START_MS));
    assert!(promises.binds_to_replaced_store(Revision(9), START_MS + PROMISE_MS));
    assert!(!promises.binds_to_replaced_store(Revision(9), START_MS + PROMISE_KEPT_MS));
}

/// A message between the leader, the holder and the peers. Each carries the time at which its request was sent.
enum Message {
    Request(LeaseAction),
    Grant(u64),
    Ask(usize),
    Promise(usize),
    Inquire(usize, u64),
    Answer(usize, u64),
}

/// Runs a holder, two peers and a leader for a minute. Links fail and heal, messages are delayed, and the leader and the
/// peers restart. Returns whether a successor was chosen, and whether that happened while the holder ran.
fn simulate(seed: u64, revives_expired_lease: bool) -> (bool, bool) {
    let mut state = seed;
    // SplitMix64, so that a pure crate needs no generator.
    let mut random = move |bound: u64| {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    };

    let names = [host("b"), host("c")];
    let status = status(Some(&[("b", true), ("c", true)]));
    let mut account = lease(&status, random(u64::MAX), START_MS);
    let mut peers = [(); 2].map(|()| SingletonPromises::after_start(0));
    let mut until_ms = START_MS + 3_000;
    let mut promised: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    // The links of the holder to the leader and to each peer, and then of the leader to each peer.
    let mut is_up = [true; 5];
    let mut network: Vec<(u64, u64, Message)> = Vec::new();
    let mut has_ended = false;

    for now_ms in (START_MS..START_MS + 60_000).step_by(50) {
        for link in &mut is_up {
            *link ^= random(if *link { 150 } else { 100 }) == 0;
        }
        match random(600) {
            0 if !has_ended => account = lease(&status, random(u64::MAX), now_ms),
            1 => peers[0] = SingletonPromises::after_start(now_ms),
            _ => {}
        }

        let mut sent = Vec::new();
        if now_ms % 500 == 0 {
            let is_valid = now_ms < until_ms;
            let action = [LeaseAction::Acquire, LeaseAction::Renew][usize::from(is_valid)];
            sent.push((0, now_ms, Message::Request(action)));
            for (index, name) in names.iter().enumerate() {
                if (is_valid || revives_expired_lease) && until_ms < now_ms + PROMISE_MS {
                    sent.push((1 + index, now_ms, Message::Ask(index)));
                }
                if let Some(inquiry) = account.inquiry(name, now_ms) {
                    sent.push((3 + index, now_ms, Message::Inquire(index, inquiry.nonce)));
                }
            }
        }

        for (_, sent_ms, message) in network.extract_if(.., |(due_ms, ..)| *due_ms <= now_ms) {
            match message {
                Message::Request(action) => {
                    let granted = ask(&mut account, action, now_ms);
                    sent.extend(granted.map(|ms| (0, sent_ms, Message::Grant(ms))));
                }
                Message::Grant(duration_ms) => until_ms = until_ms.max(sent_ms + duration_ms),
                Message::Ask(index) => {
                    peers[index].give(&host("a"), Revision(0), Revision(0), now_ms);
                    sent.push((1 + index, sent_ms, Message::Promise(index)));
                }
                Message::Promise(index) => {
                    let round = promised.entry(sent_ms).or_default();
                    round.insert(index);
                    if round.len() == 2 && (now_ms < until_ms || revives_expired_lease) {
                        until_ms = until_ms.max(sent_ms + PROMISE_MS);
                    }
                }
                Message::Inquire(index, nonce) if !peers[index].binds(&host("a"), now_ms) => {
                    sent.push((3 + index, sent_ms, Message::Answer(index, nonce)));
                }
                Message::Inquire(..) => {}
                Message::Answer(index, nonce) => {
                    account.record_answers(&names[index], &[nonce], now_ms);
                }
            }
        }

        for (link, sent_ms, message) in sent {
            let delay_ms_max = if random(20) == 0 { 5_000 } else { 100 };
            if is_up[link] {
                network.push((now_ms + random(delay_ms_max), sent_ms, message));
            }
        }

        has_ended |= account.review(&status, EndConditions::default(), now_ms) == LeaseState::Ended;
        if has_ended && now_ms < until_ms {
            return (true, true);
        }
    }

    (has_ended, false)
}

#[test]
fn singleton_never_runs_beside_its_successor() {
    let outcomes: Vec<_> = (0..2_000).map(|seed| simulate(seed, false)).collect();

    assert_eq!(outcomes.iter().position(|(_, overlaps)| *overlaps), None);
    assert!(outcomes.iter().filter(|(ended, _)| *ended).count() > 200);
}

#[test]
fn simulation_detects_promises_that_revive_a_lease() {
    assert!((0..2_000).any(|seed| simulate(seed, true).1));
}
