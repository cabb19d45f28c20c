//! Checks that every data center has a receiver for critical alerts.

use dujiang_api::datacenter::DataCenter;
use dujiang_api::status::diagnosis::{Check, Finding};
use dujiang_api::telemetry::alerting::CRITICAL;
use dujiang_types::validation::join;

pub(super) const RECEIVERS: Check = Check("alert-receivers");

/// Reports the data centers that have no receiver for critical alerts: a failure in production, and otherwise a
/// warning. Every data center needs a receiver, because it may be the only one that survives.
pub(super) fn check_receivers(data_centers: &[DataCenter], is_production: bool) -> Finding {
    let without_receiver = data_centers
        .iter()
        .filter(|dc| !dc.spec.telemetry.has_receiver(CRITICAL));
    let names = join(without_receiver.map(DataCenter::name));
    if names.is_empty() {
        return RECEIVERS.passed("every data center has a receiver for critical alerts");
    }

    let detail = format!("critical alerts are discarded in {names}");
    let remedy = "add `telemetry.receivers` to each data center; see docs/operate/monitoring.md";
    if is_production {
        RECEIVERS.failed(detail, remedy)
    } else {
        RECEIVERS.warning(detail, remedy)
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::status::diagnosis::Outcome;
    use serde_json::{Value, json};

    use super::*;

    fn data_center(name: &str, telemetry: &Value) -> DataCenter {
        let spec = json!({"region": "r", "network": "127.0.11.0/24", "gateway": {"port": 8080, "threads": 1},
            "telemetry": telemetry});
        let record = json!({"apiVersion": "dujiang/v1", "kind": "DataCenter", "metadata": {"name": name}, "spec": spec,
            "status": {}});
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn production_needs_a_critical_receiver_in_every_data_center() {
        let short_form = json!({"alerts": {"critical": "https://pager.example"}});
        let named = |severity| json!({"receivers": {"chat": {"severities": [severity], "url_file": "chat"}}});

        for (telemetry, is_production, expected) in [
            (json!({}), true, Outcome::Failed),
            (json!({}), false, Outcome::Warning),
            (named("warning"), true, Outcome::Failed),
            (named("critical"), true, Outcome::Passed),
        ] {
            let data_centers = [data_center("a", &short_form), data_center("b", &telemetry)];
            let finding = check_receivers(&data_centers, is_production);
            assert_eq!(finding.outcome, expected, "{telemetry}");
        }
    }
}
