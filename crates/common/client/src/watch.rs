//! Opens watches and keeps them connected across server failures.

use std::pin::pin;
use std::time::Duration;

use dujiang_types::error::chain;
use reqwest::Method;

use crate::client::Client;
use crate::error::Error;
use crate::events::{Event, EventStream};

const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest delay before a watch reconnects. The delay is short, because a failover waits for the watches of agents
/// and gateways.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

impl Client {
    /// Opens a stream of server-sent events from the watch endpoint `path`. Unlike [`Self::watch_forever`], the stream
    /// does not reconnect when its connection ends.
    pub async fn watch(&self, path: &str) -> Result<EventStream, Error> {
        self.request(Method::GET, path).events().await
    }

    /// Watches the endpoint `path`, and passes each server-sent event to `handle`. Never returns; drop the future to
    /// stop.
    ///
    /// Reconnects to the next endpoint when the stream ends or reports a problem, when `handle` fails, and after
    /// [`Self::report_failure`]. Every connection starts with a snapshot, so the latest state is never missed.
    pub async fn watch_forever<F: Future<Output = Result<(), Error>>>(
        &self,
        path: &str,
        mut handle: impl FnMut(Event) -> F,
    ) {
        let mut backoff = Duration::ZERO;
        let mut round = self.per_endpoint().into_iter();
        loop {
            // Read the endpoints again for each round, because the list can change.
            if round.as_slice().is_empty() {
                round = self.per_endpoint().into_iter();
            }
            let Some(server) = round.next() else {
                break;
            };

            let Err(error) = server.watch_endpoint(path, &mut handle, &mut backoff).await;
            // Log once per outage.
            if backoff.is_zero() {
                tracing::warn!(
                    url = server.endpoint(),
                    path,
                    error = chain(&error),
                    "watch interrupted; reconnecting"
                );
            }

            backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            tokio::time::sleep(backoff).await;
        }

        // There are no endpoints.
        std::future::pending::<()>().await;
    }

    async fn watch_endpoint<F: Future<Output = Result<(), Error>>>(
        &self,
        path: &str,
        handle: &mut impl FnMut(Event) -> F,
        backoff: &mut Duration,
    ) -> Result<!, Error> {
        let signal = self.failure_signal(self.endpoint());
        let mut failure = pin!(signal.notified());
        let unresponsive = || Error::Stream("other requests to this server failed".to_owned());
        let mut events = tokio::select! {
            events = self.request(Method::GET, path).timeout(OPEN_TIMEOUT).events() => events?,
            () = &mut failure => return Err(unresponsive()),
        };

        loop {
            let event = tokio::select! {
                event = events.next() => event?,
                () = &mut failure => return Err(unresponsive()),
            };
            if event.name == "problem" {
                return Err(Error::Problem(event.json()?));
            }

            handle(event).await?;
            *backoff = Duration::ZERO;
        }
    }
}
