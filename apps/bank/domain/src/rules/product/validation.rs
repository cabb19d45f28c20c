//! Product validation. Reports all errors in one pass.

use serde::{Deserialize, Serialize};

use super::fee::{Fee, FeeAmount, FeeEvent};
use super::limit::Limits;
use super::{Product, ProductKind, TermLoan};
use crate::money::Currency;
use crate::rules::loan::allocation::AllocationOrder;
use crate::rules::loan::overdue::PenaltyTerms;
use crate::rules::loan::schedule::PERIODS_MAX;
use crate::rules::terms::{BalanceTier, Fixing, TermTier};
use crate::rules::{Factor, InterestTerms, Rate, RateRule, RateSource, Settlement};

/// The maximum number of tiers, by balance or by term, that a product's interest rate may have.
const TIERS_MAX: usize = 16;
/// The maximum number of characters in a product's display name.
const NAME_CHARS_MAX: usize = 100;
/// The longest term that a deposit or loan product may offer, in months: 600 months, or 50 years.
const MONTHS_MAX: u16 = PERIODS_MAX;
/// Permitted range of penalty factors for CNY loans (Yinfa (2003) 251).
const PENALTY_CHINA: (Factor, Factor) = (
    Factor::ten_thousandths(13_000),
    Factor::ten_thousandths(15_000),
);

/// A product validation error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProductError {
    /// The path of the invalid field within the product's definition.
    pub field: String,
    /// Description of the error.
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
}

/// Collects validation errors.
#[derive(Debug, Default)]
struct Validator(Vec<ProductError>);

impl Validator {
    fn require(&mut self, valid: bool, field: impl Into<String>, message: &str, remedy: &str) {
        if !valid {
            self.0.push(ProductError {
                field: field.into(),
                message: message.to_owned(),
                remedy: remedy.to_owned(),
            });
        }
    }
}

impl Product {
    /// Returns all validation errors; empty if the product is valid.
    pub fn validate(&self) -> Vec<ProductError> {
        let mut errors = Validator::default();
        let named = !self.name.trim().is_empty() && self.name.chars().count() <= NAME_CHARS_MAX;
        errors.require(
            named,
            "name",
            "name is empty or too long",
            "use 1 to 100 characters",
        );

        match &self.kind {
            ProductKind::Current { interest } => {
                check_interest(&mut errors, "kind.interest", interest);
            }
            ProductKind::FixedTerm {
                months,
                rates,
                current_rate,
                tax,
                ..
            } => {
                check_months(&mut errors, months, rates);
                check_source(&mut errors, "kind.current_rate", current_rate);
                check_tax(&mut errors, "kind.tax", tax.as_ref());
            }
            ProductKind::NoticeDeposit {
                notice,
                rate,
                current_rate,
            } => {
                let days = matches!(notice.notice_days, 1 | 7);
                errors.require(
                    days,
                    "kind.notice.notice_days",
                    "unsupported notice period",
                    "use 1 or 7",
                );

                let opening = notice.opening_min_minor > 0;
                errors.require(
                    opening,
                    "kind.notice.opening_min_minor",
                    "must be positive",
                    "use 1 or more",
                );

                let withdrawal =
                    (1..=notice.opening_min_minor.max(1)).contains(&notice.withdrawal_min_minor);
                errors.require(
                    withdrawal,
                    "kind.notice.withdrawal_min_minor",
                    "must be positive and not exceed the minimum deposit",
                    "use an amount from 1 to opening_min_minor",
                );
                check_source(&mut errors, "kind.rate", rate);
                check_source(&mut errors, "kind.current_rate", current_rate);
            }
            ProductKind::TermLoan(loan) => check_loan(&mut errors, loan, self.currency),
            ProductKind::RevolvingCredit {
                interest,
                credit_max_minor,
                minimum_payment,
                penalty,
                order,
            } => {
                check_interest(&mut errors, "kind.interest", interest);
                errors.require(
                    interest.overdraft.is_none(),
                    "kind.interest.overdraft",
                    "does not apply to revolving credit",
                    "remove the field",
                );
                errors.require(
                    *credit_max_minor > 0,
                    "kind.credit_max_minor",
                    "must be positive",
                    "set the maximum credit limit",
                );
                check_amount(&mut errors, "kind.minimum_payment", *minimum_payment);
                check_penalty(&mut errors, penalty, self.currency);
                check_order(&mut errors, order);
            }
        }

        check_fees(&mut errors, &self.kind, &self.fees);
        check_limits(&mut errors, &self.limits);
        errors.0
    }
}

fn check_interest(errors: &mut Validator, path: &str, terms: &InterestTerms) {
    match &terms.rate {
        RateRule::Single(source) => check_source(errors, &format!("{path}.rate.single"), source),
        RateRule::WholeBalance(tiers) => {
            check_tiers(errors, &format!("{path}.rate.whole_balance"), tiers);
        }
        RateRule::Marginal(tiers) => check_tiers(errors, &format!("{path}.rate.marginal"), tiers),
        RateRule::ByTerm(_) => errors.require(
            false,
            format!("{path}.rate.by_term"),
            "the account has no term",
            "use single, whole_balance or marginal",
        ),
    }

    let (day, month) = match terms.settlement {
        Settlement::Monthly { day } | Settlement::Quarterly { day } => (day, 1),
        Settlement::Yearly { month, day } => (day, month),
        Settlement::AtEnd => (1, 1),
    };
    let exists = (1..=31).contains(&day) && (1..=12).contains(&month);
    errors.require(
        exists,
        format!("{path}.settlement"),
        "invalid date",
        "day 1 to 31, month 1 to 12",
    );
    errors.require(
        terms.fixing != Fixing::OpeningDay || terms.settlement == Settlement::AtEnd,
        format!("{path}.fixing"),
        "opening_day requires settlement at_end",
        "use each_day or settlement_day",
    );
    check_tax(errors, &format!("{path}.tax"), terms.tax.as_ref());

    if let Some(overdraft) = &terms.overdraft {
        check_source(errors, &format!("{path}.overdraft"), overdraft);
    }
}

fn check_source(errors: &mut Validator, path: &str, source: &RateSource) {
    if let RateSource::Posted { name, .. } = source {
        errors.require(
            !name.is_empty(),
            format!("{path}.posted.name"),
            "must not be empty",
            "name a posted rate",
        );
    }
}

fn check_tax(errors: &mut Validator, path: &str, tax: Option<&RateSource>) {
    if let Some(RateSource::Fixed(rate)) = tax {
        errors.require(
            is_percentage(*rate),
            path,
            "out of range",
            "use a percentage from 0% to 100%",
        );
    }
    if let Some(source) = tax {
        check_source(errors, path, source);
    }
}

fn is_percentage(rate: Rate) -> bool {
    (Rate::ZERO..=Rate::percent(100)).contains(&rate)
}

fn check_tiers(errors: &mut Validator, path: &str, tiers: &[BalanceTier]) {
    let count = (1..=TIERS_MAX).contains(&tiers.len());
    errors.require(count, path, "invalid number of tiers", "use 1 to 16 tiers");

    let zero = tiers.first().is_none_or(|tier| tier.from_minor == 0);
    errors.require(
        zero,
        format!("{path}[0].from_minor"),
        "lower balances have no rate",
        "start at 0",
    );

    for (index, pair) in tiers.windows(2).enumerate() {
        let ascending = pair[0].from_minor < pair[1].from_minor;
        let field = format!("{path}[{}].from_minor", index + 1);
        errors.require(
            ascending,
            field,
            "must exceed the previous tier",
            "sort tiers ascending",
        );
    }

    for (index, tier) in tiers.iter().enumerate() {
        check_source(errors, &format!("{path}[{index}].rate"), &tier.rate);
    }
}

fn check_months(errors: &mut Validator, months: &[u16], rates: &[TermTier]) {
    errors.require(
        !months.is_empty(),
        "kind.months",
        "must not be empty",
        "add a term",
    );

    let count = (1..=TIERS_MAX).contains(&rates.len());
    errors.require(
        count,
        "kind.rates",
        "invalid number of tiers",
        "use 1 to 16 tiers",
    );

    for (index, pair) in rates.windows(2).enumerate() {
        let ascending = pair[0].from_months < pair[1].from_months;
        let field = format!("kind.rates[{}].from_months", index + 1);
        errors.require(
            ascending,
            field,
            "must exceed the previous tier",
            "sort tiers ascending",
        );
    }

    for (index, tier) in rates.iter().enumerate() {
        check_source(errors, &format!("kind.rates[{index}].rate"), &tier.rate);
    }

    for (index, term) in months.iter().enumerate() {
        let field = format!("kind.months[{index}]");
        let possible = (1..=MONTHS_MAX).contains(term);
        errors.require(
            possible,
            field.as_str(),
            "term is out of range",
            "use 1 to 600 months",
        );

        let covered = rates.iter().any(|tier| tier.from_months <= *term);
        errors.require(
            covered,
            field,
            "no rate tier covers this term",
            "add a tier at or below it",
        );
    }
}

fn check_loan(errors: &mut Validator, loan: &TermLoan, currency: Currency) {
    errors.require(
        !loan.methods.is_empty(),
        "kind.methods",
        "must not be empty",
        "add a method",
    );
    check_source(errors, "kind.rate", &loan.rate);
    errors.require(
        loan.repricing.is_none() || matches!(loan.rate, RateSource::Posted { .. }),
        "kind.repricing",
        "a fixed rate cannot be repriced",
        "remove the field or use a posted rate",
    );

    let every = loan.every_months > 0;
    errors.require(
        every,
        "kind.every_months",
        "must be positive",
        "use 1, 3 or 12",
    );

    let terms =
        loan.months_min > 0 && loan.months_min <= loan.months_max && loan.months_max <= MONTHS_MAX;
    errors.require(
        terms,
        "kind.months_max",
        "invalid term range",
        "use 1 <= months_min <= months_max <= 600",
    );

    let whole = |months: u16| !every || months.is_multiple_of(loan.every_months);
    for (field, months) in [
        ("kind.months_min", loan.months_min),
        ("kind.months_max", loan.months_max),
    ] {
        errors.require(
            whole(months),
            field,
            "not a whole number of periods",
            "use multiples of every_months",
        );
    }

    let principal =
        loan.principal_min_minor > 0 && loan.principal_min_minor <= loan.principal_max_minor;
    errors.require(
        principal,
        "kind.principal_min_minor",
        "must be positive and not exceed the maximum principal",
        "use an amount from 1 to principal_max_minor",
    );

    if let Some(early) = &loan.early {
        errors.require(
            is_percentage(early.fee),
            "kind.early.fee",
            "out of range",
            "use 0% to 100%",
        );
        errors.require(
            early.min_minor >= 0,
            "kind.early.min_minor",
            "negative amount",
            "use 0 or more",
        );
    }

    check_penalty(errors, &loan.penalty, currency);
    check_order(errors, &loan.order);
}

fn check_penalty(errors: &mut Validator, penalty: &PenaltyTerms, currency: Currency) {
    let (low, high) = PENALTY_CHINA;
    let lawful = currency != Currency::CNY || (low..=high).contains(&penalty.factor);
    errors.require(
        lawful,
        "kind.penalty.factor",
        "the CNY penalty rate must be 1.3 to 1.5 times the loan rate (Yinfa (2003) 251)",
        "use a factor from 1.3 to 1.5",
    );
}

fn check_order(errors: &mut Validator, order: &AllocationOrder) {
    errors.require(
        order.is_complete(),
        "kind.order.kinds",
        "missing or duplicate kind",
        "list all six once",
    );
}

fn check_amount(errors: &mut Validator, path: &str, amount: FeeAmount) {
    match amount {
        FeeAmount::Flat { minor } => {
            errors.require(
                minor >= 0,
                format!("{path}.flat.minor"),
                "negative amount",
                "use 0 or more",
            );
        }
        FeeAmount::Share {
            rate,
            min_minor,
            max_minor,
        } => {
            let path = format!("{path}.share");
            errors.require(
                is_percentage(rate),
                format!("{path}.rate"),
                "out of range",
                "use 0% to 100%",
            );
            errors.require(
                min_minor >= 0,
                format!("{path}.min_minor"),
                "negative amount",
                "use 0 or more",
            );

            let bounds = max_minor.is_none_or(|max| max >= min_minor);
            errors.require(
                bounds,
                format!("{path}.max_minor"),
                "below min_minor",
                "use min_minor or more",
            );
        }
    }
}

/// True if the product type supports fees for `event`.
fn is_charged(kind: &ProductKind, event: FeeEvent) -> bool {
    !matches!(event, FeeEvent::Statement | FeeEvent::Reminder)
        && matches!(kind, ProductKind::Current { .. })
}

fn check_fees(errors: &mut Validator, kind: &ProductKind, fees: &[Fee]) {
    for (index, fee) in fees.iter().enumerate() {
        let duplicate = fees[..index].iter().any(|other| other.event == fee.event);
        let field = format!("fees[{index}].event");
        errors.require(
            !duplicate,
            field.as_str(),
            "duplicate fee event",
            "remove one of the fees",
        );
        errors.require(
            is_charged(kind, fee.event),
            field,
            "unsupported fee event",
            "only current accounts have fees: opening, month, deposit, withdrawal, transfer and transfer_out",
        );

        let flat = matches!(fee.amount, FeeAmount::Flat { .. }) && fee.free_per_month == 0;
        errors.require(
            flat || !fee.event.is_scheduled(),
            format!("fees[{index}]"),
            "a scheduled fee cannot be a percentage or have a free allowance",
            "use a flat amount without free_per_month",
        );
        check_amount(errors, &format!("fees[{index}].amount"), fee.amount);
    }
}

fn check_limits(errors: &mut Validator, limits: &Limits) {
    let ascending =
        |low: Option<i64>, high: Option<i64>| low.zip(high).is_none_or(|(low, high)| low <= high);
    let balance = ascending(limits.balance_min_minor, limits.balance_max_minor);
    let field = "limits.balance_max_minor";
    errors.require(
        balance,
        field,
        "below the minimum balance",
        "use at least balance_min_minor",
    );

    let movements = ascending(limits.transaction_max_minor, limits.day_max_minor);
    errors.require(
        movements,
        "limits.day_max_minor",
        "below the per-transaction limit",
        "use at least transaction_max_minor",
    );

    for (field, bound) in [
        ("limits.transaction_max_minor", limits.transaction_max_minor),
        ("limits.day_max_minor", limits.day_max_minor),
    ] {
        errors.require(
            bound.is_none_or(|bound| bound >= 0),
            field,
            "negative amount",
            "use 0 or more",
        );
    }
}
