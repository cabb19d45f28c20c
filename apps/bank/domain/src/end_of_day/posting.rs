//! End-of-day postings, their idempotency keys, and accrual aggregation.

use std::collections::BTreeMap;
use std::fmt;

use jiff::civil::Date;

use crate::account_number::AccountNumber;
use crate::end_of_day::ProcessingError;
use crate::general_ledger::{
    BookingEntity, Chart, Entry, Event, Mapping, ProductClass, Purpose, Side,
};
use crate::money::{Currency, Money};

/// Type of an end-of-day posting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PostingKind {
    /// Deposit interest accrual, aggregated per slice, entity, product and currency.
    DepositAccrual,
    /// Interest payment to one account.
    Interest,
    /// A posting that withholds tax from the interest that is paid to a customer.
    InterestTax,
    /// Payout of time deposit principal to its funding account.
    TimeDepositPaid,
    /// Loan repayment from the borrower's deposit.
    Repayment,
    /// A posting that books the interest that has accrued on a batch of loans, as totals rather than per loan.
    LoanAccrual,
    /// A posting that books the penalty interest that has accrued on a batch of overdue loans, as totals rather than
    /// per loan.
    PenaltyAccrual,
    /// A posting that raises or lowers the allowance for credit losses, as totals for a batch of accounts.
    Provision,
    /// A posting that writes off a loan, by charging its principal against the loss allowance.
    WriteOff,
    /// Transaction fee.
    Fee,
    /// A posting that books the fee for opening an account as an amount that the customer owes, to be collected later.
    OpeningFee,
    /// A posting that books an account's monthly maintenance fee as an amount that the customer owes, to be collected
    /// later.
    MonthFee,
    /// The collection from an account of an amount that the customer owes the bank, such as an unpaid fee.
    Collection,
    /// A posting that credits a waived fee, or waived overdraft interest, to the customer's account.
    Waiver,
}

impl PostingKind {
    /// Returns the name of this kind of posting, such as `deposit-accrual`, as it appears in the posting's idempotency
    /// key.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DepositAccrual => "deposit-accrual",
            Self::Interest => "interest",
            Self::InterestTax => "interest-tax",
            Self::TimeDepositPaid => "time-deposit-paid",
            Self::Repayment => "repayment",
            Self::LoanAccrual => "loan-accrual",
            Self::PenaltyAccrual => "penalty-accrual",
            Self::Provision => "provision",
            Self::WriteOff => "write-off",
            Self::Fee => "fee",
            Self::OpeningFee => "opening-fee",
            Self::MonthFee => "month-fee",
            Self::Collection => "collection",
            Self::Waiver => "waiver",
        }
    }
}

/// The idempotency key of an end-of-day posting. It prevents a posting from being booked twice, even if a batch of
/// accounts is processed again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PostingKey {
    /// The day being closed.
    pub day: Date,
    /// The purpose of the posting, such as an interest payment, which distinguishes the postings of one account and
    /// day.
    pub kind: PostingKind,
    /// The account that the posting concerns. An aggregated posting uses the first processed account of its slice.
    pub account: AccountNumber,
    /// Distinguishes postings that have the same day, kind and account. Postings made during the day start at
    /// [`INTRADAY_PART`], so they cannot collide with the same day's end-of-day postings.
    pub part: u32,
}

/// The lowest [`PostingKey::part`] of postings that are made during the day, such as at account closure. End-of-day
/// postings count from zero, so the keys do not collide.
pub const INTRADAY_PART: u32 = 1 << 31;

impl fmt::Display for PostingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "end-of-day/{}/{}/{}/{}",
            self.day,
            self.kind.as_str(),
            self.account,
            self.part
        )
    }
}

/// One debit or one credit of an end-of-day posting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Customer account; `None` for internal accounts.
    pub account: Option<AccountNumber>,
    /// The booking entity, general ledger code, side and amount of this line.
    pub entry: Entry,
}

/// A posting of at most 16 lines, balanced per booking entity and currency.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Posting {
    /// The idempotency key, which prevents the posting from being booked twice.
    pub key: PostingKey,
    /// The business day on which the posting is booked.
    pub booked_on: Date,
    /// The day from which the posting counts for interest.
    pub value_on: Date,
    /// The posting's description; `None` if the default description is used.
    pub text: Option<String>,
    /// Posting lines.
    pub lines: Vec<Line>,
}

/// A customer's account number, with the branch and the product class that determine where its entries are booked in
/// the general ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountRef {
    /// Account number.
    pub account: AccountNumber,
    /// Booking entity (member and branch).
    pub entity: BookingEntity,
    /// The class of the account's product, such as `personal-current`, which selects the general ledger codes for the
    /// account's entries.
    pub product: ProductClass,
}

/// The debit side or the credit side of a posting: an account, with the product classes that select its general ledger
/// code.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Leg<'a> {
    pub(crate) account_ref: &'a AccountRef,
    pub(crate) product: &'a ProductClass,
    pub(crate) other: Option<&'a ProductClass>,
}

impl<'a> Leg<'a> {
    /// Creates a leg that uses the account's own product class.
    pub(crate) fn of(account_ref: &'a AccountRef) -> Self {
        Self {
            account_ref,
            product: &account_ref.product,
            other: None,
        }
    }
}

/// Chart of accounts and event mapping used to build postings.
#[derive(Debug, Clone, Copy)]
pub struct PostingRules<'a> {
    /// Chart of accounts.
    pub chart: &'a Chart,
    /// The table that gives the general ledger codes to debit and to credit for each business event, such as a cash
    /// deposit.
    pub mapping: &'a Mapping,
}

impl PostingRules<'_> {
    /// Builds the debit and credit lines of an accounting event, plus interbranch clearing lines if the accounts are in
    /// different branches. A negative amount swaps debit and credit, and zero gives no lines. Fails if the accounts
    /// belong to different member credit unions.
    pub(crate) fn lines(
        self,
        event: Event,
        debit: Leg<'_>,
        credit: Leg<'_>,
        amount: Money,
    ) -> Result<Vec<Line>, ProcessingError> {
        if amount.minor == 0 {
            return Ok(Vec::new());
        }

        let from = &debit.account_ref.entity;
        let to = &credit.account_ref.entity;
        if from.member != to.member {
            return Err(ProcessingError::OtherMember);
        }

        let positive = if amount.minor < 0 {
            amount
                .checked_neg()
                .map_err(|_| ProcessingError::OutOfRange)?
        } else {
            amount
        };
        let at = |leg: Leg<'_>| {
            self.mapping.entries(
                event,
                &leg.account_ref.entity,
                leg.product,
                leg.other,
                positive,
            )
        };

        let [left, _] = at(debit)?;
        let [_, right] = at(credit)?;
        let mut lines = vec![
            Line {
                account: Some(debit.account_ref.account),
                entry: left,
            },
            Line {
                account: Some(credit.account_ref.account),
                entry: right,
            },
        ];

        if from != to {
            let code = self.chart.for_purpose(Purpose::Interbranch);
            for (entity, side) in [(from, Side::Credit), (to, Side::Debit)] {
                let entry = Entry {
                    entity: entity.clone(),
                    code,
                    side,
                    amount: positive,
                };
                lines.push(Line {
                    account: None,
                    entry,
                });
            }
        }

        if amount.minor < 0 {
            for line in &mut lines {
                line.entry.side = opposite(line.entry.side);
            }
        }

        Ok(lines)
    }
}

fn opposite(side: Side) -> Side {
    match side {
        Side::Debit => Side::Credit,
        Side::Credit => Side::Debit,
    }
}

/// A type of daily amount, such as accrued interest, that end-of-day processing posts as one sum for many accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AccrualKind {
    DepositInterest,
    OverdraftInterest,
    LoanInterest,
    Penalty,
    Allowance,
}

impl AccrualKind {
    fn booked_as(self) -> (PostingKind, Event) {
        match self {
            Self::DepositInterest => (PostingKind::DepositAccrual, Event::DepositInterestAccrued),
            Self::OverdraftInterest => {
                (PostingKind::DepositAccrual, Event::OverdraftInterestAccrued)
            }
            Self::LoanInterest => (PostingKind::LoanAccrual, Event::LoanInterestAccrued),
            Self::Penalty => (PostingKind::PenaltyAccrual, Event::PenaltyAccrued),
            Self::Allowance => (PostingKind::Provision, Event::LoanImpaired),
        }
    }
}

/// Sums the accruals of many accounts by kind, booking entity, product class and currency, so that the general ledger
/// gets totals instead of one posting per account.
#[derive(Debug, Default)]
pub(crate) struct AccrualTotals(
    BTreeMap<(AccrualKind, BookingEntity, ProductClass, Currency), i128>,
);

impl AccrualTotals {
    pub(crate) fn add(
        &mut self,
        accrual: AccrualKind,
        account_ref: &AccountRef,
        currency: Currency,
        minor: i64,
    ) {
        if minor != 0 {
            let key = (
                accrual,
                account_ref.entity.clone(),
                account_ref.product.clone(),
                currency,
            );
            *self.0.entry(key).or_default() += i128::from(minor);
        }
    }

    /// Builds one posting per accrual kind, booking entity, product and currency, booked on `day`. Totals of zero are
    /// left out. `first`, the first processed account of the batch, makes the idempotency keys unique.
    pub(crate) fn postings(
        self,
        ledger: PostingRules<'_>,
        day: Date,
        first: AccountNumber,
    ) -> Result<Vec<Posting>, ProcessingError> {
        let mut postings = Vec::new();
        for (part, ((accrual, entity, product, currency), minor)) in (0..).zip(self.0) {
            let amount = Money::new(
                i64::try_from(minor).map_err(|_| ProcessingError::OutOfRange)?,
                currency,
            );
            let (kind, event) = accrual.booked_as();
            let account_ref = AccountRef {
                account: first,
                entity,
                product,
            };

            let mut lines =
                ledger.lines(event, Leg::of(&account_ref), Leg::of(&account_ref), amount)?;

            // Aggregated lines have no customer account.
            for line in &mut lines {
                line.account = None;
            }

            if !lines.is_empty() {
                let key = PostingKey {
                    day,
                    kind,
                    account: first,
                    part,
                };
                postings.push(Posting {
                    key,
                    booked_on: day,
                    value_on: day,
                    text: None,
                    lines,
                });
            }
        }

        Ok(postings)
    }
}
