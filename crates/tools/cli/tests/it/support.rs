//! A real control server without agents, and helpers that run the CLI against it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use dujiang_pki::testing::TestCa;
use dujiang_pki::{IssuancePolicy, KeyStore};
use dujiang_service::files::write_credential;
use dujiang_service::ports::free_address;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
pub(crate) const EXAMPLE: &str = include_str!("../../../../../examples/two-regions.yaml");
/// The name of the software HSM's configuration file, which the server reads only once it uses an HSM.
pub(crate) const SOFTHSM_CONFIG: &str = "softhsm2.conf";
pub(crate) const PLATFORM: &str = "test";

/// The CLI, without the global options from the environment.
pub(crate) fn dujiang() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
    command.stdin(Stdio::null()).kill_on_drop(true);
    for name in [
        "DUJIANG_DATA",
        "DUJIANG_CONTROL",
        "DUJIANG_IDENTITY",
        "DUJIANG_CONTEXT",
        "DUJIANG_SCOPE",
    ] {
        command.env_remove(name);
    }
    command
}

/// Standard output followed by standard error.
pub(crate) fn printed(output: &Output) -> String {
    [&output.stdout, &output.stderr]
        .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
        .concat()
}

pub(crate) struct TestServer {
    process: Child,
    launcher: Command,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) control: String,
    pub(crate) console: String,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        Self::with(None, "control.log").await
    }

    /// Starts a server and waits until it leads. With a CA, the console uses TLS.
    pub(crate) async fn with(console_ca: Option<&TestCa>, log: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        KeyStore::create(data, &PLATFORM.parse().unwrap(), IssuancePolicy::default()).unwrap();

        let create = [
            "operator",
            "create",
            "zhang",
            "--out",
            "zhang.pem",
            "--data",
            ".",
        ];
        assert!(
            dujiang()
                .args(create)
                .current_dir(data)
                .status()
                .await
                .unwrap()
                .success()
        );

        let control = free_address().to_string();
        let console = free_address().to_string();
        let mut command = dujiang();
        command
            .args([
                "control",
                "--listen",
                &control,
                "--console",
                &console,
                "--data",
            ])
            .arg(data);
        if let Some(ca) = console_ca {
            let file = data.join("console.pem");
            write_credential(&file, ca.bundle("control").to_pem()).unwrap();
            command.arg("--console-certificate").arg(file);
        }
        command
            .env("DUJIANG_LOG", "debug")
            .env("SOFTHSM2_CONF", data.join(SOFTHSM_CONFIG))
            .stderr(File::create(data.join(log)).unwrap());

        let scheme = if console_ca.is_some() {
            "https"
        } else {
            "http"
        };
        let mut server = Self {
            process: command.spawn().unwrap(),
            launcher: command,
            dir,
            control: format!("https://{control}"),
            console: format!("{scheme}://{console}"),
        };
        server.until_leading().await;
        server
    }

    pub(crate) async fn stop(&mut self) {
        self.process.kill().await.unwrap();
    }

    /// Starts a stopped server again, and waits until it leads.
    pub(crate) async fn resume(&mut self) {
        self.process = self.launcher.spawn().unwrap();
        self.until_leading().await;
    }

    async fn until_leading(&mut self) {
        let deadline = Instant::now() + DEADLINE;
        while !printed(&self.as_operator(&["status", "-o", "json"]).await)
            .contains("\"leader\": \"control\"")
        {
            assert_eq!(
                self.process.try_wait().unwrap(),
                None,
                "the control server exited"
            );
            assert!(
                Instant::now() < deadline,
                "the control server does not respond"
            );

            sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// A command with an operator certificate, run in the server's directory.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = dujiang();
        command.args(args).args([
            "--control",
            &self.control,
            "--identity",
            "zhang.pem",
            "--data",
            ".",
        ]);
        command.current_dir(self.dir.path());

        command
    }

    pub(crate) async fn as_operator(&self, args: &[&str]) -> Output {
        timeout(DEADLINE, self.command(args).output())
            .await
            .unwrap()
            .unwrap()
    }

    /// Runs a command line, asserts its exit code and that its output contains `expected`, and returns the output.
    pub(crate) async fn expect(&self, line: &str, code: i32, expected: &str) -> String {
        let output = self.as_operator(&line.split(' ').collect::<Vec<_>>()).await;
        let text = printed(&output);
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{line}: {}\n{text}",
            output.status
        );

        text
    }

    /// Runs `secret set` with `value` on standard input, and returns the output.
    pub(crate) async fn set_secret(&self, application: &str, key: &str, value: &str) -> String {
        fs::write(self.path("value"), value).unwrap();
        let mut command = self.command(&["secret", "set", application, key]);
        command.stdin(File::open(self.path("value")).unwrap());
        printed(&timeout(DEADLINE, command.output()).await.unwrap().unwrap())
    }

    pub(crate) async fn apply(&self, source: &str) {
        fs::write(self.path("input.yaml"), source).unwrap();
        self.expect("apply -f input.yaml", 0, "").await;
    }
}

/// The YAML document of a data center on the network `127.0.SUBNET.0/24`.
pub(crate) fn data_center(name: &str, subnet: u8, zone: &str) -> String {
    format!(
        "---\napiVersion: dujiang/v1\nkind: DataCenter\nmetadata: {{ name: {name}, labels: {{ zone: {zone} }} }}\n\
         spec: {{ region: r, network: 127.0.{subnet}.0/24, gateway: {{ port: 8080, threads: 1 }} }}\n"
    )
}
