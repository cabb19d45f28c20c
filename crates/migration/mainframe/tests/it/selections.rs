//! The rules that choose among redefinitions, and the literals of their conditions.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use serde_json::json;

use crate::peers::{iconv, output};
use crate::support::{Dataset, hex, layout, selecting};

/// A picture, the values of a condition, and the texts to test. Ranges stay within the digits, whose order ASCII shares.
const CONDITIONS: [(&str, &str, [&str; 3]); 9] = [
    ("XXX", "ALL '9'", ["999", "9  ", "99 "]),
    ("XXX", "'9'", ["999", "9  ", "  9"]),
    ("XXX", "ALL 'AB'", ["ABA", "AB ", "ABB"]),
    ("XXX", "ALL '1' THRU ALL '8'", ["110", "888", "889"]),
    ("XXX", "'A' ALL '*'", ["A  ", "***", "*  "]),
    ("XXX", "ALL ZEROS ALL SPACES", ["000", "   ", "0  "]),
    ("XXX", "'A''B' \"'\"", ["A'B", "'  ", "   "]),
    ("XXX JUSTIFIED", "'A'", ["A  ", "  A", "AAA"]),
    ("999", "ALL '9'", ["999", "009", "900"]),
];

fn copybook(picture: &str, values: &str) -> String {
    format!("01 R. 05 K PIC {picture}. 88 C VALUE {values}. 05 A PIC X. 05 B REDEFINES A PIC X.")
}

/// Whether the condition holds for a discriminator with these bytes.
fn holds(picture: &str, values: &str, bytes: &[u8]) -> bool {
    let dataset = Dataset::with(&copybook(picture, values), 37, &selecting(&["C:B", "*:A"]));
    let records = dataset.round_trip(&[bytes, &[0xC1]].concat());
    records[0].get("B").is_some()
}

#[test]
fn conditions_match_gnucobol() {
    let mut data = String::new();
    let mut statements = String::new();
    let mut verdicts = String::new();
    for (index, (picture, values, texts)) in CONDITIONS.into_iter().enumerate() {
        writeln!(
            data,
            "01 G{index}. 05 K{index} PIC {picture}. 88 C{index}-HOLDS VALUE {values}."
        )
        .unwrap();
        for text in texts {
            writeln!(
                statements,
                "MOVE \"{text}\" TO G{index}. IF C{index}-HOLDS DISPLAY '{index} true' ELSE DISPLAY '{index} false'."
            )
            .unwrap();
            writeln!(
                verdicts,
                "{index} {}",
                holds(picture, values, &iconv(text.as_bytes(), 37))
            )
            .unwrap();
        }
    }

    let dir = tempfile::tempdir().unwrap();
    let program = format!(
        "IDENTIFICATION DIVISION. PROGRAM-ID. P. DATA DIVISION. WORKING-STORAGE SECTION.\n{data}PROCEDURE DIVISION.\n{statements}"
    );
    fs::write(dir.path().join("p.cob"), program).unwrap();
    output(
        Command::new("cobc")
            .args(["-x", "-free", "p.cob"])
            .current_dir(&dir),
    );

    let expected = output(&mut Command::new(dir.path().join("p")));
    assert_eq!(verdicts, String::from_utf8(expected).unwrap());
}

#[test]
fn literals_follow_the_encoding_of_their_item() {
    for (picture, values, bytes) in [
        ("XX", "ALL X'FA'", "FAFA"),
        ("NN", "N'A'", "00410020"),
        ("NN", "NX'00410042'", "00410042"),
        ("NN", "ZEROS", "00300030"),
    ] {
        assert!(holds(picture, values, &hex(bytes)), "{values}");
    }
}

#[test]
fn count_of_a_trailer_does_not_become_a_balance() {
    let copybook = "01 R. 05 K PIC XX. 88 IS-TRAILER VALUE ALL '9'. 88 IS-ANY VALUE LOW-VALUES THRU HIGH-VALUES.
        05 BAL PIC 9(3)V99. 05 CNT REDEFINES BAL PIC 9(5).";

    for others in ["IS-ANY:BAL", "*:BAL"] {
        let dataset = Dataset::with(copybook, 37, &selecting(&["IS-TRAILER:CNT", others]));
        assert_eq!(
            dataset.round_trip(&hex("F0F1 F0F0F2F5F0 F9F9 F0F0F2F5F0")),
            [
                json!({"K": "01", "BAL": "2.50"}),
                json!({"K": "99", "CNT": 250})
            ]
        );
    }
}

#[test]
fn rule_that_could_never_match_is_refused() {
    for (picture, values, rules, cause) in [
        ("X(6)", "QUOTES", ["C:B", "*:A"], "QUOTES is not supported"),
        ("X(6)", "Z'A'", ["C:B", "*:A"], "Z'A' is not supported"),
        ("X", "ALL ''", ["C:B", "*:A"], "is not supported"),
        ("X", "'0' THRU 'Z'", ["C:B", "*:A"], "has no values"),
        ("9 COMP-3", "ALL '9'", ["C:B", "*:A"], "only with a number"),
        ("X", "'A'", ["*:A", "C:B"], "an earlier rule"),
    ] {
        let parsed = layout(&copybook(picture, values)).unwrap();
        let error = Dataset::of(parsed, 37, &selecting(&rules)).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}
