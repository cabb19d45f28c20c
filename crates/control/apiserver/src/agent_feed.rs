//! Distributes resources to the agents' watches, from one store watch and with each event encoded once.
//!
//! A unit's status changes only concern the hosts of its replicas. Sending them to all would make a data center's
//! failover quadratic in the size of the fleet.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::host::HostSpec;
use dujiang_api::platform::{ApplicationSpec, DataCenterSpec};
use dujiang_api::publication::ApiSpec;
use dujiang_api::resource::Deleted;
use dujiang_api::settings::{ConfigSpec, SecretSpec};
use dujiang_api::unit::{Phase, UnitSpec};
use dujiang_api::{Document, Kind as _, Revision};
use dujiang_service::lock;
use dujiang_store::{Entry, Event, Store};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use crate::codec;
use crate::error::{ApiResult, chain, store_unreachable};
use crate::state::App;
use crate::stream::encode;

const PLURALS: [&str; 8] = [
    BackupRepositorySpec::PLURAL,
    ApplicationSpec::PLURAL,
    DataCenterSpec::PLURAL,
    HostSpec::PLURAL,
    UnitSpec::PLURAL,
    ConfigSpec::PLURAL,
    SecretSpec::PLURAL,
    ApiSpec::PLURAL,
];
/// An agent that lags by more events is disconnected, and starts over with a snapshot.
const QUEUED_MAX: usize = 1_024;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const RELIST_DELAY: Duration = Duration::from_millis(200);

/// The resources that agents watch, and their subscriptions.
#[derive(Debug, Clone, Default)]
pub(crate) struct AgentFeed {
    state: Arc<Mutex<FeedState>>,
    /// The last store revision that the state includes.
    revision: watch::Sender<Option<Revision>>,
}

#[derive(Debug, Default)]
struct FeedState {
    records: BTreeMap<String, Record>,
    /// The encoded snapshot, until a record changes.
    snapshot: Option<Bytes>,
    /// Queues by host name.
    subscribers: BTreeMap<String, Vec<mpsc::Sender<Bytes>>>,
}

#[derive(Debug)]
struct Record {
    kind: String,
    json: String,
    /// For a unit, what all hosts must know of it, and the hosts of its replicas.
    unit: Option<(Value, Vec<String>)>,
}

impl Record {
    /// Skips a corrupt record, which must not break the watch of all others.
    fn of(entry: &Entry) -> Option<Self> {
        let mut document: Document = codec::document(entry)
            .inspect_err(|error| tracing::error!(%error, "omitting a record from a watch"))
            .ok()?;

        // Agents need neither of these large fields.
        document
            .spec
            .as_object_mut()
            .and_then(|spec| spec.remove("openapi"));
        if document.kind == ConfigSpec::KIND {
            document.status = json!({"history": []});
        }

        let placements = document.status["placement"]
            .as_object()
            .into_iter()
            .flat_map(|map| map.values());
        let hosts = placements
            .filter_map(|placement| placement["host"].as_str().map(str::to_owned))
            .collect();

        // Instances on any host wait for the initialization.
        let is_initializing = document.status["phase"] == json!(Phase::Initializing);
        Some(Self {
            kind: document.kind.to_string(),
            json: serde_json::to_string(&document).ok()?,
            unit: (document.kind == UnitSpec::KIND)
                .then(|| (json!([document.spec, is_initializing]), hosts)),
        })
    }
}

impl FeedState {
    fn apply(&mut self, event: &Event, revision: Revision) {
        let Some((_, name)) = event
            .key()
            .split_once('/')
            .filter(|(plural, _)| PLURALS.contains(plural))
        else {
            return;
        };

        self.snapshot = None;
        let Event::Put(entry) = event else {
            if let Some(Record { kind, .. }) = self.records.remove(event.key()) {
                let deleted = json!(Deleted {
                    kind,
                    name: name.to_owned(),
                    revision
                });
                self.publish(
                    &encode("delete", Some(revision), &deleted.to_string()),
                    None,
                );
            }
            return;
        };

        let Some(new) = Record::of(entry) else { return };
        let audience = match (
            self.records
                .get(&entry.key)
                .and_then(|old| old.unit.as_ref()),
            &new.unit,
        ) {
            (Some((old_shared, old_hosts)), Some((shared, hosts))) if old_shared == shared => Some(
                hosts
                    .iter()
                    .chain(old_hosts.iter().filter(|host| !hosts.contains(host)))
                    .cloned()
                    .collect(),
            ),
            _ => None,
        };

        self.publish(&encode("put", Some(revision), &new.json), audience);
        self.records.insert(entry.key.clone(), new);
    }

    /// Queues an event for the given hosts, or for all.
    fn publish(&mut self, event: &Bytes, audience: Option<Vec<String>>) {
        for host in audience.unwrap_or_else(|| self.subscribers.keys().cloned().collect()) {
            if let Some(queues) = self.subscribers.get_mut(&host) {
                queues.retain(|queue| queue.try_send(event.clone()).is_ok());
            }
        }
    }
}

impl AgentFeed {
    /// A snapshot that is at least as new as this call, followed by the changes that concern `host`.
    pub(crate) async fn subscribe(
        &self,
        store: &dyn Store,
        host: &str,
    ) -> ApiResult<mpsc::Receiver<Bytes>> {
        let current = store.revision().await?;
        let mut revisions = self.revision.subscribe();
        let caught_up = tokio::time::timeout(
            CATCH_UP_TIMEOUT,
            revisions.wait_for(|revision| *revision >= Some(current)),
        );
        let revision = caught_up
            .await
            .ok()
            .and_then(|seen| *seen.ok()?)
            .ok_or_else(store_unreachable)?;

        let FeedState {
            records,
            snapshot,
            subscribers,
        } = &mut *lock(&self.state);
        let snapshot = snapshot.get_or_insert_with(|| {
            let items = records
                .values()
                .map(|record| record.json.as_str())
                .collect::<Vec<_>>()
                .join(",");
            encode(
                "snapshot",
                Some(revision),
                &format!(r#"{{"revision":{revision},"items":[{items}]}}"#),
            )
        });

        let (queue, events) = mpsc::channel(QUEUED_MAX);
        // The queue is new, so it has room.
        let _ = queue.try_send(snapshot.clone());
        let queues = subscribers.entry(host.to_owned()).or_default();
        queues.retain(|queue| !queue.is_closed());
        queues.push(queue);
        Ok(events)
    }

    async fn follow(&self, store: &dyn Store) -> dujiang_store::Result<Infallible> {
        let listing = store.list("").await?;
        let mut state = FeedState::default();
        for entry in listing.entries {
            state.apply(&Event::Put(entry), listing.revision);
        }

        *lock(&self.state) = state;
        self.revision.send_replace(Some(listing.revision));

        let mut watch = store.watch("", listing.revision).await?;
        loop {
            let batch = watch.next().await?;
            let mut state = lock(&self.state);
            batch
                .events
                .iter()
                .for_each(|event| state.apply(event, batch.revision));
            self.revision.send_replace(Some(batch.revision));
        }
    }
}

/// Keeps the feed current. After a failure it ends all subscriptions, so that agents try another server.
pub(crate) async fn run(app: App) {
    let feed = app.extension::<AgentFeed>();
    loop {
        let Err(error) = feed.follow(&**app.store()).await;
        if feed.revision.send_replace(None).is_some() {
            tracing::warn!(
                error = chain(&error),
                "the store watch for agents failed; relisting"
            );
        }

        lock(&feed.state).subscribers.clear();
        tokio::time::sleep(RELIST_DELAY).await;
    }
}
