//! The registry of type-erased kinds, and the pure admission steps that the API server and the CLI share.

use std::collections::BTreeMap;

use dujiang_types::error::{Code, Problem};
use dujiang_types::ids::{NAME_LEN_MAX, check_name};
use dujiang_types::scope::{Scope, ScopeLevel, name_of};
use dujiang_types::validation::{FieldError, FieldErrors, decode, join, suggestion};
use dujiang_types::{ObjectMeta, OwnerReference};
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::resource::access_class::AccessClass;
use crate::resource::diff;
use crate::resource::diff::Diff;
use crate::resource::discovery::{Column, Discovery, KindInfo};
use crate::resource::kind::{
    AuthzAttributes, Harmless, Kind, Object, Reference, ResourceSet, Schemas, collect_schemas,
};
use crate::resource::unknown_fields::{KnownPart, known_part};
use crate::resource::{API_VERSION, Document, Resource};

/// Maximum number of labels, of owners and of finalizers.
const METADATA_ITEMS_MAX: usize = 64;
/// Maximum length in bytes of a label key, label value or finalizer.
const METADATA_LEN_MAX: usize = 256;

/// A resource document as a client submits it, before defaults and validation. Any status in the document is ignored.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Input {
    #[serde(rename = "apiVersion")]
    api_version: Option<String>,
    kind: Option<String>,
    #[serde(default)]
    metadata: ObjectMeta,
    spec: Value,
    #[serde(default, rename = "status")]
    _status: IgnoredAny,
}

/// A resource [`Kind`] without its Rust type: the kind's constants and functions, applied to untyped [`Document`]s. The
/// API server and the CLI use it to handle all kinds with code that is compiled only once.
#[derive(Debug, Clone)]
pub struct DynKind {
    /// The kind's names, scope level and table columns, as the discovery document lists them.
    pub info: KindInfo,
    /// The kind's access class, which authorization uses to decide who may act on resources of this kind; see
    /// [`Kind::ACCESS`].
    pub access: AccessClass,
    /// The plurals of the kinds that validation reads, or that references and owners name; see [`Kind::RELATED`].
    pub related: &'static [&'static str],
    /// Whether deleting a resource also deletes its parts; see [`Kind::CASCADES`].
    pub cascades: bool,
    /// The plurals of the kinds that own resources of this kind as parts; see [`Kind::PART_OF`].
    pub part_of: &'static [&'static str],
    /// Whether a resource remains when its scope is deleted; see [`Kind::OUTLIVES_SCOPE`].
    pub outlives_scope: bool,
    /// The spec fields that only the holder of an operator certificate can change; see [`Kind::PRIVILEGED_FIELDS`].
    pub privileged_fields: &'static [&'static str],
    /// The changes that need no approval; see [`Kind::HARMLESS`].
    pub harmless: &'static [Harmless],
    /// The paths of the fields that are stored encrypted; see [`Kind::SECRET_FIELDS`].
    pub secret_fields: &'static [&'static str],
    /// Appends the kind's OpenAPI schemas.
    pub schemas: fn(&mut Schemas),
    /// Returns a resource's attributes for authorization; see [`Kind::attributes`]. A corrupt resource gets the
    /// attributes of a global object.
    pub attributes: fn(&Document) -> AuthzAttributes,
    /// Returns the keys by which a resource can be found; see [`Kind::lookup_keys`]. A corrupt resource has no keys.
    pub lookup_keys: fn(&Document) -> Vec<String>,
    /// Reduces a stored resource to the fields that this build of Dujiang knows, so that a rewrite can identify and
    /// keep the fields of a newer version.
    pub known_part: KnownPart,
    /// Fails if the spec or the status of a stored resource cannot be decoded.
    pub check_readable: fn(&Document) -> serde_json::Result<()>,
    create: fn(&Value, &Scope, Timestamp) -> Result<Document, FieldError>,
    validate:
        fn(&Document, Option<&Document>, &ResourceSet, &mut FieldErrors) -> serde_json::Result<()>,
    references: fn(&Document) -> Vec<Reference>,
    /// Fails with the reason if a resource must not be deleted; see [`Kind::check_deletion`].
    pub check_deletion: fn(&Document) -> Result<(), Problem>,
}

impl DynKind {
    fn of<K: Kind>() -> Self {
        let column = |&(name, pointer): &(&str, &str)| Column {
            name: name.into(),
            pointer: pointer.into(),
        };
        Self {
            info: KindInfo {
                kind: K::KIND.to_owned(),
                plural: K::PLURAL.to_owned(),
                short_names: K::SHORT_NAMES.iter().map(ToString::to_string).collect(),
                description: json!(K::schema())["description"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                level: K::LEVEL,
                writable: K::WRITABLE,
                holds_data: K::HOLDS_DATA,
                columns: K::COLUMNS.iter().map(column).collect(),
            },
            access: K::ACCESS,
            related: K::RELATED,
            cascades: K::CASCADES,
            part_of: K::PART_OF,
            outlives_scope: K::OUTLIVES_SCOPE,
            privileged_fields: K::PRIVILEGED_FIELDS,
            harmless: K::HARMLESS,
            secret_fields: K::SECRET_FIELDS,
            schemas: collect_schemas::<Object<K>>,
            attributes: |document| {
                document
                    .typed()
                    .map_or_default(|resource| K::attributes(&resource))
            },
            lookup_keys: |document| {
                document
                    .typed()
                    .map_or_default(|resource| K::lookup_keys(&resource))
            },
            known_part: known_part::<Object<K>>,
            check_readable: |document| document.typed::<K>().map(drop),
            create: |spec, scope, now| {
                let mut spec: K = decode("spec", spec)?;
                spec.set_defaults();
                spec.qualify(scope)?;
                let status = spec.initial_status(now);
                Ok(Resource::new("", spec, status).to_document())
            },
            validate: |new, old, others, errors| {
                K::validate(
                    &new.typed()?,
                    old.map(Document::typed).transpose()?.as_ref(),
                    others,
                    errors,
                );
                Ok(())
            },
            references: |document| {
                document
                    .typed()
                    .map_or_default(|resource| K::references(&resource))
            },
            check_deletion: |document| match document.typed() {
                Ok(resource) => K::check_deletion(&resource),
                Err(_) if K::DELETABLE_IF_CORRUPT => Ok(()),
                Err(error) => Err(Problem::new(
                    Code::Rejected,
                    format!(
                        "{} is corrupt and may still be in use: {error}",
                        document.name()
                    ),
                )),
            },
        }
    }

    /// The store key of a resource.
    pub fn key(&self, id: &str) -> String {
        format!("{}/{id}", self.info.plural)
    }

    /// The scope that a resource of this kind gets if the client names no scope.
    pub fn default_scope(&self) -> Scope {
        Scope::built_in().truncate(self.info.level)
    }

    /// The scope that a client's document names. Returns the default scope if the document's scope is missing or
    /// invalid; [`Self::decode`] reports an invalid scope.
    pub fn scope_of(&self, input: &Value) -> Scope {
        Scope::deserialize(&input["metadata"]["scope"])
            .ok()
            .filter(|scope| !scope.is_platform())
            .unwrap_or_else(|| self.default_scope())
    }

    /// Fails unless resources of this kind can exist in `scope`. `field` is the name of the field that the error refers
    /// to.
    pub fn check_level(&self, field: &str, scope: &Scope) -> Result<(), FieldError> {
        let KindInfo { level, plural, .. } = &self.info;
        if *level == ScopeLevel::Any || *level == scope.level() {
            return Ok(());
        }

        Err(FieldError::new(
            field,
            format!("must be {} for {plural}, but is {scope}", level.pattern()),
        ))
    }

    /// Determines the scope of the resource `id`: the scope that its document has `requested`, or else the stored or
    /// the default scope. Fails if that scope does not fit the kind or the id, or differs from the stored scope.
    fn decode_scope(
        &self,
        id: &str,
        requested: Scope,
        old: Option<&Document>,
    ) -> Result<Scope, FieldError> {
        let field = "metadata.scope";
        let stored = old
            .map(Document::scope)
            .filter(|scope| !scope.is_platform());
        let is_omitted = requested.is_platform();
        let scope = if is_omitted {
            stored.cloned().unwrap_or_else(|| self.default_scope())
        } else {
            requested
        };
        self.check_level(field, &scope)?;

        if !scope.has_id(id) {
            return Err(if is_omitted {
                FieldError::new("metadata.name", "must not contain `--`")
            } else {
                FieldError::new(
                    field,
                    format!("differs from the scope of the request; send it with ?scope={scope}"),
                )
            });
        }

        if stored.is_some_and(|stored| *stored != scope) {
            return Err(FieldError::new(field, "cannot change"));
        }

        Ok(scope)
    }

    /// Builds an empty document with this id, which stands in for a resource that cannot be decoded.
    pub fn placeholder(&self, id: &str) -> Document {
        let metadata = ObjectMeta {
            name: name_of(id).to_owned(),
            id: id.to_owned(),
            ..ObjectMeta::default()
        };
        Document {
            kind: self.info.kind.clone().into(),
            metadata,
            ..Document::default()
        }
    }

    /// Decodes a client's document and applies defaults. The status, the server's metadata, and omitted labels,
    /// owners and finalizers come from `old`.
    pub fn decode(
        &self,
        id: &str,
        input: &Value,
        old: Option<&Document>,
        now: Timestamp,
    ) -> Result<Document, FieldError> {
        let name = name_of(id);
        check_name(name).map_err(|error| FieldError::new("metadata.name", error.to_string()))?;
        if id.len() > NAME_LEN_MAX {
            let length_max = NAME_LEN_MAX.saturating_sub(id.len() - name.len());
            return Err(FieldError::new(
                "metadata.name",
                format!("must have at most {length_max} characters"),
            ));
        }

        let Input {
            api_version,
            kind,
            metadata,
            spec,
            ..
        } = decode("", input)?;

        if name_of(&metadata.name) != metadata.name {
            return Err(FieldError::new("metadata.name", "must not contain `--`"));
        }

        for (field, actual, expected) in [
            ("apiVersion", api_version, API_VERSION),
            ("kind", kind, self.info.kind.as_str()),
            (
                "metadata.name",
                Some(metadata.name).filter(|name| !name.is_empty()),
                name,
            ),
        ] {
            if let Some(actual) = actual.filter(|actual| actual != expected) {
                return Err(FieldError::new(
                    field,
                    format!("expected {expected:?}, found {actual:?}"),
                ));
            }
        }

        let scope = self.decode_scope(id, metadata.scope, old)?;
        let mut new = (self.create)(&spec, &scope, now)?;
        if let Some(old) = old {
            new.metadata = old.metadata.clone();
            new.status = old.status.clone();
            new.metadata.generation += u64::from(new.spec != old.spec);
        } else {
            name.clone_into(&mut new.metadata.name);
            new.metadata.created_at = Some(now);
            new = new.in_scope(&scope);
        }

        let is_set = |field| input["metadata"].get(field).is_some();
        if is_set("labels") {
            new.metadata.labels = metadata.labels;
        }
        if is_set("owners") {
            new.metadata.owners = metadata.owners;
        }
        if is_set("finalizers") {
            new.metadata.finalizers = metadata.finalizers;
        }

        Ok(new)
    }

    /// The changed fields if `new` replaces `old`, with secrets redacted. `None` stands for a resource that does not
    /// exist.
    pub fn diff(&self, old: Option<&Document>, new: Option<&Document>) -> Diff {
        diff::between(&json!(old), &json!(new), self.secret_fields)
    }

    /// Whether replacing `old` by `new` is exempt from four-eyes approval, because it changes nothing, or only what the
    /// kind declares harmless. `None` as `old` means a creation, and as `new` a deletion.
    pub fn is_harmless(&self, old: Option<&Document>, new: Option<&Document>) -> bool {
        let is_declared = |path: &String| {
            self.harmless.iter().any(|harmless| matches!(harmless, Harmless::Field(field) if diff::is_within(path, field)))
        };

        match (old, new) {
            (None, _) => self.harmless.contains(&Harmless::Creation),
            (_, None) => self.harmless.contains(&Harmless::Deletion),
            _ => self.diff(old, new).keys().all(is_declared),
        }
    }

    /// A self-contained JSON Schema (draft 2020-12) of the documents that clients write.
    pub fn json_schema(&self) -> Value {
        let mut root = crate::resource::kind::json_schema(&self.info.kind, self.schemas);
        root["required"] = json!(["apiVersion", "kind", "metadata", "spec"]);
        root["additionalProperties"] = json!(false);
        root
    }
}

/// The registered resource kinds. Each kind comes after the kinds to which it refers.
#[derive(Debug, Clone, Default)]
pub struct Registry(Vec<DynKind>);

impl Registry {
    /// Adds a kind. Panics if one of its names is taken.
    pub fn register<K: Kind>(&mut self) {
        for name in [K::KIND, K::PLURAL].iter().chain(K::SHORT_NAMES) {
            assert!(
                self.find(name).is_none(),
                "the kind name {name} is registered twice"
            );
        }
        self.0.push(DynKind::of::<K>());
    }

    /// The kinds in registration order.
    pub fn iter(&self) -> impl Iterator<Item = &DynKind> + Clone {
        self.0.iter()
    }

    /// Finds the registered resource kind whose plural name is exactly `plural`, such as `units`.
    pub fn get(&self, plural: &str) -> Option<&DynKind> {
        self.iter().find(|kind| kind.info.plural == plural)
    }

    /// The kind with this name, plural or short name, ignoring case.
    pub fn find(&self, word: &str) -> Option<&DynKind> {
        self.iter().find(|kind| kind.info.is_named(word))
    }

    /// Builds the discovery document that lists all registered kinds for clients. The caller's permissions are left
    /// empty.
    pub fn discovery(&self) -> Discovery {
        Discovery {
            kinds: self.iter().map(|kind| kind.info.clone()).collect(),
            allowed_actions: BTreeMap::new(),
        }
    }

    /// The store keys of the resources that `document` refers to or is owned by.
    pub fn dependencies(&self, kind: &DynKind, document: &Document) -> Vec<String> {
        let key = |kind: &str, id: &str| Some(self.find(kind)?.key(id));
        let references = (kind.references)(document);
        let owners = &document.metadata.owners;

        references
            .iter()
            .filter_map(|reference| key(reference.kind, &reference.name))
            .chain(
                owners
                    .iter()
                    .filter_map(|owner| key(&owner.kind, &self.owner_id(document.scope(), owner))),
            )
            .collect()
    }

    /// Validates the metadata, references and spec of `new`. `others` must not contain `old`.
    pub fn validate(
        &self,
        kind: &DynKind,
        new: &Document,
        old: Option<&Document>,
        others: &ResourceSet,
    ) -> Result<(), Vec<FieldError>> {
        let mut errors = FieldErrors::default();
        self.validate_metadata(kind, &new.metadata, others, &mut errors);
        for Reference { field, kind, name } in (kind.references)(new) {
            if others.document(kind, &name).is_none() {
                let name = name_of(&name);
                let candidates = others
                    .documents(kind)
                    .filter(|other| other.inner_scope().contains(new.scope()));
                let hint = suggestion(name, candidates.map(Document::name));
                errors.add(field, format!("{kind} {name} does not exist{hint}"));
            }
        }

        if let Err(error) = (kind.validate)(new, old, others, &mut errors) {
            errors.add("", format!("the stored resource is corrupt: {error}"));
        }

        if errors.0.is_empty() {
            Ok(())
        } else {
            Err(errors.0)
        }
    }

    fn validate_metadata(
        &self,
        kind: &DynKind,
        metadata: &ObjectMeta,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let ObjectMeta {
            labels,
            owners,
            finalizers,
            ..
        } = metadata;
        errors.length("metadata.labels", labels.len(), 0..=METADATA_ITEMS_MAX);
        errors.length("metadata.owners", owners.len(), 0..=METADATA_ITEMS_MAX);
        errors.length(
            "metadata.finalizers",
            finalizers.len(),
            0..=METADATA_ITEMS_MAX,
        );

        let is_short = |text: &String| text.len() <= METADATA_LEN_MAX;
        let too_long = format!("an entry exceeds {METADATA_LEN_MAX} bytes");
        errors.require(
            labels.keys().chain(labels.values()).all(is_short),
            "metadata.labels",
            &too_long,
        );
        errors.require(
            finalizers.iter().all(is_short),
            "metadata.finalizers",
            &too_long,
        );

        for (index, owner) in owners.iter().enumerate().take(METADATA_ITEMS_MAX) {
            let field = format!("metadata.owners[{index}]");
            if self
                .find(&owner.kind)
                .is_none_or(|other| !kind.related.contains(&other.info.plural.as_str()))
            {
                errors.add(
                    &field,
                    format!("kind {} cannot own {}", owner.kind, kind.info.plural),
                );
            } else if others
                .document(&owner.kind, &self.owner_id(&metadata.scope, owner))
                .filter(|other| other.inner_scope().contains(&metadata.scope))
                // A tenant must not keep the platform's resources from being deleted.
                .filter(|other| metadata.scope.is_built_in() || !other.inner_scope().is_platform())
                .is_none_or(|other| other.metadata.uid != owner.uid)
            {
                errors.add(
                    &field,
                    format!(
                        "{} {} with UID {} does not exist",
                        owner.kind, owner.name, owner.uid
                    ),
                );
            }
        }
    }

    /// Resolves an owner reference of a resource in `scope` to the owner's id. The owner's name is looked up in the
    /// enclosing scope at the level of the owner's kind.
    pub fn owner_id(&self, scope: &Scope, owner: &OwnerReference) -> String {
        let level = self.find(&owner.kind).map(|kind| kind.info.level);
        scope
            .truncate(level.unwrap_or_default())
            .qualify(&owner.name)
    }

    /// Offline admission: decodes a document, validates it against `set` and inserts it. An invalid document is
    /// inserted too, so that references to it cause no further errors.
    pub fn apply(
        &self,
        set: &mut ResourceSet,
        input: &Value,
        now: Timestamp,
    ) -> Result<Document, Vec<FieldError>> {
        let word = input["kind"].as_str().unwrap_or_default();
        let Some(kind) = self.find(word).filter(|kind| kind.info.writable) else {
            let writable = join(
                self.iter()
                    .filter(|kind| kind.info.writable)
                    .map(|kind| &kind.info.kind),
            );
            return Err(vec![FieldError::new(
                "kind",
                format!("{word:?} cannot be applied; use one of {writable}"),
            )]);
        };

        let name = input["metadata"]["name"].as_str().unwrap_or_default();
        let id = kind.scope_of(input).id_of(name);
        let old = set.remove(&kind.info.kind, &id);
        match kind.decode(&id, input, old.as_ref(), now) {
            Ok(new) => {
                let result = self.validate(kind, &new, old.as_ref(), set);
                set.insert(new.clone());
                result.map(|()| new)
            }
            Err(error) => {
                set.insert(old.unwrap_or_else(|| kind.placeholder(&id)));
                Err(vec![error])
            }
        }
    }
}
