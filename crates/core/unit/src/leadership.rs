//! Leader election among control servers, as a pure state machine.
//!
//! Only one control server may grant leases and change records at a time. A successor must also know when the leases of
//! its predecessor expire. The store holds two keys for this purpose. The *leader key* is written once per term, and
//! its revision is the term. The *heartbeat key* holds the time on the leader's clock.
//!
//! 1. The leader raises the heartbeat key every [`HEARTBEAT_MS`], and leads until [`VALID_MS`] after it *sent* its last
//!    committed heartbeat.
//! 2. A follower that sees no heartbeat sent within [`ELECTION_TIMEOUT_MS`] takes over, by compare-and-set on both
//!    keys. That timeout is longer than `VALID_MS` and starts no earlier, so the old leader stops before any takeover.
//! 3. Every write is conditional on the leader key, so a former leader that was paused writes nothing.
//!
//! A follower starts the timeout when it *read* the heartbeat or, if that is earlier, at the previous heartbeat plus
//! the interval between the two heartbeats on the leader's clock. A heartbeat that is read late, after an etcd
//! election, therefore does not restart the timeout.
//!
//! The old leader granted all primary leases within `VALID_MS` of its last heartbeat. The successor counts those leases
//! from that time, rather than from its own start ([`PreviousLeader`]). A lease for a home in the leader's own data
//! center expires as if it had been granted with the last heartbeat ([`Leadership::lease_ms`]), so a failover takes no
//! longer when the leader is lost together with the home. Other homes need the full lease, because the lost data center
//! can no longer extend their leases by a promise.
//!
//! For example, the leader in chengdu-1 sends its last heartbeat at 10:00:00.0, and the data center then loses power.
//! The term ends at 10:00:01.0, and chengdu-2 takes over at 10:00:01.5. With leases of 2.5 s, the lease of a primary in
//! chengdu-1 has expired by 10:00:02.5, and the lease of a primary in guiyang-1 by 10:00:03.5 unless it is renewed.

use dujiang_types::{DcId, Revision};

use crate::timing::DRIFT;

/// The interval between the heartbeats with which the leading control server renews its leadership, in milliseconds.
pub const HEARTBEAT_MS: u64 = 250;
/// The milliseconds for which a control server stays the leader after it sent its last committed heartbeat. This time
/// tolerates three lost heartbeats.
pub const VALID_MS: u64 = 1_000;
/// Heartbeat age at which another server takes over. The margin over [`VALID_MS`] covers clock drift.
pub const ELECTION_TIMEOUT_MS: u64 = 1_500;

/// What a control server has read of the leader key and the heartbeat key, at one store revision. A missing key has
/// revision 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderRecord {
    /// The store revision of the leader key, which identifies the current leader's term.
    pub leader: Revision,
    /// The store revision of the heartbeat key, which changes with each heartbeat of the leader.
    pub heartbeat: Revision,
    /// Send time of the term's latest heartbeat, in milliseconds on the leader's clock, if readable.
    pub sent_ms: Option<u64>,
}

impl LeaderRecord {
    /// An upper bound on the milliseconds between an `earlier` heartbeat and this heartbeat, with an allowance for
    /// clock drift. `None` if the two belong to different terms or a send time is unknown.
    fn after(&self, earlier: &Self) -> Option<u64> {
        let interval_ms = self.sent_ms?.checked_sub(earlier.sent_ms?)?;
        (self.leader == earlier.leader).then(|| interval_ms + interval_ms.div_ceil(DRIFT))
    }
}

/// Bounds on the leases granted by the previous leader, in milliseconds on this server's monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousLeader {
    /// The previous leader's name, which is the name of its data center.
    pub server: String,
    /// The latest possible send time of the previous leader's last heartbeat. A lease for a home in that leader's data
    /// center counts from this time.
    pub heartbeat_ms: u64,
    /// The latest possible end of the previous leader's term. A lease for a home in any other data center counts from
    /// this time.
    pub led_ms: u64,
}

impl PreviousLeader {
    /// The latest time at which `home` may have been granted a lease.
    pub fn granted_ms(&self, home: &DcId) -> u64 {
        if home.as_str() == self.server {
            self.heartbeat_ms
        } else {
            self.led_ms
        }
    }
}

/// One server's election state. Times are milliseconds on its monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct Leadership {
    /// The last record read, and the latest possible send time of its heartbeat.
    observed: Option<(LeaderRecord, u64)>,
    term: Option<Term>,
}

#[derive(Debug, Clone, Copy)]
struct Term {
    revision: Revision,
    until_ms: u64,
}

impl Leadership {
    /// The election state of a platform's only control server, which leads permanently under term 0 and needs no
    /// fencing.
    pub fn standalone() -> Self {
        Self {
            observed: None,
            term: Some(Term {
                revision: Revision(0),
                until_ms: u64::MAX,
            }),
        }
    }

    /// The current leadership term if this control server is the leader at `now_ms`, a time on this server's own clock.
    /// `None` if the server is a follower, or its term has expired without a heartbeat.
    pub fn leads(&self, now_ms: u64) -> Option<Revision> {
        self.term
            .filter(|term| now_ms < term.until_ms)
            .map(|term| term.revision)
    }

    /// Records the leader and heartbeat keys that this server has read from the store at `now_ms`. Returns `true` if
    /// there is no leader, or its heartbeat has timed out, so that this server should attempt a takeover by
    /// compare-and-set.
    pub fn read(&mut self, record: LeaderRecord, now_ms: u64) -> bool {
        let sent_ms = match &self.observed {
            Some((seen, since_ms)) if *seen == record => *since_ms,
            Some((seen, since_ms)) => record
                .after(seen)
                .map_or(now_ms, |interval_ms| now_ms.min(since_ms + interval_ms)),
            None => now_ms,
        };
        self.observed = Some((record, sent_ms));

        record.leader == Revision(0) || now_ms.saturating_sub(sent_ms) >= ELECTION_TIMEOUT_MS
    }

    /// Computes the latest times at which the previous leader `server` may have granted leases, assuming that this
    /// server takes over at `now_ms`. The new leader counts the expiry of those leases from these times.
    pub fn previous_leader(&self, server: String, now_ms: u64) -> PreviousLeader {
        match self.observed {
            Some((seen, heartbeat_ms)) if seen.leader != Revision(0) => PreviousLeader {
                server,
                heartbeat_ms,
                led_ms: now_ms.min(heartbeat_ms + VALID_MS),
            },
            // The store records no previous leader, but it may have been wiped.
            _ => PreviousLeader {
                server,
                heartbeat_ms: now_ms,
                led_ms: now_ms,
            },
        }
    }

    /// The duration of a lease that is granted now to a home in this server's own data center, in milliseconds. The
    /// lease is shortened so that it ends `lease_ms` after the last committed heartbeat was sent.
    pub fn lease_ms(&self, lease_ms: u64, now_ms: u64) -> u64 {
        let heartbeat_ms = self.term.map_or(0, |term| term.until_ms - VALID_MS);
        heartbeat_ms
            .saturating_add(lease_ms)
            .saturating_sub(now_ms)
            .min(lease_ms)
    }

    /// Records that this server has become the leader of `term`. `sent_ms` is the time at which the takeover
    /// transaction was sent.
    pub fn took_over(&mut self, term: Revision, sent_ms: u64) {
        self.term = Some(Term {
            revision: term,
            until_ms: sent_ms + VALID_MS,
        });
        self.observed = None;
    }

    /// Extends the term after a heartbeat sent at `sent_ms` has committed.
    pub fn heartbeat_committed(&mut self, sent_ms: u64) {
        if let Some(term) = &mut self.term {
            term.until_ms = term.until_ms.max(sent_ms + VALID_MS);
        }
    }

    /// Records that another server has taken over, which ends this server's term.
    pub fn lost(&mut self) {
        self.term = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn leader_record(leader: u64, heartbeat: u64) -> LeaderRecord {
        LeaderRecord {
            leader: Revision(leader),
            heartbeat: Revision(heartbeat),
            sent_ms: None,
        }
    }

    fn lease_bounds(server: &Leadership, now_ms: u64) -> (u64, u64) {
        let before = server.previous_leader(String::new(), now_ms);
        (before.heartbeat_ms, before.led_ms)
    }

    #[test]
    fn late_heartbeat_keeps_its_age() {
        let sent = |heartbeat, sent_ms| LeaderRecord {
            sent_ms: Some(sent_ms),
            ..leader_record(5, heartbeat)
        };
        let mut server = Leadership::default();
        assert!(!server.read(sent(7, 90_000), 1_000));

        // The store was unavailable for two seconds; this heartbeat was sent 250 ms after the previous one.
        assert!(server.read(sent(8, 90_250), 3_100));
        assert_eq!(
            lease_bounds(&server, 3_110),
            (1_000 + 255, 1_000 + 255 + VALID_MS),
            "includes 2 % clock drift"
        );

        // A live leader has sent newer heartbeats.
        assert!(!server.read(sent(15, 92_000), 3_200));

        // A new term or a missing send time restarts the timeout.
        assert!(!server.read(
            LeaderRecord {
                leader: Revision(20),
                ..sent(20, 92_100)
            },
            9_000
        ));
        assert!(!server.read(leader_record(20, 21), 19_000));
    }

    #[test]
    fn takes_over_empty_store_or_after_timeout() {
        let mut server = Leadership::default();
        assert!(server.read(leader_record(0, 0), 10));
        assert_eq!(lease_bounds(&server, 12), (12, 12));
        server.took_over(Revision(5), 12);
        assert_eq!(server.leads(12 + VALID_MS - 1), Some(Revision(5)));
        assert_eq!(
            server.leads(12 + VALID_MS),
            None,
            "the term expires without a heartbeat"
        );
        server.heartbeat_committed(300);
        assert_eq!(
            server.leads(300 + VALID_MS - 1),
            Some(Revision(5)),
            "no takeover happened"
        );
        server.lost();
        assert_eq!(server.leads(301), None);

        let mut other = Leadership::default();
        assert!(!other.read(leader_record(5, 7), 1_000));
        assert!(!other.read(leader_record(5, 7), 1_000 + ELECTION_TIMEOUT_MS - 1));
        assert!(
            !other.read(leader_record(5, 8), 1_000 + ELECTION_TIMEOUT_MS),
            "new heartbeat"
        );
        assert!(other.read(leader_record(5, 8), 1_000 + 2 * ELECTION_TIMEOUT_MS));
        assert_eq!(
            lease_bounds(&other, 4_100),
            (
                1_000 + ELECTION_TIMEOUT_MS,
                1_000 + ELECTION_TIMEOUT_MS + VALID_MS
            )
        );
    }

    #[test]
    fn colocated_lease_counts_from_heartbeat() {
        let mut server = Leadership::default();
        server.took_over(Revision(5), 1_000);
        assert_eq!(server.lease_ms(2_500, 1_000), 2_500);
        assert_eq!(server.lease_ms(2_500, 1_900), 1_600);
        server.heartbeat_committed(1_800);
        assert_eq!(server.lease_ms(2_500, 1_900), 2_400);
        assert_eq!(
            Leadership::standalone().lease_ms(2_500, 1_000_000),
            2_500,
            "no takeover is possible"
        );

        let before = PreviousLeader {
            server: "chengdu-1".to_owned(),
            heartbeat_ms: 1_800,
            led_ms: 2_800,
        };
        let home = |name| DcId::new(name).unwrap();
        assert_eq!(before.granted_ms(&home("chengdu-1")), 1_800);
        assert_eq!(before.granted_ms(&home("chengdu-2")), 2_800);
    }

    #[test]
    fn standalone_always_leads() {
        assert_eq!(
            Leadership::standalone().leads(u64::MAX - 1),
            Some(Revision(0))
        );
    }

    const LEASE_MS: u64 = 2_500;

    /// A simulated server, subject to message delays and process pauses.
    #[derive(Debug, Default)]
    struct Server {
        leadership: Leadership,
        /// In flight: one read, one takeover attempt, or up to four heartbeats.
        calls: Vec<Call>,
        idle_until_ms: u64,
        frozen_until_ms: u64,
    }

    /// A store request with its send, arrival and response times.
    #[derive(Debug, Clone, Copy)]
    struct Call {
        sent_ms: u64,
        at_store_ms: u64,
        back_ms: u64,
        request: Request,
        response: Option<Response>,
    }

    #[derive(Debug, Clone, Copy)]
    enum Request {
        Read,
        TakeOver(LeaderRecord),
        Heartbeat(Revision),
    }

    #[derive(Debug, Clone, Copy)]
    enum Response {
        Record(LeaderRecord),
        Committed(Revision),
        Conflict,
    }

    /// The simulated store and servers.
    #[derive(Debug)]
    struct World {
        record: LeaderRecord,
        revision: u64,
        /// The store is unavailable until then, as during an etcd election.
        unavailable_until_ms: u64,
        servers: Vec<Server>,
        /// The last grant: its time, the expiry of a co-located lease, and its term.
        last_grant: (u64, u64, Revision),
    }

    impl World {
        fn at_store(&mut self, request: Request, sent_ms: u64) -> Response {
            let holds = match request {
                Request::Read => return Response::Record(self.record),
                Request::TakeOver(seen) => seen == self.record,
                Request::Heartbeat(term) => term == self.record.leader,
            };
            if !holds {
                return Response::Conflict;
            }

            let takes_over = matches!(request, Request::TakeOver(_));
            if takes_over || self.record.sent_ms < Some(sent_ms) {
                self.revision += 1;
                self.record.heartbeat = Revision(self.revision);
                self.record.sent_ms = Some(sent_ms);
            }

            if takes_over {
                self.record.leader = Revision(self.revision);
            }

            Response::Committed(Revision(self.revision))
        }

        /// Handles a response and returns the follow-up request, if any.
        fn on_response(
            &mut self,
            number: usize,
            call: Call,
            now_ms: u64,
        ) -> Result<Option<Request>, String> {
            let server = &mut self.servers[number];
            match (call.request, call.response) {
                (Request::Read, Some(Response::Record(record))) => {
                    return Ok(server
                        .leadership
                        .read(record, now_ms)
                        .then_some(Request::TakeOver(record)));
                }
                (Request::TakeOver(_), Some(Response::Committed(term))) => {
                    let bound = server
                        .leadership
                        .previous_leader(String::new(), call.sent_ms);
                    server.leadership.took_over(term, call.sent_ms);

                    let (granted_ms, colocated_ms, by) = self.last_grant;
                    // The response may arrive after later terms have begun, in which case this server does
                    // not lead.
                    if by < term
                        && (granted_ms > bound.led_ms
                            || colocated_ms > bound.heartbeat_ms + LEASE_MS)
                    {
                        return Err(format!(
                            "{by} granted at {granted_ms}, beside it until {colocated_ms}; {term} counts from {bound:?}"
                        ));
                    }
                }
                (Request::Heartbeat(_), Some(Response::Committed(_))) => {
                    server.leadership.heartbeat_committed(call.sent_ms);
                }
                (Request::Heartbeat(_), Some(Response::Conflict)) => {
                    server.leadership.lost();
                    server.calls.clear();
                }
                _ => {} // lost, or another server won
            }

            Ok(None)
        }

        /// Simulates one millisecond.
        fn step(&mut self, now_ms: u64, random: &mut impl FnMut(u64) -> u64) -> Result<(), String> {
            if random(10_000) == 0 {
                self.unavailable_until_ms = now_ms + random(4_000);
            }

            for number in 0..self.servers.len() {
                for index in 0..self.servers[number].calls.len() {
                    let call = self.servers[number].calls[index];
                    if call.response.is_none() && call.at_store_ms == now_ms {
                        if now_ms < self.unavailable_until_ms {
                            let late = &mut self.servers[number].calls[index];
                            late.at_store_ms = self.unavailable_until_ms;
                            late.back_ms += self.unavailable_until_ms - now_ms;
                            continue;
                        }
                        self.servers[number].calls[index].response =
                            Some(self.at_store(call.request, call.sent_ms));
                    }
                }
            }

            for number in 0..self.servers.len() {
                self.run(number, now_ms, random)?;
            }

            let leads = self
                .servers
                .iter()
                .filter(|server| server.leadership.leads(now_ms).is_some());
            if leads.count() > 1 {
                Err(format!("two leaders at {now_ms}"))
            } else {
                Ok(())
            }
        }

        fn run(
            &mut self,
            number: usize,
            now_ms: u64,
            random: &mut impl FnMut(u64) -> u64,
        ) -> Result<(), String> {
            let server = &mut self.servers[number];
            if server.frozen_until_ms > now_ms {
                return Ok(());
            }

            if random(8_000) == 0 {
                server.frozen_until_ms = now_ms + random(6_000);
                return Ok(());
            }

            if let Some(term) = server.leadership.leads(now_ms) {
                // The leader may grant a lease at any time.
                let colocated_ms = now_ms + server.leadership.lease_ms(LEASE_MS, now_ms);
                self.last_grant = (now_ms, colocated_ms, term);
            }

            while let Some(back) = self.servers[number]
                .calls
                .iter()
                .position(|call| call.back_ms <= now_ms)
            {
                let call = self.servers[number].calls.remove(back);
                match self.on_response(number, call, now_ms)? {
                    Some(request) => self.send(number, request, now_ms, random),
                    None if !matches!(call.request, Request::Heartbeat(_)) => {
                        self.servers[number].idle_until_ms = now_ms + 100;
                    }
                    None => {}
                }
            }

            let server = &mut self.servers[number];
            let (request, limit) = match server.leadership.term {
                None => (Request::Read, 1),
                Some(term) => (Request::Heartbeat(term.revision), 4),
            };
            if server.calls.len() < limit && server.idle_until_ms <= now_ms {
                server.idle_until_ms = now_ms + if limit > 1 { HEARTBEAT_MS } else { 0 };
                self.send(number, request, now_ms, random);
            }

            Ok(())
        }

        fn send(
            &mut self,
            number: usize,
            request: Request,
            now_ms: u64,
            random: &mut impl FnMut(u64) -> u64,
        ) {
            // 5 % of requests are slow and 1 % are lost, so heartbeats are reordered.
            let mut delay = || {
                if random(20) == 0 {
                    1 + random(3_000)
                } else {
                    1 + random(30)
                }
            };
            let there = delay();
            let back = delay();

            let at_store_ms = if random(100) == 0 {
                u64::MAX
            } else {
                now_ms + there
            };
            let call = Call {
                sent_ms: now_ms,
                at_store_ms,
                back_ms: now_ms + there + back,
                request,
                response: None,
            };

            self.servers[number].calls.push(call);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Three servers run for a minute under delays, loss and pauses. There is at most one leader, no
        /// lease exceeds the successor's bounds, and a leader exists for at least a third of the time.
        #[test]
        fn at_most_one_leader(seed in 1_u64..u64::MAX) {
            let mut state = seed;
            let mut random = move |below: u64| {
                // xorshift64*
                state ^= state >> 12;
                state ^= state << 25;
                state ^= state >> 27;
                state.wrapping_mul(0x2545_f491_4f6c_dd1d) % below
            };
            let servers = (0..3).map(|_| Server::default()).collect();
            let mut world =
                World { record: leader_record(0, 0), revision: 1, unavailable_until_ms: 0, servers, last_grant: (0, 0, Revision(0)) };
            let mut led = 0_u64;
            for now_ms in 1..60_000 {
                if let Err(violation) = world.step(now_ms, &mut random) {
                    return Err(TestCaseError::fail(format!("seed {seed}: {violation}")));
                }
                led += u64::from(world.servers.iter().any(|server| server.leadership.leads(now_ms).is_some()));
            }
            prop_assert!(led > 20_000, "seed {seed}: a leader existed for only {led} ms");
        }
    }
}
