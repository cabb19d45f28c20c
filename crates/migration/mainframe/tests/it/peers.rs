//! Compares numeric layouts with `GnuCOBOL`, and text with `iconv`.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use dujiang_mainframe::{CCSIDS, CodecOptions};
use serde_json::json;

use crate::support::Dataset;

const PICTURES: [&str; 22] = [
    "S9(5)V99",
    "S9(5)V99 LEADING",
    "S9(5)V99 LEADING SEPARATE",
    "S9(5)V99 TRAILING SEPARATE",
    "S9(5)V99 COMP-3",
    "S9(6)V99 COMP-3",
    "S9(20)V9(5) COMP-3",
    "S9(5)V99 COMP",
    "S9(12)V99 BINARY",
    "-ZZ,ZZ9.99",
    "ZZZZZ.ZZ+",
    "$$$,$$9.99CR",
    "$**,***.**DB",
    "++++++.99",
    "---,--9.99",
    "$ZZ,ZZ9.99-",
    "+9(5).99",
    "99/999.99-",
    "99B999.99-",
    "990999.99-",
    "-Z(4)9V99",
    "------.--",
];
const VALUES: [&str; 7] = [
    "0.00",
    "0.05",
    "-0.50",
    "7.00",
    "-123.45",
    "1000.01",
    "-99999.99",
];

pub(crate) fn output(command: &mut Command) -> Vec<u8> {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}; run scripts/install-deps test"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );

    output.stdout
}

pub(crate) fn iconv(bytes: &[u8], ccsid: u16) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    output(
        Command::new("iconv")
            .args(["-f", "UTF-8", "-t", &format!("IBM{ccsid:03}")])
            .arg(file.path()),
    )
}

#[test]
fn numbers_match_gnucobol() {
    let dir = tempfile::tempdir().unwrap();
    let mut data = String::new();
    let mut statements = String::new();
    for (index, picture) in PICTURES.iter().enumerate() {
        writeln!(data, "01 G{index}. 05 F{index} PIC {picture}.").unwrap();
        for value in VALUES {
            writeln!(
                statements,
                "MOVE {value} TO F{index}. DISPLAY G{index} WITH NO ADVANCING."
            )
            .unwrap();
        }
    }

    let program = format!(
        "IDENTIFICATION DIVISION. PROGRAM-ID. P. DATA DIVISION. WORKING-STORAGE SECTION.\n{data}PROCEDURE DIVISION.\n{statements}"
    );
    fs::write(dir.path().join("p.cob"), program).unwrap();
    output(
        Command::new("cobc")
            .args([
                "-x",
                "-free",
                "-fsign=EBCDIC",
                "-fbinary-size=2-4-8",
                "p.cob",
            ])
            .current_dir(&dir),
    );

    let all = output(&mut Command::new(dir.path().join("p")));
    let mut rest = all.as_slice();
    for picture in PICTURES {
        let dataset = Dataset::new(&format!("01 A PIC {picture}."));
        let bytes = rest
            .split_off(..dataset.codec.record_length() * VALUES.len())
            .unwrap();

        // GnuCOBOL writes characters in ASCII.
        let is_text = !picture.contains("COMP") && !picture.contains("BINARY");
        let records = dataset.round_trip(&if is_text {
            iconv(bytes, 37)
        } else {
            bytes.to_vec()
        });
        let zeros = if picture.contains("V9(5)") { "000" } else { "" };
        assert_eq!(
            records,
            VALUES.map(|value| json!({"A": format!("{value}{zeros}")})),
            "{picture}"
        );
    }

    assert!(rest.is_empty());
}

#[test]
fn text_matches_iconv() {
    for ccsid in CCSIDS {
        let own = match ccsid {
            935 | 1388 => "峨眉山农商银行 A1 张三，（李四）",
            1140 => "[€^]é",
            _ => "[¤^]!|¬é",
        };
        let text = format!("Az09 \"{{}}\\/ {own}.");
        let bytes = iconv(text.as_bytes(), ccsid);
        let dataset = Dataset::with(
            &format!("01 A PIC X({}).", bytes.len()),
            ccsid,
            &CodecOptions::default(),
        );

        assert_eq!(dataset.round_trip(&bytes), [json!({"A": text})], "{ccsid}");
    }
}
