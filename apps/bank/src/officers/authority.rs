//! The authority that each task requires: the resources it touches, additional scopes, and the officer limit that applies.

use dujiang_bank_controls::duties::Duty;
use dujiang_bank_controls::limits::{Business, Role};
use dujiang_bank_parties::state::Step;
use dujiang_sdk::{Code, Failure, Transaction};
use dujiang_types::Money;
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use super::staff::{self, OfficerChange};
use super::{Task, forbidden};
use crate::accounts::{currency_of, not_found, number_of};
use crate::credit::OpenCredit;
use crate::lending::Lend;
use crate::policy::{CENTRE, Mode, Principal, PrincipalType, Resource, Scope, lookup};

const PAYEE: &str = "SELECT to_account FROM postings WHERE posting = $1 AND kind = 'transfer'";
const PRINCIPAL: &str = "SELECT abs(balance_minor) AS minor, currency FROM accounts WHERE account = $1";
/// Locked: nothing more comes in between its being weighed and being done.
const BALANCE: &str =
    "SELECT balance_minor AS minor, currency FROM accounts WHERE account = $1 FOR NO KEY UPDATE";
const HELD_FAST: &str = "
    SELECT coalesce(account_blocks.amount_minor, balance_minor) AS minor, currency
    FROM account_blocks JOIN accounts USING (account) WHERE account = $1 AND block = $2";
const POSTED: &str = "SELECT amount_minor AS minor, currency FROM postings WHERE posting = $1";
const KEPT: &str = "SELECT amount_minor AS minor, currency FROM suspense WHERE item = $1";

/// By what it is judged who may do it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weight {
    /// An amount, which the member's limits know.
    Amount(Business, Money),
    /// The role alone.
    Duty(Duty),
}

/// An amount of a row, of at least one minor unit: a block upon an empty account has a weight, too.
fn amount(row: &Row) -> Result<Money, Failure> {
    Ok(Money::new(row.try_get::<_, i64>("minor")?.max(1), currency_of(row)?))
}

/// Weighs the amount of a row.
async fn weigh_row(
    tx: &Transaction,
    business: Business,
    sql: &'static str,
    id: &(dyn ToSql + Sync),
    missing: Failure,
) -> Result<Weight, Failure> {
    let row = tx.query_opt(sql, &[id]).await?.ok_or(missing)?;
    Ok(Weight::Amount(business, amount(&row)?))
}

impl Task {
    /// The scope that a privileged field requires in addition to the endpoint's.
    pub(super) fn additional_scope(&self) -> Option<Scope> {
        match self {
            Self::Deposit { value_day, .. }
            | Self::Withdrawal { value_day, .. }
            | Self::Transfer { value_day, .. } => value_day.map(|_| Scope::Corrections),
            Self::Opening(opening) => opening.is_a_favour().then_some(Scope::Credit),
            Self::AccountStep { to, .. } => to.map(|_| Scope::Payments),
            Self::Relation { relation, .. } => relation.holder_customer.is_some().then_some(Scope::Payments),
            _ => None,
        }
    }

    /// True if the task can release more money than its weight shows, such as unsettled interest or an overdraft.
    pub(super) fn always_needs_checker(&self) -> bool {
        match self {
            Self::Lift { .. } | Self::AccountStep { to: Some(_), .. } => true,
            Self::Opening(opening) => opening.interest_to.is_some(),
            _ => false,
        }
    }

    /// Fails with `identity.forbidden` unless the principal reaches every resource that the task names.
    pub(super) async fn authorize(&self, tx: &Transaction, principal: &Principal) -> Result<(), Failure> {
        let (kind, object) = self.object();
        let mut resources = vec![match self {
            Self::Officer(_) | Self::Limits { .. } if principal.kind() != PrincipalType::Officer => {
                self.require_bootstrap(tx).await?;
                Resource::Member(CENTRE)
            }
            Self::Officer(OfficerChange { member, .. }) | Self::Limits { member, .. } => {
                Resource::Member(if staff::is_self_managed(tx, member).await? { member } else { CENTRE })
            }
            Self::Voucher { member, .. } | Self::VoucherReversal { member, .. } => Resource::Member(member),
            _ if kind == "customer" => Resource::Customer(&object),
            _ if kind == "account" => Resource::Account(number_of(&object)?),
            // The catalog, the list of members and the business day apply to the whole group.
            _ => Resource::Member(CENTRE),
        }];
        match self {
            Self::Customer { member: Some(member), .. } => resources.push(Resource::Member(member)),
            Self::Opening(opening) => {
                // Customers choose their member; staff open accounts only at their own.
                resources.extend(principal.member().map(|_| Resource::Member(&opening.member)));
                resources.extend(opening.interest_to.map(Resource::Account));
            }
            // Reversing a transfer debits its payee.
            Self::Reversal { posting, .. } => {
                if let Some(row) = tx.query_opt(PAYEE, &[posting]).await? {
                    resources.push(Resource::Account(number_of(row.try_get(0)?)?));
                }
            }
            _ => {}
        }
        for resource in resources {
            lookup::authorize(tx, principal, Mode::Write, resource).await?;
        }
        Ok(())
    }

    /// A channel changes staff only until the centre can apply maker-checker itself.
    async fn require_bootstrap(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(staff::LOCK, &[]).await?;
        let is_head = matches!(self, Self::Officer(change) if change.member == CENTRE && change.role == Role::HeadOffice);
        if is_head && !staff::is_self_managed(tx, CENTRE).await? {
            return Ok(());
        }
        Err(forbidden(
            "a channel registers only the first two head_office officers of member 0000; use an officer's token",
        ))
    }

    /// By what it is judged.
    pub(super) async fn weigh(&self, tx: &Transaction) -> Result<Weight, Failure> {
        let no_posting = || Failure::refused(Code::PostingNotFound, "there is no such posting");
        match self {
            Self::Deposit { amount, .. } | Self::Suspense { amount, .. } => {
                Ok(Weight::Amount(Business::CashDeposit, *amount))
            }
            Self::Withdrawal { amount, .. } => Ok(Weight::Amount(Business::CashWithdrawal, *amount)),
            Self::Loan(Lend { amount, .. })
            | Self::Draw { amount, .. }
            | Self::CreditLine(OpenCredit { limit: amount, .. }) => {
                Ok(Weight::Amount(Business::Credit, *amount))
            }
            Self::Opening(opening) => Ok(match opening.overdraft() {
                Some(amount) => Weight::Amount(Business::Credit, amount),
                None => Weight::Duty(Duty::Accounts),
            }),
            Self::Transfer { amount, .. }
            | Self::Exchange { amount, .. }
            | Self::Payment { amount, .. }
            | Self::TimeDeposit { amount, .. }
            | Self::TimeDepositWithdrawal { amount: Some(amount), .. }
            | Self::Repayment { amount, .. }
            | Self::EarlyRepayment { principal: Some(amount), .. } => {
                Ok(Weight::Amount(Business::Transfer, *amount))
            }
            Self::TimeDepositWithdrawal { account, amount: None }
            | Self::EarlyRepayment { loan: account, principal: None } => {
                weigh_row(tx, Business::Transfer, PRINCIPAL, &account.to_string(), not_found(*account)).await
            }
            Self::Voucher { member, voucher } => {
                Ok(Weight::Amount(Business::Voucher, voucher.total(member)?))
            }
            Self::Reversal { posting, .. } | Self::VoucherReversal { posting, .. } => {
                weigh_row(tx, Business::Reversal, POSTED, posting, no_posting()).await
            }
            Self::Block { amount: Some(amount), .. } => Ok(Weight::Amount(Business::Block, *amount)),
            Self::Block { account, .. } => {
                weigh_row(tx, Business::Block, BALANCE, &account.to_string(), not_found(*account)).await
            }
            Self::Lift { account, block, .. } => {
                let row = tx.query_opt(HELD_FAST, &[&account.to_string(), block]).await?;
                let missing = || Failure::refused(Code::NotFound, format!("there is no block {block}"));
                Ok(Weight::Amount(Business::Block, amount(&row.ok_or_else(missing)?)?))
            }
            Self::AccountStep { account, step: Step::Close, to: Some(_), .. } => {
                weigh_row(tx, Business::Transfer, BALANCE, &account.to_string(), not_found(*account)).await
            }
            Self::AccountStep { .. } | Self::Notice { .. } => Ok(Weight::Duty(Duty::Accounts)),
            Self::Relation { relation, .. } if relation.kind != "beneficial_owner" => {
                Ok(Weight::Duty(Duty::Mandates))
            }
            Self::Customer { .. }
            | Self::Document { .. }
            | Self::Relation { .. }
            | Self::RelationEnd { .. }
            | Self::CustomerStep { .. } => Ok(Weight::Duty(Duty::Customers)),
            Self::WriteOff { .. } => Ok(Weight::Duty(Duty::WriteOffs)),
            Self::SuspenseRelease { item, to, .. } => {
                let business = if to.is_some() { Business::Transfer } else { Business::CashWithdrawal };
                weigh_row(tx, business, KEPT, item, no_posting()).await
            }
            Self::ProductVersion { .. }
            | Self::ProductLaunch { .. }
            | Self::Rate { .. }
            | Self::Table { .. }
            | Self::ExchangeRate { .. } => Ok(Weight::Duty(Duty::Catalog)),
            Self::Member { .. } | Self::Officer(_) | Self::Limits { .. } => Ok(Weight::Duty(Duty::Staff)),
            Self::CutOff { .. } => Ok(Weight::Duty(Duty::BusinessDay)),
        }
    }
}
