//! The control totals of the EBCDIC files of AWS's `CardDemo` application, whose directory is in `DUJIANG_CARDDEMO`.

use std::path::Path;

use dujiang_mainframe::CodecOptions;
use serde_json::Value;

use crate::support::{Dataset, selecting};

const ACCOUNT: &str = "01 R. 05 ID PIC 9(11). 05 STATE PIC X. 05 BALANCE PIC S9(10)V99. 05 CREDIT PIC S9(10)V99. 05 REST PIC X(86). 05 PIC X(178).";
const TRANSACTION: &str =
    "01 R. 05 HEAD PIC X(132). 05 AMOUNT PIC S9(9)V99. 05 REST PIC X(187). 05 PIC X(20).";
const EXPORT: &str = "01 R. 05 KIND PIC X. 88 OTHERS VALUE 'C' 'D' 'X'. 05 AT PIC X(26). 05 SEQ PIC 9(9) COMP. 05 PLACE PIC X(9).
    05 BODY PIC X(460).
    05 ACCOUNT REDEFINES BODY. 10 ID PIC 9(11). 10 STATE PIC X. 10 BALANCE PIC S9(10)V99 COMP-3. 10 PIC X(441).
    05 ENTRY REDEFINES BODY. 10 HEAD PIC X(132). 10 AMOUNT PIC S9(9)V99 COMP-3. 10 PIC X(322).";

fn read(name: &str, copybook: &str, options: &CodecOptions) -> Vec<Value> {
    let dir = std::env::var("DUJIANG_CARDDEMO")
        .expect("DUJIANG_CARDDEMO must name the directory with the files");
    let bytes = std::fs::read(Path::new(&dir).join(format!("AWS.M2.CARDDEMO.{name}.PS"))).unwrap();
    Dataset::with(copybook, 37, options).round_trip(&bytes)
}

fn cents(records: &[Value], pointer: &str) -> Vec<i64> {
    records
        .iter()
        .filter_map(|record| record.pointer(pointer)?.as_str())
        .map(|amount| amount.replace('.', "").parse().unwrap())
        .collect()
}

#[test]
#[ignore = "engines: needs DUJIANG_CARDDEMO"]
fn reproduces_the_control_totals() {
    let accounts = read("ACCTDATA", ACCOUNT, &CodecOptions::default());
    let transactions = read("DALYTRAN", TRANSACTION, &CodecOptions::default());
    let export = read(
        "EXPORT.DATA",
        EXPORT,
        &selecting(&["KIND=A:ACCOUNT", "KIND=T:ENTRY", "OTHERS:BODY"]),
    );
    let balances = cents(&accounts, "/BALANCE");
    let amounts = cents(&transactions, "/AMOUNT");
    assert_eq!(
        (
            balances.iter().sum::<i64>(),
            cents(&accounts, "/CREDIT").iter().sum::<i64>()
        ),
        (1_226_900, 23_371_100)
    );
    assert_eq!(
        (amounts.len(), amounts.iter().sum::<i64>()),
        (300, 10_480_154)
    );
    assert_eq!(cents(&export, "/ENTRY/AMOUNT"), amounts);

    let differences = (1..)
        .zip(balances.iter().zip(cents(&export, "/ACCOUNT/BALANCE")))
        .map(|(id, (old, new))| (id, old - new));
    assert_eq!(
        differences
            .filter(|(_, difference)| *difference != 0)
            .collect::<Vec<_>>(),
        [(1, 19_400), (50, 49_200)]
    );
}
