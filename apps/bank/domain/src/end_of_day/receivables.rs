//! Customer receivables: scheduled fees and unfunded interest clawbacks, collected oldest first.

use jiff::civil::Date;

use crate::end_of_day::ProcessingError;
use crate::end_of_day::posting::{AccountRef, Leg, Posting, PostingKey, PostingKind, PostingRules};
use crate::general_ledger::Event as GlEvent;
use crate::money::{Currency, Money};
use crate::rules::product::fee::{Fee, FeeEvent};

/// An amount that a customer still owes the bank, such as a monthly fee, and that is collected when the account has
/// funds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenItem {
    /// The day on which the customer's debt was booked.
    pub since: Date,
    /// The description of the original charge, which the collecting posting repeats.
    pub text: String,
    /// The amount that has not been collected yet, in minor units.
    pub open_minor: i64,
}

/// An account whose holder owes the bank amounts such as unpaid fees, with the funds from which they can be collected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Debtor {
    /// The account from which the customer's debts are collected.
    pub account_ref: AccountRef,
    /// Currency.
    pub currency: Currency,
    /// The amounts that the account's holder still owes the bank, such as unpaid fees, oldest first.
    pub items: Vec<OpenItem>,
    /// The funds in the account that the bank may take to pay what the holder owes, in minor units.
    pub available_minor: i64,
}

/// The dates and idempotency keys for the postings that collect what a customer owes the bank, such as unpaid fees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CollectionRun {
    /// The day that becomes part of each collection posting's idempotency key, which prevents the posting from being
    /// booked twice.
    pub day: Date,
    /// The booking date of the collection postings, which is also their value date.
    pub booked_on: Date,
    /// The `part` of the first posting's idempotency key: 0 at end of day, or
    /// [`crate::end_of_day::posting::INTRADAY_PART`] during the day.
    pub first_part: u32,
}

impl Debtor {
    /// Collects the account's receivables from the available funds, oldest first. Returns the amount collected per
    /// receivable, and a posting for each non-zero amount.
    pub fn collect(
        &self,
        run: CollectionRun,
        ledger: PostingRules<'_>,
    ) -> Result<(Vec<i64>, Vec<Posting>), ProcessingError> {
        let mut left = self.available_minor.max(0);
        let mut paid = Vec::with_capacity(self.items.len());
        let mut postings = Vec::new();
        for (part, item) in (run.first_part..).zip(&self.items) {
            let minor = left.min(item.open_minor);
            left -= minor;
            paid.push(minor);
            if minor > 0 {
                let amount = Money::new(minor, self.currency);
                let own = Leg::of(&self.account_ref);
                let kind = PostingKind::Collection;
                postings.push(Posting {
                    key: PostingKey {
                        day: run.day,
                        kind,
                        account: self.account_ref.account,
                        part,
                    },
                    booked_on: run.booked_on,
                    value_on: run.booked_on,
                    text: Some(format!("owed since {}: {}", item.since, item.text)),
                    lines: ledger.lines(GlEvent::ReceivableCollected, own, own, amount)?,
                });
            }
        }

        Ok((paid, postings))
    }
}

/// Builds the maintenance fee posting on the last day of a month; `None` if no fee is due.
pub fn month_fee(
    day: Date,
    account_ref: &AccountRef,
    currency: Currency,
    fees: &[Fee],
    ledger: PostingRules<'_>,
) -> Result<Option<Posting>, ProcessingError> {
    if day != day.last_of_month() {
        return Ok(None);
    }

    let amount = Money::new(FeeEvent::Month.scheduled_fee(fees)?, currency);
    fee_receivable(
        day,
        PostingKind::MonthFee,
        account_ref,
        amount,
        format!("fee for {}", day.strftime("%Y-%m")),
        ledger,
    )
}

/// Builds the opening fee posting; `None` if the fee is zero.
pub fn opening_fee(
    day: Date,
    account_ref: &AccountRef,
    fee: Money,
    ledger: PostingRules<'_>,
) -> Result<Option<Posting>, ProcessingError> {
    fee_receivable(
        day,
        PostingKind::OpeningFee,
        account_ref,
        fee,
        "fee for opening".to_owned(),
        ledger,
    )
}

/// Builds the posting that records a fee as owed by the customer, to be collected from the account later; `None` if the
/// fee is zero.
fn fee_receivable(
    day: Date,
    kind: PostingKind,
    account_ref: &AccountRef,
    fee: Money,
    text: String,
    ledger: PostingRules<'_>,
) -> Result<Option<Posting>, ProcessingError> {
    let lines = ledger.lines(
        GlEvent::FeeDue,
        Leg::of(account_ref),
        Leg::of(account_ref),
        fee,
    )?;
    let key = PostingKey {
        day,
        kind,
        account: account_ref.account,
        part: 0,
    };

    let posting = Posting {
        key,
        booked_on: day,
        value_on: day,
        text: Some(text),
        lines,
    };

    Ok((!posting.lines.is_empty()).then_some(posting))
}
