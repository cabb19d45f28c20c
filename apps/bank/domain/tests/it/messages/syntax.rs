//! Tests the XML syntax and the encodings that messages may have.

use dujiang_bank_domain::messages::{MessageErrorCode, pain001, xml};

use super::samples::{WAGES, assert_error, cleared, terms, wages};

#[test]
fn names_the_expected_end_tag() {
    let errors = wages("</GrpHdr>", "</PmtInf>").unwrap_err();
    assert!(errors.to_string().contains("</GrpHdr>"), "{errors}");
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table of cases")]
fn rejects_unsafe_xml() {
    let laughs = "<!DOCTYPE d [<!ENTITY a \"ha\"><!ENTITY b \"&a;&a;&a;\"><!ENTITY c \"&b;&b;&b;\">]>\n<Document";
    let external = "<!DOCTYPE d [<!ENTITY x SYSTEM \"file:///etc/passwd\">]>\n<Document";
    let deep = format!("{}W-1{}", "<a>".repeat(40), "</a>".repeat(40));
    let attributes: Vec<_> = (0..33).map(|index| format!("a{index}=\"\"")).collect();
    let attributes = format!("<MsgId {}>", attributes.join(" "));
    let cases: &[(&str, &str, MessageErrorCode)] = &[
        ("<Document", laughs, MessageErrorCode::XmlForbidden),
        ("<Document", external, MessageErrorCode::XmlForbidden),
        (
            "<Document",
            "<!doctype d><Document",
            MessageErrorCode::XmlForbidden,
        ),
        ("W-1", "&x;", MessageErrorCode::XmlForbidden),
        ("W-1", "&#0;", MessageErrorCode::XmlMalformed),
        ("W-1", "&#xFFFE;", MessageErrorCode::XmlMalformed),
        ("W-1", "&", MessageErrorCode::XmlMalformed),
        ("W-1", "\u{1}", MessageErrorCode::XmlMalformed),
        ("W-1", &deep, MessageErrorCode::XmlTooLarge),
        ("<MsgId>", &attributes, MessageErrorCode::XmlTooLarge),
        (
            "<GrpHdr>",
            "<?xml version=\"1.0\"?><GrpHdr>",
            MessageErrorCode::XmlMalformed,
        ),
        ("UTF-8", "EBCDIC-GB", MessageErrorCode::XmlEncoding),
        (
            "version=\"1.0\"",
            "version=\"1.1\"",
            MessageErrorCode::XmlMalformed,
        ),
        ("</Document>", "", MessageErrorCode::XmlMalformed),
        (
            "</Document>",
            "</Document><Document/>",
            MessageErrorCode::XmlMalformed,
        ),
        (
            "</Document>",
            "</Document>text",
            MessageErrorCode::XmlMalformed,
        ),
        ("</GrpHdr>", "</PmtInf>", MessageErrorCode::XmlMalformed),
        (
            "Ccy=\"CNY\"",
            "Ccy=\"CNY\" Ccy=\"USD\"",
            MessageErrorCode::XmlMalformed,
        ),
        (
            "pain.001.001.09",
            "pain.008.001.08",
            MessageErrorCode::MessageUnexpected,
        ),
        (
            "<MsgId>",
            "<MsgId xmlns=\"urn:other\">",
            MessageErrorCode::MessageUnexpected,
        ),
        ("xmlns=", "xmlns:x=", MessageErrorCode::MessageUnexpected),
    ];

    for (from, to, code) in cases {
        assert_error(&wages(from, to).expect_err(to), *code, "");
    }

    assert_eq!(
        xml::parse(&[0xff, 0xfe, 0x3c]).unwrap_err().listed()[0].code,
        MessageErrorCode::XmlEncoding
    );
    assert_eq!(
        xml::parse(&vec![b' '; xml::BYTES_MAX + 1])
            .unwrap_err()
            .listed()[0]
            .code,
        MessageErrorCode::XmlTooLarge
    );

    let many = format!("<a xmlns=\"u\">{}</a>", "<b/>".repeat(xml::ELEMENTS_MAX));
    assert_eq!(
        xml::parse(many.as_bytes()).unwrap_err().listed()[0].code,
        MessageErrorCode::XmlTooLarge
    );

    // Errors for these empty elements would amplify memory use a hundredfold.
    let empty = "<PmtInf/>".repeat(dujiang_bank_domain::messages::TRANSFERS_MAX + 1);
    assert_error(
        &wages("<PmtInf>", &format!("{empty}<PmtInf>")).unwrap_err(),
        MessageErrorCode::XmlTooLarge,
        "/Document",
    );

    // Errors must truncate long element names.
    let long = "x".repeat(1 << 20);
    for (from, to) in [
        ("<MsgId>", format!("<{long}/><MsgId>")),
        ("</GrpHdr>", format!("</{long}>")),
    ] {
        let errors = wages(from, &to).unwrap_err();
        assert!(
            errors.to_string().len() < 1_000,
            "{}",
            errors.to_string().len()
        );
    }

    for nothing in ["", " ", "<!-- -->", "<a", "plain"] {
        assert!(
            pain001::read(nothing.as_bytes(), terms()).is_err(),
            "{nothing}"
        );
    }
}

#[test]
fn accepts_equivalent_xml_syntax() {
    let prefixed = WAGES
        .replace("</", "</p:")
        .replace('<', "<p:")
        .replace("<p:/p:", "</p:")
        .replace("<p:?xml", "<?xml")
        .replace("xmlns=", "xmlns:p=");
    assert_eq!(
        pain001::read(prefixed.as_bytes(), terms()),
        wages("W-1", "W-1")
    );

    let dressed = WAGES.replace("王小丫", "<!-- who --><![CDATA[王小丫]]>").replace(
        "<Document ",
        "<Document xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:schemaLocation=\"a b\" ",
    );
    assert_eq!(
        pain001::read(format!("\u{feff}{dressed}").as_bytes(), terms()),
        wages("W-1", "W-1")
    );
}

#[test]
fn names_the_place_and_the_remedy_of_a_syntax_error() {
    let line = WAGES
        .lines()
        .position(|line| line.contains("王小丫"))
        .unwrap()
        + 1;
    for (name, remedy) in [("A&B", "&amp;"), ("A&B;C", "&amp;"), ("A\u{b}", "'\\u{b}'")] {
        let error = wages("王小丫", name).unwrap_err().to_string();
        assert!(
            error.contains(&format!("line {line}, column ")) && error.contains(remedy),
            "{error}"
        );
    }
}

#[test]
fn never_reads_garbled_text() {
    let declare = |label| WAGES.replace("UTF-8", label);
    let saved =
        |text: &str, encoding: &'static encoding_rs::Encoding| encoding.encode(text).0.into_owned();
    for bytes in [
        declare("GBK").into_bytes(),
        declare("ISO-8859-1").into_bytes(),
        saved(WAGES, encoding_rs::GBK),
        saved(&declare("Big5"), encoding_rs::BIG5),
    ] {
        let errors = pain001::read(&bytes, terms()).unwrap_err();
        assert_eq!(errors.listed()[0].code, MessageErrorCode::XmlEncoding);
    }

    // A byte order mark settles the question.
    let (_, undeclared) = WAGES.split_once('\n').unwrap();
    for bytes in [
        format!("\u{feff}{}", declare("GBK")).into_bytes(),
        declare("utf-16").into_bytes(),
        saved(&declare("gb2312"), encoding_rs::GBK),
        saved(undeclared, encoding_rs::GBK),
    ] {
        assert_eq!(pain001::read(&bytes, terms()), wages("W-1", "W-1"));
    }
}

#[test]
fn reads_any_envelope_encoding_and_lexical_form() {
    let expected = wages("W-1", "W-1");
    for (from, to) in [
        ("<Document", "<?xml-stylesheet href=\"x\"?><Document"),
        (">4000<", "> 4000.00000\n<"),
        ("<Dt>2026-11-24", "<Dt> 2026-11-24+08:00"),
        ("08:15:00+", "08:15:00.000000000000+"),
        (
            "</Nm></InitgPty>",
            "</Nm><CtctDtls><Nm>出纳</Nm></CtctDtls></InitgPty>",
        ),
        (
            "<RmtInf>",
            "<RgltryRptg><Dtls><Cd>1</Cd></Dtls></RgltryRptg><Tax/><RmtInf><Ustrd> </Ustrd>",
        ),
        (
            "</PmtInf>",
            "</PmtInf><SplmtryData><Envlp><x:A xmlns:x=\"urn:x\" b=\"c\"><Document/></x:A></Envlp></SplmtryData>",
        ),
    ] {
        assert_eq!(wages(from, to), expected, "{to}");
    }

    let (_, document) = WAGES.split_once('\n').unwrap();
    let header = r#"<h:AppHdr xmlns:h="urn:iso:std:iso:20022:tech:xsd:head.001.001.02"><h:BizMsgIdr>1</h:BizMsgIdr></h:AppHdr>"#;
    let enveloped = |count| {
        format!(
            "<Envelope>{header}<Body>{}</Body></Envelope>",
            document.repeat(count)
        )
    };
    let chinese = WAGES.replace("UTF-8", "GB18030");

    let utf16 = format!("\u{feff}{WAGES}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for bytes in [
        enveloped(1).into_bytes(),
        encoding_rs::GB18030.encode(&chinese).0.into_owned(),
        utf16,
    ] {
        assert_eq!(pain001::read(&bytes, terms()), expected);
    }

    for count in [0, 2] {
        assert!(
            pain001::read(enveloped(count).as_bytes(), terms()).is_err(),
            "{count} documents"
        );
    }

    let old = WAGES
        .replace(".001.09", ".001.03")
        .replace("BICFI", "BIC")
        .replace("<Dt>", "")
        .replace("</Dt>", "");
    let expected = pain001::Initiation {
        name: "pain.001.001.03",
        ..expected.unwrap()
    };
    assert_eq!(pain001::read(old.as_bytes(), terms()), Ok(expected));

    let converted = cleared(
        "<ChrgBr>SLEV",
        "<InstdAmt Ccy=\"USD\">14</InstdAmt><XchgRate>7.1</XchgRate><ChrgBr>SLEV",
    );
    assert!(converted.unwrap().rejected.is_empty());
}
