//! The state of a control server's controllers, as `GET /v1/controllers` returns it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of one controller. The counters start at zero when the control server starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ControllerView {
    /// The controller's name, which is also the `controller` label of its metrics and log lines.
    pub name: String,
    /// The number of objects that are due for reconciliation, and wait because of the concurrency limit.
    pub queued: usize,
    /// The number of objects that the controller is reconciling now.
    pub running: usize,
    /// The number of objects whose last reconciliation failed. They are retried with backoff.
    pub failing: usize,
    /// The number of reconciliations that have finished since the server started, including failed ones.
    pub reconciliations: u64,
    /// The number of reconciliations that have failed since the server started.
    pub errors: u64,
    /// The most recent reconciliation of any object.
    pub last: Option<Reconciliation>,
    /// The last attempts at the first 20 failing objects, by key.
    pub failures: Vec<Reconciliation>,
}

/// The result of one run of a controller for one object: the object's key, when the run finished, and any error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Reconciliation {
    /// The queue key that was reconciled: usually the object's id, or `*` for work that concerns no single object.
    pub key: String,
    /// When the reconciliation finished.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The error of the reconciliation; absent if the reconciliation succeeded.
    pub error: Option<String>,
}
