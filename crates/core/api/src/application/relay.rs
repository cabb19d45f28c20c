//! The settings of a relay: an application whose program, `dujiang relay`, passes requests on to a machine.
//!
//! The requests cross the data center's network between the two hosts, so a relay must choose TLS or plain HTTP.

use std::collections::BTreeMap;
use std::path::Path;

/// The variable with the CAs of the machine's TLS certificate, in PEM.
pub const ENV_CA: &str = "RELAY_CA";
/// The variable with the name in the machine's TLS certificate, if that name is not the address.
pub const ENV_SERVER_NAME: &str = "RELAY_SERVER_NAME";
/// The variable that is `true` if the requests reach the machine without encryption.
pub const ENV_PLAIN_HTTP: &str = "RELAY_PLAIN_HTTP";
/// The refusal of a relay that has chosen neither TLS nor plain HTTP, or both.
pub const CHOICE_MISSING: &str = "a relay needs either RELAY_CA, the CA of the machine's certificate in PEM, so that requests and their tokens are encrypted, or RELAY_PLAIN_HTTP: \"true\" if the machine has no TLS";

/// Whether the program is a relay that has chosen neither TLS nor plain HTTP, or both.
pub fn lacks_choice(command: &str, args: &[String], env: &BTreeMap<String, String>) -> bool {
    let is_relay =
        Path::new(command).ends_with("dujiang") && args.first().is_some_and(|word| word == "relay");
    let has_ca = env.get(ENV_CA).is_some_and(|ca| !ca.is_empty());
    let is_plain = env.get(ENV_PLAIN_HTTP).is_some_and(|value| value == "true");

    is_relay && has_ca == is_plain
}
