//! What commands print with `-o json`: values a program can rely on, also when there is nothing or something wrong. And what
//! they ask a control server for it, which the test plays.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use dujiang_cli::supervisor::folder::Folder;
use dujiang_identity::testing::TestAuthority;
use dujiang_identity::{Acceptor, Expect, Role};
use dujiang_types::{Code, Problem};
use jiff::Timestamp;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::net::TcpListener;

/// Far more than anything here takes.
const DEADLINE: Duration = Duration::from_secs(60);
const EXAMPLE: &str = include_str!("../../../../examples/two-regions.yaml");

/// A folder that everybody may enter, as PostgreSQL's user has to if root runs the tests.
fn scratch() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    // By its one name, as the program gives it back.
    let data = dir.path().canonicalize().unwrap().join("platform");
    (dir, data)
}

/// Runs the program; gives its exit code and what it printed to stdout.
fn dujiang(data: &Path, path: Option<&Path>, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
    command.args(args).arg("--data").arg(data).stdin(Stdio::null());
    if let Some(path) = path {
        command.env("PATH", path);
    }
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

fn value(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn down_tells_what_it_stopped_and_removed() {
    let (_dir, data) = scratch();
    let nothing = json!({"data": data, "stopped": false, "removed": false});
    let (code, text) = dujiang(&data, None, &["down", "-o", "json"]);
    assert_eq!((code, value(&text)), (Some(0), nothing.clone()), "there is no platform");
    Folder::prepare(&data).unwrap();
    let (code, text) = dujiang(&data, None, &["down", "-o", "json"]);
    assert_eq!((code, value(&text)), (Some(0), nothing), "there is one that does not run");
    let (code, text) = dujiang(&data, None, &["down", "--purge", "--yes", "-o", "json"]);
    assert_eq!((code, value(&text)), (Some(0), json!({"data": data, "stopped": false, "removed": true})));
    assert!(!data.exists());
}

#[test]
fn a_verdict_on_a_manifest_names_what_is_in_it_or_what_is_wrong() {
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
    let right = json!({
        "file": file, "platform": "two-regions", "data_centers": ["chengdu-1", "chengdu-2", "guiyang-1"],
        "applications": ["bank"], "units": ["unit-1", "unit-2", "unit-3"], "mistakes": [],
    });
    assert_eq!(check(EXAMPLE), (Some(0), right));
    let line = 1 + EXAMPLE.lines().position(|line| line.contains("durability: zero")).unwrap();
    let wrong = json!({"file": file, "mistakes": [{
        "line": line, "column": 17, "wrong": "`durability` is \"zer\"", "right": "did you mean `zero`?",
    }]});
    assert_eq!(check(&EXAMPLE.replacen("durability: zero", "durability: zer", 1)), (Some(2), wrong));
}

#[test]
fn logs_are_an_object_per_line_with_what_is_known_of_it() {
    let (_dir, data) = scratch();
    fs::create_dir_all(data.join("log")).unwrap();
    fs::create_dir_all(data.join("dc/chengdu-1/log")).unwrap();
    fs::write(data.join("log/control.log"), "a \"b\"\nc\n").unwrap();
    fs::write(data.join("dc/chengdu-1/log/gateway.log"), "g\n").unwrap();
    let (code, text) = dujiang(&data, None, &["logs", "-o", "json"]);
    let lines: Vec<Value> = text.lines().map(value).collect();
    let wanted = [
        json!({"process": "control", "line": "a \"b\""}),
        json!({"process": "control", "line": "c"}),
        json!({"dc": "chengdu-1", "process": "gateway", "line": "g"}),
    ];
    assert_eq!((code, &lines[..]), (Some(0), &wanted[..]));
}

/// Reads one request; gives its head.
async fn read(stream: &mut (impl AsyncBufRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "the head has an end");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();
    head
}

/// Answers one request after the other, each on a connection of its own; gives their heads.
async fn play(control: TcpListener, acceptor: Acceptor, answers: Vec<String>) -> Vec<String> {
    let mut asked = Vec::new();
    for answer in answers {
        let (stream, _) = control.accept().await.unwrap();
        let (stream, _) = acceptor.accept(stream).await.unwrap();
        let mut stream = BufStream::new(stream);
        asked.push(read(&mut stream).await);
        stream.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
    }
    asked
}

/// An answer with that status, and further headers behind it.
fn answer(status: &str, body: &Value) -> String {
    let body = body.to_string();
    let kind = if status.starts_with('2') { "application/json" } else { "application/problem+json" };
    let length = body.len();
    format!("{status}\r\ncontent-type: {kind}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}")
}

/// Runs the program against a control server that answers so; gives its exit code, what was asked, and what was printed.
async fn conversation(args: &[&str], answers: Vec<String>) -> (Option<i32>, Vec<String>, String) {
    let authority = TestAuthority::default();
    let control = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", control.local_addr().unwrap());
    let acceptor = Acceptor::new(&authority.identity("control"), Expect::roles(&[Role::Operator])).unwrap();
    let server = tokio::spawn(play(control, acceptor, answers));
    let (dir, data) = scratch();
    let identity = dir.path().join("zhang.pem");
    authority.bundle("operator/zhang").write(&identity).unwrap();
    let args = [args, &["--control", &url, "--identity", identity.to_str().unwrap()]].concat();
    let (code, text) = dujiang(&data, None, &args);
    let requests =
        tokio::time::timeout(DEADLINE, server).await.expect("it asks for everything that is answered");
    (code, requests.unwrap(), text)
}

/// The same for one question; gives its first line.
async fn asked(args: &[&str], answer: String) -> (String, String) {
    let (code, requests, text) = conversation(args, vec![answer]).await;
    assert_eq!(code, Some(0));
    (requests[0].lines().next().unwrap().to_owned(), text)
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_names_what_it_deleted() {
    let answer = "204 No Content\r\nconnection: close\r\n\r\n".to_owned();
    let (request, text) = asked(&["delete", "op", "m", "-o", "json"], answer).await;
    assert_eq!(value(&text), json!({"kind": "operations", "name": "m"}));
    assert_eq!(request, "DELETE /v1/operations/m HTTP/1.1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_of_the_logs_asks_the_platform_and_shows_the_newest_line_last() {
    let line = |second: u8| {
        json!({"time": format!("2026-12-18T10:00:0{second}Z"), "dc": "chengdu-1", "process": "bank", "level": "warn",
            "message": format!("refused {second}"), "fields": {"status": 422}})
    };
    let page = answer("200 OK", &json!({"lines": [line(2), line(1)], "more": false}));
    let args =
        ["logs", "bank", "--search", "refused status=422", "--since", "2026-12-18T10:00:00Z", "-n", "5"];
    let (request, text) = asked(&args, page.clone()).await;
    assert_eq!(
        request,
        "GET /v1/logs?query=refused+status%3D422&process=bank&from=2026-12-18T10%3A00%3A00Z&limit=5 HTTP/1.1"
    );
    assert_eq!(
        text,
        "chengdu-1/bank | 2026-12-18T10:00:01.000Z  WARN refused 1 status=422\n\
         chengdu-1/bank | 2026-12-18T10:00:02.000Z  WARN refused 2 status=422\n"
    );
    let (request, text) = asked(&["logs", "--level", "warn", "--since", "10m", "-o", "json"], page).await;
    assert!(request.contains("&level=warn&") && request.contains("from=2"), "{request}");
    assert_eq!(text.lines().map(value).collect::<Vec<_>>(), [line(1), line(2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn books_tell_when_they_were_read() {
    let units = json!({"revision": 1, "items": [{"name": "unit-1"}]});
    let trial = json!({"day": "2026-12-18", "balanced": true, "books": []});
    let answers = vec![
        answer("200 OK", &units),
        answer("200 OK", &json!({"open": "2026-12-18"})),
        answer("200 OK\r\nage: 90", &trial),
    ];
    let (code, _, text) = conversation(&["books", "-o", "json"], answers).await;
    let books = value(&text);
    assert_eq!((code, &books["balanced"]), (Some(0), &json!(true)));
    let as_of: Timestamp = books["as_of"].as_str().unwrap().parse().unwrap();
    assert!(as_of <= Timestamp::now() - Duration::from_secs(90), "{as_of}");
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_changes_a_user_changes_the_one_they_have_read() {
    let li = json!({"name": "li", "revision": 7, "display": "Li Na", "roles": ["member"], "disabled": false,
        "must_change_password": false, "created_at": "2026-12-18T10:00:00Z"});
    let changed = Problem::new(Code::RevisionConflict, "li was changed by zhao meanwhile");
    let changed = serde_json::to_value(changed).unwrap();
    for change in [&["user", "disable", "li"][..], &["user", "roles", "li", "--role", "auditor"]] {
        let answers = vec![answer("200 OK", &li), answer("412 Precondition Failed", &changed)];
        let (code, requests, _) = conversation(change, answers).await;
        assert_eq!(code, Some(3), "{change:?}");
        assert!(requests[1].starts_with("PUT /v1/users/li "), "{requests:?}");
        assert!(requests[1].contains("\r\nif-match: \"7\"\r\n"), "{requests:?}");
    }
}
