//! Batches against a model that does one order after the other.

use std::collections::BTreeMap;

use dujiang_bank_parties::state::Life;
use dujiang_bank_rules::product::fee::{Amount, Fee};
use dujiang_bank_rules::product::limit::Limits;
use dujiang_types::{Code, Currency, Slot};
use proptest::prelude::*;

use super::*;
use crate::clearing::Payee;
use crate::input::BALANCE_MINOR_MAX;
use crate::ledger::account_for_tests as account;
use crate::ledger::{Account, Conditions, fee_of};

fn number(serial: u64) -> AccountNumber {
    AccountNumber::new(Slot::new(0).unwrap(), serial).unwrap()
}

fn cny(minor: i64) -> Money {
    Money::new(minor, Currency::CNY)
}

fn transfer(key: &str, from: u64, to: u64, minor: i64) -> Order {
    let what = What::Transfer { from: number(from), to: number(to), within: true };
    Order::new(key, what, cny(minor), "")
}

fn deposit(key: &str, to: u64, minor: i64) -> Order {
    Order::new(key, What::Deposit { to: number(to) }, cny(minor), "")
}

fn run(accounts: Vec<Account>, known: &HashMap<&str, Known<'_>>, orders: &[Order]) -> Decisions {
    let orders: Vec<&Order> = orders.iter().collect();
    let mut accounts: Accounts = accounts.into_iter().collect();
    let mut id = 0;
    decide(
        &mut accounts,
        known,
        |_| false,
        &HashMap::new(),
        &orders,
        || {
            id += 1;
            Uuid::from_u128(id)
        },
    )
    .unwrap()
}

/// Status codes of the answers; 201 and 202 for what is done.
fn codes(decisions: &Decisions) -> Vec<Result<u16, Code>> {
    let code = |answer: &Result<Answer, Failure>| match answer {
        Ok(answer) => answer.outcome.as_ref().map(|r| r.status().as_u16()).map_err(|problem| problem.code),
        Err(Failure::Refused(problem) | Failure::NotDone { problem, .. }) => Err(problem.code),
        Err(failure) => panic!("{failure}"),
    };
    decisions.answers.iter().map(code).collect()
}

#[test]
fn a_chain_passes_on_what_it_has_just_got() {
    let accounts = vec![account(1, 10, 0), account(2, 0, 0), account(3, 0, 0)];
    let orders = [
        transfer("early", 2, 3, 10),
        transfer("a", 1, 2, 10),
        transfer("b", 2, 3, 10),
        transfer("c", 3, 1, 4),
    ];
    let done = run(accounts, &HashMap::new(), &orders);
    assert_eq!(codes(&done), [Err(Code::InsufficientFunds), Ok(201), Ok(201), Ok(201)]);
    let after: Vec<_> = done.drafts.iter().flat_map(|d| d.legs.iter().map(|leg| leg.balance_after)).collect();
    assert_eq!(after, [0, 10, 0, 10, 6, 4].map(Some));
    assert_eq!(done.refusals.iter().map(|refusal| refusal.key).collect::<Vec<_>>(), ["early"]);
}

#[test]
fn what_is_wrong_with_one_is_no_harm_to_its_neighbours() {
    let accounts = vec![
        account(1, 10, -5),
        account(2, BALANCE_MINOR_MAX, 0),
        Account { currency: "USD".parse().unwrap(), ..account(3, 0, 0) },
        Account { life: Life::Closed, ..account(4, 0, 0) },
    ];
    let orders = [
        transfer("limit", 1, 3, 1),
        transfer("overflow", 1, 2, 1),
        transfer("missing", 1, 9, 1),
        transfer("nobody", 9, 1, 1),
        transfer("closed", 1, 4, 1),
        deposit("well", 1, 5),
        transfer("too much", 1, 2, 21),
    ];
    let done = run(accounts, &HashMap::new(), &orders);
    assert_eq!(
        codes(&done),
        [
            Err(Code::CurrencyMismatch),
            Err(Code::AmountInvalid),
            Err(Code::AccountNotFound),
            Err(Code::AccountNotFound),
            Err(Code::AccountBlocked),
            Ok(201),
            Err(Code::InsufficientFunds),
        ]
    );
    assert_eq!(done.drafts.len(), 1);
    assert_eq!(done.drafts[0].legs[1].balance_after, Some(15));
}

#[test]
fn a_key_has_one_outcome_in_a_batch_as_well() {
    let orders = [
        transfer("k", 1, 2, 6),
        transfer("k", 1, 2, 6),
        transfer("k", 1, 2, 5),
        transfer("no", 1, 2, 5),
        transfer("no", 1, 2, 5),
    ];
    let done = run(vec![account(1, 10, 0), account(2, 0, 0)], &HashMap::new(), &orders);
    let refused = Err(Code::InsufficientFunds);
    assert_eq!(codes(&done), [Ok(201), Ok(201), Err(Code::IdempotencyKeyReused), refused, refused]);
    let replayed = |at: usize| done.answers[at].as_ref().unwrap().replayed;
    assert_eq!([0, 1, 3, 4].map(replayed), [false, true, false, true]);
    assert_eq!((done.drafts.len(), done.refusals.iter().count()), (1, 1));
}

#[test]
fn a_key_used_before_has_the_outcome_it_had() {
    let past = Past {
        posting: Uuid::from_u128(7),
        kind: PostingKind::TransferOut,
        account: number(1).to_string(),
        to_account: Some(number(2).to_string()),
        amount: cny(6),
        text: String::new(),
    };
    let mut refusals = Outcomes::default();
    let refused = transfer("refused", 1, 2, 1);
    refusals.refuse(&refused.key, &Problem::new(Code::InsufficientFunds, "then")).unwrap();
    let mut known: HashMap<&str, Known<'_>> =
        refusals.iter().map(|recorded| (recorded.key, Known::Recorded(recorded))).collect();
    known.insert("posted", Known::Posted(past));
    let orders = [
        transfer("posted", 1, 2, 6),
        transfer("posted", 1, 2, 7),
        deposit("posted", 1, 6),
        refused,
        transfer("refused", 1, 2, 2),
    ];
    let done = run(vec![account(1, 10, 0), account(2, 0, 0)], &known, &orders);
    let other = Err(Code::IdempotencyKeyReused);
    assert_eq!(codes(&done), [Ok(202), other, other, Err(Code::InsufficientFunds), other]);
    let first = done.answers[0].as_ref().unwrap();
    assert!(first.replayed && first.outcome.as_ref().unwrap().posting == Uuid::from_u128(7));
    assert!(done.drafts.is_empty() && done.refusals.iter().count() == 0);
}

#[test]
fn who_needs_a_busy_account_has_to_come_again_and_keeps_the_key() {
    let mut accounts: Accounts = [account(1, 10, 0), account(2, 0, 0)].into_iter().collect();
    let orders = [transfer("k", 1, 3, 6), deposit("k2", 2, 1), transfer("k", 1, 2, 6)];
    let orders: Vec<&Order> = orders.iter().collect();
    let busy = |account| account == number(3);
    let done = decide(&mut accounts, &HashMap::new(), busy, &HashMap::new(), &orders, || Uuid::from_u128(1))
        .unwrap();
    assert_eq!(codes(&done), [Err(Code::Overloaded), Ok(201), Ok(201)]);
}

#[test]
fn what_goes_to_another_unit_is_on_its_way() {
    let what = What::Transfer { from: number(1), to: number(2), within: false };
    let orders = [Order::new("k", what, cny(4), "rent")];
    let done = run(vec![account(1, 10, 0)], &HashMap::new(), &orders);
    assert_eq!(codes(&done), [Ok(202)]);
    let legs: Vec<_> =
        done.drafts[0].legs.iter().map(|leg| (leg.account.as_str(), leg.amount.minor)).collect();
    assert_eq!(legs, [(number(1).to_string().as_str(), -4), (IN_TRANSIT, 4)]);
    assert!(done.outbox.send().is_some());
}

#[test]
fn what_goes_to_another_bank_is_not_known_to_have_arrived() {
    let to = Payee::new("102651000015", "6222", "Er Lang", None).unwrap();
    let pay = |minor| Order::new("k", What::Payment { from: number(1), to: to.clone() }, cny(minor), "rent");
    let done = run(vec![account(1, 10, 0)], &HashMap::new(), &[pay(4), pay(4), pay(5)]);
    assert_eq!(codes(&done), [Ok(202), Ok(202), Err(Code::IdempotencyKeyReused)]);
    let legs: Vec<_> =
        done.drafts[0].legs.iter().map(|leg| (leg.account.as_str(), leg.amount.minor)).collect();
    assert_eq!(legs, [(number(1).to_string().as_str(), -4), (CLEARING, 4)]);
    assert!(done.drafts.len() == 1 && done.payments.queue().is_some() && done.outbox.send().is_none());
}

#[derive(Debug, Clone)]
struct Step {
    from: u64,
    to: u64,
    minor: i64,
    deposit: bool,
    /// Repeats the step this many before it.
    again: Option<usize>,
}

/// Few accounts, one of them in every other step: hot ones, chains, and balances near their bounds.
fn step() -> impl Strategy<Value = Step> {
    let hot = || prop_oneof![2 => Just(1_u64), 3 => 1..7_u64];
    let minor = prop_oneof![8 => 1..60_i64, 1 => Just(BALANCE_MINOR_MAX)];
    (hot(), hot(), minor, any::<bool>(), proptest::option::weighted(0.15, 1..9_usize)).prop_map(
        |(from, to, minor, deposit, again)| Step {
            from,
            to: if from == to { from % 6 + 1 } else { to },
            minor,
            deposit,
            again,
        },
    )
}

proptest! {
    /// However steps are cut into batches, everybody gets what one after the other would have given.
    #[test]
    fn batches_come_to_what_single_orders_come_to(
        steps in proptest::collection::vec(step(), 1..80),
        size in 1..40_usize,
    ) {
        let mut balances: BTreeMap<u64, i128> = (1..6).map(|serial| (serial, 50)).collect();
        let mut orders: Vec<Order> = Vec::new();
        let mut expected: Vec<bool> = Vec::new();
        let mut same_as: Vec<usize> = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if let Some(back) = step.again.filter(|back| *back <= index) {
                let first = same_as[index - back];
                orders.push(orders[first].clone());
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
                orders.push(deposit(&key, step.to, step.minor));
                room(step.to, step.minor).map(|after| vec![(step.to, after)])
            } else {
                orders.push(transfer(&key, step.from, step.to, step.minor));
                room(step.from, -step.minor)
                    .zip(room(step.to, step.minor))
                    .map(|(from, to)| vec![(step.from, from), (step.to, to)])
            };
            expected.push(changes.is_some());
            same_as.push(index);
            balances.extend(changes.into_iter().flatten());
        }

        let mut books: BTreeMap<u64, Account> =
            (1..6).map(|serial| (serial, account(serial, 50, if serial == 5 { -20 } else { 0 }))).collect();
        let mut posted: BTreeMap<String, Draft> = BTreeMap::new();
        let mut refused = Outcomes::default();
        let mut id = 0;
        for (first, batch) in orders.chunks(size).enumerate() {
            let mut known: HashMap<&str, Known<'_>> =
                refused.iter().map(|recorded| (recorded.key, Known::Recorded(recorded))).collect();
            known.extend(posted.iter().map(|(key, draft)| (key.as_str(), Known::Posted(Past {
                posting: draft.posting,
                kind: draft.kind,
                account: draft.account.clone(),
                to_account: draft.to_account.clone(),
                amount: draft.amount,
                text: draft.text.clone(),
            }))));
            let mut accounts: Accounts = books.values().cloned().collect();
            let refs: Vec<&Order> = batch.iter().collect();
            let done = decide(&mut accounts, &known, |_| false, &HashMap::new(), &refs, || { id += 1; Uuid::from_u128(id) }).unwrap();
            for (offset, answer) in done.answers.iter().enumerate() {
                let index = first * size + offset;
                let answer = answer.as_ref().unwrap();
                prop_assert_eq!(answer.outcome.is_ok(), expected[index], "step {}: {:?}", index, answer);
                prop_assert_eq!(answer.replayed, same_as[index] != index, "step {}", index);
            }
            for draft in done.drafts {
                prop_assert_eq!(draft.legs.iter().map(|leg| leg.amount.minor).sum::<i64>(), 0);
                for leg in draft.legs.iter().filter(|leg| leg.account != CASH) {
                    let (_, book) = books.iter_mut().find(|(_, a)| a.number.to_string() == leg.account).unwrap();
                    book.balance_minor += leg.amount.minor;
                    prop_assert_eq!(leg.balance_after, Some(book.balance_minor));
                }
                let key = draft.key.clone().unwrap();
                prop_assert!(posted.insert(key, draft).is_none());
            }
            let keys: Vec<String> = done.refusals.iter().map(|refusal| refusal.key.to_owned()).collect();
            for key in keys {
                let order = batch.iter().find(|order| order.key.as_str() == key).unwrap();
                refused.refuse(&order.key, &Problem::new(Code::InsufficientFunds, "")).unwrap();
            }
        }
        for (serial, book) in &books {
            prop_assert_eq!(i128::from(book.balance_minor), balances[serial]);
        }
    }
}

/// One transfer a month is free, the others cost 1 % and at least 2; 100 a day, 60 at a time, never less than 5 on it.
fn with_conditions(serial: u64, balance_minor: i64) -> Account {
    let fee = Fee {
        event: Event::Transfer,
        amount: Amount::Share { rate: "1%".parse().unwrap(), min_minor: 2, max_minor: None },
        free_per_month: 1,
    };
    let limits = Limits {
        balance_min_minor: Some(5),
        balance_max_minor: Some(500),
        transaction_max_minor: Some(60),
        day_max_minor: Some(100),
    };
    let conditions = Conditions { limits, fees: vec![fee], ..Conditions::default() };
    Account { conditions: Some(Box::new(conditions)), ..account(serial, balance_minor, 0) }
}

#[test]
fn limits_and_fees_are_looked_at_order_by_order() {
    use PostingKind::{Deposit, Fee, Transfer};
    let accounts = vec![with_conditions(1, 165), account(2, 400, 0)];
    let orders = [
        transfer("free", 1, 2, 50),
        transfer("too large", 1, 2, 61),
        transfer("costs", 1, 2, 40),
        transfer("too much today", 1, 2, 11),
        transfer("the last", 1, 2, 10),
        deposit("in", 1, 1),
        transfer("too much there", 2, 1, 490),
    ];
    let done = run(accounts, &HashMap::new(), &orders);
    let (limit, done_well) = (Err(Code::LimitExceeded), Ok(201));
    assert_eq!(codes(&done), [done_well, limit, done_well, limit, done_well, done_well, limit]);
    let posted: Vec<_> = done.drafts.iter().map(|draft| (draft.kind, draft.amount.minor)).collect();
    assert_eq!(posted, [(Transfer, 50), (Transfer, 40), (Fee, 2), (Transfer, 10), (Fee, 2), (Deposit, 1)]);
    assert!(done.drafts[2].text.contains("number 2 this month, 1 are free"), "{}", done.drafts[2].text);
    assert!(done.drafts[2].text.contains(&done.drafts[1].posting.to_string()));
    assert_eq!(done.drafts.last().unwrap().legs[1].balance_after, Some(62));
}

#[test]
fn payments_to_other_banks_have_a_fee_of_their_own_and_are_counted_by_themselves() {
    use PostingKind::{Fee as FeeTaken, PaymentOut, Transfer};
    let mut payer = with_conditions(1, 100);
    let fees = &mut payer.conditions.as_mut().unwrap().fees;
    fees.push(Fee { event: Event::TransferOut, amount: Amount::Flat { minor: 3 }, free_per_month: 1 });
    let to = Payee::new("102651000015", "6222", "Er Lang", None).unwrap();
    let pay = |key| Order::new(key, What::Payment { from: number(1), to: to.clone() }, cny(10), "");
    let within = |key| transfer(key, 1, 2, 10);
    let orders = [pay("free"), pay("costs"), within("free, too"), within("costs, too")];
    let done = run(vec![payer, account(2, 0, 0)], &HashMap::new(), &orders);
    assert_eq!(codes(&done), [Ok(202), Ok(202), Ok(201), Ok(201)]);
    let posted: Vec<_> = done.drafts.iter().map(|draft| (draft.kind, draft.amount.minor)).collect();
    let (left, moved) = ((PaymentOut, 10), (Transfer, 10));
    assert_eq!(posted, [left, left, (FeeTaken, 3), moved, moved, (FeeTaken, 2)]);
    // By that it is found when the payment comes back.
    assert_eq!(done.drafts[2].posting, fee_of(done.drafts[1].posting));
}

#[test]
fn who_cannot_pay_the_fee_is_refused_the_order_and_keeps_what_he_had() {
    let accounts = vec![with_conditions(1, 60), account(2, 0, 0)];
    let orders = [
        transfer("free", 1, 2, 20),
        transfer("below the smallest balance", 1, 2, 36),
        transfer("without the fee it would do", 1, 2, 35),
        transfer("with the fee", 1, 2, 33),
    ];
    let mut accounts_after = Vec::new();
    let done = run(accounts, &HashMap::new(), &orders);
    accounts_after
        .extend(done.drafts.iter().flat_map(|draft| draft.legs.iter().map(|leg| leg.balance_after)));
    assert_eq!(codes(&done), [Ok(201), Err(Code::InsufficientFunds), Err(Code::InsufficientFunds), Ok(201)]);
    assert_eq!(accounts_after, [Some(40), Some(20), Some(7), Some(53), Some(5), None]);
}

#[test]
fn what_is_held_is_as_good_as_gone_to_what_goes_out_besides_it() {
    let holding = |balance| Account { held_minor: 40, ..with_conditions(1, balance) };
    let pay = |minors: [i64; 2]| minors.map(|minor| transfer(&minor.to_string(), 1, 2, minor));
    let of_day = run(vec![holding(300), account(2, 0, 0)], &HashMap::new(), &pay([60, 1]));
    assert_eq!(codes(&of_day), [Ok(201), Err(Code::LimitExceeded)], "100 a day");
    let smallest = run(vec![holding(60), account(2, 0, 0)], &HashMap::new(), &pay([16, 15]));
    assert_eq!(codes(&smallest), [Err(Code::InsufficientFunds), Ok(201)], "never less than 5");
}

#[test]
fn a_denied_order_moves_nothing_and_leaves_its_key_unused() {
    let mut accounts: Accounts = [account(1, 10, 0)].into_iter().collect();
    let withdrawal = |key| Order::new(key, What::Withdrawal { from: number(1) }, cny(15), "");
    let orders = [
        deposit("in", 1, 5),
        withdrawal("out"),
        deposit("in", 1, 5),
        withdrawal("out"),
        withdrawal("too much"),
    ];
    let denied = HashMap::from([0, 1].map(|index| (index, Problem::new(Code::Forbidden, ""))));
    let done =
        decide(&mut accounts, &HashMap::new(), |_| false, &denied, &orders.each_ref(), Uuid::now_v7).unwrap();
    let forbidden = Err(Code::Forbidden);
    assert_eq!(codes(&done), [forbidden, forbidden, Ok(201), Ok(201), Err(Code::InsufficientFunds)]);
    let legs: Vec<_> =
        done.drafts[1].legs.iter().map(|leg| (leg.account.clone(), leg.amount.minor)).collect();
    assert_eq!(legs, [(number(1).to_string(), -15), (CASH.to_owned(), 15)]);
}
