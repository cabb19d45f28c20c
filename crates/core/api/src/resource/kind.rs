//! The [`Kind`] trait: everything that the platform needs to know about a type of resource.

use std::any::Any;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use dujiang_types::error::Problem;
use dujiang_types::ids::{DcId, check_name};
use dujiang_types::scope::{Scope, ScopeLevel};
use dujiang_types::validation::{FieldError, FieldErrors};
use dujiang_types::{ObjectMeta, tolerant};
use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::{Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::resource::access_class::AccessClass;
use crate::resource::{API_VERSION, Document, Resource};

/// A resource with the spec `K` and the status type that belongs to that kind.
pub type Object<K> = Resource<K, <K as Kind>::Status>;

/// A type of resource, implemented by its spec. The spec must deny unknown fields, and its doc comment describes the kind.
pub trait Kind: Serialize + DeserializeOwned + ToSchema + Send + Sync + 'static {
    /// The type of the resource's `status`, which controllers write.
    type Status: Serialize + DeserializeOwned + ToSchema + Send + Sync;

    /// The name of the resource kind, as the `kind` field of its documents has it, such as `DataCenter`.
    const KIND: &'static str;
    /// The URL path segment and store key prefix, such as `datacenters`.
    const PLURAL: &'static str;
    /// Table columns after the name: a heading and a JSON pointer (RFC 6901) into the document.
    const COLUMNS: &'static [(&'static str, &'static str)];
    /// The abbreviations that CLI users can type in place of the kind's name, such as `app`.
    const SHORT_NAMES: &'static [&'static str] = &[];
    /// Plurals of the kinds that validation reads, or that references and owners name.
    const RELATED: &'static [&'static str] = &[];
    /// The level of the scopes that own resources of this kind.
    const LEVEL: ScopeLevel = ScopeLevel::Platform;
    /// The access class, which determines the built-in roles that can read and write resources of this kind.
    const ACCESS: AccessClass = AccessClass::Restricted;
    /// Spec fields, such as `hooks.checker`, that only the holder of an operator certificate can change.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &[];
    /// The changes that need no four-eyes approval. Wherever approval applies, every other change needs approval.
    const HARMLESS: &'static [Harmless] = &[];
    /// Paths of the fields that an admission step encrypts, such as `spec.secrets`. A request for approval stores them
    /// encrypted, and its diff shows only their keys.
    const SECRET_FIELDS: &'static [&'static str] = &[];
    /// Whether clients can create and update resources of this kind with `PUT`.
    const WRITABLE: bool = true;
    /// Whether deleting a resource destroys data, so that clients ask for confirmation.
    const HOLDS_DATA: bool = false;
    /// Whether deleting a resource of this kind also deletes its parts. The resource and its parts are kept for a
    /// retention period, during which they can be restored.
    const CASCADES: bool = false;
    /// The plurals of the kinds that own resources of this kind as parts. A resource is a part of such an owner if it
    /// refers to the owner, or lies within the owner, in its own scope.
    ///
    /// These relations must form no cycle. A part is purged with its owner, without [`Self::check_deletion`].
    const PART_OF: &'static [&'static str] = &[];
    /// Whether resources of this kind are historical records, which remain when their scope is deleted.
    const OUTLIVES_SCOPE: bool = false;
    /// Whether a resource that cannot be decoded may be deleted, which skips [`Self::check_deletion`].
    const DELETABLE_IF_CORRUPT: bool = false;

    /// The status of a new resource.
    fn initial_status(&self, now: Timestamp) -> Self::Status;

    /// Applies the defaults and normalization that serde attributes cannot express.
    fn set_defaults(&mut self) {}

    /// Replaces the names by which the spec refers to resources in its own `scope` with the ids of those resources,
    /// using [`qualify`]. Must be idempotent.
    fn qualify(&mut self, _scope: &Scope) -> Result<(), FieldError> {
        Ok(())
    }

    /// Adds every validation error of `new` to `errors`.
    ///
    /// `others` holds all resources except `old`, and anything that is read from `others` is guarded against concurrent
    /// writes. `others` includes the resources of other tenants, so an error message must name a resource with
    /// [`Resource::name_for`].
    fn validate(
        _new: &Object<Self>,
        _old: Option<&Object<Self>>,
        _others: &ResourceSet,
        _errors: &mut FieldErrors,
    ) {
    }

    /// The resources on which this resource depends. A referenced resource must exist, and cannot be deleted while the
    /// reference remains.
    fn references(_resource: &Object<Self>) -> Vec<Reference> {
        Vec::new()
    }

    /// Fails with the reason if the resource must not be deleted.
    fn check_deletion(_resource: &Object<Self>) -> Result<(), Problem> {
        Ok(())
    }

    /// The secondary index keys of a resource, such as an application's hostnames. [`ResourceSet::find`] uses these
    /// keys to find a resource without reading all resources of its kind.
    fn lookup_keys(_resource: &Object<Self>) -> Vec<String> {
        Vec::new()
    }

    /// The attributes for authorization, in addition to the labels.
    fn attributes(_resource: &Object<Self>) -> AuthzAttributes {
        AuthzAttributes::default()
    }

    /// The store key of a resource, such as `units/unit-1`.
    fn key(id: &str) -> String {
        format!("{}/{id}", Self::PLURAL)
    }
}

/// A type of change that a resource kind exempts from four-eyes approval. Such a change must not be able to weaken a
/// control, expose or lose data, or run other code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harmless {
    /// Creating a resource of this kind needs no approval.
    Creation,
    /// Changing the field with this path, such as `spec.description`, or any part of that field, needs no approval.
    Field(&'static str),
    /// Deleting a resource of this kind needs no approval.
    Deletion,
}

/// Replaces the name in `field` by the id that it has in `scope`.
///
/// # Errors
/// If the value is the id of a resource in another scope, or is too long.
pub fn qualify<T: AsRef<str> + FromStr>(
    scope: &Scope,
    field: &str,
    value: &mut T,
) -> Result<(), FieldError> {
    let id = scope.qualify(value.as_ref());
    if !scope.has_id(&id) {
        return Err(FieldError::new(
            field,
            format!("must be in the scope {scope}; write its name"),
        ));
    }

    let (Ok(()), Ok(parsed)) = (check_name(&id), id.parse::<T>()) else {
        return Err(FieldError::new(field, "is not a valid name"));
    };
    *value = parsed;
    Ok(())
}

/// A reference from a field of one resource to another resource, which must exist and cannot be deleted while the
/// reference remains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The path of the field that holds the reference, such as `spec.application`, for error messages.
    pub field: &'static str,
    /// The kind of the resource that is referred to.
    pub kind: &'static str,
    /// The id of the resource that is referred to.
    pub name: String,
}

impl Reference {
    /// A reference to the tenant, project or environment `scope`; `None` for a built-in one, which needs no resource.
    pub fn to_scope(field: &'static str, scope: &Scope) -> Option<Self> {
        if scope.is_built_in() {
            return None;
        }

        let (kind, _) = scope.kind()?;
        Some(Self {
            field,
            kind,
            name: scope.id(),
        })
    }

    /// A reference from `field` to a resource of kind `K`.
    pub fn to<K: Kind>(field: &'static str, name: impl AsRef<str>) -> Self {
        Self {
            field,
            kind: K::KIND,
            name: name.as_ref().to_owned(),
        }
    }
}

/// The attributes of a resource or request that authorization depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthzAttributes {
    /// The affected data centers; empty for a global object.
    pub data_centers: BTreeSet<DcId>,
    /// The scope of a request that has no `target`. The scope of a resource comes from the resource's metadata instead.
    pub scope: Scope,
    /// A second scope that the resource affects. Writing the resource needs the permission in that scope too.
    pub other_scope: Option<Scope>,
    /// The store key of another resource whose labels and data centers also apply. A request with a target also has the
    /// target's scope.
    pub target: Option<String>,
    /// The user who requested the operation, and who may therefore withdraw the request.
    pub requested_by: Option<String>,
}

impl<K: Kind> Resource<K, K::Status> {
    /// Creates a resource that is not stored yet, in the built-in scope of its level. See [`Self::in_scope`].
    pub fn new(name: impl Into<String>, spec: K, status: K::Status) -> Self {
        // Until the scope of an operation is set, no tenant must see it.
        let scope = match K::LEVEL {
            ScopeLevel::Any => Scope::PLATFORM,
            level => Scope::built_in().truncate(level),
        };
        let metadata = ObjectMeta {
            name: name.into(),
            scope,
            generation: 1,
            ..ObjectMeta::default()
        };
        Self {
            api_version: API_VERSION.into(),
            kind: K::KIND.into(),
            metadata,
            spec,
            status,
        }
    }

    /// The key under which this resource is kept in the control store, such as `units/unit-1`.
    pub fn key(&self) -> String {
        K::key(self.id())
    }

    /// Converts the resource to an untyped document, with its spec and status as JSON.
    pub fn to_document(&self) -> Document {
        let api_version = API_VERSION.into();
        let kind = K::KIND.into();
        let metadata = self.metadata.clone();
        Resource {
            api_version,
            kind,
            metadata,
            spec: json!(self.spec),
            status: json!(self.status),
        }
    }
}

impl Document {
    /// Decodes the spec and status as kind `K`, and skips unknown fields. Unknown fields from a client have already
    /// been rejected by admission.
    pub fn typed<K: Kind>(&self) -> serde_json::Result<Object<K>> {
        let spec: K = tolerant::from_value(&self.spec)?;
        let status = tolerant::from_value(&self.status)?;
        Ok(Resource {
            metadata: self.metadata.clone(),
            ..Resource::new("", spec, status)
        })
    }
}

impl<K: Kind> PartialSchema for Resource<K, K::Status> {
    fn schema() -> RefOr<Schema> {
        let mut object = ObjectBuilder::new();
        for (field, value) in [("apiVersion", API_VERSION), ("kind", K::KIND)] {
            let constant = ObjectBuilder::new()
                .schema_type(Type::String)
                .enum_values(Some([value]));
            object = object.property(field, constant).required(field);
        }

        for (field, name) in [
            ("metadata", ObjectMeta::name()),
            ("spec", K::name()),
            ("status", K::Status::name()),
        ] {
            object = object
                .property(field, Ref::from_schema_name(name))
                .required(field);
        }

        object.into()
    }
}

impl<K: Kind> ToSchema for Resource<K, K::Status> {
    fn name() -> Cow<'static, str> {
        K::KIND.into()
    }

    fn schemas(schemas: &mut Schemas) {
        collect_schemas::<ObjectMeta>(schemas);
        collect_schemas::<K>(schemas);
        collect_schemas::<K::Status>(schemas);
    }
}

/// OpenAPI schemas by name.
pub type Schemas = Vec<(String, RefOr<Schema>)>;

/// Appends the OpenAPI schema of `T`, and all schemas to which that schema refers.
pub fn collect_schemas<T: ToSchema>(schemas: &mut Schemas) {
    schemas.push((T::name().into(), T::schema()));
    T::schemas(schemas);
}

/// An immutable resource document, which caches its typed form after the first use.
#[derive(Debug, Clone)]
pub struct Decoded {
    document: Document,
    object: OnceLock<Option<Arc<dyn Any + Send + Sync>>>,
}

impl Decoded {
    /// Wraps an untyped resource document. The document is decoded only when its typed form is first requested.
    pub fn new(document: Document) -> Self {
        Self {
            document,
            object: OnceLock::new(),
        }
    }

    /// Returns the resource as an untyped document, with its spec and status as JSON.
    pub fn document(&self) -> &Document {
        &self.document
    }

    /// Returns the document decoded as a resource of kind `K`, and caches the result. `None` if the document is corrupt
    /// or of another kind.
    pub fn object<K: Kind>(&self) -> Option<&Object<K>> {
        if self.document.kind != K::KIND {
            return None;
        }

        let object = self
            .object
            .get_or_init(|| Some(Arc::new(self.document.typed::<K>().ok()?)));
        object.as_deref()?.downcast_ref()
    }

    /// The typed form of the document as a shared pointer, which the caller can keep without copying the resource.
    pub fn shared<K: Kind>(&self) -> Option<Arc<Object<K>>> {
        self.object::<K>()?;
        self.object.get()?.clone()?.downcast().ok()
    }
}

/// The stored resources behind a [`ResourceSet`]. `kind` is a name such as `Unit`.
pub trait ResourceSource: std::fmt::Debug + Send + Sync {
    /// Looks up the stored resource with this kind and id; `None` if the resource is missing or corrupt.
    fn get(&self, kind: &str, id: &str) -> Option<&Decoded>;

    /// The resources of a kind, ordered by id: all, or those with one of the [`Kind::lookup_keys`].
    fn list(&self, kind: &str, lookup_key: Option<&str>) -> Vec<&Decoded>;
}

/// The resources against which a write is validated: either resources that were inserted into the set, or a view of a
/// server's cache.
#[derive(Debug, Clone, Default)]
pub struct ResourceSet {
    inserted: BTreeMap<String, BTreeMap<String, Decoded>>,
    source: Option<Arc<dyn ResourceSource>>,
}

impl ResourceSet {
    /// Creates a read-only set that looks resources up in `source` on demand, instead of copying them. Inserting into
    /// such a set panics.
    pub fn view(source: Arc<dyn ResourceSource>) -> Self {
        Self {
            inserted: BTreeMap::new(),
            source: Some(source),
        }
    }

    /// Adds a resource to the set, and replaces any resource with the same kind and id. Panics if the set is a
    /// read-only view.
    pub fn insert(&mut self, document: Document) {
        assert!(self.source.is_none(), "a view is read-only");
        self.inserted
            .entry(document.kind.to_string())
            .or_default()
            .insert(document.id().to_owned(), Decoded::new(document));
    }

    /// Removes a resource that was added with [`Self::insert`], and returns its document; `None` if there is no such
    /// resource.
    pub fn remove(&mut self, kind: &str, id: &str) -> Option<Document> {
        Some(self.inserted.get_mut(kind)?.remove(id)?.document)
    }

    /// The resources of a kind that may have `lookup_key`. The result can include other resources of that kind, so the
    /// caller must filter it.
    fn candidates(&self, kind: &str, lookup_key: Option<&str>) -> Vec<&Decoded> {
        match &self.source {
            Some(source) => source.list(kind, lookup_key),
            None => self
                .inserted
                .get(kind)
                .into_iter()
                .flat_map(BTreeMap::values)
                .collect(),
        }
    }

    /// Looks up a resource by its kind, such as `Unit`, and its id, and returns the untyped document.
    pub fn document(&self, kind: &str, id: &str) -> Option<&Document> {
        let resource = match &self.source {
            Some(source) => source.get(kind, id),
            None => self.inserted.get(kind)?.get(id),
        };
        resource.map(Decoded::document)
    }

    /// The resources of a kind, ordered by id.
    pub fn documents<'a>(&'a self, kind: &str) -> impl Iterator<Item = &'a Document> + use<'a> {
        self.candidates(kind, None)
            .into_iter()
            .map(Decoded::document)
    }

    /// Looks up the resource of kind `K` with this id, and returns a decoded copy; `None` if the resource is missing or
    /// corrupt.
    pub fn get<K: Kind>(&self, id: &str) -> Option<Object<K>> {
        self.document(K::KIND, id)?.typed().ok()
    }

    /// The resources of kind `K` in all scopes, except corrupt ones. If a server calls this method while it validates a
    /// write, any concurrent write of that kind makes the server repeat the admission.
    pub fn list<K: Kind>(&self) -> Vec<&Object<K>> {
        let candidates = self.candidates(K::KIND, None).into_iter();
        candidates.filter_map(Decoded::object::<K>).collect()
    }

    /// The resources of kind `K` that have `key` among their [`Kind::lookup_keys`].
    pub fn find<K: Kind>(&self, key: &str) -> Vec<&Object<K>> {
        self.candidates(K::KIND, Some(key))
            .into_iter()
            .filter_map(Decoded::object::<K>)
            .filter(|resource| K::lookup_keys(resource).iter().any(|own| own == key))
            .collect()
    }
}

impl FromIterator<Document> for ResourceSet {
    fn from_iter<I: IntoIterator<Item = Document>>(documents: I) -> Self {
        let mut set = Self::default();
        for document in documents {
            set.insert(document);
        }
        set
    }
}

/// A self-contained JSON Schema (draft 2020-12) for `name`, which is one of the schemas that `collect` appends.
pub fn json_schema(name: &str, collect: fn(&mut Schemas)) -> serde_json::Value {
    let mut schemas = Schemas::new();
    collect(&mut schemas);

    let mut schemas = BTreeMap::from_iter(schemas);
    let mut root = json!(schemas.remove(name));
    root["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    root["$defs"] = json!(schemas);

    let text = root
        .to_string()
        .replace("#/components/schemas/", "#/$defs/");
    serde_json::from_str(&text).expect("replacing text within strings keeps the JSON valid")
}
