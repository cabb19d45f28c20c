//! Reports the data loss of a forced promotion by joining decoded loss manifests with the gateways' response journals.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::host::HostSpec;
use dujiang_api::unit::UnverifiedInterval;
use dujiang_client::{Client, Method};
use dujiang_csv::{Form, Writer};
use dujiang_types::headers::client_key;
use dujiang_types::loss::{ID_PREFIX, LossManifest, LostCommit, ResponseRecord, Row, UnitLosses};
use dujiang_types::{Failure, UnitId};
use serde::Serialize;

use crate::Hook;
use crate::environment::{Environment, subdirs};
use crate::protocol::{DecodeRequest, DecodedLosses, LostRecord};

const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Whether a client was told that a lost write had succeeded, according to the gateways' journals of responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Acknowledged {
    /// A gateway told the client that the lost write had succeeded.
    Yes,
    /// The gateways rejected every attempt of the write, so the client never saw a success.
    No,
    /// The gateways' journals do not show whether the client saw a success: the response was indeterminate, is not
    /// in any journal, or may belong to another request with the same key.
    Unknown,
}

/// What an operator should do about a write that a forced promotion has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// The write must be made again, because its client was told that it had succeeded.
    Reapply,
    /// It is unknown whether the client saw a success, so ask the client before making the write again.
    Confirm,
    /// Nothing needs to be done, because the record is present again or the client saw a rejection.
    None,
}

/// A write that a forced promotion has lost, with whether its client saw a success and what an operator should do about
/// it.
#[derive(Debug, Serialize)]
pub struct LostWrite {
    /// The lost write as the application's loss decoder describes it. Its correction is empty if no action is needed.
    #[serde(flatten)]
    pub record: LostRecord,
    /// Whether the client received a successful response for the lost write.
    pub acknowledged: Acknowledged,
    /// What an operator should do about the lost write: make it again, ask the client first, or nothing.
    pub action: Action,
}

/// A row that a lost transaction wrote, in an application that has not declared its loss columns.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct LostKey {
    /// The lost transaction's ID.
    pub xid: u32,
    /// The table, as `SCHEMA.NAME`.
    pub table: String,
    /// The columns of the row's primary key.
    pub key: Row,
}

/// Removes the rows that have only a primary key from the manifests, and returns them. Such a row names its transaction
/// as `xmin`. A loss decoder never gets these rows, because it must account for every row that it gets.
fn take_keys(losses: &mut UnitLosses) -> BTreeSet<LostKey> {
    let mut keys = BTreeSet::new();
    for manifest in losses.manifests.values_mut() {
        manifest.rows.retain(|table, rows| {
            let mut is_declared = true;
            for row in rows {
                if let Some(xid) = row.remove("xmin").and_then(|xid| xid.parse().ok()) {
                    let (table, key) = (table.clone(), std::mem::take(row));
                    keys.insert(LostKey { xid, table, key });
                    is_declared = false;
                }
            }
            is_declared
        });
    }
    keys
}

/// The writes and transactions that one unit is known to have lost in forced promotions, with any reasons why this list
/// may be incomplete.
#[derive(Debug, Default, Serialize)]
pub struct LossReport {
    /// Where each loss manifest that this report is based on was read, as `HOST:PATH`. A loss manifest lists the
    /// transactions that only a former primary had.
    pub manifests: Vec<String>,
    /// The column names for the `values` of each lost record, as the application's loss decoder defines them.
    pub columns: Vec<String>,
    /// The lost writes that the application's loss decoder has identified, each with the proposed action.
    pub lost: Vec<LostWrite>,
    /// The lost transactions that are not covered by decoded records, and need a manual investigation.
    pub transactions: Vec<LostCommit>,
    /// The rows that those transactions wrote, if the application has not declared its loss columns.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<LostKey>,
    /// Reasons why the report may not list every lost write, such as an unreachable host. Empty if nothing is known to
    /// be missing.
    pub unknown: Vec<String>,
}

impl LossReport {
    /// Builds the report of the writes that a unit lost in forced promotions. Downloads the loss manifests, runs the
    /// application's loss decoder hook, and checks in the gateways' journals which writes were acknowledged.
    /// `unverified` intervals that no manifest covers are reported as unknown.
    pub async fn read(
        client: &Client,
        environment: &Environment,
        unit: &UnitId,
        unverified: &[UnverifiedInterval],
    ) -> Result<Self, Failure> {
        let decoder = &environment.hooks.loss_decoder;
        let request = client
            .request(Method::GET, &format!("/v1/units/{unit}/losses"))
            .timeout(READ_TIMEOUT);
        let mut losses: UnitLosses = request.json().await?;
        let undecoded = decoder
            .is_empty()
            .then_some("the application declares no hooks.loss_decoder");
        let mut report = Self::without_records(&losses, unverified, undecoded);
        report.keys = take_keys(&mut losses);

        let mut result = DecodedLosses::default();
        if !decoder.is_empty() {
            let request = DecodeRequest {
                environment: environment.clone(),
                unit: unit.clone(),
                manifests: losses.manifests.into_values().collect(),
            };
            result = Hook::start(environment, "loss_decoder", decoder)?
                .call(&request)
                .await?;
        }

        let mut responses = Responses::default();
        if !result.records.is_empty() {
            let hosts = client.resources::<HostSpec>().list(None).await?;
            for host in hosts.iter().filter(|host| !host.spec.witness) {
                if let Err(failure) = responses.download(client, host.name(), unit).await {
                    report.unknown.push(format!(
                        "the responses of {} are missing: {}",
                        host.name(),
                        failure.message()
                    ));
                    responses.is_incomplete = true;
                }
            }
        }

        report.columns = result.columns;
        report.lost = responses.assess(result.records);
        Ok(report)
    }

    /// Builds a loss report that lists only the lost transactions, without decoding them into the application's
    /// records. It is for a caller who cannot read the database; `cause` says why, and appears in the report.
    pub async fn read_transactions(
        client: &Client,
        unit: &UnitId,
        unverified: &[UnverifiedInterval],
        cause: &str,
    ) -> Result<Self, Failure> {
        let request = client
            .request(Method::GET, &format!("/v1/units/{unit}/lost-transactions"))
            .timeout(READ_TIMEOUT);
        let losses: UnitLosses = request.json().await?;
        Ok(Self::without_records(&losses, unverified, Some(cause)))
    }

    /// Builds a loss report that has the manifests, transactions and gaps, but no decoded records yet. If the manifests
    /// cannot be decoded at all, `undecoded` gives the reason.
    fn without_records(
        losses: &UnitLosses,
        unverified: &[UnverifiedInterval],
        undecoded: Option<&str>,
    ) -> Self {
        let uncovered = unverified.iter().filter(|interval| {
            !losses.manifests.values().any(|manifest| {
                manifest.dc == interval.dc && manifest.epoch == Some(interval.epoch)
            })
        });
        let mut unknown: Vec<_> = uncovered.map(ToString::to_string).collect();
        for (host, cause) in &losses.unreachable {
            unknown.push(format!("{host} may have loss manifests: {cause}"));
        }

        // Several replicas may hold the same commit.
        let mut transactions = BTreeMap::new();
        for (file, manifest) in &losses.manifests {
            let count = manifest.commits.len();
            if let Some(reason) = &manifest.incomplete {
                unknown.push(format!(
                    "{file} lists {count} transactions and is incomplete: {reason}"
                ));
            } else if let Some(reason) = undecoded
                && count > 0
            {
                unknown.push(format!(
                    "{file} lists {count} transactions and cannot be decoded: {reason}"
                ));
            }

            for commit in &manifest.commits {
                if !commit.has_rows || undecoded.is_some() {
                    transactions.insert((&commit.committed_at, commit.xid), commit);
                }
            }
        }

        Self {
            manifests: losses.manifests.keys().cloned().collect(),
            transactions: transactions.into_values().cloned().collect(),
            unknown,
            ..Self::default()
        }
    }

    /// Builds a row of the loss report with the action `investigate`, which asks a person to examine a loss that has no
    /// decoded record. The row's `id` is `xid N` for a lost transaction, or `incomplete` if the report may lack losses.
    fn investigation_row(&self, id: String, description: &str) -> Vec<String> {
        let mut row = vec![id, String::new()];
        row.resize(row.len() + self.columns.len(), String::new());
        row.extend(["unknown", "unknown", "investigate", description].map(str::to_owned));
        row
    }

    /// The loss report as a table: a header row, one row per lost record, and one row per lost transaction that no
    /// record explains.
    pub fn rows(&self) -> Vec<Vec<String>> {
        let row = |head: [&str; 2], values: &[String], tail: [&str; 4]| {
            head.into_iter()
                .chain(values.iter().map(String::as_str))
                .chain(tail)
                .map(str::to_owned)
                .collect()
        };
        let mut rows = vec![row(
            ["id", "key"],
            &self.columns,
            ["acknowledged", "present", "action", "correction"],
        )];

        for LostWrite {
            record,
            acknowledged,
            action,
        } in &self.lost
        {
            let [acknowledged, action] = [format!("{acknowledged:?}"), format!("{action:?}")]
                .map(|name| name.to_lowercase());
            let head = [&record.id, record.key.as_deref().unwrap_or_default()];
            rows.push(row(
                head,
                &record.values,
                [
                    &acknowledged,
                    &record.present.to_string(),
                    &action,
                    &record.correction,
                ],
            ));
        }

        for commit in &self.transactions {
            let tables: Vec<_> = commit.tables.iter().map(String::as_str).collect();
            let description = format!(
                "committed at {}; known to have changed [{}]",
                commit.committed_at,
                tables.join(", ")
            );
            rows.push(self.investigation_row(format!("xid {}", commit.xid), &description));
        }

        for LostKey { xid, table, key } in &self.keys {
            let columns: Vec<String> = key
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            let id = format!("{table} ({})", columns.join(", "));
            rows.push(self.investigation_row(id, &format!("written by xid {xid}")));
        }

        rows
    }

    /// [`Self::rows`] as CSV. Each reason why the list may be incomplete is a further row, so that the file cannot pass
    /// for a complete one.
    pub fn to_csv(&self, form: Form) -> io::Result<Vec<u8>> {
        let mut writer = Writer::new(Vec::new(), form)?;
        let gaps = self
            .unknown
            .iter()
            .map(|reason| self.investigation_row("incomplete".to_owned(), reason));
        for row in self.rows().into_iter().chain(gaps) {
            writer.row(row)?;
        }

        writer.finish()
    }
}

/// The unit's loss manifests in the data directory of a local platform, with their paths.
pub fn manifests(data: &Path, unit: &UnitId) -> io::Result<Vec<(PathBuf, LossManifest)>> {
    let mut manifests = Vec::new();
    for dc in subdirs(&data.join("dc"))? {
        manifests.extend(dujiang_local::loss_manifests(&dc, unit)?);
    }
    Ok(manifests)
}

/// The HTTP statuses that gateways recorded for one unit's requests, by idempotency key. They show whether a client saw
/// a lost write succeed.
#[derive(Default)]
struct Responses {
    statuses: BTreeMap<String, BTreeSet<u16>>,
    /// ID prefixes of the records that successful bulk requests wrote.
    written: BTreeSet<String>,
    /// Whether a gateway's journal could not be downloaded. A rejection then proves nothing, because the missing
    /// journal may hold a later success.
    is_incomplete: bool,
}

impl Responses {
    async fn download(
        &mut self,
        client: &Client,
        host: &str,
        unit: &UnitId,
    ) -> Result<(), Failure> {
        let request = client
            .request(Method::GET, &format!("/v1/hosts/{host}/responses"))
            .timeout(READ_TIMEOUT);
        let journal = request.send().await?.text().await;
        self.add(
            &journal.map_err(|error| Failure::because("the download failed", &error))?,
            unit,
        );

        Ok(())
    }

    fn add(&mut self, journal: &str, unit: &UnitId) {
        // A killed gateway may leave a truncated line.
        let records = journal
            .lines()
            .filter_map(|line| serde_json::from_str::<ResponseRecord>(line).ok());
        for record in records.filter(|record| record.unit == *unit) {
            if (200..300).contains(&record.status) {
                self.written.extend(
                    record
                        .written
                        .iter()
                        .flat_map(|ids| ids.split(','))
                        .map(str::to_owned),
                );
            }
            self.statuses
                .entry(record.key)
                .or_default()
                .insert(record.status);
        }
    }

    fn acknowledged(&self, record: &LostRecord) -> Acknowledged {
        if record
            .id
            .get(..ID_PREFIX)
            .is_some_and(|prefix| self.written.contains(prefix))
        {
            return Acknowledged::Yes;
        }

        let Some(key) = &record.key else {
            return Acknowledged::Unknown;
        };

        // The journals identify a request only by its key.
        if record.is_key_reused {
            return Acknowledged::Unknown;
        }

        // Responses that the gateway produced itself, such as timeouts, are journaled without the caller's scope.
        let unscoped = self.statuses.get(client_key(key));
        let rejected =
            |statuses: &BTreeSet<u16>| statuses.iter().all(|status| (400..500).contains(status));
        match self.statuses.get(key) {
            Some(statuses) if statuses.iter().any(|status| (200..300).contains(status)) => {
                Acknowledged::Yes
            }
            Some(statuses)
                if !self.is_incomplete && rejected(statuses) && unscoped.is_none_or(rejected) =>
            {
                Acknowledged::No
            }
            // A missing line proves nothing: journals rotate, and a killed gateway loses its buffer.
            _ => Acknowledged::Unknown,
        }
    }

    fn assess(&self, mut records: Vec<LostRecord>) -> Vec<LostWrite> {
        // A restarted rewind writes a second manifest with the same records.
        let mut ids = BTreeSet::new();
        records.retain(|record| ids.insert(record.id.clone()));

        let assess = |mut record: LostRecord| {
            let acknowledged = self.acknowledged(&record);
            let action = match (record.present, acknowledged) {
                (false, Acknowledged::Yes) => Action::Reapply,
                (false, Acknowledged::Unknown) => Action::Confirm,
                _ => {
                    record.correction.clear();
                    Action::None
                }
            };

            LostWrite {
                record,
                acknowledged,
                action,
            }
        };

        records.into_iter().map(assess).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(id: &str, key: &str) -> LostRecord {
        let values = vec!["=1,\"x\"".to_owned()];
        LostRecord {
            id: id.into(),
            key: Some(key.into()),
            values,
            present: key == "retried",
            is_key_reused: false,
            correction: "fix".into(),
        }
    }

    #[test]
    fn lists_each_primary_key_once_and_hides_it_from_the_decoder() {
        let manifest = json!({"unit": "unit-1", "dc": "a", "fork": "0/1", "end": {"timeline": 2, "flushed": "0/9"},
            "transactions": 1, "rows": {"public.orders": [{"id": "17", "xmin": "745"}], "declared": [{"id": "1"}]}});
        let losses = json!({"manifests": {"a": manifest, "b": manifest}, "unreachable": {}});
        let mut losses: UnitLosses = serde_json::from_value(losses).unwrap();
        let report = LossReport {
            keys: take_keys(&mut losses),
            ..LossReport::default()
        };

        let rows = report.rows();
        assert_eq!(rows.len(), 2);
        assert_eq!(
            [&rows[1][0], &rows[1][5]],
            ["public.orders (id=17)", "written by xid 745"]
        );
        assert_eq!(
            json!(losses.manifests["a"].rows),
            json!({"declared": [{"id": "1"}]})
        );
    }

    #[test]
    fn lists_each_unexplained_transaction_once() {
        let commit = |xid: u32| LostCommit {
            xid,
            has_rows: xid == 1,
            ..LostCommit::default()
        };
        let manifest = json!({"unit": "unit-1", "dc": "a", "fork": "0/1", "end": {"timeline": 2, "flushed": "0/9"},
            "transactions": 2, "commits": [commit(1), commit(2)], "rows": {}});
        let losses = json!({"manifests": {"a": manifest, "b": manifest}, "unreachable": {}});
        let losses: UnitLosses = serde_json::from_value(losses).unwrap();
        let ids = |undecoded: Option<&str>| -> Vec<String> {
            let csv = LossReport::without_records(&losses, &[], undecoded)
                .to_csv(Form::Raw)
                .unwrap();
            let text = String::from_utf8(csv).unwrap();
            text.lines()
                .map(|line| line.split(',').next().unwrap().to_owned())
                .collect()
        };

        assert_eq!(ids(None), ["id", "xid 2"]);
        assert_eq!(
            ids(Some("no decoder")),
            ["id", "xid 1", "xid 2", "incomplete", "incomplete"]
        );
    }

    #[test]
    fn scopes_responses_to_caller() {
        let statuses = [("~li 1", 201), ("~wu 1", 422), ("~wu 2", 409), ("2", 504)];
        let statuses = statuses
            .map(|(key, status)| (key.to_owned(), BTreeSet::from([status])))
            .into();
        let responses = Responses {
            statuses,
            ..Responses::default()
        };
        assert_eq!(
            ["~li 1", "~wu 1", "~gu 1", "~wu 2"]
                .map(|key| responses.acknowledged(&record("id", key))),
            [
                Acknowledged::Yes,
                Acknowledged::No,
                Acknowledged::Unknown,
                Acknowledged::Unknown
            ]
        );
    }

    #[test]
    fn success_under_a_reused_key_is_no_acknowledgement() {
        let responses = Responses {
            statuses: [("k".to_owned(), BTreeSet::from([201]))].into(),
            ..Responses::default()
        };
        let reused = LostRecord {
            is_key_reused: true,
            ..record("id", "k")
        };

        let lost = responses.assess(vec![reused]);
        assert_eq!(
            (lost[0].acknowledged, lost[0].action),
            (Acknowledged::Unknown, Action::Confirm)
        );
    }

    #[test]
    fn proposes_action_for_each_lost_record() {
        let unit = UnitId::new("unit-1").unwrap();
        let mut responses = Responses::default();
        let bulk_id = "0190a1b2-c3d4-7e5f-8a6b-7c8d9e0f0001";
        let line = |key: &str, status: u16| {
            let written = (key == "bulk").then_some(&bulk_id[..ID_PREFIX]);
            json!({"at": "t", "unit": unit, "epoch": 1, "key": key, "status": status, "written": written})
                .to_string()
        };
        responses.add(&line("ok", 504), &unit);

        let lines = [
            line("ok", 201),
            line("rejected", 422),
            line("timeout", 504),
            line("bulk", 200),
            "{partial".into(),
        ];
        responses.add(&lines.join("\n"), &unit);

        let mut records = Vec::from(
            ["ok", "ok", "rejected", "timeout", "unjournaled", "retried"]
                .map(|key| record(key, key)),
        );
        records.push(record(bulk_id, "item-1"));

        let lost = responses.assess(records);
        assert_eq!(
            lost.iter()
                .map(|lost| (
                    lost.acknowledged,
                    lost.action,
                    lost.record.correction.as_str()
                ))
                .collect::<Vec<_>>(),
            [
                (Acknowledged::Yes, Action::Reapply, "fix"),
                (Acknowledged::No, Action::None, ""),
                (Acknowledged::Unknown, Action::Confirm, "fix"),
                (Acknowledged::Unknown, Action::Confirm, "fix"),
                (Acknowledged::Unknown, Action::None, ""),
                (Acknowledged::Yes, Action::Reapply, "fix"),
            ]
        );

        let csv = LossReport {
            columns: vec!["text".into()],
            lost,
            ..LossReport::default()
        }
        .to_csv(Form::Spreadsheet)
        .unwrap();
        assert_eq!(
            String::from_utf8(csv).unwrap().lines().nth(1),
            Some("ok,ok,\"\t=1,\"\"x\"\"\",yes,false,reapply,fix")
        );
    }
}
