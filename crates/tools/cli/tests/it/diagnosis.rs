//! Tests `dujiang doctor` and `dujiang support-bundle`.

use std::fs;
use std::net::TcpListener;

use dujiang_api::status::diagnosis::{Finding, Outcome};
use serde_json::{Value, from_slice, from_value};

use crate::support::{EXAMPLE, TestServer, dujiang, printed};

const PASSWORD: &str = "planted-password";
const CUSTOMER: &str = "510104199001011234";

fn outcome(findings: &[Finding], check: &str) -> Option<Outcome> {
    let matching = findings.iter().filter(|finding| finding.check == check);
    matching.map(|finding| finding.outcome).min()
}

#[tokio::test]
async fn doctor_finds_what_would_break_an_installation() {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();

    let output = dujiang()
        .args(["doctor", "-o", "json", "--gateway-port", &port, "--data"])
        .arg(dir.path().join("data"))
        .env("PATH", dir.path())
        .env("DUJIANG_PG_BIN", dir.path())
        .output()
        .await
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", printed(&output));

    let findings: Vec<Finding> = from_slice(&output.stdout).unwrap();
    for (check, expected) in [
        ("ports", Outcome::Failed),
        ("programs", Outcome::Failed),
        ("postgresql", Outcome::Failed),
        ("pgbackrest", Outcome::NotExamined),
        ("clock-sync", Outcome::NotExamined),
    ] {
        assert_eq!(
            outcome(&findings, check),
            Some(expected),
            "{check}: {findings:#?}"
        );
    }

    assert!(printed(&output).contains(&format!("0.0.0.0:{port}")));
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        0,
        "it leaves no file"
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn support_bundle_omits_planted_data_and_passes_no_unreachable_host() {
    let server = TestServer::start().await;
    server.apply(EXAMPLE).await;
    server
        .expect(
            "host add absent --dc chengdu-1 --address 127.0.11.250",
            0,
            "",
        )
        .await;
    server
        .apply(&format!(
            "apiVersion: dujiang/v1\nkind: Config\nmetadata: {{ name: bank, labels: {{ name: c{CUSTOMER} }} }}\n\
             spec: {{ values: {{ name: {PASSWORD}, c{CUSTOMER}: blocked }} }}\n---\n\
             apiVersion: dujiang/v1\nkind: Secret\nmetadata: {{ name: bank }}\nspec: {{ secrets: {{ name: {PASSWORD} }} }}\n"
        ))
        .await;
    server.expect("get config bank -o json", 0, CUSTOMER).await;

    server
        .expect(
            "support-bundle --out bundle.json",
            0,
            "not collected: logs/agent",
        )
        .await;
    let text = fs::read_to_string(server.path("bundle.json")).unwrap();
    for planted in [PASSWORD, CUSTOMER, "encrypted:", "BEGIN", "--cut-off"] {
        assert!(!text.contains(planted), "{planted} is in {text}");
    }

    let bundle: Value = from_slice(text.as_bytes()).unwrap();
    assert_eq!(
        bundle["parts"]["resources/secrets"][0]["metadata"]["name"],
        "bank"
    );
    assert_eq!(
        bundle["parts"]["resources/units"][0]["status"]["phase"]["name"],
        "initializing"
    );

    // No agent runs.
    let findings: Vec<Finding> = from_value(bundle["findings"].clone()).unwrap();
    for (check, expected) in [
        ("control-plane", Outcome::Passed),
        ("agent", Outcome::Failed),
        ("units", Outcome::Failed),
        ("host", Outcome::NotExamined),
        ("version", Outcome::NotExamined),
        ("postgresql-versions", Outcome::NotExamined),
    ] {
        assert_eq!(
            outcome(&findings, check),
            Some(expected),
            "{check}: {findings:#?}"
        );
    }

    server.expect("doctor", 1, "remedy: start its agent").await;
}
