//! Applies all traffic policies of one application together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::net::rate_limit::{Rate, RateLimiter};
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_types::UnitId;

use super::breaker::Breaker;
use super::outcome::Outcome;
use super::pause::{PAUSE_MAX, Pause};
use crate::boundary::LenientPath;

/// Nobody knows when a running request will end, so a concurrency limit suggests the shortest `Retry-After`.
const CONCURRENCY_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The state of one application's traffic policies at one gateway.
#[derive(Debug, Default)]
pub struct Enforcer {
    /// The policies by a serial number, so that a ticket of a deleted policy cannot affect a new policy of the same name.
    policies: BTreeMap<u64, PolicyState>,
    last_serial: u64,
    pause: Pause,
}

/// The state of one traffic policy at one gateway.
#[derive(Debug)]
pub struct PolicyState {
    /// The name of the `TrafficPolicy`.
    pub name: String,
    /// The number of matching requests that have started and not finished.
    pub in_flight: u32,
    spec: TrafficPolicySpec,
    limiter: RateLimiter,
    breaker: Option<Breaker>,
    counts: [u64; Outcome::LABELS.len()],
}

/// The record of an admitted request, which must be returned to [`Enforcer::finish`].
#[derive(Debug)]
pub struct Ticket {
    /// The serial number of each matching policy, with the generation of the policy's breaker.
    policies: Vec<(u64, Option<u64>)>,
    admitted_at: Duration,
    /// Since when the request counts toward the concurrency limits.
    started_at: Option<Duration>,
}

/// A policy's refusal to forward a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The name of the policy.
    pub policy: String,
    /// Which of the policy's limits has rejected the request.
    pub outcome: Outcome,
    /// The whole seconds after which a retry can succeed, at least 1.
    pub retry_after_s: u32,
}

impl PolicyState {
    /// The number of requests that have ended with `outcome`. A rejection counts only for the rejecting policy.
    pub fn count(&self, outcome: Outcome) -> u64 {
        self.counts[outcome as usize]
    }

    /// Whether the circuit breaker is open; `None` if the policy has no breaker.
    pub fn is_open(&self) -> Option<bool> {
        self.breaker.as_ref().map(Breaker::is_open)
    }

    fn rate(&self) -> Option<Rate> {
        self.spec.requests_per_second.map(Rate::per_second)
    }

    fn is_full(&self) -> bool {
        self.spec
            .concurrent_requests
            .is_some_and(|limit| self.in_flight >= limit)
    }

    /// Checks the limits without using them up.
    fn check(&mut self, may_wait: bool, now: Duration) -> Result<(), Rejection> {
        if let Some(wait) = self
            .breaker
            .as_ref()
            .and_then(|breaker| breaker.retry_after(now))
        {
            return Err(self.reject(Outcome::CircuitOpen, wait));
        }
        if let Some(wait) = self
            .rate()
            .and_then(|rate| self.limiter.retry_after(rate, now))
        {
            return Err(self.reject(Outcome::RateLimited, wait));
        }
        if self.is_full() && !may_wait {
            return Err(self.reject(Outcome::ConcurrencyLimited, CONCURRENCY_RETRY_AFTER));
        }

        Ok(())
    }

    fn reject(&mut self, outcome: Outcome, wait: Duration) -> Rejection {
        self.counts[outcome as usize] += 1;
        let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);

        Rejection {
            policy: self.name.clone(),
            outcome,
            retry_after_s: u32::try_from(seconds).unwrap_or(u32::MAX),
        }
    }
}

impl Enforcer {
    /// Adopts the policies of a new routing table, by name, and the application's `held` dependencies. A policy keeps its
    /// state, except that a breaker with changed settings closes.
    pub fn update(
        &mut self,
        specs: &BTreeMap<String, TrafficPolicySpec>,
        held: &BTreeSet<UnitId>,
        now: Duration,
    ) {
        self.pause.update(held, now);
        self.policies
            .retain(|_, policy| specs.contains_key(&policy.name));

        for (name, spec) in specs {
            if let Some(policy) = self
                .policies
                .values_mut()
                .find(|policy| policy.name == *name)
            {
                if policy.spec.circuit_breaker != spec.circuit_breaker {
                    policy.breaker = spec
                        .circuit_breaker
                        .map(|breaker| Breaker::new(breaker, policy.breaker.as_ref()));
                }
                policy.spec.clone_from(spec);
                continue;
            }

            let policy = PolicyState {
                name: name.clone(),
                in_flight: 0,
                spec: spec.clone(),
                limiter: RateLimiter::default(),
                breaker: spec
                    .circuit_breaker
                    .map(|breaker| Breaker::new(breaker, None)),
                counts: Default::default(),
            };
            self.last_serial += 1;
            self.policies.insert(self.last_serial, policy);
        }
    }

    /// The state of each policy, for metrics.
    pub fn policies(&self) -> impl Iterator<Item = &PolicyState> {
        self.policies.values()
    }

    /// Admits a request of the caller with this id, if every matching policy does. A rejected request uses up no limit.
    pub fn admit(
        &mut self,
        caller: &str,
        path: &LenientPath,
        now: Duration,
    ) -> Result<Ticket, Rejection> {
        // Held requests fill a concurrency limit, which must not turn a move into errors.
        let may_wait = now < self.pause.end();
        let mut matching = Vec::new();
        for (serial, policy) in &mut self.policies {
            let prefix = policy.spec.prefix.as_deref();
            if policy.spec.covers_caller(caller)
                && prefix.is_none_or(|prefix| path.may_start_with(prefix))
            {
                policy.check(may_wait, now)?;
                matching.push((*serial, policy));
            }
        }

        let mut ticket = Ticket {
            policies: Vec::new(),
            admitted_at: now,
            started_at: None,
        };
        for (serial, policy) in matching {
            if let Some(rate) = policy.rate() {
                policy.limiter.try_acquire(rate, now);
            }
            let generation = policy.breaker.as_mut().map(|breaker| breaker.admit(now));
            ticket.policies.push((serial, generation));
        }

        self.try_start(&mut ticket, now)?;
        Ok(ticket)
    }

    /// Returns whether an admitted request may be forwarded. After `false`, the request waits for a concurrency limit,
    /// and must ask again. A request that has waited for 30 seconds is rejected.
    pub fn try_start(&mut self, ticket: &mut Ticket, now: Duration) -> Result<bool, Rejection> {
        if ticket.started_at.is_some() {
            return Ok(true);
        }

        for (serial, _) in &ticket.policies {
            if let Some(policy) = self.policies.get_mut(serial)
                && policy.is_full()
            {
                if now < ticket.admitted_at + PAUSE_MAX {
                    return Ok(false);
                }
                return Err(policy.reject(Outcome::ConcurrencyLimited, CONCURRENCY_RETRY_AFTER));
            }
        }

        for (serial, _) in &ticket.policies {
            self.policies
                .entry(*serial)
                .and_modify(|policy| policy.in_flight += 1);
        }
        ticket.started_at = Some(now);
        Ok(true)
    }

    /// When a started request times out, with the name of the policy that has the shortest timeout; `None` without a
    /// timeout. A timeout starts again after a move, so [`Self::update`] can change the result in either direction.
    pub fn deadline(&self, ticket: &Ticket) -> Option<(Duration, &str)> {
        let timeouts = ticket.policies.iter().filter_map(|(serial, _)| {
            let policy = self.policies.get(serial)?;
            Some((policy.spec.timeout_ms?, policy.name.as_str()))
        });
        let (timeout_ms, name) = timeouts.min()?;
        let start = ticket.started_at?.max(self.pause.end());

        Some((start + Duration::from_millis(timeout_ms.into()), name))
    }

    /// Ends a request. Does nothing if the request has not started, or has already been finished.
    pub fn finish(&mut self, ticket: &mut Ticket, outcome: Outcome, now: Duration) {
        let Some(started_at) = ticket.started_at.take() else {
            return;
        };

        let overlaps_move = started_at < self.pause.end();
        let has_failed = matches!(outcome, Outcome::Failed | Outcome::TimedOut) && !overlaps_move;

        for (serial, generation) in ticket.policies.drain(..) {
            let Some(policy) = self.policies.get_mut(&serial) else {
                continue;
            };

            policy.in_flight -= 1;
            policy.counts[outcome as usize] += 1;
            if let Some((breaker, generation)) = policy.breaker.as_mut().zip(generation)
                && (has_failed || outcome == Outcome::Succeeded)
            {
                breaker.record(generation, has_failed, now);
            }
        }
    }
}
