//! Exchanges currency between two accounts of one customer.
//!
//! The bank buys the source currency and sells the target currency, crossing through CNY if both are foreign.
//! Its position in each is booked at the source account's branch, so the entries balance per currency.

use dujiang_bank_domain::general_ledger::{Entry, Purpose, Side};
use dujiang_bank_domain::{AccountNumber, BankCode, Currency, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::price::{Price, convert};
use super::rates;
use crate::common::chart::{accounting_rules, booking_entity};
use crate::common::input::AMOUNT_MINOR_MAX;
use crate::common::rows::currency_of;
use crate::engine::instruction::Receipt;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::PostingKind;
use crate::ledger::usage::{UsageRows, read_conditions};
use crate::ledger::writer::{NewPosting, gl_leg};

/// Returns a row only if both accounts belong to one customer.
const ACCOUNTS: &str = "
    SELECT source.member, source.branch, target.currency FROM accounts AS source JOIN accounts AS target USING (customer)
    WHERE source.account = $1 AND target.account = $2";
const INSERT: &str = "INSERT INTO exchanges (posting, bought_at, sold_at) VALUES ($1, $2, $3)";
const RATES_OF: &str = "SELECT bought_at, sold_at FROM exchanges WHERE posting = $1";

/// The rates applied to an exchange, in CNY per currency unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct AppliedRates {
    /// Buying rate of the source currency; absent for CNY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "7.1234")]
    bought_at: Option<Price>,
    /// Selling rate of the target currency; absent for CNY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "7.1534")]
    sold_at: Option<Price>,
}

impl AppliedRates {
    /// Reads the buying and selling rates that were applied in the currency exchange with the ID `posting`.
    pub(crate) async fn read(tx: &Transaction, posting: Uuid) -> Result<Self, Failure> {
        let row = tx.query_one(RATES_OF, &[&posting]).await?;
        let price = |column| rates::price(row.try_get(column)?);
        Ok(Self {
            bought_at: price("bought_at")?,
            sold_at: price("sold_at")?,
        })
    }
}

/// The response to a currency exchange: the posting, the amounts debited and credited, and the rates applied.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ExchangeReceipt {
    /// The posting's ID, type and state.
    #[serde(flatten)]
    receipt: Receipt,
    /// The amount that was debited, in the currency that the customer sold.
    given: Money,
    /// The amount that was credited in the currency that the customer bought, rounded down to a minor unit.
    received: Money,
    /// The bank's buying and selling rates at which the currency was exchanged.
    #[serde(flatten)]
    rates: AppliedRates,
}

/// A transaction that exchanges an amount between two accounts of one customer in different currencies, at the bank's
/// current rates.
pub(crate) struct ExchangeCurrency<'a> {
    pub(crate) from: AccountNumber,
    pub(crate) to: AccountNumber,
    /// The amount that the customer sells. It is debited from the account `from`, and must be in that account's
    /// currency.
    pub(crate) amount: Money,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl TransactionBody for ExchangeCurrency<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[self.from, self.to], 4).await?;
        accounts.get(self.to).map_err(Failure::Rejected)?;
        let account = accounts.get(self.from).map_err(Failure::Rejected)?;
        account
            .require_currency(self.amount.currency)
            .map_err(Failure::Rejected)?;
        read_conditions(tx, &mut accounts, &mut writer, 0).await?;
        let from = self.from.to_string();
        let to = self.to.to_string();
        let different_holders = || {
            Failure::rejected(
                Code::Rejected,
                "both accounts must belong to the same customer",
            )
        };
        let row = tx
            .query_opt(ACCOUNTS, &[&from, &to])
            .await?
            .ok_or_else(different_holders)?;
        let (rates, received) = self.price(tx, currency_of(&row)?).await?;

        let debit = accounts
            .get(self.from)
            .and_then(|account| account.debit(self.amount.minor));
        let debit = debit.map_err(Failure::Rejected)?;
        let credit = accounts
            .get(self.to)
            .and_then(|account| account.credit(received.minor));
        let credit = credit.map_err(Failure::Rejected)?;
        let place = booking_entity(row.try_get("member")?, row.try_get("branch")?)?;
        let code = accounting_rules()?.chart.for_purpose(Purpose::Exchange);
        let position = |side, amount| {
            gl_leg(&Entry {
                entity: place.clone(),
                code,
                side,
                amount,
            })
        };
        let bought = position(Side::Credit, self.amount);
        let sold = position(Side::Debit, received);

        let draft = NewPosting::new(
            Uuid::now_v7(),
            PostingKind::Exchange,
            &from,
            self.amount,
            self.text,
        );
        let receipt = Receipt::of(&draft);
        let key = Some(self.key.to_owned());
        let to_account = Some(to);
        writer
            .post(
                tx,
                vec![NewPosting {
                    key,
                    to_account,
                    legs: vec![debit, bought, sold, credit],
                    ..draft
                }],
            )
            .await?;
        let text = |price: Option<Price>| price.map(|price| price.to_string());
        tx.query(
            INSERT,
            &[
                &receipt.posting,
                &text(rates.bought_at),
                &text(rates.sold_at),
            ],
        )
        .await?;
        if let Some(usage) = UsageRows::of(&accounts).upsert() {
            tx.write_all(&[usage]).await?;
        }
        StoredResponse::json(
            StatusCode::CREATED,
            &ExchangeReceipt {
                receipt,
                given: self.amount,
                received,
                rates,
            },
        )
    }
}

impl ExchangeCurrency<'_> {
    /// Returns the current exchange rates for this deal, and the amount that the customer receives in the currency
    /// `to`, rounded down. Fails if both currencies are the same, a rate is missing, or the amount is zero or too
    /// large.
    async fn price(
        &self,
        tx: &Transaction,
        to: Currency,
    ) -> Result<(AppliedRates, Money), Failure> {
        let from = self.amount.currency;
        if from == to {
            let detail = format!("both accounts are in {to}; use a transfer");
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        let bought_at = rates::current(tx, from).await?;
        let sold_at = rates::current(tx, to).await?;
        let rates = AppliedRates {
            bought_at: bought_at.map(|rate| rate.buying),
            sold_at: sold_at.map(|rate| rate.selling),
        };
        let received = convert(self.amount, rates.bought_at, to, rates.sold_at);
        let received = received.filter(|received| (1..=AMOUNT_MINOR_MAX).contains(&received.minor));
        let detail = format!(
            "{} converts to zero or exceeds the maximum in {to}",
            self.amount
        );

        let received =
            received.ok_or_else(|| Failure::rejected(BankCode::AmountInvalid, detail))?;
        Ok((rates, received))
    }
}
