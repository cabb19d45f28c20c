//! `GET /v1/watch`: a snapshot of resources followed by every change, as server-sent events.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Extension, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use dujiang_api::Document;
use dujiang_api::resource::{Deleted, ResourceList};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::scopes::{self, RequestScope};
use dujiang_control_core::selector::Selector;
use dujiang_control_core::stream::{Closed, Sender, respond};
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{authz, codec};
use dujiang_service::http::Disconnect;
use dujiang_store::{Entry, Event, Watch};
use dujiang_types::Revision;
use serde::Deserialize;
use utoipa::IntoParams;

use super::resources::parse_selector;
use crate::state::App;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WatchQuery {
    /// The resource kinds to watch, as comma-separated plural names. The default is every kind that the caller may
    /// read.
    #[param(example = "units,datacenters")]
    kinds: Option<String>,
    /// A label selector, such as `key=value`. Only the resources whose labels match are sent.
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
    Extension(scope): Extension<RequestScope>,
    Query(query): Query<WatchQuery>,
    headers: HeaderMap,
) -> ApiResult<Response> {
    let kinds = authorized_kinds(&app, &caller, &scope, query.kinds.as_deref()).await?;
    let selector = parse_selector(query.selector.as_deref())?;
    let mut filter = Filter {
        app: app.clone(),
        kinds,
        selector,
        sent: BTreeMap::new(),
        is_resumed: true,
    };
    let last_event_id = headers
        .get("last-event-id")
        .map(|id| id.to_str().unwrap_or_default().parse())
        .transpose();

    let last_event_id =
        last_event_id.map_err(|_| ApiError::invalid("Last-Event-ID: is not a revision"))?;
    let (snapshot, mut watch) = match query.from.or(last_event_id) {
        Some(from) => (
            None,
            app.store()
                .watch("", Revision(from.saturating_sub(1)))
                .await?,
        ),
        None => filter
            .snapshot()
            .await
            .map(|(snapshot, watch)| (Some(snapshot), watch))?,
    };

    respond(&app, &caller, disconnect, |sender| async move {
        if let Some(snapshot) = snapshot {
            sender
                .send_json("snapshot", Some(snapshot.revision), &snapshot)
                .await?;
        }
        loop {
            let batch = tokio::select! {
                batch = watch.next() => batch,
                () = sender.closed() => return Err(Closed),
            };
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => {
                    return sender
                        .send_json("problem", None, &ApiError::from(error).0)
                        .await;
                }
            };

            for event in &batch.events {
                filter.forward(&sender, event, batch.revision).await?;
            }
        }
    })
}

/// Returns the kinds that a watch or search covers: by plural, the kind's name and the scopes in which the caller may
/// read that kind.
///
/// `requested` is a comma-separated list of plurals, and a forbidden kind in that list is an error. `None` selects
/// every kind that the caller may read.
pub(super) async fn authorized_kinds(
    app: &App,
    caller: &Caller,
    scope: &RequestScope,
    requested: Option<&str>,
) -> ApiResult<BTreeMap<String, (String, Visibility)>> {
    let plurals: BTreeSet<&str> = match requested {
        Some(list) => list.split(',').collect(),
        None => app
            .kinds
            .iter()
            .map(|kind| kind.info.plural.as_str())
            .collect(),
    };
    let mut kinds = BTreeMap::new();

    for plural in plurals {
        let kind = app
            .kind(plural)
            .map_err(|error| ApiError::invalid(format!("kinds: {}", error.0.detail)))?;
        let visibility = authz::visibility(app, caller, plural).await;
        match visibility.and_then(|all| all.within(&scope.subtree(kind.info.level))) {
            Ok(visibility) => {
                drop(kinds.insert(plural.to_owned(), (kind.info.kind.clone(), visibility)));
            }
            Err(error) if requested.is_some() => return Err(error),
            Err(_) => {}
        }
    }

    Ok(kinds)
}

/// Decides which changes in the store are sent to the client of one watch, by kind, by the caller's permissions and by
/// label selector.
struct Filter {
    app: App,
    kinds: BTreeMap<String, (String, Visibility)>,
    selector: Selector,
    /// Whether the client has received each resource, by store key. A resumed watch has no entry for resources that
    /// were sent on an earlier connection.
    sent: BTreeMap<String, bool>,
    /// Whether the client resumed the watch from a revision instead of receiving a snapshot. Such a client may have
    /// resources that this connection has not sent.
    is_resumed: bool,
}

impl Filter {
    /// Splits a store key into the resource's kind, the caller's visibility for that kind, and the resource's id.
    /// Returns `None` if the kind is not watched.
    fn parse_key<'a>(&'a self, key: &'a str) -> Option<(&'a str, &'a Visibility, &'a str)> {
        let (plural, name) = key.split_once('/')?;
        self.kinds
            .get(plural)
            .map(|(kind, visibility)| (kind.as_str(), visibility, name))
    }

    /// Returns whether this resource is visible to the watch's client and matches its selector. The answer for a
    /// visible resource is remembered in `sent`.
    fn select(&mut self, key: &str, document: &Document) -> bool {
        let is_visible = self
            .parse_key(key)
            .is_some_and(|(_, visibility, _)| visibility.includes_resource(document));
        let is_selected = is_visible && self.selector.matches(&document.metadata.labels);
        if is_visible {
            self.sent.insert(key.to_owned(), is_selected);
        }

        is_selected
    }

    /// Reads the visible resources from the cache, and returns the watch that continues from them.
    async fn snapshot(&mut self) -> ApiResult<(ResourceList, Watch)> {
        self.is_resumed = false;
        let cache = self.app.cache.linearizable().await?;
        let revision = cache.revision;
        let watch = self.app.store().watch("", revision).await?;

        let mut entries = BTreeMap::new();
        for (plural, (_, visibility)) in &self.kinds {
            for scope in visibility.subtrees() {
                let records = cache.records_after(plural, &scope, "");
                entries.extend(records.map(|record| (&record.entry.key, &record.entry)));
            }
        }

        let mut items = Vec::new();
        for (key, entry) in entries {
            items.extend(decode(entry).filter(|document| self.select(key, document)));
        }

        Ok((
            ResourceList {
                revision,
                items,
                next: None,
            },
            watch,
        ))
    }

    /// Whether the watch's client may have received the event's resource on an earlier connection. If so, the client is
    /// sent a `delete` event when the resource is deleted or stops matching.
    fn may_have(&self, visibility: &Visibility, event: &Event) -> bool {
        if *visibility == Visibility::All {
            return true;
        }
        if !self.is_resumed {
            return false;
        }

        let document = match event {
            Event::Put(entry) => decode(entry),
            Event::Delete { key } => {
                let (plural, id) = key.split_once('/').unwrap_or_default();
                let Some(kind) = self.app.kinds.get(plural) else {
                    return false;
                };
                Some(scopes::placeholder(
                    &self.app,
                    kind,
                    id,
                    &RequestScope(None),
                ))
            }
        };

        document.is_some_and(|document| visibility.includes_resource(&document))
    }

    /// Sends a change in the store to the watch's client as a `put` or `delete` event, if the change concerns that
    /// client. A resource that stops matching the selector is sent as deleted.
    async fn forward(
        &mut self,
        sender: &Sender,
        event: &Event,
        revision: Revision,
    ) -> Result<(), Closed> {
        let Some((kind, visibility, name)) = self.parse_key(event.key()) else {
            return Ok(());
        };

        let kind = kind.to_owned();
        let name = name.to_owned();
        let may_have = self.may_have(visibility, event);
        let mut was_visible = self.sent.remove(event.key()).unwrap_or(may_have);
        if let Event::Put(entry) = event {
            let Some(document) = decode(entry) else {
                return Ok(());
            };
            if self.select(&entry.key, &document) {
                return sender.send_json("put", Some(revision), &document).await;
            }
            was_visible &= entry.created < revision;
        }

        if was_visible {
            sender
                .send_json(
                    "delete",
                    Some(revision),
                    &Deleted {
                        kind,
                        name,
                        revision,
                    },
                )
                .await?;
        }

        Ok(())
    }
}

/// Decodes a resource for a watch. A corrupt record is logged and skipped, so that it does not break the watch of all
/// other resources.
fn decode(entry: &Entry) -> Option<Document> {
    codec::document(entry)
        .inspect_err(|error| tracing::error!(%error, "omitting a record from a watch"))
        .ok()
}
