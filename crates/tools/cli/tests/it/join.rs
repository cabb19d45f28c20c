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

use crate::support::{DEADLINE, PLATFORM, SECRET, TestServer, data_center, dujiang};

/// An agent that is stopped gracefully on drop, together with its gateway.
struct Agent(std::process::Child);

impl Agent {
    fn start(command: Command, data: &Path) -> Self {
        let mut command = command.into_std();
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

    /// Builds the command of an agent with its own empty data directory.
    fn agent(&self, dc: &str, data: &Path, token: &Path) -> Command {
        let mut command = dujiang();
        command.arg("--data").arg(data);
        command.args(["agent", "--dc", dc, "--control", &self.control, "--join"]).arg(token);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }
}

#[tokio::test]
async fn join_token_admits_one_agent() {
    let server = TestServer::start().await;
    server.apply(&data_center("chengdu-1", 93, "dmz")).await;
    let token = server.dir.path().join("chengdu-1.token");
    let created = server
        .as_operator(&[
            "token",
            "create",
            "--dc",
            "chengdu-1",
            "--ttl",
            "10m",
            "--out",
            token.to_str().unwrap(),
        ])
        .await;
    assert!(created.status.success(), "{created:?}");
    let again =
        server.as_operator(&["token", "create", "--dc", "chengdu-1", "--out", token.to_str().unwrap()]).await;
    assert_eq!(again.status.code(), Some(2), "nothing is overwritten");
    assert_eq!(std::fs::metadata(&token).unwrap().permissions().mode() & 0o777, 0o600);

    // A token for another data center is rejected before it is sent.
    let elsewhere = tempfile::tempdir().unwrap();
    let rejected = server.agent("chengdu-2", elsewhere.path(), &token).output().await.unwrap();
    assert!(!rejected.status.success());
    let output_text = String::from_utf8_lossy(&rejected.stderr).into_owned();
    assert!(output_text.contains("is not for chengdu-2"), "{output_text}");

    let machine = tempfile::tempdir().unwrap();
    let agent = Agent::start(server.agent("chengdu-1", machine.path(), &token), machine.path());
    let identity = machine.path().join("dc/chengdu-1/identity/agent.pem");
    let start = Instant::now();
    while server.tokens().await[0]["used"].is_null() || !identity.exists() {
        assert!(start.elapsed() < DEADLINE, "the agent does not join");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let secret = machine.path().join("secret");
    assert_eq!(std::fs::read_to_string(&secret).unwrap(), SECRET);
    assert_eq!(std::fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
    let name = Bundle::read(&identity).unwrap().name().unwrap().to_string();
    assert_eq!(name, format!("spiffe://{PLATFORM}/dc/chengdu-1/agent"));
    // The agent uses its certificate to obtain those of its data center's processes.
    while !identity.with_file_name("gateway.pem").exists() {
        assert!(start.elapsed() < DEADLINE, "the gateway's certificate is not issued");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let tokens = server.tokens().await;
    assert_eq!((&tokens[0]["created_by"], &tokens[0]["dc"]), (&"zhang".into(), &"chengdu-1".into()));
    drop(agent);

    // A used token is rejected, and the restarted agent does not need it.
    let attacker = tempfile::tempdir().unwrap();
    let rejected = server.agent("chengdu-1", attacker.path(), &token).output().await.unwrap();
    let output_text = String::from_utf8_lossy(&rejected.stderr).into_owned();
    assert!(!rejected.status.success() && output_text.contains("works once"), "{output_text}");
    let _agent = Agent::start(server.agent("chengdu-1", machine.path(), &token), machine.path());
    std::fs::remove_file(identity.with_file_name("gateway.pem")).unwrap();
    let start = Instant::now();
    while !identity.with_file_name("gateway.pem").exists() {
        assert!(start.elapsed() < DEADLINE, "the agent does not restart");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
