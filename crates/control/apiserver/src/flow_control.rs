//! Limits each tenant's share of an API server, regardless of the number of its users and tokens, so that one tenant
//! cannot delay the others.
//!
//! The model is the API priority and fairness of Kubernetes. The requests of one tenant form a *flow*, which has a few
//! execution slots, called *seats*. A request waits in a bounded queue until a seat is free. The platform's own users
//! and processes belong to no flow and never wait here.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_access::limits::TENANT_REQUESTS;
use dujiang_api::net::rate_limit::RateLimiter;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::shares::Refusals;
use dujiang_service::lock;
use dujiang_types::Code;
use nix::time::ClockId;
use prometheus_client::metrics::counter::Counter;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

/// The maximum number of one tenant's API requests that may execute at the same time on this server.
const SEATS: usize = 2;
/// The maximum number of one tenant's requests that may wait for a seat (an execution slot). The queue fits several
/// console page loads.
const QUEUE_LENGTH_MAX: usize = 64;
/// The number of waiting requests above which a tenant has a backlog and is slowed down. For comparison, a browser
/// opens six connections.
const BACKLOG_LENGTH: usize = 16;
/// The pause before each request of a tenant that has a backlog. Audited commits are sequential, so without the pause a
/// burst would put two of the tenant's commits ahead of every other write.
const BACKLOG_PACING: Duration = Duration::from_millis(100);
const QUEUE_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest time for which a request occupies a seat (an execution slot). A slower request is waiting for an upload,
/// a host or a subprocess, and continues without its seat.
const SEAT_TIME_MAX: Duration = Duration::from_secs(1);
/// The divisor of a tenant's CPU allowance: 10 means that the tenant's handlers may use a tenth of one CPU. A request
/// rate alone is not enough, because requests differ in cost by orders of magnitude.
const CPU_SHARE: u32 = 10;
/// The CPU time that a tenant's requests may use in a burst, before the tenant is limited to its steady share of a CPU.
const CPU_BURST: Duration = Duration::from_secs(15);
/// The maximum number of event streams that one tenant may have open: an eighth of the server's limit.
const STREAMS_MAX: usize = 32;
/// The delay before a 429 response is sent. The delay slows a client that ignores `Retry-After` to the rate that the
/// header asks for.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of sessions and API tokens whose tenant is remembered, for shedding load before authentication.
const CREDENTIALS_MAX: usize = 4_096;

/// Keeps one tenant from delaying the others on this API server, by holding a flow for each tenant: the limits on
/// request rate, concurrency and CPU time that all its users share.
#[derive(Debug, Clone, Default)]
pub(crate) struct FlowControl {
    flows: Arc<Mutex<Flows>>,
    pub(crate) refusals: Refusals,
}

#[derive(Debug, Default)]
struct Flows {
    by_tenant: BTreeMap<String, Arc<Flow>>,
    /// The limits of the tenant to which each recently seen session or API token belongs, by the token's SHA-256. They
    /// let an overloaded tenant's requests be refused before authentication.
    by_credential: BTreeMap<[u8; 32], Arc<Flow>>,
}

impl FlowControl {
    /// Returns the tenant's flow: the request limits that all its users share. Also remembers that `token` belongs to
    /// the tenant, so that later requests with the token can be refused before authentication.
    pub(crate) fn flow(&self, tenant: &str, token: &str) -> Arc<Flow> {
        let create = || Arc::new(Flow::new(self.refusals.of(tenant)));
        let mut flows = lock(&self.flows);
        let flow = Arc::clone(
            flows
                .by_tenant
                .entry(tenant.to_owned())
                .or_insert_with(create),
        );

        if flows.by_credential.len() >= CREDENTIALS_MAX {
            flows.by_credential.pop_first();
        }
        flows.by_credential.insert(digest(token), Arc::clone(&flow));

        flow
    }

    /// Refuses a request with 429 if its token is known to belong to an overloaded tenant. This check runs before
    /// authentication, which reads the store. The tenant is charged nothing, because the token may have been revoked.
    pub(crate) async fn shed(&self, token: &str) -> ApiResult<()> {
        let flow = lock(&self.flows).by_credential.get(&digest(token)).cloned();
        match flow {
            Some(flow) if flow.is_overloaded() => Err(flow.refuse("requests").await),
            _ => Ok(()),
        }
    }
}

fn thread_cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map_or_default(Duration::from)
}

fn digest(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// The limits that all API requests of one tenant share on this server, with their current use: request rate,
/// concurrent and queued requests, CPU time and open event streams.
#[derive(Debug)]
pub(crate) struct Flow {
    created_at: Instant,
    rate: Mutex<RateLimiter>,
    /// The time, measured from the flow's creation, at which the tenant's CPU share will have covered the CPU time used
    /// so far.
    cpu_repaid_at: Mutex<Duration>,
    queue: Semaphore,
    seats: Semaphore,
    streams: Arc<Semaphore>,
    refusals: Counter,
}

impl Flow {
    fn new(refusals: Counter) -> Self {
        Self {
            created_at: Instant::now(),
            rate: Mutex::default(),
            cpu_repaid_at: Mutex::default(),
            queue: Semaphore::new(QUEUE_LENGTH_MAX),
            seats: Semaphore::new(SEATS),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            refusals,
        }
    }

    fn charge_cpu(&self, used: Duration) {
        let mut repaid_at = lock(&self.cpu_repaid_at);
        *repaid_at = self.created_at.elapsed().max(*repaid_at) + used * CPU_SHARE;
    }

    fn exceeds_cpu_share(&self) -> bool {
        *lock(&self.cpu_repaid_at) > self.created_at.elapsed() + CPU_BURST * CPU_SHARE
    }

    fn is_overloaded(&self) -> bool {
        let wait = lock(&self.rate).retry_after(TENANT_REQUESTS, self.created_at.elapsed());
        wait.is_some() || self.exceeds_cpu_share() || self.queue.available_permits() == 0
    }

    async fn refuse(&self, what: &str) -> ApiError {
        self.refusals.inc();
        sleep(REFUSAL_DELAY).await;

        let detail = format!("your tenant has too many {what}; retry later with fewer");
        ApiError::retry_after(1, Code::TooManyRequests, detail)
    }

    /// Runs a tenant's request once a seat (an execution slot) is free. Fails with 429, without starting the request,
    /// if the tenant exceeds its rate, queue or CPU limit.
    pub(crate) async fn run<T>(&self, request: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
        let is_within_rate =
            lock(&self.rate).try_acquire(TENANT_REQUESTS, self.created_at.elapsed());
        if !is_within_rate {
            return Err(self.refuse("requests").await);
        }

        let Ok(place) = self.queue.try_acquire() else {
            return Err(self.refuse("concurrent requests").await);
        };
        let Ok(seat) = timeout(QUEUE_TIME_MAX, self.seats.acquire()).await else {
            return Err(self.refuse("slow requests").await);
        };
        drop(place);

        if QUEUE_LENGTH_MAX - self.queue.available_permits() > BACKLOG_LENGTH {
            sleep(BACKLOG_PACING).await;
        }

        if self.exceeds_cpu_share() {
            drop(seat);
            return Err(self.refuse("expensive requests").await);
        }

        let mut unmetered = pin!(request);
        let mut request = poll_fn(|context| {
            let before = thread_cpu_time();
            let result = unmetered.as_mut().poll(context);
            self.charge_cpu(thread_cpu_time().saturating_sub(before));
            result
        });
        if let Ok(result) = timeout(SEAT_TIME_MAX, &mut request).await {
            return result;
        }

        drop(seat);
        request.await
    }

    /// Takes one of the tenant's permits for an open event stream, such as a watch. The stream counts until the permit
    /// is dropped. `None` if the tenant already has the maximum number of streams.
    pub(crate) fn open_stream(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.streams).try_acquire_owned().ok()
    }

    /// Builds the 429 error for a tenant with too many open event streams, for use when [`Self::open_stream`] has
    /// failed. Counts the refusal, and waits a second before returning, to slow the client down.
    pub(crate) async fn refuse_stream(&self) -> ApiError {
        self.refuse("open watches").await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    fn is_served_at_once(flow: &Flow) -> bool {
        let request = tokio::task::unconstrained(flow.run(ready(Ok(()))));
        matches!(request.now_or_never(), Some(Ok(())))
    }

    #[tokio::test]
    async fn full_queue_sheds_only_its_own_tenant() {
        let control = FlowControl::default();
        let flooding = control.flow("emei", "first");
        let mut requests = Vec::new();
        for _ in 0..SEATS + QUEUE_LENGTH_MAX {
            let mut request = Box::pin(tokio::task::unconstrained(
                flooding.run(pending::<ApiResult<()>>()),
            ));
            assert!((&mut request).now_or_never().is_none());
            requests.push(request);
        }

        let colleague = control.flow("emei", "second");
        let refusal = colleague.run(ready(Ok(()))).await.unwrap_err().0;
        assert_eq!((refusal.status, refusal.retry_after), (429, Some(1)));
        assert!(control.shed("first").await.is_err());
        assert_eq!(flooding.refusals.get(), 2);

        assert!(is_served_at_once(&control.flow("qingshen", "third")));
        assert!(control.shed("third").await.is_ok());

        drop(requests);
        assert!(is_served_at_once(&flooding));
    }

    #[tokio::test]
    async fn limits_rate_cpu_time_and_streams_per_tenant() {
        let control = FlowControl::default();
        let flooding = control.flow("emei", "first");
        assert!((0..100_000).any(|_| !is_served_at_once(&flooding)));

        let streams: Vec<_> = std::iter::from_fn(|| flooding.open_stream()).collect();
        assert_eq!(streams.len(), STREAMS_MAX);

        let other = control.flow("qingshen", "second");
        assert!(is_served_at_once(&other) && other.open_stream().is_some());

        other.charge_cpu(CPU_BURST * 2);
        assert!(!is_served_at_once(&other));
    }
}
