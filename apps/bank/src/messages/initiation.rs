//! `pain.001`: a customer's file of transfers. Each of them is an order of its own; a wrong one stops no other.

use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use dujiang_bank_messages::common::Agent;
use dujiang_bank_messages::pain001::{self, Initiation, Instruction, Transfer};
use dujiang_bank_messages::status::{Original, Report};
use dujiang_bank_messages::{Faults, Terms};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Problem, Rejection, XmlWrite};
use jiff::civil::Date;
use sha2::{Digest, Sha256};

use super::file::Receive;
use super::{Xml, id_of, outcome, stamp, text_of};
use crate::access::{Access, Submission};
use crate::clearing::Payee;
use crate::engine::Order;
use crate::input::{self, Amount};
use crate::transfers::TransferRequest;
use crate::{Bank, bulk};

/// Largest file: some 5,000 transfers, which are done in a second.
const BYTES_MAX: usize = 4 << 20;
/// By these nothing is too early or too late.
const ANY_DAY: Terms = Terms { business_day: Date::MIN, days_ahead_max: i32::MAX };

/// Takes a file of transfers (`pain.001.001.09`) and carries out each of them; the answer is a `pain.002.001.10`.
///
/// The account of the path says which unit the file goes to: accounts that pay from it have to be of that unit. The same
/// file again has the same outcomes; another file under the same `MsgId` is refused. Transfers are done at once, so the
/// day asked for is today, or the open business day.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/pain.001", tag = "messages",
    request_body(content = String, content_type = "application/xml", description = "At most 4 MiB and 10,000 transfers"),
    params(
        ("account" = String, Path, description = "Account number of the payer, or of any account of the payers' unit"),
        ("Idempotency-Key" = String, Header, description = "Any: what counts are the file's own numbers"),
    ),
    responses(
        (status = 200, description = "What became of each transfer, also if all are refused", body = String, content_type = "application/xml"),
        (status = "4XX", description = "It was not read", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "None was done, or it is not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn initiate(
    State(bank): State<Arc<Bank>>,
    access: Access,
    Path(account): Path<String>,
    XmlWrite(bytes): XmlWrite<BYTES_MAX>,
) -> Result<(HeaderMap, Xml), Rejection> {
    let account = input::own_account(&access, &account)?;
    let bytes = bytes.to_vec();
    let (bytes, judged) = judge(&bank, &access, account, bytes).await?;
    let file = match judged {
        Ok(file) => file,
        Err(faults) => {
            let refusal = move || {
                let original = Original::peek(&bytes, pain001::NAME);
                Report::refusal(stamp(), original, &faults).write_to_customer()
            };
            return Ok((HeaderMap::new(), document(bank.desk.work(refusal).await?)?));
        }
    };
    let (written, answers) = bulk::submit_each(&access, orders(&bank, &access, &file)).await?;
    let report = move || {
        let mut answers = answers.into_iter();
        let missing = || Err(Failure::internal("a transfer has no answer").into_problem());
        let outcome = |_: &Instruction, _: &Transfer| match answers.next().unwrap_or_else(missing) {
            Ok(Submission::Decided(answer)) => outcome::of(Ok(answer)),
            Ok(Submission::Pending { order, .. }) => outcome::awaiting_approval(&order.at),
            Err(problem) => outcome::of(Err(problem)),
        };
        Report::to_customer(stamp(), &file, outcome).write_to_customer()
    };
    Ok((written, document(bank.desk.work(report).await?)?))
}

fn document(answer: Result<Vec<u8>, Faults>) -> Result<Xml, Rejection> {
    Ok(Xml(answer.map_err(|faults| Failure::internal(format!("our own answer: {faults}")))?))
}

type Judged = Result<Initiation, Faults>;

/// What is in order of a file. It is read twice: which days it may ask for, is known by its number.
async fn judge(
    bank: &Bank,
    access: &Access,
    account: AccountNumber,
    bytes: Vec<u8>,
) -> Result<(Vec<u8>, Judged), Failure> {
    let read = |bytes: Vec<u8>, terms| {
        bank.desk.work(move || {
            let read = pain001::read(&bytes, terms);
            (bytes, read)
        })
    };
    let (bytes, first) = read(bytes, ANY_DAY).await?;
    let message_id = match first {
        Ok(file) => file.message_id,
        Err(faults) => return Ok((bytes, Err(faults))),
    };
    let digest = Sha256::digest(&bytes);
    match access.annotate(&Receive { account, message_id: &message_id, digest: &digest }).await? {
        Ok(terms) => read(bytes, terms).await,
        Err(faults) => Ok((bytes, Err(faults))),
    }
}

/// The orders that the transfers of a file are, in its order.
fn orders(bank: &Bank, access: &Access, file: &Initiation) -> Vec<Result<Order, Problem>> {
    let mut orders = Vec::new();
    for instruction in &file.instructions {
        let payer = payer(access, instruction);
        for (place, transfer) in places(instruction).zip(&instruction.transfers) {
            orders.push(payer.clone().and_then(|payer| {
                let key = key(payer, &file.message_id, &instruction.id, place);
                order(bank, access, &key, payer, instruction, transfer)
            }));
        }
    }
    orders
}

/// Where the transfers that are in order stand among all of the instruction.
fn places(instruction: &Instruction) -> impl Iterator<Item = usize> {
    let refused: HashSet<usize> = instruction.refused.iter().map(|refused| refused.index).collect();
    (0..).filter(move |place| !refused.contains(place))
}

fn payer(access: &Access, instruction: &Instruction) -> Result<AccountNumber, Problem> {
    let payer = input::account(instruction.debtor_account.id.number())?;
    access.require(payer.slot()).map_err(|_| {
        let detail = format!("{payer} is at home in another unit: send its transfers in a file for it");
        Problem::new(Code::AccountElsewhere, detail)
    })?;
    Ok(payer)
}

/// The key of a transfer as an order: the same transfer of the same file has the same one. The space in it keeps it apart from
/// all keys that clients can send. It is scoped to the payer, not the caller: a file sent by two signatories is paid once.
fn key(payer: AccountNumber, message_id: &str, instruction: &str, place: usize) -> String {
    let id = id_of(&[&payer.to_string(), message_id, instruction, &place.to_string()]);
    format!("{} {}", pain001::NAME, id.simple())
}

/// The order a transfer is: to an account of this bank, or of another one.
fn order(
    bank: &Bank,
    access: &Access,
    key: &str,
    payer: AccountNumber,
    instruction: &Instruction,
    transfer: &Transfer,
) -> Result<Order, Problem> {
    if transfer.intermediary.is_some() {
        let detail = "this bank finds the way by itself: leave out IntrmyAgt1";
        return Err(Problem::new(Code::RequestInvalid, detail));
    }
    let currency = transfer.amount.currency.code().to_owned();
    let amount = Amount { minor: transfer.amount.minor.into(), currency };
    let text = text_of(&transfer.remittance);
    let account = transfer.creditor_account.id.number();
    let here = |agent: &&Agent| same_bank(agent, &instruction.debtor_agent);
    let Some(agent) = transfer.creditor_agent.as_ref().filter(|agent| !here(agent)) else {
        let request = TransferRequest { to: account.to_owned(), amount, text, value_day: None };
        return request.order(access.unit(), key, payer);
    };
    let member = agent.clearing.as_ref().map_or("", |clearing| &clearing.member);
    let name = transfer.creditor.name.as_deref().unwrap_or_default();
    let to = Payee::new(member, account, name, Some(&transfer.end_to_end_id))?;
    let what = bank.to_other_bank(payer, to)?;
    Ok(Order::new(key, what, amount.check()?, input::text(&text)?))
}

/// True if two name one bank, by the same kind of number.
fn same_bank(one: &Agent, other: &Agent) -> bool {
    let member = |agent: &Agent| agent.clearing.as_ref().map(|clearing| clearing.member.clone());
    match (member(one), member(other)) {
        (Some(one), Some(other)) => one == other,
        _ => one.bic.is_some() && one.bic == other.bic,
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::Slot;

    use super::*;

    #[test]
    fn a_transfer_has_a_key_of_its_own_that_no_client_can_send() {
        let payer = AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap();
        let one = key(payer, "m", "i", 1);
        assert_eq!(one, key(payer, "m", "i", 1));
        for other in [key(payer, "m", "i", 11), key(payer, "mi", "", 1), key(payer, "m", "i1", 1)] {
            assert_ne!(one, other);
        }
        assert!(dujiang_sdk::check_key(&one).is_err());
    }

    #[test]
    fn banks_are_told_apart_by_the_same_kind_of_number() {
        let bic = |bic: &str| Agent { bic: Some(bic.into()), ..Agent::default() };
        let (one, other) = (Agent::cnaps("402651000017"), Agent::cnaps("102651000015"));
        assert!(same_bank(&one, &one) && !same_bank(&one, &other));
        assert!(same_bank(&bic("PCBCCNBJ"), &bic("PCBCCNBJ")) && !same_bank(&bic("PCBCCNBJ"), &one));
        assert!(!same_bank(&Agent::default(), &Agent::default()), "nothing says that it is the same");
    }
}
