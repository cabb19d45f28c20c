//! Decides whether the program is ready, busy or hung.
//!
//! From outside, a hung program looks like a program whose only worker is busy with a long request. Neither receives
//! further requests. A program counts as hung only after it has been unresponsive for longer than any request may take.

use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::Duration;

use axum::http::StatusCode;
use dujiang_api::bindings::POD_LIVENESS_PORT;
use dujiang_ingress::bypass::REPLY_VALIDITY;
use dujiang_service::lock;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::context::accept;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const UNREADY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The step in which the sidecar counts how long the program has left a health check unanswered. Counting steps instead
/// of reading the clock means that a pause of the whole machine adds only one step.
const STALL_STEP: Duration = Duration::from_secs(5);
/// The number of stall steps after which an unanswered health check is replaced by a new check.
const STEPS_PER_CHECK: u32 = 4;
/// The shortest stall after which a program can count as hung. It is longer than a scheduled job may take.
const HUNG_AFTER_MIN: Duration = Duration::from_secs(30);
/// How long a request waits for any reply from the program. After that, the program counts as busy, and the request is
/// left to other instances.
const BUSY_AFTER: Duration = Duration::from_secs(1);
/// How long the liveness port stays closed to make the kubelet restart a hung program. It covers three liveness probes,
/// which are two seconds apart.
const LIVENESS_OUTAGE: Duration = Duration::from_secs(8);

/// Why the program is not ready. A failed deployment shows this message.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unready {
    #[default]
    #[error("the first readiness check has not finished")]
    Unchecked,
    #[error(
        "nothing listens on 127.0.0.1:{0}; the program is still starting, or does not listen on the port in the variable PORT"
    )]
    NotListening(u16),
    #[error("the probe {path} returned {status}; it must return 2xx without authentication")]
    Status { path: String, status: StatusCode },
    #[error("the probe {0} got no valid response; the program must serve HTTP/1.1 without TLS")]
    InvalidResponse(String),
    #[error("the program accepts connections, but does not respond to the readiness check")]
    Silent,
}

/// A running health check of the program. The future resolves once the program has replied or has refused the
/// connection.
pub(crate) type Check<'a> = Pin<Box<dyn Future<Output = Result<(), Unready>> + Send + 'a>>;

/// The application's program as [`Health::monitor`] sees it: something whose health can be checked, and whose requests
/// have a time limit.
pub(crate) trait Monitored: Sync {
    fn check(&self) -> Check<'_>;

    /// The longest time that a request may take, and thus how long the program may be silent before it can count as
    /// hung. It is `None` while the sidecar itself holds the program's database statements, as during a move; the
    /// program then does not count as stalled.
    fn request_timeout(&self) -> Option<Duration>;
}

#[derive(Default)]
pub(crate) struct Health {
    state: Mutex<State>,
    replied: Notify,
    /// The lock that lets only one request at a time ping the program before it is admitted, so that concurrent
    /// requests share one check.
    checking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct State {
    /// Whether the program was ready in the last health check that completed. It also becomes false when the program is
    /// found to be hung.
    is_ready: bool,
    /// Why the last unsuccessful health check has failed.
    failure: Unready,
    /// Whether the program has been ready at least once since it was last started.
    has_started: bool,
    is_busy: bool,
    /// Whether the program has sent part of a response during the current five-second step of an unanswered health
    /// check. If so, it is alive, and the step does not count toward a hang.
    has_progressed: bool,
    replied_at: Option<Instant>,
    stall: Duration,
}

impl Health {
    pub(crate) fn is_ready(&self) -> bool {
        lock(&self.state).is_ready
    }

    /// Fails if the program is not ready, or has replied to neither a health check nor a request for several seconds.
    pub(crate) fn readiness(&self) -> Result<(), Unready> {
        let state = lock(&self.state);
        if state.is_ready && state.stall.is_zero() {
            Ok(())
        } else {
            Err(state.failure.clone())
        }
    }

    /// Records that the program has begun a response, which shows that it is alive and not stuck. It then no longer
    /// counts as busy, and waiting requests are admitted.
    pub(crate) fn record_response(&self) {
        self.record_progress();
        self.record_reply();
    }

    /// Records a part of a response, which shows that the program is alive but not that it has a free worker.
    pub(crate) fn record_progress(&self) {
        lock(&self.state).has_progressed = true;
    }

    fn record_reply(&self) {
        let mut state = lock(&self.state);
        state.is_busy = false;
        state.replied_at = Some(Instant::now());
        self.replied.notify_waiters();
    }

    /// Whether the program can take a request now. A write cannot go to another instance once it is sent, so a program
    /// that has not just replied must first reply to `ping`. Without a reply within a second, returns false, and the
    /// program counts as busy until its next reply.
    pub(crate) async fn admits(&self, ping: Check<'_>) -> bool {
        let replied = self.replied.notified();
        {
            let state = lock(&self.state);
            if state.is_busy {
                return false;
            }
            if state
                .replied_at
                .is_some_and(|at| at.elapsed() < REPLY_VALIDITY)
            {
                return true;
            }
        }

        let check = async {
            let _turn = self.checking.lock().await;
            let _ = ping.await;
            self.record_reply();
        };
        tokio::select! {
            biased;
            () = replied => true,
            () = check => true,
            () = sleep(BUSY_AFTER) => {
                lock(&self.state).is_busy = true;
                false
            }
        }
    }

    /// Checks the program's health until the program is hung, and then returns an error that says so. A program that
    /// has never been ready counts as starting, not as hung.
    pub(crate) async fn monitor(&self, program: &dyn Monitored) -> io::Error {
        loop {
            let mut check = program.check();
            for _ in 0..STEPS_PER_CHECK {
                if let Ok(result) = timeout(STALL_STEP, &mut check).await {
                    let is_ready = result.is_ok();
                    self.record_check(result);
                    sleep(if is_ready {
                        CHECK_INTERVAL
                    } else {
                        UNREADY_CHECK_INTERVAL
                    })
                    .await;
                    break;
                }

                if let Some(stall) = self.record_stall(program.request_timeout()) {
                    return io::Error::other(format!(
                        "the program is hung and is restarted: it has not responded for {} s; if a request takes longer, raise `limits.timeout_s` of its route",
                        stall.as_secs()
                    ));
                }
            }
        }
    }

    fn record_check(&self, result: Result<(), Unready>) {
        self.record_reply();

        let mut state = lock(&self.state);
        state.is_ready = result.is_ok();
        state.has_started |= result.is_ok();
        state.failure = result.err().unwrap_or_default();
        state.has_progressed = false;
        state.stall = Duration::ZERO;
    }

    /// Records that the program has left a health check unanswered for one more step, which marks it as busy. Returns
    /// the length of the whole stall if the program now counts as hung, and otherwise `None`. The stall is reset if the
    /// program is still starting, has made progress, or has no `request_timeout`.
    fn record_stall(&self, request_timeout: Option<Duration>) -> Option<Duration> {
        let mut state = lock(&self.state);
        state.failure = Unready::Silent;

        let has_progressed = std::mem::take(&mut state.has_progressed);
        let limit = match request_timeout {
            Some(limit) if state.has_started && !has_progressed => limit,
            _ => {
                state.stall = Duration::ZERO;
                return None;
            }
        };

        state.is_busy = true;
        state.stall += STALL_STEP;
        if state.stall <= limit.max(HUNG_AFTER_MIN) {
            return None;
        }

        state.is_ready = false;
        state.has_started = false;
        Some(state.stall)
    }

    /// Monitors a program in another container of a Pod, which only the kubelet can restart. Keeps the liveness port
    /// open, and closes it for a while when the program is hung, so that the kubelet restarts the program. Returns only
    /// if it cannot listen.
    pub(crate) async fn monitor_for_kubelet(&self, program: &dyn Monitored) -> io::Error {
        loop {
            let listener = match TcpListener::bind((Ipv4Addr::UNSPECIFIED, POD_LIVENESS_PORT)).await
            {
                Ok(listener) => listener,
                Err(error) => return error,
            };

            tokio::select! {
                error = self.monitor(program) => tracing::error!(%error, "failing the liveness probe"),
                () = accept(listener, |_| std::future::ready(())) => {}
            }
            sleep(LIVENESS_OUTAGE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));

    /// Whether the program counts as hung within a stall of `seconds`.
    fn hangs(health: &Health, seconds: u64, request_timeout: Option<Duration>) -> bool {
        (0..seconds / STALL_STEP.as_secs()).any(|_| health.record_stall(request_timeout).is_some())
    }

    #[test]
    fn restarts_only_a_hung_program() {
        let health = Health::default();
        health.record_check(Err(Unready::NotListening(80)));
        assert_eq!(health.readiness(), Err(Unready::NotListening(80)));
        assert!(!hangs(&health, 600, TIMEOUT), "it starts slowly");
        assert_eq!(health.readiness(), Err(Unready::Silent));

        health.record_check(Ok(()));
        assert!(!hangs(&health, 60, TIMEOUT), "it is in a long request");
        assert_eq!(health.readiness(), Err(Unready::Silent));

        health.record_progress();
        assert!(!hangs(&health, 60, TIMEOUT), "it sends a long response");
        assert!(!hangs(&health, 600, None), "a move holds its statements");
        assert_eq!(health.readiness(), Ok(()));

        assert!(hangs(&health, 65, TIMEOUT) && !health.is_ready());
        assert!(!hangs(&health, 600, TIMEOUT), "its successor starts slowly");
    }

    #[tokio::test]
    async fn refuses_requests_until_the_program_replies() {
        let health = Health::default();
        assert!(!health.admits(Box::pin(pending())).await);
        assert!(!health.admits(Box::pin(ready(Ok(())))).await);

        health.record_response();
        assert!(health.admits(Box::pin(ready(Ok(())))).await);
    }
}
