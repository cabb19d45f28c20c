//! Validates a batch of documents against the live resources, so that an invalid batch writes nothing.

use std::collections::BTreeSet;

use dujiang_api::{Document, ResourceSet};
use dujiang_client::Client;
use dujiang_iaas::kinds;
use jiff::Timestamp;
use serde_json::Value;

use crate::failure::Failure;

/// Runs the API's offline admission on `documents` in order, and fails with all validation errors.
///
/// Returns each admitted document, or `None` for a kind that only the server knows.
pub async fn validate_batch(
    client: &Client,
    documents: &[Value],
) -> Result<Vec<Option<Document>>, Failure> {
    let registry = kinds::registry();
    let kind_of = |document: &Value| registry.find(document["kind"].as_str()?);
    let mut plurals = BTreeSet::new();
    for kind in documents.iter().filter_map(kind_of) {
        plurals.extend(
            kind.related
                .iter()
                .copied()
                .chain([kind.info.plural.as_str()]),
        );
    }

    let mut live = Vec::new();
    for plural in plurals {
        match client.dynamic(plural).list(None).await {
            // The server still validates each write, with the resources that the caller cannot read.
            Err(error) if error.status() == Some(403) => return Ok(vec![None; documents.len()]),
            items => live.extend(items?),
        }
    }

    let live: Result<ResourceSet, _> = live
        .into_iter()
        .map(serde_json::from_value::<Document>)
        .collect();
    let mut resources =
        live.map_err(|error| Failure::because("cannot decode the live resources", &error))?;
    let mut messages = Vec::new();
    let admit = |document: &Value| {
        let plural = &kind_of(document)?.info.plural;
        let name = document["metadata"]["name"].as_str()?;
        let result = registry.apply(&mut resources, document, Timestamp::now());
        result
            .map_err(|errors| {
                messages.extend(
                    errors
                        .iter()
                        .map(|error| format!("{plural}/{name}: {error}")),
                );
            })
            .ok()
    };

    let admitted = documents.iter().map(admit).collect();
    if messages.is_empty() {
        return Ok(admitted);
    }

    Err(Failure::usage(messages.join("\n"))
        .hint("correct the file and try again; no resource was changed"))
}
