//! Parser for `pacs.008`.

use super::rules::validate;
use super::{
    Charge, Method, NAMESPACE, Priority, RejectedTransfer, SCHEMA, Settlement, Transfer, Transfers,
};
use crate::messages::DateWindow;
use crate::messages::common::{
    Account, Agent, ChargeBearer, CodeChoice, Party, PaymentType, Remittance, optional_date,
    optional_money, optional_text, parse_document, required, required_date_time, required_money,
    required_text,
};
use crate::messages::error::{MessageError, MessageErrors, Scope};
use crate::messages::schema::{Validation, check};
use crate::messages::xml::Element;

/// Parses a message into valid and rejected transfers. `Err` rejects the whole message.
pub fn read(bytes: &[u8], window: DateWindow) -> Result<Transfers, MessageErrors> {
    let document = parse_document(bytes, &[NAMESPACE], &SCHEMA)?;
    let mut validation = check(&document.root, &SCHEMA);
    let body = required(&document.root, "FIToFICstmrCdtTrf").map_err(MessageErrors::from)?;
    validate(body, Some(window), &mut validation);
    if let Some(errors) = validation.take(Scope::Message) {
        return Err(errors);
    }

    Ok(message(body, &mut validation)?)
}

fn message(body: &Element, validation: &mut Validation) -> Result<Transfers, MessageError> {
    let header = required(body, "GrpHdr")?;
    let settlement = required(header, "SttlmInf")?;
    let method = settlement.text_at(&["SttlmMtd"]);
    let method = Method::ALL
        .into_iter()
        .find(|known| Some(known.code()) == method);
    let mut transfers = Vec::new();
    let mut rejected = Vec::new();

    for (index, element) in body.children_named("CdtTrfTxInf").enumerate() {
        match validation.take(Scope::Transfer(0, index)) {
            None => transfers.push(transfer(element, header)?),
            Some(errors) => {
                let id = |name: &str| element.text_at(&["PmtId", name]).map(str::to_owned);
                rejected.push(RejectedTransfer {
                    index,
                    instruction_id: id("InstrId"),
                    end_to_end_id: id("EndToEndId"),
                    transaction_id: id("TxId"),
                    errors,
                });
            }
        }
    }

    Ok(Transfers {
        message_id: required_text(header, "MsgId")?,
        created: required_date_time(header, "CreDtTm")?,
        settlement: Settlement {
            method: method
                .ok_or_else(|| crate::messages::common::missing_element(settlement, "SttlmMtd"))?,
            account: settlement
                .child("SttlmAcct")
                .map(Account::read)
                .transpose()?,
            clearing_system: settlement
                .child("ClrSys")
                .map(CodeChoice::read)
                .transpose()?,
        },
        payment_type: header
            .child("PmtTpInf")
            .map(PaymentType::read)
            .transpose()?,
        instructing_agent: header.child("InstgAgt").map(Agent::read).transpose()?,
        instructed_agent: header.child("InstdAgt").map(Agent::read).transpose()?,
        transfers,
        rejected,
    })
}

fn transfer(element: &Element, header: &Element) -> Result<Transfer, MessageError> {
    let id = required(element, "PmtId")?;
    let party = |name: &str| element.child(name).map(Party::read).transpose();
    let agent = |name: &str| element.child(name).map(Agent::read).transpose();
    let absent = |name: &str| crate::messages::common::missing_element(element, name);
    let settled_on =
        optional_date(element, "IntrBkSttlmDt").or_else(|| optional_date(header, "IntrBkSttlmDt"));
    let charge = |charge: &Element| {
        Ok(Charge {
            amount: required_money(charge, "Amt")?,
            agent: Agent::read(required(charge, "Agt")?)?,
        })
    };

    let priority = element.text_at(&["SttlmPrty"]);
    Ok(Transfer {
        instruction_id: optional_text(id, "InstrId"),
        end_to_end_id: required_text(id, "EndToEndId")?,
        transaction_id: optional_text(id, "TxId"),
        uetr: optional_text(id, "UETR"),
        clearing_reference: optional_text(id, "ClrSysRef"),
        payment_type: element
            .child("PmtTpInf")
            .map(PaymentType::read)
            .transpose()?,
        amount: required_money(element, "IntrBkSttlmAmt")?,
        settled_on: settled_on.ok_or_else(|| absent("IntrBkSttlmDt"))?,
        priority: Priority::ALL
            .into_iter()
            .find(|known| Some(known.code()) == priority),
        accepted: element
            .text_at(&["AccptncDtTm"])
            .and_then(|text| text.parse().ok()),
        instructed: optional_money(element, "InstdAmt"),
        charge_bearer: ChargeBearer::read(element).ok_or_else(|| absent("ChrgBr"))?,
        charges: element
            .children_named("ChrgsInf")
            .map(charge)
            .collect::<Result<_, MessageError>>()?,
        instructing_agent: agent("InstgAgt")?,
        instructed_agent: agent("InstdAgt")?,
        intermediary: agent("IntrmyAgt1")?,
        ultimate_debtor: party("UltmtDbtr")?,
        initiating_party: party("InitgPty")?,
        debtor: Party::read(required(element, "Dbtr")?)?,
        debtor_account: Account::read(required(element, "DbtrAcct")?)?,
        debtor_agent: Agent::read(required(element, "DbtrAgt")?)?,
        creditor_agent: Agent::read(required(element, "CdtrAgt")?)?,
        creditor: Party::read(required(element, "Cdtr")?)?,
        creditor_account: Account::read(required(element, "CdtrAcct")?)?,
        ultimate_creditor: party("UltmtCdtr")?,
        purpose: element.child("Purp").map(CodeChoice::read).transpose()?,
        remittance: Remittance::read(element),
    })
}
