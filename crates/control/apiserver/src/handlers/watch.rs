//! `GET /v1/watch`: a snapshot of resources followed by every change, as server-sent events.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Extension, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use dujiang_access::Action;
use dujiang_api::resource::{Deleted, ResourceList};
use dujiang_api::selector::Selector;
use dujiang_api::{Document, Revision, Scope};
use dujiang_service::http::Disconnect;
use dujiang_store::{Entry, Event, Store, Watch};
use serde::Deserialize;
use utoipa::IntoParams;

use super::resources::parse_selector;
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};
use crate::state::App;
use crate::stream::{Closed, Sender, respond};
use crate::{authz, codec};

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WatchQuery {
    /// Comma-separated plurals. The default is every kind that the caller may read.
    #[param(example = "units,datacenters")]
    kinds: Option<String>,
    /// Label selector.
    selector: Option<String>,
    /// Resumes at this revision, inclusive, without a snapshot. The events of that revision are repeated.
    from: Option<u64>,
}

/// Streams the events `snapshot` (a `ResourceList`), `put` (a `Resource`), `delete` (a `Deleted`) and `problem`.
#[utoipa::path(get, path = "/v1/watch", tag = "resources",
    params(WatchQuery, ("Last-Event-ID" = Option<String>, Header, description = "Equivalent to `from`")),
    responses((status = 200, body = Object, content_type = "text/event-stream"),
        (status = 410, description = "The revision is compacted; watch without `from`")))]
pub(super) async fn watch(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Extension(disconnect): Extension<Disconnect>,
    Query(query): Query<WatchQuery>,
    headers: HeaderMap,
) -> ApiResult<Response> {
    let kinds = authorized_kinds(&app, &caller, query.kinds.as_deref()).await?;
    let mut filter =
        Filter { kinds, selector: parse_selector(query.selector.as_deref())?, hidden: BTreeSet::new() };
    let last_event_id =
        headers.get("last-event-id").map(|id| id.to_str().unwrap_or_default().parse()).transpose();
    let last_event_id = last_event_id.map_err(|_| ApiError::invalid("Last-Event-ID: is not a revision"))?;
    let (snapshot, mut watch) = match query.from.or(last_event_id) {
        Some(from) => (None, app.store().watch("", Revision(from.saturating_sub(1))).await?),
        None => filter.snapshot(&**app.store()).await.map(|(snapshot, watch)| (Some(snapshot), watch))?,
    };
    respond(&app, disconnect, |sender| async move {
        if let Some(snapshot) = snapshot {
            sender.send_json("snapshot", Some(snapshot.revision), &snapshot).await?;
        }
        loop {
            let batch = tokio::select! {
                batch = watch.next() => batch,
                () = sender.closed() => return Err(Closed),
            };
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => return sender.send_json("problem", None, &ApiError::from(error).0).await,
            };
            for event in &batch.events {
                filter.forward(&sender, event, batch.revision).await?;
            }
        }
    })
}

/// The names of the kinds to watch, by plural.
async fn authorized_kinds(
    app: &App,
    caller: &Caller,
    requested: Option<&str>,
) -> ApiResult<BTreeMap<String, String>> {
    let plurals: BTreeSet<&str> = match requested {
        Some(list) => list.split(',').collect(),
        None => app.kinds.iter().map(|kind| kind.info.plural.as_str()).collect(),
    };
    let mut kinds = BTreeMap::new();
    for plural in plurals {
        let kind =
            app.kind(plural).map_err(|error| ApiError::invalid(format!("kinds: {}", error.0.detail)))?;
        match authz::authorize(app, caller, Action::ResourcesRead, plural, "", &Scope::default()).await {
            Ok(()) => drop(kinds.insert(plural.to_owned(), kind.info.kind.clone())),
            Err(error) if requested.is_some() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(kinds)
}

/// Selects the resources of one watch.
struct Filter {
    kinds: BTreeMap<String, String>,
    selector: Selector,
    /// Keys of existing resources that the client is known not to have.
    hidden: BTreeSet<String>,
}

impl Filter {
    /// The kind and name in a key, if the kind is watched.
    fn parse_key(&self, key: &str) -> Option<(String, String)> {
        let (plural, name) = key.split_once('/')?;
        Some((self.kinds.get(plural)?.clone(), name.to_owned()))
    }

    /// Lists only the watched kinds, and returns the watch that continues from the result.
    async fn snapshot(&mut self, store: &dyn Store) -> ApiResult<(ResourceList, Watch)> {
        let mut revision = store.revision().await?;
        let mut entries = BTreeMap::new();
        for plural in self.kinds.keys() {
            let listing = store.list(&format!("{plural}/")).await?;
            entries.extend(listing.entries.into_iter().map(|entry| (entry.key.clone(), entry)));
        }
        // The listings are not simultaneous. Replaying up to the newest entry ensures that no later event is older than the snapshot.
        let newest = entries.values().map(|entry| entry.revision).max().unwrap_or_default();
        let mut watch = store.watch("", revision).await?;
        while revision < newest {
            let batch = watch.next().await?;
            revision = batch.revision;
            for event in batch.events.into_iter().filter(|event| self.parse_key(event.key()).is_some()) {
                match event {
                    Event::Put(entry) => entries.insert(entry.key.clone(), entry),
                    Event::Delete { key } => entries.remove(&key),
                };
            }
        }
        let mut items = Vec::new();
        for (key, entry) in entries {
            match decode(&entry).filter(|document| self.selector.matches(&document.metadata.labels)) {
                Some(document) => items.push(document),
                None => drop(self.hidden.insert(key)),
            }
        }
        Ok((ResourceList { revision, items, next: None }, watch))
    }

    /// Sends a store event. A resource that stops matching the selector is sent as deleted.
    async fn forward(&mut self, sender: &Sender, event: &Event, revision: Revision) -> Result<(), Closed> {
        let Some((kind, name)) = self.parse_key(event.key()) else { return Ok(()) };
        let mut was_visible = !self.hidden.remove(event.key());
        if let Event::Put(entry) = event {
            let Some(document) = decode(entry) else { return Ok(()) };
            if self.selector.matches(&document.metadata.labels) {
                return sender.send_json("put", Some(revision), &document).await;
            }
            self.hidden.insert(entry.key.clone());
            was_visible &= entry.created < revision;
        }
        if was_visible {
            sender.send_json("delete", Some(revision), &Deleted { kind, name, revision }).await?;
        }
        Ok(())
    }
}

/// Skips a corrupt record, which must not break the watch of all others.
fn decode(entry: &Entry) -> Option<Document> {
    codec::document(entry).inspect_err(|error| tracing::error!(%error, "omitting a record from a watch")).ok()
}
