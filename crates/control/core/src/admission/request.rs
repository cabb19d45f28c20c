//! A write under admission, and what follows from it: its approval, its diff and its transaction.

use dujiang_api::resource::diff::{Diff, FieldChange};
use dujiang_api::{Document, DynKind};
use dujiang_store::Txn;
use dujiang_types::Code;
use serde_json::{Value, json};

use crate::approval::{self, Requirement};
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};
use crate::{Cluster, deletion};

/// A creation, update or deletion of one resource while it passes through the admission steps. The steps can change the
/// new version, add writes, and demand approval.
#[derive(Debug)]
pub struct AdmissionRequest<'a> {
    /// The caller who requests the write.
    pub caller: &'a Caller,
    /// The kind of the resource that is being created, updated or deleted.
    pub kind: &'a DynKind,
    /// The id of the resource that is being created, updated or deleted.
    pub name: &'a str,
    /// The resource as it is stored before this write. `None` for a creation.
    pub old: Option<Document>,
    /// The resource as this write will store it, which admission steps may change. `None` for a deletion.
    pub new: Option<Document>,
    /// Further writes that commit in the same transaction as the resource.
    pub txn: Txn,
    /// The approval that admission steps have demanded for this write, in addition to the default rule for protected
    /// resources.
    requirement: Requirement,
    /// Set when an approved write is admitted again. Such a write is not authorized a second time.
    pub approved: bool,
    /// The name of the user who approved this write. `None` unless the write is admitted again after four-eyes
    /// approval.
    pub approver: Option<String>,
    /// Whether a controller or workflow makes this write, instead of a client. Such a write also has `approved` set.
    pub by_controller: bool,
    /// Messages for the caller, sent in `Warning` headers.
    pub warnings: Vec<String>,
    /// The body of a `PUT`, from which the first admission step builds `new`. `None` for a deletion, and for a resource
    /// that a handler has already built.
    pub input: Option<&'a Value>,
    /// For a deletion, the stored resource with its deletion time and finalizers set by the validation step. `None` for
    /// other writes.
    pub marked: Option<Document>,
}

impl<'a> AdmissionRequest<'a> {
    /// Creates the admission request for a put of `input`, or for a deletion if `input` is `None`, and reads the
    /// currently stored resource. Fails with 404 for the deletion of a missing resource.
    pub async fn load(
        cluster: &Cluster,
        caller: &'a Caller,
        kind: &'a DynKind,
        name: &'a str,
        input: Option<&'a Value>,
    ) -> ApiResult<Self> {
        let old = cluster.document(kind, name).await?;
        if old.is_none() && input.is_none() {
            return Err(ApiError::not_found(&kind.info.kind, name));
        }

        Ok(Self {
            old,
            input,
            ..Self::empty(caller, kind, name)
        })
    }

    pub(super) fn empty(caller: &'a Caller, kind: &'a DynKind, name: &'a str) -> Self {
        let old = None;
        let new = None;
        let txn = Txn::new();
        Self {
            caller,
            kind,
            name,
            old,
            new,
            txn,
            requirement: Requirement::Never,
            approved: false,
            approver: None,
            by_controller: false,
            warnings: Vec::new(),
            input: None,
            marked: None,
        }
    }

    /// Requires approval for this write even if the default rules would not. No later step can lower the requirement.
    pub fn require(&mut self, requirement: Requirement) {
        self.requirement = self.requirement.max(requirement);
    }

    /// Whether the write changes nothing, or only fields that the resource's kind declares harmless. Such a write needs
    /// no approval merely because the resource is protected.
    pub fn is_harmless(&self) -> bool {
        self.kind.is_harmless(self.old.as_ref(), self.new.as_ref())
    }

    /// Whether this write, which has passed the admission checks, must be approved by a second person before it is
    /// committed.
    pub async fn needs_approval(&self, cluster: &Cluster) -> ApiResult<bool> {
        if self.is_harmless() && self.deleted_parts(cluster).is_empty() {
            return self.requirement.applies(cluster, self.caller, false).await;
        }

        // Both versions count, so that a resource can neither enter nor leave protection unseen.
        let mut is_protected = false;
        for version in self.old.iter().chain(&self.new) {
            is_protected |= approval::protects(cluster, self.kind, version).await?;
        }

        // Deleting a resource that all zones share needs a second person, even outside production.
        if let (Some(old), None) = (&self.old, &self.new) {
            is_protected |= approval::placement(cluster, self.kind, old)
                .await?
                .is_none();
        }

        let requirement = self.requirement.max(Requirement::IfProtected);
        requirement
            .applies(cluster, self.caller, is_protected)
            .await
    }

    /// The fields that differ between the resource's old and new versions, with secrets redacted.
    pub fn diff(&self) -> Diff {
        self.kind.diff(self.old.as_ref(), self.new.as_ref())
    }

    /// Lists the dependent resources that this deletion also deletes, as a diff for the approver: one entry
    /// `parts.KIND.NAME` for each, with its UID as the old value. Records that only the platform writes, such as
    /// backups, are omitted. Empty for other writes.
    pub fn deleted_parts(&self, cluster: &Cluster) -> Diff {
        let Some(marked) = &self.marked else {
            return Diff::new();
        };

        let graph = deletion::DependencyGraph::new(cluster);
        let mut parts = Diff::new();
        for part in graph.impact(marked).parts {
            // The platform adds records such as backups at any time, which must not outdate the request.
            if cluster
                .kinds
                .find(&part.kind)
                .is_some_and(|kind| !kind.info.writable)
            {
                continue;
            }

            let removal = FieldChange {
                old: Some(part.metadata.uid.as_str().into()),
                new: None,
            };
            parts.insert(format!("parts.{}.{}", part.kind, part.name()), removal);
        }

        parts
    }

    /// Returns the input with which an admitted put can be repeated after approval, or `None` for a deletion. The input
    /// has the admitted spec, in which secrets are encrypted.
    pub fn storable_input(&self) -> Option<Value> {
        let mut input = json!({"spec": self.new.as_ref()?.spec});
        if let Some(metadata) = self.input.and_then(|input| input.get("metadata")) {
            input["metadata"] = metadata.clone();
        }

        Some(input)
    }

    /// Identifies the stored version on which this write is based, as `UID/GENERATION`; `None` for a creation. A
    /// deferred write is refused if this value has changed by the time of its approval. Unlike the revision, the value
    /// does not change with status updates.
    pub fn base(&self) -> Option<String> {
        self.old
            .as_ref()
            .map(|old| format!("{}/{}", old.metadata.uid, old.metadata.generation))
    }

    /// Fails with 409 if this request is a deletion that would also delete dependent resources, such as an
    /// application's units. Call this unless the caller has confirmed that with `cascade`.
    pub fn require_no_parts(&self, cluster: &Cluster) -> ApiResult<()> {
        self.marked
            .as_ref()
            .map_or(Ok(()), |marked| deletion::require_no_parts(cluster, marked))
    }

    /// Ends admission, and returns the resulting resource with the uncommitted transaction that stores it, including
    /// the writes that steps have added. For a deletion, the transaction removes the resource, or marks it as deleted
    /// if finalizers remain.
    pub fn into_txn(self) -> ApiResult<(Document, Txn)> {
        let new = self.new.or(self.marked);
        let new =
            new.ok_or_else(|| ApiError::new(Code::Internal, "admission produced no resource"))?;
        let mut txn = deletion::store_or_remove(self.kind, &new)?;
        txn.checks.extend(self.txn.checks);
        txn.writes.extend(self.txn.writes);
        Ok((new, txn))
    }
}
