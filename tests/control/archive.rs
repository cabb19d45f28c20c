//! The archive and the store's backups, over years of a paused clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_access::audit::{self, ChainError};
use dujiang_api::ConditionStatus;
use dujiang_api::backup::archive::{ArchiveStatus, Period};
use dujiang_api::operation::{CordonHost, Operation, OperationSpec, RestoreStore};
use dujiang_api::status::Restored;
use dujiang_control_core::archive::{Archive, ArchiveState};
use dujiang_control_core::operations::controller_operation;
use dujiang_database::import::ExportDatabase;
use dujiang_evidence::{EvidenceList, PublicKey, chain};
use dujiang_failover::restore::{self, RestorePlan};
use dujiang_harness::browser::{Browser, signed_in};
use dujiang_harness::fake_hosts::client;
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{make_cloud, send};
use dujiang_iaas::billing::Month;
use dujiang_pki::SealingKey;
use dujiang_pki::testing::TestCa;
use dujiang_store::{RedbStore, Txn};
use dujiang_store_backup::StoreBackup;
use dujiang_types::Code;
use dujiang_types::keys::KeyName;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::apiserver::audit::all as audit_log;
use crate::failover::evidence::drill;

const HOUR: Duration = Duration::from_secs(3_600);
const RETENTION_DAYS: u16 = 3_660;

async fn use_repository(server: &TestServer, directory: &str, retention_days: u16) -> PathBuf {
    let path = server.files.join(directory);
    let mut spec = json!({"path": path, "archive": {"retention_days": retention_days}});
    if !path.exists() {
        fs::create_dir_all(&path).unwrap();
        spec["identity"] = json!("new");
    }

    server
        .put("/v1/backuprepositories/archive", &json!({"spec": spec}))
        .await;
    server.settle().await;
    path
}

async fn start() -> (TestServer, PathBuf) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    let path = use_repository(&server, "first", RETENTION_DAYS).await;
    server.advance(Duration::from_secs(1)).await;
    (server, path)
}

/// Advances the clock by `days`, and then twice more, so that metering, invoicing and archiving run one after the
/// other.
async fn pass_days(server: &TestServer, days: u32) {
    for duration in [24 * days * HOUR, Duration::from_secs(60), HOUR / 2] {
        server.advance(duration).await;
    }
}

/// Creates one record in each archived collection, and returns the name of the operation that it ran.
async fn work(server: &TestServer, round: u32) -> String {
    let operator = client(server, "operator/tester");
    let report = drill(&format!("drill-{round}"), "drill");
    operator
        .post::<Value>("/v1/evidence", &report)
        .await
        .unwrap();

    let tenant = json!({"spec": {"shares": {"shop": 10 + round}}});
    server.put("/v1/tenants/emei", &tenant).await;
    server.advance(Duration::from_secs(1)).await;

    let cordon = json!({"type": "cordon-host", "params": {"host": "c"}});
    let operation: Operation = operator.post("/v1/operations", &cordon).await.unwrap();
    operation.name().to_owned()
}

async fn try_get(server: &TestServer, path: &str) -> Response {
    server.request(Method::GET, path).send().await.unwrap()
}

async fn status(server: &TestServer) -> ArchiveStatus {
    serde_json::from_value(server.get("/v1/store/archive").await).unwrap()
}

async fn assert_condition(server: &TestServer, kind: &str, expected: ConditionStatus) {
    let conditions = status(server).await.conditions;
    let found = conditions.iter().find(|condition| condition.kind == kind);
    assert_eq!(found.unwrap().status, expected, "{kind}: {conditions:?}");
}

/// The number of entries under a prefix, and their bytes.
async fn stored(server: &TestServer, prefix: &str) -> (usize, usize) {
    let entries = server.app().store().list(prefix).await.unwrap().entries;
    (
        entries.len(),
        entries.iter().map(|entry| entry.value.len()).sum(),
    )
}

/// The ids of the drills in the verified chain of all reports.
async fn verified_drills(server: &TestServer) -> Vec<String> {
    let list = async |query: String| -> EvidenceList {
        serde_json::from_value(server.get(&format!("/v1/evidence?{query}")).await).unwrap()
    };
    let mut all = list("months=true".to_owned()).await;
    for month in &all.archived_months {
        all.items
            .extend(list(format!("period={month}")).await.items);
    }

    let envelopes = crate::failover::evidence::all(server, &all).await;
    let reports = chain::check(&envelopes, &[PublicKey::from_pem(&all.key).unwrap()]).unwrap();
    reports
        .into_iter()
        .map(|report| report.id)
        .filter(|id| id.starts_with("drill-"))
        .collect()
}

fn open(server: &TestServer, sealed: &[u8]) -> StoreBackup {
    StoreBackup::open(sealed, &server.app().trust.keys.host_key().sealing_key()).unwrap()
}

pub(crate) async fn download_backup(server: &TestServer) -> StoreBackup {
    open(
        server,
        &try_get(server, "/v1/store/backup")
            .await
            .bytes()
            .await
            .unwrap(),
    )
}

pub(crate) async fn restore_from(server: &mut TestServer, backup: &StoreBackup) {
    let at = server.clock.now();
    let taken_at = backup.records.header.taken_at;
    let revision = backup.records.header.revision;
    let spec = OperationSpec::new(&RestoreStore { taken_at, revision });
    let plan = RestorePlan {
        restored: Restored {
            at,
            taken_at,
            revision,
            requested_by: "li".to_owned(),
            approved_by: None,
            lag: BTreeMap::new(),
        },
        operation: dujiang_workflow::request("restore-1", spec, "test", None, at),
        excluded_units: BTreeSet::new(),
    };
    let entries = restore::entries(&backup.records.entries, &plan).unwrap();

    server.kill();
    let file = server.files.join("store.redb");
    fs::remove_file(&file).unwrap();
    RedbStore::create_with(&file, plan.restored.generation(), entries)
        .await
        .unwrap();
    server.restart().await;
}

fn this_month(server: &TestServer) -> Month {
    Month::of(server.clock.now().as_second())
}

#[tokio::test(flavor = "multi_thread")]
async fn five_years_leave_the_store_flat() {
    let (server, repository) = start().await;
    let month = this_month(&server);
    let operation = work(&server, 0).await;
    let day = Period::day_of(server.clock.now());
    pass_days(&server, 32).await;

    let mut answers = BTreeMap::new();
    for path in [
        format!("/v1/operations/{operation}"),
        "/v1/evidence/drill-0".to_owned(),
        format!("/v1/invoices/emei-{month}?scope=emei"),
        format!("/v1/billing/costs?month={month}"),
        format!("/v1/billing/export?month={month}"),
    ] {
        let response = try_get(&server, &path).await.error_for_status().unwrap();
        answers.insert(path, response.text().await.unwrap());
    }

    let mut sizes = Vec::new();
    for half_year in 1..=10 {
        work(&server, half_year).await;
        pass_days(&server, 183).await;
        sizes.push(stored(&server, "").await);
    }

    // Depending on the date, the store holds another month (two invoices, three pages of usage) and another day of scores.
    // Each month within the retention also has its segment counts, of at most 64 bytes.
    let (entries, bytes) = sizes[2];
    assert!(
        sizes[3..]
            .iter()
            .all(|size| size.0 <= entries + 6 && size.1 <= bytes + 4_096 + 42 * 64),
        "{sizes:?}"
    );
    assert_eq!(stored(&server, "operations/").await.0, 0);

    for (path, answer) in answers {
        assert_eq!(
            try_get(&server, &path).await.text().await.unwrap(),
            answer,
            "{path}"
        );
    }
    let operations = server
        .get(&format!("/v1/operations?period={}", day.as_str()))
        .await;
    assert_eq!(operations["items"][0]["metadata"]["name"], operation);
    assert_eq!(verified_drills(&server).await.len(), 11);

    let log = audit_log(&server, 7).await;
    assert_eq!(audit::verify(&log).unwrap().seq, log.len() as u64);

    // Deleted usage is an error, and not a month without cost.
    let root = fs::read_dir(repository.join("_control"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    fs::remove_dir_all(root.join(format!("monthly-usage/{month}"))).unwrap();
    let incomplete = try_get(&server, &format!("/v1/billing/costs?month={month}")).await;
    assert!(problem(incomplete).await.detail.contains("segments"));

    use_repository(&server, "first", 400).await;
    pass_days(&server, 1).await;
    assert_eq!(
        try_get(&server, &format!("/v1/operations/{operation}"))
            .await
            .status(),
        404
    );
    assert_eq!(verified_drills(&server).await, ["drill-9", "drill-10"]);

    let expired = try_get(&server, &format!("/v1/billing/costs?month={month}")).await;
    assert!(problem(expired).await.detail.contains("retention"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_leaves_the_store_before_it_is_archived() {
    let (server, path) = start().await;
    let away = path.with_file_name("away");
    fs::rename(&path, &away).unwrap();

    let operation = format!("/v1/operations/{}", work(&server, 0).await);
    let deletion = server.request(Method::DELETE, &operation).send().await;
    assert_eq!(deletion.unwrap().status(), 409);

    let entries = stored(&server, "audit/").await;
    pass_days(&server, 40).await;
    assert_eq!(stored(&server, "audit/").await, entries);
    assert_condition(&server, "Archiving", ConditionStatus::False).await;
    assert_condition(&server, "BackedUp", ConditionStatus::False).await;
    server.get(&operation).await;

    let metrics = try_get(&server, "/metrics").await.text().await.unwrap();
    let lag = metrics
        .lines()
        .find_map(|line| line.strip_prefix("dujiang_control_archive_lag_seconds{name=\"store\"} "));
    assert!(lag.unwrap().parse::<f64>().unwrap() > 40.0 * 86_400.0);

    fs::rename(&away, &path).unwrap();
    server.advance(HOUR).await;
    assert_eq!(stored(&server, "audit/").await.0, 0);
    assert_condition(&server, "Archiving", ConditionStatus::True).await;
    assert_condition(&server, "Durable", ConditionStatus::False).await;
    server.get(&operation).await;

    // An outage is an error, and not an empty result.
    fs::rename(&path, &away).unwrap();
    for path in [operation.as_str(), "/v1/audit"] {
        assert_eq!(
            problem(try_get(&server, path).await).await.code,
            Code::ArchiveUnavailable
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn reports_records_that_stayed_in_the_previous_repository() {
    let (server, first) = start().await;
    let costs = format!("/v1/billing/costs?month={}", this_month(&server));
    pass_days(&server, 70).await;
    let before = server.get(&costs).await;

    let second = use_repository(&server, "second", RETENTION_DAYS).await;
    assert_condition(&server, "Complete", ConditionStatus::False).await;
    assert_eq!(try_get(&server, &costs).await.status(), 502);

    dujiang_service::files::copy_dir(&first.join("_control"), &second.join("_control")).unwrap();
    server.advance(HOUR).await;
    assert_condition(&server, "Complete", ConditionStatus::True).await;
    assert_eq!(server.get(&costs).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_what_followed_the_backup() {
    let (mut server, _) = start().await;
    let month = this_month(&server);
    work(&server, 0).await;
    let backup = download_backup(&server).await;

    let operation = work(&server, 1).await;
    pass_days(&server, 32).await;
    let invoice = format!("/v1/invoices/emei-{month}?scope=emei");
    let costs = format!("/v1/billing/costs?month={month}");
    let issued = server.get(&invoice).await["spec"].take();
    let used = server.get(&costs).await;
    let before = audit_log(&server, 1_000).await;

    restore_from(&mut server, &backup).await;
    work(&server, 2).await;

    // First with the restored records in the store, and then with all of them in the archive.
    for days in [0, 70] {
        pass_days(&server, days).await;
        assert_eq!(server.get(&invoice).await["spec"], issued);
        assert_eq!(server.get(&costs).await, used);
        server.get(&format!("/v1/operations/{operation}")).await;
        assert_eq!(
            verified_drills(&server).await,
            ["drill-0", "drill-1", "drill-2"]
        );

        let mut log = audit_log(&server, 5).await;
        assert!(log.starts_with(&before));
        audit::verify(&log).unwrap();
        assert_eq!(log.remove(before.len()).action, "store.restore");
        assert!(matches!(audit::verify(&log), Err(ChainError::Gap { .. })));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn damaged_segment_is_reported_and_stops_nothing() {
    let (server, path) = start().await;
    let state = ArchiveState::read(server.app()).await.unwrap().unwrap();
    let archive = Archive::open(server.app(), &state).unwrap();
    let segment = path.join(archive.key(&state.last_segment.unwrap()));
    let log = audit_log(&server, 1_000).await;
    fs::write(&segment, "damaged").unwrap();

    pass_days(&server, 40).await;
    assert_condition(&server, "Archiving", ConditionStatus::True).await;
    assert_eq!(try_get(&server, "/v1/audit").await.status(), 502);

    fs::remove_file(segment).unwrap();
    assert_eq!(audit_log(&server, 1_000).await, log);
}

/// For each path, whether the response has one of the tenant's records.
async fn sees(browser: &Browser, paths: &[(String, &str)]) -> Vec<bool> {
    let mut seen = Vec::new();
    for (path, marker) in paths {
        let (status, body) = send(browser, Method::GET, path, &Value::Null).await;
        assert!(status == 200 || status == 403, "{path}: {body}");
        seen.push(status == 200 && body.contains(marker));
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_same_tenant_reads_its_archived_records() {
    let (mut server, _) = start().await;
    let backup = download_backup(&server).await;
    let month = this_month(&server);
    server
        .put(
            "/v1/tenants/leshan",
            &json!({"spec": {"shares": {"shop": 10}}}),
        )
        .await;
    server.advance(Duration::from_secs(1)).await;

    let console = server.open_console().await;
    let owner = signed_in(&server, console, "li", &["tenant-admin@leshan"]).await;
    let neighbor = signed_in(&server, console, "wang", &["tenant-admin@emei"]).await;
    let (status, body) =
        dujiang_harness::tenants::put(&owner, "projects/loans?scope=leshan", json!({})).await;
    assert_eq!(status, 201, "{body}");

    let spec = OperationSpec::new(&CordonHost {
        host: "c".parse().unwrap(),
    });
    let mut operation = controller_operation(
        spec,
        "loans",
        &"leshan/loans".parse().unwrap(),
        server.clock.now(),
    );
    operation.status.fail("failed", "loans", server.clock.now());
    let day = Period::day_of(server.clock.now());
    let operation = server.app().save(operation).await.unwrap();
    pass_days(&server, 440).await;

    let paths = [
        ("/v1/audit".to_owned(), "loans"),
        (format!("/v1/operations/{}", operation.name()), "loans"),
        (format!("/v1/operations?period={}", day.as_str()), "loans"),
        (
            format!("/v1/invoices/leshan-{month}?scope=leshan"),
            "leshan",
        ),
        (format!("/v1/invoices?period={month}"), "leshan"),
        (format!("/v1/billing/costs?month={month}"), "leshan"),
        (format!("/v1/billing/export?month={month}"), "leshan"),
    ];
    assert_eq!(sees(&owner, &paths).await, [true; 7]);
    assert_eq!(sees(&neighbor, &paths).await, [false; 7]);

    // The restored store has neither the tenant nor a tombstone, so its name is free.
    restore_from(&mut server, &backup).await;
    server.put("/v1/tenants/leshan", &json!({"spec": {}})).await;
    pass_days(&server, 0).await;
    let console = server.open_console().await;
    let successor = signed_in(&server, console, "zhao", &["tenant-admin@leshan"]).await;
    assert_eq!(sees(&successor, &paths).await, [false; 7]);

    for (path, marker) in paths {
        assert!(
            try_get(&server, &path)
                .await
                .text()
                .await
                .unwrap()
                .contains(marker),
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn failed_expiry_does_not_fail_a_good_backup() {
    let (server, _) = start().await;
    let expiring = PathBuf::from(status(&server).await.backup.unwrap().location);
    // A directory cannot be deleted as a file.
    fs::remove_file(&expiring).unwrap();
    fs::create_dir_all(expiring.join("obstacle")).unwrap();
    pass_days(&server, 40).await;

    let status = status(&server).await;
    assert_ne!(PathBuf::from(status.backup.unwrap().location), expiring);
    let mut conditions = status.conditions.iter();
    let backed_up = conditions
        .find(|condition| condition.kind == "BackedUp")
        .unwrap();
    assert_eq!(backed_up.status, dujiang_api::ConditionStatus::True);
    assert!(backed_up.reason.contains("expired backups remain"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn rotation_starts_a_backup_and_keeps_records_readable() {
    let (server, _) = start().await;
    let expiring = PathBuf::from(status(&server).await.backup.unwrap().location);
    let operation = work(&server, 0).await;
    pass_days(&server, 40).await;
    assert!(!expiring.exists());

    let params = json!({"keys": ["platform-secret"], "without": ["a", "b", "c"], "overlap_s": 0});
    let request = json!({"type": "rotate-keys", "params": params});
    let rotation: Operation = client(&server, "operator/tester")
        .post("/v1/operations", &request)
        .await
        .unwrap();
    let path = format!("/v1/operations/{}", rotation.name());
    server
        .wait_for(&path, |rotation| rotation["status"]["state"] == "succeeded")
        .await;
    server.advance(Duration::from_secs(10)).await;

    let keys = server.app().trust.keys.current();
    let sealed = fs::read(status(&server).await.backup.unwrap().location).unwrap();
    assert_eq!(keys.active(KeyName::PlatformSecret).number, 2);
    assert_eq!(open(&server, &sealed).keys, keys.export());
    assert!(open(&server, &sealed).proof_of_origin(&keys).is_some());
    assert!(
        open(&server, &sealed)
            .proof_of_origin(&TestCa::default().keys().current())
            .is_none()
    );
    assert!(StoreBackup::open(&sealed, &SealingKey::generate()).is_err());
    server.get(&format!("/v1/operations/{operation}")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn restore_keeps_an_invoice_that_no_pass_has_archived() {
    let (mut server, _) = start().await;
    let first = this_month(&server);
    pass_days(&server, 32).await;
    let month = Month::of(server.clock.now().as_second());
    let backup = download_backup(&server).await;

    let adjustment = "/v1/adjustments/outage?scope=emei";
    let credit = json!({"spec": {"invoice": format!("emei-{first}"), "amount": "-1.00", "reason": "outage"}});
    server.put(adjustment, &credit).await;
    work(&server, 1).await;

    // A pass runs shortly before the month ends, so the next pass is not due when the invoice is issued.
    let left_s = month.seconds().end - server.clock.now().as_second();
    for seconds in [left_s.unsigned_abs().saturating_sub(60), 90, 60] {
        server.advance(Duration::from_secs(seconds)).await;
    }
    let invoice = format!("/v1/invoices/emei-{month}?scope=emei");
    let issued = server.get(&invoice).await["spec"].take();
    assert_eq!(issued["adjustments"]["outage"], credit["spec"]);

    restore_from(&mut server, &backup).await;
    assert_eq!(server.get(&invoice).await["spec"], issued);
    pass_days(&server, 0).await;
    assert_eq!(server.get(&invoice).await["spec"], issued);

    // The operator repeats the changes since the backup.
    let repeated = server.put(adjustment, &credit).await;
    assert_eq!(repeated["status"]["billed_in"], format!("emei-{month}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn archived_export_of_an_earlier_version_gets_its_record() {
    let (server, _) = start().await;
    let now = server.clock.now();
    let spec = OperationSpec::new(&ExportDatabase {
        database: "web".parse().unwrap(),
    });
    let mut export = controller_operation(spec, "export", &"emei".parse().unwrap(), now);
    export.status.result = Some(json!({"sha256": "e".repeat(64)}));
    export.status.fail("failed", "after the dump was sent", now);
    let export = server.app().save(export).await.unwrap();
    pass_days(&server, 40).await;
    assert_eq!(stored(&server, &export.key()).await.0, 0);

    // A platform of version 0.2 lacks this key.
    let removal = Txn::new().delete("unmasked-exports/complete");
    server.app().commit(removal).await.unwrap();
    server.app().events.trigger("earlier-exports", "*");
    server.settle().await;

    assert_eq!(stored(&server, "unmasked-exports/eeee").await.0, 1);
}
