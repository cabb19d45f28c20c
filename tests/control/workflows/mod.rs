//! Fault injection into workflows. Each service has a file of cases, and [`faults`] fails every step of each case.

pub(crate) mod faults;
mod locks;
mod state;

use dujiang_api::operation::WorkflowInfo;
use dujiang_harness::server::TestServer;

/// The workflows that have a case.
const COVERED: &[&[&str]] = &[
    crate::applications::workflows::KINDS,
    crate::cloud::workflows::KINDS,
    crate::databases::workflows::KINDS,
    crate::hosts::stateful::KINDS,
    crate::hosts::store_recovery::KINDS,
    crate::delivery::drills::KINDS,
    crate::delivery::workflows::KINDS,
    crate::databases::imports::KINDS,
    crate::apiserver::key_workflows::KINDS,
    crate::apiserver::security::KINDS,
    crate::failover::workflows::KINDS,
    crate::failover::recovery::KINDS,
    crate::failover::upgrade::KINDS,
    crate::services::caches::KINDS,
    crate::services::workflows::KINDS,
    crate::waves::KINDS,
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
        assert!(
            steps.is_empty() || covered.contains(&kind.as_str()),
            "add a case for the workflow {kind}"
        );
    }
}
