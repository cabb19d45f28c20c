//! Product definitions: validated JSON documents, versioned and launched by date and audience.
//!
//! ```
//! use dujiang_bank_domain::rules::product::Product;
//! let product: Product = serde_json::from_str(r#"{
//!     "name": "Notice deposit, 7 days", "currency": "CNY",
//!     "kind": {"type": "notice_deposit", "notice": {"notice_days": 7, "opening_min_minor": 5000000,
//!         "withdrawal_min_minor": 9000000}, "rate": {"fixed": "1.1%"}, "current_rate": {"fixed": "0.1%"}},
//!     "fees": [{"event": "opening", "amount": {"flat": {"minor": -1}}}]
//! }"#)?;
//! let fields: Vec<String> = product.validate().into_iter().map(|error| error.field).collect();
//! assert_eq!(fields, ["kind.notice.withdrawal_min_minor", "fees[0].event", "fees[0].amount.flat.minor"]);
//! # Ok::<(), serde_json::Error>(())
//! ```

pub mod fee;
pub mod limit;
pub mod line;
pub mod validation;

use serde::{Deserialize, Serialize};

use crate::money::Currency;

pub use validation::ProductError;

use crate::rules::calendar::BusinessDayConvention;
use crate::rules::fixed_term::TermCount;
use crate::rules::loan::allocation::AllocationOrder;
use crate::rules::loan::floating::Repricing;
use crate::rules::loan::overdue::PenaltyTerms;
use crate::rules::loan::prepayment::PrepaymentTerms;
use crate::rules::loan::schedule::{Method, PeriodCount};
use crate::rules::notice::NoticeTerms;
use crate::rules::terms::{BalanceBasis, TermTier};
use crate::rules::{InterestTerms, RateSource};
use fee::Fee;
use limit::Limits;

/// One version of a banking product, such as a current account or a loan, with its interest terms, fees and limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Product {
    /// Display name.
    pub name: String,
    /// Currency.
    pub currency: Currency,
    /// Product type and its terms.
    pub kind: ProductKind,
    /// The product's fees. There is at most one fee for each kind of event, such as account opening or a cash
    /// withdrawal.
    #[serde(default)]
    pub fees: Vec<Fee>,
    /// Balance and transaction limits.
    #[serde(default)]
    pub limits: Limits,
    /// Selects the product version that applies to existing accounts.
    #[serde(default)]
    pub version_policy: VersionPolicy,
}

/// Product type and its type-specific terms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum ProductKind {
    /// A current account (demand deposit).
    Current {
        /// Interest terms.
        interest: InterestTerms,
    },
    /// A fixed-term deposit.
    FixedTerm {
        /// The lengths, in months, for which a customer can place the fixed-term deposit.
        months: Vec<u16>,
        /// The annual rates by length of term. A deposit keeps the rate of its opening day for its term.
        rates: Vec<TermTier>,
        /// Demand rate for early withdrawals and days after maturity.
        current_rate: RateSource,
        /// Whether the term's interest days are counted as 30 per whole month or as calendar days.
        count: TermCount,
        /// Whether the fraction of a major unit earns interest. A deposit keeps the basis of its opening day.
        #[serde(default, skip_serializing_if = "BalanceBasis::is_exact")]
        balance_basis: BalanceBasis,
        /// Whether the deposit rolls over at maturity by default.
        renews: bool,
        /// Whether a part may be withdrawn early.
        partial_withdrawal: bool,
        /// Business day convention for the maturity date; `None` means unadjusted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        business_days: Option<BusinessDayConvention>,
        /// The rate of the tax that is withheld from the deposit's interest; `None` if no tax is withheld.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tax: Option<RateSource>,
    },
    /// A deposit without a fixed term, withdrawn after notice.
    NoticeDeposit {
        /// Notice period and minimum amounts.
        notice: NoticeTerms,
        /// The annual interest rate for withdrawals that a valid notice has announced.
        rate: RateSource,
        /// The demand deposit rate, which the customer earns on an amount that is withdrawn without valid notice.
        current_rate: RateSource,
    },
    /// A loan with a schedule.
    TermLoan(TermLoan),
    /// A revolving credit line.
    RevolvingCredit {
        /// Interest on the drawn balance.
        interest: InterestTerms,
        /// The highest credit limit that can be granted under this product, in minor units.
        credit_max_minor: i64,
        /// The formula for the amount that each monthly bill requires the borrower to repay.
        minimum_payment: fee::FeeAmount,
        /// The terms of the penalty interest on the credit line's overdue amounts.
        penalty: PenaltyTerms,
        /// The order in which a payment is applied to the parts of the debt, such as penalty interest, interest and
        /// principal.
        order: AllocationOrder,
    },
}

/// The terms of a loan product whose principal is paid out once, and repaid in scheduled instalments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TermLoan {
    /// The repayment methods that a borrower can choose, such as equal instalments or equal principal.
    pub methods: Vec<Method>,
    /// The loan's annual interest rate, fixed or based on a published rate. A new loan takes the value that applies on
    /// its disbursement date.
    pub rate: RateSource,
    /// When a floating rate is reset each year: on 1 January or on the loan's anniversary. `None` for a fixed-rate
    /// loan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repricing: Option<Repricing>,
    /// How the interest days of each instalment period are counted: as whole months of 30 days, or under a day count
    /// convention.
    pub count: PeriodCount,
    /// Months between due dates.
    pub every_months: u16,
    /// Business day convention for due dates; `None` means unadjusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub business_days: Option<BusinessDayConvention>,
    /// The shortest term in months.
    pub months_min: u16,
    /// The longest term in months.
    pub months_max: u16,
    /// The smallest principal that can be lent under this product, in minor units.
    pub principal_min_minor: i64,
    /// The largest principal that can be lent under this product, in minor units.
    pub principal_max_minor: i64,
    /// The terms of the penalty interest on the loan's overdue amounts.
    pub penalty: PenaltyTerms,
    /// Prepayment terms; `None` if prepayment is not allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub early: Option<PrepaymentTerms>,
    /// The order in which a payment is applied to the parts of the debt, such as penalty interest, interest and
    /// principal.
    pub order: AllocationOrder,
}

/// Selects the product version that applies to an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionSelector {
    /// The account keeps the product version with which it was opened, even after newer versions are launched.
    Opening,
    /// An existing account follows the product version that is in force on each day.
    Day,
}

/// Says for each group of a product's terms whether an existing account keeps the version of its opening day or follows
/// the current version. An account keeps the policy of its opening version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VersionPolicy {
    /// Selects the product version for the type-specific terms: interest, penalty, early withdrawal and prepayment.
    pub kind: VersionSelector,
    /// Selects the product version whose fees apply to an existing account.
    pub fees: VersionSelector,
    /// Selects the product version whose balance and transaction limits apply to an existing account.
    pub limits: VersionSelector,
}

impl Default for VersionPolicy {
    /// By default, an existing account keeps the type-specific terms, such as interest, of its opening version. Fees
    /// and limits follow the current version.
    fn default() -> Self {
        Self {
            kind: VersionSelector::Opening,
            fees: VersionSelector::Day,
            limits: VersionSelector::Day,
        }
    }
}

impl ProductKind {
    /// Returns the fixed or published rates, including any tax rate, that a fixed-term deposit, a notice deposit or a
    /// term loan refers to. Empty for current accounts and revolving credit, whose rates are in [`Self::interest`].
    pub fn sources(&self) -> Vec<&RateSource> {
        match self {
            Self::Current { .. } | Self::RevolvingCredit { .. } => Vec::new(),
            Self::FixedTerm {
                rates,
                current_rate,
                tax,
                ..
            } => rates
                .iter()
                .map(|tier| &tier.rate)
                .chain([current_rate])
                .chain(tax)
                .collect(),
            Self::NoticeDeposit {
                rate, current_rate, ..
            } => vec![rate, current_rate],
            Self::TermLoan(loan) => vec![&loan.rate],
        }
    }

    /// True if any fixed rate of the product is below zero, in any tier. Only product versions that were stored by
    /// release 0.1 can have such a rate.
    pub fn has_negative_rate(&self) -> bool {
        self.all_sources()
            .iter()
            .any(|source| matches!(source, RateSource::Fixed(rate) if rate.is_negative()))
    }

    /// True if any rate of the product, fixed or posted, is below zero on `day`.
    pub fn has_negative_rate_on(
        &self,
        day: jiff::civil::Date,
        posted: &crate::rules::PostedRates,
    ) -> bool {
        self.all_sources().iter().any(|source| {
            source
                .on(day, posted)
                .is_ok_and(crate::rules::Rate::is_negative)
        })
    }

    /// Like [`Self::sources`], but also for the product types with daily accrual terms.
    fn all_sources(&self) -> Vec<&RateSource> {
        let mut sources = self.sources();
        if let Some(terms) = self.interest() {
            // `sources` fails only for tiers by term, which validation does not allow with daily accrual.
            sources.extend(terms.sources(None).unwrap_or_default());
        }

        sources
    }

    /// Returns the terms for daily interest accrual of a current account or revolving credit; `None` for the other
    /// product types.
    pub fn interest(&self) -> Option<&InterestTerms> {
        match self {
            Self::Current { interest } | Self::RevolvingCredit { interest, .. } => Some(interest),
            Self::FixedTerm { .. } | Self::NoticeDeposit { .. } | Self::TermLoan(_) => None,
        }
    }
}
