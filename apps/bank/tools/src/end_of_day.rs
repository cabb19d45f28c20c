//! Makes a drill's fault hit during end-of-day processing. Each unit's business day is cut off before the fault, and
//! the closing of that day is delayed until the fault is injected.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_hooks::environment::Environment;
use dujiang_hooks::journal::Outcome;
use dujiang_hooks::protocol::{Findings, count};
use dujiang_types::{Code, Failure, UnitId};
use jiff::civil::Date;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::load::{Client, RetryPolicy};
use crate::request::Request;
use crate::verify::source::{Primary, UnitSource, primaries};

const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSING_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the closing of a day is delayed at most after the cut-off, in seconds. The fault should be injected within
/// this time.
const HOLD_S: u8 = 10;
const IS_REPLICATED: &str =
    "SELECT coalesce(bool_and(flush_lsn >= $1::text::pg_lsn), false) FROM pg_stat_replication";
const IS_CLOSING: &str = "SELECT closing IS NOT NULL FROM business_day";
/// SQL that sums the interest paid for the day `$1`, or returns NULL until that day is closed. A day's interest is
/// booked on the following day.
const INTEREST: &str = "
    SELECT (SELECT (SELECT coalesce(sum(amount_minor), 0)::bigint FROM postings
                    WHERE kind = 'interest' AND booking_day = closed_days.day + 1)
            FROM closed_days WHERE day = $1)";

/// What has become of a unit's business day after a drill tried to cut it off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Day {
    /// The day was cut off, and its end-of-day processing has finished.
    Closed {
        /// The interest that was paid to customers for this day, in minor units; 0 unless the day was an interest
        /// settlement day.
        interest_minor: i64,
    },
    /// This day was cut off, but its end-of-day processing has not finished.
    Open(Date),
    /// The cut-off was rejected with this problem code, for example because the day is in the future.
    Rejected(String),
}

/// The units' business days that a drill has cut off. Their closing is delayed until [`Self::release`], or for at most
/// ten seconds, so that the drill's fault hits during end-of-day processing.
#[derive(Default)]
pub struct CutOff {
    sources: Vec<UnitSource>,
    days: BTreeMap<UnitId, Day>,
    primaries: Vec<Primary>,
    /// For each unit whose closing is delayed: the client that will end the delay, and an account number that routes to
    /// the unit.
    holds: Vec<(Client, String)>,
    releases: JoinSet<()>,
}

impl CutOff {
    /// Cuts off the open business day of every initialized unit, and delays the day's closing, so that a drill's fault
    /// can hit during end-of-day processing. A cut-off that is refused for its date or for lack of permission is
    /// recorded, and is not an error.
    pub async fn take(environment: &Environment) -> Result<Self, Failure> {
        let client = Client::new(environment, None, RetryPolicy::default())?;
        let sources = UnitSource::all(environment);
        let (primaries, _) = primaries(&sources).await?;
        let mut days = BTreeMap::new();
        let mut holds = Vec::new();
        for primary in &primaries {
            if !primary.is_initialized().await? {
                continue;
            }
            wait_for_previous_day(primary).await?;

            let day = primary
                .value("the open day", "SELECT day FROM business_day", &[])
                .await?;
            // Any account number in the unit's slots routes to the unit.
            let account = AccountNumber::new(primary.slots[0].first, 0)
                .map_or_default(|number| number.to_string());

            // The outcome is ignored: if the hold is rejected, the cut-off below is rejected too, and that is reported.
            let hold = Request::ClosingHold {
                account: account.clone(),
                seconds: HOLD_S,
            };
            client
                .perform(&Uuid::new_v4().to_string(), 0, &hold)
                .await?;
            holds.push((client.clone(), account.clone()));

            let state = match client
                .perform(
                    &Uuid::new_v4().to_string(),
                    0,
                    &Request::CutOff { account, day },
                )
                .await?
            {
                Outcome::Acknowledged(_) => Day::Open(day),
                // A token from an OIDC provider may lack the scope.
                Outcome::Rejected { code, .. }
                    if code == BankCode::DayRejected || code == Code::Forbidden =>
                {
                    Day::Rejected(code)
                }
                outcome => {
                    return Err(Failure::failed(format!(
                        "cannot cut off {day} in {}: {outcome:?}",
                        primary.unit
                    )));
                }
            };
            days.insert(primary.unit.clone(), state);
        }

        Ok(Self {
            sources,
            days,
            primaries,
            holds,
            releases: JoinSet::new(),
        })
    }

    /// Waits until every standby has the cut-offs, so that they survive a forced promotion.
    pub(crate) async fn wait_replicated(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        for primary in &self.primaries {
            let lsn: String = primary
                .value(
                    "the WAL position",
                    "SELECT pg_current_wal_flush_lsn()::text",
                    &[],
                )
                .await?;
            while !primary
                .value::<bool>("the replication state", IS_REPLICATED, &[&lsn])
                .await?
            {
                if Instant::now() >= deadline {
                    return Err(Failure::failed(format!(
                        "the cut-off of {} was not replicated in time",
                        primary.unit
                    )));
                }
                sleep(POLL_INTERVAL).await;
            }
        }

        Ok(())
    }

    /// Ends the delay, so that the days can close. The requests are sent in the background, so that a unit that the
    /// fault has hit does not block the caller.
    pub fn release(&mut self) {
        self.primaries.clear();
        for (client, account) in self.holds.drain(..) {
            self.releases.spawn(async move {
                // A hold that cannot be lifted expires.
                let lift = Request::ClosingHold {
                    account,
                    seconds: 0,
                };
                drop(client.perform(&Uuid::new_v4().to_string(), 0, &lift).await);
            });
        }
    }

    /// Ends the delay of the closing, waits up to a minute for end-of-day processing to finish, and returns the state
    /// of each unit's business day.
    pub async fn wait_closed(mut self) -> BTreeMap<UnitId, Day> {
        self.release();
        let deadline = Instant::now() + CLOSING_TIMEOUT;
        while self.days.values().any(|day| matches!(day, Day::Open(_))) && Instant::now() < deadline
        {
            if let Err(failure) = self.refresh().await {
                eprintln!("waiting for the business days to close: {failure}");
            }
            sleep(POLL_INTERVAL).await;
        }

        self.days
    }

    async fn refresh(&mut self) -> Result<(), Failure> {
        for primary in primaries(&self.sources).await?.0 {
            if let Some(Day::Open(day)) = self.days.get(&primary.unit)
                && let Some(interest_minor) =
                    primary.value("the closed days", INTEREST, &[day]).await?
            {
                self.days
                    .insert(primary.unit, Day::Closed { interest_minor });
            }
        }
        Ok(())
    }
}

/// Waits up to 20 seconds for the unit's previous day to finish closing. A cancelled drill leaves a day whose closing
/// is still delayed, and the next cut-off would be rejected until that day has closed.
async fn wait_for_previous_day(primary: &Primary) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(HOLD_S.into()) * 2;
    while Instant::now() < deadline
        && primary
            .value::<bool>("the previous day", IS_CLOSING, &[])
            .await?
    {
        sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

/// Converts the states of the business days into drill findings. A day that was cut off but did not close is a
/// violation. A rejected cut-off is only noted.
pub(crate) fn findings(days: &BTreeMap<UnitId, Day>) -> Findings {
    let mut findings = Findings::default();
    let mut closed = 0;
    let mut interest = 0;
    for (unit, day) in days {
        match day {
            Day::Closed { interest_minor } => {
                closed += 1;
                interest += interest_minor.unsigned_abs();
            }
            Day::Open(day) => {
                findings
                    .violations
                    .push(format!("{unit}: {day} was cut off and is not closed"));
            }
            Day::Rejected(code) => {
                let cause = if *code == BankCode::DayRejected {
                    "the business day cannot end yet"
                } else {
                    "the drill's token may not end a business day"
                };
                findings.notes.push(format!(
                    "{unit}: end of day was not part of this drill, because {cause}"
                ));
            }
        }
    }

    findings.measurements = vec![count("business days closed", closed, "days")];

    // Interest is paid on only four days of a year. On the other days, a zero would look like a fault.
    if interest > 0 {
        findings
            .measurements
            .push(count("interest paid", interest, "minor units"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unclosed_day_is_violation() {
        let closed = |interest_minor| Day::Closed { interest_minor };
        let days = [
            closed(7),
            closed(5),
            Day::Open(jiff::civil::date(2025, 9, 20)),
            Day::Rejected("code".to_owned()),
        ];
        let findings = findings(
            &(1..)
                .map(|number| UnitId::new(format!("unit-{number}")).unwrap())
                .zip(days)
                .collect(),
        );

        assert!(
            findings
                .measurements
                .iter()
                .map(|measurement| measurement.value)
                .eq([2.0, 12.0])
        );
        assert_eq!(
            findings.violations,
            ["unit-3: 2025-09-20 was cut off and is not closed"]
        );
    }
}
