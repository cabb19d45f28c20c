//! `GET /v1/search`: resources of several kinds in one request, selected by scope and name.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Extension, Query, State};
use dujiang_api::Document;
use dujiang_api::resource::ResourceList;
use dujiang_control_core::cache::Record;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::codec;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::scopes::RequestScope;
use serde::Deserialize;
use utoipa::IntoParams;

use super::resources::page_size;
use super::watch::authorized_kinds;
use crate::state::App;

/// The maximum number of words in a search query, which bounds the work per resource.
const WORDS_MAX: usize = 8;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct SearchQuery {
    /// Up to 8 words. Each must occur in a resource's `SCOPE/NAME`, display name or address, and one of them outside its scope.
    /// Case is ignored.
    query: Option<String>,
    /// The resource kinds to search, as comma-separated plural names. The default is every kind that the caller may
    /// read.
    #[param(example = "applications,machines")]
    kinds: Option<String>,
    /// The maximum number of matching resources to return in one page, from 1 to 500. The default is 500.
    limit: Option<usize>,
    /// Continues the search after an earlier page. Pass the `next` value of that page.
    after: Option<String>,
}

/// Lists the matching resources that the caller may read, ordered by plural and id.
#[utoipa::path(get, path = "/v1/search", tag = "resources", params(SearchQuery),
    responses((status = 200, body = ref("#/components/schemas/ResourceList"))))]
pub(super) async fn search(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<RequestScope>,
    Query(query): Query<SearchQuery>,
) -> ApiResult<Json<ResourceList>> {
    let limit = page_size(query.limit)?;
    let after = query.after.unwrap_or_default();
    let text = query.query.unwrap_or_default().to_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.len() > WORDS_MAX {
        return Err(ApiError::invalid(format!(
            "query: has more than {WORDS_MAX} words"
        )));
    }

    let kinds = authorized_kinds(&app, &caller, &scope, query.kinds.as_deref()).await?;
    let cache = app.cache.linearizable().await?;
    // A corrupt record fails the request instead of silently missing from it.
    let is_selected = |record: &&Record| {
        record.entry.key > after
            && record
                .document()
                .is_none_or(|document| is_match(document, &words))
    };

    let mut entries = BTreeMap::new();
    for (plural, (_, visibility)) in &kinds {
        for subtree in visibility.subtrees() {
            let selected = cache
                .records_after(plural, &subtree, "")
                .filter(is_selected);
            entries.extend(
                selected
                    .take(limit + 1)
                    .map(|record| (&record.entry.key, &record.entry)),
            );
        }
    }

    let page: Vec<_> = entries.values().copied().take(limit).collect();
    let next = if entries.len() > limit {
        page.last().map(|entry| entry.key.clone())
    } else {
        None
    };
    Ok(Json(ResourceList {
        revision: cache.revision,
        items: page
            .into_iter()
            .map(codec::document)
            .collect::<Result<_, _>>()?,
        next,
    }))
}

/// Whether a resource matches a search. Every word must be a substring of the resource's path, display name or
/// `address` field, and at least one word must match more than the scope. The scope only narrows a search, so that a
/// tenant's name does not find everything that the tenant owns.
///
/// `words` must be in lowercase. Without words, every resource matches.
fn is_match(document: &Document, words: &[&str]) -> bool {
    if words.is_empty() {
        return true;
    }

    let scope = document.scope();
    let attributes = [
        &document.spec["display"],
        &document.spec["address"],
        &document.status["address"],
    ]
    .map(|value| value.as_str().unwrap_or_default())
    .join(" ")
    .to_lowercase();
    let whole = format!("{} {attributes}", scope.path_of(document.name()));
    let is_outside_scope = |word: &&str| {
        document.name().contains(word)
            || attributes.contains(word)
            || !scope.as_str().contains(word)
    };

    words.iter().all(|word| whole.contains(word)) && words.iter().any(is_outside_scope)
}
