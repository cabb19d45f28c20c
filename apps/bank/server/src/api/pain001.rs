//! `pain.001` endpoint: executes each transfer of a customer's payment file independently.

use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use dujiang_bank_domain::messages::common::Agent;
use dujiang_bank_domain::messages::pain001::{self, Initiation, Instruction, Transfer};
use dujiang_bank_domain::messages::status::{OriginalMessage, Report};
use dujiang_bank_domain::messages::{DateWindow, MessageErrors};
use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::{Code, Failure, Problem, Rejection, XmlWrite};
use jiff::civil::Date;
use sha2::{Digest, Sha256};

use super::access::{Access, Submission};
use super::bulk_transfers::submit_each;
use super::payments::TransferRequest;
use super::state::ApiState;
use super::xml::Xml;
use crate::clearing::iso20022::{deterministic_id, message_header, narrative};
use crate::common::input::{self, Amount};
use crate::engine::instruction::PostingInstruction;
use crate::engine::payee::Payee;
use crate::operations::payments::files::RegisterFile;
use crate::operations::payments::status::{awaiting_approval, payment_status};

/// File size limit: about 5,000 transfers, or one second of work.
const BYTES_MAX: usize = 4 << 20;
/// Accepts every execution date.
const ANY_DAY: DateWindow = DateWindow { business_day: Date::MIN, days_ahead_max: i32::MAX };

/// Executes a payment file (`pain.001.001.09`) and returns a `pain.002.001.10`.
///
/// All debtor accounts must be in the same unit as the account in the path. Resending a file returns the same
/// outcomes; a different file with the same `MsgId` is rejected. Execution is immediate, so the requested
/// date must be today or the open business day.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/pain.001", tag = "messages",
    request_body(content = String, content_type = "application/xml", description = "At most 4 MiB and 10,000 transfers"),
    params(
        ("account" = String, Path, description = "Account number of the payer, or of any account of the payers' unit"),
        ("Idempotency-Key" = String, Header, description = "Not recorded; transfers are deduplicated by MsgId and position"),
    ),
    responses(
        (status = 200, description = "The status report, even if all transfers were rejected", body = String, content_type = "application/xml"),
    ),
)]
pub(super) async fn initiate(
    State(state): State<Arc<ApiState>>,
    access: Access,
    Path(account): Path<String>,
    XmlWrite(bytes): XmlWrite<BYTES_MAX>,
) -> Result<(HeaderMap, Xml), Rejection> {
    let account = input::routed_account(&access, &account)?;
    let bytes = bytes.to_vec();
    let (bytes, parsed) = parse_file(&state, &access, account, bytes).await?;
    let file = match parsed {
        Ok(file) => file,
        Err(faults) => {
            let rejection = move || {
                let original = OriginalMessage::peek(&bytes, pain001::NAME);
                Report::rejection(message_header(), original, &faults).write_pain002()
            };
            return Ok((HeaderMap::new(), document(state.xml.run(rejection).await?)?));
        }
    };
    let (written, responses) = submit_each(&access, to_instructions(&state, &access, &file)).await?;
    let report = move || {
        let mut responses = responses.into_iter();
        let missing = || Err(Failure::internal("a transfer has no result").into_problem());
        let outcome = |_: &Instruction, _: &Transfer| match responses.next().unwrap_or_else(missing) {
            Ok(Submission::Decided(response)) => payment_status(Ok(response)),
            Ok(Submission::Pending { order, .. }) => awaiting_approval(&order.location),
            Err(problem) => payment_status(Err(problem)),
        };
        Report::to_customer(message_header(), &file, outcome).write_pain002()
    };
    Ok((written, document(state.xml.run(report).await?)?))
}

fn document(response: Result<Vec<u8>, MessageErrors>) -> Result<Xml, Rejection> {
    Ok(
        Xml(response
            .map_err(|faults| Failure::internal(format!("cannot write the status report: {faults}")))?),
    )
}

type ParsedFile = Result<Initiation, MessageErrors>;

/// Parses the file twice: first for its `MsgId`, which determines the valid execution dates, then against
/// those dates.
async fn parse_file(
    state: &ApiState,
    access: &Access,
    account: AccountNumber,
    bytes: Vec<u8>,
) -> Result<(Vec<u8>, ParsedFile), Failure> {
    let read = |bytes: Vec<u8>, terms| {
        state.xml.run(move || {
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
    match access.annotate(&RegisterFile { account, message_id: &message_id, digest: &digest }).await? {
        Ok(terms) => read(bytes, terms).await,
        Err(faults) => Ok((bytes, Err(faults))),
    }
}

/// Converts the file's transfers to posting instructions, in order.
fn to_instructions(
    state: &ApiState,
    access: &Access,
    file: &Initiation,
) -> Vec<Result<PostingInstruction, Problem>> {
    let mut orders = Vec::new();
    for instruction in &file.instructions {
        let payer = payer(access, instruction);
        for (position, transfer) in positions(instruction).zip(&instruction.transfers) {
            orders.push(payer.clone().and_then(|payer| {
                let key = key(payer, &file.message_id, &instruction.id, position);
                to_instruction(state, access, &key, payer, instruction, transfer)
            }));
        }
    }
    orders
}

/// The positions of the valid transfers within their payment information block.
fn positions(instruction: &Instruction) -> impl Iterator<Item = usize> {
    let rejected: HashSet<usize> = instruction.rejected.iter().map(|rejected| rejected.index).collect();
    (0..).filter(move |position| !rejected.contains(position))
}

fn payer(access: &Access, instruction: &Instruction) -> Result<AccountNumber, Problem> {
    let payer = input::account(instruction.debtor_account.id.number())?;
    access.require(payer.slot()).map_err(|_| {
        let detail = format!("{payer} belongs to another unit; send its transfers in a separate file");
        Problem::new(BankCode::AccountInOtherUnit, detail)
    })?;
    Ok(payer)
}

/// The deterministic idempotency key of a transfer. Its space prevents collisions with client keys. It is
/// scoped to the payer, not the caller, so a file sent by two signatories is paid once.
fn key(payer: AccountNumber, message_id: &str, instruction: &str, position: usize) -> String {
    let id = deterministic_id(&[&payer.to_string(), message_id, instruction, &position.to_string()]);
    format!("{} {}", pain001::NAME, id.simple())
}

/// Converts a transfer to an internal transfer or an interbank payment.
fn to_instruction(
    state: &ApiState,
    access: &Access,
    key: &str,
    payer: AccountNumber,
    instruction: &Instruction,
    transfer: &Transfer,
) -> Result<PostingInstruction, Problem> {
    if transfer.intermediary.is_some() {
        let detail = "intermediary agents are not supported; omit IntrmyAgt1";
        return Err(Problem::new(Code::RequestInvalid, detail));
    }
    let currency = transfer.amount.currency.code().to_owned();
    let amount = Amount { minor: transfer.amount.minor.into(), currency };
    let text = narrative(&transfer.remittance);
    let account = transfer.creditor_account.id.number();
    let here = |agent: &&Agent| same_bank(agent, &instruction.debtor_agent);
    let Some(agent) = transfer.creditor_agent.as_ref().filter(|agent| !here(agent)) else {
        let request = TransferRequest { to: account.to_owned(), amount, text, value_day: None };
        return request.to_instruction(access, key, payer);
    };
    let member = agent.clearing.as_ref().map_or("", |clearing| &clearing.member);
    let name = transfer.creditor.name.as_deref().unwrap_or_default();
    let to = Payee::new(member, account, name, Some(&transfer.end_to_end_id))?;
    let kind = state.interbank_payment(payer, to)?;
    Ok(PostingInstruction::new(key, kind, amount.check()?, input::text(&text)?))
}

/// True if both agents have the same clearing member ID or, lacking those, the same BIC.
fn same_bank(one: &Agent, other: &Agent) -> bool {
    let member = |agent: &Agent| agent.clearing.as_ref().map(|clearing| clearing.member.clone());
    match (member(one), member(other)) {
        (Some(one), Some(other)) => one == other,
        _ => one.bic.is_some() && one.bic == other.bic,
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::Slot;

    use super::*;

    #[test]
    fn transfer_keys_are_unique_and_reserved() {
        let payer = AccountNumber::new(Slot::new(1).unwrap(), 7).unwrap();
        let one = key(payer, "m", "i", 1);
        assert_eq!(one, key(payer, "m", "i", 1));
        for other in [key(payer, "m", "i", 11), key(payer, "mi", "", 1), key(payer, "m", "i1", 1)] {
            assert_ne!(one, other);
        }
        assert!(dujiang_sdk::check_key(&one).is_err());
    }

    #[test]
    fn compares_banks_by_identifier() {
        let bic = |bic: &str| Agent { bic: Some(bic.into()), ..Agent::default() };
        let (one, other) = (Agent::cnaps("402651000017"), Agent::cnaps("102651000015"));
        assert!(same_bank(&one, &one) && !same_bank(&one, &other));
        assert!(same_bank(&bic("PCBCCNBJ"), &bic("PCBCCNBJ")) && !same_bank(&bic("PCBCCNBJ"), &one));
        assert!(!same_bank(&Agent::default(), &Agent::default()), "unidentified banks do not match");
    }
}
