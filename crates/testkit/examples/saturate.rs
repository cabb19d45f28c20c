//! As many requests as one gateway takes: connections that each send the next request once the last one is answered.
//! For measuring; `dujiang load` is what checks. Answers are only looked at for their status.
//!
//! ```text
//! saturate KIND DATA URL FILE CONNECTIONS SECONDS [PER_SECOND]
//!     DATA, URL: the platform's data directory, and one of its gateways
//!     FILE: numbers of accounts, one a line, as `dujiang-bank seed` prints them
//!     PER_SECOND: so many requests and no more; what one waits for its turn behind a slow one counts as its latency
//!     KIND: transfers   one between two accounts drawn at random
//!           hot         the same, and every one concerns the first account
//!           bulk        a thousand in one request
//!           hot-bulk    the same, all from the first account
//!           reads       a balance
//! ```
//! Prints `{"done", "refused", "failed", "seconds", "p50_ms", "p99_ms"}`; of bulk requests each transfer counts.

#![expect(clippy::print_stdout, reason = "what it prints is what it is for")]

use std::error::Error;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dujiang_testkit::credentials::Credentials;
use dujiang_testkit::load::histogram::Histogram;
use dujiang_testkit::platform::{BANK, Platform};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::LocalSet;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use uuid::Uuid;

/// Transfers of a bulk request.
const BULK: usize = 1_000;
/// What the hot account is given first: no transfer is refused for lack of funds.
const FUNDS_MINOR: i64 = 100_000_000_000_000;

type Failure = Box<dyn Error>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Transfers,
    Hot,
    Bulk,
    HotBulk,
    Reads,
}

#[derive(Debug, Default)]
struct Seen {
    done: u64,
    refused: u64,
    failed: u64,
    latency: Histogram,
}

/// The gateway under load.
#[derive(Debug, Clone)]
struct Target {
    address: SocketAddr,
    tls: bool,
    credentials: Credentials,
}

/// Who sends when.
#[derive(Debug, Clone, Copy)]
struct Turns {
    connections: u32,
    /// From one request of a connection to its next; none: as soon as it has its answer.
    pace: Option<Duration>,
    seconds: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [kind, data, url, file, connections, seconds, ref pace @ ..] if pace.len() <= 1 => {
            let kind = match kind {
                "transfers" => Kind::Transfers,
                "hot" => Kind::Hot,
                "bulk" => Kind::Bulk,
                "hot-bulk" => Kind::HotBulk,
                "reads" => Kind::Reads,
                _ => return Err("unknown kind of load".into()),
            };
            let accounts = std::fs::read_to_string(file)?.lines().map(str::to_owned).collect();
            let seconds = Duration::from_secs_f64(seconds.parse()?);
            let connections: u32 = connections.parse()?;
            let pace = match pace.first() {
                Some(per_second) => {
                    Some(Duration::from_secs_f64(f64::from(connections) / per_second.parse::<f64>()?))
                }
                None => None,
            };
            let (scheme, address) = url.split_once("://").ok_or("the URL has no scheme")?;
            let credentials = Platform::open(data.as_ref())?.credentials(BANK)?;
            let target = Target { address: address.parse()?, tls: scheme == "https", credentials };
            saturate(kind, target, accounts, Turns { connections, pace, seconds }).await
        }
        _ => Err("see the head of this file for how it is called".into()),
    }
}

async fn saturate(kind: Kind, target: Target, accounts: Vec<String>, turns: Turns) -> Result<(), Failure> {
    if accounts.len() < 2 {
        return Err("a transfer needs two accounts".into());
    }
    let accounts: Rc<[String]> = accounts.into();
    if matches!(kind, Kind::Hot | Kind::HotBulk) {
        let deposit = format!(r#"{{"amount":{{"minor":{FUNDS_MINOR},"currency":"CNY"}}}}"#);
        let path = format!("/v1/accounts/{}/deposits", accounts[0]);
        if Http::connect(&target).await?.send("POST", &path, &deposit).await? != 201 {
            return Err("the hot account gets no money".into());
        }
    }
    let local = LocalSet::new();
    let began = Instant::now();
    let clients: Vec<_> = (0..turns.connections)
        .map(|nth| {
            // Spread evenly over the time between two of one connection.
            let first = turns.pace.unwrap_or_default() * nth / turns.connections;
            local.spawn_local(client(kind, target.clone(), Rc::clone(&accounts), began + first, turns))
        })
        .collect();
    let mut all = Seen::default();
    local
        .run_until(async {
            for client in clients {
                let seen = client.await??;
                all.done += seen.done;
                all.refused += seen.refused;
                all.failed += seen.failed;
                all.latency.merge(&seen.latency);
            }
            Ok::<_, Failure>(())
        })
        .await?;
    let ms = |per_mille| all.latency.quantile(per_mille).as_secs_f64() * 1_000.0;
    println!(
        r#"{{"done":{},"refused":{},"failed":{},"seconds":{:.3},"p50_ms":{:.2},"p99_ms":{:.2}}}"#,
        all.done,
        all.refused,
        all.failed,
        began.elapsed().as_secs_f64(),
        ms(500),
        ms(990)
    );
    Ok(())
}

async fn client(
    kind: Kind,
    target: Target,
    accounts: Rc<[String]>,
    first: Instant,
    turns: Turns,
) -> std::io::Result<Seen> {
    let mut http = Http::connect(&target).await?;
    // Another one in every run: a key that was used before would be answered with what it came to.
    let mut random = StdRng::seed_from_u64(Uuid::new_v4().as_u64_pair().0);
    let mut seen = Seen::default();
    let mut body = String::new();
    let mut due = first;
    while first.elapsed() < turns.seconds {
        match turns.pace {
            Some(_) => tokio::time::sleep_until(due.into()).await,
            None => due = Instant::now(),
        }
        let (from, to) = pair(kind, &accounts, &mut random);
        body.clear();
        let (method, path) = match kind {
            Kind::Reads => ("GET", format!("/v1/accounts/{from}")),
            Kind::Transfers | Kind::Hot => {
                let _ = write!(body, r#"{{"to":"{to}","amount":{{"minor":1,"currency":"CNY"}}}}"#);
                ("POST", format!("/v1/accounts/{from}/transfers"))
            }
            Kind::Bulk | Kind::HotBulk => {
                many(kind, &accounts, &mut random, &mut body);
                ("POST", format!("/v1/accounts/{from}/bulk-transfers"))
            }
        };
        let status = http.send(method, &path, &body).await?;
        seen.latency.record(due.elapsed());
        due += turns.pace.unwrap_or_default();
        match (status, kind) {
            (200, Kind::Bulk | Kind::HotBulk) => {
                let done = count(&http.body, r#""status":201"#);
                seen.done += done;
                seen.refused += u64::try_from(BULK).unwrap_or(u64::MAX) - done;
            }
            (200..300, _) => seen.done += 1,
            (400..500, _) => seen.refused += 1,
            _ => seen.failed += 1,
        }
    }
    Ok(seen)
}

fn pair<'a>(kind: Kind, accounts: &'a [String], random: &mut StdRng) -> (&'a str, &'a str) {
    let first = random.random_range(1..accounts.len());
    let second = match kind {
        Kind::Hot | Kind::HotBulk => 0,
        _ => (first + random.random_range(1..accounts.len())) % accounts.len(),
    };
    // The hot account pays, and is paid.
    let turned = kind == Kind::HotBulk || random.random();
    if turned { (&accounts[second], &accounts[first]) } else { (&accounts[first], &accounts[second]) }
}

fn many(kind: Kind, accounts: &[String], random: &mut StdRng, body: &mut String) {
    body.push_str(r#"{"transfers":["#);
    for index in 0..BULK {
        let (from, to) = pair(kind, accounts, random);
        let comma = if index == 0 { "" } else { "," };
        let key = Uuid::from_u128(random.random());
        let _ = write!(
            body,
            r#"{comma}{{"key":"{key}","from":"{from}","to":"{to}","amount":{{"minor":1,"currency":"CNY"}}}}"#
        );
    }
    body.push_str("]}");
}

fn count(text: &[u8], what: &str) -> u64 {
    let found = std::str::from_utf8(text).map_or(0, |text| text.matches(what).count());
    u64::try_from(found).unwrap_or(u64::MAX)
}

/// One connection that is kept, and the body of the last answer on it.
struct Http {
    stream: Either<TcpStream, TlsStream<TcpStream>>,
    token: String,
    buffer: Vec<u8>,
    body: Vec<u8>,
}

impl Http {
    async fn connect(target: &Target) -> std::io::Result<Self> {
        let stream = TcpStream::connect(target.address).await?;
        stream.set_nodelay(true)?;
        let stream = if target.tls {
            let connector = target.credentials.connector().map_err(std::io::Error::other)?;
            Either::Right(connector.connect(target.address.ip(), stream).await?)
        } else {
            Either::Left(stream)
        };
        Ok(Self { stream, token: target.credentials.token(), buffer: Vec::new(), body: Vec::new() })
    }

    /// Sends a request, an order under a fresh key, and reads the answer; gives its status.
    async fn send(&mut self, method: &str, path: &str, body: &str) -> std::io::Result<u16> {
        let token = &self.token;
        let request = if method == "GET" {
            format!("GET {path} HTTP/1.1\r\nhost: bank\r\nauthorization: Bearer {token}\r\n\r\n")
        } else {
            let (key, length) = (Uuid::new_v4(), body.len());
            format!(
                "{method} {path} HTTP/1.1\r\nhost: bank\r\nauthorization: Bearer {token}\r\ncontent-type: application/json\r\n\
                 idempotency-key: {key}\r\ncontent-length: {length}\r\n\r\n{body}"
            )
        };
        self.stream.write_all(request.as_bytes()).await?;
        self.stream.flush().await?;
        let malformed = || std::io::Error::other("not an answer of a gateway");
        let head = loop {
            if let Some(end) = self.buffer.windows(4).position(|window| window == b"\r\n\r\n") {
                break end + 4;
            }
            self.more().await?;
        };
        let text = String::from_utf8_lossy(&self.buffer[..head]).to_ascii_lowercase();
        let status = text.split(' ').nth(1).and_then(|word| word.parse().ok()).ok_or_else(malformed)?;
        let length = text.split_once("content-length:").and_then(|(_, rest)| rest.split("\r\n").next());
        let length: usize = length.and_then(|word| word.trim().parse().ok()).ok_or_else(malformed)?;
        while self.buffer.len() < head + length {
            self.more().await?;
        }
        self.body.clear();
        self.body.extend_from_slice(&self.buffer[head..head + length]);
        self.buffer.drain(..head + length);
        Ok(status)
    }

    async fn more(&mut self) -> std::io::Result<()> {
        if self.stream.read_buf(&mut self.buffer).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}
