//! Finds what is deleted with a resource, what prevents its deletion, and for how long it is retained.

use std::collections::BTreeSet;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{OperationSpec, OperationState};
use dujiang_api::{Document, DynKind, Kind as _, Registry};
use dujiang_types::Scope;
use jiff::{SignedDuration, Timestamp};

use crate::Cluster;
use crate::cache::Reader;

/// For how many hours a deleted resource can be undeleted if it lies outside any zone: one week.
const DEFAULT_RETENTION_HOURS: u32 = 168;
/// The kinds that are left out when a user is shown what a deletion removes. They only describe a unit's data, and
/// naming them would mislead, because backups outlive a purge.
const UNLISTED_KINDS: [&str; 2] = ["backups", "databases"];

/// The resources that depend on a resource that is to be deleted.
#[derive(Debug, Default)]
pub struct Impact<'a> {
    /// The resources that are deleted together with the target, each listed after its owner.
    pub parts: Vec<&'a Document>,
    /// The resources that still use the target or one of its parts, and so prevent the deletion.
    pub blockers: Vec<&'a Document>,
    /// The dependent resources that are already deleted. They need the target until they are purged, because they can
    /// still be restored.
    pub retained: Vec<&'a Document>,
}

/// Finds which resources refer to or own one another, to determine the effect of a deletion. It reads one cache
/// snapshot, and its queries are recorded in the current transaction.
pub struct DependencyGraph<'a> {
    kinds: &'a Registry,
    /// The reader of the cached resources in which dependencies are looked up. Its queries are recorded in the current
    /// transaction.
    pub resources: Reader,
}

/// Returns the scope that a tenant, project or environment defines, and that ends with its deletion. Returns `None` for
/// other resources, and for a built-in scope, which exists without its resource.
pub fn defined_scope(document: &Document) -> Option<Scope> {
    Some(document.inner_scope()).filter(|inner| inner != document.scope() && !inner.is_built_in())
}

/// Whether the resource is an application with members. Their volumes are not parts, but are erased with the
/// application.
pub fn has_member_volumes(document: &Document) -> bool {
    document.kind == ApplicationSpec::KIND && !document.spec["members"].is_null()
}

impl<'a> DependencyGraph<'a> {
    /// Creates a dependency graph over the cache's latest snapshot of all resources.
    pub fn new(cluster: &'a Cluster) -> Self {
        Self {
            kinds: &cluster.kinds,
            resources: cluster.cache.reader(),
        }
    }

    fn kind(&self, document: &Document) -> Option<&DynKind> {
        self.kinds.find(&document.kind)
    }

    fn plural(&self, document: &Document) -> &str {
        self.kind(document).map_or("", |kind| &kind.info.plural)
    }

    /// The store key of a resource.
    pub fn key(&self, document: &Document) -> String {
        format!("{}/{}", self.plural(document), document.id())
    }

    /// The resource with a store key, unless it is missing or corrupt.
    pub fn get(&self, key: &str) -> Option<&Document> {
        self.resources.record(key)?.document()
    }

    /// Whether deleting this resource also deletes its parts. See [`dujiang_api::Kind::CASCADES`].
    pub fn cascades(&self, document: &Document) -> bool {
        self.kind(document).is_some_and(|kind| kind.cascades)
    }

    /// The resources that `document` refers to or lies within.
    pub(super) fn dependencies(&self, document: &Document) -> Vec<&Document> {
        let references = self
            .kind(document)
            .map(|kind| self.kinds.dependencies(kind, document));

        references
            .into_iter()
            .flatten()
            .chain(document.scope().key())
            .filter_map(|key| self.get(&key))
            .collect()
    }

    /// Whether `dependent` is deleted with `owner`, on which it depends. A deletion never reaches another scope.
    fn is_part(&self, dependent: &Document, owner: &Document) -> bool {
        *dependent.scope() == owner.inner_scope()
            && self
                .kind(dependent)
                .is_some_and(|kind| kind.part_of.contains(&self.plural(owner)))
    }

    fn owners(&self, document: &Document) -> Vec<&Document> {
        let mut owners = self.dependencies(document);
        owners.retain(|owner| self.is_part(document, owner));
        owners
    }

    /// Whether the garbage collector will purge this resource, either directly or as a part of a deleted owner.
    pub(super) fn is_deleted(&self, document: &Document) -> bool {
        if self.cascades(document) && document.metadata.deleted_at.is_some() {
            return true;
        }

        self.owners(document)
            .iter()
            .any(|owner| self.is_deleted(owner))
    }

    /// Returns the resources that refer to `target`. If `target` defines a scope, also returns the resources directly
    /// within that scope, except parts of another resource.
    fn dependents(&self, target: &Document) -> Vec<&Document> {
        let mut dependents: Vec<_> = self.resources.dependents(&self.key(target)).collect();

        if let Some(scope) = defined_scope(target) {
            for kind in self.kinds.iter().filter(|kind| !kind.outlives_scope) {
                let contents = self.resources.documents_in(&kind.info.plural, &scope);
                dependents.extend(contents.filter(|content| *content.scope() == scope));
            }
            dependents.retain(|dependent| {
                let outlives = self.kind(dependent).is_some_and(|kind| kind.outlives_scope);
                let has_other_owner = self
                    .owners(dependent)
                    .iter()
                    .any(|owner| self.key(owner) != self.key(target));
                !outlives && !has_other_owner
            });
        }

        dependents
    }

    /// Returns the unfinished operations that act on a resource in `keys`, and the applications that run a release in
    /// `keys`. Neither use is a declared reference.
    fn users(&self, target: &Document, keys: &BTreeSet<String>) -> Vec<&Document> {
        let targets = keys.clone();
        let operations = self.resources.unfinished(move |operation| {
            let target = &operation.spec.target;
            operation.status.state != OperationState::Awaiting
                && targets.contains(&format!("{}/{}", target.kind, target.name))
        });
        let mut users: Vec<String> = operations
            .iter()
            .map(|operation| OperationSpec::key(operation.id()))
            .collect();

        let releases: Vec<&str> = keys
            .iter()
            .filter_map(|key| key.strip_prefix("releases/"))
            .collect();
        if !releases.is_empty() {
            for application in self.resources.list_in::<ApplicationSpec>(target.scope()) {
                let revisions = application.status.revisions.iter();
                let mut running = revisions
                    .filter_map(|revision| revision.template.release.as_ref())
                    .chain(&application.spec.release);
                if running.any(|release| releases.contains(&release.name.as_str())) {
                    users.push(application.key());
                }
            }
        }

        users.iter().filter_map(|key| self.get(key)).collect()
    }

    /// Finds the resources that depend on `target`, directly or through its parts, and sorts them into parts, blockers
    /// and retained resources.
    pub fn impact(&self, target: &Document) -> Impact<'_> {
        let mut impact = Impact::default();
        let mut seen = BTreeSet::from([self.key(target)]);
        let mut others = Vec::new();
        let cascades = self.cascades(target);

        let mut owners = vec![target];
        while let Some(owner) = owners.pop() {
            for dependent in self.dependents(owner) {
                if !(cascades && self.is_part(dependent, owner)) {
                    others.push(dependent);
                } else if seen.insert(self.key(dependent)) {
                    impact.parts.push(dependent);
                    owners.push(dependent);
                }
            }
        }
        if cascades {
            others.extend(self.users(target, &seen));
        }

        others.retain(|other| seen.insert(self.key(other)));
        (impact.retained, impact.blockers) = others
            .into_iter()
            .partition(|other| cascades && self.is_deleted(other));

        impact
    }

    /// Returns the names of `resources` for display to a user who may read `target`. The names of other tenants'
    /// resources are hidden.
    pub fn describe(&self, resources: &[&Document], target: &Document) -> Vec<String> {
        let scope = target.inner_scope();
        let describe = |resource: &&Document| {
            let plural = self.plural(resource);
            let other = resource.inner_scope();

            if *resource.scope() == scope || other.is_platform() {
                format!("{plural}/{}", resource.name())
            } else if scope.is_platform() || scope.tenant() == other.tenant() {
                format!("{plural}/{}", resource.path())
            } else {
                format!("{plural} of another tenant")
            }
        };

        let names: BTreeSet<String> = resources
            .iter()
            .filter(|resource| !UNLISTED_KINDS.contains(&self.plural(resource)))
            .map(describe)
            .collect();
        names.into_iter().collect()
    }

    /// For how many hours the resource can be undeleted after its deletion: the current retention period of its zone,
    /// or one week outside any zone.
    pub fn retention_hours(&self, document: &Document) -> u32 {
        let scope = document.inner_scope();
        let zone = if scope == Scope::built_in() {
            Some("internal")
        } else {
            scope
                .key()
                .and_then(|key| self.get(&key)?.spec["zone"].as_str())
        };

        zone.and_then(|zone| self.resources.document("zones", zone))
            .and_then(|zone| zone.spec["retention_hours"].as_u64()?.try_into().ok())
            .unwrap_or(DEFAULT_RETENTION_HOURS)
    }

    /// When a deleted resource's retention period ends, so that it may be purged. `None` if the resource is not
    /// deleted.
    pub fn purge_at(&self, document: &Document) -> Option<Timestamp> {
        let retention = SignedDuration::from_hours(self.retention_hours(document).into());
        document.metadata.deleted_at?.checked_add(retention).ok()
    }
}
