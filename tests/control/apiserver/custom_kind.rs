//! A kind that exists only in this file gets the whole resource API from one trait implementation and one registration.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::resource::Empty;
use dujiang_api::resource::discovery::Discovery;
use dujiang_api::resource::kind::qualify;
use dujiang_api::{Kind, Object, Reference, ResourceSet};
use dujiang_control_core::Extensions;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_harness::browser::signed_in;
use dujiang_harness::server::{TestServer, application, problem};
use dujiang_harness::sse::Reader;
use dujiang_types::{AppId, Code, FieldError, FieldErrors, Scope, ScopeLevel};
use reqwest::{Method, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A message queue.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct QueueSpec {
    consumer: Option<AppId>,
    partitions: u16,
    workers: Option<u16>,
}

impl Kind for QueueSpec {
    type Status = Empty;

    const KIND: &'static str = "Queue";
    const PLURAL: &'static str = "queues";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[("Partitions", "/spec/partitions")];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;

    fn initial_status(&self, _now: jiff::Timestamp) -> Empty {
        Empty {}
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        self.consumer
            .iter_mut()
            .try_for_each(|consumer| qualify(scope, "spec.consumer", consumer))
    }

    fn set_defaults(&mut self) {
        self.workers.get_or_insert(self.partitions);
    }

    fn validate(
        new: &Object<Self>,
        _old: Option<&Object<Self>>,
        _others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        errors.range("spec.partitions", new.spec.partitions, 1..=64);
    }

    fn references(queue: &Object<Self>) -> Vec<Reference> {
        queue
            .spec
            .consumer
            .iter()
            .map(|name| Reference::to::<ApplicationSpec>("spec.consumer", name))
            .collect()
    }
}

struct WorkerQuota;

impl AdmissionStep for WorkerQuota {
    async fn admit(
        &self,
        _: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        match request
            .new
            .as_ref()
            .and_then(|new| new.spec["workers"].as_u64())
        {
            Some(9..) => Err(ApiError::new(Code::Rejected, "worker quota exceeded")),
            _ => Ok(()),
        }
    }
}

const PATH: &str = "/v1/queues/orders";

fn register_queues(extensions: &mut Extensions) {
    extensions.kinds.register::<QueueSpec>();
    extensions.admission.push(Box::new(WorkerQuota));
}

async fn start() -> TestServer {
    start_with(register_queues).await
}

async fn start_with(extend: fn(&mut Extensions)) -> TestServer {
    let mut server = TestServer::with_platform().await;
    server.extend = extend;
    server.kill();
    server.restart().await;
    server
}

fn queue(partitions: u16, metadata: &Value) -> Value {
    json!({"apiVersion": "dujiang/v1", "kind": "Queue", "metadata": metadata, "spec": {"partitions": partitions}})
}

async fn send(server: &TestServer, method: Method, path: &str) -> Response {
    server.request(method, path).send().await.unwrap()
}

#[tokio::test]
async fn has_crud_discovery_schemas_and_audit() {
    let server = start().await;
    let created = server
        .put(PATH, &queue(2, &json!({"uid": "forged", "generation": 7})))
        .await;
    assert_eq!(
        (
            &created["spec"]["workers"],
            &created["metadata"]["generation"]
        ),
        (&json!(2), &json!(1))
    );
    assert_ne!(created["metadata"]["uid"], "forged");
    assert_eq!(
        server.put(PATH, &server.get(PATH).await).await,
        created,
        "a round trip changes nothing"
    );
    assert_eq!(
        server
            .put(PATH, &queue(2, &json!({"labels": {"a": "b"}})))
            .await["metadata"]["generation"],
        1
    );
    let updated = &server.put(PATH, &queue(3, &json!({}))).await["metadata"];
    assert_eq!(
        (&updated["generation"], &updated["uid"]),
        (&json!(2), &created["metadata"]["uid"])
    );
    assert_eq!(
        server.get("/v1/audit").await["items"][0]["after"]["queues/orders"]["spec"]["partitions"],
        3
    );
    assert_eq!(send(&server, Method::DELETE, PATH).await.status(), 204);

    let discovery: Discovery =
        serde_json::from_value(server.get("/v1/api-resources").await).unwrap();
    assert_eq!(
        discovery.find("queue").unwrap().columns[0].cell(&created),
        "2"
    );
    assert_eq!(
        server.get("/v1/schemas/queues").await["$defs"]["QueueSpec"]["required"],
        json!(["partitions"])
    );
    assert!(server.get("/openapi.json").await["components"]["schemas"]["Queue"].is_object());
}

#[tokio::test]
async fn runs_admission_steps_in_order() {
    let server = start().await;
    for (document, field) in [
        (queue(65, &json!({})), "spec.partitions"),
        (queue(1, &json!({"name": "other"})), "metadata.name"),
        (queue(1, &json!({"lables": {}})), "metadata.lables"),
        (json!({"kind": "Unit", "spec": {}}), "kind"),
        (
            json!({"spec": {"partitions": 1, "consumer": "missing"}}),
            "spec.consumer",
        ),
    ] {
        assert_eq!(
            problem(server.try_put(PATH, &document).await).await.errors[0].field,
            field
        );
    }

    assert_eq!(
        problem(server.try_put(PATH, &queue(9, &json!({}))).await)
            .await
            .detail,
        "worker quota exceeded"
    );
}

#[tokio::test]
async fn dry_run_stores_nothing() {
    let server = start().await;
    server.put(PATH, &queue(1, &json!({}))).await;

    let before = server.get("/v1/queues").await["items"].take();
    let dry_run = format!("{PATH}?dry_run=true");
    let update = queue(2, &json!({}));
    assert_eq!(server.put(&dry_run, &update).await["spec"]["workers"], 2);
    assert_eq!(
        server
            .try_put("/v1/queues/new?dry_run=true", &update)
            .await
            .status(),
        201
    );
    assert_eq!(send(&server, Method::DELETE, &dry_run).await.status(), 204);
    assert_eq!(server.get("/v1/queues").await["items"], before);
    assert_eq!(
        server
            .try_put(&dry_run, &queue(9, &json!({})))
            .await
            .status(),
        409
    );
    assert_eq!(
        server
            .try_put(&format!("{PATH}?dryRun=true"), &update)
            .await
            .status(),
        400,
        "a typo must not write"
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn selects_by_label() {
    let server = start().await;
    let label = async |name: &str, tier: &str| {
        server
            .put(
                &format!("/v1/queues/{name}"),
                &queue(1, &json!({"labels": {"tier": tier}})),
            )
            .await
    };
    let a = label("a", "gold").await;
    let _ = label("b", "tin").await;
    let c = label("c", "gold").await;
    let first = server.get("/v1/queues?selector=tier=gold&limit=1").await;
    let last = server
        .get("/v1/queues?selector=tier=gold&limit=1&after=a")
        .await;
    assert_eq!(
        json!([first["items"], first["next"], last["items"], last["next"]]),
        json!([[a], "a", [c], null])
    );

    let mut watch =
        Reader::open(server.request(Method::GET, "/v1/watch?kinds=queues&selector=tier=gold"))
            .await;
    assert_eq!(watch.next().await.unwrap().data["items"], json!([a, c]));
    for name in ["b", "d", "a"] {
        label(name, "lead").await;
    }
    let left = watch.next().await.unwrap();
    assert_eq!(
        (left.name.as_str(), &left.data["name"]),
        ("delete", &json!("a"))
    );
    assert_eq!(label("b", "gold").await, watch.next().await.unwrap().data);
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn references_owners_and_finalizers_delay_deletion() {
    let server = start().await;
    let parent = "/v1/applications/shop";
    let uid = &server.get(parent).await["metadata"]["uid"];
    let owned_by = |uid: &Value| {
        queue(
            1,
            &json!({"owners": [{"kind": "Application", "name": "shop", "uid": uid}]}),
        )
    };
    assert_eq!(
        server
            .try_put(PATH, &owned_by(&json!("stale")))
            .await
            .status(),
        400
    );

    for dependent in [
        json!({"spec": {"partitions": 1, "consumer": "shop"}}),
        owned_by(uid),
    ] {
        server.put(PATH, &dependent).await;
        assert!(
            problem(send(&server, Method::DELETE, parent).await)
                .await
                .detail
                .contains("queues/orders")
        );
    }

    server
        .put(PATH, &queue(1, &json!({"finalizers": ["drain"]})))
        .await;
    assert_eq!(send(&server, Method::DELETE, PATH).await.status(), 200);
    assert!(server.get(PATH).await["metadata"]["deleted_at"].is_string());

    server
        .put(PATH, &queue(1, &json!({"finalizers": []})))
        .await;
    assert_eq!(send(&server, Method::GET, PATH).await.status(), 404);
    assert_eq!(send(&server, Method::DELETE, parent).await.status(), 204);
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn is_restricted_by_default() {
    let mut server = start().await;
    server.put(PATH, &queue(1, &json!({}))).await;

    let console = server.open_console().await;
    let operator = signed_in(&server, console, "li", &["operator"]).await;
    let requests = |path| {
        [
            operator.request(Method::GET, path),
            server.request_as("control", Method::GET, path),
        ]
    };

    for request in [PATH, "/v1/queues", "/v1/watch?kinds=queues"]
        .into_iter()
        .flat_map(requests)
    {
        assert_eq!(request.send().await.unwrap().status(), 403);
    }

    for request in requests("/v1/watch") {
        let snapshot = Reader::open(request)
            .await
            .next()
            .await
            .unwrap()
            .data
            .to_string();
        assert!(
            snapshot.contains("DataCenter")
                && !snapshot.contains("Queue")
                && !snapshot.contains("argon2")
        );
    }

    assert_eq!(
        send(&server, Method::GET, "/v1/watch?kinds=users")
            .await
            .status(),
        400
    );
    assert_eq!(
        send(&server, Method::GET, "/v1/%75sers/li").await.status(),
        404,
        "credentials are not a kind"
    );
}

#[tokio::test]
async fn writes_and_watches_list_nothing_from_the_store() {
    // Controllers list their kinds on their own schedule, so this server runs none.
    let server = start_with(|extensions| {
        *extensions = dujiang_apiserver::extensions();
        register_queues(extensions);
    })
    .await;

    // The operation runner cannot be omitted.
    let listed = || {
        let prefixes = std::mem::take(&mut *server.listed_prefixes.lock().unwrap());
        prefixes
            .into_iter()
            .filter(|prefix| prefix != "operations/")
            .collect::<Vec<_>>()
    };
    listed();
    server.put(PATH, &queue(1, &json!({}))).await;
    assert_eq!(listed(), [""; 0]);

    server.put("/v1/applications/shop", &application()).await;
    assert_eq!(listed(), [""; 0]);

    Reader::open(server.request(Method::GET, "/v1/watch?kinds=queues,units")).await;
    assert_eq!(listed(), [""; 0]);
    assert_eq!(send(&server, Method::DELETE, PATH).await.status(), 204);
    assert_eq!(listed(), [""; 0]);
}
