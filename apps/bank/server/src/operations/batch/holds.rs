//! Places, captures and releases authorization holds within a batch.
//!
//! A capture ends the hold and makes an ordinary transfer, with its fee.

use std::collections::HashMap;

use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{BoundStatement, Code, Failure, RequestKey, StoredResponse};
use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use tokio_postgres::Row;
use uuid::Uuid;

use crate::common::errors::internal_error;
use crate::engine::decide::Decisions;
use crate::engine::instruction::{InstructionKind, PostingInstruction};
use crate::ledger::details::PaymentDetails;
use crate::ledger::locking::LockedAccounts;
use crate::operations::payments::holds::{Hold, HoldState, not_found};

/// Maximum open holds per account; the list is not paginated.
const OPEN_MAX: i64 = 1_000;

/// Selects the current time, the idempotency keys among `$1` with which a hold was already placed, and the number of
/// open holds of each account in `$2`.
pub(super) const HOLD_CONTEXT: &str = "
    SELECT now(), ARRAY(
        SELECT idempotency_key FROM holds WHERE idempotency_key = ANY(ARRAY(SELECT unnest($1::text[])))
    ) AS used_keys, ARRAY(SELECT (SELECT count(*) FROM holds WHERE account = name AND state = 'open') FROM unnest($2::text[]) AS name) AS open_counts";
const PLACE: &str = "
    INSERT INTO holds (hold, account, amount_minor, currency, text, idempotency_key, expires_at)
    SELECT * FROM unnest($1::uuid[], $2::text[], $3::bigint[], $4::text[], $5::text[], $6::text[], $7::timestamptz[])";
const END: &str = "
    UPDATE holds SET state = ($2::text[])[array_position($1, hold)], capture = ($3::uuid[])[array_position($1, hold)]
    WHERE hold = ANY(ARRAY(SELECT unnest($1::uuid[])))";

/// A request to place, capture or release a hold on one account.
#[derive(Debug)]
pub(crate) struct HoldCommand {
    pub(crate) key: RequestKey,
    pub(crate) account: AccountNumber,
    pub(crate) action: HoldAction,
}

#[derive(Debug)]
pub(crate) enum HoldAction {
    /// Places a hold that reserves `amount` in the account for up to `seconds` seconds.
    Place {
        amount: Money,
        seconds: i32,
        text: String,
    },
    Capture(Capture),
    /// Cancels the whole hold, so that the reserved funds become available again.
    Release {
        hold: Uuid,
    },
}

/// A request to capture a hold: pays `amount` to the account `to`, and releases the remainder. Without `amount`, the
/// whole hold is paid.
#[derive(Debug)]
pub(crate) struct Capture {
    pub(crate) hold: Uuid,
    pub(crate) to: AccountNumber,
    /// Whether the payee's account is in this unit.
    pub(crate) same_unit: bool,
    pub(crate) amount: Option<Money>,
    pub(crate) text: String,
}

impl HoldCommand {
    /// The ID of the hold that this command captures or releases; `None` if the command places a hold.
    pub(super) fn hold(&self) -> Option<Uuid> {
        match self.action {
            HoldAction::Place { .. } => None,
            HoldAction::Capture(Capture { hold, .. }) | HoldAction::Release { hold } => Some(hold),
        }
    }

    /// The accounts in this unit that must be locked.
    pub(super) fn accounts(&self) -> impl Iterator<Item = AccountNumber> {
        let payee = match &self.action {
            HoldAction::Capture(capture) if capture.same_unit => Some(capture.to),
            _ => None,
        };
        payee.into_iter().chain([self.account])
    }
}

/// The holds that a batch places, as one array per column for the statement [`PLACE`].
#[derive(Debug, Default)]
struct PlacedRows {
    holds: Vec<Uuid>,
    accounts: Vec<String>,
    amounts: Vec<i64>,
    currencies: Vec<String>,
    texts: Vec<String>,
    keys: Vec<String>,
    expiries: Vec<Timestamp>,
}

/// The holds that a batch captures or releases, as one array per column for the statement [`END`].
#[derive(Debug, Default)]
struct EndedRows {
    holds: Vec<Uuid>,
    states: Vec<&'static str>,
    captures: Vec<Option<Uuid>>,
}

/// The holds that a batch has placed and ended in memory, and must still write to the database.
#[derive(Default)]
pub(super) struct HoldRows {
    placed: PlacedRows,
    ended: EndedRows,
}

impl HoldRows {
    pub(super) fn statements(&self) -> [Option<BoundStatement<'_>>; 2] {
        let ended = &self.ended;
        let PlacedRows {
            holds,
            accounts,
            amounts,
            currencies,
            texts,
            keys,
            expiries,
        } = &self.placed;

        [
            (!ended.holds.is_empty())
                .then(|| BoundStatement::new(END, &[&ended.holds, &ended.states, &ended.captures])),
            (!holds.is_empty()).then(|| {
                BoundStatement::new(
                    PLACE,
                    &[holds, accounts, amounts, currencies, texts, keys, expiries],
                )
            }),
        ]
    }
}

/// The holds that a batch has locked, as changed by the commands decided so far.
#[derive(Default)]
pub(super) struct HoldBook {
    now: Timestamp,
    holds: HashMap<Uuid, Hold>,
    /// False if the batch did not wait for locks, so that `holds` may lack holds that other transactions have locked.
    is_complete: bool,
    /// The number of open holds (reservations of funds) of each account, by account number.
    open: HashMap<String, i64>,
    used_keys: Vec<String>,
    pub(super) rows: HoldRows,
}

impl HoldBook {
    /// Builds the batch's view of holds from the locked rows `holds`. `context` is the result of [`HOLD_CONTEXT`] for
    /// the accounts in `placing`, and is empty in a batch without hold commands.
    pub(super) fn from_rows(
        holds: &[Row],
        context: &[Row],
        placing: &[String],
        is_complete: bool,
    ) -> Result<Self, Failure> {
        let Some(context) = context.first() else {
            return Ok(Self::default());
        };

        let counts: Vec<i64> = context.try_get("open_counts")?;
        Ok(Self {
            now: context.try_get("now")?,
            holds: holds
                .iter()
                .map(|row| Hold::from_row(row).map(|hold| (hold.hold, hold)))
                .collect::<Result<_, _>>()?,
            is_complete,
            open: placing.iter().cloned().zip(counts).collect(),
            used_keys: context.try_get("used_keys")?,
            rows: HoldRows::default(),
        })
    }

    /// True if a hold that was placed before this batch has this idempotency key.
    pub(super) fn has_key(&self, key: &str) -> bool {
        self.used_keys.iter().any(|used| used == key)
    }

    /// True if the command's hold was not found and may be locked by another transaction. A batch that skips locked
    /// rows cannot distinguish a locked hold from a missing hold.
    pub(super) fn is_busy(&self, command: &HoldCommand) -> bool {
        !self.is_complete
            && command
                .hold()
                .is_some_and(|hold| !self.holds.contains_key(&hold))
    }

    /// Places, captures or releases a hold in memory. The command's idempotency key must be unused. A rejection changes
    /// nothing.
    pub(super) fn execute(
        &mut self,
        accounts: &mut LockedAccounts,
        decisions: &mut Decisions,
        command: &HoldCommand,
    ) -> Result<StoredResponse, Failure> {
        let HoldCommand {
            key,
            account,
            action,
        } = command;
        match action {
            HoldAction::Place {
                amount,
                seconds,
                text,
            } => self.place(accounts, key, *account, *amount, *seconds, text),
            HoldAction::Capture(capture) => {
                self.capture(accounts, decisions, key, *account, capture)
            }
            HoldAction::Release { hold } => self.release(accounts, *account, *hold),
        }
    }

    fn place(
        &mut self,
        accounts: &mut LockedAccounts,
        key: &RequestKey,
        number: AccountNumber,
        amount: Money,
        seconds: i32,
        text: &str,
    ) -> Result<StoredResponse, Failure> {
        let account = accounts.get(number).map_err(Failure::Rejected)?;
        account
            .require_currency(amount.currency)
            .map_err(Failure::Rejected)?;

        // The holder authorizes the payment now, so debit limits apply now.
        account
            .clone()
            .debit(amount.minor)
            .map_err(Failure::Rejected)?;

        let open = self.open.entry(number.to_string()).or_default();
        if *open >= OPEN_MAX {
            return Err(Failure::rejected(
                Code::Rejected,
                format!("an account has at most {OPEN_MAX} open holds"),
            ));
        }

        *open += 1;
        change_held(accounts, number, amount.minor)?;

        let hold = Hold {
            hold: Uuid::now_v7(),
            account: number.to_string(),
            amount,
            text: text.to_owned(),
            state: HoldState::Open,
            capture: None,
            expires_at: self
                .now
                .checked_add(SignedDuration::from_secs(seconds.into()))
                .map_err(|error| internal_error(&error))?,
            created_at: self.now,
        };

        let response = StoredResponse::json(StatusCode::CREATED, &hold);
        let rows = &mut self.rows.placed;
        rows.holds.push(hold.hold);
        rows.accounts.push(hold.account);
        rows.amounts.push(amount.minor);
        rows.currencies.push(amount.currency.code().to_owned());
        rows.texts.push(hold.text);
        rows.keys.push(key.as_str().to_owned());
        rows.expiries.push(hold.expires_at);

        response
    }

    fn capture(
        &mut self,
        accounts: &mut LockedAccounts,
        decisions: &mut Decisions,
        key: &RequestKey,
        from: AccountNumber,
        capture: &Capture,
    ) -> Result<StoredResponse, Failure> {
        let hold = self.open_hold(from, capture.hold)?;
        let held = hold.amount;
        let amount = capture.amount.unwrap_or(held);
        if amount.currency == held.currency && amount.minor > held.minor {
            let detail = format!("{} minor units are held, not {}", held.minor, amount.minor);
            return Err(Failure::rejected(BankCode::AmountInvalid, detail));
        }

        let kind = InstructionKind::Transfer {
            from,
            to: capture.to,
            same_unit: capture.same_unit,
        };
        let text = if capture.text.is_empty() {
            &hold.text
        } else {
            &capture.text
        };
        let mut instruction = PostingInstruction::new(key.as_str(), kind, amount, text);
        if !capture.same_unit {
            instruction.details = Some(Box::new(PaymentDetails {
                hold: Some(hold.hold),
                ..PaymentDetails::default()
            }));
        }

        change_held(accounts, from, -held.minor)?;
        let have_conditions = accounts
            .get(from)
            .is_ok_and(|payer| payer.conditions.is_some());
        match decisions.execute(accounts, &instruction, Uuid::now_v7(), have_conditions)? {
            Ok(receipt) => {
                self.end(hold.hold, HoldState::Captured, Some(receipt.posting));
                StoredResponse::json(receipt.status(), &receipt)
            }
            Err(problem) => {
                change_held(accounts, from, held.minor).and(Err(Failure::Rejected(problem)))
            }
        }
    }

    fn release(
        &mut self,
        accounts: &mut LockedAccounts,
        account: AccountNumber,
        id: Uuid,
    ) -> Result<StoredResponse, Failure> {
        let hold = self.open_hold(account, id)?;
        change_held(accounts, account, -hold.amount.minor)?;
        self.end(hold.hold, HoldState::Released, None);
        StoredResponse::json(
            StatusCode::CREATED,
            &Hold {
                state: HoldState::Released,
                ..hold
            },
        )
    }

    fn open_hold(&self, account: AccountNumber, id: Uuid) -> Result<Hold, Failure> {
        let hold = self
            .holds
            .get(&id)
            .filter(|hold| hold.account == account.to_string());
        match hold.ok_or_else(|| Failure::Rejected(not_found(id)))? {
            hold if hold.state == HoldState::Open => Ok(hold.clone()),
            ended => Err(Failure::rejected(
                BankCode::HoldEnded,
                format!("the hold is {}", ended.state),
            )),
        }
    }

    fn end(&mut self, hold: Uuid, state: HoldState, capture: Option<Uuid>) {
        self.holds.entry(hold).and_modify(|hold| hold.state = state);
        self.rows.ended.holds.push(hold);
        self.rows.ended.states.push(state.as_str());
        self.rows.ended.captures.push(capture);
    }
}

fn change_held(
    accounts: &mut LockedAccounts,
    number: AccountNumber,
    minor: i64,
) -> Result<(), Failure> {
    let account = accounts.get(number).map_err(Failure::Rejected)?;
    let held = account
        .held_minor
        .checked_add(minor)
        .filter(|held| *held >= 0);
    account.held_minor =
        held.ok_or_else(|| Failure::internal("an account's held total is out of range"))?;

    Ok(())
}
