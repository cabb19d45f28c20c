//! Tests the mainframe commands that need no platform: their files, and their limits under a cap on memory and time.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use crate::support::printed;

const MAPPING: &str = r#"
datasets: { DATA: { copybook: a.cpy } }
lookups: { all: { dataset: DATA, key: "${A}", value: x } }
records: [{ type: thing, dataset: DATA, when: { "${A}": "1" }, fields: { a: "${A|lookup:all}" } }]
"#;

/// Runs `dujiang mainframe ARGUMENTS` in `dir`, with 1 GiB of data and 20 s of CPU time. Returns the exit code and all
/// that the command has printed.
fn capped(dir: &Path, arguments: &str) -> (Option<i32>, String) {
    let script =
        format!("ulimit -d 1048576; ulimit -t 20; umask 022; exec \"$0\" mainframe {arguments}");
    let output = Command::new("sh")
        .args(["-c", &script, env!("CARGO_BIN_EXE_dujiang")])
        .current_dir(dir)
        .output()
        .unwrap();
    (output.status.code(), printed(&output))
}

#[track_caller]
fn assert_refused(dir: &Path, arguments: &str, cause: &str) {
    let (code, text) = capped(dir, arguments);
    assert!(
        matches!(code, Some(1 | 2)) && text.contains(cause),
        "{cause}: {code:?} {text:.500}"
    );
}

fn repeated(count: usize, line: &str) -> String {
    (0..count).fold(String::new(), |mut text, number| {
        writeln!(text, "{}", line.replace('#', &number.to_string())).unwrap();
        text
    })
}

#[test]
fn decoded_files_are_private() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("a.cpy"), "01 A PIC XX.").unwrap();
    // `=1`, and a byte that is `$` or `¥`.
    fs::write(dir.join("DATA"), b"\x7E\xF1\x5B\xF1").unwrap();

    assert_refused(
        dir,
        "decode --copybook a.cpy DATA -o csv > a.csv",
        "pass --code-page",
    );
    assert_eq!(
        fs::read_to_string(dir.join("a.csv")).unwrap(),
        "\u{feff}A\n\"\t=1\"\n"
    );
    for name in ["a.csv", "rejects.jsonl"] {
        let mode = dir.join(name).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }

    let raw = capped(
        dir,
        "decode --copybook a.cpy --code-page 37 DATA -o raw-csv",
    );
    assert_eq!(raw, (Some(0), "A\n=1\n$1\n".to_owned()));
}

#[test]
fn check_fails_for_a_rule_without_records() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("a.cpy"), "01 A PIC X.").unwrap();
    fs::write(dir.join("m.yaml"), MAPPING).unwrap();

    fs::write(dir.join("DATA"), b"\xF1").unwrap();
    assert_eq!(capped(dir, "check --mapping m.yaml .").0, Some(0));
    fs::write(dir.join("DATA"), b"").unwrap();
    assert_refused(dir, "check --mapping m.yaml .", "unused-rule");
}

#[test]
fn refuses_huge_files_before_reading_them() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    File::create(dir.join("DATA"))
        .unwrap()
        .set_len(64 << 30)
        .unwrap();
    fs::write(dir.join("copy.cpy"), "COPY DATA.").unwrap();
    fs::write(dir.join("a.cpy"), "01 A PIC X.").unwrap();
    fs::write(dir.join("m.yaml"), MAPPING).unwrap();

    for arguments in ["layout DATA", "layout copy.cpy", "check --mapping DATA ."] {
        assert_refused(dir, arguments, "exceeds 16 MiB");
    }
    assert_refused(
        dir,
        "check --mapping m.yaml .",
        "more than 50000000 records",
    );
}

#[test]
#[ignore = "extended: parses megabytes"]
fn encode_refuses_what_is_beyond_its_limits() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("a.cpy"), "01 A PIC X.").unwrap();
    let encode = "encode --copybook a.cpy a.jsonl --out DATA";

    fs::write(dir.join("a.jsonl"), "x".repeat(41 << 20)).unwrap();
    assert_refused(dir, encode, "line 1: it has more than 32 MiB");
    assert!(!dir.join("DATA").exists());

    let lines = format!(
        "\u{feff}{}",
        repeated(5_000, &format!("{:1000}", r#"{"A": "1"}"#))
    );
    let utf_16: Vec<u8> = lines.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(dir.join("a.jsonl"), utf_16).unwrap();
    assert_eq!(
        capped(dir, encode),
        (Some(0), "DATA: 5000 records\n".to_owned())
    );
}

#[test]
#[ignore = "extended: parses megabytes"]
fn copybooks_and_mappings_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(
        dir.join("big.cpy"),
        format!("      *{}", "x".repeat(1 << 20)),
    )
    .unwrap();
    fs::write(dir.join("tag.cpy"), "01 :A: PIC X.").unwrap();

    for (copybook, cause) in [
        (
            repeated(150_000, "05 F-# PIC X(4)."),
            "more than 500000 words",
        ),
        (repeated(1_000, "COPY BIG."), "more than 16 MiB"),
        (repeated(1_000, "01 R-# PIC X(999999)."), "above 16 MiB"),
        (
            format!("COPY TAG REPLACING {}.", repeated(101, "A BY B")),
            "more than 100 pairs",
        ),
        (
            format!("COPY TAG REPLACING :A: BY {}.", "B".repeat(300)),
            "more than 256 bytes",
        ),
    ] {
        fs::write(dir.join("a.cpy"), copybook + "\n").unwrap();
        assert_refused(dir, "layout a.cpy", cause);
    }

    for (head, entry, count, cause) in [
        (
            "lookups:\n  a:\n    values:",
            "      k#: v",
            130_000,
            "250,000 keys and values",
        ),
        ("datasets:", "  D#: {}", 201, "more than 200 entries"),
        ("records:", "  - {}", 1_001, "more than 1000 entries"),
    ] {
        fs::write(
            dir.join("m.yaml"),
            format!("{head}\n{}", repeated(count, entry)),
        )
        .unwrap();
        assert_refused(dir, "check --mapping m.yaml .", cause);
    }

    // Just below the limit, a time that grows with the square of the items would exceed the cap.
    fs::write(dir.join("a.cpy"), repeated(90_000, "05 F-# PIC X(4).")).unwrap();
    let (code, text) = capped(dir, "layout a.cpy -o json");
    assert!(
        code == Some(0) && text.contains("\"record_length\": 360000"),
        "{text:.500}"
    );
}
