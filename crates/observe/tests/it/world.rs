//! Data centers with nothing in them but an observer.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use axum::routing::post;
use axum::{Json, Router};
use dujiang_identity::testing::TestAuthority;
use dujiang_identity::{Expect, Identity, Role, http_client};
use dujiang_observe::{ObserveError, Options, run};
use dujiang_types::DcId;
use dujiang_types::platform::DataCenterSpec;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// For a Prometheus that starts, looks at everything twice and sends it, on a machine that does other things, too.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A sample for the past every so often: three looks at every process.
const PAST_EVERY: Duration = Duration::from_secs(30);

/// A platform of two data centers, in networks that no other test has.
pub(crate) struct World {
    data: TempDir,
    authority: TestAuthority,
    sites: Vec<(DcId, DataCenterSpec)>,
    /// What whoever is to be woken was told.
    told: Arc<Mutex<Vec<Value>>>,
    /// Mail that came.
    mail: Arc<Mutex<String>>,
}

/// An observer that runs.
pub(crate) struct Running {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), ObserveError>>,
}

impl Running {
    /// Ends it in order.
    pub(crate) async fn stop(self) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap().unwrap();
    }

    /// Has it vanish without a word; its Prometheus stays.
    pub(crate) async fn vanish(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }
}

/// Ends what a test that failed has left.
impl Drop for World {
    fn drop(&mut self) {
        let programs = ["prometheus", "history", "alertmanager"];
        let left = (0..self.sites.len()).flat_map(|site| programs.map(|name| self.pid(site, name)));
        for pid in left.flatten() {
            let _ = std::process::Command::new("kill").args(["-9", &pid.to_string()]).status();
        }
    }
}

impl World {
    pub(crate) async fn new() -> Self {
        let told = Arc::<Mutex<Vec<Value>>>::default();
        let pager = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", pager.local_addr().unwrap());
        let heard = Arc::clone(&told);
        let hear = async move |Json(call): Json<Value>| heard.lock().unwrap().push(call);
        tokio::spawn(async { axum::serve(pager, Router::new().route("/", post(hear))).await });
        let (mail, post_office) = post_office().await;
        let data = tempfile::tempdir().unwrap();
        // Ports are the same in every data center; addresses of this network belong to this process.
        let pid = std::process::id();
        let network = |site: u32| format!("127.{}.{}.0/24", 100 + pid / 128 % 128, pid % 128 * 2 + site);
        let names = ["a", "b"].into_iter().zip(0..);
        let record = |(name, site)| {
            json!({"kind": "datacenters", "name": name, "status": {}, "spec":
                {"region": "r", "network": network(site), "gateway": {"port": 8080, "threads": 1}, 
                    "telemetry": {"alerts": {"critical": url, "warning": "mailto:li@bank.example", "heartbeat": url},
                    "mail": {"server": post_office, "from": "dujiang@bank.example", "plain": true}}}})
        };
        let records: Vec<Value> = names.map(record).collect();
        let mut sites = Vec::new();
        for record in &records {
            let dc: DcId = serde_json::from_value(record["name"].clone()).unwrap();
            let folder = data.path().join("dc").join(dc.as_str());
            std::fs::create_dir_all(&folder).unwrap();
            let known = json!({"data_centers": records, "applications": [], "units": []});
            std::fs::write(folder.join("known.json"), known.to_string()).unwrap();
            sites.push((dc, serde_json::from_value(record["spec"].clone()).unwrap()));
        }
        Self { data, authority: TestAuthority::default(), sites, told, mail }
    }

    /// Starts the observer of a data center.
    pub(crate) fn start(&self, site: usize) -> Running {
        let (dc, spec) = self.sites[site].clone();
        let identity_file = self.identity(&format!("dc/{dc}/observer"), spec.main_host());
        let options = Options {
            identity: Identity::from_file(&identity_file).unwrap(),
            dc,
            data: self.data.path().to_owned(),
            identity_file,
            control: vec![],
            members: BTreeMap::new(),
            listen: spec.observer_address(),
            past_every: PAST_EVERY,
        };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async { run(options, async { drop(stopped.await) }).await });
        Running { stop, task }
    }

    fn identity(&self, path: &str, address: IpAddr) -> PathBuf {
        let file = self.data.path().join(path.replace('/', "-"));
        self.authority
            .authority()
            .issue(&self.authority.name(path), &[address])
            .unwrap()
            .write(&file)
            .unwrap();
        file
    }

    /// Names a server of the bank's for a data center's figures in its manifest.
    pub(crate) fn name_metrics(&self, site: usize, metrics: &Value) {
        let dc = &self.sites[site].0;
        let path = self.data.path().join("dc").join(dc.as_str()).join("known.json");
        let mut known: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        let records = known["data_centers"].as_array_mut().unwrap();
        let record = records.iter_mut().find(|record| record["name"] == dc.as_str()).unwrap();
        record["spec"]["telemetry"]["metrics"] = metrics.clone();
        // Whole at once: it is read all the time.
        let new = path.with_extension("new");
        std::fs::write(&new, known.to_string()).unwrap();
        std::fs::rename(new, path).unwrap();
    }

    /// Where an observer answers.
    pub(crate) fn address(&self, site: usize) -> SocketAddr {
        self.sites[site].1.observer_address()
    }

    /// A client with an identity of the platform.
    pub(crate) fn client(&self, who: &str) -> reqwest::Client {
        let to_observers = Expect::roles(&[Role::Observer]);
        http_client(&self.authority.identity(who), to_observers).unwrap().build().unwrap()
    }

    /// Series an observer has now for an expression.
    pub(crate) async fn query(&self, site: usize, expression: &str) -> Vec<Value> {
        let url = format!("https://{}", self.address(site));
        ask(&self.client("operator/li"), &url, "query", &[("query", expression)]).await
    }

    /// How many samples of the last hour there are, as whoever is told who asks for more than the last days.
    pub(crate) async fn samples_of_the_past(&self, site: usize, series: &str) -> Option<f64> {
        const LONG: u64 = 16 * 24 * 60 * 60;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        let [start, end, step] = [now - LONG, now, LONG].map(|seconds| seconds.to_string());
        let counted = format!("count_over_time({series}[1h])");
        let range = [("query", counted.as_str()), ("start", &start), ("end", &end), ("step", &step)];
        let url = format!("https://{}", self.address(site));
        let found = ask(&self.client("operator/li"), &url, "query_range", &range).await;
        found.first()?["values"].as_array()?.last()?[1].as_str()?.parse().ok()
    }

    /// Waits until there is something for an expression.
    pub(crate) async fn until(&self, site: usize, expression: &str) -> Vec<Value> {
        let found = async || Some(self.query(site, expression).await).filter(|found| !found.is_empty());
        self.until_some(expression, found).await
    }

    /// Waits until somebody was told of an alert, and returns it.
    pub(crate) async fn until_told(&self, alert: &str) -> Value {
        let told = async || {
            let told = self.told.lock().unwrap().clone();
            let mut alerts = told.iter().flat_map(|call| call["alerts"].as_array().unwrap().clone());
            alerts.find(|told| told["labels"]["alertname"] == alert)
        };
        self.until_some(alert, told).await
    }

    /// Waits until mail has come about an alert, and returns all of it.
    pub(crate) async fn until_mailed(&self, alert: &str) -> String {
        let come = async || Some(self.mail.lock().unwrap().clone()).filter(|mail| mail.contains(alert));
        self.until_some(alert, come).await
    }

    /// Has a process of a data center write a line.
    pub(crate) fn write_log(&self, site: usize, line: &str) {
        let folder = self.data.path().join("dc").join(self.sites[site].0.as_str()).join("log");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("bank-0.log"), format!("{line}\n")).unwrap();
    }

    /// Waits until there is something.
    pub(crate) async fn until_some<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(found) = look().await {
                return found;
            }
            assert!(Instant::now() < deadline, "there is never anything for {what}: {}", self.log());
            sleep(LOOK_EVERY).await;
        }
    }

    /// What everything that was run has said.
    fn log(&self) -> String {
        let folders =
            self.sites.iter().map(|(dc, _)| self.data.path().join("dc").join(dc.as_str()).join("log"));
        // Where no observer was started there is none.
        let logs = folders.filter_map(|folder| std::fs::read_dir(folder).ok()).flatten().flatten();
        logs.filter_map(|log| std::fs::read_to_string(log.path()).ok()).collect()
    }

    /// A program that a data center's observer runs, as it is written down.
    pub(crate) fn pid(&self, site: usize, name: &str) -> Option<i64> {
        let folder = self.data.path().join("dc").join(self.sites[site].0.as_str());
        let record = folder.join("run").join(name).with_extension("json");
        let record: Value = serde_json::from_str(&std::fs::read_to_string(record).ok()?).unwrap();
        record["pid"].as_i64()
    }
}

/// What a server of the Prometheus HTTP API answers; nothing if it does not.
pub(crate) async fn ask(
    client: &reqwest::Client,
    server: &str,
    call: &str,
    parameters: &[(&str, &str)],
) -> Vec<Value> {
    let form = reqwest::Url::parse_with_params("https://x", parameters).unwrap();
    let request = client.post(format!("{server}/api/v1/{call}")).body(form.query().unwrap().to_owned());
    let request = request.header("content-type", "application/x-www-form-urlencoded");
    let Ok(answer) = request.send().await else { return vec![] };
    let answer: Value = answer.json().await.unwrap_or_default();
    answer["data"]["result"].as_array().cloned().unwrap_or_default()
}

/// Somebody who takes mail, as much of SMTP as that needs (RFC 5321): what was said, and where to.
async fn post_office() -> (Arc<Mutex<String>>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, mail) = (listener.local_addr().unwrap().to_string(), Arc::<Mutex<String>>::default());
    let taken = Arc::clone(&mail);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let taken = Arc::clone(&taken);
            tokio::spawn(async move { take_mail(client, &taken).await });
        }
    });
    (mail, address)
}

async fn take_mail(client: TcpStream, mail: &Mutex<String>) -> std::io::Result<()> {
    let (said, mut answer) = client.into_split();
    let mut lines = BufReader::new(said).lines();
    answer.write_all(b"220 here\r\n").await?;
    let mut is_letter = false;
    while let Some(line) = lines.next_line().await? {
        mail.lock().unwrap().extend([line.as_str(), "\n"]);
        let next: &[u8] = match line.as_str() {
            "DATA" => b"354 go on\r\n",
            "." => b"250 taken\r\n",
            _ if is_letter => b"",
            _ => b"250 well\r\n",
        };
        is_letter = line == "DATA" || (is_letter && line != ".");
        answer.write_all(next).await?;
    }
    Ok(())
}
