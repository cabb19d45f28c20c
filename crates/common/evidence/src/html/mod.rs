//! Renders a report as one self-contained HTML page that embeds its signed envelope.

mod timeline;

use maud::{DOCTYPE, Html, html};

use self::timeline::number;
use crate::{
    Envelope, EnvelopeError, Measurement, Outcome, Report, UnitReport, Verdict, Verification,
};

const ENVELOPE_START: &str = "<script type=\"application/json\" id=\"envelope\">";
const ENVELOPE_END: &str = "</script>";

/// Renders an evidence report as one self-contained HTML page, which embeds the signed envelope for later verification.
/// The signature is not verified here.
pub fn page(envelope: &Envelope) -> Result<String, EnvelopeError> {
    let report = envelope.read_unverified()?;
    // An unescaped "<" could end the script element.
    let json = serde_json::to_string(envelope)
        .map_err(EnvelopeError::Json)?
        .replace('<', "\\u003c");
    let versions: Vec<String> = report
        .versions
        .iter()
        .map(|(name, version)| format!("{name} {version}"))
        .collect();

    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (report.subject) ": evidence" }
                style { (Html::from_already_escaped_const(include_str!("page.css"))) }
            }
            body {
                (summary(&report))
                @if !report.measurements.is_empty() { (measurements(&report.measurements)) }
                @for section in &report.units { (unit(section)) }
                @if !report.rules.is_empty() { (rules(&report.rules)) }
                @if let Some(load) = &report.load {
                    h2 { "Load" }
                    p {
                        (load.sent) " requests sent, " (load.acknowledged) " writes acknowledged, "
                        (load.failed) " requests failed. The client journal has " (load.journal_bytes)
                        " bytes, digest " code { (load.journal) } "."
                    }
                }
                @if let Some(result) = &report.verification { (verification(result)) }
                (list("Remarks", &report.remarks))
                (list("Operations", &report.operations))
                (list("Versions", &versions))
                (signature(&report, envelope))
                (Html::from_already_escaped([ENVELOPE_START, &json, ENVELOPE_END].concat()))
            }
        }
    };

    Ok(page.into_string())
}

/// Extracts the signed envelope from an HTML page that [`page`] rendered, so that it can be verified. `None` if the
/// page has no valid envelope.
pub fn embedded_envelope(page: &str) -> Option<Envelope> {
    let (_, rest) = page.split_once(ENVELOPE_START)?;
    serde_json::from_str(rest.split_once(ENVELOPE_END)?.0).ok()
}

fn summary(report: &Report) -> Html {
    let (class, outcome) = match report.outcome {
        Outcome::Succeeded => ("good", "succeeded"),
        Outcome::Failed => ("bad", "failed"),
        Outcome::Rejected => ("", "rejected"),
        Outcome::Cancelled => ("", "cancelled"),
    };
    html! {
        header { h1 { (report.subject) } p { strong class=(class) { (outcome) } " " (report.conclusion) } }
        dl {
            dt { "Report" } dd { (report.id) }
            dt { "Platform" } dd { (report.platform) }
            dt { "Started" } dd { (report.started_at) }
            dt { "Ended" } dd { (report.ended_at) }
            dt { "Requested by" } dd { (report.requested_by) }
            @if !report.approved_by.is_empty() { dt { "Approved by" } dd { (report.approved_by.join(", ")) } }
        }
    }
}

fn measurements(rows: &[Measurement]) -> Html {
    html! {
        h2 { "Measurements" }
        table {
            tr { th { "Measurement" } th { "Value" } th { "Limit" } }
            @for row in rows {
                tr {
                    td { (row.name) }
                    td class=(if row.is_within() { "n good" } else { "n bad" }) { (number(row.value)) " " (row.unit) }
                    td.n { (row.limit.map_or_else(|| "-".to_owned(), number)) }
                }
            }
        }
    }
}

fn unit(report: &UnitReport) -> Html {
    let [from, to] = [&report.from, &report.to].map(|dc| dc.as_ref().map_or("?", |dc| dc.as_str()));
    html! {
        section {
            h2 {
                (report.unit) ": "
                @if from == to { "stayed in " (to) } @else { (from) " to " (to) }
                @if let Some(epoch) = report.epoch { ", epoch " (epoch) }
            }
            @if !report.timeline.is_empty() { (timeline::render(&report.timeline)) }
            @if !report.recovery_ms.is_empty() {
                p {
                    "Recovery time: "
                    @for (index, (layer, ms)) in report.recovery_ms.iter().enumerate() {
                        @if index > 0 { ", " }
                        (layer.name()) " " b { (number(*ms)) " ms" }
                    }
                }
            }
            @if let Some(requests) = report.requests {
                p {
                    "Requests at " (requests.gateways) " gateways: " (requests.held) " held, the longest for "
                    (number(requests.longest_hold_ms)) " ms; " (requests.failed) " failed."
                }
            }
        }
    }
}

fn rules(verdicts: &[Verdict]) -> Html {
    let cell = |verdict: &Verdict| match verdict.holds {
        Some(true) => html! { td.good { "passed" } },
        Some(false) => html! { td.bad { "violated" } },
        None if verdict.unknown => html! { td.bad { "unknown" } },
        None => html! { td { "not evaluated" } },
    };
    html! {
        h2 { "Safety rules" }
        table {
            tr { th { "Rule" } th { "Verdict" } th { "Observation" } }
            @for verdict in verdicts { tr { td { (verdict.name) } (cell(verdict)) td { (verdict.detail) } } }
        }
    }
}

fn verification(result: &Verification) -> Html {
    let (class, verdict) = match (result.violations, result.lost) {
        (0, 0) => ("good", "no lost, duplicated or spurious writes".to_owned()),
        (0, lost) => (
            "bad",
            format!("{lost} acknowledged writes lost, as listed in the loss manifests"),
        ),
        (violations, _) => ("bad", format!("{violations} violations")),
    };
    html! {
        h2 { "Recovery point" }
        p {
            strong class=(class) { (verdict) } ": " (result.acknowledged) " writes acknowledged and present, "
            (result.rejected) " rejected and absent, " (result.unknown) " with an unknown outcome."
        }
        (list("Violations", &result.examples))
    }
}

fn list(title: &str, items: &[String]) -> Html {
    html! { @if !items.is_empty() { h2 { (title) } ul { @for item in items { li { (item) } } } } }
}

fn signature(report: &Report, envelope: &Envelope) -> Html {
    html! {
        h2 { "Signature" }
        dl {
            @for signature in &envelope.signatures { dt { "Key" } dd { code { (signature.keyid) } } }
            dt { "Previous report" }
            dd { @if let Some(link) = &report.previous { code { (link.id) " " (link.digest) } } @else { "none" } }
        }
        p {
            "The signature covers the embedded envelope, not this rendering. Verify it with "
            code { "dujiang evidence verify --key PUBLIC.pem THIS-FILE" } "."
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::{DcId, Epoch, UnitId};
    use jiff::Timestamp;

    use super::*;
    use crate::envelope::tests::report;
    use crate::{Layer, Requests, SignatureAlgorithm, Signer, TimelineEvent, Verdict};

    fn full() -> Report {
        let event = |ms: u32, layer, name: &str| TimelineEvent {
            at: Timestamp::UNIX_EPOCH,
            after_ms: ms.into(),
            layer,
            name: name.to_owned(),
            detail: "<script>alert(1)</script>".to_owned(),
        };
        let unit = UnitReport {
            unit: UnitId::new("unit-1").unwrap(),
            from: Some(DcId::new("a").unwrap()),
            to: Some(DcId::new("b").unwrap()),
            epoch: Some(Epoch(7)),
            timeline: vec![
                event(0, Layer::Control, "detected"),
                event(210, Layer::Data, "promoted"),
                event(260, Layer::Application, "first success"),
            ],
            recovery_ms: [(Layer::Data, 210.0)].into(),
            requests: Some(Requests {
                held: 3,
                longest_hold_ms: 251.5,
                failed: 0,
                gateways: 2,
            }),
        };

        let rule = |name: &str, holds, detail: &str| Verdict {
            name: name.to_owned(),
            holds,
            unknown: false,
            detail: detail.to_owned(),
        };
        let measurement = Measurement {
            name: "outage".to_owned(),
            value: 12.0,
            unit: "ms".to_owned(),
            limit: Some(9.0),
        };

        let verification = Verification {
            acknowledged: 5,
            rejected: 1,
            unknown: 0,
            violations: 0,
            lost: 0,
            examples: Vec::new(),
        };

        Report {
            units: vec![unit],
            rules: vec![
                rule("capacity", Some(false), "97 % of connections"),
                rule("flapping", None, "the home had stopped"),
            ],
            measurements: vec![measurement],
            verification: Some(verification),
            remarks: vec!["a & b".to_owned()],
            ..report("move-1")
        }
    }

    #[test]
    fn reports_lost_writes() {
        let verification = full().verification.map(|verification| Verification {
            lost: 3,
            ..verification
        });
        let report = Report {
            verification,
            ..full()
        };
        let page =
            page(&Envelope::sign(&report, &Signer::generate(SignatureAlgorithm::Ed25519)).unwrap())
                .unwrap();
        assert!(page.contains("3 acknowledged writes lost") && !page.contains("no lost"));
    }

    #[test]
    fn renders_self_contained_page() {
        let signer = Signer::generate(SignatureAlgorithm::Sm2);
        let envelope = Envelope::sign(&full(), &signer).unwrap();
        let page = page(&envelope).unwrap();
        for text in [
            "unit-1: a to b, epoch 7",
            "first success",
            "251.5 ms",
            "<td>capacity</td><td class=\"bad\">violated</td><td>97 % of connections</td>",
            "<td>flapping</td><td>not evaluated</td><td>the home had stopped</td>",
            "a &amp; b",
            "no lost, duplicated or spurious writes",
            "<svg",
        ] {
            assert!(page.contains(text), "{text} is missing in:\n{page}");
        }

        assert_eq!(page.matches("<script").count(), 1, "report text is escaped");
        for outside in ["http:", "https:", "src="] {
            let found = page.replace("http://www.w3.org/2000/svg", "");
            assert!(!found.contains(outside), "the page needs {outside}");
        }

        let decoded = embedded_envelope(&page).unwrap();
        assert_eq!(decoded, envelope);
        assert_eq!(decoded.verify(&[signer.public()]).unwrap(), full());
        assert!(embedded_envelope("<html></html>").is_none());
    }
}
