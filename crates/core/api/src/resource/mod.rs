//! The document format of all resources: `apiVersion`, `kind`, `metadata`, `spec` and `status`.

pub mod access_class;
pub mod diff;
pub mod discovery;
pub mod finalizers;
pub mod kind;
pub mod registry;
pub mod unknown_fields;

use std::borrow::Cow;

use dujiang_types::ObjectMeta;
use dujiang_types::ids::Revision;
use dujiang_types::scope::{SCOPE_KINDS, Scope};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Disk quota of the control store. Beyond it etcd accepts only deletions.
pub const STORE_BYTES_MAX: u64 = 512 << 20;

/// The empty status of a resource kind that stores no status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Empty {}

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
    /// The resource's identity, such as its name, scope and UID, with its labels and lifecycle data.
    pub metadata: ObjectMeta,
    /// Desired state, written by clients.
    pub spec: S,
    /// Actual state, written by controllers.
    pub status: T,
}

/// A resource of any kind, with its spec and status as untyped JSON.
pub type Document = Resource<Value, Value>;

impl<S, T> Resource<S, T> {
    /// The name that users read and type. It is unique only within the scope, so look resources up by [`Self::id`].
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// The DNS label that identifies this resource among all resources of its kind.
    pub fn id(&self) -> &str {
        self.metadata.id()
    }

    /// The scope that owns this resource.
    pub fn scope(&self) -> &Scope {
        &self.metadata.scope
    }

    /// For a tenant, project or environment, the scope that this resource defines. For any other resource, the scope
    /// that owns the resource.
    pub fn inner_scope(&self) -> Scope {
        let defines_scope = SCOPE_KINDS.iter().any(|(kind, _)| self.kind == *kind);
        if defines_scope && let Ok(inner) = self.scope().child(self.name()) {
            return inner;
        }

        self.scope().clone()
    }

    /// The resource's name for messages that are read outside its scope: `SCOPE/NAME`, or only the name in a built-in
    /// scope.
    pub fn path(&self) -> String {
        if self.scope().is_built_in() {
            self.name().to_owned()
        } else {
            self.scope().path_of(self.name())
        }
    }

    /// The arguments that select this resource in a command of the CLI, such as `orders --scope emei/web/production`.
    pub fn arguments(&self) -> String {
        format!("{} --scope {}", self.name(), self.scope())
    }

    /// The words by which a message refers to this resource, for a reader in the scope `reader`. The name of another
    /// tenant's resource is hidden, as in `another tenant's application`.
    pub fn name_for(&self, reader: &Scope) -> String {
        if self.is_foreign_to(reader) {
            format!("another tenant's {}", self.kind.to_lowercase())
        } else if self.scope() == reader {
            self.name().to_owned()
        } else {
            self.path()
        }
    }

    /// Whether this resource and the scope `reader` belong to two different tenants.
    pub fn is_foreign_to(&self, reader: &Scope) -> bool {
        let owner = self.inner_scope();
        owner
            .tenant()
            .zip(reader.tenant())
            .is_some_and(|(owner, reader)| owner != reader)
    }

    /// Assigns a resource that is not stored yet to `scope`, and derives the resource's id from that scope and its
    /// name.
    #[must_use]
    pub fn in_scope(mut self, scope: &Scope) -> Self {
        self.metadata.id = scope.id_of(self.name());
        self.metadata.scope = scope.clone();
        self
    }

    /// Returns the resource with `revision` as its `metadata.revision`, the store revision of its last change.
    #[must_use]
    pub fn with_revision(mut self, revision: Revision) -> Self {
        self.metadata.revision = revision;
        self
    }
}

/// A named statement about a resource's state, such as `Ready`, which is true, false or unknown, with a reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Condition {
    /// The name of the condition, such as `Ready`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the condition is met.
    pub status: ConditionStatus,
    /// One sentence that explains why the condition has its current status.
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
    /// The store revision at which the resource was deleted, or stopped matching the selector.
    pub revision: Revision,
}
