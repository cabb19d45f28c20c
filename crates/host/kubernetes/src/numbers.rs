//! Gives each Pod a number that no other Pod of its application has.
//!
//! A Deployment starts a Pod's replacement while the old Pod still runs, so the number cannot be in the template. A new
//! Pod instead waits at a scheduling gate, until the agent has written a free number into the Pod's annotations. The
//! kubelet turns the annotations into variables.

use std::collections::BTreeMap;

use dujiang_program::machine::InstanceNumber;
use dujiang_program::variables::Variables;
use serde_json::{Value, json};

const GATE: &str = "dujiang.io/instance-number";

pub(crate) fn annotation(variable: &str) -> String {
    format!("dujiang.io/{variable}")
}

fn variable_names() -> impl Iterator<Item = String> {
    InstanceNumber(0).variables().into_keys()
}

/// The `schedulingGates` of a Pod that waits for its number.
pub(crate) fn gates() -> Value {
    json!([{"name": GATE}])
}

/// The annotations of a Pod with this number.
pub(crate) fn annotations(number: u16) -> BTreeMap<String, String> {
    let variables = InstanceNumber(number).variables().into_iter();
    variables
        .map(|(name, value)| (annotation(&name), value))
        .collect()
}

/// The entry of a container's `env` that reads a variable of the number from the Pod's annotations.
pub(crate) fn env_entry(variable: &str) -> Value {
    let field = format!("metadata.annotations['{}']", annotation(variable));
    json!({"name": variable, "valueFrom": {"fieldRef": {"fieldPath": field}}})
}

/// The words that stand for the number's variables while references are expanded, by variable.
pub(crate) fn placeholders() -> Variables {
    let with_word = |name: String| {
        let word = format!("dujiang-pod-{name}-placeholder");
        (name, word)
    };
    variable_names().map(with_word).collect()
}
