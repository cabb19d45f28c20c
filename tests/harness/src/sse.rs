//! Reads server-sent events with their IDs and JSON data.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde_json::Value;
use sse_stream::{Sse, SseStream};

use crate::server::DEADLINE;

/// One server-sent event.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The `event` field.
    pub name: String,
    /// The `id` field.
    pub id: Option<u64>,
    /// The `data` field, parsed as JSON.
    pub data: Value,
}

/// An open stream of events.
pub struct Reader(BoxStream<'static, Event>);

impl Reader {
    /// Sends a request, which must be answered with a stream of events.
    pub async fn open(request: reqwest::RequestBuilder) -> Self {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
        assert_eq!(response.headers()["content-type"], "text/event-stream");

        let events = SseStream::new(reqwest::Body::from(response)).filter_map(|sse| async {
            let Sse {
                event, id, data, ..
            } = sse.ok()?;
            Some(Event {
                name: event?,
                id: id.map(|id| id.parse().unwrap()),
                data: data?.parse().unwrap(),
            })
        });

        Self(events.boxed())
    }

    /// The next event; `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<Event> {
        tokio::time::timeout(DEADLINE, self.0.next())
            .await
            .expect("an event before the deadline")
    }

    /// The next event, if it arrives within `limit`.
    pub async fn soon(&mut self, limit: Duration) -> Option<Event> {
        tokio::time::timeout(limit, self.0.next())
            .await
            .ok()
            .flatten()
    }
}
