//! Runs the bank server binary as a child process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dujiang_sdk::UnitContext;
use dujiang_sdk::testing::DATABASE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::wait_for;

/// Arguments that enable simulated interbank clearing.
const CLEARING_ARGS: [&str; 2] = ["--clearing", "simulated"];
const IDENTITY_ARGS: [&str; 4] = ["--bank-code", "402651000017", "--bic", "DUJGCNBD"];

pub(crate) struct Bank {
    address: SocketAddr,
    dir: PathBuf,
    name: String,
    units: PathBuf,
    /// Automatic cut-off time.
    pub(crate) cut_off: Option<&'static str>,
    /// Initial business day.
    pub(crate) first_day: Option<&'static str>,
    /// Whether simulated clearing is enabled.
    pub(crate) clearing: bool,
    /// Whether opening an account requires KYC.
    pub(crate) require_kyc: bool,
    /// Whether old months move to the archive.
    pub(crate) archives: bool,
    child: Option<Child>,
}

impl Bank {
    /// Writes the units file; nothing runs yet.
    pub(crate) fn new(dir: &Path, unit: &str, slots: &str, mesh: &str, database_port: u16) -> Self {
        let address = dujiang_service::ports::free_address();
        let units = dir.join(format!("{unit}.units.json"));
        let bank = Self {
            address,
            dir: dir.to_owned(),
            name: unit.to_owned(),
            units,
            cut_off: None,
            first_day: None,
            clearing: false,
            require_kyc: false,
            archives: false,
            child: None,
        };

        bank.write_units(slots, mesh, database_port);
        bank
    }

    /// Replaces the units file as the agent does.
    pub(crate) fn write_units(&self, slots: &str, mesh: &str, database_port: u16) {
        let file = serde_json::json!({"dc": "a", "mesh": mesh, "is_version_final": true, "units": [{
            "unit": self.name, "application": DATABASE, "host": "127.0.0.1", "port": database_port,
            "database": DATABASE, "role": DATABASE, "slots": [slots]}], "issuers": {DATABASE: super::tokens::ISSUER.entry()}});
        dujiang_service::files::write_json(&self.units, &file).unwrap();
    }

    /// Adds a remote unit, identified by one of its slots, to the units file.
    pub(crate) fn add_remote_unit(&self, unit: &str, slot: u16) {
        self.set(
            "remote_units",
            serde_json::json!([{"unit": unit, "application": DATABASE, "slot": slot}]),
        );
    }

    /// Replaces one field of the units file.
    pub(crate) fn set(&self, field: &str, value: serde_json::Value) {
        let mut file: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&self.units).unwrap()).unwrap();
        file[field] = value;
        dujiang_service::files::write_json(&self.units, &file).unwrap();
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.name))
    }

    pub(crate) async fn start(&mut self) {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())
            .unwrap();
        let child = self
            .command(&["--listen", &self.address.to_string()])
            .args(IDENTITY_ARGS)
            .args(self.cut_off.iter().flat_map(|time| ["--cut-off", time]))
            .args(self.first_day.iter().flat_map(|day| ["--first-day", day]))
            .args(self.clearing.then_some(CLEARING_ARGS).into_iter().flatten())
            .args(self.require_kyc.then_some("--require-kyc"))
            .args(self.archives.then_some("--archive-after-days=125"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();

        self.child = Some(child);
        let url = format!("https://{}/readyz", self.address);
        let http = dujiang_sdk::testing::gateway_client();
        wait_for("the bank is ready", || {
            let exit = self
                .child
                .as_mut()
                .and_then(|child| child.try_wait().unwrap());
            assert!(
                exit.is_none(),
                "the bank exited during startup with {exit:?}:\n{}",
                self.log()
            );

            async {
                http.get(&url)
                    .send()
                    .await
                    .ok()
                    .filter(|response| response.status().is_success())
            }
        })
        .await;
    }

    /// Builds a command with the units, secret and identity arguments.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang-bank"));
        let identity = dujiang_sdk::testing::instance_identity(&self.dir, DATABASE);
        command.args(args).arg("--units").arg(&self.units);
        command
            .arg("--secret")
            .arg(self.dir.join("secret"))
            .arg("--identity")
            .arg(identity);

        command
    }

    /// Opens a separate connection to the unit.
    pub(crate) async fn unit(&self) -> UnitContext {
        self.open_as(&dujiang_bank::Bank::default()).await
    }

    /// Connects to the unit as `application`, which creates its schema if the database is empty.
    pub(crate) async fn open_as(&self, application: &impl dujiang_sdk::Application) -> UnitContext {
        let identity = dujiang_sdk::testing::instance_identity(&self.dir, DATABASE);
        let secret = self.dir.join("secret");
        wait_for("the unit's database answers", || async {
            match dujiang_sdk::local_primaries(application, &self.units, &secret, &identity).await {
                Err(dujiang_sdk::StartError::UnitUnavailable { .. }) => None,
                result => result.unwrap().pop(),
            }
        })
        .await
    }

    /// Seeds the local units and returns the new account numbers.
    pub(crate) async fn seed(&self, accounts: usize) -> Vec<String> {
        let mut command = self.command(&["seed", "--accounts", &accounts.to_string()]);
        let output = tokio::task::spawn_blocking(move || command.output().unwrap())
            .await
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );

        String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Runs `dujiang-bank journal` and returns stdout or stderr. Retries while the database is unavailable.
    pub(crate) async fn journal(&self, args: &[&str]) -> Result<String, String> {
        let args = [&["journal"], args].concat();
        wait_for("the journal is read", || async {
            // A file needs no databases.
            let mut command = if args.contains(&"--file") {
                let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang-bank"));
                command.args(&args);
                command
            } else {
                self.command(&args)
            };
            let output = tokio::task::spawn_blocking(move || command.output().unwrap())
                .await
                .unwrap();
            let text = |bytes| String::from_utf8(bytes).unwrap();
            let stdout = text(output.stdout);
            let stderr = text(output.stderr);
            let unavailable = ["unit.unavailable", "no unit is at home"]
                .iter()
                .any(|why| stderr.contains(why));

            (!unavailable).then(|| {
                if output.status.success() {
                    Ok(stdout)
                } else {
                    Err(stderr)
                }
            })
        })
        .await
    }

    /// Runs `dujiang-bank audit -o json` until it prints a report; returns the exit code and the report.
    pub(crate) async fn audit(&self) -> (Option<i32>, serde_json::Value) {
        wait_for("the audit completes", || async {
            let mut command = self.command(&["audit", "-o", "json"]);
            let output = tokio::task::spawn_blocking(move || command.output().unwrap())
                .await
                .unwrap();
            let report: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;

            // The command has audited no unit, for example because a statement has timed out.
            if report == serde_json::json!({}) {
                eprintln!("{}", String::from_utf8_lossy(&output.stderr));
                return None;
            }

            Some((output.status.code(), report))
        })
        .await
    }

    /// Runs `dujiang-bank convert`, and asserts its exit code. Returns stdout followed by stderr.
    pub(crate) async fn convert(&self, args: &[&str], expected_code: i32) -> String {
        let (code, text) = wait_for("the conversion ends", || async {
            let mut command = self.command(&[&["convert"], args].concat());
            let output = tokio::task::spawn_blocking(move || command.output().unwrap())
                .await
                .unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            eprintln!("{text}");

            // On a busy machine, a connection or a statement of an audit can time out.
            let is_final = output.status.success()
                || text.contains("found discrepancies")
                || text.contains("platform finalize")
                || text.contains("has stopped");
            is_final.then_some((output.status.code(), text))
        })
        .await;

        assert_eq!(code, Some(expected_code), "{text}");
        text
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.child.as_ref().unwrap().id();
        kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
    }

    /// Sends SIGKILL and waits.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends SIGTERM and returns the exit code.
    pub(crate) async fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::SIGTERM);
        let mut child = self.child.take().unwrap();
        tokio::task::spawn_blocking(move || child.wait().unwrap().code())
            .await
            .unwrap()
    }
}

impl Drop for Bank {
    fn drop(&mut self) {
        self.kill();
    }
}
