//! Corrects term loans by reversing postings and replaying the rest: after a wrong repayment or disbursement, and after a
//! back-valued credit to the repayment account.

use dujiang_bank_domain::end_of_day::loans::{self, Debt, LoanHistory, Repayment, ReplayedLoan};
use dujiang_bank_domain::end_of_day::{Posting, PostingKey, PostingKind as DomainKind};
use dujiang_bank_domain::parties::state::AccountAction;
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;
use uuid::Uuid;

use super::locked_loan::LockedLoan;
use super::posting::post_instruction;
use super::set_aside::require_caught_up;
use super::waivers::require_no_waiver_after;
use crate::catalog::products::Catalog;
use crate::common::chart::accounting_rules;
use crate::common::errors::internal_error;
use crate::common::rows::{account_numbers, currency_of};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::PostingKind;
use crate::ledger::value_dated::{read_balances, require_cover};
use crate::ledger::writer::{Leg, NewPosting};

/// Selects the term loans of the repayment account `$1` on which penalty interest has accrued. A fraction of a minor
/// unit counts too, because half a minor unit is rounded up and charged.
const PENALIZED: &str = "
    SELECT account FROM loan_agreements JOIN loan_state USING (account) JOIN accounts USING (account)
    WHERE repaid_from = $1 AND state <> 'closed' AND NOT agreement ? 'credit' AND (penalty_minor > 0 OR penalty_atoms > 0 OR EXISTS (
        SELECT FROM repayment_schedule WHERE repayment_schedule.account = loan_agreements.account AND (grace_minor > 0 OR grace_atoms > 0)
    )) ORDER BY account";
/// Selects the repayments of the loan `$1` that are not reversed, each split into penalty interest, interest and
/// principal. They are found through the entries of the repayment account `$2`.
const REPAYMENTS: &str = "
    SELECT postings.posting, postings.value_day,
        coalesce(sum(entries.amount_minor) FILTER (WHERE gl LIKE '%/113202'), 0)::bigint AS penalty,
        coalesce(sum(entries.amount_minor) FILTER (WHERE gl LIKE '%/113201'), 0)::bigint AS interest,
        coalesce(sum(entries.amount_minor) FILTER (WHERE entries.account = $1), 0)::bigint AS principal
    FROM postings JOIN entries_between(first_entry, last_entry) AS entries USING (posting)
    WHERE postings.posting = ANY(ARRAY(
            SELECT posting FROM entry_rows WHERE account = $2 AND booking_day >= (SELECT opened_on FROM accounts WHERE account = $1)))
        AND kind = 'repayment' AND state = 'completed' AND postings.account = $1
    GROUP BY postings.posting ORDER BY 2, 1";
/// Selects how much written-off principal, interest and penalty interest the posting `$1` has recovered. The sums are
/// zero for any other repayment, which has no entries on profit and loss accounts.
const RECOVERED: &str = "
    SELECT coalesce(sum(entries.amount_minor) FILTER (WHERE gl LIKE '%/670101'), 0)::bigint AS principal,
        coalesce(sum(entries.amount_minor) FILTER (WHERE gl LIKE '%/601101'), 0)::bigint AS interest,
        coalesce(sum(entries.amount_minor) FILTER (WHERE gl LIKE '%/601102'), 0)::bigint AS penalty
    FROM postings JOIN entries_between(first_entry, last_entry) AS entries USING (posting) WHERE postings.posting = $1";
/// Selects a row if the loan `$1` had a prepayment on the day `$2`. A prepayment is stored as an instalment whose
/// period has no days, or whose due date is neither in the monthly cycle nor an imported due date.
const IS_PREPAID_ON: &str = "
    SELECT FROM repayment_schedule JOIN loan_agreements USING (account) WHERE account = $1 AND due = $2 AND (due = from_day OR NOT EXISTS (
        SELECT FROM generate_series(1, (agreement->'terms'->>'periods')::integer) AS period
        WHERE NOT agreement ? 'takeover' AND due = drawn_on + make_interval(months => period * (agreement->'terms'->>'every_months')::integer)
        UNION ALL SELECT FROM imported_instalments WHERE account = $1 AND due = $2 AND principal_minor + interest_minor > 0
    ))";
/// Marks a posting as reversed, and returns its entries.
const REVERSE: &str = "
    WITH original AS (UPDATE postings SET state = 'reversed' WHERE posting = $1 AND state = 'completed' RETURNING *)
    SELECT original.amount_minor AS total, original.value_day, entries.account, entries.amount_minor, entries.currency, gl
    FROM original JOIN entries_between(first_entry, last_entry) AS entries USING (posting) ORDER BY entry";
const CLOSE: &str = "UPDATE accounts SET state = 'closed' WHERE account = $1";

fn not_reversible(detail: &str) -> Failure {
    Failure::rejected(BankCode::NotReversible, detail)
}

async fn repayments(
    tx: &Transaction,
    loan: &LockedLoan,
) -> Result<Vec<(Uuid, Repayment)>, Failure> {
    let names =
        [loan.row().account_ref.account, loan.repaid_from()?].map(|number| number.to_string());
    let decode = |row: tokio_postgres::Row| {
        let repayment = Repayment {
            value_on: row.try_get("value_day")?,
            penalty_minor: row.try_get("penalty")?,
            interest_minor: row.try_get("interest")?,
            principal_minor: row.try_get("principal")?,
        };
        Ok((row.try_get("posting")?, repayment))
    };

    tx.query(REPAYMENTS, &[&names[0], &names[1]])
        .await?
        .into_iter()
        .map(decode)
        .collect()
}

/// Reverses one of the loan's postings: posts the same entries with opposite signs and the original value date. Returns
/// the ID of the reversal.
async fn post_reversal(
    tx: &Transaction,
    loan: &LockedLoan,
    original: Uuid,
    (text, key): (&str, Option<&str>),
) -> Result<Uuid, Failure> {
    let own = loan.row().account_ref.account;
    let rows = tx.query(REVERSE, &[&original]).await?;
    let first = rows
        .first()
        .ok_or_else(|| not_reversible("the posting is reversed"))?;
    let value_on: Date = first.try_get("value_day")?;
    let mut numbers: Vec<AccountNumber> = Vec::new();
    for row in &rows {
        numbers.extend(
            row.try_get::<_, &str>("account")?
                .parse::<AccountNumber>()
                .ok(),
        );
    }

    let (mut accounts, mut writer) = LockedAccounts::lock(tx, &numbers, rows.len()).await?;
    let mut debited = None;
    let currency = currency_of(first)?;
    let mut legs = Vec::with_capacity(rows.len());

    for row in &rows {
        let name: &str = row.try_get("account")?;
        let minor: i64 = -row.try_get::<_, i64>("amount_minor")?;
        let leg = match name
            .parse()
            .ok()
            .and_then(|number| accounts.get(number).ok())
        {
            None => Leg::internal(name, Money::new(minor, currency)),
            Some(account) if account.number == own => account.force_credit(minor)?,
            Some(account) if minor > 0 => {
                require_no_waiver_after(tx, account.number, value_on).await?;
                account.reverse_in(minor)?
            }
            Some(account) => {
                debited = Some(account.number);
                account.reverse_out(-minor).map_err(Failure::Rejected)?
            }
        };

        legs.push(Leg {
            gl: row.try_get("gl")?,
            ..leg
        });
    }

    let posting = Uuid::now_v7();
    let amount = Money::new(first.try_get("total")?, currency);
    let draft = NewPosting::new(
        posting,
        PostingKind::Reversal,
        &own.to_string(),
        amount,
        text,
    );

    let key = key.map(str::to_owned);
    let reverses = Some(original);
    let value_day = Some(value_on);
    writer
        .post(
            tx,
            vec![NewPosting {
                key,
                reverses,
                value_day,
                legs,
                ..draft
            }],
        )
        .await?;

    // The reversal of a disbursement takes the funds back as of the day on which they were paid out.
    if let Some(number) = debited {
        let account = accounts.get(number).map_err(Failure::Rejected)?;
        require_cover(tx, account, value_on, writer.day()).await?;
    }

    Ok(posting)
}

/// Reverses a repayment or the disbursement of a term loan, and returns the ID of the reversal.
///
/// After the reversal of a repayment, the instalments are in arrears as if the repayment had never been made. The
/// reversal of a disbursement closes the loan.
pub(crate) async fn reverse(
    tx: &Transaction,
    loan: AccountNumber,
    (original, kind): (Uuid, PostingKind),
    (text, key): (&str, &str),
) -> Result<Uuid, Failure> {
    let catalog = Catalog::read(tx).await?;
    let loan = LockedLoan::lock(tx, loan).await?;
    let row = loan.row();
    let name = loan.row().account_ref.account.to_string();
    if row.state.write_off.is_some() {
        return reverse_recovery(tx, &loan, original, (text, key)).await;
    }
    if row.state.credit.is_some() {
        return Err(not_reversible(
            "a posting of a credit line cannot be reversed; draw or repay the amount",
        ));
    }

    let (reversed, kept): (Vec<_>, Vec<_>) = repayments(tx, &loan)
        .await?
        .into_iter()
        .partition(|(posting, _)| *posting == original);
    if kind == PostingKind::LoanDrawn {
        if !kept.is_empty() {
            return Err(not_reversible(
                "the loan has repayments; reverse them first",
            ));
        }

        let accruals = row
            .final_accruals(loan.day, 0, accounting_rules()?)
            .map_err(|error| internal_error(&error))?;
        post_instruction(
            tx,
            &accruals,
            &[&row.account_ref],
            &format!("cancellation of loan {name}"),
        )
        .await?;

        let reversal = post_reversal(tx, &loan, original, (text, Some(key))).await?;
        return tx.query(CLOSE, &[&name]).await.map(|_| reversal);
    }

    for (_, repayment) in &reversed {
        if !tx
            .query(IS_PREPAID_ON, &[&name, &repayment.value_on])
            .await?
            .is_empty()
        {
            return Err(not_reversible(
                "an early repayment on that day has changed the schedule",
            ));
        }
    }

    let kept: Vec<Repayment> = kept.into_iter().map(|(_, repayment)| repayment).collect();
    let replayed = row
        .state
        .replay(&row.agreement, &kept, &catalog.rates)
        .map_err(|error| internal_error(&error))?;
    let reversal = post_reversal(tx, &loan, original, (text, Some(key))).await?;
    loan.save(tx, replayed).await.map(|()| reversal)
}

/// Reverses a payment of written-off debt, which is then owed again.
async fn reverse_recovery(
    tx: &Transaction,
    loan: &LockedLoan,
    original: Uuid,
    (text, key): (&str, &str),
) -> Result<Uuid, Failure> {
    let row = tx.query_one(RECOVERED, &[&original]).await?;
    let recovered = Debt {
        principal_minor: row.try_get("principal")?,
        interest_minor: row.try_get("interest")?,
        penalty_minor: row.try_get("penalty")?,
    };
    if recovered.total_minor() == 0 {
        return Err(not_reversible(
            "the loan is written off; only a payment since the write-off can be reversed",
        ));
    }

    let mut state = loan.row().state.clone();
    state
        .reverse_recovery(recovered)
        .map_err(|error| internal_error(&error))?;
    let reversal = post_reversal(tx, loan, original, (text, Some(key))).await?;
    loan.save(tx, state).await.map(|()| reversal)
}

/// Repeats the loan collections from the account `source` after that account received a credit with the earlier value
/// date `since`.
///
/// The credit may have covered instalments on time. If repeating the collections from that day lowers a loan's penalty
/// interest, the loan's later repayments are reversed and collected again, which refunds the excess penalty.
///
/// Rejects the credit if overdraft interest was waived after `since`, or if one of the loans is set aside.
pub(crate) async fn recollect(
    tx: &Transaction,
    source: AccountNumber,
    since: Date,
) -> Result<(), Failure> {
    require_no_waiver_after(tx, source, since).await?;

    let mut locked = Vec::new();
    let mut posted = Vec::new();
    for number in account_numbers(&tx.query(PENALIZED, &[&source.to_string()]).await?)? {
        let loan = LockedLoan::lock(tx, number).await?;
        let (postings, amounts): (Vec<Uuid>, Vec<Repayment>) =
            repayments(tx, &loan).await?.into_iter().unzip();
        posted.push((postings, amounts));
        locked.push(loan);
    }

    let Some(account) = locked.first().map(LockedLoan::source) else {
        return Ok(());
    };
    let Ok(blocked) = account.blocked_minor(AccountAction::Debit) else {
        return Ok(());
    };

    let reserved = account
        .held_minor
        .saturating_add(blocked.unwrap_or_default());
    let balances = read_balances(tx, source, account.balance_minor, since).await?;
    let available = |day, refunded: &[Repayment]| {
        let mut balances = balances.clone();
        for repayment in refunded {
            balances.add(
                repayment.value_on,
                repayment.penalty_minor + repayment.interest_minor + repayment.principal_minor,
            );
        }
        balances.lowest_from(day).saturating_sub(reserved)
    };

    let mut histories = Vec::with_capacity(locked.len());
    for (loan, (_, repayments)) in locked.iter().zip(&posted) {
        let row = loan.row();
        histories.push(LoanHistory {
            agreement: &row.agreement,
            state: &row.state,
            repayments,
        });
    }

    let catalog = Catalog::read(tx).await?;
    let replayed = loans::recollect(&histories, since, available, &catalog.rates)
        .map_err(|error| internal_error(&error))?;

    // All refunds come first, because one loan may collect what another gives back.
    for ((loan, (postings, amounts)), outcome) in locked.iter().zip(&posted).zip(&replayed) {
        for (posting, repayment) in postings.iter().zip(amounts) {
            if outcome.is_some() && repayment.value_on >= since {
                post_reversal(tx, loan, *posting, (&recollection_text(loan), None)).await?;
            }
        }
    }

    for (loan, outcome) in locked.iter().zip(replayed) {
        if let Some(replayed) = outcome {
            post_collections(tx, loan, replayed).await?;
        }
    }

    Ok(())
}

/// Returns false if [`recollect`] would reject a credit with the value date `since`. A caller whose credit must not
/// fail, such as the refund of a recall, checks this first.
pub(crate) async fn accepts_back_valued_credit(
    tx: &Transaction,
    source: AccountNumber,
    since: Date,
) -> Result<bool, Failure> {
    let checks = async {
        require_no_waiver_after(tx, source, since).await?;
        for loan in account_numbers(&tx.query(PENALIZED, &[&source.to_string()]).await?)? {
            require_caught_up(tx, loan).await?;
        }
        Ok(())
    };

    match checks.await {
        Err(Failure::Rejected(_)) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

fn recollection_text(loan: &LockedLoan) -> String {
    format!(
        "loan {}, collected again after a back-valued credit",
        loan.row().account_ref.account
    )
}

/// Posts the repayments that were recomputed for a loan after a back-valued credit, each with its own value date, and
/// stores the loan's new state.
async fn post_collections(
    tx: &Transaction,
    loan: &LockedLoan,
    replayed: ReplayedLoan,
) -> Result<(), Failure> {
    let row = loan.row();
    let from = row
        .repaid_from
        .as_ref()
        .ok_or_else(|| Failure::internal("a loan has no repayment account"))?;
    let mut postings = Vec::with_capacity(replayed.collections.len());
    for (value_on, paid) in &replayed.collections {
        let lines = row
            .repayment(from, paid, accounting_rules()?)
            .map_err(|error| internal_error(&error))?;
        let key = PostingKey {
            day: loan.day,
            kind: DomainKind::Repayment,
            account: row.account_ref.account,
            part: 0,
        };
        postings.push(Posting {
            key,
            booked_on: loan.day,
            value_on: *value_on,
            text: None,
            lines,
        });
    }

    post_instruction(
        tx,
        &postings,
        &[&row.account_ref, from],
        &recollection_text(loan),
    )
    .await?;
    loan.save(tx, replayed.state).await
}
