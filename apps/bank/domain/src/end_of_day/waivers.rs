//! Waivers of charges: the bank gives up penalty interest, scheduled fees or overdraft interest.
//!
//! A loan's penalty interest is waived before it is paid, with [`LoanState::waive_penalty`](super::loans::LoanState::waive_penalty).
//! The charges of a current account are credited back to the account, which also funds a charge that is still owed.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::end_of_day::ProcessingError;
use crate::end_of_day::posting::{
    AccountRef, INTRADAY_PART, Leg, Posting, PostingKey, PostingKind, PostingRules,
};
use crate::general_ledger::Event;
use crate::money::Money;
use crate::rules::RuleError;

/// A charge that can be waived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Charge {
    /// Unpaid penalty interest of a loan or a credit line.
    Penalty,
    /// Opening and monthly fees of a current account.
    Fees,
    /// Settled overdraft interest of a current account.
    OverdraftInterest,
}

/// Checks that a waiver is positive and at most `max_minor`.
pub(crate) fn check_amount(minor: i64, max_minor: i64) -> Result<(), ProcessingError> {
    if minor <= 0 {
        return Err(RuleError::NotPositive.into());
    }
    if minor > max_minor {
        let max_minor = max_minor.max(0);
        return Err(ProcessingError::WaiverTooLarge { max_minor });
    }

    Ok(())
}

/// Builds the posting that credits a waived charge to a current account on the open day.
///
/// `max_minor` is the total of such charges since the account was opened, less earlier waivers. Fails for a larger amount, and for
/// [`Charge::Penalty`].
pub fn refund(
    on: Date,
    account_ref: &AccountRef,
    (charge, max_minor): (Charge, i64),
    amount: Money,
    ledger: PostingRules<'_>,
) -> Result<Posting, ProcessingError> {
    let event = match charge {
        Charge::Fees => Event::FeeWaived,
        Charge::OverdraftInterest => Event::OverdraftInterestWaived,
        Charge::Penalty => return Err(ProcessingError::ProductMismatch),
    };
    check_amount(amount.minor, max_minor)?;

    let own = Leg::of(account_ref);
    Ok(Posting {
        key: PostingKey {
            day: on,
            kind: PostingKind::Waiver,
            account: account_ref.account,
            part: INTRADAY_PART,
        },
        booked_on: on,
        value_on: on,
        text: None,
        lines: ledger.lines(event, own, own, amount)?,
    })
}
