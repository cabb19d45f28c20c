//! Deletion of applications, pipelines and scopes, and what a successor with the same name inherits.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::bindings::LocalBindings;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::resource::finalizers::FINAL_BACKUP_FINALIZER;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::admission::new_object;
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, problem};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_iaas::billing::metering::Interval;
use dujiang_pki::{ApplicationKey, Bundle, SigningRequest};
use dujiang_release::pipeline::PipelineSpec;
use dujiang_release::release::ReleaseSpec;
use dujiang_store::{Txn, resources};
use dujiang_types::{Scope, UnitId};
use reqwest::Method;
use serde_json::{Value, json};

use crate::apiserver::isolation::expectations::{Readers, readers};

/// The API path of a tenant's application.
pub(crate) const WEB: &str = "/v1/applications/web?scope=emei/web/dev";
const SECRET: &str = "/v1/secrets/web?scope=emei/web/dev";
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

pub(crate) fn web(hostname: &str) -> Value {
    json!({"spec": {"command": "web", "data_centers": ["a", "b"], "instances": 1, "routes": [{"prefix": "/"}],
        "singleton": false, "hostnames": [hostname], "database": true, "cpu_millis": 10, "memory_mib": 16}})
}

/// Sends a DELETE for `path`, and returns the response's status and body.
pub(crate) async fn delete(server: &TestServer, path: &str) -> (u16, String) {
    let response = server.request(Method::DELETE, path).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

pub(crate) async fn set_retention(server: &TestServer, hours: u32) {
    let mut zone = server.get("/v1/zones/dev-test").await;
    zone["spec"]["retention_hours"] = hours.into();
    server.put("/v1/zones/dev-test", &zone).await;
}

/// A platform on which [`WEB`] runs with a database and a secret.
async fn start() -> (TestServer, FakeHosts) {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    set_retention(&server, 1).await;
    fake_hosts::add_repository(&server, &server.files).await;

    let hosts = fake_hosts::start(&server).await;
    deploy(&server, &hosts).await;
    (server, hosts)
}

async fn deploy(server: &TestServer, hosts: &FakeHosts) {
    server.put(WEB, &web("web.localhost")).await;
    server
        .put(SECRET, &json!({"spec": {"secrets": {"pin": "1234"}}}))
        .await;
    hosts
        .until(server, "has a unit", &|cache| !cache.units.is_empty())
        .await;
    hosts.until_replicated(server).await;
}

pub(crate) async fn delete_web(server: &TestServer) {
    let (status, body) = delete(server, &format!("{WEB}&cascade=true")).await;
    assert_eq!(status, 200, "{body}");
}

async fn until_backed_up(server: &TestServer, hosts: &FakeHosts) {
    hosts
        .until(server, "backed up", &|cache| {
            cache.list::<ApplicationSpec>().all(|application| {
                !application
                    .metadata
                    .finalizers
                    .contains(FINAL_BACKUP_FINALIZER)
            })
        })
        .await;
}

fn backups(hosts: &FakeHosts) -> usize {
    let unit: UnitId = id("emei/web/dev/web").parse().unwrap();
    hosts
        .world
        .state()
        .databases
        .get(&unit)
        .map_or(0, |database| database.backups.len())
}

/// Requests the credentials for running the application on a developer's machine. Returns the credentials and the UID
/// in their certificate.
async fn bind(server: &TestServer) -> Option<(LocalBindings, String)> {
    let key = SigningRequest::new().unwrap();
    let response = server
        .request(
            Method::POST,
            "/v1/applications/web/bindings?scope=emei/web/dev",
        )
        .json(&json!({"request": key.pem()}))
        .send()
        .await
        .unwrap();
    let local: LocalBindings = response.error_for_status().ok()?.json().await.unwrap();

    let issued = &local.certificate;
    let bundle = Bundle::from_response(
        &key,
        issued.certificate.clone(),
        issued.ca_certificate.clone(),
    )
    .unwrap();
    Some((local, bundle.name().unwrap().uid().to_owned()))
}

pub(crate) async fn route(server: &TestServer) -> Value {
    server.get("/v1/routing").await["applications"][id("emei/web/dev/web")].take()
}

/// The number of resources for which the application's environment is being billed.
pub(crate) async fn billed(server: &TestServer) -> usize {
    server.advance(Duration::from_secs(1)).await;
    let usage = server.app().store().list(Interval::PREFIX).await.unwrap();

    usage
        .entries
        .iter()
        .map(|entry| serde_json::from_slice::<Interval>(&entry.value).unwrap())
        .filter(|interval| interval.scope == "emei/web/dev" && interval.end.is_none())
        .count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn deletion_ends_service_and_billing_until_it_is_cancelled() {
    let (server, hosts) = start().await;
    let (before, uid) = bind(&server).await.unwrap();
    assert_eq!(route(&server).await["uid"], uid);
    assert_eq!(billed(&server).await, 2);

    let dependents = server
        .get("/v1/applications/web/dependents?scope=emei/web/dev")
        .await;
    assert_eq!(dependents["parts"], json!(["secrets/web", "units/web"]));
    let environment = "/v1/environments/dev?scope=emei/web";
    for (path, expected) in [(WEB, "cascade=true"), (environment, "applications/web")] {
        let (status, body) = delete(&server, path).await;
        assert!(status == 409 && body.contains(expected), "{body}");
    }

    delete_web(&server).await;
    until_backed_up(&server, &hosts).await;
    let withdrawn = route(&server).await;
    assert_eq!(withdrawn["uid"], "");
    assert_eq!(withdrawn["hostnames"], json!(["web.localhost"]));
    assert!(bind(&server).await.is_none());
    assert!(hosts.assignment("a").await.secrets.is_empty());
    assert_eq!(billed(&server).await, 0);

    let mut unprotected = web("web.localhost");
    unprotected["metadata"] = json!({"finalizers": []});
    for (path, body) in [
        (WEB, web("web.localhost")),
        (WEB, unprotected),
        (
            "/v1/configs/web?scope=emei/web/dev",
            json!({"spec": {"values": {}}}),
        ),
    ] {
        let refusal = problem(server.try_put(path, &body).await).await;
        assert!(refusal.detail.contains("web is deleted"), "{refusal:?}");
    }

    // The environment waits for the application, and must be restored first.
    assert_eq!(delete(&server, environment).await.0, 200);
    let application = json!({"kind": "applications", "object": id("emei/web/dev/web")});
    let early = server
        .request(Method::POST, "/v1/operations")
        .json(&json!({"type": "undelete", "params": application}));
    assert_eq!(early.send().await.unwrap().status(), 409);
    hosts
        .run(
            &server,
            "undelete",
            json!({"kind": "environments", "object": id("emei/web/dev")}),
        )
        .await;
    hosts.run(&server, "undelete", application).await;
    hosts.until_replicated(&server).await;

    let (after, _) = bind(&server).await.unwrap();
    assert_eq!(after.secrets, before.secrets);
    assert_ne!(after.bindings.passwords, before.bindings.passwords);
    assert_eq!(billed(&server).await, 2);

    // The first backup lacks what was written since.
    let earlier = backups(&hosts);
    delete_web(&server).await;
    until_backed_up(&server, &hosts).await;
    assert_eq!(backups(&hosts), earlier + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_waits_for_the_final_backup() {
    let (server, hosts) = start().await;
    drop(hosts);

    delete_web(&server).await;
    for _ in 0..3 {
        server.advance(WEEK).await;
    }
    assert_eq!(server.app().unguarded_snapshot().units.len(), 1);

    // An operator gives up the backup.
    let mut application = server.get(WEB).await;
    application["metadata"]["finalizers"] = json!(["dujiang/retention"]);
    server.put(WEB, &application).await;
    for _ in 0..3 {
        server.advance(WEEK).await;
    }

    let cache = server.app().unguarded_snapshot();
    assert!(cache.units.is_empty(), "{:?}", cache.operations);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn purge_waits_for_a_backup_repository() {
    let server = TestServer::paused().await;
    make_cloud(&server).await;
    set_retention(&server, 0).await;
    let hosts = fake_hosts::start(&server).await;
    deploy(&server, &hosts).await;

    delete_web(&server).await;
    hosts
        .until(&server, "rotated", &|cache| {
            let mut units = cache.units.values();
            units.all(|unit| unit.status.password_generation > 0)
        })
        .await;
    for _ in 0..5 {
        server.advance(Duration::from_secs(60)).await;
        hosts.tick(&server).await;
    }
    let finalizers = server.get(WEB).await["metadata"]["finalizers"].to_string();
    assert!(finalizers.contains(FINAL_BACKUP_FINALIZER), "{finalizers}");

    fake_hosts::add_repository(&server, &server.files).await;
    until_backed_up(&server, &hosts).await;
    assert!(backups(&hosts) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_inherits_nothing() {
    let (server, hosts) = start().await;
    let (old, old_uid) = bind(&server).await.unwrap();
    let old_unit = server.get("/v1/units/web?scope=emei/web/dev").await;

    delete_web(&server).await;
    until_backed_up(&server, &hosts).await;
    assert!(hosts.assignment("a").await.platform.purged_units.is_empty());
    set_retention(&server, 0).await;
    hosts
        .until(&server, "purged", &|cache| cache.applications.len() == 1)
        .await;

    deploy(&server, &hosts).await;
    let tombstone = TombstoneSpec::name_for(&UnitSpec::key(&id("emei/web/dev/web")));
    assert!(
        hosts
            .assignment("a")
            .await
            .platform
            .purged_units
            .contains(&tombstone)
    );

    let (new, new_uid) = bind(&server).await.unwrap();
    let secret = server.get(SECRET).await;
    let decrypt = |local: &LocalBindings| {
        ApplicationKey(local.bindings.key.clone())
            .decrypt("pin", secret["spec"]["secrets"]["pin"].as_str().unwrap())
    };
    assert_eq!(
        [decrypt(&old), decrypt(&new)],
        [None, Some("1234".to_owned())]
    );
    assert_ne!(old_uid, new_uid);
    assert_eq!(route(&server).await["uid"], new_uid);

    let units: Vec<_> = new
        .bindings
        .passwords
        .keys()
        .map(UnitId::to_string)
        .collect();
    assert_eq!(units, [id("emei/web/dev/web-2")]);

    // No application gets the old unit by asking for its name.
    let mut other = web("other.localhost");
    other["spec"]["database"] = false.into();
    server
        .put("/v1/applications/other?scope=emei/web/dev", &other)
        .await;
    let mut unit = json!({"spec": old_unit["spec"]});
    unit["spec"]["application"] = "other".into();
    let refusal = problem(
        server
            .try_put("/v1/units/web?scope=emei/web/dev", &unit)
            .await,
    )
    .await;
    assert!(refusal.detail.contains(&tombstone), "{refusal:?}");
}

/// Stores the implicit pipeline of an application in the environment of [`WEB`], with one release.
async fn add_implicit_pipeline(server: &TestServer, application: &str) {
    let scope: Scope = "emei/web/dev".parse().unwrap();
    let spec = PipelineSpec::implicit(scope.id_of(application).parse().unwrap(), &scope);
    let pipeline = new_object(&format!("{application}-deploy"), spec).in_scope(&scope);

    let Readers::Owner(mut spec) = readers("releases", &Value::Null, &Value::Null) else {
        panic!("tenants own releases");
    };
    spec["pipeline"] = json!(pipeline.id());
    let spec: ReleaseSpec = serde_json::from_value(spec).unwrap();
    let release = new_object(&format!("{application}-deploy-1"), spec).in_scope(&scope);

    server.app().save(pipeline).await.unwrap();
    server.app().save(release).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn implicit_pipeline_ends_with_its_application_or_environment() {
    const ENVIRONMENT: &str = "/v1/environments/dev?scope=emei/web&cascade=true";

    let (server, hosts) = start().await;
    let counts = || {
        ["pipelines", "releases"]
            .map(|plural| server.app().unguarded_snapshot().documents(plural).len())
    };
    // The second application never came to exist, because its first rollout failed.
    for application in ["web", "failed"] {
        add_implicit_pipeline(&server, application).await;
    }

    delete_web(&server).await;
    until_backed_up(&server, &hosts).await;
    assert_eq!(delete(&server, ENVIRONMENT).await.0, 200);

    // The pipeline of the deleted application must not keep the environment from being restored.
    let environment = json!({"kind": "environments", "object": id("emei/web/dev")});
    hosts.run(&server, "undelete", environment).await;
    assert_eq!(counts(), [2, 2]);

    set_retention(&server, 0).await;
    hosts
        .until(&server, "purged", &|cache| cache.applications.len() == 1)
        .await;
    assert_eq!(counts(), [1, 1]);

    assert_eq!(delete(&server, ENVIRONMENT).await.0, 200);
    hosts
        .until(&server, "emptied", &|_| counts() == [0, 0])
        .await;
}

/// Stores a resource of every kind that has none, and one of every kind that a tenant can own.
async fn populate(server: &TestServer) {
    let app = server.app();
    let environment: Scope = "emeishan/web/dev".parse().unwrap();
    let standard = server.get("/v1/standards?limit=1").await["items"][0]["spec"].take();
    let mut txn = Txn::new();

    for kind in app.kinds.iter() {
        let plural = kind.info.plural.as_str();
        let spec = match (
            plural,
            readers(plural, &standard, &json!({"name": "a", "uid": "a"})),
        ) {
            (_, Readers::Owner(spec)) => spec,
            ("advisorysets", _) => {
                json!({"ecosystem": "npm", "imported_at": app.now(), "part": 1, "parts": 1, "entries": "a\t{}\n"})
            }
            ("backuprepositories", _) => json!({"path": "/backups"}),
            ("domains", _) => {
                json!({"suffix": "a.example", "delegate": environment, "zones": ["dmz"]})
            }
            ("freezewindows", _) => json!({"from": app.now(), "until": app.now(), "reason": "a"}),
            ("objectstores", _) => json!({"hosts": []}),
            ("packagemirrors", _) => json!({"url": "https://a.example"}),
            ("pools", _) => {
                json!({"zone": "dev-test", "data_center": "a", "address_range": "10.0.0.0/22",
                "incus": {"url": "https://127.0.0.1:1", "fingerprint": "0".repeat(64), "storage_pool": "a"}})
            }
            ("registries", _) => json!({"prefix": "a"}),
            ("serviceclasses", _) => crate::services::class("serve")["spec"].take(),
            ("templates", _) => json!({"machines": {}}),
            // Deletions create these.
            ("operations" | "tombstones", _) => continue,
            _ => {
                assert_ne!(
                    app.unguarded_snapshot().documents(plural).len(),
                    0,
                    "create one of the {plural}"
                );
                continue;
            }
        };

        let scope = environment.truncate(kind.info.level);
        let input = json!({"metadata": {"scope": scope}, "spec": spec});
        let document = kind
            .decode(&scope.id_of("payroll"), &input, None, app.now())
            .unwrap_or_else(|error| panic!("{plural}: {error}"));
        txn = txn.put(
            kind.key(document.id()),
            resources::encode(&document).unwrap(),
        );
    }

    app.commit(txn).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn every_kind_can_be_deleted() {
    const ROUNDS: usize = 8;

    let server = TestServer::paused().await;
    let app = server.app();
    make_cloud(&server).await;
    populate(&server).await;
    let mut standard = server.get("/v1/standards/app-owner").await;
    standard["spec"]["enforcement"] = json!("audit");
    server
        .put(
            "/v1/users/li",
            &json!({"roles": ["auditor", "member@emei/web/dev"]}),
        )
        .await;
    server
        .put(
            "/v1/tenants/emei/members/wang",
            &json!({"roles": ["member@emei"]}),
        )
        .await;

    // Parts must be deleted with their owners. Each round frees the resources that the previous round's resources used.
    let owners: Vec<_> = app
        .kinds
        .iter()
        .filter(|kind| {
            (kind.cascades || kind.part_of.is_empty()) && kind.info.kind != TombstoneSpec::KIND
        })
        .collect();
    let mut refusals = Vec::new();
    for _ in 0..ROUNDS {
        refusals.clear();
        for kind in owners.iter().rev() {
            for document in app.unguarded_snapshot().documents(&kind.info.plural) {
                refusals.push(
                    delete(
                        &server,
                        &format!("/v1/{}?cascade=true", kind.key(document.id())),
                    )
                    .await,
                );
            }
        }
        server.advance(WEEK).await;
    }

    let cache = app.unguarded_snapshot();
    let remaining: BTreeSet<&str> = app
        .kinds
        .iter()
        .map(|kind| kind.info.plural.as_str())
        // The removal of a host starts a rotation of keys, whose record only the archive takes away.
        .filter(|plural| *plural != "operations" && cache.documents(plural).len() > 0)
        .collect();
    assert_eq!(
        remaining,
        ["invoices", "pricelists", "settings", "tombstones"].into(),
        "{refusals:#?}"
    );
    assert_eq!(
        server.get("/v1/users/li").await["roles"],
        json!(["auditor"])
    );
    assert!(cache.record("users/wang@emei").is_none());

    // Nothing is admitted without any standard.
    server.put("/v1/standards/app-owner", &standard).await;

    // A new tenant would read the invoices of the old one.
    let tenant = json!({"spec": {}});
    let refusal = problem(server.try_put("/v1/tenants/emei", &tenant).await).await;
    assert!(refusal.detail.contains("tombstones/"), "{refusal:?}");
    let tombstone = format!("/v1/tombstones/{}", TombstoneSpec::name_for("tenants/emei"));
    assert_eq!(delete(&server, &tombstone).await.0, 204);
    server.put("/v1/tenants/emei", &tenant).await;
}
