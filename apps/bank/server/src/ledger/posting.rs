//! Posting types and states.

use crate::common::rows::text_enum;

text_enum! {
    /// The type of a posting.
    pub PostingKind {
        /// A customer pays cash into an account.
        Deposit = "deposit",
        /// A customer withdraws cash from an account.
        Withdrawal = "withdrawal",
        /// A transfer between two accounts of one unit.
        Transfer = "transfer",
        /// The payer's side of a transfer to another unit.
        TransferOut = "transfer_out",
        /// The payee's side of a transfer from another unit.
        TransferIn = "transfer_in",
        /// The kind of a posting that cancels an earlier posting by booking the opposite entries. The earlier posting
        /// stays in the ledger.
        Reversal = "reversal",
        /// A posting that returns a transfer's amount to the payer, because the payee's unit has rejected the credit.
        TransitReturn = "transit_return",
        /// A transaction fee or its refund.
        Fee = "fee",
        /// A payment to an account at another bank.
        PaymentOut = "payment_out",
        /// A posting that books a payment to another bank as settled, after the clearing system has confirmed it.
        PaymentSettled = "payment_settled",
        /// Return of a payment that another bank rejected.
        PaymentReturn = "payment_return",
        /// A payment from an account at another bank.
        PaymentIn = "payment_in",
        /// The kind of a posting that pays a loan out to the customer.
        LoanDrawn = "loan_drawn",
        /// A posting that books the interest that has accrued on a batch of deposits, as totals rather than per
        /// account.
        DepositAccrual = "deposit_accrual",
        /// Settled interest that is paid to a customer, or overdraft interest that is charged.
        Interest = "interest",
        /// A posting that withholds tax from the interest that is paid to a customer.
        InterestTax = "interest_tax",
        /// A credit that covers an interest debit for which the account lacks funds. The amount is booked as a
        /// receivable.
        Shortfall = "shortfall",
        /// An opening or monthly fee, booked as a receivable.
        FeeDue = "fee_due",
        /// The collection from an account of an amount that the customer owes the bank, such as an unpaid fee.
        Collection = "collection",
        /// A transfer from a current account into a time deposit.
        TimeDeposit = "time_deposit",
        /// The repayment of a time deposit's principal to a current account.
        TimeDepositPaid = "time_deposit_paid",
        /// Loan repayment, or the recovery of written-off debt.
        Repayment = "repayment",
        /// A posting that books the interest that has accrued on a batch of loans, as totals rather than per loan.
        LoanAccrual = "loan_accrual",
        /// A posting that books the penalty interest that has accrued on a batch of overdue loans, as totals rather
        /// than per loan.
        PenaltyAccrual = "penalty_accrual",
        /// The change in the allowance for losses on loans or overdrafts, posted as one sum for many accounts.
        Provision = "provision",
        /// Cash that is received for an account but cannot be credited, and is held in the suspense account.
        Suspended = "suspended",
        /// Funds that leave the suspense account, because they are credited to an account or refunded in cash.
        SuspenseEnded = "suspense_ended",
        /// A posting that settles, through the group's clearing centre, the net amount that a member credit union owes
        /// the other members or is owed by them.
        MemberSettlement = "member_settlement",
        /// A posting that writes off a loan, by charging its principal against the loss allowance.
        WriteOff = "write_off",
        /// Credit of a waived fee, or of waived overdraft interest.
        Waiver = "waiver",
        /// A manual posting to the general ledger, which is called a voucher.
        Voucher = "voucher",
        /// A posting that transfers the year's income and expenses to retained earnings.
        YearEnd = "year_end",
        /// A currency exchange between two accounts of one customer.
        Exchange = "exchange",
        /// A balance that is taken over from a legacy system, or handed back.
        Migration = "migration",
        /// A credit from an account in the legacy system.
        LegacyCredit = "legacy_credit",
        /// Resolution of a discrepancy that a restore has left.
        Correction = "correction",
    }
}

text_enum! {
    /// The state of a posting.
    pub PostingState {
        /// Both the debit and the credit of the posting are booked, and no money is in transit.
        Completed = "completed",
        /// The payer has been debited, but the other unit or bank has not yet confirmed the credit to the payee.
        InTransit = "in_transit",
        /// Reversed by another posting.
        Reversed = "reversed",
    }
}

/// The stored state of a transfer to another unit. The SQL function `posting_state` derives its [`PostingState`] from the outbox.
pub(crate) const SENT: &str = "sent";

impl PostingKind {
    /// The state in which a posting of this type is created.
    pub(crate) fn initial_state(self) -> PostingState {
        match self {
            Self::TransferOut | Self::PaymentOut => PostingState::InTransit,
            _ => PostingState::Completed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_schema() {
        use PostingKind::{Deposit, Reversal, Transfer, TransferIn, TransferOut, TransitReturn};
        for kind in [
            Deposit,
            Transfer,
            TransferOut,
            TransferIn,
            Reversal,
            TransitReturn,
        ] {
            assert_eq!(PostingKind::parse(kind.as_str()).unwrap(), kind);
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.as_str());
        }

        let schema = include_str!("../../migrations/002_ledger.sql");
        for state in [
            PostingState::Completed,
            PostingState::InTransit,
            PostingState::Reversed,
        ] {
            assert!(schema.contains(&format!("'{state}'")));
        }

        assert!(PostingState::parse("lost").is_err());
    }
}
