//! Exchange rates: written in the unit that owns the currency's name and broadcast to the others.

use dujiang_bank_domain::{BankCode, Currency};
use dujiang_sdk::{Code, Failure, Message, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;

use super::price::{Price, PriceError};
use crate::common::broadcast::PeerUnits;

/// The kind of the inter-unit message that replicates an exchange rate.
pub(crate) const EXCHANGE_RATE_MESSAGE: &str = "exchange_rate";
/// The maximum number of exchange rates that are listed for one currency.
const LIST_MAX: i64 = 100;

/// Takes the lock that serializes announcements of exchange rates, until the transaction ends.
pub(crate) const LOCK_EXCHANGE_RATES: &str = "SELECT pg_advisory_xact_lock(1684826988, 6)";
/// Selects the effective time of a new rate of the currency `$2`: `$1`, or now if `$1` is null. Returns no row if that
/// time is in the past, or if another rate of the currency has that time.
const BEGINS: &str = "
    SELECT since FROM (SELECT moment, coalesce($1::timestamptz, moment) AS since
        FROM (SELECT clock_timestamp() AS moment) AS clock) AS begins
    WHERE since >= moment AND NOT EXISTS (
        SELECT FROM exchange_rates WHERE currency = $2 AND exchange_rates.since = begins.since)";
/// Inserts an exchange rate, and does nothing if the rate already exists.
const ADD: &str = "
    INSERT INTO exchange_rates (currency, since, buying, selling) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";
const NOW: &str = "
    SELECT since, buying, selling FROM exchange_rates
    WHERE currency = $1 AND since <= clock_timestamp() ORDER BY since DESC LIMIT 1";
/// Selects the rate of the currency `$1` that is in force, and all later rates.
const FROM_NOW: &str = "
    SELECT since, buying, selling FROM exchange_rates WHERE currency = $1 AND since >= coalesce(
        (SELECT max(since) FROM exchange_rates WHERE currency = $1 AND since <= now()), '-infinity')";
const LIST: &str = "
    SELECT since, buying, selling FROM exchange_rates WHERE currency = $1 ORDER BY since DESC LIMIT $2";

/// A request to set the bank's buying and selling rates for one foreign currency, from a given time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExchangeRateRequest {
    /// Effective time, not in the past. Defaults to now. The rate applies until superseded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    from: Option<Timestamp>,
    /// The bank's buying rate in CNY, with at most 8 decimals.
    #[schema(value_type = String, example = "7.1234")]
    buying: Price,
    /// The bank's selling rate; at least the buying rate.
    #[schema(value_type = String, example = "7.1534")]
    selling: Price,
}

/// The bank's buying and selling rates for one foreign currency, in CNY per unit, with the time from which they apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ExchangeRate {
    /// The time from which the rate applies, until a later rate supersedes it.
    #[schema(value_type = String, format = DateTime)]
    from: Timestamp,
    /// The price in CNY that the bank pays when it buys one unit of the foreign currency.
    #[schema(value_type = String, example = "7.1234")]
    pub(crate) buying: Price,
    /// The price in CNY that the bank charges when it sells one unit of the foreign currency.
    #[schema(value_type = String, example = "7.1534")]
    pub(crate) selling: Price,
}

/// The message that replicates an exchange rate to the other units.
#[derive(Debug, Serialize, Deserialize)]
struct RateMessage {
    currency: Currency,
    #[serde(flatten)]
    rate: ExchangeRate,
}

/// Parses an exchange rate from a database column. A null column, as for the CNY side of an exchange, gives `None`.
pub(crate) fn price(text: Option<&str>) -> Result<Option<Price>, Failure> {
    let price = text.map(str::parse).transpose();
    price.map_err(|error: PriceError| Failure::internal(format!("malformed stored price: {error}")))
}

impl ExchangeRate {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let price = |column| {
            price(row.try_get(column)?)?
                .ok_or_else(|| Failure::internal("a rate of exchange has no price"))
        };
        Ok(Self {
            from: row.try_get("since")?,
            buying: price("buying")?,
            selling: price("selling")?,
        })
    }
}

/// Reads the exchange rate of a currency that is in force now. Returns `None` for CNY, and fails if no rate of a
/// foreign currency is in force.
pub(crate) async fn current(
    tx: &Transaction,
    currency: Currency,
) -> Result<Option<ExchangeRate>, Failure> {
    if currency == Currency::CNY {
        return Ok(None);
    }

    let row = tx.query_opt(NOW, &[&currency.code()]).await?;
    let missing = || {
        Failure::rejected(
            BankCode::RateUnknown,
            format!("no rate of {currency} is in force"),
        )
    };

    ExchangeRate::from_row(&row.ok_or_else(missing)?).map(Some)
}

/// The latest rates of a currency, including future ones, newest first.
pub(crate) async fn list(
    tx: &Transaction,
    currency: Currency,
) -> Result<Vec<ExchangeRate>, Failure> {
    tx.query(LIST, &[&currency.code(), &LIST_MAX])
        .await?
        .iter()
        .map(ExchangeRate::from_row)
        .collect()
}

/// Parses a lowercase foreign currency code from the path.
pub(crate) fn currency(name: &str) -> Result<Currency, Failure> {
    if name.bytes().all(|byte| byte.is_ascii_lowercase())
        && let Ok(currency) = name.to_ascii_uppercase().parse::<Currency>()
        && currency != Currency::CNY
    {
        return Ok(currency);
    }

    let detail = "the name must be a lowercase currency code other than cny, such as usd";
    Err(Failure::rejected(BankCode::CurrencyUnknown, detail))
}

/// A transaction that stores the bank's new buying and selling rates for one currency, and sends them to the other
/// units.
pub(crate) struct AnnounceExchangeRate<'a> {
    pub(crate) name: &'a str,
    pub(crate) request: &'a ExchangeRateRequest,
    pub(crate) peers: PeerUnits,
}

impl TransactionBody for AnnounceExchangeRate<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let currency = currency(self.name)?;
        let ExchangeRateRequest {
            from,
            buying,
            selling,
        } = self.request;
        if buying > selling {
            let detail = "the selling rate must not be below the buying rate";
            return Err(Failure::rejected(BankCode::AmountInvalid, detail));
        }

        // Clamp to the range that PostgreSQL can represent.
        let from = from.map(|from| from.max(Timestamp::UNIX_EPOCH));
        tx.query(LOCK_EXCHANGE_RATES, &[]).await?;

        let row = tx.query_opt(BEGINS, &[&from, &currency.code()]).await?;
        let detail =
            "from must not be in the past or equal to the time of another rate of the currency";
        let row = row.ok_or_else(|| Failure::rejected(BankCode::RateUnknown, detail))?;
        let rate = ExchangeRate {
            from: row.try_get("since")?,
            buying: *buying,
            selling: *selling,
        };
        add(tx, currency, rate).await?;
        self.peers
            .broadcast(tx, EXCHANGE_RATE_MESSAGE, &RateMessage { currency, rate })
            .await?;

        StoredResponse::json(StatusCode::CREATED, &rate)
    }
}

/// Sends the currency's rate that is in force, and all later rates, to units that lack them.
pub(crate) async fn publish(
    tx: &Transaction,
    currency: Currency,
    peers: &PeerUnits,
) -> Result<(), Failure> {
    for row in tx.query(FROM_NOW, &[&currency.code()]).await? {
        let rate = ExchangeRate::from_row(&row)?;
        peers
            .broadcast(tx, EXCHANGE_RATE_MESSAGE, &RateMessage { currency, rate })
            .await?;
    }

    Ok(())
}

async fn add(tx: &Transaction, currency: Currency, rate: ExchangeRate) -> Result<(), Failure> {
    let buying = rate.buying.to_string();
    let selling = rate.selling.to_string();
    tx.query(ADD, &[&currency.code(), &rate.from, &buying, &selling])
        .await
        .map(drop)
}

/// Stores an exchange rate that another unit has announced. Each rate has its own effective time, so messages may
/// arrive in any order, or twice.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    // An unknown payload is retried, not rejected: an instance of a newer release may understand it.
    let update: RateMessage = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    add(tx, update.currency, update.rate).await
}
