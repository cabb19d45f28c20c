//! The version and the store format of a pretended next release. The example `dujiang-next` includes this file.

use dujiang_types::version::{Build, Conversion};
use serde_json::Value;

/// The pretended next release. Its store format renames required fields of the records that routes and leases depend
/// on.
#[allow(unreachable_pub, reason = "an example also includes this file")]
pub const NEXT_BUILD: Build = Build {
    version: "0.2.1-next",
    format: Build::RELEASE.format + 1,
    newest: Conversion { decode, encode },
    previous: Some(Build::RELEASE.newest),
};

/// The fields that the next release renames. Each row has the record's key prefix, the enclosing object, the old name
/// and the new name.
const RENAMED: [[&str; 4]; 3] = [
    ["units/", "status", "home", "primary_dc"],
    ["hosts/", "spec", "address", "advertised_address"],
    ["applications/", "spec", "routes", "route_rules"],
];

fn encode(key: &str, record: &mut Value) {
    for [prefix, object, old, new] in RENAMED {
        if key.starts_with(prefix) {
            rename(&mut record[object], old, new);
        }
    }
}

fn decode(key: &str, record: &mut Value) {
    for [prefix, object, old, new] in RENAMED {
        if key.starts_with(prefix) {
            rename(&mut record[object], new, old);
        }
    }
}

fn rename(object: &mut Value, from: &str, to: &str) {
    if let Some(fields) = object.as_object_mut()
        && let Some(value) = fields.remove(from)
    {
        fields.insert(to.to_owned(), value);
    }
}
