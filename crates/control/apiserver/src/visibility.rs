//! Restricts lists, watches and other collections to the scopes of a tenant's user.

use std::collections::BTreeMap;

use dujiang_api::operation::OperationSpec;
use dujiang_api::status::Status;
use dujiang_api::{Document, Kind, Registry, tenancy};

/// The part of a collection that a caller may read; a request extension of filtered routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Visibility {
    /// Everything.
    All,
    /// Only what lies within these tenants, projects or environments.
    Scopes(Vec<String>),
}

impl Visibility {
    /// Whether the resource with this hierarchical name is visible.
    pub fn includes(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Scopes(scopes) => scopes.iter().any(|scope| tenancy::is_within(name, scope)),
        }
    }

    /// Whether a store key or request path names a visible resource. Every filter ends here: what no tenant owns is
    /// visible only with [`Self::All`].
    pub(crate) fn includes_key(&self, kinds: &Registry, key: &str) -> bool {
        *self == Self::All || owned_name(kinds, key).is_some_and(|name| self.includes(name))
    }

    /// Whether a resource is visible. An operation is visible if its target is.
    pub(crate) fn includes_document(&self, kinds: &Registry, document: &Document) -> bool {
        if *self == Self::All {
            return true;
        }
        if document.kind == OperationSpec::KIND {
            let target = |field: &str| document.spec["target"][field].as_str().unwrap_or_default();
            return self.includes_key(kinds, &format!("{}/{}", target("kind"), target("name")));
        }

        kinds
            .find(&document.kind)
            .is_some_and(|kind| self.includes_key(kinds, &kind.key(document.name())))
    }

    /// The visible part of the platform's status. Every field is named, so that a new one is not disclosed by default.
    pub(crate) fn filter_status(&self, kinds: &Registry, mut status: Status) -> Status {
        if *self == Self::All {
            return status;
        }

        status
            .unreadable
            .retain(|key, _| self.includes_key(kinds, key));
        status.operations.retain(|operation| {
            let target = &operation.spec.target;
            self.includes_key(kinds, &format!("{}/{}", target.kind, target.name))
        });

        Status {
            at: status.at,
            leader: status.leader,
            revision: status.revision,
            routing: status.routing,
            operations: status.operations,
            unreadable: status.unreadable,
            units: BTreeMap::new(),
            hosts: BTreeMap::new(),
            agents: BTreeMap::new(),
            gateways: BTreeMap::new(),
            drained: BTreeMap::new(),
            store: None,
            restored: None,
        }
    }
}

/// The name in a store key or request path, if the kind belongs to tenants.
pub(crate) fn owned_name<'a>(kinds: &Registry, key: &'a str) -> Option<&'a str> {
    let mut segments = key.split('/');
    kinds
        .get(segments.next()?)
        .filter(|kind| kind.access.is_tenant_owned())
        .and(segments.next())
}
