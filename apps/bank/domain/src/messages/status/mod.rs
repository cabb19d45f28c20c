//! `pain.002.001.10` and `pacs.002.001.10`: payment status reports.

mod codec;
mod schema;

use schema::LINE_CHARS_MAX;

use crate::messages::common::{CodeChoice, ElementBuilder};
use crate::messages::date_time::IsoDateTime;
use crate::messages::error::{MessageError, MessageErrors};
use crate::messages::schema::Value;
use crate::messages::xml::Element;
use crate::messages::{pacs008, pain001};

pub use codec::{read_pacs002, read_pain002};
pub use schema::{BANK_SCHEMA, CUSTOMER_SCHEMA};

/// The XML namespace of `pain.002`, the report that tells a customer the status of ordered payments.
pub const CUSTOMER_NAMESPACE: &str = "urn:iso:std:iso:20022:tech:xsd:pain.002.001.10";
/// The XML namespace of `pacs.002`, the report in which one bank tells another the status of interbank payments.
pub const BANK_NAMESPACE: &str = "urn:iso:std:iso:20022:tech:xsd:pacs.002.001.10";
/// Maximum reasons per transfer, which bounds the report's size.
const REASONS_MAX: usize = 5;
/// Placeholder for an identifier that could not be parsed.
const UNKNOWN: &str = "NOTPROVIDED";

/// Transaction or group status, from the ISO 20022 external code sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// `RCVD`: received, not yet validated.
    Received,
    /// `PDNG`: pending, for example on approval.
    Pending,
    /// `ACCP`: validated and accepted.
    Accepted,
    /// `ACSP`: accepted, settlement in process.
    InProcess,
    /// `ACSC`: settled on the debtor's account; final.
    Settled,
    /// `PART`: some transfers of the batch or message were rejected, and others were not.
    PartiallyAccepted,
    /// `RJCT`: rejected; final.
    Rejected,
}

impl Status {
    /// All variants.
    pub const ALL: [Self; 7] = [
        Self::Received,
        Self::Pending,
        Self::Accepted,
        Self::InProcess,
        Self::Settled,
        Self::PartiallyAccepted,
        Self::Rejected,
    ];

    /// Returns the four-letter ISO 20022 code of the payment status, such as `RJCT`.
    pub fn code(self) -> &'static str {
        match self {
            Self::Received => "RCVD",
            Self::Pending => "PDNG",
            Self::Accepted => "ACCP",
            Self::InProcess => "ACSP",
            Self::Settled => "ACSC",
            Self::PartiallyAccepted => "PART",
            Self::Rejected => "RJCT",
        }
    }

    fn read(parent: &Element, name: &str) -> Option<Self> {
        let code = parent.text_at(&[name])?;
        Self::ALL.into_iter().find(|status| status.code() == code)
    }

    /// Derives the status of a batch or a message from the statuses of its parts: partially accepted if only some are
    /// rejected, and otherwise the least advanced status. Returns `None` if there are no parts.
    fn of_group(all: impl IntoIterator<Item = Self>) -> Option<Self> {
        all.into_iter()
            .reduce(|group, status| match (group, status) {
                (left, right) if left == right => left,
                (Self::PartiallyAccepted | Self::Rejected, _)
                | (_, Self::PartiallyAccepted | Self::Rejected) => Self::PartiallyAccepted,
                (left, right) => Self::ALL
                    .into_iter()
                    .find(|status| *status == left || *status == right)
                    .unwrap_or(left),
            })
    }
}

/// The reason for a payment's status, such as why it was rejected: a code and explanatory text (`StsRsnInf`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    /// An `ExternalStatusReason1Code`, such as `AM04` for insufficient funds.
    pub code: Option<CodeChoice>,
    /// Additional information, at most 105 characters per line.
    pub lines: Vec<String>,
}

impl Reason {
    /// Creates a reason, splitting the text into lines, after spaces where possible.
    pub fn new(code: impl Into<String>, text: &str) -> Self {
        let mut lines = Vec::new();
        let mut rest = text;
        while let Some((limit, _)) = rest.char_indices().nth(LINE_CHARS_MAX) {
            let (line, tail) =
                rest.split_at(rest[..limit].rfind(' ').map_or(limit, |space| space + 1));
            lines.push(line.to_owned());
            rest = tail;
        }

        lines.push(rest.to_owned());
        lines.retain(|line| !line.trim().is_empty());
        Self {
            code: Some(CodeChoice::Code(code.into())),
            lines,
        }
    }

    fn of(errors: &MessageErrors) -> Vec<Self> {
        let reason = |violation: &MessageError| {
            let text = format!(
                "{} {}: {}; {}",
                violation.path,
                violation.code,
                violation.detail,
                violation.code.remedy()
            );
            Self::new(violation.code.reason(), &text)
        };
        errors
            .listed()
            .iter()
            .take(REASONS_MAX)
            .map(reason)
            .collect()
    }

    fn read(element: &Element) -> Result<Self, MessageError> {
        Ok(Self {
            code: element.child("Rsn").map(CodeChoice::read).transpose()?,
            lines: element
                .children_named("AddtlInf")
                .map(|line| line.text.clone())
                .collect(),
        })
    }

    fn write(&self) -> Element {
        ElementBuilder::new("StsRsnInf")
            .optional(self.code.as_ref().map(|code| code.write("Rsn")))
            .extend(
                self.lines
                    .iter()
                    .map(|line| Element::leaf("AddtlInf", line)),
            )
            .build()
    }
}

/// What the bank has done with one transfer, for a status report: the transfer's status, and the reasons if it is
/// rejected or pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// How far the transfer has come, such as pending, settled or rejected.
    pub status: Status,
    /// Reasons for a rejected or pending status.
    pub reasons: Vec<Reason>,
    /// The bank's own reference for the transfer (`AcctSvcrRef`): the posting ID.
    pub reference: Option<String>,
    /// The time at which the bank accepted the transfer (`AccptncDtTm`), if known.
    pub accepted: Option<IsoDateTime>,
}

impl Outcome {
    /// Creates an outcome with only a status.
    pub fn plain(status: Status) -> Self {
        Self {
            status,
            reasons: Vec::new(),
            reference: None,
            accepted: None,
        }
    }

    fn rejected(errors: &MessageErrors) -> Self {
        Self {
            reasons: Reason::of(errors),
            ..Self::plain(Status::Rejected)
        }
    }
}

/// Status of one transfer (`TxInfAndSts`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferStatus {
    /// The instruction ID of the original transfer (`OrgnlInstrId`).
    pub instruction_id: Option<String>,
    /// The end-to-end ID of the original transfer (`OrgnlEndToEndId`).
    pub end_to_end_id: Option<String>,
    /// The transaction ID of the original transfer (`OrgnlTxId`). Only reports between banks have one.
    pub transaction_id: Option<String>,
    /// The unique end-to-end transaction reference of the original transfer (`OrgnlUETR`).
    pub uetr: Option<String>,
    /// The transfer's status, with its reasons and the bank's reference.
    pub outcome: Outcome,
}

/// Identifies the message that a report refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginalMessage {
    /// The ID of the message that the status report answers; `NOTPROVIDED` if it could not be read.
    pub message_id: String,
    /// Message name, such as `pain.001.001.09`.
    pub name: String,
    /// Creation time.
    pub created: Option<IsoDateTime>,
    /// The number of transfers in the message that the status report answers, if known.
    pub transfers: Option<u64>,
}

impl OriginalMessage {
    /// Reads what it can of the ID, creation time and transfer count of a message that failed validation, so that the
    /// rejection report can refer to it. An unreadable ID becomes `NOTPROVIDED`. `name` is the expected message type,
    /// and is used unless the message states another version of it.
    pub fn peek(bytes: &[u8], name: &str) -> Self {
        let document = crate::messages::xml::parse(bytes).ok();
        let header = document
            .as_ref()
            .and_then(|document| document.root.children.first()?.child("GrpHdr"));
        let version = document
            .as_ref()
            .and_then(|document| document.namespace.rsplit(':').next());
        let valid = |element: &&str, kind: Value| kind.check(element).is_ok();
        let at = |name: &str| header.and_then(|header| header.text_at(&[name]));

        Self {
            message_id: at("MsgId")
                .filter(|id| valid(id, Value::Text(35)))
                .unwrap_or(UNKNOWN)
                .to_owned(),
            name: version
                .filter(|version| {
                    version.get(..8) == name.get(..8) && valid(version, Value::Text(35))
                })
                .unwrap_or(name)
                .to_owned(),
            created: at("CreDtTm").and_then(|text| text.parse().ok()),
            transfers: at("NbOfTxs")
                .filter(|count| valid(count, Value::Count))
                .and_then(|count| count.parse().ok()),
        }
    }
}

/// Status of a payment instruction in a `pain.002`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstructionStatus {
    /// The ID of the original payment instruction (`OrgnlPmtInfId`).
    pub id: String,
    /// The overall status of the payment instruction, which summarizes the statuses of its transfers.
    pub status: Option<Status>,
    /// The reasons for the status of the batch as a whole, such as why it was rejected.
    pub reasons: Vec<Reason>,
    /// Transfer statuses; empty if the whole instruction was rejected.
    pub transfers: Vec<TransferStatus>,
}

/// A payment status report: [`pain.002`](Report::write_pain002) or [`pacs.002`](Report::write_pacs002).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Message ID, assigned by this bank.
    pub message_id: String,
    /// Creation time.
    pub created: IsoDateTime,
    /// The identification of the payment message that this report answers.
    pub original: OriginalMessage,
    /// The status of the original message as a whole.
    pub status: Option<Status>,
    /// The reasons for the status of the original message as a whole, such as why it was rejected.
    pub reasons: Vec<Reason>,
    /// The status of each payment instruction (batch of transfers) in the customer's original message. Only a
    /// `pain.002` report uses this list.
    pub instructions: Vec<InstructionStatus>,
    /// The status of each transfer in the other bank's original message. Only a `pacs.002` report uses this list.
    pub transfers: Vec<TransferStatus>,
}

/// The ID and the creation time of a payment status report itself, for the report's group header (`GrpHdr`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupHeader {
    /// Message ID, at most 35 characters.
    pub message_id: String,
    /// Creation time.
    pub created: IsoDateTime,
}

impl Report {
    /// Builds the report for a message rejected as a whole.
    pub fn rejection(
        header: GroupHeader,
        original: OriginalMessage,
        errors: &MessageErrors,
    ) -> Self {
        Self {
            message_id: header.message_id,
            created: header.created,
            original,
            status: Some(Status::Rejected),
            reasons: Reason::of(errors),
            instructions: Vec::new(),
            transfers: Vec::new(),
        }
    }

    /// Builds the status report (`pain.002`) that answers a customer's payment file. `outcome` is called for the status
    /// of each valid transfer, and invalid transfers are reported as rejected.
    pub fn to_customer(
        header: GroupHeader,
        message: &pain001::Initiation,
        mut outcome: impl FnMut(&pain001::Instruction, &pain001::Transfer) -> Outcome,
    ) -> Self {
        let mut instructions = Vec::new();
        for batch in &message.instructions {
            let accepted = batch.transfers.iter().map(|transfer| TransferStatus {
                instruction_id: transfer.instruction_id.clone(),
                end_to_end_id: Some(transfer.end_to_end_id.clone()),
                transaction_id: None,
                uetr: transfer.uetr.clone(),
                outcome: outcome(batch, transfer),
            });
            let accepted: Vec<_> = accepted.collect();
            let rejected = batch.rejected.iter().map(|rejected| TransferStatus {
                instruction_id: identifier(rejected.instruction_id.as_ref()),
                end_to_end_id: identifier(rejected.end_to_end_id.as_ref()),
                transaction_id: None,
                uetr: None,
                outcome: Outcome::rejected(&rejected.errors),
            });

            let transfers: Vec<_> = accepted.into_iter().chain(rejected).collect();
            let status = Status::of_group(transfers.iter().map(|transfer| transfer.outcome.status));
            instructions.push(InstructionStatus {
                id: batch.id.clone(),
                status,
                reasons: Vec::new(),
                transfers,
            });
        }

        instructions.extend(message.rejected.iter().map(|rejected| InstructionStatus {
            id: identifier(rejected.id.as_ref()).unwrap_or_else(|| UNKNOWN.into()),
            status: Some(Status::Rejected),
            reasons: Reason::of(&rejected.errors),
            transfers: Vec::new(),
        }));

        let count = |batch: &pain001::Instruction| batch.transfers.len() + batch.rejected.len();
        let rejected: usize = message
            .rejected
            .iter()
            .map(|rejected| rejected.transfers)
            .sum();
        let transfers = message.instructions.iter().map(count).sum::<usize>() + rejected;

        Self {
            message_id: header.message_id,
            created: header.created,
            original: OriginalMessage {
                message_id: message.message_id.clone(),
                name: message.name.into(),
                created: Some(message.created),
                transfers: Some(transfers as u64),
            },
            status: Status::of_group(
                instructions
                    .iter()
                    .filter_map(|instruction| instruction.status),
            ),
            reasons: Vec::new(),
            instructions,
            transfers: Vec::new(),
        }
    }

    /// Builds the status report (`pacs.002`) that answers another bank's transfers. `outcome` is called for the status
    /// of each valid transfer, and invalid transfers are reported as rejected.
    pub fn to_bank(
        header: GroupHeader,
        message: &pacs008::Transfers,
        mut outcome: impl FnMut(&pacs008::Transfer) -> Outcome,
    ) -> Self {
        let accepted = message.transfers.iter().map(|transfer| TransferStatus {
            instruction_id: transfer.instruction_id.clone(),
            end_to_end_id: Some(transfer.end_to_end_id.clone()),
            transaction_id: transfer.transaction_id.clone(),
            uetr: transfer.uetr.clone(),
            outcome: outcome(transfer),
        });
        let accepted: Vec<_> = accepted.collect();
        let rejected = message.rejected.iter().map(|rejected| TransferStatus {
            instruction_id: identifier(rejected.instruction_id.as_ref()),
            end_to_end_id: identifier(rejected.end_to_end_id.as_ref()),
            transaction_id: identifier(rejected.transaction_id.as_ref()),
            uetr: None,
            outcome: Outcome::rejected(&rejected.errors),
        });

        let transfers: Vec<_> = accepted.into_iter().chain(rejected).collect();
        Self {
            message_id: header.message_id,
            created: header.created,
            original: OriginalMessage {
                message_id: message.message_id.clone(),
                name: pacs008::NAME.into(),
                created: Some(message.created),
                transfers: Some(transfers.len() as u64),
            },
            status: Status::of_group(transfers.iter().map(|transfer| transfer.outcome.status)),
            reasons: Vec::new(),
            instructions: Vec::new(),
            transfers,
        }
    }
}

/// Returns the identifier of a rejected transfer for use in the status report; `None` if it is missing or is not valid
/// text of at most 35 characters.
fn identifier(id: Option<&String>) -> Option<String> {
    id.filter(|id| Value::Text(35).check(id).is_ok()).cloned()
}
