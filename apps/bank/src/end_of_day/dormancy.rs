//! Accounts come to rest: those that nobody has moved for long fall dormant, and customers who have had no valid document for
//! long are suspended. By the same steps, and with the same records in the journal, as by order.

use dujiang_bank_end_of_day::SliceId;
use dujiang_bank_parties::party::DOCUMENT_GRACE_DAYS;
use dujiang_bank_parties::state::{DORMANT_AFTER_DAYS, Step};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Transaction, Work};

use super::slice::{Done, bounds};
use crate::accounts::number_of;
use crate::journal;
use crate::ledger::Accounts;
use crate::officers::Task;
use crate::parties::unidentified;
use crate::states::Take;

/// Most accounts of a slice: each takes a step of its own.
const ACCOUNTS: usize = 64;
/// Who may be idle, as the end of day has kept it: the step itself looks at the entries. And accounts of customers whose time to
/// bring a document is over. One that is both, and is cut off in between, has its turn the next night.
const RESTING: &str = "
    (SELECT account, NULL::text AS unidentified FROM deposit_state JOIN accounts USING (account)
        WHERE account > $1 AND account <= $2 AND moved_on <= $3::date - $4::integer AND state = 'active'
        ORDER BY account LIMIT $6)
    UNION ALL
    (SELECT account, customer FROM unidentified JOIN customers USING (customer) JOIN accounts USING (customer)
        WHERE account > $1 AND account <= $2 AND since <= $3::date + 1 - $5::integer
            AND customers.state = 'active' AND accounts.state <> 'closed'
        ORDER BY account LIMIT $6)
    ORDER BY account LIMIT $6";

/// Has the next accounts of a range come to rest.
pub(super) async fn fall_slice(tx: &Transaction, slice: SliceId, size: usize) -> Result<Done, Failure> {
    unidentified::run_out(tx, slice.day).await?;
    let most = size.min(ACCOUNTS);
    let (after, through) = bounds(slice);
    let limit = i64::try_from(most).unwrap_or(i64::MAX);
    let found = tx
        .query(RESTING, &[&after, &through, &slice.day, &DORMANT_AFTER_DAYS, &DOCUMENT_GRACE_DAYS, &limit])
        .await?;
    let (mut accounts, mut idle, mut customers) = (Vec::new(), Vec::new(), Vec::new());
    for row in &found {
        let account = number_of(row.try_get("account")?)?;
        accounts.push(account);
        match row.try_get("unidentified")? {
            Some(customer) => customers.push(customer),
            None => idle.push(account),
        }
    }
    // All at once, customers before accounts and both before the journal is written: as everybody does.
    let (customers, theirs) = unidentified::lock(tx, slice.day, &customers).await?;
    if !idle.is_empty() || !theirs.is_empty() {
        Accounts::lock(tx, &[&idle[..], &theirs].concat(), 0).await?;
    }
    for customer in &customers {
        unidentified::suspend(tx, customer).await?;
    }
    for account in &idle {
        fall(tx, *account).await?;
    }
    Ok(Done::of(&accounts, most, |account| *account))
}

async fn fall(tx: &Transaction, account: AccountNumber) -> Result<(), Failure> {
    let step = Step::FallDormant;
    let task = Task::AccountStep { account, step, to: None, text: String::new() };
    match journal::keep(tx, &task, journal::By::Program, Take { account, step }.run(tx)).await {
        // Somebody has moved it after the cut-off.
        Ok(_) | Err(Failure::Refused(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
}
