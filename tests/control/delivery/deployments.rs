//! The requests of `dujiang app deploy` on fake hosts: who may upload and roll out, and with which privileges.

use std::fs;
use std::net::SocketAddr;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_artifact::{pack_layers, pack_source, read_metadata};
use dujiang_harness::approvals::{approval, expect_awaiting};
use dujiang_harness::browser::{Browser, signed_in};
use dujiang_harness::fake_hosts::{self, FakeHosts};
use dujiang_harness::server::{TestServer, host, problem};
use dujiang_harness::tenants::{id, make_cloud};
use dujiang_release::pipeline::PipelineSpec;
use dujiang_release::project::Project;
use dujiang_release::release::{ReleaseOrigin, ReleaseSpec};
use dujiang_types::Code;
use futures_util::future::select_all;
use futures_util::stream;
use nix::unistd::geteuid;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

use crate::delivery::releases::package_of;

const DEV: &str = "emei/web/dev";
const PRODUCTION: &str = "emei/web/prod";

/// A signed-in user, or `None` for an operator certificate.
type User<'a> = Option<&'a Browser>;

struct Platform {
    hosts: FakeHosts,
    server: TestServer,
    console: SocketAddr,
}

fn project() -> Value {
    json!({"name": "web", "command": ["web"], "cpu_millis": 10, "memory_mib": 16})
}

impl Platform {
    /// Starts a platform whose build host listens on `builder_address`. Each test needs an address of its own.
    async fn start(builder_address: &str) -> Self {
        let mut server = TestServer::paused().await;
        make_cloud(&server).await;
        server
            .put(
                "/v1/environments/prod?scope=emei/web",
                &json!({"spec": {"zone": "internal"}}),
            )
            .await;

        let mut builder = host("a", builder_address, false);
        builder["spec"]["roles"] = json!(["builds"]);
        server.put("/v1/hosts/builder", &builder).await;
        let hosts = fake_hosts::start(&server).await;
        hosts.serve_packages(&server, "builder").await;

        let console = server.open_console().await;
        Self {
            hosts,
            server,
            console,
        }
    }

    async fn user(&self, name: &str, role: &str) -> Browser {
        signed_in(&self.server, self.console, name, &[role]).await
    }

    fn request(&self, user: User<'_>, method: Method, path: &str) -> RequestBuilder {
        match user {
            Some(browser) => browser.request(method, path),
            None => self.server.request(method, path),
        }
    }

    async fn upload(&self, user: User<'_>, name: &str, scope: &str) -> Response {
        let path = format!("/v1/applications/{name}/content?scope={scope}");
        self.request(user, Method::PUT, &path)
            .body("source")
            .send()
            .await
            .unwrap()
    }

    /// The user who uploads the source: `member` if builds are isolated. Otherwise the member's upload must be refused,
    /// and an operator uploads instead.
    async fn uploader<'a>(&self, member: &'a Browser, scope: &str) -> User<'a> {
        if geteuid().is_root() {
            return Some(member);
        }

        let refused = problem(self.upload(Some(member), "web", scope).await).await;
        assert!(refused.detail.contains("operator certificate"), "{refused}");
        None
    }

    /// Waits until the operation in a response has succeeded.
    async fn complete(&self, response: Response) -> Operation {
        let finished = self.finish(response).await;
        assert_eq!(
            finished.status.state,
            OperationState::Succeeded,
            "{finished:?}"
        );
        finished
    }

    async fn finish(&self, response: Response) -> Operation {
        assert!(
            response.status().is_success(),
            "{}",
            response.text().await.unwrap()
        );
        let started: Operation = response.json().await.unwrap();

        self.hosts
            .until(&self.server, "finished", &|cache| {
                let current = cache.get::<OperationSpec>(started.id());
                current.is_some_and(|operation| operation.status.state.is_finished())
            })
            .await;

        self.server
            .app()
            .unguarded_snapshot()
            .get::<OperationSpec>(started.id())
            .unwrap()
            .clone()
    }

    /// Builds a release of `project` as `user`, and returns the release's id.
    async fn build(&self, user: User<'_>, scope: &str, project: &Value) -> String {
        self.hosts.world.state().package = package_of(project, &[]);
        let run = self.complete(self.upload(user, "web", scope).await).await;

        run.status.result.unwrap()["release"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    async fn start_operation(
        &self,
        user: &Browser,
        scope: &str,
        kind: &str,
        params: Value,
    ) -> Response {
        let request = self.request(
            Some(user),
            Method::POST,
            &format!("/v1/operations?scope={scope}"),
        );
        request
            .json(&json!({"type": kind, "params": params}))
            .send()
            .await
            .unwrap()
    }

    async fn promote(&self, user: &Browser, scope: &str, kind: &str, release: &str) -> Response {
        let params = json!({"release": release, "stage": scope.rsplit('/').next()});
        self.start_operation(user, scope, kind, params).await
    }

    fn running(&self, scope: &str) -> Option<String> {
        let cache = self.server.app().unguarded_snapshot();
        let application = cache.get::<ApplicationSpec>(&id(&format!("{scope}/web")))?;
        Some(application.spec.release.as_ref()?.name.clone())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn member_of_one_environment_deploys_and_rolls_back() {
    let platform = Box::pin(Platform::start("127.0.11.211")).await;
    let member = platform.user("li", "member@emei/web/dev").await;
    let uploader = platform.uploader(&member, DEV).await;

    let mut releases = Vec::new();
    for _ in 0..2 {
        let release = platform.build(uploader, DEV, &project()).await;
        platform
            .complete(platform.promote(&member, DEV, "rollout", &release).await)
            .await;
        assert_eq!(platform.running(DEV).as_ref(), Some(&release));
        releases.push(release);
    }

    let cache = platform.server.app().unguarded_snapshot();
    let first = &cache.get::<ReleaseSpec>(&releases[0]).unwrap().spec;
    assert_eq!(
        (first.origin, first.trusted),
        (ReleaseOrigin::BuiltFromUpload, uploader.is_none())
    );

    let pipeline = format!(
        "/v1/pipelines/{}?scope={DEV}",
        id("emei/web/dev/web-deploy")
    );
    assert_eq!(member.get(&pipeline).await, 200);
    for path in [
        "pipelines/web-deploy",
        "pipelines/web-deploy/metrics",
        "releases/web-deploy-1",
    ] {
        assert_eq!(
            member.get(&format!("/v1/{path}?scope={DEV}")).await,
            200,
            "{path}"
        );
    }

    let stage = json!({"name": "dev", "application": "other", "environment": "dev"});
    let namesake = platform
        .request(None, Method::PUT, "/v1/pipelines/web-deploy?scope=emei/web")
        .json(&json!({"spec": {"stages": [stage]}}));
    let refused = problem(namesake.send().await.unwrap()).await;
    assert!(refused.detail.contains("reserved"), "{refused}");

    platform
        .complete(
            platform
                .promote(&member, DEV, "rollback", "web-deploy-1")
                .await,
        )
        .await;
    assert_eq!(platform.running(DEV).as_ref(), Some(&releases[0]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn others_can_neither_upload_nor_promote() {
    let platform = Box::pin(Platform::start("127.0.11.212")).await;
    let release = platform.build(None, DEV, &project()).await;
    let application = id("emei/web/dev/web");

    for (name, own) in [("zhao", "emeishan/web/dev"), ("sun", PRODUCTION)] {
        let other = platform.user(name, &format!("member@{own}")).await;
        let params = json!({"release": release, "stage": "dev"});

        for scope in [DEV, own] {
            let upload = platform.upload(Some(&other), &application, scope).await;
            assert!(
                upload.status().is_client_error(),
                "{name} uploads in {scope}"
            );
            let rollout = platform
                .start_operation(&other, scope, "rollout", params.clone())
                .await;
            assert!(
                rollout.status().is_client_error(),
                "{name} promotes in {scope}"
            );
        }
        assert!(
            platform
                .upload(Some(&other), "new", DEV)
                .await
                .status()
                .is_client_error()
        );
    }

    assert_eq!(platform.running(DEV), None);
    assert_eq!(
        platform
            .server
            .app()
            .unguarded_snapshot()
            .list::<PipelineSpec>()
            .count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn protected_zone_needs_approval_and_a_member_gains_no_privilege() {
    let platform = Box::pin(Platform::start("127.0.11.213")).await;
    let member = platform.user("li", "member@emei/web/prod").await;
    let approver = platform.user("wang", "approver").await;
    let uploader = platform.uploader(&member, PRODUCTION).await;

    if uploader.is_some() {
        let on_sdk = json!({"name": "web", "command": ["web"], "sdk": true});
        let mut shared = project();
        shared["hostnames"] = json!(["*"]);
        shared["routes"] = json!([{"prefix": "/web/"}]);

        for privileged in [on_sdk, shared] {
            let release = platform.build(uploader, PRODUCTION, &privileged).await;
            let refused = problem(
                platform
                    .promote(&member, PRODUCTION, "rollout", &release)
                    .await,
            )
            .await;
            assert_eq!(refused.code, Code::Forbidden, "{refused}");
        }
    }

    let release = platform.build(uploader, PRODUCTION, &project()).await;
    let forged = json!({"pipeline": id("emei/web/prod/web-deploy"), "trusted_upload": true});
    let run = platform
        .start_operation(&member, PRODUCTION, "pipeline-run", forged)
        .await;
    assert!(run.status().is_client_error());

    let requested = expect_awaiting(
        platform
            .promote(&member, PRODUCTION, "rollout", &release)
            .await,
    )
    .await;
    platform.hosts.tick(&platform.server).await;
    assert_eq!(platform.running(PRODUCTION), None);

    let mut changed = project();
    changed["memory_mib"] = json!(32);
    let later = platform.build(uploader, PRODUCTION, &changed).await;
    let competing = problem(
        platform
            .promote(&member, PRODUCTION, "rollout", &later)
            .await,
    )
    .await;
    assert_eq!(competing.code, Code::AwaitingApproval, "{competing}");

    let approved = approver
        .request(Method::POST, &approval(&requested))
        .send()
        .await;
    platform.complete(approved.unwrap()).await;
    assert_eq!(platform.running(PRODUCTION), Some(release));

    let query =
        format!("/v1/audit?object=applications/web&scope={PRODUCTION}&action=operations.approve");
    let entry = &platform.server.get(&query).await["items"][0];
    assert_eq!(
        (&entry["user"], &entry["approval"]),
        (&json!("wang"), &json!("li"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_and_queued_runs_are_charged_to_the_authorized_tenant() {
    const OTHER: &str = "emeishan/web/dev";

    let mut server = TestServer::paused().await;
    make_cloud(&server).await;
    let console = server.open_console().await;
    let member = signed_in(&server, console, "li", &[&format!("member@{DEV}")]).await;
    let path = |target: &str, scope: &str| {
        let application = id(&format!("{target}/web"));
        format!("/v1/applications/{application}/content?scope={scope}")
    };
    let upload = async |path: &str| {
        let request = server.request(Method::PUT, path).body("source");
        request.send().await.unwrap()
    };

    // Five uploads stall. They go to the member's own application, but name the other tenant's scope.
    let stalled = (0..5).map(|_| {
        let request = if geteuid().is_root() {
            member.request(Method::PUT, &path(DEV, OTHER))
        } else {
            server.request(Method::PUT, &path(DEV, OTHER))
        };
        let endless = stream::pending::<std::io::Result<Vec<u8>>>();
        Box::pin(request.body(reqwest::Body::wrap_stream(endless)).send())
    });
    let (first, _, _others) = select_all(stalled).await;
    let refusal = first.unwrap();
    assert!(refusal.headers().contains_key("retry-after"));
    assert_eq!(problem(refusal).await.code, Code::TooManyRequests);

    assert_eq!(upload(&path(DEV, DEV)).await.status(), 429);
    assert_eq!(upload("/v1/applications/web/content").await.status(), 201);

    // No host builds anything, so the runs accumulate, although no single pipeline has too many.
    for number in 0..=20 {
        let path = format!("/v1/applications/web{}/content?scope={OTHER}", number % 3);
        let expected = if number < 20 { 201 } else { 429 };
        assert_eq!(upload(&path).await.status(), expected, "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn new_published_port_needs_approval_in_every_zone() {
    let platform = Box::pin(Platform::start("127.0.11.229")).await;
    let member = platform.user("li", "member@emei/web/dev").await;
    let approver = platform.user("wang", "approver").await;
    let uploader = platform.uploader(&member, DEV).await;

    let mut broker = project();
    broker["data_centers"] = json!(["a"]);
    broker["members"] = json!({"volume_mib": 64, "scripts": {"status": ["status"]},
        "ports": {"mqtt": {"port": 1883, "published": 10_883}}});
    let release = platform.build(uploader, DEV, &broker).await;
    let requested =
        expect_awaiting(platform.promote(&member, DEV, "rollout", &release).await).await;

    let approved = approver.request(Method::POST, &approval(&requested));
    platform.complete(approved.send().await.unwrap()).await;

    broker["env"] = json!({"VERSION": "2"});
    let release = platform.build(uploader, DEV, &broker).await;
    let started = platform.promote(&member, DEV, "rollout", &release).await;
    platform.complete(started).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn dependency_layer_is_reused_only_within_its_scope() {
    let platform = Box::pin(Platform::start("127.0.11.187")).await;
    let dir = tempfile::tempdir().unwrap();
    let single_layer = dir.path().join("package");
    fs::write(&single_layer, package_of(&project(), &[])).unwrap();
    fs::create_dir(dir.path().join(".venv")).unwrap();
    fs::write(dir.path().join(".venv/private.py"), "pass").unwrap();

    let mut package = Vec::new();
    let mut layer = Vec::new();
    let metadata = read_metadata(&single_layer).unwrap();
    pack_layers(
        dir.path(),
        &Project::parse("name: web").unwrap(),
        metadata,
        &mut package,
        &mut layer,
    )
    .unwrap();
    platform.hosts.world.state().package = package;
    platform.hosts.world.state().dependencies.clone_from(&layer);
    platform
        .complete(platform.upload(None, "web", DEV).await)
        .await;

    // Later builds name the layer's digest, but do not have the layer.
    platform.hosts.world.state().dependencies.clear();
    platform
        .complete(platform.upload(None, "web", DEV).await)
        .await;
    let path = format!("/v1/releases/web-deploy-2/content?dependencies=true&scope={DEV}");
    let download = platform
        .request(None, Method::GET, &path)
        .send()
        .await
        .unwrap();
    assert_eq!(download.bytes().await.unwrap(), layer);

    let foreign = platform
        .finish(platform.upload(None, "web", "emeishan/web/dev").await)
        .await;
    let reason = &foreign.status.events.last().unwrap().reason;
    assert!(reason.contains("altered"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn maven_uploads_share_a_workspace_only_within_an_environment() {
    let platform = Box::pin(Platform::start("127.0.11.188")).await;
    platform.hosts.world.state().package = package_of(&project(), &[]);
    let workspace = async |file: &str, name: &str, scope: &str| {
        let dir = tempfile::tempdir().unwrap();
        let mut source = Vec::new();
        fs::write(dir.path().join(file), "").unwrap();
        pack_source(dir.path(), vec![file.to_owned()], &mut source).unwrap();

        let path = format!("/v1/applications/{name}/content?scope={scope}");
        let upload = platform.request(None, Method::PUT, &path).body(source);
        platform.complete(upload.send().await.unwrap()).await;
        platform.hosts.world.state().workspace.clone()
    };

    let first = workspace("pom.xml", "web", DEV).await;
    assert_eq!(workspace("pom.xml", "stock", DEV).await, first);
    assert_eq!(workspace("app.py", "web", DEV).await, None);
    for scope in [PRODUCTION, "emeishan/web/dev"] {
        assert_ne!(workspace("pom.xml", "web", scope).await, first);
    }
}
