//! Tests of the bundled alerting rules and their runbook links.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

fn crate_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

#[test]
#[ignore = "full: evaluates days of samples"]
fn promtool_tests_pass() {
    run_promtool("alerts.test.yml");
}

#[test]
#[ignore = "extended: evaluates all rules every five seconds"]
fn losses_fire_in_time_despite_stale_samples() {
    run_promtool("availability.test.yml");
}

#[test]
fn forged_series_neither_break_rules_nor_hide_faults() {
    run_promtool("forgery.test.yml");
}

fn run_promtool(file: &str) {
    let mut promtool = Command::new("promtool");
    let out = promtool
        .args(["test", "rules", file])
        .current_dir(crate_dir().join("rules"))
        .output();
    let out = out.expect("promtool is missing; run scripts/install-deps test");
    let output = [out.stdout, out.stderr].concat();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&output));
}

/// Flattens `all[].each[]` of a YAML file in `rules/`.
fn listed(file: &str, all: &str, each: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(crate_dir().join("rules").join(file)).unwrap();
    let read: Value = dujiang_yaml::parse_foreign(&text).unwrap();
    let all = read[all].as_array().unwrap().iter();
    all.flat_map(|one| one[each].as_array().unwrap())
        .cloned()
        .collect()
}

fn alerts() -> Vec<Value> {
    listed("alerts.yml", "groups", "rules")
        .into_iter()
        .filter(|rule| rule["alert"].is_string())
        .collect()
}

#[test]
fn every_alert_is_tested() {
    let cases = ["alerts.test.yml", "availability.test.yml"]
        .map(|file| listed(file, "tests", "alert_rule_test"))
        .concat();
    let fire = cases.iter().filter(|case| {
        case["exp_alerts"]
            .as_array()
            .is_some_and(|notification| !notification.is_empty())
    });
    let tested: BTreeSet<&str> = fire.filter_map(|case| case["alertname"].as_str()).collect();
    let alerts = alerts();
    let shipped: BTreeSet<&str> = alerts
        .iter()
        .filter_map(|alert| alert["alert"].as_str())
        .collect();

    assert_eq!(tested, shipped);
}

#[test]
fn every_alert_has_severity_and_runbook() {
    for alert in alerts() {
        let name = &alert["alert"];
        let severities: &[&str] = if name == "Heartbeat" {
            &["heartbeat"]
        } else {
            &["critical", "warning"]
        };
        assert!(
            severities.contains(&alert["labels"]["severity"].as_str().unwrap()),
            "{name}"
        );
        assert!(
            alert["for"].is_string() && alert["annotations"]["summary"].is_string(),
            "{name}"
        );

        let name = name.as_str().unwrap();
        let runbook = alert["annotations"]["runbook_url"].as_str().unwrap();
        let (page, anchor) = runbook.split_once('#').unwrap();
        assert_eq!(anchor, name.to_lowercase());

        let text = std::fs::read_to_string(crate_dir().join("../../..").join(page)).unwrap();
        assert!(
            text.contains(&format!("\n## {name}\n")),
            "{page} has no heading {name}"
        );
    }
}
