//! Delivers the rows of `outbox.messages`, and adds one for each due job, for the units whose home is this host.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode};
use bytes::Bytes;
use dujiang_api::Problem;
use dujiang_api::error::chain;
use dujiang_api::protocol::{
    HEADER_AT_LEAST_ONCE, HEADER_EPOCH, HEADER_IDEMPOTENCY_KEY, HEADER_UNIT,
};
use dujiang_api::workload::JobSpec;
use futures_util::future::join_all;
use jiff::Timestamp;
use postgres_protocol::escape::escape_literal;
use tokio::sync::watch;
use tokio::time::timeout;

use super::barrier::open_own_session;
use super::protocol::sqlstate;
use super::server::{Primary, ServerSession};
use super::wire::Fatal;
use crate::context::Context;
use crate::egress;
use crate::ingress::Upstream;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(25);
/// Covers the statements before and after the deliveries.
const ROUND_TIMEOUT: Duration = Duration::from_secs(40);
/// The longest error response whose detail is recorded.
const PROBLEM_BYTES_MAX: usize = 2_048;
/// Claims messages for longer than a delivery. The claim is replicated, and therefore so are the messages.
fn claim(takes_jobs: bool) -> String {
    format!("BEGIN;
    UPDATE outbox.messages SET attempts = attempts + 1, next_attempt_at = now() + interval '30 seconds' WHERE id = ANY (ARRAY(
        SELECT id FROM outbox.messages WHERE next_attempt_at <= now() AND ({takes_jobs} OR NOT is_job)
        ORDER BY next_attempt_at LIMIT 16 FOR UPDATE SKIP LOCKED
    )) RETURNING id, service, path, headers, is_job, body;
    SELECT dujiang.before_commit(); COMMIT; SELECT dujiang.after_commit()")
}

/// Why a message was not delivered.
struct DeliveryError {
    reason: String,
    /// Whether a repetition would fail in the same way.
    is_final: bool,
}

/// Works until `stopping`, and then finishes the messages that it has claimed. Without `upstream`, it leaves jobs to others.
pub(crate) async fn relay_outbox(
    context: &Context,
    upstream: Option<&Upstream>,
    mut stopping: watch::Receiver<bool>,
) {
    let mut sessions = Vec::<(Primary, ServerSession)>::new();
    let mut last_error = None;
    while !*stopping.borrow() {
        let routes = context.routes.borrow().clone();
        let local = routes
            .iter()
            .filter(|(_, route)| route.is_local)
            .filter_map(|(unit, _)| Primary::of(&routes, unit));
        let mut previous = std::mem::take(&mut sessions);
        let mut is_busy = false;

        for primary in local {
            let session = previous
                .iter()
                .position(|(old, _)| *old == primary)
                .map(|index| previous.swap_remove(index).1);

            // Neither a canary nor a revision that has never been ready takes jobs.
            if session.is_none()
                && upstream.is_some_and(|upstream| !(upstream.is_stable() && upstream.is_ready()))
            {
                continue;
            }

            let worker = Worker {
                context,
                upstream,
                primary: &primary,
            };
            match timeout(ROUND_TIMEOUT, worker.round(session))
                .await
                .unwrap_or_else(|_| Err(Fatal::new(sqlstate::QUERY_CANCELED, "timed out")))
            {
                Ok((session, claimed)) => {
                    is_busy |= claimed;
                    sessions.push((primary, session));
                }
                Err(error) if last_error.as_ref() != Some(&error) => {
                    tracing::warn!(unit = %primary.unit, reason = error.message, "cannot relay the outbox");
                    last_error = Some(error);
                }
                Err(_) => {}
            }
        }

        drop(previous);
        if !is_busy {
            let mut routes = context.routes.subscribe();
            tokio::select! {
                _ = timeout(POLL_INTERVAL, stopping.changed()) => {}
                _ = routes.changed() => {}
            }
        }
    }
}

struct Worker<'a> {
    context: &'a Context,
    upstream: Option<&'a Upstream>,
    primary: &'a Primary,
}

impl Worker<'_> {
    /// Delivers one batch. Returns the session, and whether there was a message.
    async fn round(&self, session: Option<ServerSession>) -> Result<(ServerSession, bool), Fatal> {
        let mut session = match session {
            Some(session) => session,
            None => open_own_session(self.context, self.primary).await?,
        };
        for job in self.context.bindings()?.jobs {
            self.schedule(&mut session, &job).await?;
        }

        let rows = session.query(claim(self.upstream.is_some())).await?;
        let messages: Vec<&[Bytes; 6]> = rows
            .iter()
            .filter_map(|row| row[..].try_into().ok())
            .collect();
        let deliveries = messages.iter().map(async |message| {
            let id = escape_literal(&String::from_utf8_lossy(&message[0]));
            let timed_out = |_| Err(DeliveryError { reason: "timed out".to_owned(), is_final: false });
            let Err(error) = timeout(DELIVERY_TIMEOUT, self.deliver(message)).await.unwrap_or_else(timed_out)
            else {
                return format!("DELETE FROM outbox.messages WHERE id = {id};");
            };

            tracing::warn!(
                id,
                reason = error.reason,
                is_final = error.is_final,
                "an outbox message was not delivered"
            );

            let next = if error.is_final {
                "NULL"
            } else {
                "now() + interval '1 second' * 2 ^ least(attempts - 1, 8)"
            };
            let reason = escape_literal(&error.reason);
            format!(
                "UPDATE outbox.messages SET next_attempt_at = {next}, last_error = {reason} WHERE id = {id};"
            )
        });

        if !messages.is_empty() {
            session.query(join_all(deliveries).await.concat()).await?;
        }

        Ok((session, !messages.is_empty()))
    }

    /// Adds a message if the job is due and its last run has finished. Missed runs result in one.
    async fn schedule(&self, session: &mut ServerSession, job: &JobSpec) -> Result<(), Fatal> {
        let path = escape_literal(&job.path);
        let now = Timestamp::now();
        let rows = session
            .query(format!(
                "SELECT extract(epoch FROM scheduled_at)::bigint FROM outbox.jobs WHERE path = {path}"
            ))
            .await?;
        let last = rows.first().and_then(|row| {
            Timestamp::from_second(std::str::from_utf8(row.first()?).ok()?.parse().ok()?).ok()
        });
        let time = |at: Timestamp| format!("to_timestamp({})", at.as_second());

        let sql = match last {
            None => format!("INSERT INTO outbox.jobs VALUES ({path}, {}) ON CONFLICT DO NOTHING", time(now)),
            Some(last) if job.next_after(last).is_ok_and(|next| next <= now) => format!(
                "WITH due AS (UPDATE outbox.jobs SET scheduled_at = {} WHERE path = {path} AND scheduled_at = {} RETURNING path)
                 INSERT INTO outbox.messages (service, path, is_job) SELECT {}, path, true FROM due WHERE NOT EXISTS (
                     SELECT FROM outbox.messages WHERE is_job AND path = {path} AND next_attempt_at IS NOT NULL)",
                time(now),
                time(last),
                escape_literal(&self.context.name)
            ),
            Some(_) => return Ok(()),
        };

        session.query(sql).await.map(drop)
    }

    async fn deliver(
        &self,
        [id, service, path, headers, is_job, body]: &[Bytes; 6],
    ) -> Result<(), DeliveryError> {
        let invalid = |reason: String| DeliveryError {
            reason,
            is_final: true,
        };
        let transient = |reason: String| DeliveryError {
            reason,
            is_final: false,
        };
        let [id, service, path] =
            [id, service, path].map(|column| String::from_utf8_lossy(column).into_owned());
        let mut headers: BTreeMap<String, String> =
            serde_json::from_slice(headers).map_err(|error| invalid(error.to_string()))?;
        headers.insert(HEADER_IDEMPOTENCY_KEY.to_owned(), id);
        let mut parsed = HeaderMap::new();
        for (name, value) in &headers {
            let header = name
                .parse::<axum::http::HeaderName>()
                .ok()
                .zip(value.parse().ok());
            parsed.extend([
                header.ok_or_else(|| invalid(format!("the header {name:?} is invalid")))?
            ]);
        }
        let response = if let Some(upstream) = self.upstream.filter(|_| is_job == "t") {
            let Primary { unit, epoch, .. } = self.primary;
            let request = Request::post(path)
                .header(HEADER_UNIT, unit.as_str())
                .header(HEADER_EPOCH, epoch.0)
                .header("content-length", body.len());
            let mut request = request
                .body(Body::from(body.clone()))
                .map_err(|error| invalid(error.to_string()))?;
            request.headers_mut().extend(parsed);

            upstream
                .send(request)
                .await
                .map_err(|problem| transient(problem.detail))?
        } else {
            let request = egress::request(self.context, Method::POST, &service, &path)
                .map_err(|problem| invalid(problem.detail))?;
            let request = request
                .headers(parsed)
                .header(HEADER_AT_LEAST_ONCE, "1")
                .body(body.clone());
            let response = request.send().await.map_err(|error| DeliveryError {
                reason: chain(&error),
                is_final: error.is_builder(),
            })?;

            axum::http::Response::from(response).map(Body::new)
        };

        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        // A missing route or subscription may still be created.
        let is_final = matches!(
            status,
            StatusCode::BAD_REQUEST
                | StatusCode::PAYLOAD_TOO_LARGE
                | StatusCode::UNPROCESSABLE_ENTITY
        );
        let detail = problem_detail(response.into_body())
            .await
            .unwrap_or_default();
        Err(DeliveryError {
            reason: format!("the response was {status}{detail}"),
            is_final,
        })
    }
}

/// The explanation in a body with problem details, after a colon. It is escaped, because SQL text cannot contain NUL.
async fn problem_detail(body: Body) -> Option<String> {
    let body = axum::body::to_bytes(body, PROBLEM_BYTES_MAX).await.ok()?;
    let problem: Problem = serde_json::from_slice(&body).ok()?;

    Some(format!(": {}", problem.detail.escape_debug()))
}
