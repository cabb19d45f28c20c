//! Validation of manual journal vouchers.

use crate::general_ledger::chart::{Chart, Code, Side};
use crate::general_ledger::mapping::Entry;
use crate::money::{Currency, Money};

/// Maximum entries per voucher.
pub const ENTRIES_MAX: usize = 100;

/// The reason why a voucher, a manual posting to the general ledger, is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum VoucherError {
    /// The voucher has fewer than 2 or more than [`ENTRIES_MAX`] entries.
    #[error("a voucher must have 2 to {ENTRIES_MAX} entries")]
    Count,
    /// An amount is not positive.
    #[error("entry amount must be positive")]
    Amount,
    /// The total overflows.
    #[error("the voucher total is out of range")]
    TooLarge,
    /// The voucher has entries in these two currencies, but may use only one.
    #[error("the voucher mixes {0} and {1}; submit one voucher per currency")]
    Currencies(Currency, Currency),
    /// The voucher's total debits and total credits differ by the given amount.
    #[error("debits and credits differ by {0}")]
    Unbalanced(Money),
    /// The general ledger code is a header account or is not in the chart, so it accepts no postings.
    #[error("GL code {0} is not a postable account")]
    Code(Code),
    /// The general ledger code is a control account: it holds the total of a subledger, and accepts no manual postings.
    #[error("{code} ({name}) is the control account for {subledger} and cannot be posted manually")]
    ControlAccount {
        code: Code,
        /// The English name of the control account: the general ledger account that holds a subledger's total, and so
        /// rejects the manual posting.
        name: String,
        /// The name of the subledger whose total the control account holds.
        subledger: String,
    },
}

/// Validates the entries of a manual posting to the general ledger (a voucher), and returns its total debits. The
/// entries must balance in one currency, and use only accounts that accept manual postings.
pub fn total(chart: &Chart, entries: &[Entry]) -> Result<Money, VoucherError> {
    if !(2..=ENTRIES_MAX).contains(&entries.len()) {
        return Err(VoucherError::Count);
    }

    let currency = entries[0].amount.currency;
    let mut debits = 0_i64;
    let mut credits = 0_i64;

    for Entry {
        code, side, amount, ..
    } in entries
    {
        check_manual_posting(chart, *code)?;
        if amount.currency != currency {
            return Err(VoucherError::Currencies(currency, amount.currency));
        }
        if amount.minor <= 0 {
            return Err(VoucherError::Amount);
        }

        let sum = if *side == Side::Debit {
            &mut debits
        } else {
            &mut credits
        };
        *sum = sum
            .checked_add(amount.minor)
            .ok_or(VoucherError::TooLarge)?;
    }

    if debits == credits {
        Ok(Money::new(debits, currency))
    } else {
        Err(VoucherError::Unbalanced(Money::new(
            (debits - credits).abs(),
            currency,
        )))
    }
}

/// Checks that an officer may post manually to a general ledger code. Rejects header codes, unknown codes, and control
/// accounts, whose balance must equal the total of a subledger.
fn check_manual_posting(chart: &Chart, code: Code) -> Result<(), VoucherError> {
    if !chart.is_postable(code) {
        return Err(VoucherError::Code(code));
    }

    let account = chart.get(code).ok_or(VoucherError::Code(code))?;
    match &account.subledger {
        None => Ok(()),
        Some(subledger) => {
            let name = account.english.clone();
            let subledger = subledger.clone();
            Err(VoucherError::ControlAccount {
                code,
                name,
                subledger,
            })
        }
    }
}
