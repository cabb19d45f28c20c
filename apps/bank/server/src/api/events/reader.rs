//! Reads a page of the event feed, so that no event is skipped and no returned event can be lost in a failover.

use std::collections::HashMap;
use std::time::Duration;

use dujiang_sdk::{BoundStatement, Code, Failure, Transaction, TransactionBody, UnitContext};
use dujiang_types::UnitId;
use tokio::time::Instant;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;
use uuid::Uuid;

use super::payload::Event;
use crate::common::visibility_barrier::after_barrier;

/// The number of business days for which events can be read. The period is longer than any public holiday.
const RETENTION_DAYS: i32 = 14;
/// How often a waiting request for events (a long poll) checks the database for new events.
const POLL: Duration = Duration::from_millis(50);

/// Selects the highest event number allocated so far. The query reads the sequence, so it takes constant time.
const LAST: &str = "SELECT last_value AS number FROM entry_number";
/// Selects the highest event number that is older than the retention period of `$1` days, or 0.
const RETENTION: &str = "
    SELECT coalesce((
        SELECT last_entry FROM closed_days WHERE day < (SELECT day FROM business_day) - $1::int ORDER BY day DESC LIMIT 1
    ), 0) AS expired";
const POSTINGS: &str = "
    SELECT first_entry AS number, posting, kind, postings.account, to_account, postings.amount_minor, postings.currency, text,
        postings.booking_day, postings.value_day, peer_posting, reverses, last_entry,
        (extract(epoch FROM created_at) * 1000000)::bigint AS created_us
    FROM postings WHERE first_entry > $1 AND first_entry <= $2
    ORDER BY first_entry LIMIT $3";
const ENTRIES: &str = "
    SELECT entries.posting, account, amount_minor, currency, balance_after
    FROM unnest($1::uuid[], $2::bigint[], $3::bigint[]) AS made (posting, first, last)
        JOIN entries_between(first, last) AS entries USING (posting)
    ORDER BY entry";
const DAYS: &str = "
    SELECT event AS number, day, (extract(epoch FROM closed_at) * 1000000)::bigint AS created_us
    FROM closed_days WHERE event > $1 AND event <= $2 ORDER BY event LIMIT $3";
const OPENED: &str = "
    SELECT opening_event AS number, account, customer, member, branch, currency, product,
        (extract(epoch FROM created_at) * 1000000)::bigint AS created_us
    FROM accounts WHERE opening_event > $1 AND opening_event <= $2 ORDER BY opening_event LIMIT $3";
/// Selects the records of the business journal that changed the state or the blocks of an account or customer. A record
/// that the system wrote has no prior state and no order, so the new state is looked up in two places.
const CHANGED: &str = "
    SELECT event AS number, number AS record, kind, object, action, state, (extract(epoch FROM journal.at) * 1000000)::bigint AS created_us
    FROM journal, LATERAL (SELECT coalesce(after::json #>> '{object,state}', after::json #>> '{state}') AS state) AS now
    WHERE event > $1 AND event <= $2 AND kind IN ('account', 'customer')
        AND (state IS DISTINCT FROM before::json #>> '{state}'
            OR after::json #>> '{object,blocks}' IS DISTINCT FROM before::json #>> '{blocks}')
    ORDER BY event LIMIT $3";
const PLACED: &str = "
    SELECT placing_event AS number, account, hold, amount_minor, currency, 'open' AS state, NULL::uuid AS capture,
        (extract(epoch FROM created_at) * 1000000)::bigint AS created_us
    FROM holds WHERE placing_event > $1 AND placing_event <= $2 ORDER BY placing_event LIMIT $3";
const ENDED_HOLDS: &str = "
    SELECT ending_event AS number, account, hold, amount_minor, currency, state, capture,
        (extract(epoch FROM ended_at) * 1000000)::bigint AS created_us
    FROM holds WHERE ending_event > $1 AND ending_event <= $2 ORDER BY ending_event LIMIT $3";
const RESTORES: &str = "
    SELECT event AS number, restore, events_kept_through, (extract(epoch FROM at) * 1000000)::bigint AS created_us
    FROM restores WHERE event > $1 AND event <= $2 ORDER BY event LIMIT $3";
/// Writes a WAL record so that the transaction's commit waits for the sync set. After that commit, everything that the
/// transaction has read is durable.
const AWAIT_REPLICATION: &str = "SELECT pg_logical_emit_message(true, 'dujiang.events', '')";

type Decoder = fn(&UnitId, &Row) -> Result<Event, Failure>;

/// The query and the row decoder for each type of event other than postings.
const SOURCES: [(&str, Decoder); 6] = [
    (DAYS, Event::day_closed),
    (OPENED, Event::account_opened),
    (CHANGED, Event::state_changed),
    (PLACED, Event::hold_changed),
    (ENDED_HOLDS, Event::hold_changed),
    (RESTORES, Event::retracted),
];

/// Selects the events to read from a unit's event feed: where to continue, how many events to return, and how long to
/// wait for a new event.
#[derive(Debug, Clone, Copy)]
pub(super) struct EventQuery {
    /// The number of the last event that the consumer has processed; `None` starts at the oldest retained event.
    pub(super) after: Option<i64>,
    pub(super) limit: i64,
    /// How long to wait for a new event before returning an empty page.
    pub(super) wait: Duration,
}

/// Returns up to `limit` of the unit's events after the cursor, in order. Waits up to `wait` for a new event, and
/// returns an empty list if none appears. Fails if the cursor is older than the retention period.
pub(super) async fn read(unit: &UnitContext, query: EventQuery) -> Result<Vec<Event>, Failure> {
    let deadline = Instant::now() + query.wait;
    let mut after = query.after;
    loop {
        let last = unit.read(&LastNumber).await?;
        if after.is_none_or(|after| after < last) {
            let work = ReadPage {
                unit: unit.unit().name(),
                after,
                to: last,
                limit: query.limit,
            };

            // A long end-of-day slice can delay the barrier.
            match after_barrier(unit, &work).await? {
                Some(events) if !events.is_empty() => return Ok(events),
                // Skip numbers that produced no event.
                Some(_) => after = after.max(Some(last)),
                None => {}
            }
        }

        if Instant::now() >= deadline {
            return Ok(Vec::new());
        }

        tokio::time::sleep(POLL).await;
    }
}

struct LastNumber;

impl TransactionBody for LastNumber {
    type Output = i64;
    async fn run(&self, tx: &Transaction) -> Result<i64, Failure> {
        Ok(tx.query_one(LAST, &[]).await?.try_get("number")?)
    }
}

struct ReadPage<'a> {
    unit: &'a UnitId,
    after: Option<i64>,
    to: i64,
    limit: i64,
}

impl TransactionBody for ReadPage<'_> {
    type Output = Vec<Event>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Event>, Failure> {
        let retention = tx.query_one(RETENTION, &[&RETENTION_DAYS]).await?;
        let expired: i64 = retention.try_get("expired")?;
        let after = self.after.unwrap_or(expired);
        if after < expired {
            let detail =
                format!("events up to {expired} have expired; resume with after={expired}");
            return Err(Failure::rejected(Code::Compacted, detail));
        }

        let to = self.to;
        let limit = self.limit;
        let postings = tx.query(POSTINGS, &[&after, &to, &limit]).await?;
        let mut events = self.postings(tx, &postings).await?;
        let page: [&(dyn ToSql + Sync); 3] = [&after, &to, &limit];
        let others = tx
            .batch(&SOURCES.map(|(sql, _)| BoundStatement::new(sql, &page)))
            .await?;

        for (rows, (_, event)) in others.iter().zip(SOURCES) {
            for row in rows {
                events.push(event(self.unit, row)?);
            }
        }

        events.sort_unstable_by_key(|event| event.number);
        events.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        if !events.is_empty() {
            tx.query(AWAIT_REPLICATION, &[]).await?;
        }

        Ok(events)
    }
}

impl ReadPage<'_> {
    async fn postings(&self, tx: &Transaction, rows: &[Row]) -> Result<Vec<Event>, Failure> {
        let column = |name: &'static str| {
            rows.iter()
                .map(move |row| row.try_get::<_, i64>(name))
                .collect::<Result<Vec<_>, _>>()
        };
        let ids = rows
            .iter()
            .map(|row| row.try_get("posting"))
            .collect::<Result<Vec<Uuid>, _>>()?;

        let entries = tx
            .query(ENTRIES, &[&ids, &column("number")?, &column("last_entry")?])
            .await?;
        let mut of: HashMap<Uuid, Vec<&Row>> = HashMap::with_capacity(rows.len());
        for row in &entries {
            of.entry(row.try_get("posting")?).or_default().push(row);
        }

        let none = Vec::new();
        let postings = rows.iter().zip(&ids);
        postings
            .map(|(row, id)| Event::posting(self.unit, row, of.get(id).unwrap_or(&none)))
            .collect()
    }
}
