//! The result of checking a rule, as operations, evidence and reconciliations report it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of evaluating one safety rule for an action such as a move or a failover: whether the rule holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verdict {
    /// The rule's name.
    pub name: String,
    /// Whether the rule holds; `None` if the rule was not evaluated, or if `unknown` is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holds: Option<bool>,
    /// True if the rule was evaluated and could be neither proven nor refuted; `holds` is then `None`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// The observation, or why the rule was not evaluated.
    pub detail: String,
}
