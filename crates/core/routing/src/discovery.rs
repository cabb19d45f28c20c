//! What a sidecar needs for service discovery: the applications that its program may call, and the request by which the
//! sidecar learns their Dubbo interfaces.

use std::collections::BTreeMap;

use dujiang_types::scope::{name_of, sibling_id};
use serde::{Deserialize, Serialize};

use crate::decision::{CompiledApplication, CompiledTable};
use crate::table::Grant;

/// The header that marks a service call which is not meant for the callee's HTTP port. The value is `dubbo`, `tri` or
/// [`PROTOCOL_LOOKUP`]. Gateways remove the header from the requests of external clients.
pub const HEADER_PROTOCOL: &str = "dujiang-protocol";
/// The header with the port at which a program has addressed its callee by name. Gateways remove the header from the
/// requests of external clients.
pub const HEADER_PORT: &str = "dujiang-port";
/// The protocol of a `GET` of [`LOOKUP_PATH`], which the callee's sidecar answers with its program's Dubbo interfaces.
pub const PROTOCOL_LOOKUP: &str = "lookup";
/// The path of a lookup.
pub const LOOKUP_PATH: &str = "/.dujiang/providers";
/// The header that a gateway adds to a lookup. The value is [`CompiledApplication::permitted_interfaces`]. A caller can
/// add further values, so an interface is disclosed only if every value [`discloses`] the interface.
pub const HEADER_INTERFACES: &str = "dujiang-interfaces";
const ALL_INTERFACES: &str = "*";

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
    #[serde(rename = "has_sidecars")]
    pub answers_lookups: bool,
}

/// Whether a value of [`HEADER_INTERFACES`] lets the caller discover `interface`.
pub fn discloses(permitted: &str, interface: &str) -> bool {
    permitted
        .split(' ')
        .any(|name| name == ALL_INTERFACES || name == interface)
}

/// The Dubbo interface that a grant's path prefix opens, at least for one method. `None` if the prefix names no interface.
fn interface_of(prefix: &str) -> Option<&str> {
    if prefix == "/" {
        return Some(ALL_INTERFACES);
    }

    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._$-".contains(&byte);
    prefix
        .split('/')
        .nth(1)
        .filter(|name| name.bytes().all(is_in_name))
}

impl CompiledApplication {
    /// The Dubbo interfaces that the application with the id `caller` may call, separated by spaces; `*` stands for all.
    pub fn permitted_interfaces(&self, caller: &str) -> String {
        if self.id.as_str() == caller {
            return ALL_INTERFACES.to_owned();
        }

        let names: Vec<&str> = self
            .grants_of(caller)
            .flat_map(|grant| &grant.prefixes)
            .filter_map(|prefix| interface_of(prefix))
            .collect();
        names.join(" ")
    }

    /// Whether the application with the id `caller` may call at least one path of this application.
    pub fn permits(&self, caller: &str) -> bool {
        self.id.as_str() == caller || self.grants_of(caller).next().is_some()
    }

    fn grants_of(&self, caller: &str) -> impl Iterator<Item = &Grant> {
        self.grants
            .iter()
            .filter(move |grant| grant.key_sha256.is_none() && grant.caller == caller)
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
                    answers_lookups: application.profile.answers_lookups,
                };
                callees.insert(name.to_owned(), callee);
            }
        }

        callees
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_discloses_only_its_interface() {
        for (prefix, expected) in [
            ("/", true),
            ("/shop.Pricing", true),
            ("/shop.Pricing/quote", true),
            ("/shop", false),
            ("/public/", false),
            ("/*", false),
            ("//", false),
            ("/a shop.Pricing", false),
        ] {
            let permitted = interface_of(prefix).unwrap_or_default();
            assert_eq!(discloses(permitted, "shop.Pricing"), expected, "{prefix}");
        }
    }
}
