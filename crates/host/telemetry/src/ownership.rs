//! Labels every scraped series with its owner, by which the API server filters a tenant's queries.

use dujiang_api::Resource;
use dujiang_api::telemetry::{OWNER_LABEL, PLATFORM_PROCESSES, RESOURCE_LABELS};
use dujiang_types::scope::{name_of, sibling_id};
use serde_json::{Value, json};

use crate::inventory::Inventory;

/// A regular expression for the metric names that are dropped from an application's scrape. With these names, an
/// application could falsify the charts, objectives and alerts of others.
///
/// Prometheus adds a target's real `up` series after the relabeling, so only a scraped series of that name is dropped.
const PLATFORM_METRICS: &str = "up|(unit|platform):.*|ALERTS.*|(alertmanager|etcd|node|prometheus)_.*|dujiang_(agent|control|gateway|logs|slo)_.*";

/// Marks a series for the last relabeling rule. A series that is kept does not have this label.
const FOREIGN_LABEL: &str = "__tmp_foreign";

/// Adds ownership rules to an application's scrape job: every series is labeled as owned by the application `uid`,
/// whatever labels it was scraped with.
///
/// The platform's alerts read the metrics `dujiang_app_*` by their label `unit`. A tenant's application may therefore
/// report these metrics only for the existing units of its own environment. A freely chosen value could have the same
/// hash as another tenant's unit, and Prometheus would then merge the two alerts.
pub(crate) fn label_application_job(job: &mut Value, id: &str, uid: &str, inventory: &Inventory) {
    // An id contains no character that is special in a regular expression.
    let units = inventory.units.iter().map(Resource::id);
    let own_units: Vec<&str> = units
        .filter(|unit| *unit == sibling_id(id, name_of(unit)))
        .collect();

    // Without `honor_labels`, a target's label takes precedence over a scraped one.
    for group in job["static_configs"].as_array_mut().into_iter().flatten() {
        group["labels"][OWNER_LABEL] = uid.into();
    }

    // Prometheus' regular expressions have no negation, so one rule marks all series and the next clears the mark.
    // Without the flag `s`, a line break in the label would avoid the mark.
    job["metric_relabel_configs"] = json!([
        {"source_labels": ["__name__"], "regex": PLATFORM_METRICS, "action": "drop"},
        {"source_labels": ["__name__", "unit"], "regex": "(?s)dujiang_app_.*;.+", "target_label": FOREIGN_LABEL, "replacement": "1"},
        {"source_labels": ["unit"], "regex": own_units.join("|"), "target_label": FOREIGN_LABEL, "replacement": ""},
        {"source_labels": [FOREIGN_LABEL], "regex": "1", "action": "drop"},
    ]);
}

/// Adds ownership rules to the scrape job of a platform process. The owner of each series is derived from the labels
/// that name the resource on which the series reports.
pub(crate) fn label_platform_job(job: &mut Value) {
    let Some(rules) = job["metric_relabel_configs"].as_array_mut() else {
        return;
    };
    let rule = |labels: &[&str], regex: &str, owner: &str| json!({"source_labels": labels, "regex": regex, "target_label": OWNER_LABEL, "replacement": owner});

    for (label, plural) in RESOURCE_LABELS {
        rules.push(rule(&[label], "(.+)", &format!("{plural}/$1")));
    }
    rules.push(rule(
        &["__name__", "name"],
        "dujiang_control_tenant_.+;(.+)",
        "tenants/$1",
    ));

    let platform = format!("applications/({})", PLATFORM_PROCESSES.join("|"));
    rules.push(rule(&[OWNER_LABEL], &platform, ""));
}
