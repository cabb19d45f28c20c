//! Applies the [separation of duties](crate::duty) to the policies, so that no custom policy can cross the duties.

use cedar_policy::{Effect, PolicySet};

use super::parser::{self, PolicyError};

/// Returns the `custom` policies together with the policy of `separation.cedar`. Fails if a custom policy is a `permit`.
///
/// No `permit` is safe, because many actions lead to another duty in a second step. For example, whoever may revoke tokens
/// can stop the auditor's programs.
pub(super) fn apply(custom: &PolicySet) -> Result<PolicySet, PolicyError> {
    let mut policies = custom.policies();
    if let Some(permit) = policies.find(|policy| policy.effect() == Effect::Permit) {
        return Err(PolicyError::without_position(&format!(
            "policy {} is a `permit`, but only roles grant permissions while the duties are separated; remove the policy",
            permit.id()
        )));
    }

    let mut all = parser::parse(include_str!("../separation.cedar"), |_, id| id.to_owned())?;
    all.merge(custom, false)
        .map_err(|error| PolicyError::without_position(&error))?;
    Ok(all)
}
