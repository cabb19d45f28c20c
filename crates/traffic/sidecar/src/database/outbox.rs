//! Runs the outbox relay for each unit whose primary is on this host, and schedules the application's jobs.
//!
//! A program sends a message by inserting a row into `outbox.messages` in its own transaction. For each local primary,
//! the sidecar then does the following:
//!
//! 1. It opens a database session and runs `dujiang_outbox::relay`. The end of each transaction of the program wakes the relay.
//! 2. The relay loads the new rows, and proves that they are replicated.
//! 3. It posts each message through the gateway to the destination service, with the message's ID as `Idempotency-Key`.
//! 4. A 2xx response settles the message. After 400, 413 or 422, the message waits for an operator. Other failures are
//!    retried with a backoff from 1 to 256 seconds.
//!
//! A due job becomes a message to the destination `(jobs)`, which is posted to this instance's own program.
//!
//! For example, a program in chengdu-1 commits order 17 with a message to `shipping` at 10:00:00. The relay posts the
//! message, but unit-1 moves to chengdu-2 before a checkpoint has recorded the response. The relay in chengdu-2 posts
//! the message again with the same key, by which `shipping` recognizes the duplicate.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use bytes::Bytes;
use dujiang_api::application::features::JobSpec;
use dujiang_outbox::{
    Attempt, Backend, Envelope, JOBS, LAST_POSITION, Queues, RelayError, Settings,
};
use dujiang_types::error::chain;
use dujiang_types::headers::{
    HEADER_AT_LEAST_ONCE, HEADER_DEADLINE, HEADER_EPOCH, HEADER_IDEMPOTENCY_KEY, HEADER_SENDER,
    HEADER_UNIT,
};
use dujiang_types::{Problem, UnitId};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use postgres_protocol::escape::escape_literal;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::barrier::open_own_session;
use super::protocol::sqlstate;
use super::server::{Primary, ServerSession};
use super::wire::Fatal;
use crate::context::Context;
use crate::egress;
use crate::ingress::Upstream;

/// How long the sidecar waits before it tries again to start a unit's outbox relay, after a failure or while the
/// program is not ready.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often the sidecar checks whether a job is due. The database is queried only when a job seems due.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between wake-ups of the relays. All commits within one interval cause a single wake-up.
const WAKE_INTERVAL: Duration = Duration::from_millis(20);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(25);
/// The most bytes of an error response to an outbox delivery that the sidecar reads. The detail of a larger response is
/// not recorded.
const PROBLEM_BYTES_MAX: usize = 2_048;

const IS_REPLICATED: &str = "SELECT dujiang.is_replicated()";
/// A write that changes no data, but produces a commit to wait for. WAL is replicated in order, so once this commit is
/// replicated, all earlier commits are too, including commits of sessions without a replication origin.
const EMPTY_WRITE: &str = "SELECT pg_logical_emit_message(true, 'dujiang', '')";

const SETTINGS: Settings = Settings {
    is_batched: |_| false,
    singles_max: 16,
    waiting_max: 256,
    retry_min_ms: 1_000,
    retry_max_ms: 256_000,
    retention_s: 3_600,
    takes_jobs: false,
    measures_backlog: false,
};

impl From<RelayError> for Fatal {
    fn from(error: RelayError) -> Self {
        Self::new(sqlstate::QUERY_CANCELED, error.to_string())
    }
}

/// Runs an outbox relay for each unit whose primary is local, until `stopping` becomes true. Then finishes the
/// deliveries in flight. Without an `upstream` program, scheduled jobs are left to other instances.
pub(crate) async fn relay_outbox(
    context: &Context,
    upstream: Option<&Upstream>,
    mut stopping: watch::Receiver<bool>,
) {
    let shared = Shared {
        context,
        upstream,
        stopping: stopping.clone(),
        commits: watch::Sender::new(()),
    };
    let mut routes = context.routes.subscribe();
    let mut running = Vec::<Primary>::new();
    let mut relays = FuturesUnordered::new();
    let mut waking = Box::pin(shared.forward_commits());

    while !*stopping.borrow() {
        let units: Vec<UnitId> = routes.borrow_and_update().keys().cloned().collect();
        for unit in &units {
            if let Some(primary) = shared.relayed_primary(unit)
                && !running.contains(&primary)
            {
                running.push(primary.clone());
                relays.push(shared.serve(primary));
            }
        }

        tokio::select! {
            Some(ended) = relays.next() => running.retain(|primary| *primary != ended),
            Ok(()) = routes.changed() => {}
            Ok(()) = stopping.changed() => {}
            never = &mut waking => match never {},
        }
    }

    while relays.next().await.is_some() {}
}

/// The state that the outbox relays of all units share.
struct Shared<'a> {
    context: &'a Context,
    upstream: Option<&'a Upstream>,
    stopping: watch::Receiver<bool>,
    /// Changes after the program's transactions, any of which may have written a message.
    commits: watch::Sender<()>,
}

impl Shared<'_> {
    fn relayed_primary(&self, unit: &UnitId) -> Option<Primary> {
        let routes = self.context.routes.borrow();
        Primary::of(&routes, unit)
            .filter(|primary| primary.is_local || self.context.relays_remote_outbox)
    }

    async fn forward_commits(&self) -> ! {
        loop {
            self.context.commits.notified().await;
            self.commits.send_replace(());
            sleep(WAKE_INTERVAL).await;
        }
    }

    async fn stopped(&self) {
        let mut stopping = self.stopping.clone();
        drop(stopping.wait_for(|is_stopping| *is_stopping).await);
    }

    /// Relays the outbox of `primary` until the sidecar stops or the unit's route changes, and then returns `primary`.
    /// A move does not wait for deliveries in flight: the relay at the unit's next home repeats them.
    fn serve(&self, primary: Primary) -> BoxFuture<'_, Primary> {
        Box::pin(async move {
            let mut routes = self.context.routes.subscribe();
            let moved = async {
                while self.relayed_primary(&primary.unit).as_ref() == Some(&primary)
                    && routes.changed().await.is_ok()
                {}
            };

            tokio::select! {
                () = moved => {}
                () = self.relay_with_retries(&primary) => {}
            }
            primary
        })
    }

    async fn relay_with_retries(&self, primary: &Primary) {
        let mut last_error = None;
        while !*self.stopping.borrow() {
            // Neither a canary nor a revision that has never been ready takes jobs.
            let may_start = self
                .upstream
                .is_none_or(|upstream| upstream.is_stable() && upstream.is_ready());
            if may_start
                && let Err(error) = Box::pin(self.relay(primary)).await
                && last_error.as_ref() != Some(&error)
            {
                tracing::warn!(unit = %primary.unit, reason = error.message, "cannot relay the outbox");
                last_error = Some(error);
            }

            let _ = timeout(RETRY_DELAY, self.stopped()).await;
        }
    }

    async fn relay(&self, primary: &Primary) -> Result<(), Fatal> {
        let takes_jobs = self.upstream.is_some();
        let queues = Queues::new(Settings {
            takes_jobs,
            ..SETTINGS
        });
        let backend = UnitRelay {
            context: self.context,
            upstream: self.upstream,
            primary,
            queues: &queues,
            session: Mutex::new(open_own_session(self.context, primary).await?),
        };

        let mut commits = self.commits.subscribe();
        let waking = async {
            while commits.changed().await.is_ok() {
                queues.wake();
            }
        };
        tokio::select! {
            result = dujiang_outbox::relay(&backend, &queues, Box::pin(self.stopped())) => result,
            result = backend.schedule_jobs(), if takes_jobs => result,
            () = waking => Ok(()),
        }
    }
}

/// Delivers the outbox messages of one unit, and schedules its jobs, over one database session on the unit's local
/// primary. It connects the generic outbox relay to that session, the gateway and the program.
struct UnitRelay<'a> {
    context: &'a Context,
    upstream: Option<&'a Upstream>,
    primary: &'a Primary,
    queues: &'a Queues,
    session: Mutex<ServerSession>,
}

impl Backend for UnitRelay<'_> {
    type Error = Fatal;

    fn last_position(&self) -> BoxFuture<'_, Result<i64, Fatal>> {
        Box::pin(async move {
            let position = self.scalar(LAST_POSITION).await?;
            Ok(position.parse().unwrap_or_default())
        })
    }

    fn checkpoint(&self, request: String) -> BoxFuture<'_, Result<String, Fatal>> {
        // The checkpoint proves its own commit. Otherwise a reader that sees this commit would also wait for the next
        // checkpoint.
        let sql = format!("SELECT outbox.checkpoint({})", escape_literal(&request));
        Box::pin(async move { Ok(first_value(&self.session.lock().await.commit(&sql).await?)) })
    }

    fn replicate(&self) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(async move {
            let mut session = self.session.lock().await;
            if session.query(IS_REPLICATED).await? != [["t"]] {
                session.commit(EMPTY_WRITE).await?;
            }
            Ok(())
        })
    }

    fn deliver<'a>(&'a self, message: &'a Envelope) -> BoxFuture<'a, Attempt> {
        Box::pin(async move {
            let exchange = async {
                match self.send(message).await {
                    Ok(response) => classify(response).await,
                    Err(failed) => failed,
                }
            };
            let attempt = timeout(DELIVERY_TIMEOUT, exchange)
                .await
                .unwrap_or_else(|_| Attempt::retry("timed out"));

            if let Attempt::Failed { reason, is_final } = &attempt {
                tracing::warn!(id = %message.id, reason, is_final, "an outbox message was not delivered");
            }
            attempt
        })
    }
}

/// The first column of the first row as text. The string is empty if there is no row, or if the value is NULL.
fn first_value(rows: &[Vec<Bytes>]) -> String {
    let value = rows.first().and_then(|row| row.first());
    value.map_or_default(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

impl UnitRelay<'_> {
    async fn scalar(&self, sql: &str) -> Result<String, Fatal> {
        Ok(first_value(&self.session.lock().await.query(sql).await?))
    }

    /// Adds an outbox message for each of the application's jobs whenever the job is due. Runs until an error occurs.
    async fn schedule_jobs(&self) -> Result<(), Fatal> {
        let mut scheduled = BTreeMap::<String, Timestamp>::new();
        loop {
            for job in self.context.bindings()?.jobs {
                let now = Timestamp::now();
                if scheduled
                    .get(&job.path)
                    .is_none_or(|last| is_due(&job, *last, now))
                {
                    let last = self.schedule(&job, now).await?;
                    scheduled.insert(job.path, last);
                    self.queues.wake();
                }
            }
            sleep(SCHEDULE_INTERVAL).await;
        }
    }

    /// Adds an outbox message for `job` if the job is due and its previous run has finished. Several missed runs result
    /// in a single message. Returns the time at which the job was last scheduled.
    async fn schedule(&self, job: &JobSpec, now: Timestamp) -> Result<Timestamp, Fatal> {
        let path = escape_literal(&job.path);
        let time = |at: Timestamp| format!("to_timestamp({})", at.as_second());
        let read = format!(
            "SELECT extract(epoch FROM scheduled_at)::bigint FROM outbox.jobs WHERE path = {path}"
        );
        let second = self.scalar(&read).await?.parse().ok();

        let sql = match second.and_then(|second| Timestamp::from_second(second).ok()) {
            None => format!("INSERT INTO outbox.jobs VALUES ({path}, {}) ON CONFLICT DO NOTHING", time(now)),
            Some(last) if is_due(job, last, now) => format!(
                "WITH due AS (UPDATE outbox.jobs SET scheduled_at = {} WHERE path = {path} AND scheduled_at = {} RETURNING path)
                 INSERT INTO outbox.messages (destination, path) SELECT '{JOBS}', path FROM due WHERE NOT EXISTS (
                     SELECT FROM outbox.pending WHERE destination = '{JOBS}' AND path = {path} AND next_attempt_at IS NOT NULL)",
                time(now),
                time(last)
            ),
            Some(last) => return Ok(last),
        };

        self.scalar(&sql).await?;
        Ok(Timestamp::from_second(now.as_second()).unwrap_or(now))
    }

    async fn send(&self, message: &Envelope) -> Result<Response<Body>, Attempt> {
        let Primary { unit, epoch, .. } = self.primary;
        let headers = request_headers(message.id.to_string(), &message.headers)?;
        let body = message.body.clone();

        if let Some(upstream) = self.upstream
            && message.destination == JOBS
        {
            let mut request = Request::post(message.path.as_str())
                .header(HEADER_UNIT, unit.as_str())
                .header(HEADER_EPOCH, epoch.0)
                .header("content-length", body.len())
                .body(Body::from(body))
                .map_err(|error| Attempt::give_up(error.to_string()))?;
            request.headers_mut().extend(headers);

            return upstream
                .send(request)
                .await
                .map_err(|problem| Attempt::retry(problem.detail));
        }

        let request = egress::request(
            self.context,
            Method::POST,
            &message.destination,
            &message.path,
        )
        .map_err(|problem| Attempt::give_up(problem.detail))?;
        let request = request
            .headers(headers)
            .header(HEADER_AT_LEAST_ONCE, "1")
            .header(HEADER_DEADLINE, self.queues.deadline_s())
            .header(HEADER_SENDER, format!("{unit}/{epoch}"))
            .body(body);
        let response = request.send().await.map_err(|error| Attempt::Failed {
            reason: chain(&error),
            is_final: error.is_builder(),
        })?;

        Ok(Response::from(response).map(Body::new))
    }
}

fn is_due(job: &JobSpec, last: Timestamp, now: Timestamp) -> bool {
    job.next_after(last).is_ok_and(|next| next <= now)
}

fn request_headers(id: String, declared: &str) -> Result<HeaderMap, Attempt> {
    let mut declared: BTreeMap<String, String> =
        serde_json::from_str(declared).map_err(|error| Attempt::give_up(error.to_string()))?;
    declared.insert(HEADER_IDEMPOTENCY_KEY.to_owned(), id);

    let mut headers = HeaderMap::new();
    for (name, value) in &declared {
        // `from_str` refuses text that is not ASCII.
        let value = HeaderValue::from_bytes(value.as_bytes());
        let (Ok(parsed), Ok(value)) = (name.parse::<HeaderName>(), value) else {
            return Err(Attempt::give_up(format!("the header {name:?} is invalid")));
        };
        headers.insert(parsed, value);
    }
    Ok(headers)
}

async fn classify(response: Response<Body>) -> Attempt {
    let status = response.status();
    if status.is_success() {
        return Attempt::Delivered;
    }

    // A missing route or subscription may still be created.
    let is_final = matches!(
        status,
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY
    );
    let detail = problem_detail(response.into_body())
        .await
        .unwrap_or_default();
    Attempt::Failed {
        reason: format!("the response was {status}{detail}"),
        is_final,
    }
}

/// Extracts the `detail` of a problem details body, prefixed with a colon and with control characters escaped. Returns
/// `None` for any other body.
async fn problem_detail(body: Body) -> Option<String> {
    let body = axum::body::to_bytes(body, PROBLEM_BYTES_MAX).await.ok()?;
    let problem: Problem = serde_json::from_slice(&body).ok()?;

    Some(format!(": {}", problem.detail.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_chinese_headers_but_no_line_breaks() {
        let headers = request_headers("1".to_owned(), r#"{"x-branch": "峨眉"}"#)
            .ok()
            .unwrap();
        assert_eq!(headers["x-branch"].as_bytes(), "峨眉".as_bytes());
        assert!(request_headers("1".to_owned(), r#"{"x-branch": "a\nb"}"#).is_err());
    }
}
