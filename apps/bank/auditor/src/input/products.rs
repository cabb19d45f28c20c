//! Deposit and loan terms in the auditor's input.

use std::collections::BTreeMap;

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

/// Product terms of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Product {
    /// An account that bears no interest, so the auditor has no interest to recompute.
    Plain,
    /// A demand deposit with daily accrual.
    Deposit(Deposit),
    /// A fixed-term or notice deposit.
    Time(TimeDeposit),
    /// A loan with a schedule.
    Loan(Loan),
    /// An interest-bearing account whose terms the auditor does not know, with the GL codes of its accruals. In the
    /// account's booking entity, these codes and the principal's code are excluded from subledger reconciliation.
    UnknownTerms(Vec<String>),
}

/// The terms from which a deposit's interest is recomputed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deposit {
    /// The general ledger code of the interest that has accrued on the deposit, and that the bank has not yet paid.
    pub accrued: String,
    /// The general ledger code of the overdraft interest that has accrued, and that the customer has not yet paid.
    pub overdraft_accrued: String,
    /// Interest that had accrued in a legacy system when the account was imported, in minor units.
    #[serde(default)]
    pub carried_minor: i64,
    /// The interest terms of the opening day.
    pub terms: DepositTerms,
    /// The terms that have replaced `terms`, by their first day.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub later_terms: BTreeMap<Date, DepositTerms>,
}

impl Deposit {
    pub(crate) fn terms_on(&self, day: Date) -> &DepositTerms {
        let latest = self.later_terms.range(..=day).next_back();
        latest.map_or(&self.terms, |(_, terms)| terms)
    }
}

/// Interest terms of a demand deposit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DepositTerms {
    /// The interest rates by size of the balance, in ascending order of their lowest balance. The first tier starts at
    /// 0.
    pub tiers: Vec<Tier>,
    /// If true, each band of the balance earns the rate of its own tier. If false, the whole balance earns the rate of
    /// the highest tier reached.
    pub marginal: bool,
    /// Selects the date whose published rate applies to a day's balance: that day, the settlement day or the opening
    /// day.
    pub fixing: Fixing,
    /// The convention by which interest days and the length of the year are counted, such as Actual/360.
    pub days: DayCount,
    /// The months (1 to 12) in which interest is settled; empty if there is no periodic settlement.
    pub settles_in: Vec<i8>,
    /// The day of the month on which interest is settled. In a shorter month, the last day is used.
    pub settles_on: i8,
    /// Whether settled interest is capitalized the next day rather than paid to another account.
    pub compounds: bool,
    /// True if only whole units of the currency bear interest.
    pub whole_units: bool,
    /// Whether the fraction that is left after rounding settled interest is carried into the next period or discarded.
    pub remainder: Remainder,
    /// The rate of the tax withheld from the interest of each day; `None` if no tax is withheld.
    pub tax: Option<RateRef>,
    /// The annual interest rate on a negative balance; `None` if an overdraft bears no interest.
    pub overdraft: Option<RateRef>,
}

/// Says whether the fraction of a minor unit that is left after rounding settled interest is carried into the next
/// period or discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remainder {
    /// The fraction of a minor unit that rounding leaves is added to the next period's interest.
    Carried,
    /// The fraction of a minor unit that rounding leaves is discarded, so the next period starts from zero.
    Dropped,
}

/// An interest rate that applies from a certain balance upward.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tier {
    /// The lowest balance at which the tier's rate applies, in minor units.
    pub from_minor: i64,
    /// The annual interest rate of this balance tier.
    pub rate: RateRef,
}

/// A literal percentage or a reference to a posted rate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RateRef {
    /// A percentage, such as `0.35%`.
    Fixed(String),
    /// A published rate, given by its name, and a spread such as `-0.1%` that is added to it.
    Posted(String, String),
}

/// Selects the date whose published rate applies to a day's balance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fixing {
    /// Each day's balance earns the rate that is published for that day.
    EachDay,
    /// The whole period earns the rate that is published for its settlement day, or for the day of the account's
    /// closure.
    SettlementDay,
    /// Every day's balance earns the rate that was published for the day on which the account was opened.
    OpeningDay,
}

/// Day count convention (2006 ISDA Definitions, section 4.16).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DayCount {
    /// Actual/360 (paragraph e): interest counts the actual calendar days, and a year has 360 days.
    #[serde(rename = "ACT/360")]
    Act360,
    /// Actual/365 Fixed (paragraph d): interest counts the actual calendar days, and every year has 365 days.
    #[serde(rename = "ACT/365F")]
    Act365F,
    /// 30/360, or bond basis (paragraph f): months have 30 days. An end date on the 31st counts as the 30th only if the
    /// start date is the 30th or 31st.
    #[serde(rename = "30/360")]
    Thirty360,
    /// 30E/360, or Eurobond basis (paragraph g): months have 30 days, and the 31st always counts as the 30th.
    #[serde(rename = "30E/360")]
    ThirtyE360,
    /// 30 days per whole month, for loan periods and fixed terms.
    #[serde(rename = "months")]
    Months,
}

/// The terms from which the auditor recomputes the interest of a fixed-term or notice deposit. The customer pays into
/// such a deposit only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimeDeposit {
    /// The general ledger code of the interest that has accrued on the time deposit, and that the bank has not yet
    /// paid.
    pub accrued: String,
    /// The contract's annual rate, as a percentage or as a reference to a posted rate. A posted rate is taken as of the
    /// start of each term or, for a notice deposit, as of the withdrawal date.
    pub rate: RateRef,
    /// The demand deposit rate, which replaces the contract rate for a withdrawal that does not meet the contract's
    /// terms, such as an early one. The rate is taken as of the withdrawal date.
    pub current: RateRef,
    /// The length of a fixed-term deposit and its rules at maturity; `None` for a notice deposit, which has no fixed
    /// term.
    pub term: Option<Term>,
    /// Notice period in days and minimum withdrawal; `None` for a fixed term.
    pub notice_terms: Option<(u16, i64)>,
    /// True if only whole units of the currency bear interest.
    #[serde(default)]
    pub whole_units: bool,
    /// Notices in chronological order; at most one is active at a time.
    pub notices: Vec<NoticeRecord>,
    /// The rate of the tax withheld from the interest of each day.
    pub tax: Option<RateRef>,
    /// For an imported deposit, the term that was running on its account's opening date.
    pub takeover: Option<DepositTakeover>,
}

/// The running term of a time deposit that was imported from a legacy system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DepositTakeover {
    /// The first day of the term, in the legacy system.
    pub start: Date,
    /// The annual rate of the term, such as `1.75%`.
    pub rate: String,
    /// The interest that the legacy system had accrued for the term, in minor units.
    pub accrued_minor: i64,
}

/// The period for which a fixed-term deposit is placed, with the rules for counting its interest days and for its
/// maturity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Term {
    /// Length in months.
    pub months: u16,
    /// The convention by which the term's interest days and the length of the year are counted.
    pub days: DayCount,
    /// Whether principal and interest roll over at maturity.
    pub renews: bool,
    /// Business day convention for the maturity date; `None` means unadjusted.
    pub convention: Option<RollConvention>,
}

/// A customer's advance notice of a withdrawal from a notice deposit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoticeRecord {
    /// The day on which the customer gave notice of the withdrawal.
    pub given: Date,
    /// The day on which the customer has announced to withdraw the money.
    pub withdraws: Date,
    /// The amount that the customer announced to withdraw, in minor units.
    pub minor: i64,
    /// When the withdrawal notice was cancelled; `None` if it was not cancelled.
    pub cancelled: Option<NoticeCancellation>,
}

/// Cancellation time of a notice, ordered relative to withdrawals on the same day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoticeCancellation {
    /// The business day on which the withdrawal notice was cancelled.
    pub on: Date,
    /// The deposit's principal when the notice was cancelled. Every withdrawal lowers the principal, so this amount
    /// shows which withdrawals came before the cancellation.
    pub principal_minor: i64,
}

impl NoticeCancellation {
    /// Creates the cancellation of a withdrawal notice that takes effect at the end of `day`, after all withdrawals of
    /// that day.
    pub const fn at_end_of(day: Date) -> Self {
        Self {
            on: day,
            principal_minor: 0,
        }
    }
}

/// A loan, disbursed on its account's opening date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Loan {
    /// The principal that was originally lent, in minor units.
    pub principal_minor: i64,
    /// Initial annual rate, such as `4.35%`.
    pub rate: String,
    /// Floating-rate terms; `None` for a fixed rate.
    pub floating: Option<FloatingTerms>,
    /// How the repayment of the principal is spread over the instalments: equal instalments, equal principal, or all at
    /// maturity.
    pub method: Method,
    /// The convention by which the interest days of each instalment period are counted.
    pub days: DayCount,
    /// Months between due dates.
    pub every_months: u16,
    /// Number of instalments.
    pub periods: u16,
    /// The factor by which the loan's rate is multiplied to give the penalty rate on overdue amounts, such as `1.5`.
    pub penalty_factor: String,
    /// Whether overdue interest bears penalty interest.
    pub penalty_compounds: bool,
    /// Day count convention for penalty interest.
    pub penalty_days: DayCount,
    /// The number of days after a due date within which the borrower can pay without penalty interest.
    pub grace_days: u16,
    /// Business day convention for due dates; `None` means unadjusted.
    pub convention: Option<RollConvention>,
    /// The general ledger code of the interest that has accrued on the loan, and that the borrower has not yet paid.
    pub accrued: String,
    /// The general ledger code of the penalty interest that has accrued on overdue amounts, and that the borrower has
    /// not yet paid.
    pub penalty_accrued: String,
    /// The general ledger code of the allowance for losses on the loan.
    pub allowance: String,
    /// Billing terms of revolving credit. If set, principal, rate, method, days and periods are ignored.
    pub revolving: Option<Revolving>,
    /// Prepayments in chronological order.
    pub prepayments: Vec<PrepaymentRecord>,
    /// The date of the write-off, or of the reversal of the disbursement.
    pub written_off: Option<Date>,
    /// For an imported loan, the debt on the account's opening date.
    pub takeover: Option<Box<LoanTakeover>>,
}

/// The remainder of a loan that began in a legacy system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoanTakeover {
    /// The first day of the first instalment's period.
    pub start: Date,
    /// The day on which a floating rate was last set.
    pub repriced_on: Option<Date>,
    /// Unpaid penalty interest, in minor units.
    pub penalty_minor: i64,
    /// The contractual schedule including arrears, oldest first.
    pub instalments: Vec<UnpaidInstalment>,
}

/// The unpaid part of one contractual instalment, in minor units.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnpaidInstalment {
    /// The instalment's contractual due date, before any move to a business day.
    pub due: Date,
    /// The unpaid principal of the instalment, in minor units.
    pub principal_minor: i64,
    /// The unpaid interest of the instalment, in minor units.
    pub interest_minor: i64,
}

/// Annual repricing terms. The rate is floored at zero.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FloatingTerms {
    /// The published benchmark rate and the spread that together give the loan's new rate at each annual repricing.
    pub rate: RateRef,
    /// Whether the loan reprices on 1 January rather than on its anniversary.
    pub at_new_year: bool,
}

/// Monthly billing of revolving credit; a bill is due on the next billing date. Interest accrues on the exact
/// balance and remainders are carried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revolving {
    /// The annual interest rate on the drawn balance. Each day uses the value of the rate that applies on that day.
    pub rate: RateRef,
    /// The convention by which the credit line's interest days and the length of the year are counted.
    pub days: DayCount,
    /// The day of the month on which the bill is issued. In a shorter month, the last day is used.
    pub billed_on: i8,
    /// Minimum payment as a percentage of the unbilled balance, such as `5%`.
    pub minimum: String,
    /// Floor of the minimum payment, capped at the unbilled balance.
    pub minimum_minor: i64,
}

/// The record of a repayment of loan principal ahead of the schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrepaymentRecord {
    /// Prepayment date.
    pub on: Date,
    /// The principal that was repaid early, in minor units.
    pub minor: i64,
    /// Whether the prepayment shortens the term rather than reducing the instalment.
    pub shorter: bool,
}

/// How the repayment of a loan's principal is spread over its instalments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// The borrower pays the same total of principal and interest in every period.
    EqualInstalments,
    /// The borrower repays the same principal in every period, plus the interest on the remaining balance.
    EqualPrincipal,
    /// The borrower repays the whole principal with the last instalment. Earlier instalments contain only interest.
    Bullet,
}

/// The rule by which a due date or maturity date that is not a business day is moved to a business day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RollConvention {
    /// Moves a date that is not a business day to the next business day.
    Following,
    /// Moves a date that is not a business day to the next business day, or to the previous one if the next is in
    /// another month.
    ModifiedFollowing,
    /// Moves a date that is not a business day to the previous business day.
    Preceding,
}
