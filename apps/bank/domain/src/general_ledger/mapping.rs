//! Maps accounting events and product classes to GL codes.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::general_ledger::chart::{Chart, ChartError, Code, Side};
use crate::money::Money;
use crate::parties::{BranchId, MemberId};

/// A type of business event, such as a cash deposit, for which the mapping defines the general ledger codes to debit
/// and to credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// Cash deposit.
    CashDeposit,
    /// Cash withdrawal.
    CashWithdrawal,
    /// Money moves between two customer accounts of the same branch.
    Transfer,
    /// A day's interest on a deposit is booked as an expense, and as interest that the bank owes.
    DepositInterestAccrued,
    /// Accrued deposit interest is credited to the customer's account.
    DepositInterestSettled,
    /// A day's interest on an overdraft is booked as income, and as interest that the customer owes.
    OverdraftInterestAccrued,
    /// Overdraft interest debited from a deposit.
    OverdraftInterestSettled,
    /// Withholding tax on interest.
    InterestTaxWithheld,
    /// Fee debited from an account.
    FeeTaken,
    /// A scheduled fee is booked as income and as an amount that the customer owes, without debiting the customer's
    /// account yet.
    FeeDue,
    /// An amount that the customer owes the bank, such as an unpaid fee, is debited from the customer's account.
    ReceivableCollected,
    /// A loan's principal is paid out into the borrower's deposit account.
    LoanDisbursed,
    /// Principal repayment from a deposit.
    LoanRepaid,
    /// A day's interest on a loan is booked as income, and as interest that the borrower owes.
    LoanInterestAccrued,
    /// Loan interest payment from a deposit.
    LoanInterestPaid,
    /// A day's penalty interest on a loan's overdue amounts is booked as income, and as interest that the borrower
    /// owes.
    PenaltyAccrued,
    /// Penalty interest payment from a deposit.
    PenaltyPaid,
    /// The allowance for credit losses is raised, and the increase is booked as an expense.
    LoanImpaired,
    /// A loan's principal is removed from the balance sheet, and charged against the loss allowance.
    LoanWrittenOff,
    /// Recovery of written-off principal from a deposit, which reverses the impairment loss.
    PrincipalRecovered,
    /// Recovery of a written-off loan's interest from a deposit.
    InterestRecovered,
    /// Recovery of a written-off loan's penalty interest from a deposit.
    PenaltyRecovered,
    /// Waived fee credited to an account.
    FeeWaived,
    /// Waived overdraft interest credited to an account.
    OverdraftInterestWaived,
    /// A transfer leaves an account for an account in another unit.
    UnitTransferSent,
    /// A transfer from another unit is credited to an account.
    UnitTransferReceived,
    /// A transfer leaves an account for an account in another branch.
    BranchTransferSent,
    /// A transfer from another branch is credited to an account.
    BranchTransferReceived,
    /// A transfer leaves an account for an account at another member credit union.
    MemberTransferSent,
    /// A transfer from another member credit union is credited to an account.
    MemberTransferReceived,
    /// A customer's payment is sent to another bank through a payment system.
    PaymentSent,
    /// A payment from another bank arrives through a payment system.
    PaymentReceived,
    /// A payment from another bank cannot be credited to a customer's account, and is held in the suspense account.
    PaymentUnassigned,
    /// Funds that were kept in the suspense account are credited to a customer's account.
    SuspenseAssigned,
    /// An inactive account becomes dormant, and its balance moves to the general ledger code for dormant accounts.
    FellDormant,
    /// A dormant account is reactivated, and its balance moves back to the general ledger code of its product class.
    Revived,
}

impl Event {
    /// All events. A mapping defines each exactly once.
    pub const ALL: [Self; 36] = [
        Self::CashDeposit,
        Self::CashWithdrawal,
        Self::Transfer,
        Self::DepositInterestAccrued,
        Self::DepositInterestSettled,
        Self::OverdraftInterestAccrued,
        Self::OverdraftInterestSettled,
        Self::InterestTaxWithheld,
        Self::FeeTaken,
        Self::FeeDue,
        Self::ReceivableCollected,
        Self::LoanDisbursed,
        Self::LoanRepaid,
        Self::LoanInterestAccrued,
        Self::LoanInterestPaid,
        Self::PenaltyAccrued,
        Self::PenaltyPaid,
        Self::LoanImpaired,
        Self::LoanWrittenOff,
        Self::PrincipalRecovered,
        Self::InterestRecovered,
        Self::PenaltyRecovered,
        Self::FeeWaived,
        Self::OverdraftInterestWaived,
        Self::UnitTransferSent,
        Self::UnitTransferReceived,
        Self::BranchTransferSent,
        Self::BranchTransferReceived,
        Self::MemberTransferSent,
        Self::MemberTransferReceived,
        Self::PaymentSent,
        Self::PaymentReceived,
        Self::PaymentUnassigned,
        Self::SuspenseAssigned,
        Self::FellDormant,
        Self::Revived,
    ];
}

/// The name of a group of products that share general ledger codes, such as `personal-current`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
pub struct ProductClass(String);

impl ProductClass {
    /// Creates a class. The name is validated when the mapping is used.
    pub fn new(name: impl Into<String>) -> Self {
        Self(name.into())
    }
}

/// Selects the GL code for one side of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
enum Leg {
    /// This side of the event always uses the given general ledger code, whatever the product.
    Fixed(Code),
    /// This side of the event uses the general ledger code that holds the product's principal.
    Principal,
    /// This side of the event uses the principal code of the second account's product, as in a transfer.
    OtherPrincipal,
    /// This side of the event uses the general ledger code that holds the product's accrued interest.
    Accrued,
    /// This side of the event uses the general ledger code of the product's interest income or interest expense.
    Result,
}

impl TryFrom<String> for Leg {
    type Error = ChartError;

    fn try_from(text: String) -> Result<Self, ChartError> {
        Ok(match text.as_str() {
            "principal" => Self::Principal,
            "other-principal" => Self::OtherPrincipal,
            "accrued" => Self::Accrued,
            "result" => Self::Result,
            code => Self::Fixed(Code::parse(code)?),
        })
    }
}

/// The general ledger codes of one product class: for its principal, its accrued interest, and its interest income or
/// expense.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Product {
    class: ProductClass,
    principal: Code,
    accrued: Code,
    result: Code,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct EventRow {
    event: Event,
    debit: Leg,
    credit: Leg,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Tables {
    products: Vec<Product>,
    events: Vec<EventRow>,
}

/// A booking entity: one branch of one member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BookingEntity {
    /// Member ID.
    pub member: MemberId,
    /// Branch ID.
    pub branch: BranchId,
}

/// One debit or one credit to a general ledger account of a booking entity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Booking entity (member and branch).
    pub entity: BookingEntity,
    /// GL code.
    pub code: Code,
    /// Debit or credit.
    pub side: Side,
    /// Amount; always positive.
    pub amount: Money,
}

/// The reason why the mapping from business events to general ledger codes cannot be loaded, or cannot produce the
/// entries for an event.
#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    /// The JSON text of the general ledger mapping could not be parsed.
    #[error("failed to parse the GL mapping")]
    Parse(#[source] serde_json::Error),
    /// The general ledger code does not accept postings.
    #[error("GL code {0} is not a valid postable account for this mapping")]
    Code(Code),
    /// The mapping does not define the general ledger codes of this business event, or defines them more than once.
    #[error("event {0:?} must be in the mapping exactly once")]
    Event(Event),
    /// The mapping lists the general ledger codes of this product class more than once.
    #[error("duplicate product class {0:?}")]
    DuplicateProduct(ProductClass),
    /// The mapping defines the same account as both the debit side and the credit side of this event.
    #[error("event {0:?} has the same account on both sides")]
    SameSides(Event),
    /// The mapping has no general ledger codes for this product class.
    #[error("unknown product class {0:?}")]
    UnknownProduct(ProductClass),
    /// The event involves a second account, as a transfer does, but that account's product class was not given.
    #[error("event {0:?} needs the other account's product")]
    MissingCounterparty(Event),
    /// The amount is not positive.
    #[error("entry amount must be positive")]
    Amount,
}

/// A validated mapping of events and product classes to GL codes.
#[derive(Debug, Clone)]
pub struct Mapping {
    products: BTreeMap<ProductClass, Product>,
    events: BTreeMap<Event, (Leg, Leg)>,
}

impl Mapping {
    /// Loads the built-in mapping.
    pub fn standard(chart: &Chart) -> Result<Self, MappingError> {
        Self::parse(include_str!("../../data/mapping.json"), chart)
    }

    /// Parses a mapping. Every event must appear once and every code must be postable.
    pub fn parse(json: &str, chart: &Chart) -> Result<Self, MappingError> {
        let tables: Tables = serde_json::from_str(json).map_err(MappingError::Parse)?;
        let mut mapping = Self {
            products: BTreeMap::new(),
            events: BTreeMap::new(),
        };
        let postable = |code: Code| {
            if chart.is_postable(code) {
                Ok(())
            } else {
                Err(MappingError::Code(code))
            }
        };

        for product in tables.products {
            [product.principal, product.accrued, product.result]
                .into_iter()
                .try_for_each(postable)?;
            if let Some(duplicate) = mapping.products.insert(product.class.clone(), product) {
                return Err(MappingError::DuplicateProduct(duplicate.class));
            }
        }

        for row in tables.events {
            for leg in [row.debit, row.credit] {
                if let Leg::Fixed(code) = leg {
                    postable(code)?;
                }
            }

            if row.debit == row.credit {
                return Err(MappingError::SameSides(row.event));
            }

            if mapping
                .events
                .insert(row.event, (row.debit, row.credit))
                .is_some()
            {
                return Err(MappingError::Event(row.event));
            }
        }

        match Event::ALL
            .into_iter()
            .find(|event| !mapping.events.contains_key(event))
        {
            Some(event) => Err(MappingError::Event(event)),
            None => Ok(mapping),
        }
    }

    /// Builds the debit entry and the credit entry of an accounting event in one branch. `other` is the product class
    /// of the second account, for events such as a transfer. Fails if the amount is not positive, or a needed product
    /// class is missing or unknown.
    pub fn entries(
        &self,
        event: Event,
        entity: &BookingEntity,
        product: &ProductClass,
        other: Option<&ProductClass>,
        amount: Money,
    ) -> Result<[Entry; 2], MappingError> {
        if amount.minor <= 0 {
            return Err(MappingError::Amount);
        }

        let (debit, credit) = self.events.get(&event).ok_or(MappingError::Event(event))?;
        let of = |class: &ProductClass| {
            self.products
                .get(class)
                .ok_or_else(|| MappingError::UnknownProduct(class.clone()))
        };
        let entry = |leg: Leg, side| {
            let code = match leg {
                Leg::Fixed(code) => code,
                Leg::Principal => of(product)?.principal,
                Leg::OtherPrincipal => {
                    of(other.ok_or(MappingError::MissingCounterparty(event))?)?.principal
                }
                Leg::Accrued => of(product)?.accrued,
                Leg::Result => of(product)?.result,
            };
            Ok(Entry {
                entity: entity.clone(),
                code,
                side,
                amount,
            })
        };

        Ok([entry(*debit, Side::Debit)?, entry(*credit, Side::Credit)?])
    }
}
