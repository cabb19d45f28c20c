//! What a sidecar needs for service discovery: the applications that its program may call, and the request by which the
//! sidecar learns their Dubbo interfaces (ADR 0153).

use std::collections::BTreeMap;

use dujiang_types::scope::{name_of, sibling_id};
use serde::{Deserialize, Serialize};

use crate::decision::{CompiledApplication, CompiledTable};

/// The header that marks a service call which is not meant for the callee's HTTP port. The value is `dubbo`, `tri` or
/// [`PROTOCOL_LOOKUP`]. Gateways remove the header from the requests of external clients.
pub const HEADER_PROTOCOL: &str = "dujiang-protocol";
/// The protocol of a `GET` of [`LOOKUP_PATH`], which the callee's sidecar answers with its program's Dubbo interfaces.
pub const PROTOCOL_LOOKUP: &str = "lookup";
/// The path of a lookup. A sidecar of an earlier version passes a lookup to its program, so the path must be harmless.
pub const LOOKUP_PATH: &str = "/.dujiang/providers";

/// The applications that one application may call, by the name that the caller uses.
pub type Callees = BTreeMap<String, Callee>;

/// An application that permits calls to at least some of its paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Callee {
    /// The application's UID, which shows when the name passes to another application.
    pub uid: String,
    /// Whether the application is in the caller's environment.
    pub is_neighbor: bool,
    /// Whether the application answers lookups. An application on the SDK does not.
    pub has_sidecars: bool,
}

impl CompiledApplication {
    /// Whether the application with the id `caller` may call at least one path of this application.
    pub fn permits(&self, caller: &str) -> bool {
        self.id.as_str() == caller
            || self
                .grants
                .iter()
                .any(|grant| grant.key_sha256.is_none() && grant.caller == caller)
    }
}

impl CompiledTable {
    pub(crate) fn callees(&self, caller: &str) -> Callees {
        let mut callees = Callees::new();
        for (index, application) in self.applications.iter().enumerate() {
            let name = name_of(application.id.as_str());
            if application.permits(caller) && self.service(caller, name) == Some(index) {
                let callee = Callee {
                    uid: application.uid.clone(),
                    is_neighbor: sibling_id(caller, name) == application.id.as_str(),
                    has_sidecars: application.has_sidecars,
                };
                callees.insert(name.to_owned(), callee);
            }
        }

        callees
    }
}
