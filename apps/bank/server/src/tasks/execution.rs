//! Executes a task by running the operation that it names.

use dujiang_bank_domain::parties::state::LifecycleTransition;
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody, UnitContext};
use jiff::civil::Date;

use super::task::Task;
use crate::common::broadcast::PeerUnits;
use crate::engine::instruction::{InstructionKind, PostingInstruction};
use crate::engine::unbatched::UnbatchedInstruction;
use crate::operations::accounts::closure::CloseAccount;
use crate::operations::accounts::states::{ChangeAccountState, LiftBlock, PlaceBlock};
use crate::operations::catalog::{AddLaunch, AddVersion, AnnounceRate, AnnounceTable};
use crate::operations::closing_hold::ClosingHold;
use crate::operations::customers::kyc::{
    AddIdentityDocument, AddRelation, ChangeCustomerState, EndRelation,
};
use crate::operations::customers::registration::PutCustomer;
use crate::operations::cut_off::TakeCutOff;
use crate::operations::discrepancies::ResolveDiscrepancy;
use crate::operations::exchange::conversion::ExchangeCurrency;
use crate::operations::exchange::rates::AnnounceExchangeRate;
use crate::operations::lending::credit_lines::DrawCredit;
use crate::operations::lending::repayment::{PrepayLoan, RepayLoan, WriteOffLoan};
use crate::operations::payments::reversals::ReversePosting;
use crate::operations::payments::suspense::{PlaceInSuspense, ReleaseSuspense};
use crate::operations::set_aside::RequestRetry;
use crate::operations::staff::{self, register_member};
use crate::operations::time_deposits::{OpenTimeDeposit, SetNotice, WithdrawTimeDeposit};
use crate::operations::vouchers::{PostVoucher, ReverseVoucher};
use crate::policy::principal::Principal;

impl Task {
    /// Runs the business operation that this task names, and returns the response for the caller. The caller must
    /// already have authorized the task, and checked that the idempotency key `key` is unused.
    #[expect(clippy::too_many_lines, reason = "one match arm per task")]
    pub(crate) async fn execute(
        &self,
        tx: &Transaction,
        context: &UnitContext,
        principal: &Principal,
        key: &str,
        officer: Option<&str>,
    ) -> Result<StoredResponse, Failure> {
        let unit = context.unit();
        let peers = || PeerUnits::of(context);
        let post = |kind, amount, text, value_day, details: &Option<_>| {
            let details = details.clone();
            post(
                tx,
                PostingInstruction {
                    details,
                    ..PostingInstruction::new(key, kind, amount, text)
                },
                value_day,
            )
        };

        match self {
            &Self::Deposit {
                to,
                amount,
                ref text,
                value_day,
            } => {
                post(
                    InstructionKind::Deposit { to },
                    amount,
                    text,
                    value_day,
                    &None,
                )
                .await
            }
            &Self::Withdrawal {
                from,
                amount,
                ref text,
                value_day,
            } => {
                post(
                    InstructionKind::Withdrawal { from },
                    amount,
                    text,
                    value_day,
                    &None,
                )
                .await
            }
            &Self::Transfer {
                from,
                to,
                amount,
                ref text,
                value_day,
                ref details,
            } => {
                post(
                    InstructionKind::transfer(unit, from, to),
                    amount,
                    text,
                    value_day,
                    details,
                )
                .await
            }
            &Self::LegacyTransfer {
                from,
                ref to,
                amount,
                ref text,
                ref details,
            } => {
                post(
                    InstructionKind::LegacyTransfer {
                        from,
                        to: to.clone(),
                    },
                    amount,
                    text,
                    None,
                    details,
                )
                .await
            }
            &Self::Payment {
                from,
                ref to,
                amount,
                ref text,
                ref details,
            } => {
                post(
                    InstructionKind::Payment {
                        from,
                        to: to.clone(),
                    },
                    amount,
                    text,
                    None,
                    details,
                )
                .await
            }
            &Self::TimeDeposit {
                from,
                ref product,
                amount,
                months,
                renews,
            } => {
                OpenTimeDeposit {
                    from,
                    product,
                    amount,
                    months,
                    renews,
                }
                .run(tx)
                .await
            }
            &Self::TimeDepositWithdrawal { account, amount } => {
                WithdrawTimeDeposit { account, amount }.run(tx).await
            }
            &Self::Notice { account, notice } => SetNotice { account, notice }.run(tx).await,
            &Self::Draw { account, amount } => DrawCredit { account, amount }.run(tx).await,
            &Self::Repayment { loan, amount } => RepayLoan { loan, amount }.run(tx).await,
            &Self::EarlyRepayment { loan, principal } => {
                PrepayLoan { loan, principal }.run(tx).await
            }
            Self::Customer {
                customer,
                name,
                member,
            } => {
                PutCustomer {
                    customer,
                    name,
                    member: member.as_deref(),
                }
                .run(tx)
                .await
            }
            &Self::Reversal {
                account,
                posting,
                ref text,
            } => {
                ReversePosting {
                    account,
                    posting,
                    text,
                    key,
                    principal,
                    unit,
                }
                .run(tx)
                .await
            }
            Self::Block {
                account,
                scope,
                reason,
                note,
                amount,
                until,
            } => {
                let account = *account;
                let scope = *scope;
                let reason = *reason;
                PlaceBlock {
                    account,
                    scope,
                    reason,
                    note,
                    amount: *amount,
                    until: *until,
                    officer,
                }
                .run(tx)
                .await
            }
            Self::Lift {
                account,
                block,
                reason,
            } => {
                LiftBlock {
                    account: *account,
                    block: *block,
                    reason: *reason,
                    officer,
                }
                .run(tx)
                .await
            }
            Self::AccountStep {
                account,
                step: LifecycleTransition::Close,
                to,
                text,
            } => {
                CloseAccount {
                    account: *account,
                    to: *to,
                    text,
                    key,
                }
                .run(tx)
                .await
            }
            Self::AccountStep { account, step, .. } => {
                ChangeAccountState {
                    account: *account,
                    step: *step,
                }
                .run(tx)
                .await
            }
            Self::Opening(opening) => opening.run(tx).await,
            Self::Loan(loan) => loan.run(tx).await,
            Self::CreditLine(credit) => credit.run(tx).await,
            Self::WriteOff { loan } => WriteOffLoan(*loan).run(tx).await,
            Self::Waiver(waiver) => waiver.run(tx).await,
            Self::Suspense {
                account,
                amount,
                text,
            } => {
                PlaceInSuspense {
                    account: *account,
                    amount: *amount,
                    text,
                    key,
                }
                .run(tx)
                .await
            }
            Self::SuspenseRelease {
                account,
                item,
                to,
                text,
            } => {
                ReleaseSuspense {
                    account: *account,
                    item: *item,
                    to: *to,
                    text,
                    key,
                }
                .run(tx)
                .await
            }
            Self::Reapplication(lost) => lost.reapply(tx, unit).await,
            Self::Findings { changes, .. } => changes.apply(tx).await,
            Self::GapVerification {
                discrepancy,
                result,
                ..
            } => result.record(tx, *discrepancy).await,
            &Self::DiscrepancyResolution {
                account,
                discrepancy,
                resolution,
                to,
                ..
            } => {
                ResolveDiscrepancy {
                    account,
                    discrepancy,
                    resolution,
                    to,
                    officer,
                }
                .run(tx)
                .await
            }
            Self::Document {
                customer,
                request: shown,
            } => {
                AddIdentityDocument {
                    customer,
                    request: shown,
                    context,
                }
                .run(tx)
                .await
            }
            Self::Relation { customer, relation } => {
                AddRelation {
                    customer,
                    request: relation,
                }
                .run(tx)
                .await
            }
            Self::RelationEnd {
                customer,
                relation,
                until,
            } => {
                EndRelation {
                    customer,
                    relation: *relation,
                    until: *until,
                }
                .run(tx)
                .await
            }
            Self::CustomerStep { customer, step } => {
                ChangeCustomerState {
                    customer,
                    step: *step,
                }
                .run(tx)
                .await
            }
            Self::ProductVersion { code, product } => {
                AddVersion {
                    code,
                    product,
                    peers: peers(),
                }
                .run(tx)
                .await
            }
            Self::ProductLaunch { code, launch } => {
                AddLaunch {
                    code,
                    request: launch,
                    context,
                }
                .run(tx)
                .await
            }
            Self::Rate { name, rate } => {
                AnnounceRate {
                    name,
                    request: rate,
                    context,
                }
                .run(tx)
                .await
            }
            Self::Table { name, table } => {
                AnnounceTable {
                    name,
                    request: table,
                    context,
                }
                .run(tx)
                .await
            }
            Self::Member { member, request } => {
                register_member(tx, member, request, &peers()).await
            }
            Self::Officer(change) => change.apply(tx, &peers()).await,
            Self::Limits { member, rules } => staff::set_limits(tx, member, rules, &peers()).await,
            Self::Voucher { member, voucher } => {
                PostVoucher {
                    member,
                    voucher,
                    key,
                }
                .run(tx)
                .await
            }
            Self::VoucherReversal {
                member,
                posting,
                text,
            } => {
                ReverseVoucher {
                    member,
                    posting: *posting,
                    text,
                    key,
                }
                .run(tx)
                .await
            }
            Self::Exchange {
                from,
                to,
                amount,
                text,
            } => {
                ExchangeCurrency {
                    from: *from,
                    to: *to,
                    amount: *amount,
                    text,
                    key,
                }
                .run(tx)
                .await
            }
            Self::ExchangeRate { name, rate } => {
                AnnounceExchangeRate {
                    name,
                    request: rate,
                    peers: peers(),
                }
                .run(tx)
                .await
            }
            Self::EndOfDayRetry => RequestRetry.run(tx).await,
            Self::CutOff { day } => TakeCutOff { day: *day }.run(tx).await,
            Self::ClosingHold { seconds } => ClosingHold { seconds: *seconds }.run(tx).await,
        }
    }
}

async fn post(
    tx: &Transaction,
    instruction: PostingInstruction,
    value_day: Option<Date>,
) -> Result<StoredResponse, Failure> {
    UnbatchedInstruction {
        instruction: &instruction,
        value_day,
    }
    .run(tx)
    .await
}
