//! The workflow engine in the server. Each service has a file of cases, into whose every step the harness injects faults.

mod databases;
pub(crate) mod harness;
mod lifecycle;
mod platform;

use dujiang_api::operation::WorkflowInfo;

pub(crate) use self::lifecycle::Reserve;
use crate::server::TestServer;

/// The workflows that have a case.
const COVERED: &[&[&str]] = &[databases::KINDS, platform::KINDS];

const UNCOVERED: &[&str] = &[
    // Cloud, delivery and waves.
    "restore-snapshot",
    "drain-member",
    "undrain-member",
    "pipeline-run",
    "rollout",
    "emergency-rollout",
    "rollback",
    "lift-hold",
    "migrate-wave",
    "fall-back",
];

#[tokio::test(flavor = "multi_thread")]
async fn every_workflow_has_a_schema_and_a_case() {
    let server = TestServer::start().await;
    let workflows: Vec<WorkflowInfo> =
        serde_json::from_value(server.get("/v1/workflows").await).unwrap();
    let covered = COVERED.concat();
    assert!(workflows.len() >= covered.len());

    for WorkflowInfo {
        kind,
        schema,
        steps,
        ..
    } in workflows
    {
        assert!(schema["properties"].is_object(), "{kind}");

        // Another process runs a workflow that has no steps in the server.
        let is_exempt = steps.is_empty() || UNCOVERED.contains(&kind.as_str());
        assert!(
            is_exempt || covered.contains(&kind.as_str()),
            "add a case for the workflow {kind}"
        );
    }
}
