//! DNS response rate limiting (RRL) against amplification attacks.
//!
//! UDP source addresses can be spoofed, so each network has a token bucket. Over the limit, every second
//! response is truncated, which makes real clients retry over TCP, and the others are dropped.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use dujiang_api::net::rate_limit::{Rate, RateLimiter};

/// The number of DNS responses per second that each client network may get over UDP. This is ample, because a resolver
/// queries each name once per TTL.
const PER_SECOND: u32 = 200;
/// The most DNS responses that one client network may get over UDP in a burst, which is the capacity of its token
/// bucket.
const BURST: u32 = 400;
const RATE: Rate = Rate::new(BURST, Duration::from_millis(1_000 / PER_SECOND as u64));
/// The most client networks for which the DNS server tracks a separate rate limit. Further networks share one token
/// bucket.
const NETWORKS_MAX: usize = 10_000;
/// The shortest time between two searches for idle networks. A search visits the whole table, so a flood of spoofed
/// addresses must not cause one search for each query.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// The rate limiter's decision on a DNS response over UDP: send it, send it truncated, or drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// Send an empty response with the TC (truncated) bit, which makes a real client retry over TCP.
    Truncate,
    Drop,
}

#[derive(Debug, Default)]
struct Bucket {
    limiter: RateLimiter,
    dropped_last: bool,
}

impl Bucket {
    fn take(&mut self, now: Duration) -> Verdict {
        if self.limiter.try_acquire(RATE, now) {
            return Verdict::Send;
        }

        self.dropped_last = !self.dropped_last;
        if self.dropped_last {
            Verdict::Drop
        } else {
            Verdict::Truncate
        }
    }
}

/// Limits the rate of DNS responses over UDP with one token bucket per client network, so that spoofed queries cannot
/// use the server to flood a victim.
#[derive(Debug)]
pub(super) struct ResponseRateLimiter {
    started: Instant,
    networks: HashMap<IpAddr, Bucket>,
    others: Bucket,
    /// The time since `started` at which idle networks may next be removed from a full table.
    next_eviction: Duration,
}

impl ResponseRateLimiter {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            networks: HashMap::new(),
            others: Bucket::default(),
            next_eviction: Duration::ZERO,
        }
    }

    /// Takes one token from the bucket of the client's network, and returns whether to send the DNS response. Without a
    /// token, responses are dropped and truncated in turn.
    pub(super) fn take(&mut self, client_ip: IpAddr, now: Instant) -> Verdict {
        let network = network_of(client_ip);
        let now = now - self.started;
        if !self.networks.contains_key(&network) && self.networks.len() >= NETWORKS_MAX {
            if now >= self.next_eviction {
                self.next_eviction = now + EVICTION_INTERVAL;
                self.networks
                    .retain(|_, bucket| !bucket.limiter.is_idle(now));
            }

            if self.networks.len() >= NETWORKS_MAX {
                return self.others.take(now);
            }
        }

        self.networks.entry(network).or_default().take(now)
    }
}

/// The network whose DNS rate limit a client shares: the client's /24 (IPv4) or /56 (IPv6).
fn network_of(client_ip: IpAddr) -> IpAddr {
    match client_ip.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4((u32::from(address) & 0xffff_ff00).into()),
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) & (u128::MAX << 72)).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_network_separately() {
        let start = Instant::now();
        let mut limiter = ResponseRateLimiter::new(start);
        let same_network = |host: u8| IpAddr::from([192, 0, 2, host]);
        for index in 0..BURST {
            assert_eq!(
                limiter.take(same_network((index % 250) as u8), start),
                Verdict::Send,
                "{index}"
            );
        }

        assert_eq!(limiter.take(same_network(1), start), Verdict::Drop);
        assert_eq!(
            limiter.take(same_network(2), start),
            Verdict::Truncate,
            "every second response is truncated"
        );
        assert_eq!(limiter.take(same_network(3), start), Verdict::Drop);
        assert_eq!(
            limiter.take(IpAddr::from([198, 51, 100, 1]), start),
            Verdict::Send
        );

        let later = start + Duration::from_millis(100);
        let mut sent = 0;
        for _ in 0..100 {
            if limiter.take(same_network(4), later) == Verdict::Send {
                sent += 1;
            }
        }
        assert_eq!(sent, PER_SECOND as usize / 10);
    }

    #[test]
    fn bounds_tracked_networks() {
        let start = Instant::now();
        let mut limiter = ResponseRateLimiter::new(start);
        let mut sent = 0_u32;
        // The networks that do not fit into the table share one bucket, and ask for twice its burst.
        for index in 0..u32::try_from(NETWORKS_MAX).unwrap() + 2 * BURST {
            let client_ip = IpAddr::V4((0x0100_0000 + index * 256).into());
            sent += u32::from(limiter.take(client_ip, start) == Verdict::Send);
        }

        assert_eq!(limiter.networks.len(), NETWORKS_MAX);
        assert_eq!(sent, u32::try_from(NETWORKS_MAX).unwrap() + BURST);

        // The networks are idle by now, but the table has just been searched.
        limiter.take([192, 0, 2, 1].into(), start + EVICTION_INTERVAL / 2);
        assert_eq!(limiter.networks.len(), NETWORKS_MAX);

        let later = start + Duration::from_secs(10);
        assert_eq!(
            limiter.take(IpAddr::from([192, 0, 2, 1]), later),
            Verdict::Send
        );
        assert!(
            limiter.networks.len() < NETWORKS_MAX,
            "idle networks are evicted"
        );
    }
}
