//! Places, captures and releases authorization holds in batches (group commit).
//!
//! A capture ends the hold and makes an ordinary transfer, with its fee. Lock order: holds before accounts.

use std::collections::{HashMap, HashSet};

use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{
    Batch, BatchPlan, BoundStatement, Code, Failure, FencedConnection, IdempotencyRecords, Reply,
    RequestKey, StoredResponse, Unit, conflict_key,
};
use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use uuid::Uuid;

use super::holds::{Hold, HoldState, LOCK_HOLDS, TRY_LOCK_HOLDS, not_found};
use crate::common::errors::internal_error;
use crate::engine::batch::Writes;
use crate::engine::decide::Decisions;
use crate::engine::instruction::{InstructionKind, PostingInstruction};
use crate::ledger::details::PaymentDetails;
use crate::ledger::locking::{LOCK_ACCOUNTS, LockedAccounts, TRY_LOCK_ACCOUNTS};
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{ALLOCATE, PostingWriter};
use crate::policy::lookup::{AccountUse, denials};
use crate::policy::principal::{Mode, Principal};

/// Maximum open holds per account; the list is not paginated.
const OPEN_MAX: i64 = 1_000;

/// The time, the keys that a posting or a hold has used, and each given account's number of open holds.
const CONTEXT: &str = "
    SELECT now(), ARRAY(
        SELECT idempotency_key FROM postings WHERE idempotency_key = ANY(ARRAY(SELECT unnest($1::text[])))
        UNION ALL SELECT idempotency_key FROM holds WHERE idempotency_key = ANY(ARRAY(SELECT unnest($1::text[])))
    ), ARRAY(SELECT (SELECT count(*) FROM holds WHERE account = name AND state = 'open') FROM unnest($2::text[]) AS name)";
const PLACE: &str = "
    INSERT INTO holds (hold, account, amount_minor, currency, text, idempotency_key, expires_at)
    SELECT * FROM unnest($1::uuid[], $2::text[], $3::bigint[], $4::text[], $5::text[], $6::text[], $7::timestamptz[])";
const END: &str = "
    UPDATE holds SET state = ($2::text[])[array_position($1, hold)], capture = ($3::uuid[])[array_position($1, hold)]
    WHERE hold = ANY(ARRAY(SELECT unnest($1::uuid[])))";

/// A request on the holds of one account.
#[derive(Debug)]
pub(crate) struct HoldCommand {
    pub(crate) key: RequestKey,
    pub(crate) account: AccountNumber,
    pub(crate) action: HoldAction,
}

#[derive(Debug)]
pub(crate) enum HoldAction {
    /// Reserves funds.
    Place {
        amount: Money,
        seconds: i32,
        text: String,
    },
    /// Pays `amount`, or else the whole hold, and releases the remainder.
    Capture {
        hold: Uuid,
        to: AccountNumber,
        amount: Option<Money>,
        text: String,
    },
    /// Releases the whole hold.
    Release { hold: Uuid },
}

impl HoldCommand {
    fn hold(&self) -> Option<Uuid> {
        match self.action {
            HoldAction::Place { .. } => None,
            HoldAction::Capture { hold, .. } | HoldAction::Release { hold } => Some(hold),
        }
    }

    fn accounts(&self, unit: &Unit) -> impl Iterator<Item = AccountNumber> {
        let payee = match self.action {
            HoldAction::Capture { to, .. } if unit.owns(to.slot()) => Some(to),
            _ => None,
        };
        payee.into_iter().chain([self.account])
    }
}

/// The batch handler. Duplicate requests name the same account, which is locked before keys are looked up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HoldEngine;

/// The parameters of [`PLACE`].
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

/// The parameters of [`END`].
#[derive(Debug, Default)]
struct EndedRows {
    holds: Vec<Uuid>,
    states: Vec<&'static str>,
    captures: Vec<Option<Uuid>>,
}

/// What a batch writes.
#[derive(Debug)]
pub(crate) struct HoldWrites {
    ledger: Writes,
    placed: PlacedRows,
    ended: EndedRows,
}

/// What each request asks the access policy, in the order of the requests.
fn account_uses<'a>(
    requests: &[&'a (Principal, HoldCommand)],
    accounts: &'a LockedAccounts,
) -> Vec<AccountUse<'a>> {
    requests
        .iter()
        .map(|(principal, command)| AccountUse {
            principal,
            account: command.account,
            owner: accounts.owner(command.account),
        })
        .collect()
}

impl Batch for HoldEngine {
    type Request = (Principal, HoldCommand);
    type Response = Reply;
    type Writes = HoldWrites;

    fn conflict_keys((_, command): &Self::Request, emit: &mut dyn FnMut(u64)) {
        emit(conflict_key(command.account));
    }

    async fn decide(
        &self,
        connection: FencedConnection<'_>,
        requests: &[&Self::Request],
    ) -> Result<BatchPlan<Self>, Failure> {
        let unit = connection.unit();
        let commands = || requests.iter().map(|(_, command)| command);
        let holds: Vec<Uuid> = commands().filter_map(HoldCommand::hold).collect();
        let numbers: Vec<String> = commands()
            .flat_map(|command| command.accounts(unit))
            .map(|number| number.to_string())
            .collect();
        let keys: Vec<&str> = commands().map(|command| command.key.as_str()).collect();
        let placing: Vec<String> = commands()
            .filter(|command| command.hold().is_none())
            .map(|command| command.account.to_string())
            .collect();

        let entries = i64::try_from(2 * holds.len()).unwrap_or(i64::MAX);
        let (lock_holds, lock_accounts) = if connection.wait_for_locks {
            (LOCK_HOLDS, LOCK_ACCOUNTS)
        } else {
            (TRY_LOCK_HOLDS, TRY_LOCK_ACCOUNTS)
        };
        let calls = [
            BoundStatement::new(lock_holds, &[&holds]),
            BoundStatement::new(lock_accounts, &[&numbers]),
            BoundStatement::new(ALLOCATE, &[&entries]),
            BoundStatement::new(CONTEXT, &[&keys, &placing]),
            IdempotencyRecords::find(&keys),
        ];

        let (tx, rows) = connection.begin(&calls).await?;
        let no_result = || Failure::internal("a statement returned no result");
        let [holds, accounts, writer, context, recorded] = rows.as_slice() else {
            return Err(no_result());
        };

        let mut accounts = LockedAccounts::from_rows(accounts)?;
        let mut writer = PostingWriter::from_rows(writer)?;
        accounts.read_restrictions(&tx, writer.day()).await?;
        read_conditions(&tx, &mut accounts, &mut writer, holds.len()).await?;

        let uses = account_uses(requests, &accounts);
        let mut denied = denials(&tx, Mode::Write, &uses).await?;
        let context = context.first().ok_or_else(no_result)?;
        let recorded = IdempotencyRecords::from_rows(recorded)?;
        let used_keys: Vec<&str> = context.try_get(1)?;
        let fenced: HashSet<_> = accounts.fenced().collect();
        let mut state = BatchState {
            unit,
            now: context.try_get(0)?,
            holds: holds
                .iter()
                .map(|row| Hold::from_row(row).map(|hold| (hold.hold, hold)))
                .collect::<Result<_, _>>()?,
            open: placing
                .iter()
                .cloned()
                .zip(context.try_get::<_, Vec<i64>>(2)?)
                .collect(),
            have_conditions: accounts.have_conditions(),
            accounts,
            decisions: Decisions::default(),
            placed: PlacedRows::default(),
            ended: EndedRows::default(),
        };

        let mut responses = Vec::with_capacity(requests.len());
        for (index, command) in commands().enumerate() {
            let key = command.key.as_str();
            let earlier = recorded
                .iter()
                .chain(state.decisions.records.iter())
                .find(|record| record.key == key);
            let replay = earlier.map(|record| record.replay(&command.key));

            // Without waiting, a row that is locked cannot be told from one that does not exist.
            let is_busy = !connection.wait_for_locks && !state.has_rows_of(command);
            responses.push(
                if is_busy
                    || command
                        .accounts(unit)
                        .any(|number| fenced.contains(&number))
                {
                    Err(Failure::contended())
                } else if let Some(denial) = denied.remove(&index) {
                    Err(Failure::Rejected(denial))
                } else if let Some(replay) = replay {
                    replay
                } else if used_keys.contains(&key) {
                    Err(Failure::Rejected(RequestKey::reused()))
                } else {
                    Ok(state.execute(command)?)
                },
            );
        }

        let writes = HoldWrites {
            ledger: Writes::new(&tx, state.decisions, &state.accounts, &mut writer)?,
            placed: state.placed,
            ended: state.ended,
        };
        Ok(BatchPlan {
            tx,
            responses,
            writes,
        })
    }

    fn statements(
        HoldWrites {
            ledger,
            placed,
            ended,
        }: &HoldWrites,
    ) -> Vec<BoundStatement<'_>> {
        let mut statements = ledger.statements();
        if !ended.holds.is_empty() {
            statements.push(BoundStatement::new(
                END,
                &[&ended.holds, &ended.states, &ended.captures],
            ));
        }

        let PlacedRows {
            holds,
            accounts,
            amounts,
            currencies,
            texts,
            keys,
            expiries,
        } = placed;

        if !holds.is_empty() {
            statements.push(BoundStatement::new(
                PLACE,
                &[holds, accounts, amounts, currencies, texts, keys, expiries],
            ));
        }

        statements
    }
}

/// The locked rows, as the commands so far have left them, and the pending writes.
struct BatchState<'a> {
    unit: &'a Unit,
    now: Timestamp,
    holds: HashMap<Uuid, Hold>,
    /// The number of open holds by account.
    open: HashMap<String, i64>,
    accounts: LockedAccounts,
    have_conditions: bool,
    decisions: Decisions,
    placed: PlacedRows,
    ended: EndedRows,
}

impl BatchState<'_> {
    fn has_rows_of(&self, command: &HoldCommand) -> bool {
        command
            .hold()
            .is_none_or(|hold| self.holds.contains_key(&hold))
            && command
                .accounts(self.unit)
                .all(|number| self.accounts.owner(number).is_some())
    }

    /// Executes a command whose key is unused, and records the outcome.
    fn execute(
        &mut self,
        HoldCommand {
            key,
            account,
            action,
        }: &HoldCommand,
    ) -> Result<Reply, Failure> {
        let result = match action {
            HoldAction::Place {
                amount,
                seconds,
                text,
            } => self.place(key, *account, *amount, *seconds, text),
            HoldAction::Capture {
                hold,
                to,
                amount,
                text,
            } => self
                .open_hold(*account, *hold)
                .and_then(|hold| self.capture(key, *account, &hold, *to, *amount, text)),
            HoldAction::Release { hold } => self
                .open_hold(*account, *hold)
                .and_then(|hold| self.release(*account, hold)),
        };

        let outcome = match result {
            Ok(response) => self.decisions.records.add(key, response),
            Err(Failure::Rejected(problem)) => self.decisions.records.reject(key, &problem)?,
            Err(failure) => return Err(failure),
        };
        Ok(Reply {
            outcome,
            replayed: false,
        })
    }

    fn place(
        &mut self,
        key: &RequestKey,
        number: AccountNumber,
        amount: Money,
        seconds: i32,
        text: &str,
    ) -> Result<StoredResponse, Failure> {
        let account = self.accounts.get(number).map_err(Failure::Rejected)?;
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
        self.change_held(number, amount.minor)?;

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
        let rows = &mut self.placed;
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
        key: &RequestKey,
        from: AccountNumber,
        hold: &Hold,
        to: AccountNumber,
        amount: Option<Money>,
        text: &str,
    ) -> Result<StoredResponse, Failure> {
        let held = hold.amount;
        let amount = amount.unwrap_or(hold.amount);
        if amount.currency == held.currency && amount.minor > held.minor {
            let detail = format!("{} minor units are held, not {}", held.minor, amount.minor);
            return Err(Failure::rejected(BankCode::AmountInvalid, detail));
        }

        let kind = InstructionKind::transfer(self.unit, from, to);
        let text = if text.is_empty() { &hold.text } else { text };
        let mut instruction = PostingInstruction::new(key.as_str(), kind, amount, text);
        if !self.unit.owns(to.slot()) {
            instruction.details = Some(Box::new(PaymentDetails {
                hold: Some(hold.hold),
                ..PaymentDetails::default()
            }));
        }

        self.change_held(from, -held.minor)?;
        match self.decisions.execute(
            &mut self.accounts,
            &instruction,
            Uuid::now_v7(),
            self.have_conditions,
        )? {
            Ok(receipt) => {
                self.end(hold.hold, HoldState::Captured, Some(receipt.posting));
                StoredResponse::json(receipt.status(), &receipt)
            }
            Err(problem) => self
                .change_held(from, held.minor)
                .and(Err(Failure::Rejected(problem))),
        }
    }

    fn release(&mut self, account: AccountNumber, hold: Hold) -> Result<StoredResponse, Failure> {
        self.change_held(account, -hold.amount.minor)?;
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

    fn change_held(&mut self, number: AccountNumber, minor: i64) -> Result<(), Failure> {
        let account = self.accounts.get(number).map_err(Failure::Rejected)?;
        let held = account
            .held_minor
            .checked_add(minor)
            .filter(|held| *held >= 0);
        account.held_minor =
            held.ok_or_else(|| Failure::internal("an account's held total is out of range"))?;

        Ok(())
    }

    fn end(&mut self, hold: Uuid, state: HoldState, capture: Option<Uuid>) {
        self.holds.entry(hold).and_modify(|hold| hold.state = state);
        self.ended.holds.push(hold);
        self.ended.states.push(state.as_str());
        self.ended.captures.push(capture);
    }
}
