//! Serializer for `pacs.008`.

use super::rules::validate;
use super::{Charge, NAMESPACE, Priority, SCHEMA, Transfer, Transfers};
use crate::messages::common::{Agent, ElementBuilder, Party, PaymentType, write_document};
use crate::messages::error::MessageErrors;
use crate::messages::totals::sum;
use crate::messages::value::ExactDecimal;
use crate::messages::xml::Element;

/// Serializes the transfers as a `pacs.008` message, with their count and control sum. The whole message is rejected if
/// any part is invalid. Applies all validation except date checks.
pub fn write(message: &Transfers) -> Result<Vec<u8>, MessageErrors> {
    let amounts: Vec<_> = message
        .transfers
        .iter()
        .map(|transfer| ExactDecimal::of(transfer.amount))
        .collect();
    let settlement = ElementBuilder::new("SttlmInf")
        .text("SttlmMtd", message.settlement.method.code())
        .optional(
            message
                .settlement
                .account
                .as_ref()
                .map(|account| account.write("SttlmAcct")),
        )
        .optional(
            message
                .settlement
                .clearing_system
                .as_ref()
                .map(|system| system.write("ClrSys")),
        )
        .build();

    let header = ElementBuilder::new("GrpHdr")
        .text("MsgId", &message.message_id)
        .text("CreDtTm", message.created)
        .text("NbOfTxs", amounts.len())
        .optional_text("CtrlSum", sum(&amounts))
        .push(settlement)
        .optional(message.payment_type.as_ref().map(PaymentType::write))
        .optional(
            message
                .instructing_agent
                .as_ref()
                .map(|agent| agent.write("InstgAgt")),
        )
        .optional(
            message
                .instructed_agent
                .as_ref()
                .map(|agent| agent.write("InstdAgt")),
        )
        .build();

    let transfers = message.transfers.iter().map(write_transfer);
    let body = ElementBuilder::new("FIToFICstmrCdtTrf")
        .push(header)
        .extend(transfers)
        .build();
    write_document(NAMESPACE, &SCHEMA, body, |body, validation| {
        validate(body, None, validation);
    })
}

fn write_transfer(transfer: &Transfer) -> Element {
    let id = ElementBuilder::new("PmtId")
        .optional_text("InstrId", transfer.instruction_id.as_ref())
        .text("EndToEndId", &transfer.end_to_end_id)
        .optional_text("TxId", transfer.transaction_id.as_ref())
        .optional_text("UETR", transfer.uetr.as_ref())
        .optional_text("ClrSysRef", transfer.clearing_reference.as_ref())
        .build();
    let charge = |charge: &Charge| {
        ElementBuilder::new("ChrgsInf")
            .money("Amt", charge.amount)
            .push(charge.agent.write("Agt"))
            .build()
    };

    let agent = |name: &str, agent: Option<&Agent>| agent.map(|agent| agent.write(name));
    let party = |name: &str, party: Option<&Party>| party.map(|party| party.write(name));
    ElementBuilder::new("CdtTrfTxInf")
        .push(id)
        .optional(transfer.payment_type.as_ref().map(PaymentType::write))
        .money("IntrBkSttlmAmt", transfer.amount)
        .text("IntrBkSttlmDt", transfer.settled_on)
        .optional_text("SttlmPrty", transfer.priority.map(Priority::code))
        .optional_text("AccptncDtTm", transfer.accepted)
        .optional_money("InstdAmt", transfer.instructed)
        .text("ChrgBr", transfer.charge_bearer.code())
        .extend(transfer.charges.iter().map(charge))
        .optional(agent("InstgAgt", transfer.instructing_agent.as_ref()))
        .optional(agent("InstdAgt", transfer.instructed_agent.as_ref()))
        .optional(agent("IntrmyAgt1", transfer.intermediary.as_ref()))
        .optional(party("UltmtDbtr", transfer.ultimate_debtor.as_ref()))
        .optional(party("InitgPty", transfer.initiating_party.as_ref()))
        .push(transfer.debtor.write("Dbtr"))
        .push(transfer.debtor_account.write("DbtrAcct"))
        .push(transfer.debtor_agent.write("DbtrAgt"))
        .push(transfer.creditor_agent.write("CdtrAgt"))
        .push(transfer.creditor.write("Cdtr"))
        .push(transfer.creditor_account.write("CdtrAcct"))
        .optional(party("UltmtCdtr", transfer.ultimate_creditor.as_ref()))
        .optional(
            transfer
                .purpose
                .as_ref()
                .map(|purpose| purpose.write("Purp")),
        )
        .optional(transfer.remittance.write())
        .build()
}
