//! A closed-loop load generator for benchmarks. It checks only response statuses and writes no journal.

use std::cell::RefCell;
use std::error::Error;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dujiang_hooks::environment::{Credentials, Environment};
use dujiang_hooks::summary::{Latency, LatencyHistogram};
use dujiang_types::Failure;
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use uuid::Uuid;

/// The number of transfers that the benchmark sends in each bulk request.
const BULK: usize = 1_000;
/// The initial deposit, in minor units, of the hot account: the one account that takes part in every transfer of a
/// contention benchmark. The amount is so large that no transfer lacks funds.
const FUNDS_MINOR: i64 = 100_000_000_000_000;

/// The size limit of a file of accounts, which is enough for 50 million numbers.
const ACCOUNTS_MIB_MAX: u64 = 1_024;

/// The arguments of the command `saturate`, a load generator for benchmarks that checks only response statuses.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The kind of requests to send
    kind: Kind,
    /// Gateway URLs, comma-separated, one for each file of accounts
    urls: String,
    /// Files of one unit's account numbers each, comma-separated, as printed by `dujiang-bank seed`. A connection's payers are from one
    /// file, and its payees from all
    accounts: String,
    /// Concurrent connections
    connections: u32,
    /// Duration in seconds
    seconds: f64,
    /// Requests per second; latency then counts from each request's scheduled time, which is also a transfer's text, in Unix
    /// microseconds [default: unlimited]
    rate: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    /// Transfers between random accounts
    Transfers,
    /// Transfers from and to the first account
    Hot,
    /// Bulk requests of 1,000 transfers, with each transfer counted separately
    Bulk,
    /// Bulk transfers from the first account
    HotBulk,
    /// Balance reads
    Reads,
}

#[derive(Debug, Default)]
struct Stats {
    done: u64,
    rejected: u64,
    failed: u64,
    latency: LatencyHistogram,
    /// Response times of the 429 responses, measured from sending. `served` has the times of all other responses.
    shed: LatencyHistogram,
    served: LatencyHistogram,
}

/// One gateway to which the benchmark sends requests, with the credentials and the accounts for those requests.
#[derive(Debug, Clone)]
struct Target {
    address: SocketAddr,
    tls: bool,
    credentials: Credentials,
    /// The account numbers of all units, from which the benchmark draws payers and payees.
    accounts: Rc<[String]>,
    /// The range of indexes into `accounts` from which the payers of this gateway's requests are drawn.
    payers: Range<usize>,
}

/// How a benchmark sends its requests: over how many connections, at what interval and for how long.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    connections: u32,
    /// Time between a connection's requests; `None` sends back to back.
    interval: Option<Duration>,
    seconds: Duration,
}

/// Sends requests to the bank as fast as it answers, or at the given rate, to measure its throughput. Returns JSON with
/// the counts `done`, `rejected` and `failed`, the `seconds` taken, the latencies `p50_ms` and `p99_ms`, and the
/// percentiles of 429 responses (`shed`) and of all others (`served`).
pub async fn run(args: &Args, environment: &Environment) -> Result<Value, Failure> {
    saturate(args, environment.credentials.clone())
        .await
        .map_err(|error| Failure::because("the benchmark failed", &*error))
}

async fn saturate(args: &Args, credentials: Credentials) -> Result<Value, Box<dyn Error>> {
    let Args {
        kind, connections, ..
    } = *args;
    let targets = targets(args, &credentials)?;
    let interval = args
        .rate
        .map(|rate| Duration::try_from_secs_f64(f64::from(connections) / rate))
        .transpose()?;
    let schedule = Schedule {
        connections,
        interval,
        seconds: Duration::try_from_secs_f64(args.seconds)?,
    };

    let counts = Rc::new(RefCell::new(Stats::default()));
    if matches!(kind, Kind::Hot | Kind::HotBulk) {
        let deposit = format!(r#"{{"amount":{{"minor":{FUNDS_MINOR},"currency":"CNY"}}}}"#);
        let path = format!("/v1/accounts/{}/deposits", targets[0].accounts[0]);
        if Connection::connect(&targets[0])
            .await?
            .send("POST", &path, &deposit)
            .await?
            != 201
        {
            return Err("the deposit to the hot account failed".into());
        }
    }

    let local = LocalSet::new();
    let connections = local.run_until(connect_all(&targets, connections)).await?;

    let started_at = Instant::now();
    let clients: Vec<_> = (0..schedule.connections)
        .zip(connections)
        .map(|(nth, (target, http))| {
            // Stagger the connections evenly over one interval.
            let first = schedule.interval.unwrap_or_default() * nth / schedule.connections;
            local.spawn_local(client(
                kind,
                target,
                http,
                started_at + first,
                schedule,
                Rc::clone(&counts),
            ))
        })
        .collect();

    for client in clients {
        local.run_until(client).await??;
    }

    let Stats {
        done,
        rejected,
        failed,
        latency,
        shed,
        served,
    } = counts.take();
    let Latency { p50_ms, p99_ms, .. } = latency.percentiles();
    let seconds = started_at.elapsed().as_secs_f64();

    Ok(
        json!({"done": done, "rejected": rejected, "failed": failed, "seconds": seconds, "p50_ms": p50_ms, "p99_ms": p99_ms,
            "shed": shed.percentiles(), "served": served.percentiles()}),
    )
}

fn targets(args: &Args, credentials: &Credentials) -> Result<Vec<Target>, Box<dyn Error>> {
    let mut accounts = Vec::new();
    let mut ranges = Vec::new();
    for file in args.accounts.split(',') {
        let start = accounts.len();
        let text = dujiang_service::text_file::read_large(file, ACCOUNTS_MIB_MAX)
            .map_err(|error| format!("{file}: {error}"))?;
        accounts.extend(text.split_whitespace().map(str::to_owned));
        if accounts.len() < start + 2 {
            return Err(format!("{file} has fewer than two accounts").into());
        }
        // The first account is the hot one.
        ranges.push(start.max(1)..accounts.len());
    }

    if args.urls.split(',').count() != ranges.len() {
        return Err("give one URL for each file of accounts".into());
    }

    let accounts: Rc<[String]> = accounts.into();
    let target = |(url, payers): (&str, _)| {
        let (scheme, address) = url.split_once("://").ok_or("the URL has no scheme")?;
        let credentials = credentials.clone();
        let accounts = Rc::clone(&accounts);
        Ok(Target {
            address: address.parse()?,
            tls: scheme == "https",
            credentials,
            accounts,
            payers,
        })
    };

    args.urls.split(',').zip(ranges).map(target).collect()
}

/// Opens `count` connections before the run, to the targets in turn. TLS handshakes during the run would add to the
/// latency of other requests.
async fn connect_all(targets: &[Target], count: u32) -> std::io::Result<Vec<(Target, Connection)>> {
    let mut connecting = JoinSet::new();
    for (_, target) in (0..count).zip(targets.iter().cloned().cycle()) {
        connecting.spawn_local(async move {
            let connection = Connection::connect(&target).await;
            connection.map(|connection| (target, connection))
        });
    }

    let mut connections = connecting
        .join_all()
        .await
        .into_iter()
        .collect::<std::io::Result<Vec<_>>>()?;

    // Shuffle, because handshakes finish in groups by target, and the position in this list determines when each
    // connection sends.
    connections.shuffle(&mut StdRng::seed_from_u64(0));
    Ok(connections)
}

async fn client(
    kind: Kind,
    target: Target,
    mut http: Connection,
    first: Instant,
    schedule: Schedule,
    totals: Rc<RefCell<Stats>>,
) -> std::io::Result<()> {
    // A fresh seed, because reused idempotency keys would only replay responses.
    let mut random = StdRng::seed_from_u64(Uuid::new_v4().as_u64_pair().0);
    let mut body = String::new();
    let mut due = first;
    while first.elapsed() < schedule.seconds {
        match schedule.interval {
            Some(_) => tokio::time::sleep_until(due.into()).await,
            None => due = Instant::now(),
        }

        let (from, to) = pair(kind, &target, &mut random);
        body.clear();

        let (method, path) = match kind {
            Kind::Reads => ("GET", format!("/v1/accounts/{from}")),
            Kind::Transfers | Kind::Hot => {
                let _ = write!(
                    body,
                    r#"{{"to":"{to}","amount":{{"minor":1,"currency":"CNY"}}"#
                );
                if schedule.interval.is_some() {
                    let _ = write!(
                        body,
                        r#","text":"{}""#,
                        (Timestamp::now() - due.elapsed()).as_microsecond()
                    );
                }

                body.push('}');
                ("POST", format!("/v1/accounts/{from}/transfers"))
            }
            Kind::Bulk | Kind::HotBulk => {
                bulk_body(kind, &target, &mut random, &mut body);
                ("POST", format!("/v1/accounts/{from}/bulk-transfers"))
            }
        };

        let sent = Instant::now();
        let status = http.send(method, &path, &body).await?;
        let counts = &mut *totals.borrow_mut();
        if status == 429 {
            &mut counts.shed
        } else {
            &mut counts.served
        }
        .record(sent.elapsed());
        counts.latency.record(due.elapsed());
        due += schedule.interval.unwrap_or_default();

        match (status, kind) {
            (200, Kind::Bulk | Kind::HotBulk) => {
                let done =
                    count(&http.body, r#""status":201"#) + count(&http.body, r#""status":202"#);
                counts.done += done;
                counts.rejected += u64::try_from(BULK).unwrap_or(u64::MAX) - done;
            }
            (200..300, _) => counts.done += 1,
            (400..500, _) => counts.rejected += 1,
            _ => counts.failed += 1,
        }
    }

    Ok(())
}

fn pair<'a>(kind: Kind, target: &'a Target, random: &mut StdRng) -> (&'a str, &'a str) {
    let accounts = &target.accounts;
    let first = random.random_range(target.payers.clone());
    let second = match kind {
        Kind::Hot | Kind::HotBulk => 0,
        _ => (first + random.random_range(1..accounts.len())) % accounts.len(),
    };

    // The hot account is both payer and payee.
    let swapped = kind == Kind::HotBulk || (kind == Kind::Hot && random.random());
    if swapped {
        (&accounts[second], &accounts[first])
    } else {
        (&accounts[first], &accounts[second])
    }
}

fn bulk_body(kind: Kind, target: &Target, random: &mut StdRng, body: &mut String) {
    body.push_str(r#"{"transfers":["#);
    for index in 0..BULK {
        let (from, to) = pair(kind, target, random);
        let comma = if index == 0 { "" } else { "," };
        let key = Uuid::from_u128(random.random());
        let _ = write!(
            body,
            r#"{comma}{{"key":"{key}","from":"{from}","to":"{to}","amount":{{"minor":1,"currency":"CNY"}}}}"#
        );
    }

    body.push_str("]}");
}

fn count(text: &[u8], pattern: &str) -> u64 {
    let matches = std::str::from_utf8(text).map_or(0, |text| text.matches(pattern).count());
    u64::try_from(matches).unwrap_or(u64::MAX)
}

/// A minimal keep-alive HTTP/1.1 client, which leaves the CPU to the system under test.
struct Connection {
    stream: Either<TcpStream, TlsStream<TcpStream>>,
    token: String,
    buffer: Vec<u8>,
    body: Vec<u8>,
}

impl Connection {
    async fn connect(target: &Target) -> std::io::Result<Self> {
        let stream = TcpStream::connect(target.address).await?;
        stream.set_nodelay(true)?;

        let stream = if target.tls {
            let connector = target
                .credentials
                .connector()
                .map_err(std::io::Error::other)?;
            Either::Right(connector.connect(target.address.ip(), stream).await?)
        } else {
            Either::Left(stream)
        };

        Ok(Self {
            stream,
            token: target.credentials.token(),
            buffer: Vec::new(),
            body: Vec::new(),
        })
    }

    /// Sends a request, with a fresh idempotency key for a write, and returns the response status.
    async fn send(&mut self, method: &str, path: &str, body: &str) -> std::io::Result<u16> {
        let token = &self.token;
        let request = if method == "GET" {
            format!("GET {path} HTTP/1.1\r\nhost: bank\r\nauthorization: Bearer {token}\r\n\r\n")
        } else {
            let key = Uuid::new_v4();
            let length = body.len();
            format!(
                "{method} {path} HTTP/1.1\r\nhost: bank\r\nauthorization: Bearer {token}\r\ncontent-type: application/json\r\n\
                 idempotency-key: {key}\r\ncontent-length: {length}\r\n\r\n{body}"
            )
        };
        self.stream.write_all(request.as_bytes()).await?;
        self.stream.flush().await?;

        let malformed = || std::io::Error::other("malformed HTTP response");
        let head = loop {
            if let Some(end) = self
                .buffer
                .windows(4)
                .position(|window| window == b"\r\n\r\n")
            {
                break end + 4;
            }
            self.fill_buffer().await?;
        };

        let text = String::from_utf8_lossy(&self.buffer[..head]).to_ascii_lowercase();
        let status = text
            .split(' ')
            .nth(1)
            .and_then(|word| word.parse().ok())
            .ok_or_else(malformed)?;
        let length = text
            .split_once("content-length:")
            .and_then(|(_, rest)| rest.split("\r\n").next());
        let length: usize = length
            .and_then(|word| word.trim().parse().ok())
            .ok_or_else(malformed)?;

        while self.buffer.len() < head + length {
            self.fill_buffer().await?;
        }

        self.body.clear();
        self.body
            .extend_from_slice(&self.buffer[head..head + length]);
        self.buffer.drain(..head + length);
        Ok(status)
    }

    async fn fill_buffer(&mut self) -> std::io::Result<()> {
        if self.stream.read_buf(&mut self.buffer).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}
