//! Tests the JSON output of commands, and their requests against a scripted API server.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dujiang_local::DataDir;
use dujiang_pki::testing::TestCa;
use dujiang_pki::{Acceptor, AllowedPeers, Role};
use dujiang_types::{Code, Problem};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream,
};
use tokio::net::TcpListener;

use crate::support::{DEADLINE, EXAMPLE};

/// Creates a world-traversable directory, as the PostgreSQL user needs when tests run as root.
fn scratch() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    // The CLI prints canonical paths.
    let data = dir.path().canonicalize().unwrap().join("platform");
    (dir, data)
}

/// Runs the CLI and returns its exit code and standard output.
fn dujiang(data: &Path, path: Option<&Path>, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
    command
        .args(args)
        .arg("--data")
        .arg(data)
        .stdin(Stdio::null());
    if let Some(path) = path {
        command.env("PATH", path);
    }

    let output = command.output().unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

fn value(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn down_reports_stopped_and_removed() {
    let (_dir, data) = scratch();
    let nothing = json!({"data": data, "stopped": false, "removed": false, "unarchived": {}});
    let (code, text) = dujiang(&data, None, &["down", "-o", "json"]);
    assert_eq!(
        (code, value(&text)),
        (Some(0), nothing.clone()),
        "there is no platform"
    );

    DataDir::prepare(&data).unwrap();
    let (code, text) = dujiang(&data, None, &["down", "-o", "json"]);
    assert_eq!(
        (code, value(&text)),
        (Some(0), nothing),
        "the platform exists and is stopped"
    );

    let host = DataDir::open(&data)
        .unwrap()
        .host_dir(&"a".parse().unwrap());
    let unit = host.join("units/behind");
    std::fs::create_dir_all(&unit).unwrap();
    std::fs::write(unit.join("unarchived-wal.txt"), "full").unwrap();
    assert_eq!(dujiang(&data, None, &["down"]).0, Some(1));
    std::fs::remove_dir_all(unit).unwrap();

    let (code, text) = dujiang(&data, None, &["down", "--purge", "--yes", "-o", "json"]);
    assert_eq!(
        (code, value(&text)),
        (
            Some(0),
            json!({"data": data, "stopped": false, "removed": true, "unarchived": {}})
        )
    );
    assert!(!data.exists());
}

#[test]
fn manifest_check_lists_resources_or_errors() {
    let (dir, data) = scratch();
    let bank = dir.path().join("dujiang-bank");
    fs::write(&bank, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&bank, Permissions::from_mode(0o755)).unwrap();

    let file = dir.path().join("m.yaml");
    let check = |text: &str| {
        fs::write(&file, text).unwrap();
        let args = ["manifest", "check", file.to_str().unwrap(), "-o", "json"];
        let (code, text) = dujiang(&data, Some(dir.path()), &args);
        (code, value(&text))
    };
    let valid = json!({
        "file": file, "platform": "two-regions", "data_centers": ["chengdu-1", "chengdu-2", "guiyang-1"],
        "applications": ["bank"], "units": ["unit-1", "unit-2", "unit-3"], "errors": [],
    });
    assert_eq!(check(EXAMPLE), (Some(0), valid));

    let line = 1 + EXAMPLE
        .lines()
        .position(|line| line.starts_with("  durability: synchronous"))
        .unwrap();
    let invalid = json!({"file": file, "errors": [{
        "line": line, "column": 3, "field": "spec.durability",
        "message": "unknown variant `synchronus`, expected `synchronous` or `asynchronous`; did you mean `synchronous`?",
    }]});
    assert_eq!(
        check(&EXAMPLE.replacen("durability: synchronous", "durability: synchronus", 1)),
        (Some(2), invalid)
    );
}

#[test]
fn logs_print_json_lines() {
    let (_dir, data) = scratch();
    fs::create_dir_all(data.join("log")).unwrap();
    fs::create_dir_all(data.join("dc/chengdu-1/log")).unwrap();
    fs::write(data.join("log/control.log"), "a \"b\"\nc\n").unwrap();
    fs::write(data.join("dc/chengdu-1/log/gateway.log"), "g\n").unwrap();

    let (code, text) = dujiang(&data, None, &["logs", "-o", "json"]);
    let lines: Vec<Value> = text.lines().map(value).collect();
    let expected = [
        json!({"process": "control", "line": "a \"b\""}),
        json!({"process": "control", "line": "c"}),
        json!({"dc": "chengdu-1", "process": "gateway", "line": "g"}),
    ];
    assert_eq!((code, &lines[..]), (Some(0), &expected[..]));
}

/// Reads one request and returns its head.
async fn read(stream: &mut (impl AsyncBufRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(
            stream.read_line(&mut head).await.unwrap(),
            0,
            "the head has an end"
        );
    }

    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();
    head
}

/// Serves the responses in order, one per connection, and returns the request heads.
async fn serve(control: TcpListener, acceptor: Acceptor, responses: Vec<String>) -> Vec<String> {
    let mut requests = Vec::new();
    for response in responses {
        let (stream, _) = control.accept().await.unwrap();
        let (stream, _) = acceptor.accept(stream).await.unwrap();
        let mut stream = BufStream::new(stream);
        requests.push(read(&mut stream).await);
        stream
            .write_all(format!("HTTP/1.1 {response}").as_bytes())
            .await
            .unwrap();
        stream.shutdown().await.unwrap();
    }

    requests
}

/// Builds a raw response; `status` may be followed by extra header lines.
fn json_response(status: &str, body: &Value) -> String {
    let body = body.to_string();
    let kind = if status.starts_with('2') {
        "application/json"
    } else {
        "application/problem+json"
    };
    let length = body.len();

    format!(
        "{status}\r\ncontent-type: {kind}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
}

/// Runs the CLI against scripted responses. Returns the exit code, the request heads and standard output.
async fn run_scripted(args: &[&str], responses: Vec<String>) -> (Option<i32>, Vec<String>, String) {
    let ca = TestCa::default();
    let control = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", control.local_addr().unwrap());
    let acceptor = Acceptor::new(
        &ca.identity("control"),
        AllowedPeers::roles(&[Role::Operator]),
    )
    .unwrap();
    let server = tokio::spawn(serve(control, acceptor, responses));
    let (dir, data) = scratch();
    let identity = dir.path().join("zhang.pem");
    ca.bundle("operator/zhang").write(&identity).unwrap();

    let args = [
        args,
        &["--control", &url, "--identity", identity.to_str().unwrap()],
    ]
    .concat();
    let (code, text) = dujiang(&data, None, &args);
    let requests = tokio::time::timeout(DEADLINE, server)
        .await
        .expect("every scripted response is requested");

    (code, requests.unwrap(), text)
}

/// Runs a command that sends one request. Returns the request line and standard output.
async fn run_single(args: &[&str], response: String) -> (String, String) {
    let (code, requests, text) = run_scripted(args, vec![response]).await;
    assert_eq!(code, Some(0));
    (requests[0].lines().next().unwrap().to_owned(), text)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_kind_needs_only_discovery() {
    let kind = json!({"kind": "Widget", "plural": "widgets", "short_names": ["w"], "description": "",
        "writable": true, "columns": [{"name": "Size", "pointer": "/spec/size"}]});
    let discovery = json_response("200 OK", &json!({"kinds": [kind]}));
    let widget = json!({"kind": "Widget", "metadata": {"name": "m"}, "spec": {"size": 3},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let (dir, _) = scratch();
    let file = dir.path().join("widget.json");
    fs::write(&file, widget.to_string()).unwrap();

    for (args, requests, expected) in [
        (
            &["get", "w", "m"][..],
            1,
            "NAME  SIZE  AGE\nm     3     -\n",
        ),
        (&["describe", "widget", "m"], 1, "Ready  True"),
        (
            &["wait", "widgets", "m", "--for", "condition=ready"],
            1,
            "condition met",
        ),
        (
            &["apply", "-f", file.to_str().unwrap()],
            2,
            "widgets/m unchanged",
        ),
    ] {
        let responses = [
            vec![discovery.clone()],
            vec![json_response("200 OK", &widget); requests],
        ]
        .concat();
        let (code, _, text) = run_scripted(args, responses).await;
        assert!(
            code == Some(0) && text.contains(expected),
            "{args:?}: {text}"
        );
    }

    let deleted = "204 No Content\r\nconnection: close\r\n\r\n".to_owned();
    let (_, requests, text) = run_scripted(
        &["delete", "w", "m", "-o", "json"],
        vec![discovery, deleted],
    )
    .await;
    assert_eq!(
        value(&text),
        json!({"kind": "widgets", "name": "m", "deleted": true})
    );
    assert!(
        requests[1].starts_with("DELETE /v1/widgets/m HTTP/1.1"),
        "{requests:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn query_encodes_expression() {
    let args = ["query", "up{dc=\"a\"} + 1", "-o", "json", "--range", "1h"];
    let (request, _) = run_single(&args[..4], json_response("200 OK", &json!({}))).await;
    assert_eq!(
        request,
        "GET /api/v1/query?query=up%7Bdc%3D%22a%22%7D+%2B+1 HTTP/1.1"
    );

    let (request, _) = run_single(&args, json_response("200 OK", &json!({}))).await;
    assert!(
        request.starts_with("GET /api/v1/query_range?") && request.contains("&step=60 "),
        "{request}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn log_search_prints_oldest_first() {
    let line = |second: u8| {
        json!({"time": format!("2026-12-18T10:00:0{second}Z"), "dc": "chengdu-1", "process": "bank", "level": "warn",
            "message": format!("refused {second}"), "fields": {"status": 422}})
    };
    let page = json_response(
        "200 OK",
        &json!({"lines": [line(2), line(1)], "more": false}),
    );
    let args = [
        "logs",
        "bank",
        "--search",
        "refused status=422",
        "--since",
        "2026-12-18T10:00:00Z",
        "-n",
        "5",
    ];

    let (request, text) = run_single(&args, page.clone()).await;
    assert_eq!(
        request,
        "GET /v1/logs?query=refused+status%3D422&from=2026-12-18T10%3A00%3A00Z&process=bank&limit=5 HTTP/1.1"
    );
    assert_eq!(
        text,
        "chengdu-1/bank | 2026-12-18T10:00:01.000Z  WARN refused 1 status=422\n\
         chengdu-1/bank | 2026-12-18T10:00:02.000Z  WARN refused 2 status=422\n"
    );

    let (request, text) = run_single(
        &["logs", "--level", "warn", "--since", "10m", "-o", "json"],
        page,
    )
    .await;
    assert!(
        request.contains("&level=warn&") && request.contains("from=2"),
        "{request}"
    );
    assert_eq!(
        text.lines().map(value).collect::<Vec<_>>(),
        [line(1), line(2)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn user_changes_send_if_match() {
    let li = json!({"name": "li", "revision": 7, "display": "Li Na", "roles": ["member"], "disabled": false,
        "must_change_password": false, "created_at": "2026-12-18T10:00:00Z"});
    let conflict = Problem::new(Code::RevisionConflict, "li was changed by zhao meanwhile");
    let conflict = serde_json::to_value(conflict).unwrap();
    for change in [
        &["user", "disable", "li"][..],
        &["user", "roles", "li", "--role", "auditor"],
    ] {
        let responses = vec![
            json_response("200 OK", &li),
            json_response("412 Precondition Failed", &conflict),
        ];
        let (code, requests, _) = run_scripted(change, responses).await;
        assert_eq!(code, Some(3), "{change:?}");
        assert!(requests[1].starts_with("PUT /v1/users/li "), "{requests:?}");
        assert!(
            requests[1].contains("\r\nif-match: \"7\"\r\n"),
            "{requests:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn report_includes_cache_age() {
    let report = json!({"status": "ok", "summary": "balanced", "notes": [], "tables": []});
    let args = [
        "report",
        "shop",
        "totals",
        "-p",
        "day=2026-12-18",
        "-o",
        "json",
    ];

    let (request, text) = run_single(&args, json_response("200 OK\r\nage: 90", &report)).await;
    assert_eq!(
        request,
        "GET /v1/applications/shop/reports/totals?day=2026-12-18 HTTP/1.1"
    );
    assert_eq!(
        (&value(&text)["status"], &value(&text)["age_s"]),
        (&json!("ok"), &json!(90))
    );
}
