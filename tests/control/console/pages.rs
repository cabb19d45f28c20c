//! Browser tests in `console/browser` that need only an API server.

use std::path::Path;
use std::process::Stdio;

use dujiang_api::unit::{FailoverPolicy, LastFailover, UnitSpec};
use dujiang_harness::browser::{PASSWORD, create_user, signed_in};
use dujiang_harness::fake_hosts;
use dujiang_harness::fleet::{UNIT, dc};
use dujiang_harness::server::TestServer;
use dujiang_pki::{JoinToken, SigningRequest};
use tokio::process::Command;

use crate::apiserver::custom_kind::QueueSpec;
use crate::apiserver::join::join;
use crate::apiserver::operations::Reserve;

/// Runs a browser script in the comma-separated `views`, and returns its output.
/// The screenshot directory is appended to `args`.
pub(crate) async fn run_script(script: &str, views: &str, args: &[&str]) -> String {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../console");
    assert!(
        console.join("dist/index.html").exists(),
        "scripts/build-console builds it"
    );

    let screenshots = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../console");
    let mut process = Command::new("node");
    process
        .arg(format!("browser/{script}.mjs"))
        .args(args)
        .arg(&screenshots)
        .env("CONSOLE_VIEWS", views)
        .current_dir(&console);

    let process = process
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let output = process.wait_with_output().await.unwrap();
    assert!(output.status.success(), "see {}", screenshots.display());

    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: drives a browser"]
async fn manages_users_with_approval() {
    manage_users("light").await;
}

async fn manage_users(views: &str) {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    let secret = create_user(&server, "admin", &["administrator"]).await;
    run_script(
        "users",
        views,
        &[&format!("http://{console}"), "admin", &secret],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: drives a browser"]
async fn adds_data_center_and_unit() {
    add_data_center_and_unit("light").await;
}

async fn add_data_center_and_unit(views: &str) {
    let mut server = TestServer::with_platform().await;
    let console = server.open_console().await;
    create_user(&server, "wang", &["member"]).await;
    signed_in(&server, console, "admin", &["administrator"]).await;
    signed_in(&server, console, "li", &["approver"]).await;

    let command = run_script(
        "resources",
        views,
        &[&format!("http://{console}"), PASSWORD],
    )
    .await;
    let (_, join_command) = command.split_once(" && ").unwrap();
    let control = server.url("");
    assert_eq!(
        join_command.trim_end(),
        format!("dujiang join chengdu-3a.token --control {control}")
    );

    // The key generated in the browser makes a valid join token.
    let token = JoinToken::from_line(command.split('\'').nth(1).unwrap()).unwrap();
    assert_eq!(
        join(&server, &token, &SigningRequest::new().unwrap())
            .await
            .unwrap()
            .status(),
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: drives a browser"]
async fn supports_custom_kind_and_workflow() {
    use_custom_kind_and_workflow("light").await;
}

async fn use_custom_kind_and_workflow(views: &str) {
    let mut server = TestServer::with_platform().await;
    server.extend = |extensions| {
        extensions.kinds.register::<QueueSpec>();
        extensions.workflows.register::<Reserve>();
    };
    server.kill();
    server.restart().await;

    let console = server.open_console().await;
    signed_in(&server, console, "wang", &["operator"]).await;
    signed_in(&server, console, "admin", &["administrator", "operator"]).await;
    run_script(
        "discovery",
        views,
        &[&format!("http://{console}"), PASSWORD],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: drives a browser"]
async fn operator_does_ten_jobs_in_chinese() {
    Box::pin(run_operator_jobs("light")).await;
}

async fn run_operator_jobs(views: &str) {
    let mut server = TestServer::with_platform().await;
    let _hosts = fake_hosts::with_unit(&server).await;

    // Flap protection then blocks the next failover.
    let app = server.app();
    let mut unit = app.require::<UnitSpec>(UNIT).await.unwrap();
    unit.spec.failover = FailoverPolicy::Strict;
    unit.status.last_failover = Some(LastFailover {
        at: app.now(),
        from: dc("c"),
        consecutive: 1,
    });
    app.save(unit).await.unwrap();

    let console = server.open_console().await;
    signed_in(&server, console, "wang", &["operator"]).await;
    signed_in(&server, console, "li", &["approver"]).await;
    signed_in(&server, console, "admin", &["administrator"]).await;
    server
        .change_settings(|settings| settings.production = true)
        .await;
    run_script(
        "operator-jobs",
        views,
        &[&format!("http://{console}"), PASSWORD],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: repeats the browser scripts in two more views"]
async fn forms_work_in_dark_and_on_phone() {
    Box::pin(manage_users("dark,phone")).await;
    Box::pin(add_data_center_and_unit("dark,phone")).await;
    Box::pin(use_custom_kind_and_workflow("dark,phone")).await;
    Box::pin(run_operator_jobs("dark,phone")).await;
}
