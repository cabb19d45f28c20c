//! Serializable business commands. A command executes in the same way whether it runs at once or after an approval.

use dujiang_bank_domain::controls::limits::Rule;
use dujiang_bank_domain::parties::party_state::PartyTransition;
use dujiang_bank_domain::parties::state::{BlockReason, BlockScope, LifecycleTransition};
use dujiang_bank_domain::rules::product::Product;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::Failure;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::common::errors::internal_error;
use crate::engine::instruction::{InstructionKind, PostingInstruction};
use crate::engine::payee::Payee;
use crate::ledger::details::PaymentDetails;
use crate::operations::accounts::opening::OpenAccount;
use crate::operations::catalog::{LaunchRequest, RateRequest, TableRequest};
use crate::operations::customers::kyc::{DocumentRequest, RelationRequest};
use crate::operations::discrepancies::{DiscrepancyResolution, GapVerification};
use crate::operations::exchange::rates::ExchangeRateRequest;
use crate::operations::findings::FindingChanges;
use crate::operations::lending::credit_lines::OpenCreditLine;
use crate::operations::lending::disbursement::DisburseLoan;
use crate::operations::lost_postings::LostPosting;
use crate::operations::members::MemberRequest;
use crate::operations::staff::OfficerChange;
use crate::operations::vouchers::VoucherRequest;
use crate::operations::waivers::WaiveCharge;

/// A business command that passes authorization, officer limits and journaling, and can be stored while it awaits
/// approval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "task", rename_all = "snake_case")]
pub(crate) enum Task {
    /// Cash is paid in, and credited to the account `to`.
    Deposit {
        to: AccountNumber,
        amount: Money,
        text: String,
        value_day: Option<Date>,
    },
    /// Cash is paid out, and debited to the account `from`.
    Withdrawal {
        from: AccountNumber,
        amount: Money,
        text: String,
        value_day: Option<Date>,
    },
    /// Transfer between accounts of this bank.
    Transfer {
        from: AccountNumber,
        to: AccountNumber,
        amount: Money,
        text: String,
        value_day: Option<Date>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<Box<PaymentDetails>>,
    },
    /// Money is transferred to an account or card number of the legacy system.
    LegacyTransfer {
        from: AccountNumber,
        to: String,
        amount: Money,
        text: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<Box<PaymentDetails>>,
    },
    /// A payment to another bank.
    Payment {
        from: AccountNumber,
        to: Payee,
        amount: Money,
        text: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<Box<PaymentDetails>>,
    },
    /// A time deposit is opened from a current account.
    TimeDeposit {
        from: AccountNumber,
        product: String,
        amount: Money,
        months: Option<u16>,
        renews: Option<bool>,
    },
    /// A time deposit is withdrawn; in full if there is no amount.
    TimeDepositWithdrawal {
        account: AccountNumber,
        amount: Option<Money>,
    },
    /// A customer announces the amount and date of a withdrawal from a notice deposit, or cancels the pending notice if
    /// `notice` is `None`.
    Notice {
        account: AccountNumber,
        notice: Option<(Money, Date)>,
    },
    /// A borrower draws `amount` from the credit line `account`.
    Draw {
        account: AccountNumber,
        amount: Money,
    },
    /// An amount due on a loan is paid.
    Repayment { loan: AccountNumber, amount: Money },
    /// A loan is repaid early; in full if there is no amount.
    EarlyRepayment {
        loan: AccountNumber,
        principal: Option<Money>,
    },
    /// A customer is registered or renamed.
    Customer {
        customer: String,
        name: String,
        member: Option<String>,
    },
    /// A posting of an account is cancelled by a new posting with the opposite entries.
    Reversal {
        account: AccountNumber,
        posting: Uuid,
        text: String,
    },
    /// A block is placed on an account, to restrict its use or to freeze an amount.
    Block {
        account: AccountNumber,
        scope: BlockScope,
        reason: BlockReason,
        note: String,
        amount: Option<Money>,
        until: Option<Date>,
    },
    /// Removes one block, which is a restriction on an account's use, from the account.
    Lift {
        account: AccountNumber,
        block: i32,
        reason: BlockReason,
    },
    /// An account moves to another state of its lifecycle, for example it is closed. On closure, `to` is the account
    /// that receives the balance.
    AccountStep {
        account: AccountNumber,
        step: LifecycleTransition,
        to: Option<AccountNumber>,
        text: String,
    },
    /// A new account is opened for a customer.
    Opening(Box<OpenAccount>),
    /// A new loan is granted, and its principal is paid into the borrower's current account.
    Loan(DisburseLoan),
    /// A credit line is opened, from which the borrower can repeatedly draw up to a limit.
    CreditLine(OpenCreditLine),
    /// A loan's outstanding principal is booked as a loss, and the loan's account is closed. The debt stays on record.
    WriteOff { loan: AccountNumber },
    /// A loan's penalty interest is waived, or the fees or overdraft interest of a current account are refunded.
    Waiver(WaiveCharge),
    /// Cash that was received but cannot be credited to its destination is booked to the suspense account.
    Suspense {
        account: AccountNumber,
        amount: Money,
        text: String,
    },
    /// Funds in the suspense account are credited to the account `to`, or refunded in cash if `to` is `None`.
    SuspenseRelease {
        account: AccountNumber,
        item: Uuid,
        to: Option<AccountNumber>,
        text: String,
    },
    /// A discrepancy, which is a difference left by a restore, is resolved by booking it or by dismissing it.
    DiscrepancyResolution {
        account: AccountNumber,
        discrepancy: Uuid,
        resolution: DiscrepancyResolution,
        to: Option<AccountNumber>,
        text: String,
    },
    /// Records whether the ledger has passed the verification for a gap, a period whose commits may be lost.
    GapVerification {
        account: AccountNumber,
        discrepancy: Uuid,
        result: GapVerification,
    },
    /// The bank's checking tool adds findings to the list of discrepancies, and closes findings that no longer apply.
    /// The account only selects the unit.
    Findings {
        account: AccountNumber,
        changes: FindingChanges,
    },
    /// A posting that a forced promotion has lost is booked again, from the platform's loss report.
    Reapplication(LostPosting),
    /// An identity document is added to a customer's record.
    Document {
        customer: String,
        request: Box<DocumentRequest>,
    },
    /// A related party, such as a legal representative, guardian or beneficial owner, is added to a customer.
    Relation {
        customer: String,
        relation: Box<RelationRequest>,
    },
    /// A customer's relation to another party, such as a guardian, is given its last day.
    RelationEnd {
        customer: String,
        relation: i32,
        until: Date,
    },
    /// A customer moves to another state of the customer lifecycle, by the transition `step`.
    CustomerStep {
        customer: String,
        step: PartyTransition,
    },
    /// A new version of the product `code` is added to the catalog. A separate launch puts the version on sale.
    ProductVersion { code: String, product: Box<Product> },
    /// A version of a product is put on sale, or its sale is ended.
    ProductLaunch { code: String, launch: LaunchRequest },
    /// A new value of a named interest rate is added to the catalog.
    Rate { name: String, rate: RateRequest },
    /// A new version of a parameter table, such as the holidays or the risk parameters, is added to the catalog.
    Table { name: String, table: TableRequest },
    /// Registers a member (a credit union of the group), or changes its name.
    Member {
        member: String,
        request: MemberRequest,
    },
    /// An officer is registered or updated.
    Officer(OfficerChange),
    /// Replaces the authorization limits of a member credit union's officers.
    Limits { member: String, rules: Vec<Rule> },
    /// A voucher, a manual posting between general ledger accounts, is posted.
    Voucher {
        member: String,
        voucher: Box<VoucherRequest>,
    },
    /// A voucher, a manual posting between general ledger accounts, is cancelled by posting its entries with debit and
    /// credit swapped.
    VoucherReversal {
        member: String,
        posting: Uuid,
        text: String,
    },
    /// Money is converted from the account `from` into the account `to`, which has another currency.
    Exchange {
        from: AccountNumber,
        to: AccountNumber,
        amount: Money,
        text: String,
    },
    /// A new value of a named currency exchange rate is added to the catalog.
    ExchangeRate {
        name: String,
        rate: ExchangeRateRequest,
    },
    /// The open business day `day` is cut off: new postings belong to the next day, and end-of-day processing of `day`
    /// can begin.
    CutOff { day: Date },
    /// The closing of the business day is delayed for some seconds, so that a drill can inject its fault during
    /// end-of-day processing. Zero seconds ends the delay.
    ClosingHold { seconds: u8 },
    /// The accounts that end-of-day processing has set aside are retried.
    EndOfDayRetry,
}

impl Task {
    /// Converts an instruction for a deposit, withdrawal, transfer or payment into the equivalent task, so that it can
    /// pass officer limits and approval.
    pub(crate) fn from_instruction(
        instruction: &PostingInstruction,
        value_day: Option<Date>,
    ) -> Self {
        let amount = instruction.amount;
        let text = instruction.text.clone();
        let details = instruction.details.clone();
        match instruction.kind.clone() {
            InstructionKind::Deposit { to } => Self::Deposit {
                to,
                amount,
                text,
                value_day,
            },
            InstructionKind::Withdrawal { from } => Self::Withdrawal {
                from,
                amount,
                text,
                value_day,
            },
            InstructionKind::Transfer { from, to, .. } => Self::Transfer {
                from,
                to,
                amount,
                text,
                value_day,
                details,
            },
            InstructionKind::LegacyTransfer { from, to } => Self::LegacyTransfer {
                from,
                to,
                amount,
                text,
                details,
            },
            InstructionKind::Payment { from, to } => Self::Payment {
                from,
                to,
                amount,
                text,
                details,
            },
        }
    }

    /// The type and ID of the object that the task acts on, such as `("customer", "C17")`.
    pub(crate) fn object(&self) -> (&'static str, String) {
        match self {
            Self::Deposit { to: account, .. }
            | Self::Withdrawal { from: account, .. }
            | Self::Loan(DisburseLoan {
                deposit: account, ..
            })
            | Self::CreditLine(OpenCreditLine {
                origin: account, ..
            })
            | Self::Transfer { from: account, .. }
            | Self::LegacyTransfer { from: account, .. }
            | Self::Exchange { from: account, .. }
            | Self::Payment { from: account, .. }
            | Self::TimeDeposit { from: account, .. }
            | Self::TimeDepositWithdrawal { account, .. }
            | Self::Notice { account, .. }
            | Self::Draw { account, .. }
            | Self::Repayment { loan: account, .. }
            | Self::EarlyRepayment { loan: account, .. }
            | Self::Reversal { account, .. }
            | Self::Block { account, .. }
            | Self::Lift { account, .. }
            | Self::AccountStep { account, .. }
            | Self::WriteOff { loan: account }
            | Self::Waiver(WaiveCharge { account, .. })
            | Self::DiscrepancyResolution { account, .. }
            | Self::GapVerification { account, .. }
            | Self::Findings { account, .. }
            | Self::Reapplication(LostPosting { account, .. })
            | Self::Suspense { account, .. }
            | Self::SuspenseRelease { account, .. } => ("account", account.to_string()),
            Self::Customer { customer, .. }
            | Self::Document { customer, .. }
            | Self::Relation { customer, .. }
            | Self::RelationEnd { customer, .. }
            | Self::CustomerStep { customer, .. } => ("customer", customer.clone()),
            Self::Opening(opening) => ("customer", opening.customer.clone()),
            Self::ProductVersion { code, .. } | Self::ProductLaunch { code, .. } => {
                ("product", code.clone())
            }
            Self::Rate { name, .. } | Self::ExchangeRate { name, .. } => ("rate", name.clone()),
            Self::Table { name, .. } => ("table", name.clone()),
            Self::Officer(change) => ("officer", format!("{}/{}", change.member, change.officer)),
            Self::CutOff { day } => ("day", day.to_string()),
            Self::ClosingHold { .. } => ("day", "closing".to_owned()),
            Self::EndOfDayRetry => ("day", "set-aside".to_owned()),
            Self::Member { member, .. }
            | Self::Limits { member, .. }
            | Self::Voucher { member, .. }
            | Self::VoucherReversal { member, .. } => ("member", member.clone()),
        }
    }

    /// The action name under which the task is recorded in the business journal. The name equals the serde tag, except
    /// that a `LegacyTransfer` is recorded as `transfer`.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Deposit { .. } => "deposit",
            Self::Withdrawal { .. } => "withdrawal",
            Self::Transfer { .. } | Self::LegacyTransfer { .. } => "transfer",
            Self::Payment { .. } => "payment",
            Self::TimeDeposit { .. } => "time_deposit",
            Self::TimeDepositWithdrawal { .. } => "time_deposit_withdrawal",
            Self::Notice { .. } => "notice",
            Self::Draw { .. } => "draw",
            Self::Repayment { .. } => "repayment",
            Self::EarlyRepayment { .. } => "early_repayment",
            Self::Customer { .. } => "customer",
            Self::Reversal { .. } => "reversal",
            Self::Block { .. } => "block",
            Self::Lift { .. } => "lift",
            Self::AccountStep { .. } => "account_step",
            Self::Opening(_) => "opening",
            Self::Loan(_) => "loan",
            Self::CreditLine(_) => "credit_line",
            Self::WriteOff { .. } => "write_off",
            Self::Waiver(_) => "waiver",
            Self::Suspense { .. } => "suspense",
            Self::SuspenseRelease { .. } => "suspense_release",
            Self::DiscrepancyResolution { .. } => "discrepancy_resolution",
            Self::GapVerification { .. } => "gap_verification",
            Self::Findings { .. } => "findings",
            Self::Reapplication(_) => "reapplication",
            Self::Document { .. } => "document",
            Self::Relation { .. } => "relation",
            Self::RelationEnd { .. } => "relation_end",
            Self::CustomerStep { .. } => "customer_step",
            Self::ProductVersion { .. } => "product_version",
            Self::ProductLaunch { .. } => "product_launch",
            Self::Rate { .. } => "rate",
            Self::Table { .. } => "table",
            Self::Member { .. } => "member",
            Self::Officer(_) => "officer",
            Self::Limits { .. } => "limits",
            Self::Voucher { .. } => "voucher",
            Self::VoucherReversal { .. } => "voucher_reversal",
            Self::Exchange { .. } => "exchange",
            Self::ExchangeRate { .. } => "exchange_rate",
            Self::CutOff { .. } => "cut_off",
            Self::ClosingHold { .. } => "closing_hold",
            Self::EndOfDayRetry => "end_of_day_retry",
        }
    }

    /// True if the task is journaled even when a customer or a channel submits it. This applies to tasks that change a
    /// state, grant access or post a voucher.
    pub(crate) fn is_always_journaled(&self) -> bool {
        matches!(
            self,
            Self::Block { .. }
                | Self::Lift { .. }
                | Self::AccountStep { .. }
                | Self::WriteOff { .. }
                | Self::Waiver(_)
                | Self::EndOfDayRetry
                | Self::DiscrepancyResolution { .. }
                | Self::GapVerification { .. }
                | Self::Findings { .. }
                | Self::Document { .. }
                | Self::Relation { .. }
                | Self::RelationEnd { .. }
                | Self::Officer(_)
                | Self::CustomerStep { .. }
                | Self::Voucher { .. }
                | Self::VoucherReversal { .. }
        )
    }

    /// The task as JSON, in the form that is kept after execution. Product definitions and personal data are left out,
    /// because they have their own tables.
    pub(crate) fn redacted(&self) -> Result<Value, Failure> {
        let name = self.name();
        Ok(match self {
            Self::ProductVersion { code, .. } => json!({"task": name, "code": code}),
            Self::Document { customer, request } => {
                json!({"task": name, "customer": customer, "document": request.document.masked()})
            }
            Self::Relation { customer, relation } => {
                json!({"task": name, "customer": customer, "kind": relation.kind})
            }
            _ => serde_json::to_value(self).map_err(|error| internal_error(&error))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::Currency;
    use dujiang_types::Slot;

    use super::*;

    #[test]
    fn round_trips_through_json() {
        let account = AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap();
        let amount = Money::new(1, Currency::CNY);
        let text = String::from("for Li");
        let tasks = [
            Task::Deposit {
                to: account,
                amount,
                text: text.clone(),
                value_day: None,
            },
            Task::Lift {
                account,
                block: 1,
                reason: BlockReason::Authority,
            },
            Task::AccountStep {
                account,
                step: LifecycleTransition::Close,
                to: Some(account),
                text,
            },
            Task::WriteOff { loan: account },
            Task::Limits {
                member: "0001".into(),
                rules: Vec::new(),
            },
            Task::CutOff {
                day: Date::constant(2026, 3, 20),
            },
        ];

        for task in tasks {
            let written = serde_json::to_value(&task).unwrap();
            assert_eq!(written["task"], task.name(), "{written}");
            assert_eq!(serde_json::from_value::<Task>(written).unwrap(), task);
        }
    }
}
