//! Table-driven validation tests: each case mutates a valid message and expects an error code and path.

use dujiang_bank_domain::messages::{MessageErrorCode, pacs008, pain001, xml};
use jiff::civil::date;

use super::samples::{CLEARED, WAGES, assert_error, cleared, terms, wages};

#[test]
fn parses_valid_messages() {
    let message = wages("W-1", "W-1").unwrap();
    assert!(message.rejected.is_empty());
    assert!(
        message
            .instructions
            .iter()
            .all(|batch| batch.rejected.is_empty())
    );

    let batch = &message.instructions[0];
    assert_eq!(
        (batch.debtor.name.as_deref(), batch.transfers.len()),
        (Some("青神县竹编专业合作社"), 2)
    );
    assert_eq!(batch.transfers[0].amount.to_string(), "4200.50 CNY");
    assert_eq!(batch.transfers[0].creditor.name.as_deref(), Some("王小丫"));
    assert_eq!(batch.transfers[0].remittance.lines, ["十一月工资 & 补贴"]);
    assert_eq!(
        batch.transfers[1].creditor.name.as_deref(),
        Some("𠮷田 and O'Neil")
    );

    let message = cleared("T1", "T1").unwrap();
    assert_eq!((message.transfers.len(), message.rejected.len()), (2, 0));
    assert_eq!(message.transfers[1].settled_on, date(2026, 11, 23));
}

#[test]
fn keeps_structured_remittance() {
    let structured = "</Ustrd><Strd><RfrdDocInf><Nb>F-7</Nb></RfrdDocInf><RfrdDocAmt><RmtdAmt Ccy=\"CNY\">1.50</RmtdAmt></RfrdDocAmt>\
        <CdtrRefInf><Ref>INV-1</Ref></CdtrRefInf></Strd>";
    let remittance = wages("</Ustrd>", structured)
        .unwrap()
        .instructions
        .remove(0)
        .transfers
        .remove(0)
        .remittance;
    assert_eq!(remittance.lines, ["十一月工资 & 补贴", "F-7 1.50 CNY"]);
    assert_eq!(remittance.references, ["INV-1"]);
}

#[test]
fn header_error_rejects_message() {
    let cases = [
        (
            "<NbOfTxs>2</NbOfTxs><CtrlSum>8200.50",
            "<NbOfTxs>3</NbOfTxs><CtrlSum>8200.50",
            MessageErrorCode::CountMismatch,
            "GrpHdr/NbOfTxs",
        ),
        (
            "8200.50",
            "8200.51",
            MessageErrorCode::SumMismatch,
            "GrpHdr/CtrlSum",
        ),
        (
            "8200.50",
            "8200.500000001",
            MessageErrorCode::SumMismatch,
            "GrpHdr/CtrlSum",
        ),
        (
            "8200.50",
            "8.2e3",
            MessageErrorCode::ValueNumber,
            "GrpHdr/CtrlSum",
        ),
        (
            "<MsgId>WAGES-2026-11</MsgId>",
            "",
            MessageErrorCode::ElementMissing,
            "GrpHdr/MsgId",
        ),
        (
            "<MsgId>WAGES-2026-11</MsgId>",
            "<MsgId> </MsgId>",
            MessageErrorCode::ValueEmpty,
            "GrpHdr/MsgId",
        ),
        (
            "<MsgId>WAGES-2026-11",
            "<MsgId>123456789012345678901234567890123456",
            MessageErrorCode::ValueTooLong,
            "GrpHdr/MsgId",
        ),
        (
            "<MsgId>",
            "<MsgID>1</MsgID><MsgId>",
            MessageErrorCode::ElementUnknown,
            "GrpHdr/MsgID",
        ),
        (
            "<MsgId>",
            "<MsgId>0</MsgId><MsgId>",
            MessageErrorCode::ElementRepeated,
            "GrpHdr/MsgId",
        ),
        (
            "<MsgId>",
            "<NbOfTxs>2</NbOfTxs><MsgId>",
            MessageErrorCode::ElementMisplaced,
            "GrpHdr/MsgId",
        ),
        (
            "<MsgId>",
            "<MsgId lang=\"zh\">",
            MessageErrorCode::AttributeUnknown,
            "GrpHdr/MsgId",
        ),
        (
            "08:15:00+08:00",
            "25:15:00+08:00",
            MessageErrorCode::ValueDate,
            "GrpHdr/CreDtTm",
        ),
        (
            "<GrpHdr>",
            "<GrpHdr>text",
            MessageErrorCode::ElementContent,
            "/GrpHdr",
        ),
        (
            "<InitgPty><Nm>",
            "<InitgPty><Nm><b/>",
            MessageErrorCode::ElementContent,
            "InitgPty/Nm",
        ),
    ];
    for (from, to, code, path) in cases {
        assert_error(&wages(from, to).expect_err(to), code, path);
    }
}

#[test]
fn instruction_error_rejects_batch() {
    let cases = [
        (
            "<PmtMtd>TRF",
            "<PmtMtd>CHK",
            MessageErrorCode::ElementUnsupported,
            "PmtInf[1]/PmtMtd",
        ),
        (
            "<CtrlSum>8200.5<",
            "<CtrlSum>8200<",
            MessageErrorCode::SumMismatch,
            "PmtInf[1]/CtrlSum",
        ),
        (
            "<Dt>2026-11-24",
            "<Dt>2026-11-22",
            MessageErrorCode::DatePast,
            "PmtInf[1]/ReqdExctnDt",
        ),
        (
            "<Dt>2026-11-24",
            "<Dt>2028-11-24",
            MessageErrorCode::DateTooFar,
            "PmtInf[1]/ReqdExctnDt",
        ),
        (
            "<Dt>2026-11-24",
            "<Dt>2026-11-31",
            MessageErrorCode::ValueDate,
            "PmtInf[1]/ReqdExctnDt/Dt",
        ),
        (
            "<Ccy>CNY",
            "<Ccy>ABC",
            MessageErrorCode::CurrencyUnknown,
            "DbtrAcct/Ccy",
        ),
        (
            "402651000011",
            "40265100001",
            MessageErrorCode::AgentIdentifier,
            "ClrSysMmbId/MmbId",
        ),
        (
            "<Dbtr><Nm>青神县竹编专业合作社</Nm></Dbtr>",
            "",
            MessageErrorCode::ElementMissing,
            "PmtInf[1]/Dbtr",
        ),
    ];
    for (from, to, code, path) in cases {
        let message = wages(from, to).expect(to);
        assert_eq!(
            (message.instructions.len(), message.rejected.len()),
            (0, 1),
            "{to}"
        );
        assert_error(&message.rejected[0].errors, code, path);
        assert_eq!(message.rejected[0].transfers, 2);
    }
}

#[test]
fn transfer_error_rejects_only_transfer() {
    let cases = [
        (
            "\"CNY\">4200.50<",
            "\"JPY\">4200.50<",
            MessageErrorCode::AmountDecimals,
            "Amt/InstdAmt",
        ),
        (
            "GB29",
            "GB30",
            MessageErrorCode::AccountCheckDigits,
            "CdtrAcct/Id/IBAN",
        ),
        (
            "PCBCCNBJSCX",
            "PCBCCNBJS",
            MessageErrorCode::AgentIdentifier,
            "FinInstnId/BICFI",
        ),
        (
            "<BICFI>PCBCCNBJSCX</BICFI>",
            "",
            MessageErrorCode::AgentIdentifier,
            "CdtrAgt/FinInstnId",
        ),
        (
            "<EndToEndId>W-2",
            "<EndToEndId>W-1",
            MessageErrorCode::IdentifierDuplicate,
            "CdtTrfTxInf[2]/PmtId/EndToEndId",
        ),
        (
            "<InstrId>2",
            "<InstrId>1",
            MessageErrorCode::IdentifierDuplicate,
            "CdtTrfTxInf[2]/PmtId/InstrId",
        ),
        (
            "<EndToEndId>W-2</EndToEndId>",
            "",
            MessageErrorCode::ElementMissing,
            "CdtTrfTxInf[2]/PmtId/EndToEndId",
        ),
        (
            "<Nm>王小丫</Nm>",
            "",
            MessageErrorCode::ElementRequired,
            "CdtTrfTxInf[1]/Cdtr/Nm",
        ),
        (
            "<CdtrAgt>",
            "<ChqInstr/><CdtrAgt>",
            MessageErrorCode::ElementUnsupported,
            "ChqInstr",
        ),
        (
            "<Amt><InstdAmt Ccy=\"CNY\">4000",
            "<ChrgBr>DEBT</ChrgBr><Amt><InstdAmt Ccy=\"CNY\">4000",
            MessageErrorCode::ElementMisplaced,
            "CdtTrfTxInf[2]/Amt",
        ),
        (
            "<Amt><InstdAmt Ccy=\"CNY\">4000",
            "<Amt><InstdAmt>4000",
            MessageErrorCode::AttributeMissing,
            "Amt/InstdAmt",
        ),
        (
            "<Amt><InstdAmt Ccy=\"CNY\">4000",
            "<Amt><InstdAmt Ccy=\"cny\">4000",
            MessageErrorCode::CurrencyUnknown,
            "Amt/InstdAmt",
        ),
        (
            "<InstrId>2",
            "<UETR>6f9619ff-8b86-d011-b42d-00cf4fc964ff</UETR><InstrId>2",
            MessageErrorCode::ValuePattern,
            "PmtId/UETR",
        ),
    ];

    for (from, to, code, path) in cases {
        let message = wages(from, to).expect(to);
        let batch = &message.instructions[0];
        assert_eq!(
            (batch.transfers.len(), batch.rejected.len()),
            (1, 1),
            "{to}"
        );
        assert_error(&batch.rejected[0].errors, code, path);
    }

    // Adjust the control sums to isolate the zero amount.
    let zero = WAGES
        .replace(">4000<", ">0<")
        .replace("8200.50", "4200.50")
        .replace("8200.5", "4200.5");
    let message = pain001::read(zero.as_bytes(), terms()).unwrap();
    assert_error(
        &message.instructions[0].rejected[0].errors,
        MessageErrorCode::AmountZero,
        "CdtTrfTxInf[2]/Amt/InstdAmt",
    );
}

#[test]
fn malformed_amount_fails_control_sum() {
    assert_error(
        &wages(">4000<", ">4 000<").unwrap_err(),
        MessageErrorCode::SumMismatch,
        "GrpHdr/CtrlSum",
    );
}

#[test]
fn validates_pacs008_rules() {
    let whole = [
        (
            "150.00",
            "150.01",
            MessageErrorCode::SumMismatch,
            "GrpHdr/TtlIntrBkSttlmAmt",
        ),
        (
            "\"CNY\">50.00",
            "\"USD\">50.00",
            MessageErrorCode::CurrencyMixed,
            "GrpHdr/TtlIntrBkSttlmAmt",
        ),
        (
            "<NbOfTxs>2",
            "<NbOfTxs>1",
            MessageErrorCode::CountMismatch,
            "GrpHdr/NbOfTxs",
        ),
        (
            "CLRG</SttlmMtd>",
            "CLRG</SttlmMtd><SttlmAcct><Id><Othr><Id>1</Id></Othr></Id></SttlmAcct>",
            MessageErrorCode::RuleBroken,
            "SttlmInf/SttlmAcct",
        ),
        (
            "CLRG</SttlmMtd>",
            "INDA</SttlmMtd><ClrSys><Cd>CNP</Cd></ClrSys>",
            MessageErrorCode::RuleBroken,
            "SttlmInf/ClrSys",
        ),
        (
            "CLRG</SttlmMtd>",
            "COVE</SttlmMtd>",
            MessageErrorCode::ElementUnsupported,
            "SttlmInf/SttlmMtd",
        ),
        (
            "2026-11-23<",
            "2028-11-23<",
            MessageErrorCode::DateTooFar,
            "GrpHdr/IntrBkSttlmDt",
        ),
    ];

    for (from, to, code, path) in whole {
        assert_error(&cleared(from, to).expect_err(to), code, path);
    }

    let alone = [
        (
            "T2",
            "T1",
            MessageErrorCode::IdentifierDuplicate,
            "CdtTrfTxInf[2]/PmtId/TxId",
        ),
        (
            "<ChrgBr>SLEV</ChrgBr>",
            "",
            MessageErrorCode::ElementMissing,
            "CdtTrfTxInf[1]/ChrgBr",
        ),
        (
            "<Cdtr><Nm>韩梅梅</Nm></Cdtr>",
            "<Cdtr/>",
            MessageErrorCode::ElementRequired,
            "Cdtr/Nm",
        ),
        (
            "<ChrgBr>SLEV",
            "<ChrgBr>ALL",
            MessageErrorCode::ValueCode,
            "ChrgBr",
        ),
    ];

    for (from, to, code, path) in alone {
        let message = cleared(from, to).expect(to);
        assert_eq!(
            (message.transfers.len(), message.rejected.len()),
            (1, 1),
            "{to}"
        );
        assert_error(&message.rejected[0].errors, code, path);
    }

    let late = CLEARED.replacen("<IntrBkSttlmDt>2026-11-23</IntrBkSttlmDt>", "", 1);
    let message = pacs008::read(late.as_bytes(), terms()).unwrap();
    assert_eq!(message.rejected.len(), 2, "no day of settlement anywhere");
}

#[test]
fn pacs008_allows_only_duplicate_end_to_end_ids() {
    let uetr = "<UETR>6f9619ff-8b86-4011-b42d-00cf4fc964ff</UETR>";
    let first = format!("<TxId>T1</TxId>{uetr}");
    let second = format!("<TxId>T2</TxId>{uetr}");
    let cases = [
        (
            "<EndToEndId>SALARY</EndToEndId>",
            "<TxId>T1</TxId>",
            "<TxId>T2</TxId>",
            None,
        ),
        (
            "<EndToEndId>SALARY</EndToEndId>",
            "<TxId>T1</TxId>",
            "<TxId>T1</TxId>",
            Some("PmtId/TxId"),
        ),
        (
            "<EndToEndId>SALARY</EndToEndId>",
            &first,
            &second,
            Some("PmtId/UETR"),
        ),
        (
            "<InstrId>1</InstrId><EndToEndId>SALARY</EndToEndId>",
            "<TxId>T1</TxId>",
            "<TxId>T2</TxId>",
            Some("PmtId/InstrId"),
        ),
    ];

    for (same, first, second, violation) in cases {
        let document = CLEARED
            .replace("<EndToEndId>NOTPROVIDED</EndToEndId>", same)
            .replace("<TxId>T1</TxId>", first)
            .replace("<TxId>T2</TxId>", second);
        let message = pacs008::read(document.as_bytes(), terms()).unwrap();
        assert_eq!(
            message.rejected.len(),
            usize::from(violation.is_some()),
            "{same}{first} and {second}"
        );

        if let Some(path) = violation {
            assert_error(
                &message.rejected[0].errors,
                MessageErrorCode::IdentifierDuplicate,
                path,
            );
            continue;
        }

        let written = pacs008::write(&message).unwrap();
        assert_eq!(
            pacs008::read(&written, terms()).unwrap(),
            message,
            "round trip"
        );
    }
}

#[test]
fn rejects_every_invalid_transfer() {
    let transfer = |index: usize| {
        let iban = if index.is_multiple_of(2) {
            "GB29NWBK60161331926819"
        } else {
            "GB30NWBK60161331926819"
        };
        format!(
            "<CdtTrfTxInf><PmtId><EndToEndId>E{index}</EndToEndId></PmtId><Amt><InstdAmt Ccy=\"CNY\">1</InstdAmt></Amt>\
             <Cdtr><Nm>某</Nm></Cdtr><CdtrAcct><Id><IBAN>{iban}</IBAN></Id></CdtrAcct></CdtTrfTxInf>"
        )
    };

    let (head, rest) = WAGES.split_once("<CdtTrfTxInf>").unwrap();
    let (_, tail) = rest.rsplit_once("</CdtTrfTxInf>").unwrap();
    let document = |count: usize| {
        let transfers: String = (0..count).map(transfer).collect();
        format!("{head}{transfers}{tail}")
            .replace("<NbOfTxs>2<", &format!("<NbOfTxs>{count}<"))
            .replace("8200.50", &count.to_string())
            .replace("8200.5", &count.to_string())
    };

    let message = pain001::read(document(400).as_bytes(), terms()).unwrap();
    let batch = &message.instructions[0];
    assert_eq!((batch.transfers.len(), batch.rejected.len()), (200, 200));
    assert!(
        batch
            .rejected
            .iter()
            .all(|rejected| rejected.index % 2 == 1)
    );

    let much = document(dujiang_bank_domain::messages::TRANSFERS_MAX + 1);
    assert_error(
        &pain001::read(much.as_bytes(), terms()).unwrap_err(),
        MessageErrorCode::XmlTooLarge,
        "/Document",
    );
}

#[test]
fn debug_redacts_personal_data() {
    let with_id = WAGES.replace(
        "<Nm>王小丫</Nm>",
        "<Nm>王小丫</Nm><Id><PrvtId><Othr><Id>11010519491231002X</Id></Othr></PrvtId></Id>",
    );
    let message = pain001::read(with_id.as_bytes(), terms()).unwrap();
    let printed = format!("{message:?} {:?}", xml::parse(with_id.as_bytes()).unwrap());

    for secret in [
        "11010519491231002X",
        "6200010000000025",
        "GB29NWBK60161331926819",
    ] {
        assert!(!printed.contains(secret), "{secret} in {printed}");
    }
}

#[test]
fn error_codes_are_unique_and_complete() {
    let mut texts: Vec<_> = MessageErrorCode::ALL
        .iter()
        .map(|code| code.as_str())
        .collect();
    texts.sort_unstable();
    texts.dedup();
    assert_eq!(texts.len(), MessageErrorCode::ALL.len());
    assert!(
        MessageErrorCode::ALL
            .iter()
            .all(|code| code.reason().len() == 4 && !code.remedy().is_empty())
    );
}
