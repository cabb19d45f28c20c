//! Source formats, offsets and unsupported copybooks.

use dujiang_mainframe::Layout;

use crate::support::layout;

fn offsets(layout: &Layout) -> String {
    let rows = layout
        .rows()
        .into_iter()
        .map(|row| format!("{}@{}+{}", row.name, row.offset, row.length));
    rows.collect::<Vec<_>>().join(" ")
}

#[test]
fn reads_the_fixed_format_and_copies_members() {
    let lines = [
        "000100* 客户主文件 isn't code",
        "000200 01  CUSTOMER.",
        "000300     05  CUST-NA",
        "000400-        ME PIC X(10) VALUE 'A literal. It is",
        "000500-        'continued'.",
        "000600     EJECT",
        "000700     05  kind pic x. *> A comment.",
        "000800         88 PERSON VALUES ARE 'A' THRU 'C', 'P'.",
        "000900     COPY ADDR REPLACING ==:TAG:== BY ==HOME==.",
        "001000     05  PIC 9(3) COMP-3.",
        "001100 66  HEAD RENAMES CUST-NAME THRU KIND.",
    ];

    // The continued word ends in column 72, and an identification follows.
    let text = lines.map(|line| format!("{line:72}CUST0001\r\n")).concat();
    let library = |member: &str| {
        (member == "ADDR").then(|| "    05 :TAG:-CITY PIC G(4) USAGE DISPLAY-1.".to_owned())
    };
    let expected =
        "CUSTOMER@0+21 CUST-NAME@0+10 KIND@10+1 PERSON@10+1 HOME-CITY@11+8 FILLER@19+2 HEAD@0+11";
    assert_eq!(
        offsets(&Layout::parse("a.cpy", &text, &library).unwrap()),
        expected
    );
}

#[test]
fn records_share_their_storage() {
    let copybook = "01 A PIC X(16). 01 B REDEFINES A. 05 C PIC X(16). 01 D. 05 E PIC 9(16).";
    assert_eq!(layout(copybook).unwrap().record_length(), 16);
}

#[test]
fn sync_adds_slack_before_an_item_and_after_each_occurrence() {
    let copybook = "01 R. 05 A PIC X. 05 T OCCURS 3. 10 B PIC X. 10 C PIC S9(9) COMP SYNC. 10 D PIC X(2). 05 E PIC X.";
    assert_eq!(
        offsets(&layout(copybook).unwrap()),
        "R@0+38 A@0+1 T@1+12 B@1+1 C@4+4 D@8+2 E@37+1"
    );
}

#[test]
fn errors_name_the_line_and_the_cause() {
    for (copybook, cause) in [
        ("", "describes no data"),
        (
            "01 A.\n05 B PIC X\n05 C PIC X.",
            "test.cpy:2: B: 05 is not a supported clause",
        ),
        ("01 A. 05 B PIC X OCCURS 2 05 C PIC X.", "period is missing"),
        ("01 A PIC X(0).", "invalid"),
        ("01 A PIC X(3.", "invalid"),
        ("01 A PIC 9(32).", "invalid"),
        ("01 A PIC X COMP-3.", "invalid"),
        ("01 A PIC 9 USAGE NATIONAL.", "not supported"),
        ("01 A PIC X. 05 B PIC X.", "cannot have a PICTURE"),
        ("01 A. 05 B PIC X. 05 B PIC X.", "twice"),
        (
            "01 A. 05 B PIC X. 05 C REDEFINES Z PIC X.",
            "does not directly precede",
        ),
        (
            "01 A. 05 B PIC X OCCURS 1 TO 2 DEPENDING ON C. 05 C PIC 9.",
            "earlier in the record",
        ),
        (
            "01 A. 05 B OCCURS 99999999999. 10 C PIC X(999) OCCURS 999.",
            "1 MiB",
        ),
        ("COPY MISSING.", "MISSING was not found"),
    ] {
        let error = layout(copybook).unwrap_err();
        assert!(error.contains(cause), "{copybook}: {error}");
    }

    let error = Layout::parse("a", "COPY A.", &|_| Some("COPY A.".to_owned())).unwrap_err();
    assert!(error.message.contains("copies itself"));
}
