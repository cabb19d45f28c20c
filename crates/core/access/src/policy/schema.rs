//! The Cedar schema, and conversion of users and targets to Cedar entities.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::str::FromStr as _;
use std::sync::LazyLock;

use cedar_policy::{
    Authorizer, Context, Entities, Entity, EntityId, EntityTypeName, EntityUid, PolicySet, Request,
    Response, RestrictedExpression, Schema,
};
use dujiang_api::AccessClass;
use dujiang_types::{DcId, Scope};

use crate::{Action, Grant, Role};

/// Why Cedar cannot represent a request, which is then denied.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("{0}")]
    Attribute(Box<cedar_policy::EntityAttrEvaluationError>),
    #[error("{0}")]
    Entities(Box<cedar_policy::entities_errors::EntitiesError>),
    #[error("{0}")]
    Validation(Box<cedar_policy::RequestValidationError>),
}

/// Attributes of a request's target: `resource` in Cedar.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Object {
    /// Plural name of the kind, such as `applications`; empty if there is no target.
    pub kind: String,
    /// The access class of the target's resource kind, which tells the policies who may read and write resources of
    /// that kind.
    pub class: AccessClass,
    /// Resource name; empty for a collection.
    pub name: String,
    /// The data centers that the request affects. A role that is limited to data centers applies only if the user holds
    /// it in all of these.
    pub data_centers: BTreeSet<DcId>,
    /// The zone to which the target belongs.
    pub zone: Option<String>,
    /// The tenant to which the target belongs.
    pub tenant: Option<String>,
    /// The target's scope. A grant applies to the target if the grant's scope contains this scope.
    pub scope: Scope,
}

/// The types and actions that policies are validated against.
pub(super) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let (schema, _) = Schema::from_cedarschema_str(&text()).expect("the schema is valid");
    schema
});

fn text() -> String {
    let roles = quoted(Role::ALL.map(Role::as_str));
    let actions = quoted(Action::ALL.iter().map(|action| action.as_str()));
    format!(
        "entity Role enum [{roles}];
        entity AnyScope enum [{roles}];
        entity Staff enum [{roles}];
        entity User in [Role, AnyScope, Staff];
        entity Object {{
            kind: String,
            class: String,
            name: String, scope: String, data_centers: Set<String>,
            zone?: String,
            tenant?: String,
        }};
        action {actions} appliesTo {{ principal: User, resource: Object }};"
    )
}

fn quoted<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| format!("{name:?}")).collect();
    names.join(", ")
}

/// An entity type of the Cedar schema, such as `User` or `Role`, whose name is parsed on first use.
struct Type(LazyLock<EntityTypeName>);

static ACTION: Type = Type(LazyLock::new(|| named("Action")));
static OBJECT: Type = Type(LazyLock::new(|| named("Object")));
static ROLE: Type = Type(LazyLock::new(|| named("Role")));
static ANY_SCOPE: Type = Type(LazyLock::new(|| named("AnyScope")));
static STAFF: Type = Type(LazyLock::new(|| named("Staff")));
static USER: Type = Type(LazyLock::new(|| named("User")));

fn named(name: &str) -> EntityTypeName {
    EntityTypeName::from_str(name).expect("the type name is valid")
}

impl Type {
    fn uid(&self, name: &str) -> EntityUid {
        EntityUid::from_type_name_and_id(self.0.clone(), EntityId::new(name))
    }
}

/// Builds the Cedar entity of a user, with the groups that `policies.cedar` describes. `for_object` holds the user's
/// roles that apply to the request's target.
pub(super) fn user(name: &str, for_object: &BTreeSet<Role>, grants: &BTreeSet<Grant>) -> Entity {
    let mut groups = HashSet::new();
    for role in for_object {
        groups.insert(ROLE.uid(role.as_str()));
        groups.insert(ANY_SCOPE.uid(role.as_str()));
    }

    for Grant { role, scope, .. } in grants {
        if role.is_tenant_role() {
            groups.insert(ANY_SCOPE.uid(role.as_str()));
        } else if scope.is_platform() {
            groups.insert(STAFF.uid(role.as_str()));
            groups.insert(ANY_SCOPE.uid(role.as_str()));
        } else {
            groups.insert(ANY_SCOPE.uid(Role::Member.as_str()));
        }
    }

    Entity::new_no_attrs(USER.uid(name), groups)
}

/// Builds the Cedar entity for a request's target, with the attributes that policies can read, such as kind, name and
/// scope.
pub(super) fn object(object: &Object) -> Result<Entity, RequestError> {
    let Object {
        kind,
        class,
        name,
        data_centers,
        zone,
        tenant,
        scope,
    } = object;

    let text = |text: &str| RestrictedExpression::new_string(text.to_owned());
    let data_centers = data_centers.iter().map(|dc| text(dc.as_str()));
    let mut attributes = HashMap::from([
        ("kind".to_owned(), text(kind)),
        ("class".to_owned(), text(class.as_str())),
        ("name".to_owned(), text(name)),
        ("scope".to_owned(), text(scope.as_str())),
        (
            "data_centers".to_owned(),
            RestrictedExpression::new_set(data_centers),
        ),
    ]);
    attributes.extend(zone.iter().map(|zone| ("zone".to_owned(), text(zone))));
    attributes.extend(
        tenant
            .iter()
            .map(|tenant| ("tenant".to_owned(), text(tenant))),
    );

    let uid = OBJECT.uid(&format!("{kind}/{name}"));
    Entity::new(uid, attributes, [].into())
        .map_err(|error| RequestError::Attribute(Box::new(error)))
}

/// Builds the Cedar entity for a target that is not known yet. The entity has only the kind and the access class, or no
/// attributes if `kind` is `None`.
pub(super) fn unknown_object(kind: Option<(&str, AccessClass)>) -> Result<Entity, RequestError> {
    let attributes = kind
        .into_iter()
        .flat_map(|(kind, class)| [("kind", kind), ("class", class.as_str())]);
    let attributes = attributes.map(|(name, value)| {
        (
            name.to_owned(),
            RestrictedExpression::new_string(value.to_owned()),
        )
    });

    Entity::new(OBJECT.uid(""), attributes.collect(), [].into())
        .map_err(|error| RequestError::Attribute(Box::new(error)))
}

/// The user and the target of an authorization request as Cedar entities, ready to be evaluated for any action.
pub(super) struct RequestContext {
    user: EntityUid,
    object: EntityUid,
    entities: Entities,
}

impl RequestContext {
    pub(super) fn new(user: Entity, object: Entity) -> Result<Self, RequestError> {
        let uid = user.uid();
        let object_uid = object.uid();
        let entities = Entities::from_entities([user, object], None)
            .map_err(|error| RequestError::Entities(Box::new(error)))?;
        Ok(Self {
            user: uid,
            object: object_uid,
            entities,
        })
    }

    /// Asks Cedar whether `policies` permit this user to perform `action` on this target. The response holds the
    /// decision and any evaluation errors.
    pub(super) fn evaluate(
        &self,
        policies: &PolicySet,
        action: Action,
    ) -> Result<Response, RequestError> {
        let user = self.user.clone();
        let action = ACTION.uid(action.as_str());
        let object = self.object.clone();
        let request = Request::new(user, action, object, Context::empty(), None);
        let request = request.map_err(|error| RequestError::Validation(Box::new(error)))?;
        Ok(Authorizer::new().is_authorized(&request, policies, &self.entities))
    }
}
