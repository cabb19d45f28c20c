//! Executes the commands of the recovery runbooks under `up --ha`, where the host `chengdu-1a` is called `chengdu-1`.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use dujiang_agent::member::Peers;
use dujiang_api::host::etcd_member::MemberState;
use dujiang_local::processes;
use dujiang_pki::Identity;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, TIMEOUT};
use dujiang_types::DcId;
use tokio::process::Command;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for one command of a runbook, which is long enough for a drill.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The operators li and wang, at the control hosts and at a laptop.
pub(super) struct Operators<'a> {
    cluster: &'a Cluster,
    /// The operators' working directory, which holds their certificates.
    pub(super) dir: PathBuf,
}

impl<'a> Operators<'a> {
    pub(super) async fn new(cluster: &'a Cluster) -> Self {
        let dir = cluster.data().parent().unwrap().to_owned();
        for name in ["li", "wang"] {
            let file = dir.join(format!("{name}.pem")).display().to_string();
            cluster
                .dujiang(&["operator", "create", name, "--out", &file])
                .await
                .unwrap();
        }

        Self { cluster, dir }
    }

    /// Runs the first `console` block under a heading of `docs/PAGE.md`, and returns the output. The heading may have a step number.
    pub(super) async fn follow(&self, page: &str, heading: &str) -> String {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/{page}.md"));
        let text = std::fs::read_to_string(file).unwrap();
        let (_, section) = text.split_once(&format!(" {heading}\n")).unwrap();
        let (_, block) = section.split_once("```console\n").unwrap();

        let mut output = String::new();
        for line in block.lines().take_while(|line| *line != "```") {
            let line = line.replace("REQUEST", request_in(&output));
            match self.run(&line).await {
                Ok(printed) => output.push_str(&printed),
                Err(error) => panic!("{line}: {error}\n{}", self.diagnostics().await),
            }
        }

        output
    }

    /// Runs `HOST# COMMAND` or `laptop$ COMMAND`, and returns its output or its error.
    pub(super) async fn run(&self, line: &str) -> io::Result<String> {
        let line = DATA_CENTERS.iter().fold(line.to_owned(), |line, dc| {
            line.replace(&format!("{dc}a"), dc)
        });
        let words: Vec<&str> = line.split(' ').collect();
        let host = words[0].strip_suffix('#');
        if words[1] == "systemctl" {
            self.set_power(&host.unwrap().parse().unwrap(), words[2] == "start")
                .await;
            return Ok(String::new());
        }

        let mut command = Command::new(self.cluster.binary(words[1]));
        if let Some(host) = host {
            command
                .arg("--data")
                .arg(self.cluster.data().join("dc").join(host));
        } else {
            command
                .args(["--data", "laptop"])
                .env("XDG_STATE_HOME", &self.dir)
                .env("DUJIANG_IDENTITY", "li.pem")
                .env(
                    "DUJIANG_CONTROL",
                    self.cluster.control().unwrap().endpoints().join(","),
                );
        }
        command
            .args(&words[2..])
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .kill_on_drop(true);

        let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await;
        let output = output??;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            return Ok(printed);
        }

        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(format!("{printed}{stderr}")))
    }

    /// Asserts that a command fails with this text.
    pub(super) async fn assert_refused(&self, line: &str, expected: &str) {
        let error = self.run(line).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }

    /// Powers a host on, or powers it off and waits until its processes are gone.
    pub(super) async fn set_power(&self, dc: &DcId, on: bool) {
        self.cluster.set_power(dc, on).unwrap();

        let started = Instant::now();
        while !on
            && !processes::find(self.cluster.data(), Some(dc))
                .unwrap()
                .is_empty()
        {
            assert!(started.elapsed() < TIMEOUT, "{dc} is still running");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the agent in the data center with this index reports this state of its etcd member.
    pub(super) async fn until_member(&self, number: u8, state: MemberState) {
        let peers = Peers::new(&Identity::from_file(&self.dir.join("li.pem")).unwrap()).unwrap();
        let address: IpAddr = self.cluster.host(number).parse().unwrap();

        let started = Instant::now();
        loop {
            let reports = peers.members(&[address].into()).await;
            if reports
                .get(&address)
                .is_some_and(|report| report.state == state)
            {
                return;
            }

            assert!(
                started.elapsed() < TIMEOUT,
                "never {state}: {reports:?}\n{}",
                self.diagnostics().await
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn diagnostics(&self) -> String {
        let status = self.cluster.dujiang(&["status"]).await;
        let mut lines = vec![status.unwrap_or_else(|failure| failure.to_string())];

        for dc in DATA_CENTERS {
            let log = self.cluster.data().join(format!("dc/{dc}/log/agent.log"));
            let log = std::fs::read_to_string(log).unwrap_or_default();
            let changes = log.lines().filter(|line| line.contains("etcd member"));
            lines.extend(changes.map(|line| format!("{dc}: {line}")));
        }

        lines.join("\n")
    }
}

/// The name of the request that a command's output asks to approve; empty if there is none.
pub(super) fn request_in(output: &str) -> &str {
    let line = output.lines().find(|line| line.contains("must approve"));
    line.and_then(|line| line.rsplit(' ').next())
        .unwrap_or_default()
}
