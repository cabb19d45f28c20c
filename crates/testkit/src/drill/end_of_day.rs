//! The end of business days in the middle of a drill: they are cut off right before something is broken, and cannot be closed
//! until it is.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_routing::AccountNumber;
use dujiang_types::api::HEADER_IDEMPOTENCY_KEY;
use dujiang_types::error::chain;
use dujiang_types::{Code, Problem, UnitId};
use jiff::civil::Date;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::auditor::Audit;
use super::{DrillError, Follower};
use crate::platform::Platform;
use crate::verify::source::{Primary, primaries};
use crate::verify::{Report as VerifyReport, UnitSource, VerifyError};

/// For a cut-off to be taken: gateways and databases are whole.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(30);
/// For the days to be closed once everything is whole again: a drill's accounts take a second.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two looks, and two attempts.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// No day is closed while somebody has this; payments and the steps before it go on.
const HOLD: &str = "BEGIN; LOCK TABLE closed_days IN SHARE MODE";
const LOG_END: &str = "SELECT pg_current_wal_flush_lsn()::text";
const ALL_HAVE_IT: &str =
    "SELECT coalesce(bool_and(flush_lsn >= $1::text::pg_lsn), false) FROM pg_stat_replication";
/// Interest is paid with the end of its day, and booked on the next one.
const INTEREST: &str = "
    SELECT (SELECT coalesce(sum(amount_minor), 0)::bigint FROM postings
        WHERE kind = 'interest' AND booking_day = closed_days.day + 1)
    FROM closed_days WHERE day = $1";

/// What became of the business days that were to end in the middle of a drill, and what the bank's auditor says of the books.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct EndOfDay {
    /// Each unit's day.
    pub days: BTreeMap<UnitId, Day>,
    /// The auditor's findings.
    pub audit: Audit,
}

/// A business day that was to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Day {
    /// It was cut off before something was broken, and closed after that.
    Closed {
        /// The day.
        day: Date,
        /// What customers were paid as interest, if it was a settlement day.
        interest_minor: i64,
    },
    /// It was cut off, and was not closed in time.
    Open(Date),
    /// It was not cut off, and why: the day before is not closed yet, this one has not begun by the calendar, or it takes an officer.
    Refused(String),
}

impl EndOfDay {
    /// How many days were closed in the midst of it.
    pub fn closed(&self) -> usize {
        self.days.values().filter(|day| matches!(day, Day::Closed { .. })).count()
    }

    /// What customers were paid as interest.
    pub fn interest_minor(&self) -> i64 {
        let paid = |day: &Day| if let Day::Closed { interest_minor, .. } = day { *interest_minor } else { 0 };
        self.days.values().map(paid).sum()
    }

    /// What became of the days, and what the auditor says of the books where a check has just found them.
    pub(super) async fn of(
        days: BTreeMap<UnitId, Day>,
        platform: &Platform,
        books: &VerifyReport,
        follower: &mut impl Follower,
    ) -> Self {
        follower.say("having the books audited");
        let homes = books.units.values().map(|unit| unit.dc.clone()).collect();
        Self { days, audit: Audit::of(platform, &homes).await }
    }

    /// What is wrong.
    pub fn faults(&self) -> Vec<String> {
        let open = self.days.iter().filter_map(|(unit, day)| match day {
            Day::Open(day) => Some(format!("{unit}: {day} was cut off and is not closed")),
            Day::Closed { .. } | Day::Refused(_) => None,
        });
        open.chain(self.audit.findings.iter().cloned()).collect()
    }
}

/// Business days that were cut off, and are not closed before [`CutOff::release`].
pub struct CutOff {
    days: BTreeMap<UnitId, Day>,
    /// Sessions that keep them from being closed.
    held: Vec<Primary>,
}

impl CutOff {
    /// Has every unit of the bank take its cut-off, through a gateway. What is broken next, is broken before the day is closed.
    pub async fn take(platform: &Platform, follower: &mut impl Follower) -> Result<Self, DrillError> {
        follower.say("cutting off the business day of every unit");
        let (held, _) = primaries(&UnitSource::of_platform(platform)).await?;
        let mut days = BTreeMap::new();
        for primary in &held {
            // Nobody has used the unit yet, as where nobody pays in the laboratory: it has no day.
            if !primary.has_books().await? {
                continue;
            }
            primary.client.batch_execute(HOLD).await.map_err(|e| primary.failed("the closed days", e))?;
            let row = primary.client.query_one("SELECT day FROM business_day", &[]).await;
            let open = row.and_then(|row| row.try_get(0)).map_err(|e| primary.failed("the open day", e))?;
            let day = match order(platform, primary, open).await? {
                None => Day::Open(open),
                Some(refused) => {
                    follower.say(&format!("{} goes on with {open}: {refused}", primary.unit));
                    Day::Refused(refused)
                }
            };
            days.insert(primary.unit.clone(), day);
        }
        Ok(Self { days, held })
    }

    /// Waits until every replica has the cut-offs: then they outlive whatever is lost.
    pub(super) async fn replicated(&self) -> Result<(), DrillError> {
        let deadline = Instant::now() + CUT_OFF_TIMEOUT;
        for primary in &self.held {
            let failed = |error| primary.failed("how far the replicas are", error);
            let row = primary.client.query_one(LOG_END, &[]).await;
            let end: String = row.and_then(|row| row.try_get(0)).map_err(failed)?;
            loop {
                let row = primary.client.query_one(ALL_HAVE_IT, &[&end]).await;
                if row.and_then(|row| row.try_get(0)).map_err(failed)? {
                    break;
                }
                if Instant::now() >= deadline {
                    let why = "its replicas do not get it".to_owned();
                    return Err(DrillError::CutOff { unit: primary.unit.clone(), why });
                }
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Something is broken: from now on the days may be closed.
    pub fn release(&mut self) {
        self.held.clear();
    }

    /// Waits until all days are closed that were cut off.
    pub async fn closed(
        mut self,
        platform: &Platform,
        follower: &mut impl Follower,
    ) -> BTreeMap<UnitId, Day> {
        self.release();
        let deadline = Instant::now() + CLOSED_TIMEOUT;
        let sources = UnitSource::of_platform(platform);
        follower.say("waiting until the business days are closed");
        while self.days.values().any(|day| matches!(day, Day::Open(_))) && Instant::now() < deadline {
            if let Err(error) = self.look(&sources).await {
                follower.say(&format!("waiting: {error}"));
            }
            sleep(LOOK_EVERY).await;
        }
        self.days
    }

    async fn look(&mut self, sources: &[UnitSource]) -> Result<(), VerifyError> {
        for primary in primaries(sources).await?.0 {
            let Some(Day::Open(day)) = self.days.get(&primary.unit).cloned() else { continue };
            let row = primary.client.query_opt(INTEREST, &[&day]).await;
            let interest = row.and_then(|row| row.map(|row| row.try_get(0)).transpose());
            if let Some(interest_minor) = interest.map_err(|e| primary.failed("the closed days", e))? {
                self.days.insert(primary.unit.clone(), Day::Closed { day, interest_minor });
            }
        }
        Ok(())
    }
}

/// Orders the cut-off of a unit's open day. Nothing if it was taken, else why it is refused.
async fn order(platform: &Platform, primary: &Primary, day: Date) -> Result<Option<String>, DrillError> {
    let failed = |why: String| DrillError::CutOff { unit: primary.unit.clone(), why };
    // Any number of the unit names the unit.
    let account = primary.slots.first().and_then(|slots| AccountNumber::new(slots.first, 0));
    let account = account.ok_or_else(|| failed("it owns no accounts".to_owned()))?;
    let credentials = platform.credentials(crate::platform::BANK)?;
    let http = credentials.http_client().map_err(|e| failed(chain(&e)))?.timeout(CUT_OFF_TIMEOUT).build();
    let http = http.map_err(|e| failed(chain(&e)))?;
    let key = Uuid::new_v4().to_string();
    let deadline = Instant::now() + CUT_OFF_TIMEOUT;
    let mut why = "there is no gateway".to_owned();
    for gateway in platform.gateways.iter().cycle() {
        let url = format!("{}/v1/accounts/{account}/business-day/cut-off", gateway.url);
        let asked = http.post(url).header(HEADER_IDEMPOTENCY_KEY, &key).json(&json!({"day": day}));
        match asked.bearer_auth(credentials.token()).send().await {
            Ok(answer) if answer.status().is_success() => return Ok(None),
            Ok(answer) => match answer.json::<Problem>().await {
                // A drill token from an external provider may lack the scope for the cut-off.
                Ok(problem) if matches!(problem.code, Code::DayRefused | Code::Forbidden) => {
                    return Ok(Some(problem.detail));
                }
                Ok(problem) => why = problem.to_string(),
                Err(error) => why = chain(&error),
            },
            Err(error) => why = chain(&error),
        }
        if Instant::now() >= deadline {
            break;
        }
        sleep(LOOK_EVERY).await;
    }
    Err(failed(why))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use jiff::civil::date;

    use super::*;
    use crate::cluster::FIRST_DAY;

    #[test]
    fn a_day_that_stays_open_is_a_fault_and_one_that_cannot_end_is_none() {
        let day = date(2025, 9, 20);
        let closed = |interest_minor| Day::Closed { day, interest_minor };
        let days = [closed(7), closed(5), Day::Open(day), Day::Refused("it has not begun".to_owned())];
        let names = (1..).map(|number| UnitId::new(format!("unit-{number}")).unwrap());
        let seen = EndOfDay { days: names.zip(days).collect(), audit: Audit::default() };
        assert_eq!((seen.closed(), seen.interest_minor()), (2, 12));
        assert_eq!(seen.faults(), ["unit-3: 2025-09-20 was cut off and is not closed"]);
    }

    /// Has `scripts/drill` start a platform, of which a program in its place shows the manifest.
    #[test]
    fn a_platform_that_is_made_for_a_drill_has_days_to_end() {
        let folder = tempfile::tempdir().unwrap();
        let make = r#"mkdir debug
            printf '#!/bin/sh\ncase $1 in status) exit 1 ;; up) cat "$4" ;; esac\n' >debug/dujiang
            chmod +x debug/dujiang
            TARGET=$PWD "$0" moves unit-1"#;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/drill");
        let mut command = Command::new("sh");
        command.args(["-c", make]).arg(script).current_dir(folder.path()).env_remove("MANIFEST");
        let shown = command.output().unwrap();
        let manifest = String::from_utf8_lossy(&shown.stdout);
        assert!(shown.status.success(), "{shown:?}");
        assert!(manifest.contains(&format!("--first-day, \"{FIRST_DAY}\"")), "{manifest}");
        // By the clock they would all end before the drill begins.
        assert!(!manifest.contains("--cut-off"), "{manifest}");
    }
}
