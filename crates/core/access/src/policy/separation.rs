//! Applies the [separation of duties](crate::duty) to the policies, so that no custom policy can cross the duties.

use cedar_policy::{Effect, Policy, PolicySet};

use super::parser::{self, PolicyError};

/// The condition that is added to every custom `permit`. Only the built-in policies then decide what the security
/// administrator and the auditor may do, and who may do their work. The group of a duty contains the holders of its roles in
/// any scope, because a user can limit a token to one tenant.
const LIMIT: &str = r#"
permit (principal, action, resource)
unless
{
    principal in [Duty::"security", Duty::"audit"] ||
    action in [Action::"users.write", Action::"members.write", Action::"keys.rotate", Action::"audit.read"]
};"#;

/// Returns the `custom` policies with limited permits, together with the policy of `separation.cedar`.
pub(super) fn apply(custom: &PolicySet) -> Result<PolicySet, PolicyError> {
    let mut all = parser::parse(include_str!("../separation.cedar"), |_, id| id.to_owned())?;
    for policy in custom.policies() {
        all.add(limited(policy)?)
            .map_err(|error| PolicyError::without_position(&error))?;
    }

    Ok(all)
}

fn limited(policy: &Policy) -> Result<Policy, PolicyError> {
    if policy.effect() == Effect::Forbid {
        return Ok(policy.clone());
    }

    let to_json = |policy: &Policy| {
        policy
            .to_json()
            .map_err(|error| PolicyError::without_position(&error))
    };
    let limit = Policy::parse(None, LIMIT).expect("the limit is a valid policy");
    let condition = to_json(&limit)?["conditions"][0].take();

    // As the first condition, the limit decides before a condition on an unknown target can fail.
    let mut parts = to_json(policy)?;
    let conditions = parts["conditions"].as_array_mut();
    conditions
        .expect("Cedar writes a list of conditions")
        .insert(0, condition);

    Policy::from_json(Some(policy.id().clone()), parts)
        .map_err(|error| PolicyError::without_position(&error))
}
