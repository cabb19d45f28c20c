//! Support for controllers: running only on the leader, and following the resources of some kinds.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dujiang_api::{Document, Revision};
use dujiang_store::{Event, Watch};
use tokio::time::sleep;

use crate::codec;
use crate::error::ApiResult;
use crate::state::App;

const TERM_POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs a controller during each of this server's terms as leader, and restarts it after an error.
pub(crate) async fn while_leader<F>(app: App, name: &'static str, run: impl Fn(App) -> F)
where
    F: Future<Output = ApiResult<Infallible>>,
{
    loop {
        if let Some(term) = app.leader.term() {
            let deposed = async {
                while app.leader.term() == Some(term) {
                    sleep(TERM_POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                Err(error) = run(app.clone()) => {
                    tracing::warn!(controller = name, error = error.0.detail, "restarting a controller");
                    sleep(RESTART_DELAY).await;
                }
                () = deposed => app.metrics.clear_gauges(),
            }
        }
        sleep(TERM_POLL_INTERVAL).await;
    }
}

/// The new state of a resource.
#[derive(Debug)]
pub struct Update {
    /// The plural of its kind.
    pub plural: &'static str,
    /// Its name.
    pub name: String,
    /// `None` if it was removed.
    pub document: Option<Document>,
}

/// The stream of changes to some kinds. Corrupt records are skipped.
#[derive(Debug)]
pub struct Mirror {
    watch: Watch,
    /// The revision at which each kind was listed.
    listed: BTreeMap<&'static str, Revision>,
}

impl Mirror {
    /// Lists the kinds and starts watching them.
    pub async fn open(app: &App, plurals: &[&'static str]) -> ApiResult<(Self, Vec<Document>)> {
        let watch = app.store().watch("", app.store().revision().await?).await?;
        let mut listed = BTreeMap::new();
        let mut documents = Vec::new();
        for &plural in plurals {
            let listing = app.store().list(&format!("{plural}/")).await?;
            documents.extend(listing.entries.iter().flat_map(codec::document));
            listed.insert(plural, listing.revision);
        }

        Ok((Self { watch, listed }, documents))
    }

    /// Waits for the next transaction that changes one of the kinds. Cancellation loses nothing.
    pub async fn next(&mut self) -> ApiResult<Vec<Update>> {
        loop {
            let batch = self.watch.next().await?;
            let update = |event: &Event| {
                let (plural, name) = event.key().split_once('/')?;
                let (&plural, listed) = self.listed.get_key_value(plural)?;
                let document = match event {
                    _ if batch.revision <= *listed => return None,
                    Event::Put(entry) => Some(codec::document(entry).ok()?),
                    Event::Delete { .. } => None,
                };

                Some(Update {
                    plural,
                    name: name.to_owned(),
                    document,
                })
            };

            let updates: Vec<Update> = batch.events.iter().filter_map(update).collect();
            if !updates.is_empty() {
                return Ok(updates);
            }
        }
    }
}
