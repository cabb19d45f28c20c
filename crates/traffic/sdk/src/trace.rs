//! Records spans of sampled requests as log lines, which the telemetry collector exports over OTLP.
//!
//! Gateways make the sampling decision. Unsampled requests record nothing.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

use http::HeaderMap;
use uuid::Uuid;

/// The header that carries a trace from process to process (W3C Trace Context).
pub(crate) const TRACEPARENT: &str = "traceparent";

tokio::task_local! {
    /// Parent spans of the current task: one per sampled request that it serves.
    static CURRENT: Vec<Trace>;
}

/// The span context of a sampled request. Formats as a W3C `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trace {
    id: u128,
    span: u64,
}

impl Trace {
    /// The trace context of the request that the current task serves, or in a batch of its first sampled request.
    /// Returns `None` if no request is sampled.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT
            .try_with(|traces| traces.first().copied())
            .ok()
            .flatten()
    }

    /// Reads a request's trace context from its `traceparent` header; `None` if the header is missing or invalid, or if
    /// the request is not sampled.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        headers.get(TRACEPARENT)?.to_str().ok()?.parse().ok()
    }

    /// The ID of the request's trace as 32 hexadecimal digits, as it appears in log lines.
    pub(crate) fn id(self) -> String {
        format!("{:032x}", self.id)
    }

    /// Starts a new span as a child of this trace context. Nothing is recorded until the span is ended.
    pub(crate) fn begin(self) -> Span {
        // The UUID's variant bits make this half non-zero.
        let id = Uuid::new_v4().as_u64_pair().1;
        Span {
            context: Self { span: id, ..self },
            parent: self.span,
            start: Instant::now(),
        }
    }

    /// Writes a finished span called `name` to the log, as a child of this trace context. The span lasts from `start`
    /// until now.
    pub(crate) fn record_child(self, name: &str, start: Instant) {
        Span {
            start,
            ..self.begin()
        }
        .end(name);
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-01", self.id, self.span)
    }
}

/// The error for a `traceparent` header that is invalid, or whose request is not sampled for tracing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the traceparent of a sampled request")]
pub struct NotSampled;

impl FromStr for Trace {
    type Err = NotSampled;
    fn from_str(text: &str) -> Result<Self, NotSampled> {
        let mut parts = text.split('-');
        let [Some("00"), Some(id), Some(span), Some(flags), None] =
            std::array::from_fn(|_| parts.next())
        else {
            return Err(NotSampled);
        };
        if (id.len(), span.len(), flags.len()) != (32, 16, 2) {
            return Err(NotSampled);
        }

        let flags = u8::from_str_radix(flags, 16).map_err(|_| NotSampled)?;
        let id = u128::from_str_radix(id, 16).map_err(|_| NotSampled)?;
        let span = u64::from_str_radix(span, 16).map_err(|_| NotSampled)?;
        if flags & 1 == 0 || id == 0 || span == 0 {
            return Err(NotSampled);
        }

        Ok(Self { id, span })
    }
}

/// A span of a sampled request's trace that has started, and is written to the log when it is ended.
#[derive(Debug)]
pub(crate) struct Span {
    pub(crate) context: Trace,
    parent: u64,
    start: Instant,
}

impl Span {
    /// Ends the span, and writes it as a log line with `name` and its duration, from which the telemetry collector
    /// builds the trace.
    pub(crate) fn end(self, name: &str) {
        let trace = self.context.id();
        let span_id = format!("{:016x}", self.context.span);
        let parent_id = format!("{:016x}", self.parent);
        tracing::debug!(target: "span", trace, span_id, parent_id, duration_us = micros(self.start.elapsed()), "{name}");
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Runs `work` with `spans` as its parents. Each child span of `work` is recorded under every parent, because every
/// request waits for the whole batch.
pub(crate) fn within<F: Future>(spans: Vec<Trace>, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(spans, work)
}

/// Records a span called `name`, from `since` until now, in the trace of each sampled request that the current task
/// serves. Does nothing if no request is sampled.
pub(crate) fn record_span(name: &str, since: Instant) {
    let _ = CURRENT.try_with(|traces| {
        for trace in traces {
            trace.record_child(name, since);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traceparent_round_trips() {
        let text = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let trace: Trace = text.parse().unwrap();
        assert_eq!(trace.to_string(), text);

        for other in [
            &text.replace("-01", "-00"),
            &text[1..],
            "",
            &text.replace("b7ad6b7169203331", &"0".repeat(16)),
        ] {
            assert_eq!(other.parse::<Trace>(), Err(NotSampled), "{other}");
        }
    }

    #[tokio::test]
    async fn context_is_task_local() {
        assert_eq!(Trace::current(), None);
        let trace = Trace { id: 1, span: 2 };
        let span = trace.begin();
        assert_eq!((span.context.id, span.parent), (1, 2));
        assert_eq!(
            within(vec![span.context], async { Trace::current() }).await,
            Some(span.context)
        );
        assert_eq!(within(Vec::new(), async { Trace::current() }).await, None);
    }
}
