//! Tests `dujiang operator create`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use dujiang_pki::{Bundle, IssuancePolicy, KeyStore};
use dujiang_types::PlatformId;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::support::{DEADLINE, TestServer, dujiang};

fn create(data: &Path, name: &str, out: &Path) -> Option<i32> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
    command
        .args(["operator", "create", name, "--days", "1", "--out"])
        .arg(out)
        .arg("--data")
        .arg(data);
    command.stdin(Stdio::null()).output().unwrap().status.code()
}

#[test]
fn issues_operator_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("zhang.pem");
    assert_eq!(
        create(dir.path(), "zhang", &out),
        Some(1),
        "there is no CA yet"
    );

    KeyStore::create(
        dir.path(),
        &PlatformId::new("demo").unwrap(),
        IssuancePolicy::default(),
    )
    .unwrap();
    assert_eq!(
        create(dir.path(), "Zhang San", &out),
        Some(1),
        "invalid name"
    );
    assert!(!out.exists());
    assert_eq!(create(dir.path(), "zhang", &out), Some(0));

    let bundle = Bundle::read(&out).unwrap();
    assert_eq!(
        bundle.name().unwrap().to_string(),
        "spiffe://demo/operator/zhang"
    );

    let validity = bundle
        .not_after()
        .unwrap()
        .duration_since(SystemTime::now())
        .unwrap();
    assert!(
        validity > Duration::from_secs(23 * 3_600) && validity <= Duration::from_secs(24 * 3_600),
        "{validity:?}"
    );
    assert_eq!(out.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(
        create(dir.path(), "li", &out),
        Some(2),
        "an existing file is not overwritten"
    );
}

#[tokio::test]
async fn api_certifies_only_its_requester_after_approval() {
    let server = TestServer::start().await;
    server
        .expect(
            "operator create li --out li.pem",
            1,
            "must request their own",
        )
        .await;

    let mut request = server
        .command(&["operator", "create", "zhang", "--out", "renewed.pem"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(request.stderr.take().unwrap()).lines();
    let line = timeout(DEADLINE, lines.next_line())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    let (_, operation) = line.split_once("dujiang approve ").expect(&line);

    let succeeds_as = async |identity: &str, args: &[&str]| {
        let mut command = dujiang();
        command
            .args(args)
            .args(["--control", &server.control, "--identity"])
            .arg(server.path(identity));
        command.output().await.unwrap().status.success()
    };
    assert!(!succeeds_as("zhang.pem", &["approve", operation, "--yes"]).await);
    assert!(!server.path("renewed.pem").exists());

    assert_eq!(
        create(server.dir.path(), "li", &server.path("li.pem")),
        Some(0)
    );
    assert!(succeeds_as("li.pem", &["approve", operation, "--yes"]).await);
    assert!(
        timeout(DEADLINE, request.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );
    assert!(succeeds_as("renewed.pem", &["token", "list"]).await);
}
