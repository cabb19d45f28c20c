//! Evaluates the built-in Cedar policies (`policies.cedar`) together with custom ones.
//!
//! Requests are denied by default. An evaluation error also denies: Cedar itself would skip the failing
//! policy, even a `forbid`.

mod any_scope;
mod index;
mod parser;
mod schema;
mod separation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use cedar_policy::{AuthorizationError, Decision, Effect, Policy, PolicySet, Response};
use dujiang_api::AccessClass;
use dujiang_types::DcId;

use self::index::PolicyIndex;
pub use self::parser::PolicyError;
pub use self::schema::Object;
use self::schema::RequestContext;
use crate::{Action, Grant, Role};

/// The platform's built-in Cedar authorization policies, parsed from `policies.cedar`. Each policy is named by its
/// `@id` annotation.
static BUILT_IN: LazyLock<PolicySet> = LazyLock::new(|| {
    parser::parse(include_str!("policies.cedar"), |_, id| id.to_owned())
        .expect("built-in policies are valid")
});

/// Policies that remain in effect when the custom policies are invalid.
const FAIL_CLOSED_POLICIES: [&str; 2] = ["no-role", "self-service"];

/// The size of the stack on which Cedar policies are parsed and evaluated. Each level of nested conditions takes up to
/// 100 KB in a debug build, and an overflow aborts the process.
const STACK_BYTES: usize = 16 * 1024 * 1024;

/// The maximum number of users whose allowed actions are cached.
const USERS_MAX: usize = 1_024;

/// A cache of the results of [`Policies::allowed_actions`], keyed by user name and grants. Every read of a session
/// needs such a result.
type AllowedActions = BTreeMap<(String, BTreeSet<Grant>), Vec<Action>>;

/// Why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// No policy permits the request.
    #[error("{action} is not permitted for {roles}")]
    NotPermitted {
        /// The action that no policy permits.
        action: Action,
        /// The role grants of the denied user, separated by commas.
        roles: String,
    },
    /// A `forbid` policy applies to the request.
    #[error("{action} is forbidden by policy {policy}")]
    Forbidden {
        /// The action that the policy forbids.
        action: Action,
        /// The policy's `@id`, preceded by its position if it is a custom policy.
        policy: String,
    },
    /// The request is denied because a policy failed to evaluate, or because the custom policies could not be loaded.
    #[error("{action} is denied: {reason}")]
    Indeterminate {
        /// The action for which no decision could be made.
        action: Action,
        /// The error that occurred when a policy was parsed or evaluated.
        reason: String,
    },
}

impl Denial {
    fn not_permitted(grants: &BTreeSet<Grant>, action: Action) -> Self {
        let roles: Vec<String> = grants.iter().map(Grant::to_string).collect();
        Self::NotPermitted {
            action,
            roles: roles.join(", "),
        }
    }
}

/// The validated Cedar policies, built-in and custom, that authorize requests to the control API.
#[derive(Debug, Clone)]
pub struct Policies {
    /// The policies as written, which decide requests whose target is known.
    exact: PolicyIndex,
    /// The policies rewritten for a target of which only kind and access class are known.
    any_scope: PolicyIndex,
    allowed: Arc<Mutex<AllowedActions>>,
    /// Why the custom policies could not be loaded; `None` if they were loaded. Every denial reports this reason.
    load_error: Option<String>,
}

impl Policies {
    /// Creates the authorization policies of a platform that has no custom policies.
    pub fn built_in() -> Self {
        Self::with_custom("").expect("built-in policies are valid")
    }

    /// Parses and validates the Cedar source `custom`, and combines its policies with the built-in policies. Fails if
    /// the source is invalid.
    pub fn with_custom(custom: &str) -> Result<Self, PolicyError> {
        Self::compile(custom, false)
    }

    /// Like [`Self::with_custom`]. If `separates_duties`, also enforces the [separation of duties](crate::duty), and
    /// fails if `custom` contains a `permit`.
    pub fn compile(custom: &str, separates_duties: bool) -> Result<Self, PolicyError> {
        with_large_stack(|| {
            let named = |position, id: &str| {
                if id.is_empty() {
                    format!("{position}")
                } else {
                    format!("{position} ({id})")
                }
            };
            let mut added = parser::parse(custom, named)?;
            if separates_duties {
                added = separation::apply(&added)?;
            }

            let mut all = BUILT_IN.clone();
            all.merge(&added, false)
                .map_err(|error| PolicyError::without_position(&error))?;
            Self::new(all)
        })
    }

    /// Fallback for invalid custom policies: permits only self-service, and names `reason` in each denial.
    pub fn fail_closed(reason: String) -> Self {
        let remains = |policy: &&Policy| {
            policy
                .annotation("id")
                .is_some_and(|id| FAIL_CLOSED_POLICIES.contains(&id))
        };
        let remaining = PolicySet::from_policies(BUILT_IN.policies().filter(remains).cloned());
        let remaining = Self::new(remaining.expect("policy IDs are unique"))
            .expect("built-in policies are valid");

        Self {
            load_error: Some(reason),
            ..remaining
        }
    }

    fn new(exact: PolicySet) -> Result<Self, PolicyError> {
        Ok(Self {
            any_scope: PolicyIndex::new(any_scope::rewrite(&exact)?),
            exact: PolicyIndex::new(exact),
            allowed: Arc::default(),
            load_error: None,
        })
    }

    /// Decides whether `user`, who holds `grants`, may perform `action` on `object`. The error says why the request is
    /// denied; a policy that fails to evaluate also denies.
    pub fn authorize(
        &self,
        user: &str,
        grants: &BTreeSet<Grant>,
        action: Action,
        object: &Object,
    ) -> Result<(), Denial> {
        let indeterminate = |reason| Denial::Indeterminate { action, reason };
        let user = schema::user(user, &effective_roles(grants, object), grants);
        let context = schema::object(object).and_then(|object| RequestContext::new(user, object));
        let response = context.and_then(|context| {
            with_large_stack(|| context.evaluate(self.exact.of(action), action))
        });
        let response = response.map_err(|error| indeterminate(error.to_string()))?;

        match response.diagnostics().errors().next() {
            Some(error) => Err(indeterminate(error.to_string())),
            None => self.to_result(&response, grants, action),
        }
    }

    /// Succeeds if the action may be permitted on some object of the kind. For requests that name their
    /// target in the body; the handler must still call [`Self::authorize`].
    pub fn authorize_any_scope(
        &self,
        user: &str,
        grants: &BTreeSet<Grant>,
        action: Action,
        kind: &str,
        class: AccessClass,
    ) -> Result<(), Denial> {
        let contexts = any_scope_contexts(user, grants, Some((kind, class))).map_err(|error| {
            Denial::Indeterminate {
                action,
                reason: error.to_string(),
            }
        })?;
        with_large_stack(|| self.authorize_any(&contexts, grants, action))
    }

    /// The actions that the user may be permitted on at least one object. Clients hide the controls for all other
    /// actions.
    pub fn allowed_actions(&self, user: &str, grants: &BTreeSet<Grant>) -> Vec<Action> {
        let known = || self.allowed.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (user.to_owned(), grants.clone());
        if let Some(actions) = known().get(&key) {
            return actions.clone();
        }

        let contexts = any_scope_contexts(user, grants, None).unwrap_or_default();
        let is_allowed = |action: &Action| self.authorize_any(&contexts, grants, *action).is_ok();
        let actions: Vec<Action> =
            with_large_stack(|| Action::ALL.iter().copied().filter(is_allowed).collect());

        let mut known = known();
        if known.len() >= USERS_MAX {
            known.pop_first();
        }
        known.insert(key, actions.clone());
        actions
    }

    fn authorize_any(
        &self,
        contexts: &[RequestContext],
        grants: &BTreeSet<Grant>,
        action: Action,
    ) -> Result<(), Denial> {
        let mut denial = Denial::not_permitted(grants, action);
        for context in contexts {
            let response = context.evaluate(self.any_scope.of(action), action);
            let response = response.map_err(|error| Denial::Indeterminate {
                action,
                reason: error.to_string(),
            })?;

            // A `forbid` that applies to every object is listed as a reason.
            let depends_on_object =
                response.diagnostics().reason().next().is_none() && self.may_permit(&response);
            match self.to_result(&response, grants, action) {
                Err(reason) if !depends_on_object => denial = reason,
                _ => return Ok(()),
            }
        }

        Err(denial)
    }

    /// True if a `permit` policy failed to evaluate because it reads attributes of a target that is not known yet. The
    /// action may then be permitted on some targets.
    fn may_permit(&self, response: &Response) -> bool {
        response
            .diagnostics()
            .errors()
            .any(|AuthorizationError::PolicyEvaluationError(error)| {
                let policy = self.any_scope.all.policy(error.policy_id());
                policy.is_some_and(|policy| policy.effect() == Effect::Permit)
            })
    }

    fn to_result(
        &self,
        response: &Response,
        grants: &BTreeSet<Grant>,
        action: Action,
    ) -> Result<(), Denial> {
        if response.decision() == Decision::Allow {
            return Ok(());
        }
        if let Some(reason) = self.load_error.clone() {
            return Err(Denial::Indeterminate { action, reason });
        }

        Err(match response.diagnostics().reason().next() {
            Some(policy) => Denial::Forbidden {
                action,
                policy: policy.to_string(),
            },
            None => Denial::not_permitted(grants, action),
        })
    }
}

fn with_large_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::grow(STACK_BYTES, work)
}

/// Builds the Cedar request contexts for an unknown target: one context for each combination of the user's roles that
/// can apply to a target.
fn any_scope_contexts(
    user: &str,
    grants: &BTreeSet<Grant>,
    kind: Option<(&str, AccessClass)>,
) -> Result<Vec<RequestContext>, schema::RequestError> {
    let context = |roles| {
        RequestContext::new(
            schema::user(user, &roles, grants),
            schema::unknown_object(kind)?,
        )
    };

    role_combinations(grants).into_iter().map(context).collect()
}

/// The user's roles that apply to `object`. A role applies if it is granted for a scope that contains the object, or
/// for every data center of the object.
fn effective_roles(grants: &BTreeSet<Grant>, object: &Object) -> BTreeSet<Role> {
    let holds_in = |role: Role, dc: &DcId| {
        grants
            .iter()
            .any(|grant| grant.role == role && grant.data_center.as_ref() == Some(dc))
    };
    let applies = |grant: &&Grant| match &grant.data_center {
        Some(own) => {
            object.data_centers.contains(own)
                && object
                    .data_centers
                    .iter()
                    .all(|dc| holds_in(grant.role, dc))
        }
        None => grant.covers(&object.scope),
    };
    let mut roles: BTreeSet<Role> = grants
        .iter()
        .filter(applies)
        .map(|grant| grant.role)
        .collect();

    // All tenants share the catalog. Their users read it as members, whichever role they hold.
    let has_tenant = grants.iter().any(|grant| grant.tenant_scope().is_some());
    if has_tenant && object.class == AccessClass::Catalog {
        roles.insert(Role::Member);
    }

    roles
}

/// Returns every set of roles that could apply to an unknown target: the user's platform-wide roles, combined with each
/// subset of the roles that are limited to a scope or a data center.
fn role_combinations(grants: &BTreeSet<Grant>) -> Vec<BTreeSet<Role>> {
    let global = effective_roles(grants, &Object::default());
    let scoped = grants
        .iter()
        .filter(|grant| **grant != Grant::from(grant.role) && !global.contains(&grant.role));
    let scoped: BTreeSet<Role> = scoped.map(|grant| grant.role).collect();
    let mut sets = vec![global.clone()];

    for role in scoped {
        let with: Vec<_> = sets
            .iter()
            .map(|set| set.iter().copied().chain([role]).collect())
            .collect();
        sets.extend(with);
    }

    sets
}

#[cfg(test)]
mod tests;
