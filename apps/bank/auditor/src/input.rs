//! Audit input: contract terms, ledger entries, and the balances reported by the bank.

mod products;
mod servicing;

pub use products::{
    DayCount, Deposit, DepositTakeover, DepositTerms, Fixing, FloatingTerms, Loan, LoanTakeover,
    Method, NoticeCancellation, NoticeRecord, PrepaymentRecord, Product, RateRef, Remainder,
    Revolving, RollConvention, Term, Tier, TimeDeposit, UnpaidInstalment,
};
pub use servicing::{Servicing, SetAsidePeriod, WriteOffRecord};

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::currency::Currency;

/// A snapshot of the ledger and the contract terms of one or more units, from which the auditor recomputes the bank's
/// amounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditInput {
    /// Last closed business day. Interest and loans are audited through its end.
    pub closed_through: Date,
    /// All accounts, including closed ones.
    pub accounts: Vec<Account>,
    /// Every entry, in any order.
    pub entries: Vec<Entry>,
    /// Fees and limits per account. Unlisted accounts have none.
    pub conditions: Vec<Conditions>,
    /// The values of the bank's published interest rates, each with its name and first day. Contract terms refer to
    /// these rates by name.
    pub rates: Vec<PostedRate>,
    /// The parameters by which overdue loans are classified and their losses provisioned, oldest version first.
    pub risk: Vec<Risk>,
    /// Holiday calendars, oldest first.
    pub holidays: Vec<Holidays>,
    /// The closed business days, each with the highest entry number at the time of its closing.
    pub closings: Vec<Closing>,
    /// Internal clearing configuration. If `None`, every posting must balance per booking entity.
    pub clearing: Option<Clearing>,
    /// The input for auditing receivables, which are amounts such as unpaid fees that customers owe; `None` if there is
    /// no such input.
    pub receivables: Option<Receivables>,
    /// The general ledger codes and the clearing system's records for auditing payments to and from other banks; `None`
    /// if there is no such input.
    pub interbank: Option<Interbank>,
    /// The general ledger code of the allowance for losses on overdrafts; `None` if overdrafts are not provisioned.
    pub overdraft_allowance: Option<String>,
    /// The day from which a negative rate counts as zero; `None` if negative rates keep their effect.
    #[serde(default)]
    pub rate_floor_from: Option<Date>,
    /// GL code of retained earnings; `None` skips the year-end audit.
    pub retained_profit: Option<String>,
    /// The published exchange rates and the customers' currency exchanges, which are audited against those rates.
    pub exchanges: Exchanges,
    /// The bank's records of write-offs, waivers, repayment accounts, and accounts that end-of-day processing skipped.
    #[serde(default)]
    pub servicing: Servicing,
    /// Reported account balances as of the last entry.
    pub balances: Vec<ReportedBalance>,
    /// The trial balance that the bank reports for the end of the day `closed_through`. The auditor compares it with
    /// its own totals.
    pub trial: Vec<ReportedLine>,
}

/// A booking entity: one branch of one member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BookingEntity {
    /// The member credit union.
    pub member: String,
    /// Branch ID.
    pub branch: String,
}

/// Internal clearing hierarchy: branches clear with their member's clearing desk, and desks with the centre.
/// Members settle daily.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Clearing {
    /// The member that acts as the clearing centre.
    pub centre: String,
    /// The branch ID of the clearing desk, the branch through which a member credit union's other branches clear. The
    /// ID is the same in every member.
    pub desk: String,
    /// The general ledger code that holds what the branches of one member credit union owe each other.
    pub branches: String,
    /// The general ledger code that holds what member credit unions and the clearing centre owe each other.
    pub members: String,
}

/// The input for auditing payments to and from other banks: the general ledger codes on which they are booked, and the
/// clearing system's records of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Interbank {
    /// The general ledger code that holds payments to other banks until the clearing system settles or rejects them.
    pub in_transit: String,
    /// GL code of the bank's settlement account at the clearing system.
    pub nostro: String,
    /// Final payment records from the clearing system. Unlisted payments are in flight.
    pub records: Vec<ClearingRecord>,
}

/// The clearing system's record of a payment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClearingRecord {
    /// Sender's payment ID; the posting ID for outbound payments.
    pub payment: String,
    /// Whether the payment went to another bank or came from another bank.
    pub direction: PaymentDirection,
    /// Amount in minor units.
    pub minor: i64,
    /// Whether the clearing system settled or rejected the payment.
    pub outcome: ClearingOutcome,
}

/// The input for auditing currency exchanges: the exchange rates that the bank published, and the rates that it applied
/// to each exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exchanges {
    /// The buying and selling rates that the bank has published for foreign currencies, each with the time from which
    /// it applies.
    pub rates: Vec<ExchangeRate>,
    /// Rates applied to each exchange posting.
    pub deals: Vec<Exchange>,
}

/// Buying and selling rates in CNY per unit of a currency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExchangeRate {
    /// The foreign currency whose price in CNY these rates give.
    pub currency: Currency,
    /// The time from which these rates apply.
    pub since: Timestamp,
    /// The price in CNY at which the bank buys one unit of the currency, as a decimal such as `7.1234`.
    pub buying: String,
    /// The price in CNY at which the bank sells one unit of the currency, as a decimal.
    pub selling: String,
}

/// One currency exchange of a customer, with the buying and selling rates that the bank applied. The auditor checks
/// them against the published rates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exchange {
    /// The ID of the posting that booked the currency exchange.
    pub posting: String,
    /// The time of the exchange, which determines the rates that the bank was allowed to use.
    pub at: Timestamp,
    /// Buying rate of the source currency; `None` for CNY.
    pub bought_at: Option<String>,
    /// Selling rate of the target currency; `None` for CNY.
    pub sold_at: Option<String>,
}

/// Direction of an interbank payment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PaymentDirection {
    /// To another bank.
    Out,
    /// From another bank.
    In,
}

/// Final status of an interbank payment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClearingOutcome {
    /// Credited to the beneficiary.
    Settled,
    /// The interbank payment was rejected, so the beneficiary was not credited.
    Rejected,
}

/// An account and its contract terms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// Account number.
    pub account: String,
    /// Booking entity (member and branch).
    pub entity: BookingEntity,
    /// Currency.
    pub currency: Currency,
    /// Opening date, or a loan's disbursement date.
    pub opened: Date,
    /// The day on which the account was closed; `None` if it is open.
    pub closed: Option<Date>,
    /// The lowest permitted balance, in minor units; ignored for loans.
    pub limit_minor: i64,
    /// The general ledger code on which the account's balance, or a loan's principal, is booked.
    pub principal: String,
    /// The kind of account, with the contract terms from which its interest is recomputed.
    pub product: Product,
}

/// An entry: one line of a posting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Entry number, increasing in posting order per account.
    pub number: u64,
    /// The ID of the posting to which the entry belongs.
    pub posting: String,
    /// The kind of transaction that the entry's posting records, such as a transfer or a fee.
    pub kind: Kind,
    /// Customer account; `None` for internal accounts.
    pub account: Option<String>,
    /// Booking entity (member and branch).
    pub entity: BookingEntity,
    /// General ledger code.
    pub code: String,
    /// Currency.
    pub currency: Currency,
    /// The entry's amount in minor units: positive for a credit, negative for a debit.
    pub credit_minor: i64,
    /// The business day on which the entry was booked.
    pub booked_on: Date,
    /// The day from which the entry counts for interest, which can differ from the booking date.
    pub value_on: Date,
    /// The ID that the sending bank gave to the interbank payment to which this entry belongs; `None` for other
    /// entries.
    pub payment: Option<String>,
    /// ID of the posting that this one refunds: a returned payment or its fee.
    pub refund_of: Option<String>,
}

/// Posting types that the audit distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A posting that settles interest with a customer.
    Interest,
    /// A posting that withholds tax from a customer's interest.
    Tax,
    /// Loan repayment, other than a collection at end of day.
    Repayment,
    /// Loan repayment that end-of-day processing has collected.
    LoanCollection,
    /// The charge of a loan's principal against its allowance.
    WriteOff,
    /// The credit of a waived fee or of waived overdraft interest.
    Waiver,
    /// The booking of interest that has been earned but not yet paid.
    Accrual,
    /// Cash paid in by a customer.
    Deposit,
    /// Cash paid out to a customer.
    Withdrawal,
    /// A customer's payment to another account.
    Transfer,
    /// A customer's payment to an account of another bank.
    Payment,
    /// A transfer or payment that was booked again after a restore had discarded the original. No fee or limit applies.
    Replayed,
    /// A posting of a fee for a customer's transaction.
    Fee,
    /// Currency exchange.
    Exchange,
    /// A posting that transfers the year's income and expenses to retained earnings.
    YearEnd,
    /// The import of a balance from a legacy system. It can precede the day on which the account is taken over.
    Migration,
    /// Any other posting.
    Other,
}

impl Kind {
    /// True for a payment on a loan, by the borrower or by automatic collection.
    pub fn is_repayment(self) -> bool {
        matches!(self, Self::Repayment | Self::LoanCollection)
    }
}

/// One value of an interest rate that the bank publishes under a name, with the day from which the value applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostedRate {
    /// The name by which contract terms refer to the rate.
    pub name: String,
    /// The first day on which this value of the rate applies.
    pub from: Date,
    /// A percentage, such as `0.35%`.
    pub rate: String,
}

/// One version of the parameters that determine a loan's risk class from its days overdue, and the loss allowance for
/// each class.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Risk {
    /// The first day on which this version of the parameters applies.
    pub from: Date,
    /// The number of days overdue after which the bank stops booking a loan's accrued interest as income (non-accrual
    /// status).
    pub suspended_after_days: u32,
    /// Days-overdue thresholds for special mention, substandard, doubtful and loss.
    pub class_after_days: [u32; 4],
    /// The share of a debt that is set aside as loss allowance, such as `2%`, for each of the five risk classes from
    /// normal to loss.
    pub provision_rates: [String; 5],
}

/// An effective-dated holiday calendar. Unlisted weekdays are business days.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holidays {
    /// The first day on which this version of the calendar is used.
    pub from: Date,
    /// Public holidays.
    pub closed: BTreeSet<Date>,
    /// The Saturdays and Sundays that count as business days.
    pub worked: BTreeSet<Date>,
}

/// A closed business day and the highest entry number at the time of its closing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closing {
    /// The business day that was closed.
    pub day: Date,
    /// Highest entry number at closing.
    pub last_entry: u64,
}

/// An account balance reported by the bank.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedBalance {
    /// Account number.
    pub account: String,
    /// The balance that the bank reports for the account, in minor units, positive for credit.
    pub balance_minor: i64,
}

/// A trial balance line reported by the bank.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedLine {
    /// Booking entity (member and branch).
    pub entity: BookingEntity,
    /// Currency.
    pub currency: Currency,
    /// GL code.
    pub code: String,
    /// The reported sum of the line's debits, in minor units.
    pub debits_minor: i128,
    /// The reported sum of the line's credits, in minor units.
    pub credits_minor: i128,
}

/// The fees and limits that apply to one account from a certain day. The auditor checks the account's transactions
/// against them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conditions {
    /// Account number.
    pub account: String,
    /// The first day on which this version of the fees and limits applies.
    pub from: Date,
    /// The general ledger code to which the account's fees are credited as income.
    pub income: String,
    /// Opening fee, for accounts opened on or after `from`.
    pub opening_minor: i64,
    /// The account maintenance fee that is charged at the end of each month, in minor units.
    pub month_minor: i64,
    /// Transaction fees, at most one per kind.
    pub fees: Vec<Fee>,
    /// The lowest balance that a transfer, payment or withdrawal may leave, in minor units; `None` if there is no
    /// limit.
    pub balance_min_minor: Option<i64>,
    /// The highest balance that a credit may produce, in minor units; `None` if there is no limit.
    pub balance_max_minor: Option<i64>,
    /// The largest amount of a single debit, in minor units; `None` if there is no limit.
    pub transaction_max_minor: Option<i64>,
    /// The largest sum of debits on one day, in minor units; `None` if there is no limit.
    pub day_max_minor: Option<i64>,
}

/// A percentage fee with a floor and a cap. A flat fee uses `0%`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fee {
    /// The kind of transaction that the fee applies to: [`Kind::Deposit`], [`Kind::Withdrawal`], [`Kind::Transfer`] or
    /// [`Kind::Payment`]. Free transactions are counted separately for each kind.
    pub kind: Kind,
    /// The number of transactions of this kind per calendar month for which no fee is charged.
    pub free: u32,
    /// The fee as a percentage of the transaction's amount, such as `0.1%`.
    pub rate: String,
    /// The minimum fee per transaction that is not free, in minor units.
    pub min_minor: i64,
    /// The maximum fee per transaction, in minor units; `None` if there is no cap.
    pub max_minor: Option<i64>,
}

/// Audit input for customer receivables: amounts, such as unpaid fees, that customers owe the bank. Each entry on the
/// receivables' general ledger code identifies the debtor's account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Receivables {
    /// The general ledger code on which customers' receivables are booked.
    pub code: String,
    /// Accounts with blocks, holds or dormancy, from which less than the balance may have been collected.
    pub restricted: BTreeSet<String>,
    /// Dormancy periods. Accounts dormant at month end pay no maintenance fee.
    pub dormant: Vec<DormancyPeriod>,
    /// Whether the accounts' fee conditions explain all fee income, so that the income can be reconciled with the
    /// general ledger. False if prepayment fees are missing from the input.
    pub income_complete: bool,
}

/// A period in which an account was dormant. On the first and the last day, the account may have been either dormant or
/// active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DormancyPeriod {
    /// Account number.
    pub account: String,
    /// The day on which the account became dormant.
    pub from: Date,
    /// Last day; `None` if still dormant.
    pub until: Option<Date>,
}

/// The key of a general ledger line: (booking entity, currency, GL code).
pub(crate) type Line = (BookingEntity, Currency, String);

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// (posting, kind, account, GL code, currency, credit amount, (booking date, value date)).
    pub(crate) type Line<'a> = (
        &'a str,
        Kind,
        Option<&'a str>,
        &'a str,
        &'a str,
        i64,
        (Date, Date),
    );

    pub(crate) fn input_from(closed_through: Date, lines: &[Line<'_>]) -> AuditInput {
        let entity = BookingEntity {
            member: "qingshen".into(),
            branch: "1".into(),
        };
        let entry = |(number, line): (u64, &Line<'_>)| {
            let (posting, kind, account, code, currency, credit_minor, (booked_on, value_on)) =
                *line;
            Entry {
                number,
                posting: posting.into(),
                kind,
                account: account.map(Into::into),
                entity: entity.clone(),
                code: code.into(),
                currency: currency.parse().unwrap(),
                credit_minor,
                booked_on,
                value_on,
                payment: None,
                refund_of: None,
            }
        };

        AuditInput {
            closed_through,
            accounts: Vec::new(),
            entries: (1..).zip(lines).map(entry).collect(),
            conditions: Vec::new(),
            rates: Vec::new(),
            risk: Vec::new(),
            holidays: Vec::new(),
            closings: Vec::new(),
            clearing: None,
            receivables: None,
            interbank: None,
            overdraft_allowance: None,
            rate_floor_from: None,
            retained_profit: None,
            exchanges: Exchanges::default(),
            servicing: Servicing::default(),
            balances: Vec::new(),
            trial: Vec::new(),
        }
    }
}
