//! The command line as somebody who has signed in: the real commands, over a real control server's workbench.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use dujiang_control::{Session, User};
use dujiang_identity::testing::TestAuthority;
use dujiang_identity::{Folder, Policy, plain_http_client};
use dujiang_types::PlatformId;
use reqwest::header::{COOKIE, SET_COOKIE};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

/// Far more than anything here takes.
const DEADLINE: Duration = Duration::from_secs(60);
const PASSWORD: &str = "three fish and a weir";

struct World {
    folder: tempfile::TempDir,
    _control: Child,
    control: String,
    workbench: String,
}

fn dujiang() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
    command.stdin(Stdio::null()).kill_on_drop(true);
    for name in ["DUJIANG_DATA", "DUJIANG_CONTROL", "DUJIANG_IDENTITY"] {
        command.env_remove(name);
    }
    command
}

fn free() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

fn said(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned()).concat()
}

impl World {
    /// With a workbench in plain text.
    async fn start() -> Self {
        Self::with(None).await
    }

    /// With one that this authority has certified.
    async fn with(bank: Option<&TestAuthority>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        std::fs::create_dir(&data).unwrap();
        Folder::of(&data).prepare(&PlatformId::new("login").unwrap(), Policy::default()).unwrap();
        std::fs::write(data.join("secret"), "0123456789abcdef").unwrap();
        let (control, workbench) = (free().to_string(), free().to_string());
        let log = std::fs::File::create(folder.path().join("control.log")).unwrap();
        let mut server = dujiang();
        server.arg("--data").arg(&data).args(["control", "--listen", &control, "--workbench", &workbench]);
        let scheme = if let Some(bank) = bank {
            let file = folder.path().join("workbench.pem");
            std::fs::write(&file, bank.bundle("control").to_pem()).unwrap();
            server.arg("--workbench-certificate").arg(file);
            "https"
        } else {
            "http"
        };
        let server = server.stderr(log).spawn().unwrap();
        let zhang = folder.path().join("zhang.pem");
        let mut create = dujiang();
        create.arg("--data").arg(&data).args(["operator", "create", "zhang", "--out"]).arg(&zhang);
        assert!(create.status().await.unwrap().success());
        let (control, workbench) = (format!("https://{control}"), format!("{scheme}://{workbench}"));
        let world = Self { folder, _control: server, control, workbench };
        let began = Instant::now();
        while !world.as_operator(&["user", "list"]).await.status.success() {
            assert!(began.elapsed() < DEADLINE, "the control server does not answer");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        world
    }

    /// With a certificate.
    async fn as_operator(&self, args: &[&str]) -> Output {
        let mut command = dujiang();
        command
            .args(args)
            .args(["--control", &self.control, "--identity"])
            .arg(self.folder.path().join("zhang.pem"));
        tokio::time::timeout(DEADLINE, command.output()).await.unwrap().unwrap()
    }

    /// Somebody else on another machine, with that on their keyboard.
    async fn run(&self, args: &[&str], typed: &str) -> Output {
        let mut command = dujiang();
        command.args(args).env("HOME", self.folder.path()).env_remove("XDG_CONFIG_HOME");
        command
            .env_remove("XDG_DATA_HOME")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // Who does not read it may be gone already.
        drop(child.stdin.take().unwrap().write_all(typed.as_bytes()).await);
        tokio::time::timeout(DEADLINE, child.wait_with_output()).await.unwrap().unwrap()
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join(".config/dujiang/login.json")
    }

    /// As the console does it.
    async fn set_password(&self, user: &str, old: &str) {
        let http = plain_http_client().build().unwrap();
        let session = format!("{}/v1/session", self.workbench);
        let begun = http.post(&session).json(&json!({"user": user, "password": old})).send().await.unwrap();
        let cookie = begun.headers()[SET_COOKIE].to_str().unwrap().split(';').next().unwrap().to_owned();
        let csrf = begun.json::<Session>().await.unwrap().csrf;
        let change = http.post(format!("{session}/password")).json(&json!({"old": old, "new": PASSWORD}));
        let changed = change.header(COOKIE, cookie).header("x-csrf-token", csrf).send().await.unwrap();
        assert!(changed.status().is_success());
    }
}

#[tokio::test]
async fn who_signs_in_works_with_every_command_until_they_sign_out() {
    let world = World::start().await;
    let made = world.as_operator(&["user", "create", "li", "--role", "auditor", "-o", "json"]).await;
    let li: User = serde_json::from_slice(&made.stdout).unwrap();
    let first = li.one_time_password.unwrap();
    let login = ["login", &world.workbench, "--user", "li"];
    let early = world.run(&login, &format!("{first}\n")).await;
    assert_eq!(early.status.code(), Some(3), "{}", said(&early));
    world.set_password("li", &first).await;

    let exposed = world.run(&["login", "http://192.0.2.1:7080", "--user", "li"], "").await;
    assert!(said(&exposed).contains("others could read the password"), "{}", said(&exposed));
    let wrong = world.run(&login, "a guess\n").await;
    assert_eq!(wrong.status.code(), Some(1), "{}", said(&wrong));
    let done = world.run(&login, &format!("{PASSWORD}\n")).await;
    assert!(done.status.success() && said(&done).contains("signed in as li"), "{}", said(&done));
    assert_eq!(std::fs::metadata(world.file()).unwrap().permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(world.file()).unwrap();
    assert!(!text.contains(PASSWORD) && text.contains("djt_"));

    let status = world.run(&["status", "-o", "json"], "").await;
    assert!(status.status.success(), "{}", said(&status));
    let audit = world.run(&["audit", "export", "--format", "cef"], "").await;
    let lines = String::from_utf8(audit.stdout).unwrap();
    assert!(
        lines.lines().all(|line| line.contains(" dujiang - ") && line.contains("CEF:0|Dujiang|")),
        "{lines}"
    );
    assert!(lines.contains("suser=li") && lines.contains("outcome=failure"), "{lines}");
    let refused = world.run(&["user", "disable", "li"], "").await;
    assert!(said(&refused).contains("users.write is not for auditor"), "{}", said(&refused));

    // What others may read is not used.
    std::fs::set_permissions(world.file(), PermissionsExt::from_mode(0o644)).unwrap();
    assert!(said(&world.run(&["status"], "").await).contains("others may read"));
    std::fs::set_permissions(world.file(), PermissionsExt::from_mode(0o600)).unwrap();
    assert!(world.run(&["logout"], "").await.status.success());
    assert!(!world.file().exists());
    // A copy of the file is good for nothing.
    std::fs::write(world.file(), text).unwrap();
    std::fs::set_permissions(world.file(), PermissionsExt::from_mode(0o600)).unwrap();
    let gone = world.run(&["status"], "").await;
    assert!(!gone.status.success() && said(&gone).contains("sign in anew"), "{}", said(&gone));
}

#[tokio::test]
async fn an_export_of_the_audit_is_checked_without_a_platform() {
    let world = World::start().await;
    for name in ["li", "wang", "zhao"] {
        let made = world.as_operator(&["user", "create", name, "--role", "member"]).await;
        assert!(made.status.success(), "{}", said(&made));
    }
    let file = world.folder.path().join("audit.jsonl");
    let path = file.to_str().unwrap();
    let exported = world.as_operator(&["audit", "export", path]).await;
    assert!(exported.status.success(), "{}", said(&exported));
    let kept = said(&world.as_operator(&["audit", "verify"]).await);
    let verify = ["audit", "verify", path];
    let whole = world.run(&verify, "").await;
    assert!(whole.status.success() && said(&whole).contains("entries 1 to 3 are whole"), "{}", said(&whole));
    assert_eq!(said(&whole), kept, "the file's last digest is the platform's");

    let text = std::fs::read_to_string(&file).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    for (forged, found) in [
        (text.replace("wang", "xu"), "entry 2 was changed"),
        (format!("{}\n{}\n", lines[0], lines[2]), "entry 3 follows entry 1"),
        (text.replace("\"seq\"", "\"number\""), "line 1 of"),
    ] {
        std::fs::write(&file, forged).unwrap();
        let broken = world.run(&verify, "").await;
        assert_eq!(broken.status.code(), Some(1), "{}", said(&broken));
        assert!(said(&broken).contains(found), "{}", said(&broken));
    }
}

#[tokio::test]
async fn over_tls_the_banks_authority_says_which_workbench_is_the_right_one() {
    let bank = TestAuthority::new("bank");
    let world = World::with(Some(&bank)).await;
    let authority = |name: &str, authority: &TestAuthority| {
        let file = world.folder.path().join(name);
        std::fs::write(&file, authority.authority().certificate()).unwrap();
        file.display().to_string()
    };
    let (right, wrong) = (authority("bank.pem", &bank), authority("other.pem", &TestAuthority::new("bank")));
    let made = world.as_operator(&["user", "create", "li", "--role", "auditor", "-o", "json"]).await;
    let li: User = serde_json::from_slice(&made.stdout).unwrap();
    let password = format!("{}\n", li.one_time_password.unwrap());

    let login = ["login", &world.workbench, "--user", "li"];
    let unsaid = world.run(&login, &password).await;
    assert!(said(&unsaid).contains("--authority"), "{}", said(&unsaid));
    let false_one = world.run(&[&login[..], &["--authority", &wrong]].concat(), &password).await;
    assert!(said(&false_one).contains("invalid peer certificate"), "{}", said(&false_one));
    let known = world.run(&[&login[..], &["--authority", &right]].concat(), &password).await;
    assert!(said(&known).contains("li has a one-time password"), "{}", said(&known));

    // What follows asks by the same authority.
    let made = world.as_operator(&["user", "create", "deploy", "--service", "--role", "operator"]).await;
    assert!(made.status.success(), "{}", said(&made));
    let token = world.as_operator(&["user", "token", "create", "deploy", "--for", "a test"]).await;
    let login = ["login", &world.workbench, "--authority", &right, "--with-token"];
    let done = world.run(&login, &String::from_utf8(token.stdout).unwrap()).await;
    assert!(done.status.success() && said(&done).contains("signed in as deploy"), "{}", said(&done));
    assert!(world.run(&["get", "units"], "").await.status.success());
}

#[tokio::test]
async fn a_program_signs_in_with_its_token() {
    let world = World::start().await;
    let made = world.as_operator(&["user", "create", "deploy", "--service", "--role", "operator"]).await;
    assert!(made.status.success(), "{}", said(&made));
    let token =
        world.as_operator(&["user", "token", "create", "deploy", "--ttl", "90d", "--for", "a test"]).await;
    let token = String::from_utf8(token.stdout).unwrap();
    let done = world.run(&["login", &world.workbench, "--with-token"], &token).await;
    assert!(done.status.success() && said(&done).contains("signed in as deploy"), "{}", said(&done));
    assert!(world.run(&["get", "units"], "").await.status.success());
    let listed = said(&world.as_operator(&["user", "token", "list", "deploy"]).await);
    assert!(listed.contains("a test") && listed.contains("zhang"), "{listed}");
}
