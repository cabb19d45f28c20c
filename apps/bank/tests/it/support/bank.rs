//! An instance of the bank: the real program in a process of its own.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dujiang_sdk::UnitContext;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{free_port, until};

/// What gives it a way to another bank.
const OTHERS: [&str; 4] = ["--clearing", "simulated", "--bank-code", "402651000017"];

pub(crate) struct Bank {
    address: SocketAddr,
    folder: PathBuf,
    name: String,
    units: PathBuf,
    /// When it takes cut-offs by itself.
    pub(crate) cut_off: Option<&'static str>,
    /// The business day its unit begins with.
    pub(crate) first_day: Option<&'static str>,
    /// True if it has a way to another bank, which is simulated.
    pub(crate) has_others: bool,
    /// True if it opens accounts for identified customers only.
    pub(crate) identify: bool,
    child: Option<Child>,
}

impl Bank {
    /// Writes the units file; nothing runs yet.
    pub(crate) fn new(folder: &Path, unit: &str, slots: &str, mesh: &str, database_port: u16) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let units = folder.join(format!("{unit}.units.json"));
        let bank = Self {
            address,
            folder: folder.to_owned(),
            name: unit.to_owned(),
            units,
            cut_off: None,
            first_day: None,
            has_others: false,
            identify: false,
            child: None,
        };
        bank.write_units(slots, mesh, database_port);
        bank
    }

    /// Replaces the units file as the agent does.
    pub(crate) fn write_units(&self, slots: &str, mesh: &str, database_port: u16) {
        let file = serde_json::json!({"dc": "a", "mesh": mesh, "units": [{
            "unit": self.name, "application": "bank", "host": "127.0.0.1", "port": database_port,
            "database": "bank", "role": "bank", "slots": [slots]}], "issuers": {"bank": super::tokens::ISSUER.entry()}});
        let fresh = self.units.with_extension("new");
        std::fs::write(&fresh, file.to_string()).unwrap();
        std::fs::rename(fresh, &self.units).unwrap();
    }

    /// Adds another unit to the file: one without a replica in this data center, of which one slot is told.
    pub(crate) fn also_knows(&self, unit: &str, slot: u16) {
        self.set("elsewhere", serde_json::json!([{"unit": unit, "application": "bank", "slot": slot}]));
    }

    /// Replaces one field of the units file.
    pub(crate) fn set(&self, field: &str, value: serde_json::Value) {
        let mut file: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&self.units).unwrap()).unwrap();
        file[field] = value;
        let fresh = self.units.with_extension("new");
        std::fs::write(&fresh, file.to_string()).unwrap();
        std::fs::rename(fresh, &self.units).unwrap();
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn log_path(&self) -> PathBuf {
        self.folder.join(format!("{}.log", self.name))
    }

    pub(crate) async fn start(&mut self) {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.log_path()).unwrap();
        let child = self
            .program(&["--listen", &self.address.to_string()])
            .args(self.cut_off.iter().flat_map(|time| ["--cut-off", time]))
            .args(self.first_day.iter().flat_map(|day| ["--first-day", day]))
            .args(self.has_others.then_some(OTHERS).into_iter().flatten())
            .args(self.identify.then_some("--identify"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
        let url = format!("https://{}/readyz", self.address);
        let http = dujiang_sdk::testing::gateway_client();
        until("the bank is ready", || async {
            http.get(&url).send().await.ok().filter(|answer| answer.status().is_success())
        })
        .await;
    }

    /// The program, with the files it works by.
    fn program(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang-bank"));
        let identity = dujiang_sdk::testing::instance_identity(&self.folder, "bank");
        command.args(args).arg("--units").arg(&self.units);
        command.arg("--secret").arg(self.folder.join("secret")).arg("--identity").arg(identity);
        command
    }

    /// The unit, for who works on it beside the instance.
    pub(crate) async fn unit(&self) -> UnitContext {
        let identity = dujiang_sdk::testing::instance_identity(&self.folder, "bank");
        let (bank, secret) = (dujiang_bank::Bank::default(), self.folder.join("secret"));
        until("the unit's database answers", || async {
            dujiang_sdk::at_home(&bank, &self.units, &secret, &identity).await.unwrap().pop()
        })
        .await
    }

    /// Seeds the units at home here; gives the numbers of the accounts that were opened.
    pub(crate) async fn seed(&self, accounts: usize) -> Vec<String> {
        let mut command = self.program(&["seed", "--accounts", &accounts.to_string()]);
        let done = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap().lines().map(str::to_owned).collect()
    }

    /// Runs `dujiang-bank journal`: what it prints, or what it says is wrong. A database that does not answer in time is asked again.
    pub(crate) async fn journal(&self, args: &[&str]) -> Result<String, String> {
        let args = [&["journal"], args].concat();
        until("the journal is read", || async {
            // A file needs no databases.
            let mut command = if args.contains(&"--file") {
                let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang-bank"));
                command.args(&args);
                command
            } else {
                self.program(&args)
            };
            let done = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
            let text = |bytes| String::from_utf8(bytes).unwrap();
            let (said, wrong) = (text(done.stdout), text(done.stderr));
            let away = ["unit.unavailable", "no unit is at home"].iter().any(|why| wrong.contains(why));
            (!away).then(|| if done.status.success() { Ok(said) } else { Err(wrong) })
        })
        .await
    }

    /// Runs `dujiang-bank audit -o json`: its exit code, and what it prints if its database answers in time.
    pub(crate) async fn audit(&self) -> (Option<i32>, serde_json::Value) {
        until("the books are audited", || async {
            let mut command = self.program(&["audit", "-o", "json"]);
            let done = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
            Some((done.status.code(), serde_json::from_slice(&done.stdout).ok()?))
        })
        .await
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = self.child.as_ref().unwrap().id();
        kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
    }

    /// SIGKILL, at once.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// SIGTERM; the exit code.
    pub(crate) async fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::SIGTERM);
        let mut child = self.child.take().unwrap();
        tokio::task::spawn_blocking(move || child.wait().unwrap().code()).await.unwrap()
    }
}

impl Drop for Bank {
    fn drop(&mut self) {
        self.kill();
    }
}
