//! Two servers and a relay, with a loop in place of the agents and the controller.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_api::application::features::{CacheEviction, KeyspaceEvents};
use dujiang_api::storage::cache::{CacheRoute, CacheStatus, READY};
use dujiang_assignment::cache_failover::{CacheHost, CacheView, ElectionTimer};
use dujiang_pki::ApplicationKey;
use dujiang_pki::testing::TestCa;
use dujiang_redis::{Directive, IDENTITY_FILE, Relay, Server, durable_config, executable};
use dujiang_types::{HostId, Secret};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// A lease duration so long that no test waits for it. The test clock starts beyond this time, so that the lease
/// expires as soon as the leader is lost.
const LEASE_MS: u64 = 600_000;

pub(crate) struct Member {
    pub(crate) state: CacheHost,
    pub(crate) driver: Server,
    pub(crate) process: Child,
    host: HostId,
    dir: TempDir,
    /// Keeps the port from other tests while the server is down.
    _reservation: TcpSocket,
}

/// A version of the application's key.
pub(crate) fn version(number: u32) -> ApplicationKey {
    ApplicationKey(Secret(format!("version {number}")))
}

fn spawn_server(dir: &Path) -> Child {
    let data = dir.join("data");
    fs::create_dir_all(&data).unwrap();

    Command::new(executable())
        .arg("../server.conf")
        .current_dir(data)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

impl Member {
    fn start(ca: &TestCa, key: &ApplicationKey, name: &str) -> Self {
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.set_reuseaddr(true).unwrap();
        reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = reservation.local_addr().unwrap();

        let host: HostId = name.parse().unwrap();
        let subject = format!("dc/{name}/application/shop");
        let dir = tempfile::tempdir().unwrap();
        ca.bundle(&subject)
            .write(&dir.path().join(IDENTITY_FILE))
            .unwrap();
        // The server then behaves as it does after failed rewrites of its append-only file.
        let config = durable_config(address, &host, key) + "auto-aof-rewrite-percentage 0\n";
        fs::write(dir.path().join("server.conf"), config).unwrap();

        Self {
            state: CacheHost {
                dc: name.parse().unwrap(),
                address,
                is_leaving: false,
                is_drained: false,
                report: None,
            },
            driver: Server::new(
                host.clone(),
                address,
                ca.identity(&subject),
                key.clone(),
                dir.path().to_owned(),
            ),
            process: spawn_server(dir.path()),
            host,
            dir,
            _reservation: reservation,
        }
    }

    pub(crate) fn erase(&self) {
        fs::remove_dir_all(self.dir.path().join("data")).unwrap();
    }

    /// Applies `damage` to the file to which the stopped server has appended its writes.
    pub(crate) fn damage(&self, damage: impl Fn(&mut Vec<u8>)) {
        let files = fs::read_dir(self.dir.path().join("data/appendonlydir")).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        let path = paths
            .filter(|path| path.to_string_lossy().ends_with(".incr.aof"))
            .max()
            .unwrap();

        let mut content = fs::read(&path).unwrap();
        damage(&mut content);
        fs::write(path, content).unwrap();
    }

    /// Sends a signal, such as `STOP`, to the server.
    pub(crate) async fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.process.id().unwrap());
        let status = Command::new("sh").args(["-c", &script]).status().await;
        assert!(status.unwrap().success());
    }

    pub(crate) fn restart(&mut self) {
        self.process = spawn_server(self.dir.path());
    }
}

pub(crate) struct Fixture {
    pub(crate) members: Vec<Member>,
    pub(crate) status: CacheStatus,
    pub(crate) key: ApplicationKey,
    /// The trusted versions of the application's key, the active one first.
    pub(crate) keys: watch::Sender<Vec<ApplicationKey>>,
    /// The relay's port.
    pub(crate) port: u16,
    pub(crate) has_leader: bool,
    pub(crate) failover_after_ms: u64,
    pub(crate) unclean_failover: bool,
    timer: ElectionTimer,
    routes: watch::Sender<Option<CacheRoute>>,
    started: Instant,
}

impl Fixture {
    /// Returns when the first member is the primary.
    pub(crate) async fn start() -> Self {
        let ca = TestCa::default();
        let key = ApplicationKey(Secret("key".to_owned()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut cache = Self {
            members: vec![Member::start(&ca, &key, "a"), Member::start(&ca, &key, "b")],
            status: CacheStatus::default(),
            keys: watch::Sender::new(vec![version(1)]),
            key: key.clone(),
            port: listener.local_addr().unwrap().port(),
            has_leader: true,
            failover_after_ms: LEASE_MS,
            unclean_failover: false,
            timer: ElectionTimer::default(),
            routes: watch::Sender::default(),
            started: Instant::now(),
        };

        let keys = cache.keys.subscribe();
        let relay = Relay {
            cache_key: Arc::new(move || keys.borrow().first().cloned()),
            identity: ca.identity("dc/b/application/shop"),
            is_password: Arc::new(move |text| key.is_token(text)),
            routes: cache.routes.subscribe(),
            memory: dujiang_redis::MemoryBudget::default(),
            barrier: dujiang_redis::Barrier::default(),
        };
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay.clone().serve(client));
            }
        });

        cache.wait_for_primary(0).await;
        cache
    }

    /// Runs each driver, and then the election.
    pub(crate) async fn step(&mut self) {
        let now_ms = 2 * LEASE_MS + u64::try_from(self.started.elapsed().as_millis()).unwrap();
        let keys = self.keys.borrow().clone();
        let directive = Directive {
            keys: &keys,
            status: &self.status,
            is_current: true,
            memory_mib: 16,
            keyspace_events: KeyspaceEvents::default(),
            eviction: CacheEviction::default(),
            now_ms,
            leader_seen_ms: if self.has_leader { now_ms } else { 0 },
            lease_ms: LEASE_MS,
        };

        for member in &mut self.members {
            let result = Box::pin(member.driver.reconcile(directive)).await;
            member.state.report = result
                .inspect_err(|error| eprintln!("{}: {error}", member.host))
                .ok();
        }

        let view = CacheView {
            data_centers: self
                .members
                .iter()
                .map(|member| member.state.dc.clone())
                .collect(),
            hosts: self
                .members
                .iter()
                .map(|member| (member.host.clone(), member.state.clone()))
                .collect(),
            unclean_failover: self.unclean_failover,
            failover_after_ms: self.failover_after_ms,
            now_ms,
            now: jiff::Timestamp::UNIX_EPOCH,
        };
        if self.has_leader {
            self.status = view.decide(&self.status, &mut self.timer);
            self.routes.send_replace(self.status.route());
        }
    }

    pub(crate) async fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        while !condition(self) {
            assert!(self.started.elapsed() < TIMEOUT, "{:#?}", self.status);
            tokio::time::sleep(POLL_INTERVAL).await;
            self.step().await;
        }
    }

    pub(crate) async fn wait_for_primary(&mut self, index: usize) {
        self.run_until(|cache| {
            cache.status.meets(READY) && cache.status.is_primary(&cache.members[index].host)
        })
        .await;
    }

    /// Whether the primary admits a client with this version of the key, according to its own ACL.
    pub(crate) async fn admits(&self, number: u32) -> bool {
        let route = self.status.route().unwrap();
        let password = version(number).cache_password(&format!("durable/client/{}", route.epoch));
        let identity = self.members[0].dir.path().join(IDENTITY_FILE);

        let mut client = Command::new(executable().replace("-server", "-cli"));
        client.args(["--tls", "-p", &route.address.port().to_string()]);
        for option in ["--cert", "--key", "--cacert"] {
            client.arg(option).arg(&identity);
        }
        client.args(["AUTH", &format!("client-{}", route.epoch), &password]);

        client.output().await.unwrap().stdout.starts_with(b"OK")
    }

    /// Runs a command on the first member's server directly, so that no barrier applies.
    pub(crate) async fn peek(&self, arguments: &[&str]) -> String {
        let first = &self.members[0];
        let identity = first.dir.path().join(IDENTITY_FILE);

        let mut client = Command::new(executable().replace("-server", "-cli"));
        client.args([
            "--tls",
            "-p",
            &first.state.address.port().to_string(),
            "--user",
            "agent",
        ]);
        client.env("REDISCLI_AUTH", self.key.cache_password("durable/agent"));
        for option in ["--cert", "--key", "--cacert"] {
            client.arg(option).arg(&identity);
        }

        let output = client.args(arguments).output().await.unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Opens an authenticated connection to the relay, and sends `commands`.
    pub(crate) async fn open(&self, commands: &str) -> Lines<BufReader<TcpStream>> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let request = format!("AUTH {}\r\n{commands}\r\n", self.key.token());
        stream.write_all(request.as_bytes()).await.unwrap();

        let mut lines = BufReader::new(stream).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "+OK");
        lines
    }

    /// Sends commands whose replies have one line through the relay.
    pub(crate) async fn send(&self, commands: &[&str]) -> Vec<String> {
        let request = format!(
            "AUTH {}\r\n{}\r\nQUIT\r\n",
            self.key.token(),
            commands.join("\r\n")
        );
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();

        let mut lines = BufReader::new(stream).lines();
        let mut replies = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap() {
            replies.push(line);
        }

        replies.retain(|reply| reply != "+OK");
        replies
    }
}
