//! Protects alerts against label values that were chosen to have the hash of other labels.
//!
//! Prometheus identifies the groups of an aggregation by XXH64, and Alertmanager identifies alerts by FNV-1a. Neither
//! compares the labels themselves, and collisions of both hashes are easy to compute. For example, `max by (unit)`
//! merges the bank's `unit-1` with a tenant's `em9hd2h0o2t--p4ynx3ggaxuw`, so the tenant's value can hide a fault of
//! the bank. A compromised host can choose a mount point in the same way.

use std::collections::BTreeSet;

use dujiang_types::DcId;
use serde_json::{Value, json};

/// The bundled recording and alerting rules.
const RULES: &str = include_str!("../rules/alerts.yml");
/// The label that makes the hash of an alert in Alertmanager unpredictable.
const DIGEST_LABEL: &str = "dujiang_digest";
const DIGEST_MODULUS: u64 = 1 << 53;
/// The grouping labels whose values neither a tenant nor an ordinary host can choose in the bundled rules.
const FIXED_LABELS: [&str; 7] = [
    "condition",
    "controller",
    "dc",
    "host",
    "key",
    "target_dc",
    "target_region",
];

/// An aggregation in a PromQL expression, written `OPERATOR by (LABELS) (OPERAND)`.
#[derive(Debug, PartialEq, Eq)]
struct Aggregation<'a> {
    labels: &'a str,
    operand: &'a str,
}

impl<'a> Aggregation<'a> {
    /// Finds all aggregations in an expression, including nested aggregations.
    fn all(expression: &'a str) -> impl Iterator<Item = Self> {
        expression
            .match_indices(" by ")
            .filter_map(|(start, word)| {
                let (labels, rest) = split_parenthesized(&expression[start + word.len()..])?;
                let (operand, _) = split_parenthesized(rest)?;
                Some(Self { labels, operand })
            })
    }

    fn chosen_labels(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let labels = self.labels.split(',').map(str::trim);
        labels.filter(|label| !FIXED_LABELS.contains(label))
    }

    /// An expression for the series that the aggregation merges into a group with other labels. Unlike `by`, the
    /// operator `unless` compares the labels exactly.
    fn merged_series(&self) -> String {
        let Self { labels, operand } = self;
        format!("({operand}) unless on ({labels}) group by ({labels}) ({operand})")
    }
}

/// Splits `(a (b)) c` into `a (b)` and ` c`.
fn split_parenthesized(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start().strip_prefix('(')?;

    let mut depth = 1;
    for (index, parenthesis) in text.match_indices(['(', ')']) {
        depth += if parenthesis == "(" { 1 } else { -1 };
        if depth == 0 {
            return Some((&text[..index], &text[index + 1..]));
        }
    }
    None
}

fn bundled_rules() -> Value {
    dujiang_yaml::parse_foreign(RULES).expect("the bundled rules are valid YAML")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn expression(rule: &Value) -> &str {
    rule["expr"].as_str().unwrap_or_default()
}

/// The rule file for the collector in `dc`: the bundled rules, and in each group an alert that fires when an aggregation
/// of that group merges series with different labels. The alert reads the same samples as the group's other rules.
pub(crate) fn checked_rules(dc: &DcId) -> Value {
    let mut file = bundled_rules();

    for group in file["groups"].as_array_mut().into_iter().flatten() {
        let checks: Vec<String> = items(&group["rules"]).flat_map(checks).collect();
        if !checks.is_empty()
            && let Some(rules) = group["rules"].as_array_mut()
        {
            rules.push(json!({
                "alert": "RuleEvaluationFailing",
                "expr": checks.join("\nor "),
                "keep_firing_for": "5m",
                "labels": {"severity": "critical", "dc": dc},
                "annotations": {
                    "summary": "The rule {{ $labels.rule }} merges series with colliding label hashes, so some faults may raise no alerts",
                    "runbook_url": "docs/runbooks/monitoring.md#ruleevaluationfailing"},
            }));
        }
    }
    file
}

/// An expression for each aggregation of `rule` that an attacker can make collide. After a collision, the expression
/// returns one series, whose label `rule` names the rule.
fn checks(rule: &Value) -> impl Iterator<Item = String> {
    let name = rule.get("alert").unwrap_or(&rule["record"]);

    Aggregation::all(expression(rule))
        .filter(|aggregation| aggregation.chosen_labels().next().is_some())
        .map(move |aggregation| {
            let merged = aggregation.merged_series();
            format!(r#"label_replace(group({merged}), "rule", {name}, "", "")"#)
        })
}

/// Prometheus' `alert_relabel_configs`, which add an MD5 digest of all chosen labels to every alert. A change of a chosen
/// value changes the digest, so an attacker cannot compute a value that gives an alert the hash of another alert.
pub(crate) fn alert_relabeling() -> Vec<Value> {
    let file = bundled_rules();
    let labels: BTreeSet<&str> = items(&file["groups"])
        .flat_map(|group| items(&group["rules"]))
        .flat_map(|rule| Aggregation::all(expression(rule)))
        .flat_map(|aggregation| aggregation.chosen_labels())
        .collect();

    // Each step adds one label, because a value can contain the separator by which Prometheus joins several labels.
    let step = |label| json!({"action": "hashmod", "source_labels": [DIGEST_LABEL, label], "target_label": DIGEST_LABEL, "modulus": DIGEST_MODULUS});
    labels.into_iter().map(step).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn finds_nested_aggregations() {
        let found: Vec<_> =
            Aggregation::all("max by (a) (\n sum by (a, b) (rate(x[1m])) > 1) and y").collect();

        let outer = Aggregation {
            labels: "a",
            operand: "\n sum by (a, b) (rate(x[1m])) > 1",
        };
        let inner = Aggregation {
            labels: "a, b",
            operand: "rate(x[1m])",
        };
        assert_eq!(found, [outer, inner]);
    }

    #[test]
    fn every_bundled_aggregation_has_the_form_that_is_checked() {
        let file = bundled_rules();

        for rule in items(&file["groups"]).flat_map(|group| items(&group["rules"])) {
            let text = expression(rule);
            let words = text.split(|character: char| !character.is_ascii_alphabetic());
            let clauses = words.filter(|word| ["by", "without"].contains(word));
            assert_eq!(Aggregation::all(text).count(), clauses.count(), "{text}");
        }
    }

    #[test]
    fn a_real_collision_raises_an_alert() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write(
            "rules.json",
            &checked_rules(&"a".parse().unwrap()).to_string(),
        );
        write("test.yml", include_str!("../rules/collisions.test.yml"));

        let output = Command::new("promtool")
            .args(["test", "rules", "test.yml"])
            .current_dir(&directory)
            .output()
            .expect("promtool is missing; run scripts/install-deps test");

        let printed = [output.stdout, output.stderr].concat();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&printed)
        );
    }
}
