//! What a principal can order: written down whole, so that it is the same whether it is done at once or after an approval.

use dujiang_bank_controls::limits::Rule;
use dujiang_bank_parties::state::{BlockReason, BlockScope, PartyStep, Step};
use dujiang_bank_rules::product::Product;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Outcome, Transaction, UnitContext, Work};
use dujiang_types::Money;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::members::{self, MemberRequest};
use super::staff::{self, OfficerChange};
use crate::accounts::Opening;
use crate::catalog::api::{
    AddLaunch, AddVersion, Announce, AnnounceTable, LaunchRequest, RateRequest, TableRequest,
};
use crate::clearing::Payee;
use crate::credit::{Draw, OpenCredit};
use crate::customers;
use crate::end_of_day::api::TakeCutOff;
use crate::engine::{Alone, Order, What};
use crate::exchange;
use crate::general_ledger::vouchers::{self, VoucherRequest};
use crate::lending::Lend;
use crate::other_units::OtherUnits;
use crate::parties::api::{DocumentRequest, RelationRequest};
use crate::parties::{EndRelation, Relate, Show, TakeStep};
use crate::policy::Principal;
use crate::postings::Reverse;
use crate::repayment::{Early, GiveUp, Pay};
use crate::states::{Close, Lay, Lift, Take};
use crate::suspense;
use crate::time_deposits::{Notify, Open, Withdraw};

/// An order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "task", rename_all = "snake_case")]
pub(crate) enum Task {
    /// Cash is paid in.
    Deposit { to: AccountNumber, amount: Money, text: String, value_day: Option<Date> },
    /// Cash is paid out.
    Withdrawal { from: AccountNumber, amount: Money, text: String, value_day: Option<Date> },
    /// Money goes from one account to another.
    Transfer { from: AccountNumber, to: AccountNumber, amount: Money, text: String, value_day: Option<Date> },
    /// A payment to another bank.
    Payment { from: AccountNumber, to: Payee, amount: Money, text: String },
    /// A time deposit is opened from a current account.
    TimeDeposit {
        from: AccountNumber,
        product: String,
        amount: Money,
        months: Option<u16>,
        renews: Option<bool>,
    },
    /// A time deposit is withdrawn; in full if there is no amount.
    TimeDepositWithdrawal { account: AccountNumber, amount: Option<Money> },
    /// Notice of a withdrawal is given, or cancelled if `None`.
    Notice { account: AccountNumber, notice: Option<(Money, Date)> },
    /// Revolving credit is drawn.
    Draw { account: AccountNumber, amount: Money },
    /// An amount due on a loan is paid.
    Repayment { loan: AccountNumber, amount: Money },
    /// A loan is repaid early; in full if there is no amount.
    EarlyRepayment { loan: AccountNumber, principal: Option<Money> },
    /// A customer is registered or renamed.
    Customer { customer: String, name: String, member: Option<String> },
    /// A posting is undone.
    Reversal { account: AccountNumber, posting: Uuid, text: String },
    /// A block is laid upon an account.
    Block {
        account: AccountNumber,
        scope: BlockScope,
        reason: BlockReason,
        note: String,
        amount: Option<Money>,
        until: Option<Date>,
    },
    /// A block is lifted.
    Lift { account: AccountNumber, block: i32, reason: BlockReason },
    /// An account takes a step of its life.
    AccountStep { account: AccountNumber, step: Step, to: Option<AccountNumber>, text: String },
    /// An account is opened.
    Opening(Box<Opening>),
    /// A loan is paid out.
    Loan(Lend),
    /// Revolving credit is opened.
    CreditLine(OpenCredit),
    /// A loan is given up.
    WriteOff { loan: AccountNumber },
    /// Cash is kept that cannot be credited.
    Suspense { account: AccountNumber, amount: Money, text: String },
    /// It is credited or given back after all.
    SuspenseRelease { account: AccountNumber, item: Uuid, to: Option<AccountNumber>, text: String },
    /// A customer shows an identity document.
    Document { customer: String, shown: Box<DocumentRequest> },
    /// Somebody is something to a customer.
    Relation { customer: String, relation: Box<RelationRequest> },
    /// That ends.
    RelationEnd { customer: String, relation: i32, until: Date },
    /// A customer's state takes a step.
    CustomerStep { customer: String, step: PartyStep },
    /// A version of a product is added.
    ProductVersion { code: String, product: Box<Product> },
    /// A version is launched, or its sale ended.
    ProductLaunch { code: String, launch: LaunchRequest },
    /// A rate is announced.
    Rate { name: String, rate: RateRequest },
    /// A table is announced.
    Table { name: String, table: TableRequest },
    /// A member of the group is entered, or its name changed.
    Member { member: String, request: MemberRequest },
    /// An officer is entered or changed.
    Officer(OfficerChange),
    /// What officers of a member may do is changed.
    Limits { member: String, rules: Vec<Rule> },
    /// Something is booked by hand in the general ledger.
    Voucher { member: String, voucher: Box<VoucherRequest> },
    /// That is undone.
    VoucherReversal { member: String, posting: Uuid, text: String },
    /// Money goes from one account to another of another currency.
    Exchange { from: AccountNumber, to: AccountNumber, amount: Money, text: String },
    /// A rate of exchange is announced.
    ExchangeRate { name: String, rate: exchange::ExchangeRateRequest },
    /// The open business day ends.
    CutOff { day: Date },
}

impl Task {
    /// The task that corresponds to a ledger order.
    pub(crate) fn of(order: &Order, value_day: Option<Date>) -> Self {
        let (amount, text) = (order.amount, order.text.clone());
        match order.what.clone() {
            What::Deposit { to } => Self::Deposit { to, amount, text, value_day },
            What::Withdrawal { from } => Self::Withdrawal { from, amount, text, value_day },
            What::Transfer { from, to, .. } => Self::Transfer { from, to, amount, text, value_day },
            What::Payment { from, to } => Self::Payment { from, to, amount, text },
        }
    }

    /// What it is about: a kind of thing, and which.
    pub(crate) fn object(&self) -> (&'static str, String) {
        match self {
            Self::Deposit { to: account, .. }
            | Self::Withdrawal { from: account, .. }
            | Self::Loan(Lend { deposit: account, .. })
            | Self::CreditLine(OpenCredit { origin: account, .. })
            | Self::Transfer { from: account, .. }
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
            | Self::Suspense { account, .. }
            | Self::SuspenseRelease { account, .. } => ("account", account.to_string()),
            Self::Customer { customer, .. }
            | Self::Document { customer, .. }
            | Self::Relation { customer, .. }
            | Self::RelationEnd { customer, .. }
            | Self::CustomerStep { customer, .. } => ("customer", customer.clone()),
            Self::Opening(opening) => ("customer", opening.customer.clone()),
            Self::ProductVersion { code, .. } | Self::ProductLaunch { code, .. } => ("product", code.clone()),
            Self::Rate { name, .. } | Self::ExchangeRate { name, .. } => ("rate", name.clone()),
            Self::Table { name, .. } => ("table", name.clone()),
            Self::Officer(change) => ("officer", format!("{}/{}", change.member, change.officer)),
            Self::CutOff { day } => ("day", day.to_string()),
            Self::Member { member, .. }
            | Self::Limits { member, .. }
            | Self::Voucher { member, .. }
            | Self::VoucherReversal { member, .. } => ("member", member.clone()),
        }
    }

    /// What the journal calls it: the word by which it is written down, too.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Deposit { .. } => "deposit",
            Self::Withdrawal { .. } => "withdrawal",
            Self::Transfer { .. } => "transfer",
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
            Self::Suspense { .. } => "suspense",
            Self::SuspenseRelease { .. } => "suspense_release",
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
        }
    }

    /// True if the journal tells of it whoever does it: it changes the state of an account or a customer, grants
    /// access, or books by hand.
    pub(crate) fn is_always_kept(&self) -> bool {
        matches!(
            self,
            Self::Block { .. }
                | Self::Lift { .. }
                | Self::AccountStep { .. }
                | Self::WriteOff { .. }
                | Self::Document { .. }
                | Self::Relation { .. }
                | Self::RelationEnd { .. }
                | Self::Officer(_)
                | Self::CustomerStep { .. }
                | Self::Voucher { .. }
                | Self::VoucherReversal { .. }
        )
    }

    /// What is kept of it once it is done: products and persons have rows of their own, and numbers of persons are nowhere else.
    pub(crate) fn noted(&self) -> Result<Value, Failure> {
        let name = self.name();
        Ok(match self {
            Self::ProductVersion { code, .. } => json!({"task": name, "code": code}),
            Self::Document { customer, shown } => {
                json!({"task": name, "customer": customer, "document": shown.document.masked()})
            }
            Self::Relation { customer, relation } => {
                json!({"task": name, "customer": customer, "kind": relation.kind})
            }
            _ => serde_json::to_value(self).map_err(|error| Failure::internal(error.to_string()))?,
        })
    }

    /// Does it, under a key that is fresh.
    pub(super) async fn carry_out(
        &self,
        tx: &Transaction,
        context: &UnitContext,
        principal: &Principal,
        key: &str,
        by: Option<&str>,
    ) -> Result<Outcome, Failure> {
        let others = || OtherUnits::of(context);
        match self {
            Self::Deposit { to, amount, text, value_day } => {
                pay(tx, Order::new(key, What::Deposit { to: *to }, *amount, text), *value_day).await
            }
            Self::Withdrawal { from, amount, text, value_day } => {
                pay(tx, Order::new(key, What::Withdrawal { from: *from }, *amount, text), *value_day).await
            }
            Self::Transfer { from, to, amount, text, value_day } => {
                let what = What::Transfer { from: *from, to: *to, within: context.unit().owns(to.slot()) };
                pay(tx, Order::new(key, what, *amount, text), *value_day).await
            }
            Self::Payment { from, to, amount, text } => {
                pay(tx, Order::new(key, What::Payment { from: *from, to: to.clone() }, *amount, text), None)
                    .await
            }
            &Self::TimeDeposit { from, ref product, amount, months, renews } => {
                Open { from, product, amount, months, renews }.run(tx).await
            }
            &Self::TimeDepositWithdrawal { account, amount } => Withdraw { account, amount }.run(tx).await,
            &Self::Notice { account, notice } => Notify { account, notice }.run(tx).await,
            &Self::Draw { account, amount } => Draw { account, amount }.run(tx).await,
            &Self::Repayment { loan, amount } => Pay { loan, amount }.run(tx).await,
            &Self::EarlyRepayment { loan, principal } => Early { loan, principal }.run(tx).await,
            Self::Customer { customer, name, member } => {
                customers::Put { customer, name, member: member.as_deref() }.run(tx).await
            }
            Self::Reversal { account, posting, text } => {
                Reverse { account: *account, posting: *posting, text, key, principal }.run(tx).await
            }
            Self::Block { account, scope, reason, note, amount, until } => {
                let (account, scope, reason) = (*account, *scope, *reason);
                Lay { account, scope, reason, note, amount: *amount, until: *until, by }.run(tx).await
            }
            Self::Lift { account, block, reason } => {
                Lift { account: *account, block: *block, reason: *reason, by }.run(tx).await
            }
            Self::AccountStep { account, step: Step::Close, to, text } => {
                Close { account: *account, to: *to, text, key }.run(tx).await
            }
            Self::AccountStep { account, step, .. } => Take { account: *account, step: *step }.run(tx).await,
            Self::Opening(opening) => opening.run(tx).await,
            Self::Loan(loan) => loan.run(tx).await,
            Self::CreditLine(credit) => credit.run(tx).await,
            Self::WriteOff { loan } => GiveUp(*loan).run(tx).await,
            Self::Suspense { account, amount, text } => {
                suspense::Keep { account: *account, amount: *amount, text, key }.run(tx).await
            }
            Self::SuspenseRelease { account, item, to, text } => {
                suspense::Release { account: *account, item: *item, to: *to, text, key }.run(tx).await
            }
            Self::Document { customer, shown } => Show { customer, request: shown }.run(tx).await,
            Self::Relation { customer, relation } => Relate { customer, request: relation }.run(tx).await,
            Self::RelationEnd { customer, relation, until } => {
                EndRelation { customer, relation: *relation, until: *until }.run(tx).await
            }
            Self::CustomerStep { customer, step } => TakeStep { customer, step: *step }.run(tx).await,
            Self::ProductVersion { code, product } => {
                AddVersion { code, product, others: others() }.run(tx).await
            }
            Self::ProductLaunch { code, launch } => {
                AddLaunch { code, request: launch, others: others() }.run(tx).await
            }
            Self::Rate { name, rate } => Announce { name, request: rate, others: others() }.run(tx).await,
            Self::Table { name, table } => {
                AnnounceTable { name, request: table, others: others() }.run(tx).await
            }
            Self::Member { member, request } => members::enter(tx, member, request, &others()).await,
            Self::Officer(change) => change.enter(tx, &others()).await,
            Self::Limits { member, rules } => staff::set_limits(tx, member, rules, &others()).await,
            Self::Voucher { member, voucher } => vouchers::Book { member, voucher, key }.run(tx).await,
            Self::VoucherReversal { member, posting, text } => {
                vouchers::Undo { member, posting: *posting, text, key }.run(tx).await
            }
            Self::Exchange { from, to, amount, text } => {
                exchange::Convert { from: *from, to: *to, amount: *amount, text, key }.run(tx).await
            }
            Self::ExchangeRate { name, rate } => {
                exchange::Announce { name, request: rate, others: others() }.run(tx).await
            }
            Self::CutOff { day } => TakeCutOff { day: *day }.run(tx).await,
        }
    }
}

async fn pay(tx: &Transaction, order: Order, value_day: Option<Date>) -> Result<Outcome, Failure> {
    Alone { order: &order, value_day }.run(tx).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use dujiang_types::{Currency, Slot};

    #[test]
    fn what_waits_is_read_as_it_was_written() {
        let account = AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap();
        let amount = Money::new(1, Currency::CNY);
        let text = String::from("for Li");
        let tasks = [
            Task::Deposit { to: account, amount, text: text.clone(), value_day: None },
            Task::Lift { account, block: 1, reason: BlockReason::Authority },
            Task::AccountStep { account, step: Step::Close, to: Some(account), text },
            Task::WriteOff { loan: account },
            Task::Limits { member: "0001".into(), rules: Vec::new() },
            Task::CutOff { day: Date::constant(2026, 3, 20) },
        ];
        for task in tasks {
            let written = serde_json::to_value(&task).unwrap();
            assert_eq!(written["task"], task.name(), "{written}");
            assert_eq!(serde_json::from_value::<Task>(written).unwrap(), task);
        }
    }
}
