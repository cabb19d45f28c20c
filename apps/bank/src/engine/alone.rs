//! An order that is done by itself, within a transaction that does more than that.

use std::collections::HashMap;

use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Outcome, Transaction, Work};
use jiff::civil::Date;
use uuid::Uuid;

use super::decide::decide;
use super::order::{Order, Receipt};
use crate::back_dated;
use crate::ledger::{Accounts, Page, Usage, read_conditions};

/// An order whose key is fresh.
pub(crate) struct Alone<'a> {
    pub(crate) order: &'a Order,
    /// From when it counts for interest, if not from the day it is booked on.
    pub(crate) value_day: Option<Date>,
}

impl Work for Alone<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let numbers: Vec<AccountNumber> = self.order.accounts().collect();
        let (mut accounts, mut page) = Accounts::lock(tx, &numbers, 2).await?;
        if let Some(day) = self.value_day {
            back_dated::check(tx, self.order, day, page.day()).await?;
        }
        let receipt = book_alone(tx, &mut accounts, &mut page, self.order, self.value_day).await?;
        Outcome::json(receipt.status(), &receipt)
    }
}

/// Decides an order upon accounts that are locked, as a batch would, limits and fees as well, and books it. For whoever knows
/// that its key is fresh.
pub(crate) async fn book_alone(
    tx: &Transaction,
    accounts: &mut Accounts,
    page: &mut Page,
    order: &Order,
    value_day: Option<Date>,
) -> Result<Receipt, Failure> {
    read_conditions(tx, accounts, page, 1).await?;
    let mut decisions =
        decide(accounts, &HashMap::new(), |_| false, &HashMap::new(), &[order], Uuid::now_v7)?;
    let answer = decisions.answers.pop().ok_or_else(|| Failure::internal("an order has no answer"))??;
    let receipt = answer.outcome.map_err(Failure::Refused)?;
    for draft in &mut decisions.drafts {
        draft.value_day = value_day;
    }
    page.post(tx, decisions.drafts).await?;
    let usage = Usage::of(accounts);
    let kept: Vec<_> =
        decisions.outbox.send().into_iter().chain(decisions.payments.queue()).chain(usage.keep()).collect();
    if !kept.is_empty() {
        tx.write_all(&kept).await?;
    }
    decisions.outbox.announce(tx);
    Ok(receipt)
}
