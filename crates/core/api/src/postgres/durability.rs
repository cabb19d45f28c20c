//! The durability of a database, which both applications and units declare.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a unit's commits wait for a standby before they are acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// RPO 0: a commit is acknowledged once two data centers hold it. Writes block otherwise.
    Synchronous,
    /// Commits do not wait for a standby. A failover that may lose data needs an operator.
    Asynchronous,
}
