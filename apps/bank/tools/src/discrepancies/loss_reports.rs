//! Turns the platform's loss reports into findings.

use std::collections::BTreeSet;

use dujiang_api::unit::UnitSpec;
use dujiang_bank_domain::{Finding, FindingKind};
use dujiang_client::Client;
use dujiang_hooks::environment::Environment;
use dujiang_hooks::losses::{Action, LossReport, LostWrite};
use dujiang_types::{Failure, UnitId};

use super::calls::connect;
use super::findings::{self, StoredFinding};
use crate::losses::record_value;

/// Reads a unit's loss report, as `dujiang unit losses` prints it. Records that the `stored` findings show to have been
/// acknowledged keep that status.
///
/// If the report cannot be read, the result is an empty report that lists the failure as a reason why the report may be
/// incomplete.
pub(super) async fn read(
    client: &Client,
    environment: &Environment,
    unit: &UnitId,
    stored: &[StoredFinding],
) -> Result<LossReport, Failure> {
    let record = client.resources::<UnitSpec>().get(unit.as_str()).await?;
    let intervals = record.status.unverified;

    let result = Box::pin(LossReport::read(client, environment, unit, &intervals)).await;
    let mut report = result.unwrap_or_else(|failure| LossReport {
        unknown: vec![format!("the loss report cannot be read: {failure}")],
        ..LossReport::default()
    });

    keep_acknowledgements(&mut report.lost, stored);

    // A dismissal is permanent. The epoch keeps the dismissal from hiding the same cause after a later loss.
    if let Some(epoch) = intervals.iter().map(|interval| interval.epoch).max() {
        for cause in &mut report.unknown {
            *cause = format!("for losses up to epoch {epoch}, {cause}");
        }
    }

    Ok(report)
}

/// Marks a missing record as `reapply` if a stored finding shows that the record was acknowledged. The gateway's
/// journal, which first showed the acknowledgement, may have rotated since.
fn keep_acknowledgements(lost: &mut [LostWrite], stored: &[StoredFinding]) {
    let acknowledged: BTreeSet<&str> = stored
        .iter()
        .filter(|finding| finding.kind == FindingKind::Lost)
        .map(|finding| finding.reference.as_str())
        .collect();

    for write in lost {
        if !write.record.present && acknowledged.contains(write.record.id.as_str()) {
            write.action = Action::Reapply;
        }
    }
}

/// Returns the value of the column `name` in a lost record, or an empty string if the record has no such value.
pub(super) fn column<'a>(lost: &'a LostWrite, name: &str) -> &'a str {
    record_value(&lost.record, name)
}

/// Builds a finding of the kind `incomplete`, which tells officers that a loss report may not list every lost
/// transaction, and why.
pub(super) fn incomplete(cause: &str) -> Finding {
    // The text after the colon is an error, which can differ between checks.
    let subject = cause.split_once(": ").map_or(cause, |(subject, _)| subject);
    Finding::new(FindingKind::Incomplete, subject, cause)
}

fn missing_record(write: &LostWrite) -> Option<Finding> {
    let kind = match write.action {
        Action::Reapply => FindingKind::Lost,
        Action::Confirm => FindingKind::Unconfirmed,
        Action::None => return None,
    };

    let mut detail = format!(
        "{} {} at {}, key {}",
        column(write, "kind"),
        write.record.id,
        column(write, "created_at"),
        write.record.key.as_deref().unwrap_or("-")
    );
    if write.record.is_key_reused {
        detail.push_str(
            "; a later request has used this key, and is not known to be a retry; \
             a repetition under a new key does not close this row, so dismiss the row afterwards",
        );
    }

    let minor = column(write, "amount_minor").parse().ok();
    let finding = Finding::new(kind, &write.record.id, &detail);
    Some(finding.concerning(column(write, "account"), minor, column(write, "currency")))
}

fn findings_of(report: &LossReport) -> Vec<Finding> {
    let mut found: Vec<Finding> = report.lost.iter().filter_map(missing_record).collect();
    found.extend(report.unknown.iter().map(|cause| incomplete(cause)));

    // Background jobs lose many such transactions, so they are one finding. A later loss changes the reference.
    if let Some(last) = report.transactions.last() {
        let detail = format!(
            "transactions without a record: {}, the last at {}; `dujiang unit losses` lists their tables",
            report.transactions.len(),
            last.committed_at
        );
        found.push(Finding::new(FindingKind::Unexplained, &detail, &detail));
    }

    found
}

/// True if this loss report is good enough evidence to close the stored finding `old`, should the report no longer show
/// that finding.
///
/// A lost record counts only if the report still lists the record. An unlisted record may still be missing, because its
/// manifest can be on a host that is down or was removed.
fn was_examined(old: &StoredFinding, is_complete: bool, records: &BTreeSet<&str>) -> bool {
    match old.kind {
        FindingKind::Incomplete => true,
        FindingKind::Unexplained => is_complete,
        FindingKind::Lost | FindingKind::Unconfirmed => records.contains(old.reference.as_str()),
        FindingKind::Unbooked | FindingKind::Unexported | FindingKind::Violation => false,
    }
}

/// Compares each unit's loss report with its ledger, and updates the unit's findings. A report that cannot be read becomes
/// the finding `incomplete`.
///
/// # Errors
/// If a unit or its ledger cannot be read, or the bank rejects the findings. The environment's token needs the scope `gaps:verify`.
pub async fn check_loss_reports(client: &Client, environment: &Environment) -> Result<(), Failure> {
    for primary in connect(environment).await? {
        let stored = findings::stored(&primary).await?;
        let report = read(client, environment, &primary.unit, &stored).await?;

        let is_complete = report.unknown.is_empty();
        let records = report
            .lost
            .iter()
            .map(|write| write.record.id.as_str())
            .collect();
        findings::record(environment, &primary, &findings_of(&report), |old| {
            // A promotion during this check adds a finding about a loss that the report does not cover.
            let is_newer = old.kind == FindingKind::Incomplete
                && !stored.iter().any(|known| known.id == old.id);
            !is_newer && was_examined(old, is_complete, &records)
        })
        .await?;
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::{Currency, Money};
    use dujiang_hooks::losses::Acknowledged;
    use dujiang_hooks::protocol::LostRecord;
    use dujiang_types::loss::LostCommit;

    use super::*;

    fn write(id: &str, action: Action) -> LostWrite {
        LostWrite {
            record: LostRecord {
                id: id.to_owned(),
                key: None,
                values: ["10:00", "transfer", "a", "b", "700", "CNY", ""]
                    .map(str::to_owned)
                    .into(),
                present: id == "present",
                is_key_reused: false,
                correction: String::new(),
            },
            acknowledged: Acknowledged::Unknown,
            action,
        }
    }

    fn stored(kind: FindingKind, reference: &str) -> StoredFinding {
        StoredFinding {
            id: String::new(),
            kind,
            reference: reference.to_owned(),
            is_dismissed: false,
        }
    }

    #[test]
    fn acknowledged_loss_outlasts_the_journal() {
        let mut lost = [
            write("rotated", Action::Confirm),
            write("present", Action::None),
            write("unanswered", Action::Confirm),
        ];
        let findings = [
            stored(FindingKind::Lost, "rotated"),
            stored(FindingKind::Lost, "present"),
            stored(FindingKind::Unconfirmed, "unanswered"),
        ];

        keep_acknowledgements(&mut lost, &findings);
        assert_eq!(
            lost.map(|write| write.action),
            [Action::Reapply, Action::None, Action::Confirm]
        );
    }

    #[test]
    fn lists_everything_that_a_report_leaves_open() {
        let found = findings_of(&LossReport {
            lost: vec![
                write("acknowledged", Action::Reapply),
                write("present", Action::None),
                write("unanswered", Action::Confirm),
            ],
            transactions: vec![LostCommit::default(); 2],
            unknown: vec!["host-1 may have loss manifests: timed out".to_owned()],
            ..LossReport::default()
        });

        let listed: Vec<_> = found
            .iter()
            .map(|finding| (finding.kind, finding.reference.as_str()))
            .collect();
        assert_eq!(
            listed[..3],
            [
                (FindingKind::Lost, "acknowledged"),
                (FindingKind::Unconfirmed, "unanswered"),
                (FindingKind::Incomplete, "host-1 may have loss manifests"),
            ]
        );
        assert_eq!((listed[3].0, listed.len()), (FindingKind::Unexplained, 4));
        assert_eq!(found[0].amount, Some(Money::new(700, Currency::CNY)));
    }

    #[test]
    fn report_closes_only_its_own_records() {
        let records = BTreeSet::from(["listed"]);
        for (kind, reference, is_complete, expected) in [
            (FindingKind::Lost, "listed", false, true),
            (FindingKind::Lost, "on a silent host", false, false),
            (FindingKind::Lost, "on a removed host", true, false),
            (FindingKind::Unexplained, "", false, false),
            (FindingKind::Unbooked, "listed", true, false),
        ] {
            let old = stored(kind, reference);
            assert_eq!(
                was_examined(&old, is_complete, &records),
                expected,
                "{old:?}"
            );
        }
    }
}
