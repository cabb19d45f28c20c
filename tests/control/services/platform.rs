//! A platform with a service class, on which the tests of services run.

use dujiang_api::ConditionStatus;
use dujiang_api::application::member_set::{MemberHealth, MemberSetStatus};
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::service::{Service, ServiceMemberState, ServiceSpec};
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::fleet::dc;
use dujiang_harness::server::{TestServer, host, problem};
use dujiang_harness::tenants::{id, make_cloud};
use reqwest::{Method, Response};
use serde_json::{Value, json};
use tempfile::TempDir;

/// An environment in the dev/test zone.
pub(super) const DEV: &str = "emei/web/dev";
/// An environment in the internal zone.
pub(super) const PROD: &str = "emei/web/prod";
pub(super) const CLASS: &str = "/v1/serviceclasses/example";

/// The document of a service class whose members run `command`.
pub(crate) fn class(command: &str) -> Value {
    let scripts = json!({"status": ["status"], "configure": ["configure"], "backup": ["backup"],
        "verify": ["verify"], "restore": ["restore"], "import": ["import"], "session": ["session"]});
    let members = json!({"volume_mib": 512, "single_writer": true, "can_recover": true, "scripts": scripts,
        "ports": {"client": {"port": 4222}, "cluster": {"port": 6222, "peers_only": true}},
        "bindings": {"EXAMPLE_URL": "example://$(USER):$(PASSWORD)@$(HOST)"}});

    json!({"spec": {"description": "An example engine", "versions": ["1.0", "1.1"], "memory_mib": 16,
        "command": [command], "members": members,
        "parameters": {"queues": {"default": "", "description": "Queues to create"}},
        "loss": {"data_center": "Nothing.", "region": "The writes of the last second."}}})
}

/// The API path of a resource in `scope`.
pub(super) fn path(plural: &str, scope: &str, name: &str) -> String {
    format!("/v1/{plural}/{name}?scope={scope}")
}

/// The document of an application in the data center `b` that declares `uses`.
pub(super) fn caller(uses: &Value) -> Value {
    json!({"spec": {"command": "web", "data_centers": ["b"], "instances": 1, "routes": [],
        "singleton": false, "cpu_millis": 10, "memory_mib": 16, "uses": uses}})
}

/// Three data centers with the class `example`. The data center `a` has the second host `a2`, which is idle and
/// therefore gets the first member.
pub(super) struct Platform {
    pub(super) hosts: FakeHosts,
    pub(super) server: TestServer,
    /// The environment of the service `orders` and of the application `web`.
    pub(super) scope: &'static str,
    _repository: TempDir,
}

impl Platform {
    /// Starts the platform without any service.
    pub(super) async fn start(scope: &'static str) -> Self {
        let server = TestServer::paused().await;
        let repository = tempfile::tempdir().unwrap();
        make_cloud(&server).await;
        fake_hosts::add_repository(&server, repository.path()).await;

        for (path, document) in [
            (
                "/v1/environments/prod?scope=emei/web",
                json!({"spec": {"zone": "internal"}}),
            ),
            ("/v1/hosts/a2", host("a", "127.0.11.2", false)),
            (CLASS, class("serve")),
        ] {
            server.put(path, &document).await;
        }

        Self {
            hosts: fake_hosts::start(&server).await,
            server,
            scope,
            _repository: repository,
        }
    }

    /// Starts the platform with the service `orders`, and waits until all members have caught up.
    pub(super) async fn with_service(scope: &'static str) -> Self {
        let platform = Box::pin(Self::start(scope)).await;
        platform.put_service(json!({"class": "example"})).await;
        platform.until_updated().await;
        platform
    }

    /// The id of the service `orders`, and of its application.
    pub(super) fn id(&self) -> String {
        id(&format!("{}/orders", self.scope))
    }

    /// The API path of a resource of the service `orders`.
    pub(super) fn path(&self, plural: &str) -> String {
        path(plural, self.scope, "orders")
    }

    pub(super) async fn put_service(&self, spec: Value) -> Value {
        let document = Value::from_iter([("spec", spec)]);
        self.server.put(&self.path("services"), &document).await
    }

    /// Deploys the application `web`, which uses `orders`.
    pub(super) async fn put_caller(&self) {
        let document = caller(&json!({"orders": "example"}));
        self.server
            .put(&path("applications", self.scope, "web"), &document)
            .await;
    }

    pub(super) fn service(&self) -> Service {
        let cache = self.server.app().unguarded_snapshot();
        cache.get::<ServiceSpec>(&self.id()).unwrap().clone()
    }

    pub(super) fn application(&self, name: &str) -> Application {
        let cache = self.server.app().unguarded_snapshot();
        cache
            .get::<ApplicationSpec>(&id(&format!("{}/{name}", self.scope)))
            .unwrap()
            .clone()
    }

    pub(super) fn members(&self) -> MemberSetStatus {
        self.application("orders").status.members.unwrap()
    }

    /// The number of each member's volume.
    pub(super) fn volumes(&self) -> Vec<u32> {
        let members = self.members().routes.members;
        members.iter().map(|member| member.volume).collect()
    }

    /// Makes exactly these hosts stop reporting.
    pub(super) fn set_down(&self, hosts: &[&str]) {
        self.hosts.world.state().down = hosts.iter().map(|name| name.parse().unwrap()).collect();
    }

    /// Makes the members in a data center report that they have data, but cannot commit.
    pub(super) fn set_unready(&self, name: &str) {
        let health = MemberHealth {
            has_data: true,
            position: "1841".to_owned(),
            ..MemberHealth::unready("replaying its log")
        };
        self.hosts
            .world
            .state()
            .member_health
            .insert(dc(name), health);
    }

    pub(super) fn set_healthy(&self) {
        self.hosts.world.state().member_health.clear();
    }

    pub(super) async fn until(&self, what: &str, condition: &dyn Fn(&ResourceCache) -> bool) {
        Box::pin(self.hosts.until(&self.server, what, condition)).await;
    }

    /// Waits until the service is ready and configured, and all members run the current spec.
    pub(super) async fn until_updated(&self) {
        let is_updated = |service: &Service| {
            let conditions = service.status.conditions.iter();
            let met = conditions.filter(|condition| condition.status == ConditionStatus::True);

            // One member is never replicated.
            let expected = if service.spec.data_centers.len() == 1 {
                3
            } else {
                4
            };
            service.status.observed_generation == service.metadata.generation
                && met.count() == expected
        };

        self.until("updated", &|cache| {
            cache.get::<ServiceSpec>(&self.id()).is_some_and(is_updated)
        })
        .await;
    }

    /// Waits until the service's status shows these states of the members.
    pub(super) async fn until_states(&self, expected: [ServiceMemberState; 3]) {
        self.until(&format!("{expected:?}"), &|_| {
            let members = self.service().status.members;
            members.iter().map(|member| member.state).eq(expected)
        })
        .await;
    }

    /// Waits until the reason of the `Updated` condition of the application at `SCOPE/NAME` contains `text`.
    pub(super) async fn until_reason(&self, scope: &str, name: &str, text: &str) {
        let has_reason = |application: &Application| {
            let mut conditions = application.status.conditions.iter();
            conditions.any(|condition| condition.reason.contains(text))
        };
        let id = id(&format!("{scope}/{name}"));

        self.until(text, &|cache| {
            cache.get::<ApplicationSpec>(&id).is_some_and(has_reason)
        })
        .await;
    }

    /// Requests an operation in the service's environment, as an operator.
    pub(super) async fn request(&self, kind: &str, params: &Value) -> Response {
        let path = format!("/v1/operations?scope={}", self.scope);
        let request = self.server.request(Method::POST, &path);
        request
            .json(&json!({"type": kind, "params": params}))
            .send()
            .await
            .unwrap()
    }

    /// Asserts that an operation is refused with a message that contains `expected`.
    pub(super) async fn assert_refused(&self, kind: &str, params: &Value, expected: &str) {
        let refusal = problem(self.request(kind, params).await).await;
        assert!(refusal.detail.contains(expected), "{kind}: {refusal}");
    }

    /// Waits until an operation has finished, and returns the finished operation.
    pub(super) async fn finish(&self, started: &Operation) -> Operation {
        let current =
            |cache: &ResourceCache| cache.get::<OperationSpec>(started.id()).unwrap().clone();
        self.until("finished", &|cache| {
            current(cache).status.state.is_finished()
        })
        .await;

        current(&self.server.app().unguarded_snapshot())
    }
}
