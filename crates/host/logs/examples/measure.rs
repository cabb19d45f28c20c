//! Log store benchmark for `bench/telemetry/logs.py`: prints one JSON object.
//!
//!     measure fill DIR LINES FILE    stores LINES synthetic lines in DIR, and in FILE for comparison
//!     measure search DIR QUERY...    measures the latency of finding the newest 100 matches
//!     measure follow DIR SECONDS     measures the ingestion delay at 5,000 lines/s

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a measurement fails by panicking, and prints"
)]

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use dujiang_logs::{Cursor, Filter, Level, Limits, Line, Logs};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

/// Lines per append.
const BATCH: u64 = 5_000;
const RATE: u64 = 5_000;
/// Large enough that retention never applies.
const LIMITS: Limits = Limits {
    bytes: 64 << 30,
    age: Duration::from_secs(365 * 24 * 60 * 60),
};
const ROUNDS: usize = 7;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match &args[..] {
        ["fill", dir, lines, file] => fill(Path::new(dir), lines.parse().unwrap(), Path::new(file)),
        ["search", dir, queries @ ..] => search(Path::new(dir), queries),
        ["follow", dir, seconds] => follow(Path::new(dir), seconds.parse().unwrap()),
        _ => panic!("usage: measure fill|search|follow DIR ..."),
    };
    println!("{result}");
}

/// Deterministic pseudo-random generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, sides: u64) -> u64 {
        // Based on splitmix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 27)) % sides
    }

    fn pick<'w>(&mut self, words: &'w str) -> &'w str {
        let words: Vec<&str> = words.split(' ').collect();
        words[usize::try_from(self.below(words.len() as u64)).unwrap()]
    }
}

/// Generates two access log lines per application line. One line in a million has a rare word.
fn line(number: u64, rng: &mut Rng) -> Line {
    let start: Timestamp = "2026-12-01T00:00:00Z".parse().unwrap();
    let mut line = Line {
        time: start + SignedDuration::from_micros(i64::try_from(number * 200).unwrap()),
        dc: rng.pick("chengdu-1 chengdu-2 guiyang-1").parse().unwrap(),
        unit: Some(format!("unit-{}", rng.below(12)).parse().unwrap()),
        process: "gateway".to_owned(),
        level: Level::Info,
        message: String::new(),
        trace: Some(format!(
            "{:016x}{:016x}",
            rng.below(u64::MAX),
            rng.below(u64::MAX)
        )),
        fields: std::collections::BTreeMap::new(),
    };

    let mut field =
        |name: &str, value: serde_json::Value| drop(line.fields.insert(name.to_owned(), value));
    if number.is_multiple_of(3) {
        let verbs =
            "posted refused waiting committed moved checked opened closed renewed adopted started";
        let things = "transfer account batch unit lease replica message customer limit day entry";
        field("account", rng.below(10_000_000_000).into());
        let words = (0..4).map(|_| format!("{} {}", rng.pick(verbs), rng.pick(things)));
        line.message = words.collect::<Vec<_>>().join(" ");
        "shop".clone_into(&mut line.process);
    } else {
        let status = if rng.below(50) == 0 {
            rng.pick("409 422 503")
        } else {
            rng.pick("200 200 201")
        };
        field("status", status.parse::<u64>().unwrap().into());
        field("duration_us", (300 + rng.below(90_000)).into());
        line.message = format!(
            "POST /v1/accounts/{}/transfers {status}",
            rng.below(10_000_000_000)
        );
    }

    if number % 1_000_000 == 999_999 {
        line.message.push_str(" divergence");
    }

    line
}

fn fill(dir: &Path, lines: u64, file: &Path) -> serde_json::Value {
    let logs = Logs::open(dir, LIMITS).unwrap();
    let mut out = BufWriter::new(File::create(file).unwrap());
    let mut rng = Rng(1);
    let mut spent = Duration::ZERO;
    let mut text = 0;
    for batch in 0..lines.div_ceil(BATCH) {
        let numbers = batch * BATCH..lines.min((batch + 1) * BATCH);
        let generated: Vec<Line> = numbers.map(|number| line(number, &mut rng)).collect();
        for line in &generated {
            let json = serde_json::to_string(line).unwrap();
            text += json.len();
            writeln!(out, "{json}").unwrap();
        }

        let start = Instant::now();
        logs.append(generated).unwrap();
        spent += start.elapsed();
    }

    out.flush().unwrap();
    json!({"lines": lines, "seconds": spent.as_secs_f64(), "text_bytes": text, "disk_bytes": logs.counts().bytes})
}

fn search(dir: &Path, queries: &[&str]) -> serde_json::Value {
    let logs = Logs::open(dir, LIMITS).unwrap();
    let run_query = |query: &&str| {
        let filter = Filter::parse(query).unwrap();
        let mut rounds = Vec::new();
        let mut matches = 0;
        for _ in 0..ROUNDS {
            let start = Instant::now();
            let page = logs
                .search(&filter, Cursor::END, 100, SEARCH_TIMEOUT)
                .unwrap();
            rounds.push(start.elapsed().as_secs_f64() * 1e3);
            matches = page.lines.len();
        }

        rounds.sort_by(f64::total_cmp);
        json!({"query": query, "ms": rounds[ROUNDS / 2], "worst_ms": rounds[ROUNDS - 1], "found": matches})
    };

    queries.iter().map(run_query).collect()
}

#[expect(
    clippy::cast_precision_loss,
    reason = "it counts some millions of lines"
)]
fn follow(dir: &Path, seconds: u64) -> serde_json::Value {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let logs = Logs::open(&dir.join("store"), LIMITS).unwrap();
    let written = dir.join("log");
    std::fs::create_dir_all(&written).unwrap();

    let mut file = File::create(written.join("shop-0.log")).unwrap();
    let follower = logs.clone();
    runtime.spawn(async move { follower.follow("chengdu-1".parse().unwrap(), written).await });

    let mut rng = Rng(2);
    let mut delays = Vec::new();
    let start = Instant::now();
    for second in 0..seconds {
        let mut text = String::new();
        for number in 0..RATE {
            let mut entry =
                serde_json::Map::from_iter(line(second * RATE + number, &mut rng).fields);
            entry.insert("timestamp".to_owned(), Timestamp::now().to_string().into());
            entry.insert(
                "message".to_owned(),
                format!("posted transfer {number} of second{second}").into(),
            );
            text.extend([&serde_json::Value::Object(entry).to_string(), "\n"]);
        }

        file.write_all(text.as_bytes()).unwrap();
        let wrote = Instant::now();

        // The last line written is the last to be indexed.
        let last = Filter::parse(&format!("\"{} of second{second}\"", RATE - 1)).unwrap();
        while logs
            .search(&last, Cursor::END, 1, SEARCH_TIMEOUT)
            .unwrap()
            .lines
            .is_empty()
        {
            std::thread::sleep(Duration::from_millis(5));
        }

        delays.push(wrote.elapsed().as_secs_f64());
        std::thread::sleep(Duration::from_secs(second + 1).saturating_sub(start.elapsed()));
    }

    delays.sort_by(f64::total_cmp);
    let rate = logs.counts().lines as f64 / start.elapsed().as_secs_f64();
    let worst = delays.last().copied();
    json!({"lines_per_second": rate, "median_s": delays[delays.len() / 2], "worst_s": worst})
}
