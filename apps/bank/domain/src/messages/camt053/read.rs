//! Parser for `camt.053` statements.

use jiff::civil::Date;

use super::summary::Summary;
use super::{
    Balance, Details, Entry, NAMESPACE, SCHEMA, Statement, Statements, TransactionCode, path_of,
};
use crate::messages::common::{
    Account, Agent, CodeChoice, Party, Remittance, missing_element, optional_date, optional_text,
    parse_document, required, required_date_time, required_money, required_text,
};
use crate::messages::error::{MessageError, MessageErrorCode, MessageErrors, Scope};
use crate::messages::schema::check;
use crate::messages::xml::Element;
use crate::money::Money;

/// Parses statements and validates their schema, balances and totals.
pub fn read(bytes: &[u8]) -> Result<Statements, MessageErrors> {
    let document = parse_document(bytes, &[NAMESPACE], &SCHEMA)?;
    check(&document.root, &SCHEMA).into_result()?;

    let body = required(&document.root, "BkToCstmrStmt")?;
    let header = required(body, "GrpHdr")?;
    let mut statements = Vec::new();
    for (index, element) in body.children_named("Stmt").enumerate() {
        let statement = read_statement(element)?;
        statement.check_balance(&path_of(index))?;

        let summary = Summary::of(&statement.entries);
        if element
            .child("TxsSummry")
            .is_some_and(|declared| !summary.matches(declared))
        {
            let path = format!("{}/TxsSummry", path_of(index));
            let detail = "the summary does not match the entries".into();
            return Err(MessageError {
                path,
                code: MessageErrorCode::SumMismatch,
                detail,
                scope: Scope::Message,
            }
            .into());
        }

        statements.push(statement);
    }

    Ok(Statements {
        message_id: required_text(header, "MsgId")?,
        created: required_date_time(header, "CreDtTm")?,
        statements,
    })
}

fn read_signed(element: &Element) -> Result<Money, MessageError> {
    let amount = required_money(element, "Amt")?;
    if element.text_at(&["CdtDbtInd"]) == Some("DBIT") {
        amount
            .checked_neg()
            .map_err(|_| missing_element(element, "Amt"))
    } else {
        Ok(amount)
    }
}

fn read_day(element: &Element, name: &str) -> Result<Date, MessageError> {
    optional_date(required(element, name)?, "Dt").ok_or_else(|| missing_element(element, name))
}

fn read_statement(element: &Element) -> Result<Statement, MessageError> {
    let account = required(element, "Acct")?;
    let balance = |code: &str| {
        let mut found = element
            .children_named("Bal")
            .filter(|bal| bal.text_at(&["Tp", "CdOrPrtry", "Cd"]) == Some(code));
        match (found.next(), found.next()) {
            (Some(found), None) => Ok(Balance {
                amount: read_signed(found)?,
                day: read_day(found, "Dt")?,
            }),
            _ => Err(missing_element(element, &format!("Bal with {code}, once"))),
        }
    };

    let period = |period: &Element| {
        Ok((
            required_date_time(period, "FrDtTm")?,
            required_date_time(period, "ToDtTm")?,
        ))
    };
    Ok(Statement {
        id: required_text(element, "Id")?,
        sequence: element
            .text_at(&["ElctrncSeqNb"])
            .and_then(|text| text.parse().ok()),
        created: element
            .text_at(&["CreDtTm"])
            .and_then(|text| text.parse().ok()),
        period: element.child("FrToDt").map(period).transpose()?,
        account: Account::read(account)?,
        owner: account.child("Ownr").map(Party::read).transpose()?,
        servicer: account.child("Svcr").map(Agent::read).transpose()?,
        opening: balance("OPBD")?,
        closing: balance("CLBD")?,
        entries: element
            .children_named("Ntry")
            .map(read_entry)
            .collect::<Result<_, _>>()?,
    })
}

fn read_entry(element: &Element) -> Result<Entry, MessageError> {
    let amount = read_signed(element)?;
    let details = element
        .child("NtryDtls")
        .and_then(|details| details.child("TxDtls"));
    if let Some(details) = details
        && read_signed(details)? != amount
    {
        return Err(MessageError {
            path: "Ntry/NtryDtls/TxDtls/Amt".into(),
            code: MessageErrorCode::SumMismatch,
            detail: "the amount does not match the entry".into(),
            scope: Scope::Message,
        });
    }

    let domain = required(required(element, "BkTxCd")?, "Domn")?;
    let family = required(domain, "Fmly")?;
    Ok(Entry {
        reference: optional_text(element, "NtryRef"),
        amount,
        reversal: element
            .text_at(&["RvslInd"])
            .is_some_and(|flag| matches!(flag, "true" | "1")),
        booked_on: read_day(element, "BookgDt")?,
        value_on: read_day(element, "ValDt")?,
        servicer_reference: optional_text(element, "AcctSvcrRef"),
        code: TransactionCode {
            domain: required_text(domain, "Cd")?,
            family: required_text(family, "Cd")?,
            subfamily: required_text(family, "SubFmlyCd")?,
        },
        details: details.map(read_details).transpose()?,
        info: optional_text(element, "AddtlNtryInf"),
    })
}

fn read_details(element: &Element) -> Result<Details, MessageError> {
    let id = |name: &str| element.text_at(&["Refs", name]).map(str::to_owned);
    let parties = element.child("RltdPties");
    let party = |name: &str| {
        let party = parties.and_then(|parties| parties.child(name)?.child("Pty"));
        party.map(Party::read).transpose()
    };
    let account = |name: &str| {
        parties
            .and_then(|parties| parties.child(name))
            .map(Account::read)
            .transpose()
    };

    Ok(Details {
        instruction_id: id("InstrId"),
        end_to_end_id: id("EndToEndId"),
        uetr: id("UETR"),
        transaction_id: id("TxId"),
        debtor: party("Dbtr")?,
        debtor_account: account("DbtrAcct")?,
        creditor: party("Cdtr")?,
        creditor_account: account("CdtrAcct")?,
        purpose: element.child("Purp").map(CodeChoice::read).transpose()?,
        remittance: Remittance::read(element),
        return_reason: element
            .child("RtrInf")
            .and_then(|information| information.child("Rsn"))
            .map(CodeChoice::read)
            .transpose()?,
    })
}
