//! How many unique instance numbers an application needs.

use std::collections::BTreeMap;

use dujiang_types::FieldErrors;

use crate::application::instances::InstancePlacement;
use crate::application::process::ProcessSpec;
use crate::application::{Application, ApplicationSpec};

/// The workers that Hutool and MyBatis-Plus tell apart if they derive their worker from the MAC address.
pub const DERIVED_WORKERS: u16 = 32;

/// The numbers that one host reserves for the commands of `processes`. A release command and a one-off command may run at
/// the same time.
pub fn for_commands(processes: &BTreeMap<String, ProcessSpec>) -> usize {
    let scheduled = processes
        .values()
        .filter(|process| process.schedule.is_some());
    scheduled.count().max(1) + 1
}

/// The most numbers that `spec` needs if it now has `placed` hosts. That includes the upper bound of autoscaling, and
/// one host that replaces a drained host.
fn needed(spec: &ApplicationSpec, placed: usize) -> u64 {
    let hosts = (spec.data_centers.len() * spec.hosts_wanted()).max(placed);
    let web = spec.autoscale.map_or(spec.instances, |bounds| bounds.max);
    let instances = u64::from(web) + spec.worker_count();

    let per_host = instances * InstancePlacement::PORTS_PER_INSTANCE as u64
        + for_commands(&spec.processes) as u64;
    (hosts as u64 + 1) * per_host
}

/// Refuses a change after which two instances could generate the same id.
pub(crate) fn validate(
    spec: &ApplicationSpec,
    old: Option<&Application>,
    errors: &mut FieldErrors,
) {
    let Some(workers) = spec.snowflake_workers else {
        return;
    };
    let placed = old.map_or(0, |old| old.status.placement.len());
    let count = needed(spec, placed);

    // A drain adds a host, which must not block unrelated changes.
    let is_no_worse = old.is_some_and(|old| {
        old.spec.snowflake_workers == Some(workers) && count <= needed(&old.spec, placed)
    });
    errors.require(
        count <= u64::from(workers) || is_no_worse,
        "spec.snowflake_workers",
        format!(
            "the application needs {count} instance numbers, but its generator of ids tells only {workers} apart; run fewer instances, or add `snowflake_workers: 1024` to dujiang.yaml if the program generates no ids, or uses SNOWFLAKE_DATACENTER_ID and SNOWFLAKE_WORKER_ID"
        ),
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refuses_more_numbers_than_the_generator_tells_apart() {
        let autoscale = json!({"min": 1, "max": 4});
        for (instances, autoscale, workers, is_valid) in [
            (3, None, Some(32), true),
            (4, None, Some(32), false),
            (1, Some(&autoscale), Some(32), false),
            (4, None, Some(1_024), true),
            (4, None, None, true),
        ] {
            let spec = json!({"command": "a", "routes": [], "data_centers": ["a", "b", "c"],
                "instances": instances, "autoscale": autoscale, "snowflake_workers": workers});
            let mut errors = FieldErrors::default();
            validate(&serde_json::from_value(spec).unwrap(), None, &mut errors);
            assert_eq!(
                errors.0.is_empty(),
                is_valid,
                "{instances} {autoscale:?} {workers:?}"
            );
        }
    }
}
