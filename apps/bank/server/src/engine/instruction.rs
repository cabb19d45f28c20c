//! Posting instructions and their results.

use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, Reply, RequestKey, StoredResponse, Trace, Unit};
use dujiang_types::{Code, Problem};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::payee::Payee;
use crate::clearing::iso20022::deterministic_id;
use crate::ledger::details::PaymentDetails;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::NewPosting;

/// The kind of the message that asks another unit to credit a transfer to the payee.
pub(crate) const CREDIT_MESSAGE: &str = "credit";
/// The prefix of the idempotency key of a lost payment that is entered again. The payment's original ID follows the
/// prefix, so that the ID is still known when a second officer approves the order.
const REPEAT_PREFIX: &str = "repeats ";

/// The movement of money that an instruction requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum InstructionKind {
    /// Cash deposit.
    Deposit { to: AccountNumber },
    /// Cash withdrawal.
    Withdrawal { from: AccountNumber },
    /// Transfer between accounts of this bank.
    Transfer {
        from: AccountNumber,
        to: AccountNumber,
        /// Whether the payee's account is in this unit.
        same_unit: bool,
    },
    /// Transfer to a legacy account or card number, whose owner the gateway determines on delivery.
    LegacyTransfer { from: AccountNumber, to: String },
    /// Payment to another bank.
    Payment { from: AccountNumber, to: Payee },
}

impl InstructionKind {
    /// True if the money may go to another bank or to the legacy system.
    pub(crate) fn may_leave_bank(&self) -> bool {
        matches!(self, Self::Payment { .. } | Self::LegacyTransfer { .. })
    }

    /// Returns the kind's name, the ordering account and the payee. The payee is empty for a cash movement.
    fn parts(&self) -> (&'static str, String, String) {
        match self {
            Self::Deposit { to } => ("deposit", to.to_string(), String::new()),
            Self::Withdrawal { from } => ("withdrawal", from.to_string(), String::new()),
            Self::Transfer { from, to, .. } => ("transfer", from.to_string(), to.to_string()),
            Self::LegacyTransfer { from, to } => ("transfer", from.to_string(), to.clone()),
            Self::Payment { from, to } => ("payment", from.to_string(), to.to_string()),
        }
    }

    /// Creates the instruction kind for a transfer from an account of `unit`, noting whether the payee's account is in
    /// the same unit.
    pub(crate) fn transfer(unit: &Unit, from: AccountNumber, to: AccountNumber) -> Self {
        Self::Transfer {
            from,
            to,
            same_unit: unit.owns(to.slot()),
        }
    }
}

/// A client's request to move money.
#[derive(Debug, Clone)]
pub(crate) struct PostingInstruction {
    /// The idempotency key. The key is bound to the instruction's content and not to the endpoint, so a transfer is
    /// executed once even if it is sent both in a bulk request and alone.
    pub(crate) key: RequestKey,
    pub(crate) kind: InstructionKind,
    /// The amount to move; always positive.
    pub(crate) amount: Money,
    pub(crate) text: String,
    /// The references, payee name and remittance information that a payment file adds to a transfer or payment.
    pub(crate) details: Option<Box<PaymentDetails>>,
    /// The distributed tracing context of the client's request; `None` if the request was not sampled for tracing.
    pub(crate) trace: Option<Trace>,
    /// The ID that the posting must get, such as the derived ID of a payment that leaves the bank; `None` if the engine
    /// generates the ID.
    pub(crate) posting: Option<Uuid>,
}

impl PostingInstruction {
    pub(crate) fn new(key: &str, kind: InstructionKind, amount: Money, text: &str) -> Self {
        let (name, account, to) = kind.parts();

        let minor = amount.minor.to_string();
        let parts = [name, &account, &to, &minor, amount.currency.code(), text];
        let posting = kind
            .may_leave_bank()
            .then(|| outgoing_id(key, &parts, &kind, amount));

        let key = RequestKey::new(key, &parts.map(str::as_bytes));
        let trace = Trace::current();
        Self {
            key,
            kind,
            amount,
            text: text.to_owned(),
            details: None,
            trace,
            posting,
        }
    }

    /// Gives this payment the ID `original`, under which the payment left the bank before a restore lost its posting.
    /// The receiver then recognizes the payment as a duplicate. Fails if the checksum in `original` does not match the
    /// accounts and the amount.
    pub(crate) fn repeating(self, original: Uuid) -> Result<Self, Problem> {
        if self.posting.is_none() {
            let detail = "Original-Posting applies to payments to other banks and to legacy numbers; remove it";
            return Err(Problem::new(Code::RequestInvalid, detail));
        }

        if self.posting == Some(original) {
            return Ok(self);
        }
        if original != with_checksum(original, &self.kind, self.amount) {
            let detail = "Original-Posting is not the ID of a payment of this amount between these accounts; compare them with the receiver's statement";
            return Err(Problem::new(Code::RequestInvalid, detail));
        }

        let key = format!("{REPEAT_PREFIX}{original} {}", self.key.as_str());
        Ok(Self::new(&key, self.kind, self.amount, &self.text))
    }

    /// The account that the caller must be authorized for: the payer's, or the receiver's for a cash deposit.
    pub(crate) fn subject(&self) -> AccountNumber {
        match self.kind {
            InstructionKind::Deposit { to } => to,
            InstructionKind::Withdrawal { from }
            | InstructionKind::Transfer { from, .. }
            | InstructionKind::LegacyTransfer { from, .. }
            | InstructionKind::Payment { from, .. } => from,
        }
    }

    /// The account whose holder's name the batch must read. For a transfer within the unit that has payment details,
    /// this is the payee's account, to confirm the stated name. For a transfer to another unit, this is the payer's
    /// account, to send the name along.
    pub(crate) fn named_account(&self) -> Option<AccountNumber> {
        match self.kind {
            InstructionKind::Transfer {
                to,
                same_unit: true,
                ..
            } => self.details.is_some().then_some(to),
            InstructionKind::Transfer { from, .. }
            | InstructionKind::LegacyTransfer { from, .. } => Some(from),
            _ => None,
        }
    }

    /// The accounts of this unit that the instruction changes, and that must therefore be locked: the payer or
    /// depositor, and the payee of a transfer within the unit.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = AccountNumber> {
        let (first, second) = match self.kind {
            InstructionKind::Deposit { to } => (to, None),
            InstructionKind::Transfer {
                from,
                to,
                same_unit,
            } => (from, same_unit.then_some(to)),
            InstructionKind::Withdrawal { from }
            | InstructionKind::LegacyTransfer { from, .. }
            | InstructionKind::Payment { from, .. } => (from, None),
        };
        std::iter::once(first).chain(second)
    }
}

/// Derives the posting ID of a payment to another bank or to the legacy system. The receiver deduplicates by this ID.
///
/// The ID derives from the request, so a retry does not pay again even if the unit has lost every record of the first
/// attempt. The ID is marked as a name-based UUID (version 5), because the same bytes as version 8 are the ID of the
/// payment's fee.
fn outgoing_id(key: &str, content: &[&str], kind: &InstructionKind, amount: Money) -> Uuid {
    if let Some((original, _)) = key
        .strip_prefix(REPEAT_PREFIX)
        .and_then(|rest| rest.split_once(' '))
        && let Ok(original) = Uuid::try_parse(original)
    {
        return original;
    }

    let parts = [&[key][..], content].concat();
    let id = uuid::Builder::from_sha1_bytes(deterministic_id(&parts).into_bytes()).into_uuid();
    with_checksum(id, kind, amount)
}

/// Replaces the last 24 bits of a posting ID by a checksum of the other bits, both parties and the amount. The checksum
/// detects a typing error in the ID of a lost payment, which the receiver would pay again as a new payment.
fn with_checksum(id: Uuid, kind: &InstructionKind, amount: Money) -> Uuid {
    const CHECKSUM_MASK: u128 = 0xff_ffff;

    let (_, payer, payee) = kind.parts();
    let prefix = id.as_u128() & !CHECKSUM_MASK;
    let content = format!(
        "{prefix} {payer} {payee} {} {}",
        amount.minor,
        amount.currency.code()
    );
    let checksum = deterministic_id(&[content.as_str()]).as_u128() & CHECKSUM_MASK;

    Uuid::from_u128(prefix | checksum)
}

/// The response that confirms a booked request to the client: the posting's ID, type and state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Receipt {
    /// Posting ID.
    pub(crate) posting: Uuid,
    /// Posting type.
    pub(crate) kind: PostingKind,
    /// The posting's state, such as completed or in transit. A replayed response repeats the state that the posting had
    /// when it was created.
    pub(crate) state: PostingState,
}

impl Receipt {
    pub(crate) fn of(draft: &NewPosting) -> Self {
        Self {
            posting: draft.posting,
            kind: draft.kind,
            state: draft.state,
        }
    }

    /// The HTTP status of the response with this receipt: 202 while the posting is in transit, otherwise 201.
    pub(crate) fn status(&self) -> StatusCode {
        if self.state == PostingState::InTransit {
            StatusCode::ACCEPTED
        } else {
            StatusCode::CREATED
        }
    }
}

/// The final result of a client's request to move money: a receipt or a permanent rejection, and whether the result is
/// repeated from an earlier request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InstructionResult {
    /// The receipt, or a permanent rejection.
    pub(crate) outcome: Result<Receipt, Problem>,
    /// Whether the request was a retry, whose outcome is repeated from an earlier request with the same idempotency
    /// key.
    pub(crate) replayed: bool,
}

impl InstructionResult {
    /// Converts the result to an HTTP reply.
    pub(crate) fn reply(&self) -> Result<Reply, Failure> {
        let outcome = match &self.outcome {
            Ok(receipt) => StoredResponse::json(receipt.status(), receipt)?,
            Err(problem) => {
                let status = StatusCode::from_u16(problem.status);
                StoredResponse::json(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), problem)?
            }
        };
        Ok(Reply {
            outcome,
            replayed: self.replayed,
        })
    }
}

/// The message that asks the payee's unit to credit a transfer from another unit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CreditMessage {
    pub(crate) from: String,
    pub(crate) amount: Money,
    pub(crate) text: String,
    /// The details of the payment, including the payer's name.
    #[serde(default)]
    pub(crate) details: PaymentDetails,
}

impl CreditMessage {
    /// The message as nested JSON arrays, which are a third shorter in the outbox than objects. This form has no other
    /// details than the payer's name and key.
    ///
    /// Serde reads a struct from an array of its fields, so a unit understands both forms. The adapter of a
    /// legacy system does not. `parcel_contents` in `functions/parcels.sql` builds the same text.
    pub(crate) fn positional(&self) -> impl Serialize {
        let no_remittance: [(); 0] = [];
        let PaymentDetails {
            debtor,
            request_key,
            ..
        } = &self.details;
        let details = ((), debtor, (), (), no_remittance, request_key);

        (
            &self.from,
            (self.amount.minor, self.amount.currency),
            &self.text,
            details,
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn positional_credit_keeps_its_meaning() {
        let positional = json!([
            "000010000000000019",
            [5, "CNY"],
            "rent",
            [null, "李冰", null, null, [], "k7"]
        ]);
        let named = json!({"from": "000010000000000019", "amount": {"minor": 5, "currency": "CNY"}, "text": "rent",
            "details": {"debtor": "李冰", "request_key": "k7"}});

        let credit = CreditMessage::deserialize(&positional).unwrap();
        assert_eq!(json!(credit), named);
        assert_eq!(json!(credit.positional()), positional);
    }
}
