//! Validation of the OpenAPI document and conformance fuzzing with Schemathesis.

use std::path::PathBuf;
use std::process::Command;

use dujiang_sdk::Application as _;
use serde_json::json;

use crate::support::{World, fresh_key, tokens};

/// Response checks: no 5xx, and status, media type and body match the document.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";

/// Path of a tool installed by `scripts/install-deps test`.
fn tool(name: &str) -> PathBuf {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../..");
    root.join("target/tools/bin").join(name)
}

/// Seeds the fuzzer with existing IDs so that requests get past lookups.
fn settings(accounts: &[String], customer: &str) -> String {
    format!(
        r#"
dictionaries.accounts = {{ values = {accounts} }}
dictionaries.customers = {{ values = {customers} }}
dictionaries.products = {{ values = ["personal-current"] }}
dictionaries.banks = {{ values = ["102651000015"] }}
[parameters]
"path.account" = {{ dictionary = "accounts", probability = 0.9 }}
"path.customer" = {{ dictionary = "customers", probability = 0.9 }}
"path.code" = {{ dictionary = "products", probability = 0.7 }}
"body.to" = {{ dictionary = "accounts", probability = 0.7 }}
"body.bank" = {{ dictionary = "banks", probability = 0.7 }}
"#,
        accounts = json!(accounts),
        customers = json!([customer]),
    )
}

#[tokio::test]
#[ignore = "full: API fuzzing with Schemathesis"]
async fn conforms_under_fuzzing() {
    let world = World::with_clearing().await;
    let accounts = vec![
        world.account(0, 1_000_000, 0).await,
        world.account(0, 0, -1_000).await,
    ];
    let customer = world
        .get(&format!("/v1/accounts/{}", accounts[0]))
        .await
        .text("customer");
    assert_eq!(
        world
            .transfer(&fresh_key(), &accounts[0], &accounts[1], 1)
            .await
            .status,
        201
    );

    let file = world.dir.path().join("schemathesis.toml");
    std::fs::write(&file, settings(&accounts, &customer)).unwrap();

    let mut command = Command::new(tool("schemathesis"));
    command
        .current_dir(world.dir.path())
        .arg("--config-file")
        .arg(&file);
    command.args([
        "run",
        &format!("{}/openapi.json", world.gateway.url()),
        "--url",
        &world.gateway.url(),
    ]);
    command.args([
        "--phases",
        "examples,coverage,fuzzing",
        "--max-examples",
        "3",
        "--seed",
        "1",
    ]);
    command.args([
        "--header",
        &format!("Authorization: Bearer {}", *tokens::DEFAULT),
    ]);

    // One worker: Python 3.11 crashes when Schemathesis parses source from two threads.
    command.args(["--no-shrink", "--workers", "1", "--checks", CHECKS]);

    let run = tokio::task::spawn_blocking(move || command.output());
    let run = run
        .await
        .unwrap()
        .expect("schemathesis is installed by scripts/install-deps test");
    let output = String::from_utf8_lossy(&run.stdout);
    assert!(
        run.status.success() && output.contains("Test cases:"),
        "{output}"
    );
}

#[test]
#[ignore = "extended: starts the bank and PostgreSQL"]
fn document_is_valid() {
    let document = json!(dujiang_bank::Bank::default().openapi());
    assert_eq!(
        document["components"]["securitySchemes"]["bearer"]["scheme"],
        "bearer"
    );

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("openapi.json");
    std::fs::write(&file, document.to_string()).unwrap();

    let run = Command::new(tool("openapi-spec-validator"))
        .arg(file)
        .output()
        .expect("openapi-spec-validator is installed by scripts/install-deps test");
    assert!(run.status.success(), "{run:?}");
}
