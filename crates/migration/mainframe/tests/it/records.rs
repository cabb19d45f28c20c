//! Values, tables, redefinitions and record formats, with the pitfalls of other converters.

use dujiang_csv::Form;
use dujiang_mainframe::{CodecOptions, Framing, OutputFormat, RecordFormat, TableSize};
use serde_json::json;

use crate::support::{Dataset, hex, selecting, with_tables};

#[test]
fn decodes_every_usage_and_sign() {
    for (clauses, bytes, value) in [
        ("PIC S9(2)V9", "F1F2D3", json!("-12.3")),
        ("PIC S9(2) LEADING", "D1F2", json!(-12)),
        (
            "PIC S9(2) SIGN IS LEADING SEPARATE CHARACTER",
            "60F1F2",
            json!(-12),
        ),
        ("PIC S9(2) TRAILING SEPARATE", "F1F24E", json!(12)),
        ("PIC S9(3) COMP-3", "123F", json!(123)),
        ("PIC S9(3) COMP-3", "123B", json!(-123)),
        ("PIC S9V99 COMP-3", "000D", json!("0.00")),
        (
            "PIC 9(31) COMP-3",
            "9999999999999999999999999999999F",
            json!("9".repeat(31)),
        ),
        ("PIC SVPP99", "F1D2", json!("-0.0012")),
        ("PIC 99PP", "F1F2", json!("1200")),
        ("PIC S9(4) COMP", "FFFE", json!(-2)),
        (
            "PIC 9(18) COMP-5",
            "FFFFFFFFFFFFFFFF",
            json!(u64::MAX.to_string()),
        ),
        ("COMP-1", "C276A000", json!(-118.625)),
        ("COMP-2", "401999999999999A", json!(0.1)),
        (
            "PIC $$,$$9.99CR",
            "40405BF1F2F34BF4F5C3D9",
            json!("-123.45"),
        ),
        ("PIC 999 BLANK WHEN ZERO", "404040", json!(0)),
        ("PIC X(3) JUST RIGHT", "4040C1", json!("A")),
        ("PIC X(3)", "7F0040", json!("\"\0")),
        ("PIC N(2)", "4E2D0020", json!("中")),
    ] {
        assert_eq!(
            Dataset::new(&format!("01 A {clauses}.")).round_trip(&hex(bytes))[0]["A"],
            value,
            "{clauses}"
        );
    }
}

#[test]
fn malformed_number_is_rejected_with_its_place() {
    for (clauses, valid, invalid) in [
        ("PIC S9(3) COMP-3", "123C", "1234"),
        ("PIC S9(3) COMP-3", "123C", "1A3C"),
        ("PIC 9(3) COMP-3", "123F", "123D"),
        ("PIC S9(2) COMP-3", "012C", "112C"),
        ("PIC S9(9) COMP", "00000001", "40404040"),
        ("PIC 9(2)", "F0F1", "4040"),
        ("PIC 9(2)", "F0F1", "0000"),
        ("PIC Z9", "40F1", "F140"),
    ] {
        let dataset = Dataset::new(&format!("01 R. 05 A PIC X. 05 T OCCURS 2. 10 B {clauses}."));
        let reject = dataset.reject(&hex(&format!("C1{valid}{valid} C1{valid}{invalid}")));
        let size = valid.len() / 2;
        assert_eq!(
            (reject.record, &*reject.field, reject.offset, &*reject.bytes),
            (2, "B(2)", 1 + size, invalid)
        );
        assert_eq!(reject.file_offset, 2 + 3 * size as u64);
    }
}

#[test]
fn fields_follow_a_variable_table() {
    let copybook =
        "01 R. 05 N PIC 9. 05 T PIC X OCCURS 0 TO 2 DEPENDING ON N OF R INDEXED BY I. 05 Z PIC X.";
    let expected = [
        json!({"N": 0, "T": [], "Z": "Z"}),
        json!({"N": 1, "T": ["A"], "Z": "Z"}),
        json!({"N": 2, "T": ["A", "B"], "Z": "Z"}),
    ];
    let full = Dataset::with(copybook, 37, &with_tables(TableSize::Full));
    let shrinking = |text: &str| Dataset::with(text, 37, &with_tables(TableSize::Shrink));
    assert_eq!(
        full.round_trip(&hex("F04040E9 F1C140E9 F2C1C2E9")),
        expected
    );
    assert_eq!(
        shrinking(copybook).round_trip(&hex("F0E94040 F1C1E940 F2C1C2E9")),
        expected
    );
    let variable = Dataset::new(copybook).format(RecordFormat::Variable);
    assert_eq!(
        variable.round_trip(&hex("00060000F0E9 00070000F1C1E9 00080000F2C1C2E9")),
        expected
    );
    assert!(
        variable
            .reject(&hex("00080000F04040E9"))
            .reason
            .contains("its fields take 2")
    );
    assert!(
        full.format(RecordFormat::Variable)
            .reject(&hex("00060000F0E9"))
            .reason
            .contains("ends after 2")
    );
    assert!(
        variable
            .reject(&hex("00080000F3C1C2E9"))
            .reason
            .contains("N is 3")
    );

    let nested =
        shrinking("01 R. 05 O OCCURS 2. 10 N PIC 9. 10 T PIC X OCCURS 2 DEPENDING N. 05 Z PIC X.");
    assert_eq!(
        nested.round_trip(&hex("F1C1F0E9404040")),
        [json!({"O": [{"N": 1, "T": ["A"]}, {"N": 0, "T": []}], "Z": "Z"})]
    );
}

#[test]
fn discriminator_selects_a_redefinition() {
    let copybook =
        "01 R. 05 K PIC X. 88 IS-NUMBER VALUE 'A' THRU 'C'. 05 D PIC X(2). 05 N REDEFINES D PIC 9.";
    let dataset = Dataset::with(copybook, 37, &selecting(&["IS-NUMBER:N", "K=T:D"]));
    let bytes = hex("C2F100 E3C1C2");
    assert_eq!(
        dataset.round_trip(&bytes),
        [
            json!({"K": "B", "N": 1, "_bytes": {"2": "00"}}),
            json!({"K": "T", "D": "AB"})
        ]
    );
    assert_eq!(
        dataset
            .text(&bytes, OutputFormat::Csv(Form::Raw))
            .unwrap()
            .0,
        "K,D,N\nB,,1\nT,AB,\n"
    );
    assert_eq!(dataset.reject(&hex("E9F1F1")).field, "K");
    assert!(
        dataset
            .encode(r#"{"K": "T", "N": 1}"#)
            .unwrap_err()
            .contains("D: the record must have")
    );

    let records = "01 H. 05 K PIC X. 01 B. 05 FILLER PIC X. 05 N PIC 99.";
    let dataset =
        Dataset::with(records, 37, &selecting(&["K=H:H", "K=B:B"])).format(RecordFormat::Variable);
    assert_eq!(
        dataset.round_trip(&hex("00050000C8 00070000C2F1F2"))[1]["B"],
        json!({"N": 12})
    );
}

#[test]
fn descriptor_words_follow_the_declared_convention() {
    use RecordFormat::{Blocked, Variable};
    let files = [
        (Variable, false, false, "00060000C1C2 00060000C3C4"),
        (Variable, true, false, "00020000C1C2 00020000C3C4"),
        (Variable, false, true, "06000000C1C2 06000000C3C4"),
        (
            Blocked,
            false,
            false,
            "00100000 00060000C1C2 00060000C3C4 000A0000 00060000C1C2",
        ),
        (Blocked, true, true, "06000000 02000000C1C2"),
    ];

    let mut dataset = Dataset::new("01 A PIC XX.");
    for (format, excludes_header, is_little_endian, own) in files {
        dataset.framing = Framing {
            excludes_header,
            is_little_endian,
            ..Framing::new(format)
        };
        assert_eq!(dataset.round_trip(&hex(own))[0]["A"], "AB");

        let others = files
            .map(|file| file.3)
            .into_iter()
            .filter(|other| *other != own);
        for other in others.chain(["C1C2C3C4", &own[..own.len() - 2]]) {
            assert!(
                dataset
                    .text(&hex(other), OutputFormat::JsonLines)
                    .unwrap_err()
                    .starts_with("at byte "),
                "{own}: {other}"
            );
        }
    }
}

#[test]
fn chinese_fields_start_unshifted() {
    let mixed = |ccsid| {
        Dataset::with(
            "01 R. 05 A PIC X(6). 05 B PIC G(2).",
            ccsid,
            &CodecOptions::default(),
        )
    };
    let simplified = mixed(935);
    let extended = mixed(1388);
    let rare = hex("0E88E10F4040 40404040");

    for dataset in [&simplified, &extended] {
        assert_eq!(
            dataset.round_trip(&hex("C10E5BCF0FC2 5BCF4040")),
            [json!({"A": "A中B", "B": "中"})]
        );

        let (text, rejects) = dataset
            .text(
                &hex("C10E5BCF4040 5BCF4040 C1C2C3C4C5C6 40404040"),
                OutputFormat::JsonLines,
            )
            .unwrap();
        assert_eq!(
            (&*text, &*rejects[0].reason),
            (
                "{\"A\":\"ABCDEF\",\"B\":\"\"}\n",
                "a shift-in is missing; if a MOVE has cut the text, pass --allow-cut-text"
            )
        );
    }

    assert_eq!(extended.round_trip(&rare)[0]["A"], "堃");
    assert_eq!(
        simplified.reject(&rare).reason,
        "88E1 is not a character of CCSID 935"
    );
    assert!(
        simplified
            .encode(r#"{"A": "堃", "B": ""}"#)
            .unwrap_err()
            .contains("not a character")
    );

    let remapped = extended.round_trip(&hex("0ECE570F4040 40404040"))[0]["A"]
        .as_str()
        .unwrap()
        .chars()
        .next()
        .unwrap();
    let edition = dujiang_mainframe::CodePage::load(1388)
        .unwrap()
        .edition()
        .unwrap();
    assert!(
        edition.ends_with(&format!("U+{:X}", u32::from(remapped))),
        "{edition}"
    );
}

#[test]
fn encoding_never_rounds_truncates_or_guesses() {
    let dataset = Dataset::new("01 R. 05 A PIC X(2). 05 N PIC 9V9 COMP-3.");
    for (line, cause) in [
        (r#"{"A": "abc", "N": "1.0"}"#, "needs 3 bytes"),
        (r#"{"A": "", "N": "1.05"}"#, "more precise"),
        (r#"{"A": "", "N": "10"}"#, "does not fit"),
        (r#"{"A": "", "N": "-1"}"#, "does not fit"),
        (r#"{"A": "", "N": 1.5}"#, "in a string"),
        (r#"{"A": "", "N": ""}"#, "not a decimal"),
        (r#"{"A": ""}"#, "N: it is missing"),
        (r#"{"A": "", "N": 1, "M": 1}"#, "M: it is not in the layout"),
        (
            r#"{"A": "", "N": "2.0", "_bytes": {"2": "010C"}}"#,
            "contradicts an edited field",
        ),
        (
            r#"{"A": "", "N": 1, "_bytes": {"2": "00*99999999999"}}"#,
            "invalid",
        ),
    ] {
        let error = dataset.encode(line).unwrap_err();
        assert!(
            error.starts_with("line 1: ") && error.contains(cause),
            "{error}"
        );
    }
}

#[test]
fn each_value_has_the_column_of_its_occurrence() {
    let copybook =
        "01 R. 05 T OCCURS 2. 10 N PIC 9. 10 V PIC X(2) OCCURS 0 TO 2 DEPENDING N. 05 Z PIC X(4).";
    let dataset = Dataset::with(copybook, 37, &with_tables(TableSize::Full));
    let line = r#"{"T": [{"N": 1, "V": ["a\""]}, {"N": 2, "V": ["=1", "07"]}], "Z": "null"}"#;
    let bytes = dataset.encode(line).unwrap();
    let csv = |form| dataset.text(&bytes, OutputFormat::Csv(form)).unwrap().0;

    let headings = "T(1).N,T(1).V(1),T(1).V(2),T(2).N,T(2).V(1),T(2).V(2),Z";
    assert_eq!(
        csv(Form::Raw),
        format!("{headings}\n1,\"a\"\"\",,2,=1,07,null\n")
    );
    assert_eq!(
        csv(Form::Spreadsheet),
        format!("\u{feff}{headings}\n1,\"a\"\"\",,2,\"\t=1\",\"\t07\",null\n")
    );
}

#[test]
fn encodes_lines_as_windows_saves_them() {
    let dataset = Dataset::with("01 NAME PIC X(6).", 1388, &CodecOptions::default());
    let marked = "\u{feff}{\"NAME\": \"王芳\"}\r\n";
    let forms: [Vec<u8>; 3] = [
        marked.into(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        b"{\"NAME\": \"\xcd\xf5\xb7\xbc\"}\r\n".into(),
    ];

    for lines in forms {
        let mut bytes = Vec::new();
        dujiang_mainframe::encode(
            (&dataset.codec, dataset.framing),
            &lines[..],
            &mut bytes,
            &|_| {},
        )
        .unwrap();
        assert_eq!(dataset.round_trip(&bytes), [json!({"NAME": "王芳"})]);
    }
}
