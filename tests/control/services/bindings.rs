//! How an application gets a service and an account, and who gets nothing.

use dujiang_api::application::member_set::{CLUSTER_SECRET, password_secret};
use dujiang_api::service::ServiceSpec;
use dujiang_harness::tenants::id;
use dujiang_types::AppId;
use reqwest::Method;
use serde_json::json;

use super::platform::{CLASS, DEV, PROD, Platform, caller, class, path};

const RUNNING: &str = "runs in its data centers";

#[tokio::test(flavor = "multi_thread")]
async fn application_gets_a_service_and_starts_once_it_has_an_account() {
    let platform = Box::pin(Platform::start(DEV)).await;
    platform.set_unready("a");
    platform.put_caller().await;

    platform
        .until_reason(DEV, "web", "waiting for its services")
        .await;
    platform
        .until("bound", &|_| {
            !platform.application("web").status.bindings.is_empty()
        })
        .await;
    assert!(!platform.application("web").status.bindings["orders"].has_account);
    assert!(!platform.members().is_initialized);

    platform.set_healthy();
    platform.until_reason(DEV, "web", RUNNING).await;

    let binding = &platform.application("web").status.bindings["orders"];
    assert_eq!(binding.routes, platform.members().routes);
    assert_eq!(binding.routes.members.len(), 1, "dev/test has one member");
    assert_eq!(
        binding.ports,
        [4222].into(),
        "the port of the peers stays closed"
    );
    assert_eq!(platform.service().spec.version.as_deref(), Some("1.1"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn class_without_replication_needs_a_choice_outside_dev_test() {
    let platform = Box::pin(Platform::start(PROD)).await;
    let server = &platform.server;
    let mut single = class("serve");
    single["spec"]["single_member"] = json!(true);
    server.put(CLASS, &single).await;

    let application = caller(&json!({"orders": "example"}));
    let three = json!({"spec": {"class": "example", "data_centers": ["a", "b", "c"]}});
    let choice = "`dujiang service create orders --class example --data-centers DC`";
    for (path, document, remedy) in [
        (path("applications", PROD, "web"), &application, choice),
        (
            platform.path("services"),
            &json!({"spec": {"class": "example"}}),
            choice,
        ),
        (platform.path("services"), &three, "name one data center"),
    ] {
        let request = server.request(Method::PUT, &path).json(document);
        let response = request.send().await.unwrap();
        assert!(response.status().is_client_error());
        let problem = response.text().await.unwrap();
        assert!(problem.contains(remedy), "{problem}");
    }

    server
        .put(&path("applications", DEV, "web"), &application)
        .await;
    platform
        .put_service(json!({"class": "example", "data_centers": ["b"]}))
        .await;
    platform.put_caller().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn application_shows_why_it_has_no_service() {
    let platform = Box::pin(Platform::start(PROD)).await;
    let server = &platform.server;
    let quota = |gib: u32| json!({"spec": {"quota": {"storage_gib": gib}}});

    // One volume would fit into the quota, but three do not.
    server.put("/v1/tenants/emei", &quota(1)).await;
    platform.put_caller().await;
    platform.until_reason(PROD, "web", "storage_gib").await;
    let ready = &platform.service().status.conditions[0];
    assert!(ready.reason.contains("storage_gib"), "{ready:?}");

    platform.hosts.world.state().configuration_error = Some("too many users".to_owned());
    server.put("/v1/tenants/emei", &quota(2)).await;
    platform
        .until_reason(
            PROD,
            "web",
            "orders cannot create the account: too many users",
        )
        .await;

    platform.hosts.world.state().configuration_error = None;
    platform.until_reason(PROD, "web", RUNNING).await;
    assert_eq!(platform.members().routes.members.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn other_environments_and_hosts_get_nothing() {
    const OTHER_TENANT: &str = "emeishan/web/dev";

    let platform = Box::pin(Platform::with_service(DEV)).await;
    let server = &platform.server;
    platform.put_caller().await;
    platform.until_reason(DEV, "web", RUNNING).await;
    let routes = platform.members().routes;
    assert_eq!(routes.members[0].host.as_ref().unwrap().as_str(), "a2");

    // The host of a caller has the caller's password, but not the secret from which all passwords are derived.
    let orders: AppId = platform.id().parse().unwrap();
    let web: AppId = id(&format!("{DEV}/web")).parse().unwrap();
    let of_member = platform.hosts.assignment("a2").await;
    let of_caller = platform.hosts.assignment("b").await;
    assert!(of_member.secrets.keys().eq([&orders]) && of_caller.secrets.keys().eq([&web]));
    assert!(
        of_member.secrets[&orders]
            .secrets
            .keys()
            .eq([CLUSTER_SECRET])
    );
    assert!(
        of_caller.secrets[&web]
            .secrets
            .keys()
            .eq([&password_secret(&routes.uid)])
    );
    assert!(!of_caller.applications.contains_key(&orders));
    let of_bystander = format!("{:?}", platform.hosts.assignment("c").await);
    assert!(!of_bystander.contains(&routes.uid), "{of_bystander}");

    for scope in [PROD, OTHER_TENANT] {
        let web = path("applications", scope, "web");
        for reference in [platform.id(), format!("{DEV}/orders")] {
            let response = server
                .try_put(&web, &caller(&json!({reference: "example"})))
                .await;
            assert_eq!(response.status(), 400);
        }

        server.put(&web, &caller(&json!({"orders": null}))).await;
        platform
            .until_reason(scope, "web", "orders does not exist")
            .await;
    }

    // With a class, the same name is another service.
    let foreign = path("applications", OTHER_TENANT, "web");
    server
        .put(&foreign, &caller(&json!({"orders": "example"})))
        .await;
    platform.until_reason(OTHER_TENANT, "web", RUNNING).await;
    assert!(!server.get(&foreign).await.to_string().contains(&routes.uid));
    assert_eq!(
        server
            .app()
            .unguarded_snapshot()
            .list::<ServiceSpec>()
            .count(),
        2
    );

    let own_uid = platform.application("web").metadata.uid;
    assert_eq!(
        platform.members().callers,
        [("web".to_owned(), own_uid)].into()
    );
}
