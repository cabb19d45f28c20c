//! The document format of all resources: `apiVersion`, `kind`, `metadata`, `spec` and `status`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::ids::Revision;
use crate::scope::{SCOPE_KINDS, Scope};

/// The `apiVersion` of every resource.
pub const API_VERSION: &str = "dujiang/v1";

/// A resource with spec `S` and status `T`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Resource<S, T> {
    /// Always [`API_VERSION`].
    #[serde(rename = "apiVersion")]
    pub api_version: Cow<'static, str>,
    /// Name of the kind, such as `Unit`.
    pub kind: Cow<'static, str>,
    /// Identity, labels and lifecycle.
    pub metadata: ObjectMeta,
    /// Desired state, written by clients.
    pub spec: S,
    /// Actual state, written by controllers.
    pub status: T,
}

/// A resource of any kind.
pub type Document = Resource<Value, Value>;

impl<S, T> Resource<S, T> {
    /// The name that users read and type. It is unique only within the scope, so look resources up by [`Self::id`].
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// The DNS label that identifies it among all resources of its kind.
    pub fn id(&self) -> &str {
        self.metadata.id()
    }

    /// The scope that owns it.
    pub fn scope(&self) -> &Scope {
        &self.metadata.scope
    }

    /// The scope that a tenant, project or environment defines; for any other resource, the scope that owns it.
    pub fn inner_scope(&self) -> Scope {
        let defines_scope = SCOPE_KINDS.iter().any(|(kind, _)| self.kind == *kind);
        if defines_scope && let Ok(inner) = self.scope().child(self.name()) {
            return inner;
        }

        self.scope().clone()
    }

    /// `SCOPE/NAME`, or only the name in a built-in scope. For messages that are read outside its scope.
    pub fn path(&self) -> String {
        if self.scope().is_built_in() {
            self.name().to_owned()
        } else {
            self.scope().path_of(self.name())
        }
    }

    /// What a message about a resource in the scope `reader` calls this one. It never names another tenant's.
    pub fn name_for(&self, reader: &Scope) -> String {
        if self.is_foreign_to(reader) {
            format!("another tenant's {}", self.kind.to_lowercase())
        } else if self.scope() == reader {
            self.name().to_owned()
        } else {
            self.path()
        }
    }

    /// Whether it belongs to another tenant than `reader` does.
    pub fn is_foreign_to(&self, reader: &Scope) -> bool {
        let owner = self.inner_scope();
        owner
            .tenant()
            .zip(reader.tenant())
            .is_some_and(|(owner, reader)| owner != reader)
    }

    /// Moves a resource that is not stored yet into a scope, and sets its id.
    #[must_use]
    pub fn in_scope(mut self, scope: &Scope) -> Self {
        self.metadata.id = scope.id_of(self.name());
        self.metadata.scope = scope.clone();
        self
    }

    /// Sets the revision.
    #[must_use]
    pub fn with_revision(mut self, revision: Revision) -> Self {
        self.metadata.revision = revision;
        self
    }
}

/// Metadata common to all resources. Clients set `name`, `scope`, `labels`, `owners` and `finalizers`; the server sets the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ObjectMeta {
    /// A DNS label without `--`, unique within the kind and the scope.
    pub name: String,
    /// The tenant, project or environment that owns it; absent for the platform. Cannot change.
    #[serde(skip_serializing_if = "Scope::is_platform")]
    pub scope: Scope,
    /// A DNS label, unique within the kind, by which hosts, gateways and engines know it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// Distinguishes this resource from earlier ones with the same name.
    pub uid: String,
    /// Starts at 1 and increases with every change of the spec.
    pub generation: u64,
    /// Store revision of the last write, also the `ETag`; 0 before the first write.
    pub revision: Revision,
    /// Creation time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub created_at: Option<Timestamp>,
    /// Time of a deletion that is waiting for finalizers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub deleted_at: Option<Timestamp>,
    /// Key/value pairs for label selectors.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Resources that this one belongs to. They cannot be deleted while it exists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<OwnerReference>,
    /// Pending cleanups. A deletion completes when the last one is removed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub finalizers: BTreeSet<String>,
}

impl ObjectMeta {
    /// The id, which defaults to the name.
    pub fn id(&self) -> &str {
        if self.id.is_empty() {
            &self.name
        } else {
            &self.id
        }
    }
}

/// Identifies the owner of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnerReference {
    /// The owner's kind, such as `Application`.
    pub kind: String,
    /// The owner's name, in the same scope or an enclosing one.
    pub name: String,
    /// The owner's UID.
    pub uid: String,
}

/// One aspect of a resource's status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Condition {
    /// The aspect, such as `Ready`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the condition is met.
    pub status: ConditionStatus,
    /// A one-sentence explanation.
    pub reason: String,
    /// Time of the last status change.
    #[schema(value_type = String, format = DateTime)]
    pub since: Timestamp,
}

/// Status of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum ConditionStatus {
    /// The condition is met.
    True,
    /// The condition is not met.
    False,
    /// The condition cannot be determined, which is not the same as `False`.
    Unknown,
}

/// A page of a list, or the snapshot of a watch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ResourceList<T = Document> {
    /// The store revision from which a watch misses no change.
    pub revision: Revision,
    /// The resources, ordered by id.
    pub items: Vec<T>,
    /// The `after` parameter of the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Data of a watch's `delete` event: the resource was deleted or no longer matches the selector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// Name of the kind, such as `Unit`.
    pub kind: String,
    /// Id of the resource.
    pub name: String,
    /// Revision of the change.
    pub revision: Revision,
}
