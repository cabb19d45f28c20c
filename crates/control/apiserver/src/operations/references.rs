//! Turns the names in an operation's parameters into ids.
//!
//! Only the target of an operation is authorized. Every other resource that the operation names must therefore be in
//! the target's scope, unless the workflow authorizes that resource itself, as a restore does with its `source`.

use dujiang_control_core::Cluster;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::scopes::RequestScope;
use dujiang_types::FieldError;
use dujiang_types::scope::{name_of, sibling_id};
use serde_json::Value;

/// The operation parameters that name a resource below the platform scope. Each entry is a JSON pointer with the plural
/// of the resource's kind.
///
/// The first of these parameters that an operation has determines the operation's scope. The parameter `object`, whose
/// kind is in the parameter `kind`, comes before all of them.
const REFERENCES: [(&str, &str); 12] = [
    ("/service", "services"),
    ("/unit", "units"),
    ("/database", "units"),
    ("/application", "applications"),
    ("/snapshot", "snapshots"),
    ("/wave", "waves"),
    ("/pipeline", "pipelines"),
    ("/release", "releases"),
    ("/into", "units"),
    ("/only", "units"),
    ("/plan/application", "applications"),
    ("/job/migrate/application", "applications"),
];

/// Returns an operation's parameters with resource names replaced by ids.
///
/// # Errors
/// 400 if the parameters name resources in different scopes, or have a selector that would match beyond the request's
/// scope.
pub(super) fn qualify(
    cluster: &Cluster,
    requested: &RequestScope,
    params: &Value,
) -> ApiResult<Value> {
    let object = ("/object", params["kind"].as_str().unwrap_or_default());
    let mut qualified = params.clone();
    let mut target: Option<String> = None;

    for (pointer, plural) in [object].into_iter().chain(REFERENCES) {
        let Some((Value::String(name), kind)) = qualified
            .pointer_mut(pointer)
            .zip(cluster.kinds.get(plural))
        else {
            continue;
        };

        let Some(target) = &target else {
            *name = requested.id_of(kind, name)?;
            target = Some(name.clone());
            continue;
        };

        let id = sibling_id(target, name_of(name));
        if *name != id && name != name_of(&id) {
            let field = format!("params{}", pointer.replace('/', "."));
            return Err(vec![FieldError::new(
                &field,
                "must be in the scope of the operation's target",
            )]
            .into());
        }
        *name = id;
    }

    // The requester would otherwise expect an effect within one scope, and get it everywhere.
    let is_limited = requested
        .0
        .as_ref()
        .is_some_and(|scope| !scope.is_built_in());
    if is_limited && target.is_none() && params.get("selector").is_some() {
        let message = "matches resources in all scopes; send the request without a scope";
        return Err(vec![FieldError::new("params.selector", message)].into());
    }

    Ok(qualified)
}
