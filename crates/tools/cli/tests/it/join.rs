//! Tests joining a host with a token, using the real commands and a real control server.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dujiang_pki::Bundle;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tokio::process::Command;

use crate::support::{DEADLINE, PLATFORM, TestServer, data_center, dujiang};

/// An agent that is stopped gracefully on drop, together with its gateway.
struct Agent(std::process::Child);

impl Agent {
    fn start(data: &Path) -> Self {
        let mut command = dujiang().into_std();
        command.arg("agent").arg("--data").arg(data);
        let log = std::fs::File::create(data.join("agent.log")).unwrap();
        Self(command.stderr(log).spawn().unwrap())
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The agent may have exited already.
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

impl TestServer {
    async fn tokens(&self) -> Value {
        let listed = self.as_operator(&["token", "list", "-o", "json"]).await;
        serde_json::from_slice::<Value>(&listed.stdout).unwrap()["items"].take()
    }

    /// Builds the command that joins with its own empty data directory.
    fn join(&self, data: &Path, token: &Path) -> Command {
        let mut command = dujiang();
        command
            .arg("--data")
            .arg(data)
            .args(["join", "--no-start", "--control", &self.control])
            .arg(token);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());

        command
    }
}

/// A directory that PostgreSQL's user can traverse.
fn machine() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

async fn wait_for(file: &Path) {
    let start = Instant::now();
    while !file.exists() {
        assert!(
            start.elapsed() < DEADLINE,
            "{} is not written",
            file.display()
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn join_token_admits_one_agent() {
    let server = TestServer::start().await;
    server.apply(&data_center("chengdu-1", 93, "dmz")).await;
    server
        .expect(
            "host add h1 --dc chengdu-1 --address 127.0.93.5",
            0,
            "hosts/h1 created",
        )
        .await;
    let token = server.dir.path().join("h1.token");
    let create = [
        "token",
        "create",
        "--host",
        "h1",
        "--ttl",
        "10m",
        "--out",
        token.to_str().unwrap(),
    ];
    let created = server.as_operator(&create).await;
    assert!(created.status.success(), "{created:?}");
    assert_eq!(
        server.as_operator(&create).await.status.code(),
        Some(2),
        "nothing is overwritten"
    );
    assert_eq!(
        std::fs::metadata(&token).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let host = machine();
    let joining = server.join(host.path(), &token).spawn().unwrap();
    wait_for(&host.path().join("host.json")).await;
    let agent = Agent::start(host.path());
    let joined = joining.wait_with_output().await.unwrap();
    assert!(joined.status.success(), "{joined:?}");
    assert!(!dujiang_pki::KeyStore::exists(host.path()));
    let identity = host.path().join("identity/agent.pem");
    let name = Bundle::read(&identity).unwrap().name().unwrap().to_string();
    assert_eq!(
        name,
        format!("spiffe://{PLATFORM}/dc/chengdu-1/host/h1/agent")
    );
    // The agent uses its certificate to obtain those of its host's processes.
    wait_for(&identity.with_file_name("gateway.pem")).await;
    let tokens = server.tokens().await;
    assert_eq!(
        (&tokens[0]["created_by"], &tokens[0]["host"]),
        (&"zhang".into(), &"h1".into())
    );

    // A used token is rejected, and neither a repeated join nor a restarted agent needs it.
    let rejected = server
        .join(machine().path(), &token)
        .output()
        .await
        .unwrap();
    let output_text = String::from_utf8_lossy(&rejected.stderr).into_owned();
    assert!(
        !rejected.status.success() && output_text.contains("works once"),
        "{output_text}"
    );
    assert!(
        server
            .join(host.path(), &token)
            .output()
            .await
            .unwrap()
            .status
            .success()
    );
    drop(agent);
    std::fs::remove_file(identity.with_file_name("gateway.pem")).unwrap();
    let _agent = Agent::start(host.path());
    wait_for(&identity.with_file_name("gateway.pem")).await;
}
