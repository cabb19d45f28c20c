//! Deletion of resources: the check for dependents, and the wait for finalizers.

use dujiang_api::{Code, Document, DynKind};
use dujiang_store::{Txn, resources};
use jiff::Timestamp;

use crate::error::{ApiError, ApiResult};
use crate::state::App;

/// Fails with 409 if the kind forbids the deletion or another resource depends on this one.
pub(crate) async fn validate(app: &App, kind: &DynKind, document: &Document) -> ApiResult<()> {
    let reader = app.cache.read().await?;
    let others = reader
        .dependents(&kind.key(document.id()))
        .cloned()
        .collect();

    app.kinds
        .validate_deletion(kind, document, &others)
        .map_err(|reason| ApiError::new(Code::Rejected, reason))
}

/// Marks a resource as deleted.
pub(crate) fn mark(mut document: Document) -> Document {
    document
        .metadata
        .deleted_at
        .get_or_insert_with(Timestamp::now);
    document
}

/// Whether the resource is marked and has no finalizers left.
pub(crate) fn is_complete(document: &Document) -> bool {
    document.metadata.deleted_at.is_some() && document.metadata.finalizers.is_empty()
}

/// The transaction that stores a resource, or removes it if its deletion is complete.
pub(crate) fn store_or_remove(kind: &DynKind, document: &Document) -> ApiResult<Txn> {
    let key = kind.key(document.id());
    let txn = Txn::new().check(&*key, document.metadata.revision);
    Ok(if is_complete(document) {
        txn.delete(key)
    } else {
        txn.put(key, resources::encode(document)?)
    })
}
