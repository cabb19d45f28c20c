//! `pain.001.001.09` and `pain.001.001.03`: customer credit transfer initiation.

use jiff::civil::{Date, DateTime, Time};

use crate::messages::DateWindow;
use crate::messages::common::{
    ACCOUNT, AGENT, AMOUNT, Account, Agent, BEARER, CODED, COUNT, ChargeBearer, CodeChoice, DATE,
    DATE_TIME, ElementBuilder, ID, PARTY, PAYMENT_TYPE, Party, PaymentType, REMITTANCE, Remittance,
    SUM, optional_text, parse_document, required, required_date_time, required_money,
    required_text, write_document,
};
use crate::messages::date_time::{IsoDateTime, parse_date};
use crate::messages::error::{MessageError, MessageErrorCode, MessageErrors, Scope};
use crate::messages::normalize::normalize_numbers;
use crate::messages::schema::{
    Content, ElementDecl, Validation, Value, check, ignored, one, one_or_more, optional,
    unsupported, value,
};
use crate::messages::totals::{SeenIds, Totals, require_elements, sum, validate_agents};
use crate::messages::value::ExactDecimal;
use crate::messages::xml::{Document, Element};
use crate::money::Money;

/// The XML namespace that identifies a `pain.001.001.09` message, a customer's payment file.
pub const NAMESPACE: &str = "urn:iso:std:iso:20022:tech:xsd:pain.001.001.09";
/// The ISO 20022 name and version of the message in which a customer orders payments, by which a status report refers
/// to such a message.
pub const NAME: &str = "pain.001.001.09";
/// The namespace of the 2009 release, which is read but not written.
const NAMESPACE_2009: &str = "urn:iso:std:iso:20022:tech:xsd:pain.001.001.03";
const NAME_2009: &str = "pain.001.001.03";

/// The XML schema of `pain.001`, the ISO 20022 file in which a customer orders payments. Messages are validated against
/// it when read and when written.
pub const SCHEMA: ElementDecl = one(
    "Document",
    Content::Sequence(&[one("CstmrCdtTrfInitn", INITIATION)]),
);

const INITIATION: Content = Content::Sequence(&[
    one("GrpHdr", HEADER),
    one_or_more("PmtInf", INSTRUCTION),
    ignored("SplmtryData"),
]);

/// The schema of the group header of a `pain.001` (ISO 20022 type `GroupHeader85`).
const HEADER: Content = Content::Sequence(&[
    one("MsgId", ID),
    one("CreDtTm", DATE_TIME),
    ignored("Authstn"),
    one("NbOfTxs", COUNT),
    optional("CtrlSum", SUM),
    one("InitgPty", PARTY),
    ignored("FwdgAgt"),
]);

/// The schema of a batch of transfers from one account on one day (ISO 20022 type `PaymentInstruction30`).
const INSTRUCTION: Content = Content::Sequence(&[
    one("PmtInfId", ID),
    one("PmtMtd", value(Value::Code(&["TRF", "TRA", "CHK"]))),
    optional("BtchBookg", value(Value::Flag)),
    optional("NbOfTxs", COUNT),
    optional("CtrlSum", SUM),
    optional("PmtTpInf", PAYMENT_TYPE),
    one(
        "ReqdExctnDt",
        Content::Choice(&[one("Dt", DATE), one("DtTm", DATE_TIME)]),
    ),
    ignored("PoolgAdjstmntDt"),
    one("Dbtr", PARTY),
    one("DbtrAcct", ACCOUNT),
    one("DbtrAgt", AGENT),
    ignored("DbtrAgtAcct"),
    ignored("InstrForDbtrAgt"),
    optional("UltmtDbtr", PARTY),
    optional("ChrgBr", BEARER),
    ignored("ChrgsAcct"),
    ignored("ChrgsAcctAgt"),
    one_or_more("CdtTrfTxInf", TRANSFER),
]);

/// The schema of one customer transfer (ISO 20022 type `CreditTransferTransaction34`).
const TRANSFER: Content = Content::Sequence(&[
    one("PmtId", PAYMENT_ID),
    optional("PmtTpInf", PAYMENT_TYPE),
    one(
        "Amt",
        Content::Choice(&[one("InstdAmt", AMOUNT), unsupported("EqvtAmt")]),
    ),
    unsupported("XchgRateInf"),
    optional("ChrgBr", BEARER),
    unsupported("ChqInstr"),
    optional("UltmtDbtr", PARTY),
    optional("IntrmyAgt1", AGENT),
    ignored("IntrmyAgt1Acct"),
    ignored("IntrmyAgt2"),
    ignored("IntrmyAgt2Acct"),
    ignored("IntrmyAgt3"),
    ignored("IntrmyAgt3Acct"),
    optional("CdtrAgt", AGENT),
    ignored("CdtrAgtAcct"),
    optional("Cdtr", PARTY),
    optional("CdtrAcct", ACCOUNT),
    optional("UltmtCdtr", PARTY),
    ignored("InstrForCdtrAgt"),
    ignored("InstrForDbtrAgt"),
    optional("Purp", CODED),
    ignored("RgltryRptg"),
    ignored("Tax"),
    ignored("RltdRmtInf"),
    optional("RmtInf", REMITTANCE),
    ignored("SplmtryData"),
]);

const PAYMENT_ID: Content = Content::Sequence(&[
    optional("InstrId", ID),
    one("EndToEndId", ID),
    optional("UETR", value(Value::Uetr)),
]);

/// Identifiers that must be unique within one message, because the status report refers to transfers by them.
const UNIQUE: &[&str] = &["InstrId", "EndToEndId", "UETR"];

/// The date, or the date and time, at which the customer wants the bank to execute a batch of transfers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Execution {
    /// The customer asks the bank to execute the payments on this date.
    Day(Date),
    /// The customer asks the bank to execute the payments at this date and time.
    At(IsoDateTime),
}

impl Execution {
    /// Returns the requested execution date. A time with a UTC offset is first converted to China Standard Time.
    pub fn day(self) -> Date {
        match self {
            Self::Day(day) => day,
            Self::At(moment) => moment.day_in_china(),
        }
    }

    /// Returns the requested time in China Standard Time. For a date without a time, that is the start of the day.
    pub fn start(self) -> DateTime {
        match self {
            Self::Day(day) => day.to_datetime(Time::midnight()),
            Self::At(moment) => moment.in_china(),
        }
    }

    /// True if the transfers may be executed. A date is due from the moment that the business day `due_through` has
    /// opened, which can be the evening before. A time is never due before the clock in China, `now`, has reached it.
    pub fn is_due(self, due_through: Date, now: DateTime) -> bool {
        match self {
            Self::Day(day) => day <= due_through,
            Self::At(moment) => moment.in_china() <= now,
        }
    }
}

/// One payment that a customer orders in a `pain.001` message (`CdtTrfTxInf`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The ID that the sender gave the transfer for use between the sender and this bank (`InstrId`).
    pub instruction_id: Option<String>,
    /// The reference that the paying customer gave to the payment, and that every bank passes on unchanged
    /// (`EndToEndId`).
    pub end_to_end_id: String,
    /// The unique end-to-end transaction reference (UETR): a UUID v4 that identifies the payment at every bank that
    /// handles it.
    pub uetr: Option<String>,
    /// The transfer's priority, service level and category. If set, it overrides the payment type of the transfer's
    /// batch.
    pub payment_type: Option<PaymentType>,
    /// Amount; always positive.
    pub amount: Money,
    /// The party that pays the banks' charges for this transfer. If set, it overrides the setting of the transfer's
    /// batch.
    pub charge_bearer: Option<ChargeBearer>,
    /// The party on whose behalf the debtor pays, if any.
    pub ultimate_debtor: Option<Party>,
    /// A bank between this bank and the creditor's bank, if any.
    pub intermediary: Option<Agent>,
    /// The creditor's bank; `None` means this bank.
    pub creditor_agent: Option<Agent>,
    /// The party that receives the payment (`Cdtr`).
    pub creditor: Party,
    /// The account to which the payment is to be credited (`CdtrAcct`).
    pub creditor_account: Account,
    /// The party on whose behalf the creditor receives the payment, if any.
    pub ultimate_creditor: Option<Party>,
    /// Purpose, such as `SALA` for salary.
    pub purpose: Option<CodeChoice>,
    /// The information that tells the creditor what the payment is for.
    pub remittance: Remittance,
}

/// A batch of transfers in a `pain.001` message that are paid from one account on one day (`PmtInf`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instruction {
    /// The ID that the sender gave this batch of transfers, unique within the message (`PmtInfId`).
    pub id: String,
    /// Whether a single debit entry is requested for the batch.
    pub batch_booking: Option<bool>,
    /// The priority, service level and category that apply to all transfers of the batch (`PmtTpInf`).
    pub payment_type: Option<PaymentType>,
    /// Requested execution date.
    pub execution: Execution,
    /// The party that pays all transfers of the batch (`Dbtr`).
    pub debtor: Party,
    /// The account from which all transfers of the batch are paid (`DbtrAcct`).
    pub debtor_account: Account,
    /// The bank that keeps the paying account (the debtor agent), which is this bank.
    pub debtor_agent: Agent,
    /// The party on whose behalf the debtor pays, if any.
    pub ultimate_debtor: Option<Party>,
    /// The party that pays the banks' charges, for the transfers that do not state their own.
    pub charge_bearer: Option<ChargeBearer>,
    /// The batch's transfers that passed validation.
    pub transfers: Vec<Transfer>,
    /// The batch's transfers that failed validation, each with its errors. They do not affect the valid transfers.
    pub rejected: Vec<RejectedTransfer>,
}

/// A rejected transfer, with the identifiers that could be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedTransfer {
    /// The position of the rejected transfer within its payment instruction (`PmtInf`), counted from 0.
    pub index: usize,
    /// The transfer's instruction ID (`InstrId`), if present.
    pub instruction_id: Option<String>,
    /// The transfer's end-to-end ID (`EndToEndId`), if present.
    pub end_to_end_id: Option<String>,
    /// The validation errors for which the transfer was rejected.
    pub errors: MessageErrors,
}

/// A batch of transfers from one account (`PmtInf`) that failed validation, and is rejected with all its transfers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedInstruction {
    /// The ID that the sender gave the rejected batch (`PmtInfId`); `None` if it is missing.
    pub id: Option<String>,
    /// The number of transfers in the batch, all of which are rejected with it.
    pub transfers: usize,
    /// The validation errors for which the whole batch was rejected.
    pub errors: MessageErrors,
}

/// A `pain.001` message (`CstmrCdtTrfInitn`): a file in which a customer orders payments, divided into its valid and
/// its rejected parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initiation {
    /// The message name with its version, such as [`NAME`].
    pub name: &'static str,
    /// Message ID, assigned by the sender.
    pub message_id: String,
    /// Creation time.
    pub created: IsoDateTime,
    /// The party that sends the payment file, which may act for the debtors (`InitgPty`).
    pub initiating_party: Party,
    /// The payment instructions (batches of transfers) that passed validation. Single transfers within them may still
    /// be rejected.
    pub instructions: Vec<Instruction>,
    /// The payment instructions (batches of transfers) that failed validation, and are rejected with all their
    /// transfers.
    pub rejected: Vec<RejectedInstruction>,
}

/// Parses a message into valid and rejected parts. `Err` rejects the whole message.
pub fn read(bytes: &[u8], window: DateWindow) -> Result<Initiation, MessageErrors> {
    let mut document = parse_document(bytes, &[NAMESPACE, NAMESPACE_2009], &SCHEMA)?;
    normalize_numbers(&mut document.root);
    read_document(&document, window)
}

/// Like [`read`], but takes the numbers of accounts and banks exactly as the file has them.
pub fn read_verbatim(bytes: &[u8], window: DateWindow) -> Result<Initiation, MessageErrors> {
    let document = parse_document(bytes, &[NAMESPACE, NAMESPACE_2009], &SCHEMA)?;
    read_document(&document, window)
}

fn read_document(document: &Document, window: DateWindow) -> Result<Initiation, MessageErrors> {
    let mut validation = check(&document.root, &SCHEMA);
    let body = required(&document.root, "CstmrCdtTrfInitn").map_err(MessageErrors::from)?;
    validate(body, Some(window), &mut validation);
    if let Some(errors) = validation.take(Scope::Message) {
        return Err(errors);
    }

    let name = if document.namespace == NAMESPACE {
        NAME
    } else {
        NAME_2009
    };
    Ok(initiation(body, name, &mut validation)?)
}

/// Checks the rules of a `pain.001` that the schema cannot express, such as totals and duplicate identifiers, and adds
/// the errors to `validation`. Execution dates are checked against `window` only if it is given.
fn validate(body: &Element, window: Option<DateWindow>, validation: &mut Validation) {
    let root = "/Document/CstmrCdtTrfInitn";
    let mut seen = SeenIds::new(UNIQUE);
    let mut ids = std::collections::HashSet::new();
    let mut all = Totals::NONE;
    for (batch_index, batch) in body.children_named("PmtInf").enumerate() {
        let path = format!("{root}/PmtInf[{}]", batch_index + 1);
        let scope = Scope::Batch(batch_index);
        let totals = Totals::of(batch.children_named("CdtTrfTxInf"), &["Amt", "InstdAmt"]);
        totals.check(batch, &path, scope, validation);
        all = all.and(totals);
        if let Some(id) = batch.text_at(&["PmtInfId"])
            && !ids.insert(id)
        {
            let detail = "duplicate instruction ID".into();
            let code = MessageErrorCode::IdentifierDuplicate;
            validation.push(MessageError {
                path: format!("{path}/PmtInfId"),
                code,
                detail,
                scope,
            });
        }

        let day = batch
            .child("ReqdExctnDt")
            .and_then(|choice| read_execution(choice).ok());
        if let Some((code, detail)) = day.and_then(|day| window?.check_execution(day.day())) {
            validation.push(MessageError {
                path: format!("{path}/ReqdExctnDt"),
                code,
                detail,
                scope,
            });
        }

        if batch.text_at(&["PmtMtd"]) == Some("CHK") {
            let code = MessageErrorCode::ElementUnsupported;
            let detail = "cheques are not issued".into();
            validation.push(MessageError {
                path: format!("{path}/PmtMtd"),
                code,
                detail,
                scope,
            });
        }

        // The debtor's bank receives the file, so it need not be identified.
        if batch
            .child("DbtrAgt")
            .is_some_and(|agent| Agent::read(agent).is_ok_and(|agent| !agent.is_anonymous()))
        {
            validate_agents(batch, &["DbtrAgt"], &path, scope, validation);
        }

        for (transfer_index, transfer) in batch.children_named("CdtTrfTxInf").enumerate() {
            let path = format!("{path}/CdtTrfTxInf[{}]", transfer_index + 1);
            let scope = Scope::Transfer(batch_index, transfer_index);
            seen.check(transfer, &path, scope, validation);
            validate_agents(
                transfer,
                &["IntrmyAgt1", "CdtrAgt"],
                &path,
                scope,
                validation,
            );
            require_elements(
                transfer,
                &[&["Cdtr", "Nm"], &["CdtrAcct"]],
                &path,
                scope,
                validation,
            );
        }
    }

    let header = body.child("GrpHdr");
    if let Some(header) = header {
        all.check(
            header,
            &format!("{root}/GrpHdr"),
            Scope::Message,
            validation,
        );
    }
}

fn initiation(
    body: &Element,
    name: &'static str,
    validation: &mut Validation,
) -> Result<Initiation, MessageError> {
    let header = required(body, "GrpHdr")?;
    let mut instructions = Vec::new();
    let mut rejected = Vec::new();
    for (batch_index, batch) in body.children_named("PmtInf").enumerate() {
        match validation.take(Scope::Batch(batch_index)) {
            None => instructions.push(instruction(batch, batch_index, validation)?),
            Some(errors) => rejected.push(RejectedInstruction {
                id: optional_text(batch, "PmtInfId"),
                transfers: batch.children_named("CdtTrfTxInf").count(),
                errors,
            }),
        }
    }

    Ok(Initiation {
        name,
        message_id: required_text(header, "MsgId")?,
        created: required_date_time(header, "CreDtTm")?,
        initiating_party: Party::read(required(header, "InitgPty")?)?,
        instructions,
        rejected,
    })
}

fn instruction(
    batch: &Element,
    batch_index: usize,
    validation: &mut Validation,
) -> Result<Instruction, MessageError> {
    let mut transfers = Vec::new();
    let mut rejected = Vec::new();
    for (index, element) in batch.children_named("CdtTrfTxInf").enumerate() {
        match validation.take(Scope::Transfer(batch_index, index)) {
            None => transfers.push(transfer(element)?),
            Some(errors) => rejected.push(RejectedTransfer {
                index,
                instruction_id: element.text_at(&["PmtId", "InstrId"]).map(str::to_owned),
                end_to_end_id: element.text_at(&["PmtId", "EndToEndId"]).map(str::to_owned),
                errors,
            }),
        }
    }

    Ok(Instruction {
        id: required_text(batch, "PmtInfId")?,
        batch_booking: batch
            .text_at(&["BtchBookg"])
            .map(|flag| matches!(flag, "true" | "1")),
        payment_type: batch.child("PmtTpInf").map(PaymentType::read).transpose()?,
        execution: read_execution(required(batch, "ReqdExctnDt")?)?,
        debtor: Party::read(required(batch, "Dbtr")?)?,
        debtor_account: Account::read(required(batch, "DbtrAcct")?)?,
        debtor_agent: Agent::read(required(batch, "DbtrAgt")?)?,
        ultimate_debtor: batch.child("UltmtDbtr").map(Party::read).transpose()?,
        charge_bearer: ChargeBearer::read(batch),
        transfers,
        rejected,
    })
}

fn read_execution(choice: &Element) -> Result<Execution, MessageError> {
    match choice
        .text_at(&["Dt"])
        .and_then(|text| parse_date(text).ok())
    {
        Some(day) => Ok(Execution::Day(day)),
        None => Ok(Execution::At(required_date_time(choice, "DtTm")?)),
    }
}

fn transfer(element: &Element) -> Result<Transfer, MessageError> {
    let id = required(element, "PmtId")?;
    let party = |name: &str| element.child(name).map(Party::read).transpose();
    let agent = |name: &str| element.child(name).map(Agent::read).transpose();
    Ok(Transfer {
        instruction_id: optional_text(id, "InstrId"),
        end_to_end_id: required_text(id, "EndToEndId")?,
        uetr: optional_text(id, "UETR"),
        payment_type: element
            .child("PmtTpInf")
            .map(PaymentType::read)
            .transpose()?,
        amount: required_money(required(element, "Amt")?, "InstdAmt")?,
        charge_bearer: ChargeBearer::read(element),
        ultimate_debtor: party("UltmtDbtr")?,
        intermediary: agent("IntrmyAgt1")?,
        creditor_agent: agent("CdtrAgt")?,
        creditor: Party::read(required(element, "Cdtr")?)?,
        creditor_account: Account::read(required(element, "CdtrAcct")?)?,
        ultimate_creditor: party("UltmtCdtr")?,
        purpose: element.child("Purp").map(CodeChoice::read).transpose()?,
        remittance: Remittance::read(element),
    })
}

/// Serializes the transfers as a `pain.001` message, with their counts and control sums. The whole message is rejected
/// if any part is invalid. Applies all validation except date checks.
pub fn write(message: &Initiation) -> Result<Vec<u8>, MessageErrors> {
    let amounts = |instruction: &Instruction| {
        instruction
            .transfers
            .iter()
            .map(|transfer| ExactDecimal::of(transfer.amount))
            .collect::<Vec<_>>()
    };
    let all: Vec<_> = message.instructions.iter().flat_map(amounts).collect();
    let header = ElementBuilder::new("GrpHdr")
        .text("MsgId", &message.message_id)
        .text("CreDtTm", message.created)
        .text("NbOfTxs", all.len())
        .optional_text("CtrlSum", sum(&all))
        .push(message.initiating_party.write("InitgPty"))
        .build();

    let batches = message
        .instructions
        .iter()
        .map(|batch| write_instruction(batch, &amounts(batch)));
    let body = ElementBuilder::new("CstmrCdtTrfInitn")
        .push(header)
        .extend(batches)
        .build();

    write_document(NAMESPACE, &SCHEMA, body, |body, validation| {
        validate(body, None, validation);
    })
}

fn write_instruction(batch: &Instruction, amounts: &[ExactDecimal]) -> Element {
    let execution = match batch.execution {
        Execution::Day(day) => Element::leaf("Dt", day.to_string()),
        Execution::At(moment) => Element::leaf("DtTm", moment.to_string()),
    };
    ElementBuilder::new("PmtInf")
        .text("PmtInfId", &batch.id)
        .text("PmtMtd", "TRF")
        .optional_text("BtchBookg", batch.batch_booking)
        .text("NbOfTxs", amounts.len())
        .optional_text("CtrlSum", sum(amounts))
        .optional(batch.payment_type.as_ref().map(PaymentType::write))
        .push(Element::with("ReqdExctnDt", vec![execution]))
        .push(batch.debtor.write("Dbtr"))
        .push(batch.debtor_account.write("DbtrAcct"))
        .push(batch.debtor_agent.write("DbtrAgt"))
        .optional(
            batch
                .ultimate_debtor
                .as_ref()
                .map(|party| party.write("UltmtDbtr")),
        )
        .optional_text("ChrgBr", batch.charge_bearer.map(ChargeBearer::code))
        .extend(batch.transfers.iter().map(write_transfer))
        .build()
}

fn write_transfer(transfer: &Transfer) -> Element {
    let id = ElementBuilder::new("PmtId")
        .optional_text("InstrId", transfer.instruction_id.as_ref())
        .text("EndToEndId", &transfer.end_to_end_id)
        .optional_text("UETR", transfer.uetr.as_ref())
        .build();
    ElementBuilder::new("CdtTrfTxInf")
        .push(id)
        .optional(transfer.payment_type.as_ref().map(PaymentType::write))
        .push(
            ElementBuilder::new("Amt")
                .money("InstdAmt", transfer.amount)
                .build(),
        )
        .optional_text("ChrgBr", transfer.charge_bearer.map(ChargeBearer::code))
        .optional(
            transfer
                .ultimate_debtor
                .as_ref()
                .map(|party| party.write("UltmtDbtr")),
        )
        .optional(
            transfer
                .intermediary
                .as_ref()
                .map(|agent| agent.write("IntrmyAgt1")),
        )
        .optional(
            transfer
                .creditor_agent
                .as_ref()
                .map(|agent| agent.write("CdtrAgt")),
        )
        .push(transfer.creditor.write("Cdtr"))
        .push(transfer.creditor_account.write("CdtrAcct"))
        .optional(
            transfer
                .ultimate_creditor
                .as_ref()
                .map(|party| party.write("UltmtCdtr")),
        )
        .optional(
            transfer
                .purpose
                .as_ref()
                .map(|purpose| purpose.write("Purp")),
        )
        .optional(transfer.remittance.write())
        .build()
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn time_is_not_due_before_the_clock_reaches_it() {
        let today = date(2027, 1, 5);
        let tomorrow = date(2027, 1, 6);
        for (hour, offset_minutes) in [(23, None), (23, Some(480)), (15, Some(0))] {
            let civil = today.at(hour, 59, 0, 0);
            let execution = Execution::At(IsoDateTime {
                civil,
                offset_minutes,
            });

            // After the evening's cut-off, the open business day is tomorrow.
            assert!(!execution.is_due(tomorrow, today.at(23, 58, 59, 0)));
            assert!(execution.is_due(today, today.at(23, 59, 0, 0)));
        }
        assert!(Execution::Day(tomorrow).is_due(tomorrow, today.at(23, 0, 0, 0)));
    }
}
