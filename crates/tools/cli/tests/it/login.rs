//! Tests `login`, `logout` and token authentication against a real control server.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Output, Stdio};

use dujiang_access::api::{Session, User};
use dujiang_pki::plain_http_client;
use dujiang_pki::testing::TestCa;
use reqwest::header::{COOKIE, SET_COOKIE};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::support::{DEADLINE, EXAMPLE, TestServer, dujiang, printed};

pub(crate) const PASSWORD: &str = "three fish and a weir";

impl TestServer {
    /// Runs a command as a remote user, with the given standard input.
    pub(crate) async fn run(&self, args: &[&str], input: &str) -> Output {
        self.run_with_bytes(args, input.as_bytes()).await
    }

    async fn run_with_bytes(&self, args: &[&str], input: &[u8]) -> Output {
        let mut command = dujiang();
        command
            .args(args)
            .env("HOME", self.dir.path())
            .env_remove("XDG_CONFIG_HOME");
        command
            .env_remove("XDG_DATA_HOME")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        let mut child = command.spawn().unwrap();
        // The command may exit without reading its input.
        drop(child.stdin.take().unwrap().write_all(input).await);

        tokio::time::timeout(DEADLINE, child.wait_with_output())
            .await
            .unwrap()
            .unwrap()
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join(".config/dujiang/contexts.json")
    }

    /// Changes a password through the console's session API.
    pub(crate) async fn set_password(&self, user: &str, old: &str) {
        let http = plain_http_client().build().unwrap();
        let session = format!("{}/v1/session", self.console);
        let response = http
            .post(&session)
            .json(&json!({"user": user, "password": old}))
            .send()
            .await
            .unwrap();
        let cookie = response.headers()[SET_COOKIE]
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap()
            .to_owned();

        let csrf = response.json::<Session>().await.unwrap().csrf;
        let change = http
            .post(format!("{session}/password"))
            .json(&json!({"old": old, "new": PASSWORD}));
        let changed = change
            .header(COOKIE, cookie)
            .header("x-csrf-token", csrf)
            .send()
            .await
            .unwrap();
        assert!(changed.status().is_success());
    }
}

#[tokio::test]
async fn login_authenticates_commands_until_logout() {
    let server = TestServer::start().await;
    let created = server
        .as_operator(&["user", "create", "li", "--role", "auditor", "-o", "json"])
        .await;
    let li: User = serde_json::from_slice(&created.stdout).unwrap();
    let first = li.one_time_password.unwrap();
    let login = ["login", &server.console, "--user", "li"];
    let early = server.run(&login, &format!("{first}\n")).await;
    assert_eq!(early.status.code(), Some(3), "{}", printed(&early));
    server.set_password("li", &first).await;

    let exposed = server
        .run(&["login", "http://192.0.2.1:7080", "--user", "li"], "")
        .await;
    assert!(
        printed(&exposed).contains("would be sent unencrypted"),
        "{}",
        printed(&exposed)
    );
    let wrong = server.run(&login, "a guess\n").await;
    assert_eq!(wrong.status.code(), Some(1), "{}", printed(&wrong));
    let empty = server.run(&login, "").await;
    assert!(
        printed(&empty).contains("the password is empty"),
        "{}",
        printed(&empty)
    );

    // PowerShell saves the name and the password as UTF-16.
    let answers = format!("\u{feff}li\r\n{PASSWORD}\r\n");
    let answers: Vec<u8> = answers.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let done = server.run_with_bytes(&login[..2], &answers).await;
    assert!(
        done.status.success() && printed(&done).contains("signed in as li"),
        "{}",
        printed(&done)
    );
    assert_eq!(
        std::fs::metadata(server.file())
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let text = std::fs::read_to_string(server.file()).unwrap();
    assert!(!text.contains(PASSWORD) && text.contains("djt_"));

    let status = server.run(&["status", "-o", "json"], "").await;
    assert!(status.status.success(), "{}", printed(&status));
    let audit = server
        .run(&["audit", "export", "--format", "cef"], "")
        .await;
    let lines = String::from_utf8(audit.stdout).unwrap();
    assert!(
        lines
            .lines()
            .all(|line| line.contains(" dujiang - ") && line.contains("CEF:0|Dujiang|")),
        "{lines}"
    );
    assert!(
        lines.contains("suser=li") && lines.contains("outcome=failure"),
        "{lines}"
    );
    let rejected = server.run(&["user", "disable", "li"], "").await;
    assert!(
        printed(&rejected).contains("users.write is not permitted for auditor"),
        "{}",
        printed(&rejected)
    );

    // A login file with loose permissions is rejected.
    std::fs::set_permissions(server.file(), PermissionsExt::from_mode(0o644)).unwrap();
    assert!(printed(&server.run(&["status"], "").await).contains("accessible to other users"));
    std::fs::set_permissions(server.file(), PermissionsExt::from_mode(0o600)).unwrap();
    assert!(server.run(&["logout"], "").await.status.success());
    assert!(!server.file().exists());
    // Logout also invalidates copies of the file.
    std::fs::write(server.file(), text).unwrap();
    std::fs::set_permissions(server.file(), PermissionsExt::from_mode(0o600)).unwrap();
    let revoked = server.run(&["status"], "").await;
    assert!(
        !revoked.status.success() && printed(&revoked).contains("sign in again"),
        "{}",
        printed(&revoked)
    );
}

#[tokio::test]
async fn verifies_audit_export_offline() {
    let server = TestServer::start().await;
    for name in ["li", "wang", "zhao"] {
        let created = server
            .as_operator(&["user", "create", name, "--role", "member"])
            .await;
        assert!(created.status.success(), "{}", printed(&created));
    }
    let file = server.dir.path().join("audit.jsonl");
    let path = file.to_str().unwrap();
    let exported = server.as_operator(&["audit", "export", path]).await;
    assert!(exported.status.success(), "{}", printed(&exported));
    let online = printed(&server.as_operator(&["audit", "verify"]).await);
    let verify = ["audit", "verify", path];
    let intact = server.run(&verify, "").await;
    assert!(
        intact.status.success() && printed(&intact).contains("entries 1 to 3 are intact"),
        "{}",
        printed(&intact)
    );
    assert_eq!(
        printed(&intact),
        online,
        "the file's last digest is the platform's"
    );

    let text = std::fs::read_to_string(&file).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    for (forged, expected) in [
        (text.replace("wang", "xu"), "entry 2 was changed"),
        (
            format!("{}\n{}\n", lines[0], lines[2]),
            "entry 3 follows entry 1",
        ),
        (text.replace("\"seq\"", "\"number\""), "line 1 of"),
    ] {
        std::fs::write(&file, forged).unwrap();
        let broken = server.run(&verify, "").await;
        assert_eq!(broken.status.code(), Some(1), "{}", printed(&broken));
        assert!(printed(&broken).contains(expected), "{}", printed(&broken));
    }
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn login_verifies_console_certificate() {
    let ca = TestCa::new("bank");
    let server = TestServer::with(Some(&ca), "control.log").await;
    let authority = |name: &str, authority: &TestCa| {
        let file = server.dir.path().join(name);
        std::fs::write(&file, authority.ca().certificate()).unwrap();
        file.display().to_string()
    };
    let right = authority("bank.pem", &ca);
    let wrong = authority("other.pem", &TestCa::new("bank"));
    let created = server
        .as_operator(&["user", "create", "li", "--role", "auditor", "-o", "json"])
        .await;
    let li: User = serde_json::from_slice(&created.stdout).unwrap();
    let password = format!("{}\n", li.one_time_password.unwrap());

    let login = ["login", &server.console, "--user", "li"];
    let without_ca = server.run(&login, &password).await;
    assert!(
        printed(&without_ca).contains("--ca-file"),
        "{}",
        printed(&without_ca)
    );
    let untrusted = server
        .run(&[&login[..], &["--ca-file", &wrong]].concat(), &password)
        .await;
    assert!(
        printed(&untrusted).contains("invalid peer certificate"),
        "{}",
        printed(&untrusted)
    );
    let trusted = server
        .run(&[&login[..], &["--ca-file", &right]].concat(), &password)
        .await;
    assert!(
        printed(&trusted).contains("li has a one-time password"),
        "{}",
        printed(&trusted)
    );

    // Later commands use the same CA.
    let created = server
        .as_operator(&[
            "user",
            "create",
            "deploy",
            "--service",
            "--role",
            "operator",
        ])
        .await;
    assert!(created.status.success(), "{}", printed(&created));
    let token = server
        .as_operator(&["user", "token", "create", "deploy", "--for", "a test"])
        .await;
    let login = [
        "login",
        &server.console,
        "--ca-file",
        &right,
        "--with-token",
    ];
    let done = server
        .run(&login, &String::from_utf8(token.stdout).unwrap())
        .await;
    assert!(
        done.status.success() && printed(&done).contains("signed in as deploy"),
        "{}",
        printed(&done)
    );
    assert!(server.run(&["get", "units"], "").await.status.success());
}

#[tokio::test]
async fn service_account_logs_in_with_token() {
    let server = TestServer::start().await;
    let created = server
        .as_operator(&[
            "user",
            "create",
            "deploy",
            "--service",
            "--role",
            "operator",
        ])
        .await;
    assert!(created.status.success(), "{}", printed(&created));

    let token = server
        .as_operator(&[
            "user", "token", "create", "deploy", "--ttl", "90d", "--for", "a test",
        ])
        .await;
    let token = String::from_utf8(token.stdout).unwrap();
    let done = server
        .run(&["login", &server.console, "--with-token"], &token)
        .await;
    assert!(
        done.status.success() && printed(&done).contains("signed in as deploy"),
        "{}",
        printed(&done)
    );
    assert!(server.run(&["get", "units"], "").await.status.success());

    let listed = printed(
        &server
            .as_operator(&["user", "token", "list", "deploy"])
            .await,
    );
    assert!(
        listed.contains("a test") && listed.contains("zhang"),
        "{listed}"
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn contexts_select_credentials_and_scope() {
    let server = TestServer::start().await;
    server.apply(EXAMPLE).await;
    let run = async |line: &str, input: &str| {
        let output = server
            .run(&line.split(' ').collect::<Vec<_>>(), input)
            .await;
        assert!(output.status.success(), "{line}: {}", printed(&output));
        printed(&output)
    };
    let first_login = async |created: String| {
        let user: User = serde_json::from_str(&created).unwrap();
        let passwords = format!(
            "{}\n{PASSWORD}\n{PASSWORD}\n",
            user.one_time_password.unwrap()
        );
        run(
            &format!("login {} --user {}", server.console, user.name),
            &passwords,
        )
        .await
    };

    let zhao = server
        .expect(
            "member add zhao --role tenant-admin --scope emei -o json",
            0,
            "zhao@emei",
        )
        .await;
    assert!(first_login(zhao).await.contains("scope is emei\n"));
    let li = run("member add li --role member@emei/loans/dev -o json", "").await;
    assert!(first_login(li).await.contains("scope is emei/loans/dev\n"));

    assert!(!server.run(&["member", "list"], "").await.status.success());
    assert!(
        run("member list --context zhao@emei", "")
            .await
            .contains("li@emei")
    );
    assert!(!run("context list -o json", "").await.contains("djt_"));

    run("logout", "").await;
    run("context use zhao@emei", "").await;
    let project = "{kind: Project, metadata: {name: cards}, spec: {}}";
    assert!(
        run("apply -f -", project)
            .await
            .contains("projects/emei/cards created")
    );

    run("context set-scope emei/cards", "").await;
    run("env create dev", "").await;
    assert!(!run("get environments", "").await.contains("emei/loans"));
    let all = run("get environments -A", "").await;
    assert!(
        all.contains("emei/cards") && all.contains("emei/loans") && !all.contains("qingshen"),
        "{all}"
    );
}
