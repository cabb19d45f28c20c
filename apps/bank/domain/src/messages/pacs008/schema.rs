//! Schema definition of `pacs.008.001.08`.

use crate::messages::common::{
    ACCOUNT, AGENT, AMOUNT, BEARER, CODED, COUNT, DATE, DATE_TIME, ID, INTERBANK_PAYMENT_TYPE, PARTY,
    REMITTANCE, SUM,
};
use crate::messages::schema::{
    Content, ElementDecl, Value, one, one_or_more, optional, unsupported, value, zero_or_more,
};

/// The message's schema.
pub const SCHEMA: ElementDecl = one("Document", Content::Sequence(&[one("FIToFICstmrCdtTrf", TRANSFERS)]));

const TRANSFERS: Content = Content::Sequence(&[
    one("GrpHdr", HEADER),
    one_or_more("CdtTrfTxInf", TRANSFER),
    unsupported("SplmtryData"),
]);

/// `GroupHeader93`.
const HEADER: Content = Content::Sequence(&[
    one("MsgId", ID),
    one("CreDtTm", DATE_TIME),
    unsupported("BtchBookg"),
    one("NbOfTxs", COUNT),
    optional("CtrlSum", SUM),
    optional("TtlIntrBkSttlmAmt", AMOUNT),
    optional("IntrBkSttlmDt", DATE),
    one("SttlmInf", SETTLEMENT),
    optional("PmtTpInf", INTERBANK_PAYMENT_TYPE),
    optional("InstgAgt", AGENT),
    optional("InstdAgt", AGENT),
]);

/// `SettlementInstruction7`.
const SETTLEMENT: Content = Content::Sequence(&[
    one("SttlmMtd", value(Value::Code(&["INDA", "INGA", "CLRG"]))),
    optional("SttlmAcct", ACCOUNT),
    optional("ClrSys", Content::Choice(&[one("Cd", value(Value::External(3))), one("Prtry", ID)])),
    unsupported("InstgRmbrsmntAgt"),
    unsupported("InstgRmbrsmntAgtAcct"),
    unsupported("InstdRmbrsmntAgt"),
    unsupported("InstdRmbrsmntAgtAcct"),
    unsupported("ThrdRmbrsmntAgt"),
    unsupported("ThrdRmbrsmntAgtAcct"),
]);

/// `CreditTransferTransaction39`. Accounts are mandatory here because cash payouts are unsupported.
const TRANSFER: Content = Content::Sequence(&[
    one("PmtId", PAYMENT_ID),
    optional("PmtTpInf", INTERBANK_PAYMENT_TYPE),
    one("IntrBkSttlmAmt", AMOUNT),
    optional("IntrBkSttlmDt", DATE),
    optional("SttlmPrty", value(Value::Code(&["URGT", "HIGH", "NORM"]))),
    unsupported("SttlmTmIndctn"),
    unsupported("SttlmTmReq"),
    optional("AccptncDtTm", DATE_TIME),
    unsupported("PoolgAdjstmntDt"),
    optional("InstdAmt", AMOUNT),
    unsupported("XchgRate"),
    one("ChrgBr", BEARER),
    zero_or_more(
        "ChrgsInf",
        Content::Sequence(&[one("Amt", Content::Amount { zero: true }), one("Agt", AGENT)]),
    ),
    unsupported("PrvsInstgAgt1"),
    unsupported("PrvsInstgAgt1Acct"),
    unsupported("PrvsInstgAgt2"),
    unsupported("PrvsInstgAgt2Acct"),
    unsupported("PrvsInstgAgt3"),
    unsupported("PrvsInstgAgt3Acct"),
    optional("InstgAgt", AGENT),
    optional("InstdAgt", AGENT),
    optional("IntrmyAgt1", AGENT),
    unsupported("IntrmyAgt1Acct"),
    unsupported("IntrmyAgt2"),
    unsupported("IntrmyAgt2Acct"),
    unsupported("IntrmyAgt3"),
    unsupported("IntrmyAgt3Acct"),
    optional("UltmtDbtr", PARTY),
    optional("InitgPty", PARTY),
    one("Dbtr", PARTY),
    one("DbtrAcct", ACCOUNT),
    one("DbtrAgt", AGENT),
    unsupported("DbtrAgtAcct"),
    one("CdtrAgt", AGENT),
    unsupported("CdtrAgtAcct"),
    one("Cdtr", PARTY),
    one("CdtrAcct", ACCOUNT),
    optional("UltmtCdtr", PARTY),
    unsupported("InstrForCdtrAgt"),
    unsupported("InstrForNxtAgt"),
    optional("Purp", CODED),
    unsupported("RgltryRptg"),
    unsupported("Tax"),
    unsupported("RltdRmtInf"),
    optional("RmtInf", REMITTANCE),
    unsupported("SplmtryData"),
]);

/// `PaymentIdentification7`.
const PAYMENT_ID: Content = Content::Sequence(&[
    optional("InstrId", ID),
    one("EndToEndId", ID),
    optional("TxId", ID),
    optional("UETR", value(Value::Uetr)),
    optional("ClrSysRef", ID),
]);
