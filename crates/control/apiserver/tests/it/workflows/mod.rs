//! The workflow engine in the server. Each service has a file of cases, into whose every step the harness injects faults.

mod applications;
mod cloud;
mod databases;
mod delivery;
pub(crate) mod harness;
mod imports;
mod keys;
mod lifecycle;
mod platform;
mod recovery;
mod upgrade;
mod waves;

use dujiang_api::operation::WorkflowInfo;

pub(crate) use self::lifecycle::Reserve;
use crate::server::TestServer;

/// The workflows that have a case.
const COVERED: &[&[&str]] = &[
    applications::KINDS,
    cloud::KINDS,
    databases::KINDS,
    delivery::KINDS,
    imports::KINDS,
    keys::KINDS,
    platform::KINDS,
    recovery::KINDS,
    upgrade::KINDS,
    waves::KINDS,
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
