//! SQL queries and row decoders of the audit extract.

use std::collections::BTreeSet;

use dujiang_bank_auditor::Currency;
use dujiang_bank_auditor::input::{
    BookingEntity, Closing, DormancyPeriod, Exchange, ExchangeRate, Holidays, Kind, PostedRate,
    ReportedLine, Risk,
};
use dujiang_sdk::Failure;
use jiff::civil::Date;
use serde::Deserialize as _;
use serde_json::Value;
use tokio_postgres::Row;

use super::servicing;

// A debit that a restore has replayed is exempt from fees and product limits.
macro_rules! entries {
    ($which:literal) => {
        concat!(
            "SELECT entry, posting::text AS posting, postings.account AS ordered_for, entries.account,
                coalesce(CASE WHEN kind IN ('transfer_out', 'payment_out') AND details ? 'replayed_by'
                    THEN 'replayed' WHEN kind = 'reversal' THEN (
                    SELECT kind || '_reversed' FROM postings AS original WHERE original.posting = postings.reverses
                ) END, kind) AS kind,
                entries.amount_minor, entries.currency, entries.booking_day, entries.value_day, gl,
                CASE kind WHEN 'payment_out' THEN posting::text WHEN 'payment_settled' THEN peer_posting::text
                    WHEN 'payment_return' THEN reverses::text WHEN 'payment_in' THEN (
                        SELECT transaction_id FROM payments_in WHERE posting = entries.posting
                    ) END AS payment,
                CASE WHEN kind IN ('transit_return', 'payment_return', 'fee') THEN reverses::text END AS gives_back
            FROM (",
            $which,
            ") AS entries
            JOIN LATERAL (SELECT * FROM postings WHERE posting = entries.posting OFFSET 0) AS postings USING (posting)
            ORDER BY entry"
        )
    };
}

/// Selects all accounts with their agreements, for the auditor. An instalment that is due outside the regular monthly
/// cycle counts as a prepayment on that day.
///
/// Two columns describe imported accounts:
///
/// - `is_unverifiable`: the last closed day includes the account's balance, but the bank did not process the account on
///   that day or is handing the account back to the legacy system.
/// - `is_void`: the account has left the general ledger, and has no contract that the bank has ended.
const ACCOUNTS: &str = "
    WITH repaid AS (
        SELECT account,
            jsonb_agg(jsonb_build_object('on', due, 'minor', schedule.principal_minor) ORDER BY instalment) AS early
        FROM repayment_schedule AS schedule JOIN loan_agreements USING (account) CROSS JOIN LATERAL (
            SELECT ((extract(year FROM due) - extract(year FROM drawn_on)) * 12
                + extract(month FROM due) - extract(month FROM drawn_on))::integer
        ) AS gone (by)
        WHERE NOT agreement ? 'credit' AND (due = from_day OR CASE WHEN agreement ? 'takeover' THEN NOT EXISTS (
            SELECT FROM imported_instalments WHERE account = schedule.account AND due = schedule.due AND principal_minor + interest_minor > 0
        ) ELSE due <> drawn_on + make_interval(months => gone.by) OR gone.by % (agreement->'terms'->>'every_months')::integer <> 0 END)
        GROUP BY account
    ), contracts AS (
        SELECT account, jsonb_agg(jsonb_build_object('since', since, 'contract', contract, 'cancelled', cancelled_notices) ORDER BY since) AS contract
        FROM time_deposits GROUP BY account
    )
    SELECT account, currency, member, branch, cohort, limit_minor, balance_minor, product,
        CASE WHEN import_id IN (SELECT import_id FROM preloaded_imports) THEN (SELECT day FROM business_day) ELSE opened_on END AS opened_on,
        version_position(product, product_version) AS product_version,
        CASE accounts.state WHEN 'closed' THEN until END AS closed_on, principal_minor, agreement, early, contract,
        imported_interest_minor, import_id IS NOT NULL AS is_imported,
        CASE WHEN agreement ? 'takeover' THEN jsonb_build_object('start', drawn_on, 'repriced_on', agreement #> '{floating,drawn}',
            'penalty_minor', agreement #> '{takeover,penalty_minor}', 'instalments', ARRAY(
                SELECT to_jsonb(unpaid) - 'account' FROM imported_instalments AS unpaid
                WHERE account = accounts.account AND due > drawn_on AND principal_minor + interest_minor > 0 ORDER BY due
        )) END AS takeover,
        coalesce(imports.state <> 'live' AND NOT is_unloaded
            OR (SELECT max(day) FROM closed_days) BETWEEN started_on AND current_on - 1, false) AS is_unverifiable,
        import_id IS NOT NULL AND (is_unloaded OR accounts.state = 'closed' AND is_bank_managed(blocks) AND contract IS NULL
            AND NOT EXISTS (SELECT FROM repayment_schedule WHERE account = accounts.account OFFSET 0)) AS is_void
    FROM accounts LEFT JOIN imports USING (import_id) LEFT JOIN deposit_state USING (account) LEFT JOIN loan_agreements USING (account)
        LEFT JOIN repaid USING (account) LEFT JOIN contracts USING (account)";

/// Selects the accounts that have owed the bank amounts such as fees, and from which collection may have been
/// restricted by a block, a hold or a change of state. The auditor does not report too small a collection for these
/// accounts. Past states come from the journal.
const RESTRICTED_DEBTORS: &str = "
    WITH debtors AS (SELECT DISTINCT account FROM receivables)
    SELECT account FROM debtors JOIN accounts USING (account) WHERE held_minor > 0 OR blocks > 0 OR state <> 'active'
    UNION SELECT account FROM debtors JOIN holds USING (account)
    UNION SELECT account FROM debtors JOIN account_blocks USING (account)
    UNION SELECT account FROM debtors JOIN journal ON object = account AND action IN ('account_step', 'close')
    UNION SELECT account FROM debtors JOIN accounts USING (account)
        JOIN journal ON object = customer AND action = 'customer_step'";

/// Selects the dormant periods of accounts with a monthly fee.
///
/// The journal records the state before each transition. A transition belongs to the first business day that was closed
/// after the transition, or else to the open day.
const DORMANT: &str = "
    WITH closed AS (
        SELECT array_agg(day ORDER BY day) AS days, array_agg(closed_at ORDER BY day) AS ends FROM closed_days
    ), steps AS (
        SELECT object AS account, number, before::jsonb->>'state' AS was,
            coalesce(days[width_bucket(at, ends) + 1], business_day.day) AS day
        FROM journal CROSS JOIN closed CROSS JOIN business_day WHERE kind = 'account' AND action = 'account_step'
        UNION ALL SELECT account, NULL, state, NULL FROM accounts WHERE state = 'dormant'
    ), times AS (
        SELECT account, was, lag(day) OVER (PARTITION BY account ORDER BY number) AS since, day AS until FROM steps
    )
    SELECT account, coalesce(since, opened_on) AS since, until FROM times JOIN accounts USING (account)
    WHERE was = 'dormant'
        AND product IN (SELECT code FROM product_versions WHERE product->'fees' @> '[{\"event\": \"month\"}]')";

/// The queries for the auditor's input. Run them in one database snapshot and pass the results on in this order.
pub const AUDIT_SNAPSHOT_QUERIES: [&str; 16] = [
    // Before the first closing, choose a day that precedes all entries.
    "SELECT coalesce((SELECT max(day) FROM closed_days), day - 2) AS day, rate_floor_from FROM business_day",
    ACCOUNTS,
    "SELECT code, product FROM product_versions ORDER BY code, version",
    // A rate received late takes effect after its receipt.
    "SELECT name, greatest(first_day, received_on + (received_on > min(received_on) OVER (PARTITION BY name))::integer) AS since, rate
    FROM announced_rates ORDER BY name, first_day",
    "SELECT day, last_entry FROM closed_days ORDER BY day",
    "SELECT gl, currency, debits_minor::bigint AS debits, credits_minor::bigint AS credits
    FROM turnovers WHERE day = (SELECT max(day) FROM turnovers)",
    // The first unclosed day opened after the day before the last closed day was closed.
    entries!("SELECT entries.*
        FROM greatest((SELECT last_entry FROM closed_days ORDER BY day DESC OFFSET 1 LIMIT 1), inherited_through()) AS previous,
            entries_between(previous + 1, 9223372036854775807) AS entries
        WHERE entries.booking_day > coalesce((SELECT max(day) FROM closed_days), '-infinity')"),
    "SELECT name, greatest(first_day, received_on + 1) AS since, document FROM announced_tables ORDER BY name, first_day",
    "SELECT currency, since, buying, selling FROM exchange_rates ORDER BY currency, since",
    "SELECT posting::text AS posting, created_at, bought_at, sold_at FROM exchanges JOIN postings USING (posting)
    WHERE first_entry > (SELECT inherited_through())",
    RESTRICTED_DEBTORS,
    DORMANT,
    "SELECT code, version_position(code, version) AS version, first_day, audience FROM product_launches ORDER BY code, launch",
    servicing::LOANS,
    servicing::PENALTY_WAIVERS,
    servicing::SET_ASIDE,
];
/// Selects the ID that a unit shares with all units that it was split from or into, one slot of each part that a split
/// took away, and whether a split still awaits its cleanup.
pub(super) const FAMILY: &str = "
    SELECT family AS id, ARRAY(SELECT lower(lost) FROM splits) AS slots, EXISTS (SELECT FROM splits WHERE NOT is_cleaned_up) AS is_splitting
    FROM journal_id";
/// Selects a page of the ledger entries of closed days, which never change, for the auditor. The parameters are the
/// last closed day, the entry number after which the page starts, and the page size.
pub const AUDIT_ENTRIES_QUERY: &str =
    entries!("SELECT entries.*
    FROM greatest($2::bigint, inherited_through()) AS previous,
        -- The first entries of these postings alone would fill the page.
        coalesce((
            SELECT first_entry FROM postings WHERE first_entry > previous AND booking_day <= $1::date
            ORDER BY first_entry OFFSET $3 LIMIT 1
        ), 9223372036854775807) AS through,
        entries_between(previous + 1, through) AS entries
    WHERE booking_day <= $1::date ORDER BY entry LIMIT $3");
/// Selects the same columns for the archived entries `$1`. Reversals, returns and replayed postings never leave the
/// database.
pub(super) const DELETED_ENTRIES: &str = "
    SELECT entry, posting::text, coalesce(ordering_account, account) AS ordered_for, account, kind, amount_minor, currency,
        booking_day, coalesce(value_day, booking_day) AS value_day, gl, NULL AS gives_back,
        CASE kind WHEN 'payment_out' THEN posting::text WHEN 'payment_settled' THEN peer_posting::text
            WHEN 'payment_in' THEN interbank::jsonb ->> 'transaction_id' END AS payment
    FROM archived_entries($1) WHERE entry > (SELECT inherited_through())";

pub(super) fn currency(row: &Row) -> Result<Currency, Failure> {
    let code: &str = row.try_get("currency")?;
    code.parse()
        .map_err(|_| Failure::internal(format!("unknown currency {code}")))
}

pub(super) fn number(row: &Row, column: &str) -> Result<u64, Failure> {
    let number: i64 = row.try_get(column)?;
    u64::try_from(number).map_err(|_| Failure::internal(format!("{column} is negative")))
}

pub(super) fn rate(row: &Row) -> Result<PostedRate, Failure> {
    Ok(PostedRate {
        name: row.try_get("name")?,
        from: row.try_get("since")?,
        rate: row.try_get("rate")?,
    })
}

/// Decodes all versions of the reference table `name` from `rows`, with the decoder `read`.
pub(super) fn announced<T>(
    rows: &[Row],
    name: &str,
    read: fn(Date, &Value) -> Option<T>,
) -> Result<Vec<T>, Failure> {
    let mut tables = Vec::new();
    for row in rows {
        if row.try_get::<_, &str>("name")? == name {
            let table = read(row.try_get("since")?, &row.try_get("document")?);
            tables.push(table.ok_or_else(|| Failure::internal(format!("{name} cannot be read")))?);
        }
    }

    Ok(tables)
}

pub(super) fn risk(from: Date, table: &Value) -> Option<Risk> {
    let days = |value: &Value| u32::try_from(value.as_u64()?).ok();
    let after = |class: &str| days(&table["classes"][format!("{class}_after")]);
    let share = |class: &str| Some(table["provisions"][class].as_str()?.to_owned());
    Some(Risk {
        from,
        suspended_after_days: days(&table["suspended_after_days"])?,
        class_after_days: [
            after("special_mention")?,
            after("substandard")?,
            after("doubtful")?,
            after("loss")?,
        ],
        provision_rates: [
            share("normal")?,
            share("special_mention")?,
            share("substandard")?,
            share("doubtful")?,
            share("loss")?,
        ],
    })
}

pub(super) fn holidays(from: Date, table: &Value) -> Option<Holidays> {
    let days = |which: &str| match &table[which] {
        Value::Null => Some(BTreeSet::new()),
        days => BTreeSet::deserialize(days).ok(),
    };
    Some(Holidays {
        from,
        closed: days("closed")?,
        worked: days("open")?,
    })
}

pub(super) fn exchange_rate(row: &Row) -> Result<ExchangeRate, Failure> {
    let buying = row.try_get("buying")?;
    let selling = row.try_get("selling")?;
    Ok(ExchangeRate {
        currency: currency(row)?,
        since: row.try_get("since")?,
        buying,
        selling,
    })
}

pub(super) fn exchange(row: &Row) -> Result<Exchange, Failure> {
    Ok(Exchange {
        posting: row.try_get("posting")?,
        at: row.try_get("created_at")?,
        bought_at: row.try_get("bought_at")?,
        sold_at: row.try_get("sold_at")?,
    })
}

pub(super) fn closing(row: &Row) -> Result<Closing, Failure> {
    Ok(Closing {
        day: row.try_get("day")?,
        last_entry: number(row, "last_entry")?,
    })
}

pub(super) fn dormant(row: &Row) -> Result<DormancyPeriod, Failure> {
    Ok(DormancyPeriod {
        account: row.try_get("account")?,
        from: row.try_get("since")?,
        until: row.try_get("until")?,
    })
}

/// Decodes a database row into a line of the trial balance that the auditor checks: the total debits and credits of one
/// general ledger code, branch and currency through the last closed day.
pub(super) fn line(row: &Row) -> Result<ReportedLine, Failure> {
    let (place, code) = parse_gl_key(row.try_get("gl")?)?;
    let minor = |column| row.try_get::<_, i64>(column).map(i128::from);
    Ok(ReportedLine {
        entity: place,
        currency: currency(row)?,
        code,
        debits_minor: minor("debits")?,
        credits_minor: minor("credits")?,
    })
}

/// Splits a general ledger key of the form `member/branch/code` into the booking entity and the general ledger code.
/// Fails for any other form.
pub(super) fn parse_gl_key(key: &str) -> Result<(BookingEntity, String), Failure> {
    let parts: Vec<&str> = key.split('/').collect();
    let [member, branch, code] = parts[..] else {
        return Err(Failure::internal(format!(
            "malformed general ledger key {key:?}"
        )));
    };

    Ok((
        BookingEntity {
            member: member.to_owned(),
            branch: branch.to_owned(),
        },
        code.to_owned(),
    ))
}

pub(super) fn kind(name: &str) -> Kind {
    match name {
        "interest" => Kind::Interest,
        "interest_tax" => Kind::Tax,
        "repayment" | "repayment_reversed" => Kind::Repayment,
        "write_off" => Kind::WriteOff,
        "waiver" => Kind::Waiver,
        "deposit" => Kind::Deposit,
        "withdrawal" => Kind::Withdrawal,
        "transfer" | "transfer_out" => Kind::Transfer,
        "payment_out" => Kind::Payment,
        "replayed" => Kind::Replayed,
        "fee" => Kind::Fee,
        "exchange" => Kind::Exchange,
        "migration" => Kind::Migration,
        "year_end" => Kind::YearEnd,
        "deposit_accrual" | "loan_accrual" | "penalty_accrual" | "provision" => Kind::Accrual,
        _ => Kind::Other,
    }
}
