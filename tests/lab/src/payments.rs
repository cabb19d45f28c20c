//! Measures payment availability per unit from the load's journal.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::Path;
use std::time::{Duration, Instant};

use dujiang_api::UnitId;
use dujiang_drill::Failure;
use dujiang_drill::journal::{self, Ended, Line, Outcome};
use dujiang_drill::write_gap::{WriteGap, WriteGaps};
use jiff::Timestamp;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the attempt is an acknowledged payment of `run`. Reads do not count.
fn is_payment(ended: &Ended, run: &str) -> bool {
    ended.key.starts_with(run)
        && matches!(&ended.outcome, Outcome::Acknowledged(receipt) if receipt["posting"].is_string())
}

/// Returns the longest write gap of any unit since the fault, in seconds, and the number of payments. An open
/// gap ends with the load.
pub fn outage(journal: &Path, run: &str, started_at: Timestamp) -> Result<(f64, u64), Failure> {
    let fault_us = microseconds(started_at);
    let mut gaps = WriteGaps::default();
    let mut longest = Duration::ZERO;
    let mut count = 0;
    journal::scan(journal, |line| match line {
        Line::Sent(sent) if sent.key.starts_with(run) => {
            gaps.sent(sent.unit, sent.attempt, microseconds(sent.at));
        }
        Line::Ended(ended) if is_payment(&ended, run) => {
            count += 1;
            let gap = gaps.acknowledged(ended.unit, microseconds(ended.at));
            if gap.until_us > fault_us {
                longest = longest.max(gap.length());
            }
        }
        Line::Header(_) | Line::Sent(_) | Line::Ended(_) => {}
    })?;

    // A load that ended before the fault does not prove availability.
    let last = gaps.last().map(|(_, last)| WriteGap {
        until_us: last.until_us.max(fault_us),
        ..last
    });
    let longest = last.map(|gap| gap.length()).fold(longest, Duration::max);
    Ok((longest.as_secs_f64(), count))
}

/// Wall-clock microseconds, the clock of the fault's timestamp.
fn microseconds(at: Timestamp) -> u64 {
    u64::try_from(at.as_microsecond()).unwrap_or_default()
}

/// Waits for a new payment in each unit. Returns the units that had none by the deadline.
pub async fn missing(
    journal: &Path,
    run: &str,
    mut units: BTreeSet<UnitId>,
    deadline: Instant,
) -> Result<BTreeSet<UnitId>, Failure> {
    let fail = &Failure::file("read", journal);
    let mut tail = JournalTail::from_now(journal).map_err(fail)?;
    loop {
        for ended in tail
            .read()
            .map_err(fail)?
            .iter()
            .filter(|ended| is_payment(ended, run))
        {
            units.remove(&ended.unit);
        }

        if units.is_empty() || Instant::now() > deadline {
            return Ok(units);
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Follows a journal from its current end, because reading all of it is slow.
struct JournalTail {
    journal: BufReader<File>,
    /// The line that is being read.
    line: Vec<u8>,
}

impl JournalTail {
    fn from_now(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self {
            journal: BufReader::new(file),
            line: Vec::new(),
        })
    }

    /// Attempts that ended since the previous call.
    fn read(&mut self) -> io::Result<Vec<Ended>> {
        let mut new = Vec::new();
        while self.journal.read_until(b'\n', &mut self.line)? > 0 {
            // The next call completes a partially written line.
            if !self.line.ends_with(b"\n") {
                break;
            }

            // The first line may lack its beginning.
            if let Ok(Line::Ended(ended)) = serde_json::from_slice(&self.line) {
                new.push(ended);
            }

            self.line.clear();
        }

        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::OpenOptions;
    use std::io::Write as _;
    use std::path::PathBuf;

    use dujiang_drill::journal::{JournalWriter, Sent};
    use serde_json::json;

    use tempfile::TempDir;

    const RUN: &str = "r";

    fn journal() -> (TempDir, PathBuf, JournalWriter) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal.jsonl");
        let writer = JournalWriter::open(&path, RUN, 1).unwrap();
        (dir, path, writer)
    }

    fn unit(number: u32) -> UnitId {
        UnitId::new(format!("unit-{number}")).unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn sent(number: u32, second: i64, attempt: u32) -> Line {
        let request = json!({});
        let key = format!("{RUN}-{number}-{second}");
        Line::Sent(Sent {
            key,
            attempt,
            request,
            write: true,
            unit: unit(number),
            at: at(second),
            at_us: 0,
        })
    }

    fn ended(number: u32, second: i64, outcome: Outcome) -> Line {
        let gateway = None;
        let passed_over = vec![];
        let unit = unit(number);
        let at = at(second);
        let key = format!("{RUN}-{number}-{second}");
        Line::Ended(Ended {
            key,
            attempt: 1,
            gateway,
            skipped_gateways: passed_over,
            unit,
            at,
            sent_us: 0,
            at_us: 0,
            outcome,
        })
    }

    fn paid() -> Outcome {
        Outcome::Acknowledged(json!({"posting": "p"}))
    }

    #[test]
    fn open_outage_ends_with_load() {
        let (_dir, path, writer) = journal();
        let record = |number, second, outcome| {
            writer.write(&sent(number, second, 1)).unwrap();
            writer.write(&ended(number, second, outcome)).unwrap();
        };
        let longest = || {
            let (outage_s, count) = outage(&path, RUN, at(100)).unwrap();
            (format!("{outage_s:.1}"), count)
        };

        // A gap before the fault is ignored.
        for (number, second) in [(1, 10), (2, 10), (1, 99), (2, 99), (1, 103)] {
            record(number, second, paid());
        }

        assert_eq!(longest(), ("4.0".to_owned(), 5));
        // A read does not end a gap.
        record(2, 105, Outcome::Acknowledged(json!({"posting": null})));
        record(
            2,
            108,
            Outcome::Unknown {
                reason: "reset".into(),
            },
        );
        record(1, 109, paid());
        assert_eq!(
            longest(),
            ("10.0".to_owned(), 6),
            "unit-2 has a gap from 99 to 109"
        );

        // Retries after the load has ended do not extend the gap.
        writer.write(&sent(2, 108, 2)).unwrap();
        writer.write(&sent(2, 140, 2)).unwrap();
        assert_eq!(longest(), ("10.0".to_owned(), 6));

        // Without any payment, the gap starts at the first request.
        record(
            3,
            101,
            Outcome::Unknown {
                reason: "reset".into(),
            },
        );
        record(2, 115, paid());
        record(
            1,
            120,
            Outcome::Unknown {
                reason: "reset".into(),
            },
        );
        assert_eq!(
            longest(),
            ("19.0".to_owned(), 7),
            "unit-3 has a gap from 101 to 120"
        );
    }

    #[tokio::test]
    async fn waits_for_new_payment_in_each_unit() {
        let (_dir, path, writer) = journal();
        writer.write(&ended(1, 1, paid())).unwrap();
        let units = BTreeSet::from([unit(1), unit(2)]);
        let none_paid = missing(&path, RUN, units.clone(), Instant::now())
            .await
            .unwrap();
        assert_eq!(none_paid, units, "earlier payments do not count");

        let late = Instant::now() + Duration::from_secs(60);
        let waiting = missing(&path, RUN, units, late);
        let paying = async {
            // Let the waiting future open the journal first.
            tokio::task::yield_now().await;
            for number in [1, 2] {
                writer.write(&ended(number, 2, paid())).unwrap();
            }
        };
        let (missing, ()) = tokio::join!(waiting, paying);
        assert_eq!(missing.unwrap(), BTreeSet::new());
    }

    #[test]
    fn tail_waits_for_complete_lines() {
        let (_dir, path, writer) = journal();
        let mut tail = JournalTail::from_now(&path).unwrap();
        writer.write(&ended(1, 1, paid())).unwrap();

        let next = serde_json::to_string(&ended(2, 2, paid())).unwrap();
        let (half, rest) = next.split_at(20);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(half.as_bytes()).unwrap();

        let units = |tail: &mut JournalTail| -> Vec<UnitId> {
            tail.read()
                .unwrap()
                .into_iter()
                .map(|ended| ended.unit)
                .collect()
        };
        assert_eq!(units(&mut tail), [unit(1)]);
        assert!(units(&mut tail).is_empty());

        file.write_all(format!("{rest}\n").as_bytes()).unwrap();
        assert_eq!(units(&mut tail), [unit(2)]);
    }
}
