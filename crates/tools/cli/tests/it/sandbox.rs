//! The subprocess in which a control server evaluates a tenant's rules and documents.

use std::path::Path;
use std::time::Duration;

use dujiang_standards::{Budget, Job, Report, SandboxError, StandardSpec, built_in};
use serde_json::{Map, Value, json};

fn standard_for(subject_kind: &str) -> StandardSpec {
    built_in()
        .into_values()
        .find(|standard| standard.scope == subject_kind)
        .unwrap()
}

async fn test_examples(budget: &Budget, standard: StandardSpec) -> Result<Report, SandboxError> {
    let job = Job::Examples {
        path: "emei/trial".to_owned(),
        standard: Box::new(standard),
    };
    budget
        .run_in(Path::new(env!("CARGO_BIN_EXE_dujiang")), job)
        .await
}

#[tokio::test]
async fn parses_and_evaluates_within_its_limits() {
    let budget = Budget::default();
    for subject_kind in ["Application", "Migration", "OpenApi"] {
        let report = test_examples(&budget, standard_for(subject_kind))
            .await
            .unwrap();
        assert_eq!(report.findings, [], "{subject_kind}");
    }
}

#[tokio::test]
async fn stops_a_document_that_expands_to_gigabytes() {
    const DEPTH: usize = 16;
    let reference = |level: usize| json!({"$ref": format!("#/s/{level}")});
    let doubling = |level: usize| json!({"properties": {"a": reference(level + 1), "b": reference(level + 1)}});
    let mut schemas: Map<String, Value> = (0..DEPTH)
        .map(|level| (level.to_string(), doubling(level)))
        .collect();
    schemas.insert(DEPTH.to_string(), json!({"type": "string"}));

    let name = "x".repeat(24_000);
    let body =
        json!({"content": {"application/json": {"schema": {"properties": {name: reference(0)}}}}});
    let document =
        json!({"openapi": "3.1.0", "paths": {"/": {"post": {"requestBody": body}}}, "s": schemas});
    let mut standard = standard_for("OpenApi");
    standard.examples = [
        ("pass".to_owned(), document.to_string()),
        ("fail".to_owned(), "x".to_owned()),
    ]
    .into();

    let result = test_examples(&Budget::default(), standard).await;
    assert!(
        matches!(result, Err(SandboxError::BudgetExceeded)),
        "{result:?}"
    );
}

#[tokio::test]
async fn slow_rule_exhausts_the_budget_of_the_whole_request() {
    let budget = Budget::new(Duration::from_secs(1));
    let rule = format!(
        "package standard\nviolations := {}1{}",
        "[".repeat(40),
        "]".repeat(40)
    );
    let slow = StandardSpec {
        rule,
        ..standard_for("Application")
    };

    for standard in [slow, standard_for("Application")] {
        let result = test_examples(&budget, standard).await;
        assert!(
            matches!(result, Err(SandboxError::BudgetExceeded)),
            "{result:?}"
        );
    }
}
