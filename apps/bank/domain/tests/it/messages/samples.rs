//! Valid messages, and helpers that parse them after one replacement.

use dujiang_bank_domain::messages::{
    DateWindow, MessageErrorCode, MessageErrors, pacs008, pain001,
};
use jiff::civil::date;

/// Wages of a village cooperative: two transfers, one within the bank and one to another bank by its CNAPS number.
pub(super) const WAGES: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pain.001.001.09">
  <CstmrCdtTrfInitn>
    <GrpHdr>
      <MsgId>WAGES-2026-11</MsgId><CreDtTm>2026-11-23T08:15:00+08:00</CreDtTm>
      <NbOfTxs>2</NbOfTxs><CtrlSum>8200.50</CtrlSum>
      <InitgPty><Nm>青神县竹编专业合作社</Nm></InitgPty>
    </GrpHdr>
    <PmtInf>
      <PmtInfId>WAGES-2026-11-A</PmtInfId><PmtMtd>TRF</PmtMtd><NbOfTxs>2</NbOfTxs><CtrlSum>8200.5</CtrlSum>
      <PmtTpInf><CtgyPurp><Cd>SALA</Cd></CtgyPurp></PmtTpInf>
      <ReqdExctnDt><Dt>2026-11-24</Dt></ReqdExctnDt>
      <Dbtr><Nm>青神县竹编专业合作社</Nm></Dbtr>
      <DbtrAcct><Id><Othr><Id>6200010000000017</Id></Othr></Id><Ccy>CNY</Ccy></DbtrAcct>
      <DbtrAgt><FinInstnId><ClrSysMmbId><ClrSysId><Cd>CNAPS</Cd></ClrSysId><MmbId>402651000011</MmbId></ClrSysMmbId></FinInstnId></DbtrAgt>
      <CdtTrfTxInf>
        <PmtId><InstrId>1</InstrId><EndToEndId>W-1</EndToEndId></PmtId>
        <Amt><InstdAmt Ccy="CNY">4200.50</InstdAmt></Amt>
        <Cdtr><Nm>王小丫</Nm></Cdtr>
        <CdtrAcct><Id><Othr><Id>6200010000000025</Id></Othr></Id></CdtrAcct>
        <RmtInf><Ustrd>十一月工资 &amp; 补贴</Ustrd></RmtInf>
      </CdtTrfTxInf>
      <CdtTrfTxInf>
        <PmtId><InstrId>2</InstrId><EndToEndId>W-2</EndToEndId></PmtId>
        <Amt><InstdAmt Ccy="CNY">4000</InstdAmt></Amt>
        <CdtrAgt><FinInstnId><BICFI>PCBCCNBJSCX</BICFI></FinInstnId></CdtrAgt>
        <Cdtr><Nm>𠮷田 and O'Neil</Nm></Cdtr>
        <CdtrAcct><Id><IBAN>GB29NWBK60161331926819</IBAN></Id></CdtrAcct>
      </CdtTrfTxInf>
    </PmtInf>
  </CstmrCdtTrfInitn>
</Document>
"#;

pub(super) const CLEARED: &str = r#"<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08"><FIToFICstmrCdtTrf>
  <GrpHdr><MsgId>CLR-77</MsgId><CreDtTm>2026-11-23T10:00:00Z</CreDtTm><NbOfTxs>2</NbOfTxs>
    <TtlIntrBkSttlmAmt Ccy="CNY">150.00</TtlIntrBkSttlmAmt><IntrBkSttlmDt>2026-11-23</IntrBkSttlmDt>
    <SttlmInf><SttlmMtd>CLRG</SttlmMtd></SttlmInf></GrpHdr>
  <CdtTrfTxInf><PmtId><EndToEndId>NOTPROVIDED</EndToEndId><TxId>T1</TxId></PmtId>
    <IntrBkSttlmAmt Ccy="CNY">100.00</IntrBkSttlmAmt><ChrgBr>SLEV</ChrgBr>
    <Dbtr><Nm>李雷</Nm></Dbtr><DbtrAcct><Id><Othr><Id>1001</Id></Othr></Id></DbtrAcct>
    <DbtrAgt><FinInstnId><BICFI>PCBCCNBJ</BICFI></FinInstnId></DbtrAgt>
    <CdtrAgt><FinInstnId><BICFI>ABOCCNBJ</BICFI></FinInstnId></CdtrAgt>
    <Cdtr><Nm>韩梅梅</Nm></Cdtr><CdtrAcct><Id><Othr><Id>2001</Id></Othr></Id></CdtrAcct></CdtTrfTxInf>
  <CdtTrfTxInf><PmtId><EndToEndId>NOTPROVIDED</EndToEndId><TxId>T2</TxId></PmtId>
    <IntrBkSttlmAmt Ccy="CNY">50.00</IntrBkSttlmAmt><ChrgBr>SHAR</ChrgBr>
    <Dbtr><Nm>李雷</Nm></Dbtr><DbtrAcct><Id><Othr><Id>1001</Id></Othr></Id></DbtrAcct>
    <DbtrAgt><FinInstnId><BICFI>PCBCCNBJ</BICFI></FinInstnId></DbtrAgt>
    <CdtrAgt><FinInstnId><BICFI>ABOCCNBJ</BICFI></FinInstnId></CdtrAgt>
    <Cdtr><Nm>韩梅梅</Nm></Cdtr><CdtrAcct><Id><Othr><Id>2001</Id></Othr></Id></CdtrAcct></CdtTrfTxInf>
</FIToFICstmrCdtTrf></Document>"#;

pub(super) fn terms() -> DateWindow {
    DateWindow::on(date(2026, 11, 23))
}

pub(super) fn wages(from: &str, to: &str) -> Result<pain001::Initiation, MessageErrors> {
    assert!(WAGES.contains(from), "{from} is not in the document");
    pain001::read(WAGES.replacen(from, to, 1).as_bytes(), terms())
}

pub(super) fn cleared(from: &str, to: &str) -> Result<pacs008::Transfers, MessageErrors> {
    assert!(CLEARED.contains(from), "{from} is not in the document");
    pacs008::read(CLEARED.replacen(from, to, 1).as_bytes(), terms())
}

pub(super) fn assert_error(errors: &MessageErrors, code: MessageErrorCode, path: &str) {
    assert!(
        errors
            .listed()
            .iter()
            .any(|violation| violation.code == code && violation.path.ends_with(path)),
        "{code} at {path} is not in: {errors}"
    );
}
