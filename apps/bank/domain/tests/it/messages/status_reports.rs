//! Status reports state the outcome of each transfer, or why a whole message was rejected.

use dujiang_bank_domain::messages::status::{
    self, GroupHeader, OriginalMessage, Outcome, Report, Status,
};
use dujiang_bank_domain::messages::{IsoDateTime, pain001};
use jiff::civil::date;

use super::samples::{WAGES, cleared, terms, wages};

fn stamp() -> GroupHeader {
    GroupHeader {
        message_id: "ANSWER-1".into(),
        created: IsoDateTime::china(date(2026, 11, 23).at(9, 0, 0, 0)),
    }
}

#[test]
fn reports_status_per_transfer() {
    let message = wages("GB29", "GB30").unwrap();
    let report = Report::to_customer(stamp(), &message, |_, _| Outcome {
        reference: Some("posting".into()),
        ..Outcome::plain(Status::Settled)
    });
    let response = status::read_pain002(&report.write_pain002().unwrap()).unwrap();
    assert_eq!(response, report);
    assert_eq!(
        (response.status, response.original.transfers),
        (Some(Status::PartiallyAccepted), Some(2))
    );
    let transfers = &response.instructions[0].transfers;
    assert_eq!(transfers[0].outcome.status, Status::Settled);
    assert_eq!(transfers[0].outcome.reference.as_deref(), Some("posting"));
    assert_eq!(
        (
            transfers[1].end_to_end_id.as_deref(),
            transfers[1].outcome.status
        ),
        (Some("W-2"), Status::Rejected)
    );
    let reason = &transfers[1].outcome.reasons[0];
    assert_eq!(
        reason.code,
        Some(dujiang_bank_domain::messages::common::CodeChoice::Code(
            "AC01".into()
        ))
    );
    assert!(
        reason.lines.concat().contains("account.check_digits"),
        "{reason:?}"
    );
    assert!(
        !reason.lines.concat().contains("NWBK"),
        "an account number is not repeated"
    );

    let message = cleared("<ChrgBr>SLEV</ChrgBr>", "").unwrap();
    let report = Report::to_bank(stamp(), &message, |_| Outcome::plain(Status::InProcess));
    let response = status::read_pacs002(&report.write_pacs002().unwrap()).unwrap();
    assert_eq!(response, report);
    let actual: Vec<_> = response
        .transfers
        .iter()
        .map(|transfer| (transfer.transaction_id.as_deref(), transfer.outcome.status))
        .collect();
    assert_eq!(
        actual,
        [
            (Some("T2"), Status::InProcess),
            (Some("T1"), Status::Rejected)
        ]
    );
    assert!(report.write_pain002().is_err());
}

#[test]
fn reports_message_rejection() {
    for (document, id) in [
        (WAGES.replace("8200.50", "1"), "WAGES-2026-11"),
        ("no message".into(), "NOTPROVIDED"),
    ] {
        let errors = pain001::read(document.as_bytes(), terms()).unwrap_err();
        let original = OriginalMessage::peek(document.as_bytes(), pain001::NAME);
        assert_eq!(original.message_id, id);

        let report = Report::rejection(stamp(), original, &errors);
        let response = status::read_pain002(&report.write_pain002().unwrap()).unwrap();
        assert_eq!(
            (response.status, response == report),
            (Some(Status::Rejected), true)
        );
    }
}
