//! A conformance suite for the behavior of a host on which the control plane relies, as an operator sees that behavior.
//! The suite runs against both real and fake hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::application::Application;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::service::{BackupService, ReplaceMember, RestoreService, Service};
use dujiang_api::unit::Unit;
use dujiang_api::unit::readiness::{PreflightRequest, PreflightStatus};
use dujiang_client::Client;
use dujiang_database::command::{CopyEndpoint, OpenCopyRequest};
use dujiang_database::operation::{BackupDatabase, CancelSession, DeleteCopy, RestoreDatabase};
use dujiang_database::report::{DatabaseSession, DatabaseView};
use dujiang_database::schema::SchemaDrift;
use dujiang_database::series::{BackupSet, RecoveryTarget, Series};
use dujiang_service::retry::Retry;
use dujiang_types::{AppId, UnitId};
use serde_json::{Value, from_value};

const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const COPY: &str = "conformance";

/// The host conformance suite for one serving unit, on a platform with one host in each data center. A failed check
/// panics.
#[derive(Debug)]
pub struct Suite<'a> {
    /// A client of the leader, whose operations need no approval.
    pub operator: &'a Client,
    /// The unit.
    pub unit: UnitId,
}

impl Suite<'_> {
    /// Checks the hosts' reports, their answers to queries about sessions and schemas, the error of a failing task, and
    /// a preflight check.
    pub async fn check_protocol(&self) {
        let unit: Unit = self
            .operator
            .get(&format!("/v1/units/{}", self.unit))
            .await
            .unwrap();

        self.reports_replicas_and_instances(&unit).await;
        self.answers_questions(&unit).await;
        self.reports_the_cause_of_a_failure().await;
        self.runs_a_preflight_check(&unit).await;
    }

    /// Checks that the hosts' reports show the effect of a backup, a restore and the deletion of a copy as soon as each
    /// operation has ended. The unit needs a backup repository.
    pub async fn check_backups(&self) {
        let database = || self.unit.clone();

        let taken = self
            .succeed(OperationSpec::new(&BackupDatabase {
                database: database(),
                full: true,
            }))
            .await;
        let backup: BackupSet = from_value(taken.status.result.unwrap()).unwrap();
        let listed: Vec<Series> = self
            .operator
            .get(&format!("/v1/units/{}/backups", self.unit))
            .await
            .unwrap();
        assert!(
            listed
                .iter()
                .flat_map(|series| &series.backups)
                .any(|other| other.label == backup.label)
        );
        assert!(self.view().await.backups().unwrap().backed_up_at() >= Some(backup.finished_at));
        assert!(!self.view().await.backups().unwrap().windows.is_empty());

        self.succeed(OperationSpec::new(&RestoreDatabase {
            database: database(),
            copy: COPY.to_owned(),
            to: RecoveryTarget::Backup(backup.label.clone()),
            series: None,
            dc: None,
        }))
        .await;
        let view = self.view().await;
        let (dc, copy) = view.find_copy(COPY).unwrap();
        assert_eq!(copy.backup, Some(backup.label));

        let path = format!("/v1/units/{}/copies/{COPY}/open", self.unit);
        let endpoint: CopyEndpoint = self
            .operator
            .post(&path, &OpenCopyRequest { dc: None })
            .await
            .unwrap();
        assert_eq!(endpoint.dc, *dc);

        self.succeed(OperationSpec::new(&DeleteCopy {
            database: database(),
            copy: COPY.to_owned(),
        }))
        .await;
        assert_eq!(self.view().await.find_copy(COPY), None);
    }

    /// Checks the reports of a service's members, a backup, a restore and the replacement of a member. The service needs
    /// three members, a class with backups, and a backup repository.
    pub async fn check_service(&self, service: &AppId) {
        let path = format!("/v1/services/{service}");
        let is_healthy = |conditions: &Value| {
            let all = conditions.as_array().unwrap();
            !all.is_empty() && all.iter().all(|condition| condition["status"] == "True")
        };
        self.wait_for(&path, "/status/conditions", &is_healthy)
            .await;

        self.succeed(OperationSpec::new(&BackupService {
            service: service.clone(),
        }))
        .await;
        let mut stored: Service = self.operator.get(&path).await.unwrap();
        let backup = stored.status.backups.pop().unwrap();

        self.succeed(OperationSpec::new(&RestoreService {
            service: service.clone(),
            backup: backup.id.clone(),
            time: None,
            discard_current: false,
        }))
        .await;
        let mut stored: Service = self.operator.get(&path).await.unwrap();
        let saved = stored.status.backups.pop().unwrap();
        assert!(
            saved.id != backup.id && saved.replaced_at.is_some(),
            "{saved:?}"
        );
        self.wait_for(&path, "/status/conditions", &is_healthy)
            .await;

        // The operation succeeds only once a member reports the number of the new volume.
        self.succeed(OperationSpec::new(&ReplaceMember {
            application: service.clone(),
            dc: stored.spec.data_centers.pop_last().unwrap(),
        }))
        .await;
        self.wait_for(&path, "/status/conditions", &is_healthy)
            .await;
    }

    async fn reports_replicas_and_instances(&self, unit: &Unit) {
        let id = &unit.spec.application;
        let application: Application = self
            .operator
            .get(&format!("/v1/applications/{id}"))
            .await
            .unwrap();

        for (dc, replica) in &unit.status.placement {
            let version = format!("/{}/replicas/{dc}/version", self.unit);
            self.wait_for("/v1/database-status", &version, &Value::is_string)
                .await;

            let number = application.status.instances_in(dc).serving.first;
            let port = application.status.placement[&replica.host]
                .port(number)
                .unwrap();
            let pointer = format!("/agents/{dc}/instances/{id}-{number}");
            let instance = self
                .wait_for("/v1/status", &pointer, &|report| report["ready"] == true)
                .await;
            assert!(
                instance["address"]
                    .as_str()
                    .unwrap()
                    .ends_with(&format!(":{port}")),
                "{instance}"
            );
        }
    }

    async fn answers_questions(&self, unit: &Unit) {
        let sessions = format!("/v1/units/{}/sessions", self.unit);
        self.operator
            .get::<Vec<DatabaseSession>>(&sessions)
            .await
            .unwrap();

        let schema = format!("/v1/applications/{}/schema", unit.spec.application);
        let drift: BTreeMap<UnitId, SchemaDrift> = self.operator.get(&schema).await.unwrap();
        assert_eq!(drift[&self.unit].error, None);
    }

    async fn reports_the_cause_of_a_failure(&self) {
        let cancel = CancelSession {
            database: self.unit.clone(),
            pid: i32::MAX,
            terminate: false,
        };
        let status = self.run(OperationSpec::new(&cancel)).await.status;

        assert_eq!(status.state, OperationState::Failed);
        assert!(
            status
                .events
                .last()
                .unwrap()
                .reason
                .contains("no client session has the process ID"),
            "{status:?}"
        );
    }

    async fn runs_a_preflight_check(&self, unit: &Unit) {
        let request = PreflightRequest {
            unit: self.unit.clone(),
            dc: unit.status.home.clone(),
            test_promotion: false,
        };
        let started: PreflightStatus = self
            .operator
            .post("/v1/preflight-checks", &request)
            .await
            .unwrap();

        let path = format!("/v1/preflight-checks/{}", started.id);
        let findings = self.wait_for(&path, "/findings", &Value::is_object).await;
        let again: Value = self.operator.get(&path).await.unwrap();
        assert_eq!(
            again["findings"], findings,
            "reading an outcome does not consume it"
        );
    }

    async fn view(&self) -> DatabaseView {
        let mut all: BTreeMap<UnitId, DatabaseView> =
            self.operator.get("/v1/database-status").await.unwrap();
        all.remove(&self.unit).unwrap()
    }

    async fn run(&self, spec: OperationSpec) -> Operation {
        let started: Operation = self.operator.post("/v1/operations", &spec).await.unwrap();
        let path = format!("/v1/operations/{}", started.id());

        let is_finished = |state: &Value| {
            from_value::<OperationState>(state.clone())
                .unwrap()
                .is_finished()
        };
        self.wait_for(&path, "/status/state", &is_finished).await;
        self.operator.get(&path).await.unwrap()
    }

    async fn succeed(&self, spec: OperationSpec) -> Operation {
        let operation = self.run(spec).await;
        assert_eq!(
            operation.status.state,
            OperationState::Succeeded,
            "{operation:?}"
        );
        operation
    }

    /// Polls a path until the value at a JSON pointer meets the condition, and returns that value.
    async fn wait_for(
        &self,
        path: &str,
        pointer: &str,
        condition: &dyn Fn(&Value) -> bool,
    ) -> Value {
        let mut retry = Retry::every(POLL_INTERVAL).within(TIMEOUT);
        loop {
            let document: Value = self.operator.get(path).await.unwrap();
            if let Some(value) = document.pointer(pointer).filter(|value| condition(value)) {
                return value.clone();
            }

            assert!(
                retry.pause().await,
                "waiting for {pointer} of {path}: {document}"
            );
        }
    }
}
