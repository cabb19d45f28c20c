//! Tests of batch decisions, including equivalence with a sequential model.

use std::collections::BTreeMap;

use dujiang_bank_domain::parties::state::Lifecycle;
use dujiang_bank_domain::rules::product::fee::{Fee, FeeAmount};
use dujiang_bank_domain::rules::product::limit::Limits;
use dujiang_bank_domain::{BankCode, Currency};
use dujiang_types::{Code, Slot};
use proptest::prelude::*;

use super::*;
use crate::common::input::BALANCE_MINOR_MAX;
use crate::engine::payee::Payee;
use crate::ledger::account::{LockedAccount, test_account as account};
use crate::ledger::conditions::Conditions;
use crate::ledger::usage::fee_posting_id;

fn number(serial: u64) -> AccountNumber {
    AccountNumber::new(Slot::new(0).unwrap(), serial).unwrap()
}

fn cny(minor: i64) -> Money {
    Money::new(minor, Currency::CNY)
}

fn transfer(key: &str, from: u64, to: u64, minor: i64) -> PostingInstruction {
    let kind = InstructionKind::Transfer {
        from: number(from),
        to: number(to),
        same_unit: true,
    };
    PostingInstruction::new(key, kind, cny(minor), "")
}

fn deposit(key: &str, to: u64, minor: i64) -> PostingInstruction {
    PostingInstruction::new(
        key,
        InstructionKind::Deposit { to: number(to) },
        cny(minor),
        "",
    )
}

fn run(
    accounts: Vec<LockedAccount>,
    known: &HashMap<&str, KeyUse<'_>>,
    instructions: &[PostingInstruction],
) -> Decisions {
    let instructions: Vec<&PostingInstruction> = instructions.iter().collect();
    let mut accounts: LockedAccounts = accounts.into_iter().collect();
    let mut id = 0;
    decide(
        &mut accounts,
        known,
        |_| false,
        &HashMap::new(),
        &instructions,
        || {
            id += 1;
            Uuid::from_u128(id)
        },
    )
    .unwrap()
}

/// The HTTP status or error code of each result.
fn codes(decisions: &Decisions) -> Vec<Result<u16, &str>> {
    let codes = decisions.responses.iter().map(|response| match response {
        Ok(response) => response
            .outcome
            .as_ref()
            .map(|response| response.status().as_u16())
            .map_err(|problem| problem.code.as_str()),
        Err(Failure::Rejected(problem) | Failure::NotExecuted { problem, .. }) => {
            Err(problem.code.as_str())
        }
        Err(failure) => panic!("{failure}"),
    });
    codes.collect()
}

#[test]
fn later_instructions_see_earlier_credits() {
    let accounts = vec![account(1, 10, 0), account(2, 0, 0), account(3, 0, 0)];
    let instructions = [
        transfer("early", 2, 3, 10),
        transfer("a", 1, 2, 10),
        transfer("b", 2, 3, 10),
        transfer("c", 3, 1, 4),
    ];
    let decisions = run(accounts, &HashMap::new(), &instructions);
    assert_eq!(
        codes(&decisions),
        [
            Err(BankCode::InsufficientFunds.as_str()),
            Ok(201),
            Ok(201),
            Ok(201)
        ]
    );

    let after: Vec<_> = decisions
        .postings
        .iter()
        .flat_map(|posting| posting.legs.iter().map(|leg| leg.balance_after))
        .collect();
    assert_eq!(after, [0, 10, 0, 10, 6, 4].map(Some));
    assert_eq!(
        decisions
            .records
            .iter()
            .map(|rejection| rejection.key)
            .collect::<Vec<_>>(),
        ["early"]
    );
}

#[test]
fn rejections_are_isolated() {
    let accounts = vec![
        account(1, 10, -5),
        account(2, BALANCE_MINOR_MAX, 0),
        LockedAccount {
            currency: "USD".parse().unwrap(),
            ..account(3, 0, 0)
        },
        LockedAccount {
            status: Lifecycle::Closed,
            ..account(4, 0, 0)
        },
    ];

    let instructions = [
        transfer("limit", 1, 3, 1),
        transfer("overflow", 1, 2, 1),
        transfer("missing", 1, 9, 1),
        transfer("no payer", 9, 1, 1),
        transfer("closed", 1, 4, 1),
        deposit("well", 1, 5),
        transfer("too much", 1, 2, 21),
    ];

    let decisions = run(accounts, &HashMap::new(), &instructions);
    assert_eq!(
        codes(&decisions),
        [
            Err(BankCode::CurrencyMismatch.as_str()),
            Err(BankCode::AmountInvalid.as_str()),
            Err(BankCode::AccountNotFound.as_str()),
            Err(BankCode::AccountNotFound.as_str()),
            Err(BankCode::AccountBlocked.as_str()),
            Ok(201),
            Err(BankCode::InsufficientFunds.as_str()),
        ]
    );
    assert_eq!(decisions.postings.len(), 1);
    assert_eq!(decisions.postings[0].legs[1].balance_after, Some(15));
}

#[test]
fn deduplicates_keys_within_batch() {
    let instructions = [
        transfer("k", 1, 2, 6),
        transfer("k", 1, 2, 6),
        transfer("k", 1, 2, 5),
        transfer("no", 1, 2, 5),
        transfer("no", 1, 2, 5),
    ];
    let decisions = run(
        vec![account(1, 10, 0), account(2, 0, 0)],
        &HashMap::new(),
        &instructions,
    );

    let rejected = Err(BankCode::InsufficientFunds.as_str());
    assert_eq!(
        codes(&decisions),
        [
            Ok(201),
            Ok(201),
            Err(Code::IdempotencyKeyReused.as_str()),
            rejected,
            rejected
        ]
    );

    let replayed = |at: usize| decisions.responses[at].as_ref().unwrap().replayed;
    assert_eq!([0, 1, 3, 4].map(replayed), [false, true, false, true]);
    assert_eq!(
        (decisions.postings.len(), decisions.records.iter().count()),
        (1, 1)
    );
}

#[test]
fn replays_used_keys() {
    let past = PriorPosting {
        posting: Uuid::from_u128(7),
        kind: PostingKind::TransferOut,
        account: number(1).to_string(),
        to_account: Some(number(2).to_string()),
        amount: cny(6),
        text: String::new(),
    };
    let mut rejections = IdempotencyRecords::default();
    let rejected = transfer("rejected", 1, 2, 1);
    rejections
        .reject(
            &rejected.key,
            &Problem::new(BankCode::InsufficientFunds, "then"),
        )
        .unwrap();

    let mut known: HashMap<&str, KeyUse<'_>> = rejections
        .iter()
        .map(|recorded| (recorded.key, KeyUse::Recorded(recorded)))
        .collect();
    known.insert("posted", KeyUse::Posted(past));

    let instructions = [
        transfer("posted", 1, 2, 6),
        transfer("posted", 1, 2, 7),
        deposit("posted", 1, 6),
        rejected,
        transfer("rejected", 1, 2, 2),
    ];
    let decisions = run(
        vec![account(1, 10, 0), account(2, 0, 0)],
        &known,
        &instructions,
    );

    let other = Err(Code::IdempotencyKeyReused.as_str());
    assert_eq!(
        codes(&decisions),
        [
            Ok(202),
            other,
            other,
            Err(BankCode::InsufficientFunds.as_str()),
            other
        ]
    );

    let first = decisions.responses[0].as_ref().unwrap();
    assert!(first.replayed && first.outcome.as_ref().unwrap().posting == Uuid::from_u128(7));
    assert!(decisions.postings.is_empty() && decisions.records.iter().count() == 0);
}

#[test]
fn busy_account_leaves_key_unused() {
    let mut accounts: LockedAccounts = [account(1, 10, 0), account(2, 0, 0)].into_iter().collect();
    let instructions = [
        transfer("k", 1, 3, 6),
        deposit("k2", 2, 1),
        transfer("k", 1, 2, 6),
    ];
    let instructions: Vec<&PostingInstruction> = instructions.iter().collect();
    let busy = |account| account == number(3);
    let decisions = decide(
        &mut accounts,
        &HashMap::new(),
        busy,
        &HashMap::new(),
        &instructions,
        || Uuid::from_u128(1),
    )
    .unwrap();

    assert_eq!(
        codes(&decisions),
        [Err(Code::Overloaded.as_str()), Ok(201), Ok(201)]
    );
    let refusal = format!("{:?}", decisions.responses[0].as_ref().err());
    assert!(
        refusal.contains("locked by another transaction"),
        "{refusal}"
    );
}

#[test]
fn cross_unit_transfer_is_in_transit() {
    let kind = InstructionKind::Transfer {
        from: number(1),
        to: number(2),
        same_unit: false,
    };
    let instructions = [PostingInstruction::new("k", kind, cny(4), "rent")];
    let decisions = run(vec![account(1, 10, 0)], &HashMap::new(), &instructions);
    assert_eq!(codes(&decisions), [Ok(202)]);

    let legs: Vec<_> = decisions.postings[0]
        .legs
        .iter()
        .map(|leg| (leg.account.as_str(), leg.amount.minor))
        .collect();
    assert_eq!(
        legs,
        [(number(1).to_string().as_str(), -4), (IN_TRANSIT, 4)]
    );
    assert!(!decisions.outbox.is_empty());
}

#[test]
fn interbank_payment_goes_to_clearing() {
    let to = Payee::new("102651000015", "6222", "Er Lang", None).unwrap();
    let pay = |minor| {
        PostingInstruction::new(
            "k",
            InstructionKind::Payment {
                from: number(1),
                to: to.clone(),
            },
            cny(minor),
            "rent",
        )
    };

    let decisions = run(
        vec![account(1, 10, 0)],
        &HashMap::new(),
        &[pay(4), pay(4), pay(5)],
    );
    assert_eq!(
        codes(&decisions),
        [Ok(202), Ok(202), Err(Code::IdempotencyKeyReused.as_str())]
    );

    let legs: Vec<_> = decisions.postings[0]
        .legs
        .iter()
        .map(|leg| (leg.account.as_str(), leg.amount.minor))
        .collect();
    assert_eq!(legs, [(number(1).to_string().as_str(), -4), (CLEARING, 4)]);
    assert!(
        decisions.postings.len() == 1
            && decisions.payments.queue().is_some()
            && decisions.outbox.is_empty()
    );
}

#[derive(Debug, Clone)]
struct Step {
    from: u64,
    to: u64,
    minor: i64,
    deposit: bool,
    /// If set, this step repeats the step that is this many positions earlier.
    again: Option<usize>,
}

/// Generates steps over few accounts, to produce hot accounts, chains and balances near their bounds.
fn step() -> impl Strategy<Value = Step> {
    let hot = || prop_oneof![2 => Just(1_u64), 3 => 1..7_u64];
    let minor = prop_oneof![8 => 1..60_i64, 1 => Just(BALANCE_MINOR_MAX)];
    (
        hot(),
        hot(),
        minor,
        any::<bool>(),
        proptest::option::weighted(0.15, 1..9_usize),
    )
        .prop_map(|(from, to, minor, deposit, again)| Step {
            from,
            to: if from == to { from % 6 + 1 } else { to },
            minor,
            deposit,
            again,
        })
}

proptest! {
    /// Any division into batches gives the results of sequential execution.
    #[test]
    fn batches_match_sequential_model(
        steps in proptest::collection::vec(step(), 1..80),
        size in 1..40_usize,
    ) {
        let mut balances: BTreeMap<u64, i128> = (1..6).map(|serial| (serial, 50)).collect();
        let mut instructions: Vec<PostingInstruction> = Vec::new();
        let mut expected: Vec<bool> = Vec::new();
        let mut same_as: Vec<usize> = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if let Some(back) = step.again.filter(|back| *back <= index) {
                let first = same_as[index - back];
                instructions.push(instructions[first].clone());
                expected.push(expected[first]);
                same_as.push(first);
                continue;
            }
            let key = index.to_string();
            // Account 6 does not exist; 5 may go down to -20.
            let room = |serial: u64, minor: i64| {
                let balance = balances.get(&serial)?;
                let after = balance + i128::from(minor);
                let lowest = if minor > 0 { i128::MIN } else if serial == 5 { -20 } else { 0 };
                (after >= lowest && (minor < 0 || after <= i128::from(BALANCE_MINOR_MAX))).then_some(after)
            };
            let changes = if step.deposit {
                instructions.push(deposit(&key, step.to, step.minor));
                room(step.to, step.minor).map(|after| vec![(step.to, after)])
            } else {
                instructions.push(transfer(&key, step.from, step.to, step.minor));
                room(step.from, -step.minor)
                    .zip(room(step.to, step.minor))
                    .map(|(from, to)| vec![(step.from, from), (step.to, to)])
            };
            expected.push(changes.is_some());
            same_as.push(index);
            balances.extend(changes.into_iter().flatten());
        }

        let mut ledger: BTreeMap<u64, LockedAccount> =
            (1..6).map(|serial| (serial, account(serial, 50, if serial == 5 { -20 } else { 0 }))).collect();
        let mut posted: BTreeMap<String, NewPosting> = BTreeMap::new();
        let mut rejected = IdempotencyRecords::default();
        let mut id = 0;
        for (first, batch) in instructions.chunks(size).enumerate() {
            let mut known: HashMap<&str, KeyUse<'_>> =
                rejected.iter().map(|recorded| (recorded.key, KeyUse::Recorded(recorded))).collect();
            known.extend(posted.iter().map(|(key, draft)| (key.as_str(), KeyUse::Posted(PriorPosting {
                posting: draft.posting,
                kind: draft.kind,
                account: draft.account.clone(),
                to_account: draft.to_account.clone(),
                amount: draft.amount,
                text: draft.text.clone(),
            }))));
            let mut accounts: LockedAccounts = ledger.values().cloned().collect();
            let refs: Vec<&PostingInstruction> = batch.iter().collect();
            let decisions = decide(&mut accounts, &known, |_| false, &HashMap::new(), &refs, || { id += 1; Uuid::from_u128(id) }).unwrap();
            for (offset, response) in decisions.responses.iter().enumerate() {
                let index = first * size + offset;
                let response = response.as_ref().unwrap();
                prop_assert_eq!(response.outcome.is_ok(), expected[index], "step {}: {:?}", index, response);
                prop_assert_eq!(response.replayed, same_as[index] != index, "step {}", index);
            }
            for draft in decisions.postings {
                prop_assert_eq!(draft.legs.iter().map(|leg| leg.amount.minor).sum::<i64>(), 0);
                for leg in draft.legs.iter().filter(|leg| leg.account != CASH) {
                    let (_, book) = ledger.iter_mut().find(|(_, a)| a.number.to_string() == leg.account).unwrap();
                    book.balance_minor += leg.amount.minor;
                    prop_assert_eq!(leg.balance_after, Some(book.balance_minor));
                }
                let key = draft.key.clone().unwrap();
                prop_assert!(posted.insert(key, draft).is_none());
            }
            let keys: Vec<String> = decisions.records.iter().map(|rejection| rejection.key.to_owned()).collect();
            for key in keys {
                let instruction = batch.iter().find(|instruction| instruction.key.as_str() == key).unwrap();
                rejected.reject(&instruction.key, &Problem::new(BankCode::InsufficientFunds, "")).unwrap();
            }
        }
        for (serial, book) in &ledger {
            prop_assert_eq!(i128::from(book.balance_minor), balances[serial]);
        }
    }
}

/// One free transfer a month, then 1 % (at least 2). Limits: 100 a day, 60 per transaction, minimum balance
/// 5.
fn with_conditions(serial: u64, balance_minor: i64) -> LockedAccount {
    let fee = Fee {
        event: FeeEvent::Transfer,
        amount: FeeAmount::Share {
            rate: "1%".parse().unwrap(),
            min_minor: 2,
            max_minor: None,
        },
        free_per_month: 1,
    };

    let limits = Limits {
        balance_min_minor: Some(5),
        balance_max_minor: Some(500),
        transaction_max_minor: Some(60),
        day_max_minor: Some(100),
    };
    let conditions = Conditions {
        limits,
        fees: vec![fee],
        ..Conditions::default()
    };

    LockedAccount {
        conditions: Some(Box::new(conditions)),
        ..account(serial, balance_minor, 0)
    }
}

#[test]
fn applies_limits_and_fees_per_instruction() {
    use PostingKind::{Deposit, Fee, Transfer};
    let accounts = vec![with_conditions(1, 165), account(2, 400, 0)];
    let instructions = [
        transfer("free", 1, 2, 50),
        transfer("too large", 1, 2, 61),
        transfer("costs", 1, 2, 40),
        transfer("too much today", 1, 2, 11),
        transfer("the last", 1, 2, 10),
        deposit("in", 1, 1),
        transfer("too much there", 2, 1, 490),
    ];

    let decisions = run(accounts, &HashMap::new(), &instructions);
    let limit = Err(BankCode::LimitExceeded.as_str());
    let created = Ok(201);
    assert_eq!(
        codes(&decisions),
        [created, limit, created, limit, created, created, limit]
    );

    let posted: Vec<_> = decisions
        .postings
        .iter()
        .map(|draft| (draft.kind, draft.amount.minor))
        .collect();
    assert_eq!(
        posted,
        [
            (Transfer, 50),
            (Transfer, 40),
            (Fee, 2),
            (Transfer, 10),
            (Fee, 2),
            (Deposit, 1)
        ]
    );
    assert!(
        decisions.postings[2]
            .text
            .contains("number 2 this month, 1 are free"),
        "{}",
        decisions.postings[2].text
    );
    assert!(
        decisions.postings[2]
            .text
            .contains(&decisions.postings[1].posting.to_string())
    );
    assert_eq!(
        decisions.postings.last().unwrap().legs[1].balance_after,
        Some(62)
    );
}

#[test]
fn counts_interbank_payment_fees_separately() {
    use PostingKind::{Fee as FeeTaken, PaymentOut, Transfer};
    let mut payer = with_conditions(1, 100);
    let fees = &mut payer.conditions.as_mut().unwrap().fees;
    fees.push(Fee {
        event: FeeEvent::TransferOut,
        amount: FeeAmount::Flat { minor: 3 },
        free_per_month: 1,
    });

    let to = Payee::new("102651000015", "6222", "Er Lang", None).unwrap();
    let pay = |key| {
        PostingInstruction::new(
            key,
            InstructionKind::Payment {
                from: number(1),
                to: to.clone(),
            },
            cny(10),
            "",
        )
    };

    let same_unit = |key| transfer(key, 1, 2, 10);
    let instructions = [
        pay("free"),
        pay("costs"),
        same_unit("free, too"),
        same_unit("costs, too"),
    ];
    let decisions = run(
        vec![payer, account(2, 0, 0)],
        &HashMap::new(),
        &instructions,
    );

    assert_eq!(codes(&decisions), [Ok(202), Ok(202), Ok(201), Ok(201)]);
    let posted: Vec<_> = decisions
        .postings
        .iter()
        .map(|draft| (draft.kind, draft.amount.minor))
        .collect();
    let left = (PaymentOut, 10);
    let moved = (Transfer, 10);
    assert_eq!(
        posted,
        [left, left, (FeeTaken, 3), moved, moved, (FeeTaken, 2)]
    );

    // A return finds the fee by this ID.
    assert_eq!(
        decisions.postings[2].posting,
        fee_posting_id(decisions.postings[1].posting)
    );
}

#[test]
fn unaffordable_fee_rejects_instruction() {
    let accounts = vec![with_conditions(1, 60), account(2, 0, 0)];
    let instructions = [
        transfer("free", 1, 2, 20),
        transfer("below the smallest balance", 1, 2, 36),
        transfer("without the fee it would do", 1, 2, 35),
        transfer("with the fee", 1, 2, 33),
    ];
    let mut accounts_after = Vec::new();
    let decisions = run(accounts, &HashMap::new(), &instructions);
    accounts_after.extend(
        decisions
            .postings
            .iter()
            .flat_map(|draft| draft.legs.iter().map(|leg| leg.balance_after)),
    );
    assert_eq!(
        codes(&decisions),
        [
            Ok(201),
            Err(BankCode::InsufficientFunds.as_str()),
            Err(BankCode::InsufficientFunds.as_str()),
            Ok(201)
        ]
    );
    assert_eq!(
        accounts_after,
        [Some(40), Some(20), Some(7), Some(53), Some(5), None]
    );
}

#[test]
fn holds_count_against_limits() {
    let holding = |balance| LockedAccount {
        held_minor: 40,
        ..with_conditions(1, balance)
    };
    let pay = |minors: [i64; 2]| minors.map(|minor| transfer(&minor.to_string(), 1, 2, minor));
    let of_day = run(
        vec![holding(300), account(2, 0, 0)],
        &HashMap::new(),
        &pay([60, 1]),
    );
    assert_eq!(
        codes(&of_day),
        [Ok(201), Err(BankCode::LimitExceeded.as_str())],
        "100 a day"
    );

    let smallest = run(
        vec![holding(60), account(2, 0, 0)],
        &HashMap::new(),
        &pay([16, 15]),
    );
    assert_eq!(
        codes(&smallest),
        [Err(BankCode::InsufficientFunds.as_str()), Ok(201)],
        "never less than 5"
    );
}

#[test]
fn denial_leaves_key_unused() {
    let mut accounts: LockedAccounts = [account(1, 10, 0)].into_iter().collect();
    let withdrawal = |key| {
        PostingInstruction::new(
            key,
            InstructionKind::Withdrawal { from: number(1) },
            cny(15),
            "",
        )
    };

    let instructions = [
        deposit("in", 1, 5),
        withdrawal("out"),
        deposit("in", 1, 5),
        withdrawal("out"),
        withdrawal("too much"),
    ];
    let denied = HashMap::from([0, 1].map(|index| (index, Problem::new(Code::Forbidden, ""))));
    let decisions = decide(
        &mut accounts,
        &HashMap::new(),
        |_| false,
        &denied,
        &instructions.each_ref(),
        Uuid::now_v7,
    )
    .unwrap();

    let forbidden = Err(Code::Forbidden.as_str());
    assert_eq!(
        codes(&decisions),
        [
            forbidden,
            forbidden,
            Ok(201),
            Ok(201),
            Err(BankCode::InsufficientFunds.as_str())
        ]
    );

    let legs: Vec<_> = decisions.postings[1]
        .legs
        .iter()
        .map(|leg| (leg.account.clone(), leg.amount.minor))
        .collect();
    assert_eq!(legs, [(number(1).to_string(), -15), (CASH.to_owned(), 15)]);
}
